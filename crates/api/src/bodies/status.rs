//! The state of the cluster, as `GET /cluster` shows it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::backups::Job;
use crate::{
    format::{ClusterVersion, json_only},
    ids::{ClusterId, Epoch, GroupId, NodeId, Position, WorkerId},
    schema::open,
};

/// The state of the cluster, with what the gateway adds to it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Cluster", transform = open)]
pub struct LinkedCluster {
    /// What the coordinators report.
    #[serde(flatten)]
    pub cluster: Cluster,
    /// The public URLs of nodes, by their addresses.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub urls: BTreeMap<String, String>,
    /// The findings that are more severe than notices, such as single points of failure. An older node omits
    /// this field.
    #[serde(default)]
    #[schemars(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
    /// The name indexes of the shards whose leaders have answered, from cluster version 5 on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub index: Vec<ShardIndex>,
}

/// The progress of a shard's name index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = open)]
pub struct ShardIndex {
    /// The shard.
    pub shard: GroupId,
    /// The state of its index.
    pub state: IndexState,
    /// The cells that were indexed, or the entries that were swept, in this state.
    pub cells_done: u64,
}

/// The states of a name index, in their order. A list by name reads the shard's whole part of the table while
/// the index is `off` or `building`. While it is `sweeping`, it serves lists, and drops the entries of rows
/// that the shard has given up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
#[allow(missing_docs, reason = "the schema stays a plain list of words")]
pub enum IndexState {
    Off,
    Building,
    Sweeping,
    Complete,
}

/// The state of the whole cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Cluster {
    /// The epoch of the map.
    pub epoch: Epoch,
    /// The cluster's identity.
    pub cluster: ClusterId,
    /// The cluster's name.
    pub name: String,
    /// The active cluster version.
    pub version: ClusterVersion,
    /// How far the shards are from `replication`.
    pub pending: Pending,
    /// The coordinator group.
    pub coordinators: Coordinators,
    /// All workers: those that have joined, and those that have only pinged.
    pub workers: Vec<WorkerStatus>,
    /// The shards in ring order.
    pub shards: Vec<ShardStatus>,
    /// Changes of shards that are under way.
    pub moves: Vec<Move>,
    /// Backups that are under way.
    pub backups: Vec<Job>,
}

/// The state of the coordinator group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = open)]
pub struct Coordinators {
    /// The node that leads it.
    pub leader: Option<NodeId>,
    /// The leader's term.
    pub term: u64,
    /// `host:port` of each coordinator in the cluster map.
    #[schemars(with = "BTreeMap<String, String>")]
    pub members: BTreeMap<NodeId, String>,
    /// Coordinators that receive the log and do not vote yet.
    pub learners: BTreeSet<NodeId>,
    /// Coordinators that do not answer the leader.
    pub silent: BTreeSet<NodeId>,
    /// Coordinators that are being added or removed.
    pub changes: Vec<CoordinatorChange>,
    /// Whether the group matches the map, and that is committed; if not, no other change is accepted.
    pub settled: bool,
}

/// A coordinator that is being added to the group or removed from it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct CoordinatorChange {
    /// The coordinator's number.
    pub node: NodeId,
    /// The coordinator's `host:port`, if it is being added.
    pub addr: Option<String>,
    /// Whether it is being added or removed.
    pub change: CoordinatorChangeKind,
    /// Log entries by which it lags, if known.
    pub behind: Option<u64>,
}

/// The kind of change of a coordinator's membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum CoordinatorChangeKind {
    /// It will vote, but does not yet.
    Adding,
    /// It will leave the group, but has not yet.
    Removing,
}

/// The state of a worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Worker", transform = open)]
pub struct WorkerStatus {
    /// The worker's name.
    pub id: WorkerId,
    /// The worker's node number, once it has joined.
    pub node: Option<NodeId>,
    /// `host:port`.
    pub addr: String,
    /// The worker's failure zone.
    pub zone: Option<String>,
    /// Whether it was heard from within `inactive_after`.
    pub active: bool,
    /// Whether it has joined as a node, instead of only pinging.
    pub joined: bool,
    /// Whether all its replicas are being moved elsewhere.
    pub draining: bool,
    /// When it was last heard from, RFC 3339, by the leading coordinator's clock.
    pub last_ping: Option<String>,
    /// How far its clock is off, milliseconds; null while that is within the limit.
    pub clock_off_ms: Option<i64>,
    /// Number of shards that it leads.
    pub leads: u32,
    /// Number of shards that it has a replica of.
    pub holds: u32,
    /// The key ranges whose primary it is.
    pub ranges: Vec<Range>,
}

