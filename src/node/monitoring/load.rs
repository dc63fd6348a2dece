//! Collects the load of all shards. Every coordinator does, so that a new leader has the whole history.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use quoring_api::{
    ids::{GroupId, NodeId},
    partitioner::AnyPartitioner,
};
use quoring_core::coordinator::load::{LOAD_INTERVAL_MS, Reading};
use tokio::{
    runtime::Handle,
    time::{Instant, sleep_until},
};

use crate::{
    cluster::{
        peer::Peer,
        replica::{self, ShardReplica},
        rpc::load::ReadCounters,
    },
    node::{coordinator::state::Coordinator, state::Node},
};

/// Time for a worker to answer; well within a round.
const READING_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the counters of the shards on this node.
pub(in crate::node) fn readings(node: &Node) -> Vec<(GroupId, Reading)> {
    ShardReplica::all(&node.host).iter().map(|group| (group.id(), replica::reading(group))).collect()
}

/// Answers [`ReadBusyTime`](crate::cluster::rpc::load::ReadBusyTime). The runtime measures by the machine's
/// clock, which a simulation must not depend on.
pub(in crate::node) fn busy_ms(node: &Node) -> u64 {
    if node.links.is_simulated() {
        return 0;
    }
    let metrics = Handle::current().metrics();
    let busy: Duration = (0..metrics.num_workers()).map(|it| metrics.worker_total_busy_duration(it)).sum();
    busy.as_millis() as u64 / metrics.num_workers() as u64
}

/// Reads the counters of all workers once in a round, as long as the node runs.
pub(in crate::node) async fn collect(coordinator: Arc<Coordinator>) {
    let (node, began) = (&coordinator.node, Instant::now());
    let present_round = || began.elapsed().as_millis() as u64 / LOAD_INTERVAL_MS;
    while !node.is_stopping() && !node.is_fenced() {
        sleep_until(began + Duration::from_millis((present_round() + 1) * LOAD_INTERVAL_MS)).await;
        let Some(map) = node.router.map().filter(|_| node.is_listed_coordinator()) else { continue };
        let (round, at) = (present_round(), node.host.clock().now());
        let answers = join_all(map.workers.keys().map(|worker| ask(node, *worker))).await;
        let shards: Vec<_> = map.shards.values().map(|shard| shard.group).collect();
        let readings = answers.into_iter().flatten().collect();
        let mut history = coordinator.load_history.lock();
        history.record(round, at, &shards, readings);
        if map.partitioner() == AnyPartitioner::Folders {
            coordinator.heats.lock().record(&map, &history.load(usize::MAX, 1).newest_heats());
        }
    }
}

/// Returns the readings of a worker; none if it does not answer.
async fn ask(node: &Node, worker: NodeId) -> Vec<((GroupId, NodeId), Reading)> {
    let deadline = Instant::now() + READING_TIMEOUT;
    let readings = node.router.call_node(&Peer::Node(worker), &ReadCounters, deadline).await;
    readings.into_iter().flatten().map(|(group, reading)| ((group, worker), reading)).collect()
}
