//! Builds the name indexes of the shards led here: after the upgrade, in new shards, and after splits.

use quoring_api::{
    bodies::status::IndexState, command::Proposal, error::Error, format::ClusterVersion, ids::GroupId,
};
use quoring_core::shard::names::{self, Progress};

use super::runner::{Job, Led, Pace, step_deadline};
use crate::{
    cluster::{consensus::Admission, replica::ShardReplica, rpc},
    node::state::Node,
};

/// Number of shards that one worker indexes at the same time.
const MAX_CONCURRENT_INDEX_BUILDS: usize = 4;

pub(super) struct BuildIndex;

impl Job for BuildIndex {
    const NAME: &str = "build the name index";
    const PACE: Pace = Pace { concurrency: MAX_CONCURRENT_INDEX_BUILDS, rest_factor: 1, ..Pace::USUAL };

    fn is_due(&mut self, Led { map, group, .. }: &Led) -> bool {
        map.settings.version >= ClusterVersion::TRANSACTIONS && is_incomplete(group) && may_step(group)
    }

    async fn step(&mut self, shard: &Led) -> Result<bool, Error> {
        if !self.is_due(shard) {
            return Ok(false);
        }
        shard.group.propose(rpc::encode(&<Proposal>::BuildIndex), step_deadline()).await?;
        Ok(true)
    }
}

/// Returns whether a shard can take a step of work on a name index now.
pub(super) fn may_step(group: &ShardReplica) -> bool {
    // A replica that meets a bad block while it applies a step stops.
    group.holds().frozen().is_none() && group.room().growth == Admission::Pass && !group.has_corrupt_store()
}

fn is_incomplete(group: &ShardReplica) -> bool {
    progress(group).is_ok_and(|at| at.state != IndexState::Complete)
}

/// Returns the shards led here whose index is due and incomplete.
pub(in crate::node) fn incomplete(node: &Node) -> Vec<ShardReplica> {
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
    names::progress(&group.applied_view()?, group.any_shard())
        .map_err(|fatal| Error::Unavailable(fatal.to_string()))
}
