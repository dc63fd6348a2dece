//! Splits of the shards on this worker. Once the map has a new shard, the leader of its parent proposes the
//! split to the parent's log. Every replica that applies it has the new shard too, without a copy.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt, stream};
use quoring_api::{
    command::{Proposal, Split},
    ids::{GroupId, KeyRange, Position},
};
use quoring_core::ring::map::{ClusterMap, IndexedMap};
use tokio::time::{Instant, timeout};

use crate::{
    cluster::{replica::ShardReplica, rpc},
    node::state::{Node, RECONCILE_INTERVAL},
};

/// Time limit for committing a split to a shard's log. A split that takes longer is proposed again, which has
/// no effect if it was already applied.
const SPLIT_COMMIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Number of shards that one worker splits at the same time.
const MAX_CONCURRENT_SPLITS: usize = 8;

/// Proposes the splits that the map wants to the logs of the shards led here, as long as the node runs.
pub(super) async fn run(node: Arc<Node>) {
    let mut epochs = node.router.epochs();
    loop {
        if let Some(map) = node.router.map() {
            let led = ShardReplica::all(&node.host).into_iter().filter(|group| group.is_leader());
            stream::iter(led)
                .for_each_concurrent(MAX_CONCURRENT_SPLITS, |group| propose_split(&map, group))
                .await;
        }
        // The epoch's sender lives as long as the router; a timeout is the ordinary case.
        let _ = timeout(RECONCILE_INTERVAL, epochs.changed()).await;
    }
}

async fn propose_split(map: &IndexedMap, group: ShardReplica) {
    let Some((start, _)) = map.shard(group.id()) else { return };
    let (Some(child), at) = (map.pending_split(start), map.end_of(start)) else { return };
    // The child starts with the members at that moment, and these must not be in a joint configuration.
    let is_split =
        group.key_range().map(|key_range| key_range.is_some_and(|key_range| !key_range.contains(at)));
    if is_split != Ok(false) || group.status().joint {
        return;
    }
    let key_range = KeyRange { start, end: map.end_of(at) };
    let proposal: Proposal = Proposal::Split(Split { child: child.group, at, key_range });
    let proposal = rpc::encode(&proposal);
    match group.propose(proposal, Instant::now() + SPLIT_COMMIT_TIMEOUT).await {
        Ok(_) => tracing::info!(group = %group.id(), child = %child.group, %at, "split"),
        Err(error) => tracing::debug!(group = %group.id(), child = %child.group, %error, "split"),
    }
}

/// Returns whether a shard that is missing here will be created by the split of one that this node has. Such
/// a shard must not be started empty and filled by a copy.
pub(super) fn comes_by_split(
    node: &Node,
    map: &ClusterMap,
    here: &[GroupId],
    start: Position,
    parent: Option<GroupId>,
) -> bool {
    let mut ancestor = parent;
    while let Some(group) = ancestor {
        if here.contains(&group) {
            let keeps = |group: ShardReplica| {
                group
                    .key_range()
                    .map_or(true, |key_range| key_range.is_none_or(|key_range| key_range.contains(start)))
            };
            return ShardReplica::get(&node.host, group).is_none_or(keeps);
        }
        ancestor = map.shard(group).and_then(|(_, shard)| shard.parent);
    }
    false
}