/// A key range `[start, end)`; an end of zero is the ring's end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Range {
    /// The first position in the range.
    pub start: Position,
    /// The first position after the range.
    pub end: Position,
}

/// The state of a shard.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Shard", transform = open)]
pub struct ShardStatus {
    /// The shard's Raft group.
    pub id: GroupId,
    /// The start of the shard's key range.
    pub start: Position,
    /// The first position after the key range; zero is the ring's end.
    pub end: Position,
    /// The workers that should have a replica, the primary first: the plan.
    pub replicas: Vec<WorkerId>,
    /// The workers that vote now, by the leader's last report; a write needs a majority of them.
    pub voters: Option<Vec<WorkerId>>,
    /// The workers that receive the shard's data and do not vote yet.
    pub learners: Option<Vec<WorkerId>>,
    /// The workers that vote or learn, and will leave.
    pub leaving: Option<Vec<WorkerId>>,
    /// Whether the replicas are in distinct zones. They are if there are enough zones; a worker without a
    /// zone shares none.
    pub spread: bool,
    /// The shard's leader, if known.
    #[schemars(with = "Option<String>")]
    pub leader: Option<WorkerId>,
    /// The leader's term.
    pub term: Option<u64>,
    /// The last committed index.
    pub commit: Option<u64>,
    /// The last index applied at the leader.
    pub applied: Option<u64>,
    /// The estimated size of the shard's data at the leader, bytes.
    pub bytes: Option<u64>,
    /// Queries at all replicas. The gateway adds this and what follows.
    #[serde(default, with = "json_only")]
    #[schemars(with = "Option<f64>")]
    pub reads_per_second: Option<f64>,
    /// Commands proposed.
    #[serde(default, with = "json_only")]
    #[schemars(with = "Option<f64>")]
    pub writes_per_second: Option<f64>,
    /// The size of these commands.
    #[serde(default, with = "json_only")]
    #[schemars(with = "Option<f64>")]
    pub written_bytes_per_second: Option<f64>,
    /// Committed log entries that the slowest voter lacks.
    #[serde(default, with = "json_only")]
    #[schemars(with = "Option<u64>")]
    pub lag: Option<u64>,
}

impl ShardStatus {
    /// Returns every copy and, if it does not vote as planned, its progress.
    pub fn copies(&self) -> impl Iterator<Item = (&WorkerId, &'static str)> {
        let is_in = |list: &Option<Vec<WorkerId>>, id| list.as_ref().is_some_and(|list| list.contains(id));
        let wanted = self.replicas.iter().map(move |id| match () {
            () if self.voters.is_none() || is_in(&self.voters, id) => (id, ""),
            () if is_in(&self.learners, id) => (id, "catching up"),
            () => (id, "planned"),
        });
        wanted.chain(self.leaving.iter().flatten().map(|id| (id, "leaving")))
    }
}

/// A change of a shard that is under way.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = open)]
pub struct Move {
    /// The shard.
    pub shard: GroupId,
    /// Workers that will have a replica and do not vote yet.
    pub adding: Vec<WorkerId>,
    /// Workers that still vote and will leave the shard.
    pub removing: Vec<WorkerId>,
    /// Log entries by which the slowest added replica lags, if known.
    pub behind: Option<u64>,
    /// The new shard, which does not serve yet: of a split, or of a merge, which has a move for each source.
    pub into: Option<GroupId>,
    /// Bytes so far of a snapshot that is being sent. The gateway adds it.
    #[serde(default, with = "json_only")]
    #[schemars(with = "Option<u64>")]
    pub sent_bytes: Option<u64>,
}

/// How far the shards are from `replication`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Pending {
    /// Shards that are not known to have the right number of voters for the present workers.
    pub shards: usize,
    /// Workers that have to join before shards can have all their replicas.
    pub workers: usize,
}

/// Something that an operator has to fix, such as a node whose loss would stop the coordinators.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ClusterWarning")]
pub struct Warning {
    /// What would stop, and why.
    pub detail: String,
    /// What to do, with the commands.
    pub remedy: String,
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.detail, self.remedy)
    }
}
