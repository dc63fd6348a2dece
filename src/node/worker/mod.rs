//! The worker's role: joins a cluster, reports to its coordinators, and keeps its replicas as the map wants
//! them.

mod datacenters;
pub(super) mod digests;
pub(super) mod full_disk;
pub(super) mod heartbeat;
mod keyspaces;
mod lease_sweep;
mod leases;
pub(super) mod merges;
pub(super) mod names;
mod reconcile;
pub(super) mod replicas;
mod served_time;
mod sessions;
mod splits;
mod stale_copies;
pub(super) mod state;
mod transactions;
pub(super) mod wipe;

use std::sync::Arc;

use self::state::Worker;

/// Runs the worker's loops as long as the node runs.
pub(super) async fn run(worker: Arc<Worker>) {
    let (node, tasks) = (&worker.node, &worker.tasks);
    tasks.spawn("change members", reconcile::run(node.clone()));
    tasks.spawn("start shards", reconcile::run_starts(worker.clone()));
    tasks.spawn("split shards", splits::run(node.clone()));
    tasks.spawn("thaw shards", merges::run(node.clone()));
    tasks.spawn("index names", names::run(node.clone()));
    tasks.spawn("settle transactions", transactions::run(worker.clone()));
    tasks.spawn("reap leases", leases::run(worker.clone()));
    tasks.spawn("maintain datacenters", datacenters::run(worker.clone()));
    tasks.spawn("hand over from a full disk", full_disk::hand_over(node.clone()));
    tasks.spawn("report full replicas", full_disk::report_sizes(node.clone()));
    tasks.spawn("make room for snapshots", stale_copies::make_room(node.clone()));
    heartbeat::run(worker).await;
}
