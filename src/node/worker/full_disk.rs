//! What a worker with a full disk does for its shards: it hands over their leadership, and has their leaders
//! check whether catching up would give it space.
//!
//! A paused replica misses the deletes, too. If its own data has filled the disk, it would therefore stay
//! full for ever, even beside a shard that is empty by now. If catching up takes a snapshot that does not
//! fit, [`super::stale_copies`] makes room.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use quoring_api::{
    error::Error,
    ids::{GroupId, NodeId},
};
use tokio::time::{Instant, sleep};

use crate::{
    cluster::{consensus::spare_bytes, replica::ShardReplica, rpc::shard::ReportFullReplicas},
    node::state::{Node, UNFIT_TRANSFER_TIMEOUT},
    runtime::tasks::spawn_blocking,
};

/// Interval between attempts to hand over. Writes wait meanwhile.
const HAND_OVER_INTERVAL: Duration = Duration::from_millis(200);

/// Interval between reports of the sizes, and the time limit of each.
const SIZE_REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// A shard has shrunk if it lacks one part in this many of a replica's size. Sizes are estimates.
const SHRUNK_DIVISOR: u64 = 16;

/// Hands the shards over to voters with room while the disk is full. A full replica can still be elected, as
/// it may be the only one that has all entries. It then leads until another voter has them.
pub(super) async fn hand_over(node: Arc<Node>) {
    while !node.is_stopping() {
        sleep(HAND_OVER_INTERVAL).await;
        if node.host.store().available_bytes() > 0 {
            continue;
        }
        let has_room = |id| !node.links.is_down(id) && !node.host.is_disk_full(id);
        let (shards, deadline) = (ShardReplica::all(&node.host), Instant::now() + UNFIT_TRANSFER_TIMEOUT);
        // Without a majority that has room, no other leader could do more.
        let led = shards.iter().filter(|shard| shard.room().pauses);
        join_all(led.map(|shard| shard.transfer_leadership(has_room, deadline))).await;
    }
}

/// Tells the leaders the sizes of the replicas here while the disk is full.
pub(super) async fn report_sizes(node: Arc<Node>) {
    // Only the least size since the disk filled up counts. A replica whose estimate is always too high would
    // otherwise follow a growing shard into the reserve.
    let mut least: BTreeMap<GroupId, u64> = BTreeMap::new();
    while !node.is_stopping() {
        sleep(SIZE_REPORT_INTERVAL).await;
        let store = node.host.store();
        least.retain(|id, _| store.available_bytes() == 0 && node.host.get(*id).is_some());
        if !can_flush(&node) {
            continue;
        }
        let mut shards = ShardReplica::all(&node.host);
        shards.retain(|shard| shard.may_be_paused());
        let (Some(me), Ok(())) = (node.id(), measure(&node, shards.clone()).await) else { continue };
        // An entry is in the log and in the state for a while.
        let backlog_bytes =
            spare_bytes(store.free_bytes(), store.reserve_bytes()) / 2 / shards.len().max(1) as u64;
        let mut by_leader: BTreeMap<NodeId, Vec<(GroupId, u64)>> = BTreeMap::new();
        for shard in shards {
            let bytes = least.entry(shard.id()).or_insert(u64::MAX);
            *bytes = shard.size().bytes.min(*bytes);
            if let Some(leader) = shard.leader() {
                by_leader.entry(leader).or_default().push((shard.id(), *bytes));
            }
        }
        for (leader, sizes) in by_leader {
            let (report, deadline) = (
                ReportFullReplicas { node: me, backlog_bytes, sizes },
                Instant::now() + SIZE_REPORT_INTERVAL,
            );
            if let Err(error) = node.router.call_worker(leader, &report, deadline).await {
                tracing::debug!(%leader, %error, "report the sizes of full replicas");
            }
        }
    }
}

/// At a leader: lets those of a full node's replicas catch up whose shards are smaller than they are.
pub(in crate::node) async fn compare_sizes(node: &Node, report: ReportFullReplicas) -> Result<(), Error> {
    let has_shrunk = |shard: &ShardReplica, bytes: u64| shard.size().bytes < bytes - bytes / SHRUNK_DIVISOR;
    let mut behind = Vec::new();
    for (id, bytes) in report.sizes {
        let Some(shard) = ShardReplica::get(&node.host, id) else { continue };
        shard.limit_backlog(report.backlog_bytes);
        let status = shard.status();
        if status.matched.get(&report.node).is_some_and(|index| *index < status.applied) {
            behind.push((shard, bytes, status.applied));
        }
    }
    let likely = behind.iter().filter(|(shard, bytes, _)| has_shrunk(shard, *bytes));
    let likely = likely.map(|(shard, ..)| shard.clone()).collect();
    measure(node, likely).await?;
    for (shard, bytes, applied) in behind {
        shard.let_catch_up(report.node, if has_shrunk(&shard, bytes) { applied } else { 0 });
    }
    Ok(())
}

/// Returns whether the disk has space for a flush. One that finds none ends the node.
pub(super) fn can_flush(node: &Node) -> bool {
    node.host.store().free_bytes() >= node.host.store().reserve_bytes() / 4
}

/// Returns the bytes of a replica on the disk.
pub(in crate::node) async fn size_of(node: &Node, shard: ShardReplica) -> Result<u64, Error> {
    if can_flush(node) {
        measure(node, vec![shard.clone()]).await?;
    }
    Ok(shard.size().bytes)
}

/// Measures shards after a flush, because their sizes omit what is only in memory.
async fn measure(node: &Node, shards: Vec<ShardReplica>) -> Result<(), Error> {
    if shards.is_empty() {
        return Ok(());
    }
    node.host.store().make_durable().await.map_err(|error| Error::Unavailable(error.to_string()))?;
    let measured = spawn_blocking(move || shards.iter().try_for_each(|shard| shard.measure()));
    measured.await.map_err(|error| Error::Unavailable(error.to_string()))?
}
