//! The heartbeat of a worker, with the reports about itself and its shards, and the answer to it.

use std::collections::{BTreeMap, BTreeSet};

use quoring_api::{
    command::Timestamp,
    ids::{Epoch, GroupId, KeyRange, NodeId},
};
use quoring_core::ring::map::ClusterMap;
use serde::{Deserialize, Serialize};

/// Reports that a member worker is alive, and its state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The worker's node number.
    pub node: NodeId,
    /// The epoch of the worker's map.
    pub epoch: Epoch,
    /// The replicas on this worker, with that of the coordinator group.
    pub replicas: Vec<ReplicaReport>,
    /// The worker's clock compared with that of the coordinator that last answered.
    pub clock: Option<ClockOffset>,
    /// Whether the worker should lead no shard: its disk does not finish its syncs in time, or it is about to
    /// stop.
    pub unfit_to_lead: bool,
    /// Whether a part of its state is unreadable, or some of its replicas do not run yet.
    pub incomplete: bool,
    /// Space left on its disk for more data; see `raft_store::Store::available_bytes`.
    pub room_bytes: u64,
    /// Milliseconds since each other member of its groups last answered this worker.
    pub contacts: BTreeMap<NodeId, u64>,
}

/// The answer to a [`Heartbeat`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeartbeatAck {
    /// The current map, if the worker's was older.
    pub map: Option<ClusterMap>,
    /// Replicas on the worker that seem to belong to their shard no longer. The worker wipes them if the
    /// shard confirms that.
    pub wipe: Vec<GroupId>,
    /// How far the worker's clock is off, milliseconds; `None` while that is within the limit.
    pub clock_off_ms: Option<i64>,
    /// The coordinator that replies.
    pub by: NodeId,
    /// The time of that coordinator's clock.
    pub at: Timestamp,
}

/// How far a worker's clock is ahead of a coordinator's. The worker measures it over a whole round trip, so a
/// delayed message changes it by no more than that round trip.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockOffset {
    /// The coordinator compared with.
    pub of: NodeId,
    /// Milliseconds that the worker is ahead; negative if it is behind.
    pub ahead_ms: i64,
}

/// The state of one replica, reported by its worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaReport {
    /// The group of this replica.
    pub group: GroupId,
    /// The state that only the shard's leader knows; `None` from followers and for the coordinator group.
    pub leader: Option<LeaderReport>,
}

/// The state of a shard, reported by its leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderReport {
    /// The leader's term. Of two reports, the one with the higher term is right.
    pub term: u64,
    /// The last committed index.
    pub commit: u64,
    /// The last applied index.
    pub applied: u64,
    /// The estimated size of the data, bytes.
    pub bytes: u64,
    /// The key range that `bytes` covers; `None` if the shard was never split.
    pub key_range: Option<KeyRange>,
    /// The voters in the latest and in the last committed membership: the shard may need any of them.
    pub voters: BTreeSet<NodeId>,
    /// The non-voting members.
    pub learners: BTreeSet<NodeId>,
    /// Log entries by which the slowest member lags.
    pub behind: u64,
    /// Whether the latest membership is joint, or not committed yet.
    pub changing: bool,
}
