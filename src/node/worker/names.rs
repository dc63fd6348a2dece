//! Builds the name indexes of the shards led here: after the upgrade, in new shards, and after splits.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream};
use quoring_api::{
    bodies::status::IndexState, command::Proposal, error::Error, format::ClusterVersion, ids::GroupId,
};
use quoring_core::shard::names::{self, Progress};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    cluster::{consensus::Admission, replica::ShardReplica, rpc},
    node::state::{Node, RECONCILE_INTERVAL},
};

/// Time limit for committing one step. A step that takes longer does no harm: the next one follows it.
const INDEX_STEP_TIMEOUT: Duration = Duration::from_secs(2);

/// The time after which a shard gives way to the others, so that a new shard does not wait for a large one.
const INDEX_TURN: Duration = Duration::from_millis(250);

/// Number of shards that one worker indexes at the same time.
const MAX_CONCURRENT_INDEX_BUILDS: usize = 4;

/// Proposes steps until every index is complete, as long as the node runs.
pub(super) async fn run(node: Arc<Node>) {
    let mut epochs = node.router.epochs();
    loop {
        let turns =
            stream::iter(incomplete(&node)).map(take_turn).buffer_unordered(MAX_CONCURRENT_INDEX_BUILDS);
        let goes_on = turns.fold(false, |any, goes_on| async move { any || goes_on }).await;
        if !goes_on {
            // The epoch's sender lives as long as the router; a timeout is the ordinary case.
            let _ = timeout(RECONCILE_INTERVAL, epochs.changed()).await;
        }
    }
}

/// Returns the shards led here whose index is due and incomplete.
pub(in crate::node) fn incomplete(node: &Node) -> Vec<ShardReplica> {
    let is_incomplete =
        |group: &ShardReplica| progress(group).is_ok_and(|at| at.state != IndexState::Complete);
    led(node).into_iter().filter(is_incomplete).collect()
}

/// Returns the progress of the shards led here.
pub(in crate::node) fn report(node: &Node) -> Vec<(GroupId, Progress)> {
    led(node).iter().filter_map(|group| Some((group.id(), progress(group).ok()?))).collect()
}

/// Returns the shards led here that need an index. The target of a merge needs one only once the map lists
/// it.
fn led(node: &Node) -> Vec<ShardReplica> {
    let map = node.router.map().filter(|map| map.settings.version >= ClusterVersion::TRANSACTIONS);
    let Some(map) = map else { return Vec::new() };
    let is_due = |group: &ShardReplica| group.is_leader() && map.shard(group.id()).is_some();
    ShardReplica::all(&node.host).into_iter().filter(is_due).collect()
}

fn progress(group: &ShardReplica) -> Result<Progress, Error> {
    names::progress(&group.view()?, group.any_shard()).map_err(|fatal| Error::Unavailable(fatal.to_string()))
}

/// Builds for a turn, and returns whether the shard could go on at once.
async fn take_turn(group: ShardReplica) -> bool {
    build(&group).await.unwrap_or_else(|error| {
        tracing::debug!(group = %group.id(), %error, "build the name index");
        false
    })
}

/// Proposes one step at a time, and pauses after each for as long as it took, so that clients get the larger
/// share of the shard's time.
async fn build(group: &ShardReplica) -> Result<bool, Error> {
    let end = Instant::now() + INDEX_TURN;
    let proposal: Proposal = Proposal::BuildIndex;
    // A replica that meets a bad block while it applies a step stops.
    while group.holds().frozen().is_none()
        && group.room().growth == Admission::Pass
        && !group.has_corrupt_store()
    {
        let began = Instant::now();
        if began >= end {
            return Ok(true);
        }
        group.propose(rpc::encode(&proposal), began + INDEX_STEP_TIMEOUT).await?;
        if progress(group)?.state == IndexState::Complete {
            break;
        }
        sleep(began.elapsed()).await;
    }
    Ok(false)
}
