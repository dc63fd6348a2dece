//! Free space on this node's disk. The store keeps a reserve (`raft_store::Store::available_bytes`). Once
//! only the reserve is left, this node's replicas take no write that needs more space (`consensus::room`),
//! and the store reclaims the space of all deleted data and purged entries. Otherwise it compacts only what
//! is worth it, which is more while the node is idle.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};

use crate::{
    node::{state::Node, storage::activity::Activity},
    runtime::{backup::inventories::Inventories, tasks::spawn_blocking},
};

/// Interval between measurements of the disk. Data written in between comes out of the reserve.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Minimum time between two steps of reclaiming, which pauses for twice as long as a step takes.
const RECLAIM_INTERVAL: Duration = Duration::from_secs(1);

/// The most steps of reclaiming once the disk has space again. Steady deletions leave work for every step.
const FURTHER_RECLAIM_STEPS: u32 = 32;

/// Measures the free space as long as the node runs. If the directory is gone, the store fails, and the node
/// ends.
pub(in crate::node) async fn monitor(node: Arc<Node>) {
    let mut was_full = false;
    while !node.is_stopping() {
        let store = node.host.store().clone();
        let measure = move || store.check_presence().ok().and_then(|()| store.measure_disk_space().ok());
        let measured = spawn_blocking(measure).await;
        if let Ok(Some(room)) = measured
            && (room == 0) != was_full
        {
            was_full = room == 0;
            if was_full {
                // Deletes would free nothing that is pinned. A disk that is full can still be backed up.
                node.pins().clear();
                tracing::warn!("disk nearly full: the replicas here take no writes that need more space");
            } else {
                tracing::info!("disk has free space again");
            }
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Reclaims the space of deleted data whenever little space is left, and for some steps afterwards.
pub(in crate::node) async fn reclaim(node: Arc<Node>) {
    let mut steps_left = 0;
    while !node.is_stopping() {
        let began = Instant::now();
        if node.host.store().is_low_on_space() {
            steps_left = 1 + FURTHER_RECLAIM_STEPS;
        }
        if steps_left > 0 {
            let (store, dir) = (node.host.store().clone(), node.comparisons.dir.clone());
            let reclaim = move || {
                dir.filter(|_| store.is_low_on_space()).inspect(|dir| Inventories::remove_all(dir));
                store.reclaim()
            };
            let has_more = match spawn_blocking(reclaim).await {
                Ok(Ok(has_more)) => has_more,
                Ok(Err(error)) => {
                    tracing::debug!(%error, "reclaim disk space");
                    false
                }
                Err(_) => false,
            };
            steps_left = if has_more { steps_left - 1 } else { 0 };
        }
        sleep(RECLAIM_INTERVAL.max(began.elapsed() * 2)).await;
    }
}

/// Compacts the deleted data that takes much space or slows down scans, in at most a fifth of one thread's
/// time.
pub(in crate::node) async fn collect_garbage(node: Arc<Node>) {
    let mut activity = Activity::new();
    while !node.is_stopping() {
        let (began, store) = (Instant::now(), node.host.store().clone());
        let (is_idle, is_low) = (activity.is_idle(&store), store.is_low_on_space());
        let collect = move || {
            if is_idle {
                store.find_replaced_values()?;
            }
            store.collect_garbage()
        };
        // Near the end of the disk, `reclaim` does that, in steps that fit into the reserve.
        if !is_low && let Ok(Err(error)) = spawn_blocking(collect).await {
            tracing::debug!(%error, "compact deleted data");
        }
        sleep(RECLAIM_INTERVAL.max(began.elapsed() * 4)).await;
    }
}

/// Frees the space of purged entries while the node is idle or little space is left. Otherwise, the next
/// appends do that.
pub(in crate::node) async fn shrink_log(node: Arc<Node>) {
    let mut activity = Activity::new();
    while !node.is_stopping() {
        let (began, store) = (Instant::now(), node.host.store().clone());
        if (activity.is_idle(&store) || store.is_low_on_space())
            && let Ok(Err(error)) = spawn_blocking(move || store.shrink_log()).await
        {
            tracing::debug!(%error, "free the space of purged entries");
        }
        sleep(RECLAIM_INTERVAL.max(began.elapsed() * 2)).await;
    }
}
