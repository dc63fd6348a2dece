//! What each worker has last reported about itself, and when.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use quoring_api::{
    command::Timestamp,
    ids::{Epoch, GroupId, NodeId},
};
use tokio::time::Instant;

#[derive(Debug, Default)]
pub(super) struct Workers {
    /// When this node became the leader; `None` while it does not lead.
    pub(super) since: Option<Instant>,
    pub(super) seen: BTreeMap<NodeId, LastSeen>,
}

/// When a worker or a ping-only id was last heard.
#[derive(Debug, Clone)]
pub(super) struct LastSeen {
    /// The last heartbeat or ping. Any client may ping for a worker; that shows the worker as active, and
    /// proves nothing.
    pub(super) seen_at: Instant,
    pub(super) at: Timestamp,
    /// The last heartbeat of the worker's own process.
    pub(super) heartbeat: Option<LastHeartbeat>,
}

#[derive(Debug, Clone)]
pub(super) struct LastHeartbeat {
    pub(super) received_at: Instant,
    /// The running time when it was received.
    pub(super) received_running: Duration,
    pub(super) report: WorkerReport,
    /// The running time since which every heartbeat has reported a full disk.
    pub(super) full_since: Option<Duration>,
    /// When a heartbeat last reported one.
    pub(super) last_full: Option<Instant>,
}

/// A worker's report about itself, without its shards.
#[derive(Debug, Clone, Default)]
pub(in crate::node::coordinator) struct WorkerReport {
    /// The epoch of the worker's map.
    pub(in crate::node::coordinator) epoch: Epoch,
    /// The replicas on the worker.
    pub(in crate::node::coordinator) replicas: Arc<BTreeSet<GroupId>>,
    /// Milliseconds by which the worker's clock is ahead of this node's, if measured.
    pub(in crate::node::coordinator) offset_ms: Option<i64>,
    /// Whether the worker should lead no shard: its disk is slow, its state is corrupt, or it is about to
    /// stop.
    pub(in crate::node::coordinator) unfit_to_lead: bool,
    /// Whether the worker's state is corrupt or being rebuilt.
    pub(in crate::node::coordinator) incomplete: bool,
    /// Free space for more data on the worker's disk, bytes, if reported.
    pub(in crate::node::coordinator) room_bytes: Option<u64>,
    /// Milliseconds since the other members of the worker's groups last answered it.
    pub(in crate::node::coordinator) contacts: BTreeMap<NodeId, u64>,
}

impl LastSeen {
    pub(super) fn report(&self) -> Option<&WorkerReport> {
        self.heartbeat.as_ref().map(|heartbeat| &heartbeat.report)
    }
}

impl Workers {
    /// Returns the time since the last heartbeat or ping for a worker, or, if there was none, since this node
    /// leads.
    pub(super) fn seen_age(&self, node: NodeId, now: Instant) -> Duration {
        let since = self.seen.get(&node).map(|last_seen| last_seen.seen_at).or(self.since).unwrap_or(now);
        now.saturating_duration_since(since)
    }

    /// Returns the time since the last heartbeat of a worker's own process, or, if there was none, since this
    /// node leads.
    pub(super) fn heartbeat_age(&self, node: NodeId, now: Instant) -> Duration {
        let heartbeat = self.seen.get(&node).and_then(|last_seen| last_seen.heartbeat.as_ref());
        let since = heartbeat.map(|heartbeat| heartbeat.received_at).or(self.since).unwrap_or(now);
        now.saturating_duration_since(since)
    }
}
