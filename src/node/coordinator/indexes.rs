//! Asks the leaders of all shards how far their name indexes are.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::join_all;
use quoring_api::ids::{GroupId, NodeId};
use quoring_core::shard::names::Progress;
use tokio::time::{Instant, timeout_at};

use super::{group::with_observed, state::Coordinator};
use crate::cluster::{peer::Peer, rpc::names::ReadIndexes};

/// Time for a worker to answer. One that has just failed must not hold up the status for long.
const READ_INDEXES_TIMEOUT: Duration = Duration::from_millis(250);

/// Returns the progress of the shards whose leaders answer, in ring order.
pub(super) async fn survey(coordinator: &Coordinator) -> Vec<(GroupId, Progress)> {
    let known = with_observed(coordinator, |map, observed| {
        let shards: Vec<GroupId> = map.shards.values().map(|shard| shard.group).collect();
        let leaders: BTreeSet<NodeId> = observed.shards.values().filter_map(|shard| shard.leader).collect();
        (shards, leaders)
    });
    let (shards, leaders) = known.unwrap_or_default();
    let deadline = Instant::now() + READ_INDEXES_TIMEOUT + coordinator.node.host.clock().distance();
    let ask = |leader| async move {
        let (router, peer) = (&coordinator.node.router, Peer::Node(leader));
        timeout_at(deadline, router.call_node(&peer, &ReadIndexes, deadline)).await.ok()?.ok()
    };
    let answers = join_all(leaders.into_iter().map(ask)).await;
    let progress: BTreeMap<_, _> = answers.into_iter().flatten().flatten().collect();
    shards.into_iter().filter_map(|shard| Some((shard, *progress.get(&shard)?))).collect()
}
