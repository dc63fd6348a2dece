//! Makes room for a snapshot that does not fit beside the stale copy that it would replace.
//!
//! For example, a replica fills a disk of 100 GiB, and half of the shard is then deleted. The snapshot needs
//! 50 GiB that only the old copy can give. This module decides whether giving that copy up would help, and
//! [`custody::discard_stale`] whether it is safe.

use std::{sync::Arc, time::Duration};

use quoring_api::ids::GroupId;
use tokio::time::{Instant, sleep};

use super::full_disk::{can_flush, size_of};
use crate::{
    cluster::{consensus::spare_bytes, replica::ShardReplica, rpc::shard::MeasureShard},
    node::{
        state::Node,
        storage::{attempt::Attempt, custody},
    },
    runtime::{tasks::spawn_blocking, throttle::Throttle},
};

/// Time limit for a leader's measurement of a shard.
const MEASURE_SHARD_TIMEOUT: Duration = Duration::from_secs(5);

/// The least interval between two measurements, each of which flushes the leader's store.
const STALE_COPY_INTERVAL: Duration = Duration::from_secs(2);

/// A record of the store, which is not empty while states may be missing for room and not for damage.
const MAKING_ROOM: &str = "making-room";

/// Runs as long as the node does.
pub(super) async fn make_room(node: Arc<Node>) {
    let (store, refusals) = (node.host.store(), Throttle::default());
    let mut is_recorded = store.meta(MAKING_ROOM).is_ok_and(|it| it.is_some_and(|it| !it.is_empty()));
    if is_recorded {
        store.groups_needing_snapshot().into_iter().for_each(|id| node.host.expect_refill(GroupId(id)));
    }
    let mut pause = Duration::ZERO;
    while !node.is_stopping() {
        sleep(std::mem::take(&mut pause).max(STALE_COPY_INTERVAL)).await;
        if is_recorded && store.groups_needing_snapshot().is_empty() {
            is_recorded = !record(&node, &[]).await;
        }
        for group in node.host.all().iter().map(|group| group.id()).collect::<Vec<_>>() {
            if !node.host.is_misfit(group) || !would_help(&node, group).await || !record(&node, &[1]).await {
                continue;
            }
            is_recorded = true;
            let attempt = Attempt::begin();
            match custody::discard_stale(&node, group, &attempt).await {
                Ok(()) => tracing::warn!(%group, "give up a stale copy, to make room for a new one"),
                Err(why) => {
                    if let Some(omitted) = refusals.pass() {
                        tracing::warn!(%group, why, omitted, "keep a stale copy on a full disk");
                    }
                    pause = pause.max(attempt.pause());
                }
            }
        }
    }
}

async fn record(node: &Node, value: &'static [u8]) -> bool {
    let store = node.host.store().clone();
    matches!(spawn_blocking(move || store.set_meta(MAKING_ROOM, value)).await, Ok(Ok(())))
}

async fn would_help(node: &Node, group: GroupId) -> bool {
    let store = node.host.store();
    let shard = ShardReplica::get(&node.host, group).filter(|it| it.may_be_paused() && can_flush(node));
    let Some((leader, shard)) = shard.and_then(|shard| Some((shard.leader()?, shard))) else { return false };
    let deadline = Instant::now() + MEASURE_SHARD_TIMEOUT;
    let Ok(new) = node.router.call_worker(leader, &MeasureShard(group), deadline).await else { return false };
    // The free space belongs to the replicas that already wait for their states.
    let free = match store.groups_needing_snapshot().is_empty() {
        true => store.free_bytes(),
        false => store.free_bytes().min(store.reserve_bytes() / 2),
    };
    !store.is_corrupted()
        && size_of(node, shard).await.is_ok_and(|old| fits_in_place(new, old, free, store.reserve_bytes()))
}

/// Returns whether a copy of `new` bytes fits once one of `old` bytes is gone. The sizes are estimates, so it
/// leaves a margin.
fn fits_in_place(new: u64, old: u64, free: u64, reserve: u64) -> bool {
    old > 0 && new.saturating_add(new / 16) <= spare_bytes(free.saturating_add(old), reserve)
}

#[cfg(test)]
mod tests {
    use super::fits_in_place;

    #[test]
    fn a_copy_stays_unless_its_successor_would_fit() {
        assert!(fits_in_place(500, 1_000, 50, 100));
        assert!(fits_in_place(1_200, 1_000, 400, 100));
        assert!(!fits_in_place(1_000, 1_000, 100, 100));
        assert!(!fits_in_place(10, 0, 100, 100));
    }
}
