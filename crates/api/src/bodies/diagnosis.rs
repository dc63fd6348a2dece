//! The body of `/cluster/diagnosis`: what is wrong with the cluster, and how each node fares.

use std::{collections::BTreeMap, fmt};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::status::Warning;
use crate::{
    ids::{GroupId, NodeId},
    schema::open,
};

/// The state of the cluster, as one node has learned it from all nodes that answer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = open)]
#[non_exhaustive]
pub struct Diagnosis {
    /// What is wrong; the worst comes first.
    pub findings: Vec<Finding>,
    /// Whether the asked node reaches a leader with a majority for every shard.
    pub linearizable: bool,
    /// Whether other nodes may serve what the asked node cannot: it misses a leader that they reach, or it
    /// reaches none.
    #[doc(hidden)]
    #[serde(skip)]
    pub is_cut_off: bool,
    /// The nodes of the asked node's map, and that node itself.
    pub nodes: Vec<NodeState>,
    /// The zones, and which losses the cluster survives.
    #[serde(flatten)]
    pub zones: Zones,
}

/// The zones of a cluster. An older node omits these fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Zones {
    /// The setting `home_zones`: the zones in which the leaders are kept, the preferred one first.
    #[serde(default)]
    #[schemars(skip_serializing_if = "Vec::is_empty")]
    pub home_zones: Vec<String>,
    /// The zone of each coordinator that has one, by the coordinator's number.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub coordinator_zones: BTreeMap<String, String>,
    /// Each zone that a node has, by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub zones: Vec<ZoneState>,
}

/// A zone, and what its loss would stop at this moment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = open)]
#[non_exhaustive]
pub struct ZoneState {
    /// The zone's name.
    pub name: String,
    /// The number of its workers.
    pub workers: u32,
    /// The number of its workers that run.
    pub workers_up: u32,
    /// The number of its coordinators.
    pub coordinators: u32,
    /// The number of replicas that its workers should have.
    pub replicas: u32,
    /// The number of shards that its workers lead.
    pub leaders: u32,
    /// Whether the coordinators and all shards would have their majorities without it.
    pub survives_loss: bool,
    /// Whether the coordinators would lack a majority. A coordinator without a zone counts as lost, too.
    pub loss_stops_coordinators: bool,
    /// The number of shards that would lack a majority.
    pub loss_stops_shards: u32,
}

/// How urgent a finding or an event is, from the least to the most.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
#[non_exhaustive]
pub enum Severity {
    /// Nobody has to act yet.
    #[default]
    Notice,
    /// The cluster serves, but somebody has to act.
    Warning,
    /// Clients are affected, or soon will be.
    Critical,
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(["notice", "warning", "critical"][*self as usize])
    }
}

/// Something that is wrong.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ClusterFinding", transform = open)]
#[non_exhaustive]
pub struct Finding {
    /// The kind, for programs, such as `disk-full`. Most kinds are named after their alerts.
    pub kind: String,
    /// How urgent it is.
    pub severity: Severity,
    /// `host:port` of the nodes that it is about.
    pub nodes: Vec<String>,
    /// The shards that it affects.
    pub shards: Vec<GroupId>,
    /// What is affected, and why.
    pub detail: String,
    /// What to do. Each command is in backticks, and lacks only the caller's connection options.
    pub remedy: String,
    /// The findings of one list that have the same number have one cause, and the first of them has the
    /// remedy for all. An older node omits this field.
    #[serde(default)]
    pub cause: Option<u32>,
}

impl Finding {
    /// Returns the finding as an item of the member `warnings`, unless it is only a notice.
    pub fn warning(&self) -> Option<Warning> {
        let warning = || Warning { detail: self.detail.clone(), remedy: self.remedy.clone() };
        (self.severity > Severity::Notice).then(warning)
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.detail, self.remedy)
    }
}

/// A node, as the asked node finds it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = open)]
#[non_exhaustive]
pub struct NodeState {
    /// The node's number; 0 before it has one.
    pub node: NodeId,
    /// The worker's id, if it is a worker.
    pub worker: Option<String>,
    /// Whether it is a coordinator.
    pub coordinates: bool,
    /// `host:port`.
    pub addr: String,
    /// `ready`, `unready`, `running` (it has sent no report), `down` or `unreachable`.
    pub state: String,
    /// The node's resource usage, if it has sent a report.
    pub vitals: Option<Vitals>,
}

/// A node's version and resource usage.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = open)]
#[non_exhaustive]
pub struct Vitals {
    /// The binary's version, such as `0.2.0`.
    pub version: String,
    /// The commit that it was built from, if that is known.
    pub commit: Option<String>,
    /// The time since the node started.
    pub uptime_ms: u64,
    /// Its recent CPU usage, in thousandths of one CPU.
    pub millicores: u64,
    /// The number of CPUs that it may use.
    pub processors: u64,
    /// Its resident memory.
    pub memory_bytes: u64,
    /// The memory of its machine, or the limit of its cgroup.
    pub memory_limit_bytes: Option<u64>,
    /// The size of its disk; null for a node without a directory.
    pub disk_bytes: Option<u64>,
    /// The free space of that disk beyond `disk_reserve`.
    pub room_bytes: Option<u64>,
}
