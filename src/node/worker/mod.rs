//! The worker's role: joins a cluster, reports to its coordinators, and keeps its replicas as the map wants
//! them.

pub(super) mod digests;
pub(super) mod full_disk;
pub(super) mod heartbeat;
pub(super) mod jobs;
pub(super) mod merges;
mod reconcile;
pub(super) mod replicas;
mod splits;
mod stale_copies;
pub(super) mod state;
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
    tasks.spawn("run jobs", jobs::run(worker.jobs.clone()));
    tasks.spawn("hand over from a full disk", full_disk::hand_over(node.clone()));
    tasks.spawn("report full replicas", full_disk::report_sizes(node.clone()));
    tasks.spawn("make room for snapshots", stale_copies::make_room(node.clone()));
    heartbeat::run(worker).await;
}
