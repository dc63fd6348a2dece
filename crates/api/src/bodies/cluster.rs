//! The responses about the ring, the shards and the nodes, besides the [status](super::status).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    ids::{ClusterId, GroupId, KeyRange, NodeId, Position, WorkerId},
    partitioner::{AnyPartitioner, Partitioner},
    schema::forms::ShardId,
};

/// The location of a row, as returned by `GET /ring`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Located")]
pub struct RowLocation {
    /// Its position.
    pub position: Position,
    /// Its shard.
    pub shard: GroupId,
    /// The worker that leads the shard.
    #[schemars(with = "Option<String>")]
    pub leader: Option<WorkerId>,
    /// The workers that hold the shard, the primary first.
    pub replicas: Vec<WorkerId>,
}

/// The part of the ring that one node leads, as returned by `GET /ring/led`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LedArcs {
    /// The function that gives a row its position.
    pub partitioner: Partitioner,
    /// The arcs of the shards that the node leads, in ring order.
    pub arcs: Vec<KeyRange>,
}

/// Works as [`LedArcs`], under any partitioner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "LedArcs", description = "The part of the ring that one node leads.")]
#[non_exhaustive]
pub struct AnyLedArcs {
    /// The function that gives a row its position.
    pub partitioner: AnyPartitioner,
    /// The arcs of the shards that the node leads, in ring order.
    pub arcs: Vec<KeyRange>,
}

impl AnyLedArcs {
    /// Returns the answer of a node that leads these arcs.
    pub fn new(partitioner: AnyPartitioner, arcs: Vec<KeyRange>) -> Self {
        Self { partitioner, arcs }
    }
}

/// The result of a split.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Splitting")]
pub struct Split {
    /// The shard that was split.
    #[schemars(with = "ShardId")]
    pub id: GroupId,
    /// The new shard.
    #[schemars(with = "ShardId")]
    pub into: GroupId,
    /// The start of the new shard's arc.
    pub at: Position,
}

/// The result of adding or removing a coordinator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Seated")]
pub struct CoordinatorChange {
    /// Its number.
    pub node: NodeId,
    /// `host:port`.
    pub addr: String,
    /// The coordinator that this one replaces, because its directory was lost.
    pub replaces: Option<NodeId>,
    /// Whether the change of the group's membership is complete; otherwise it is in progress.
    pub done: bool,
}

/// The response to a drain, or to its cancellation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Draining {
    /// The worker.
    pub id: WorkerId,
    /// Whether its replicas are being moved elsewhere.
    pub draining: bool,
}

/// A committed merge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Merged {
    /// The lower shard.
    #[schemars(with = "ShardId")]
    pub id: GroupId,
    /// The upper shard.
    #[schemars(with = "ShardId")]
    pub with: GroupId,
    /// The shard that has taken their place.
    #[schemars(with = "ShardId")]
    pub into: GroupId,
    /// The bytes that were copied.
    pub bytes: u64,
    /// How long the shards were frozen for the merge, in milliseconds.
    pub frozen_ms: u64,
}

/// The result of setting back the time of a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "MendedTime")]
pub struct TimeReset {
    /// The shard.
    #[schemars(with = "ShardId")]
    pub id: GroupId,
    /// How far its time was set back, milliseconds.
    pub set_back_ms: u64,
}

/// The recent load of the hottest shards.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Load {
    /// The time of the last sample, RFC 3339.
    pub at: Option<String>,
    /// The time between two samples, milliseconds.
    pub interval_ms: u64,
    /// The samples of each shard.
    pub shards: Vec<Series>,
}

/// The samples of one shard. A sample that is not known is `null`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Series {
    /// The shard.
    #[schemars(with = "ShardId")]
    pub id: GroupId,
    /// Queries at all replicas.
    pub reads_per_second: Vec<Option<f64>>,
    /// Commands proposed.
    pub writes_per_second: Vec<Option<f64>>,
    /// The size of these commands.
    pub written_bytes_per_second: Vec<Option<f64>>,
    /// Committed log entries that the slowest voter lacks.
    pub lag: Vec<Option<u64>>,
}

/// All nodes, for Prometheus' `http_sd_configs`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Targets(pub Vec<Target>);

/// A node for Prometheus to scrape.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Target {
    /// The node's `host:port`, as the only item.
    pub targets: Vec<String>,
    /// The labels for its metrics.
    pub labels: Labels,
}

/// The labels for the metrics of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Labels {
    /// What the node does.
    pub role: Role,
    /// The node's zone. If it has none, this is empty for a worker, and missing for a coordinator.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub zone: Option<String>,
}

/// What a node does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum Role {
    /// It only coordinates.
    Coordinator,
    /// It only stores shards.
    Worker,
    /// It does both.
    Node,
}

/// The nodes of the cluster, as returned by `GET /nodes`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct NodeList {
    /// The workers, and then the nodes that only coordinate. Each answers any request.
    pub nodes: Vec<ListedNode>,
    /// The cluster's id. Send it to these nodes in the header `Quoring-Cluster`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<ClusterId>,
    /// The zone of the worker that answers, if it has one. A client may know that worker by another address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub zone: Option<String>,
}

impl NodeList {
    /// Lists these nodes.
    pub fn new(nodes: Vec<ListedNode>) -> Self {
        Self { nodes, cluster: None, zone: None }
    }
}

/// Where a client reaches a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ListedNode {
    /// The `host:port` that it advertises.
    pub addr: String,
    /// Its `--public-url`, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub url: Option<String>,
    /// Its zone, if it is a worker that has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub zone: Option<String>,
}

impl ListedNode {
    /// Names a node.
    pub fn new(addr: String, url: Option<String>) -> Self {
        Self { addr, url, zone: None }
    }
}
