//! The background work of the shards led here. The [runner] runs it, and each other file has its jobs.

mod changed_keys;
mod datacenters;
pub(in crate::node) mod failures;
mod keyspaces;
mod lease_sweep;
mod leases;
pub(in crate::node) mod names;
pub(in crate::node) mod preparation;
mod reclaim;
pub(in crate::node) mod runner;
mod served_time;
mod sessions;
mod transactions;

use std::sync::Arc;

use tokio::time::timeout;

use self::runner::{JOB_LOOK_INTERVAL, Runner};
use crate::runtime::metrics::CONSUL_SESSIONS_EXPIRED_TOTAL;

/// Offers each job to each shard, as long as the node runs.
pub(super) async fn run(runner: Arc<Runner>) {
    let mut epochs = runner.node.router.epochs();
    let mut datacenters = datacenters::Served::default();
    let reaper = leases::Reaper::new();
    let sweeps = lease_sweep::Sweeps::default();
    metrics::counter!(CONSUL_SESSIONS_EXPIRED_TOTAL).increment(0);
    for look in 0..=u64::MAX {
        // The epoch's sender lives as long as the router; a timeout is the ordinary case.
        let _ = timeout(JOB_LOOK_INTERVAL, epochs.changed()).await;
        let shards = runner.look(look);
        datacenters.update(&runner.node);
        reaper.report();
        transactions::offer(&shards);
        for shard in &shards {
            let mut is_searching = false;
            // A shard that is being filled may have the members of a lease before it has the lease.
            if !shard.map.is_restoring() {
                shard.offer(served_time::Tick);
                is_searching = shard.offer(served_time::FindTimers::default());
                shard.offer(reaper.search());
                shard.offer(sweeps.job());
                shard.offer(keyspaces::Survey::default());
                datacenters.offer(shard);
            }
            // Until a new leader knows that its shard has no timers, its first entry would carry a refund.
            if !is_searching {
                shard.offer(names::BuildIndex);
                shard.offer(preparation::PrepareChild::default());
            }
            shard.offer(reclaim::Reclaim);
            shard.offer(changed_keys::TrimChangedKeys);
        }
    }
}
