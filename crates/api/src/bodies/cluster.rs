//! The responses about the ring, the shards and the nodes, besides the [status](super::status).

use serde::{Deserialize, Serialize};

use crate::ids::{GroupId, NodeId, Position, WorkerId};

/// The location of a row, as returned by `GET /ring`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct RowLocation {
    /// Its position.
    pub position: Position,
    /// Its shard.
    pub shard: GroupId,
    /// The worker that leads the shard.
    pub leader: Option<WorkerId>,
    /// The workers that hold the shard, the primary first.
    pub replicas: Vec<WorkerId>,
}

/// The result of a split.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Split {
    /// The shard that was split.
    pub id: GroupId,
    /// The new shard.
    pub into: GroupId,
    /// The start of the new shard's arc.
    pub at: Position,
}

/// The result of adding or removing a coordinator.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct CoordinatorChange {
    /// Its number.
    pub node: NodeId,
    /// `host:port`.
    pub addr: String,
    /// The member with a lost directory that it replaces.
    pub replaces: Option<NodeId>,
    /// Whether the change of the group's membership is complete; otherwise it is in progress.
    pub done: bool,
}
