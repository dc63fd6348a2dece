//! The bodies of `POST /cluster/recover`.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    command::{Timestamp, Version},
    ids::{Epoch, GroupId, KeyRange, NodeId, WorkerId},
    schema::{forms::Address, open, optional},
};

/// The body of `POST /cluster/recover`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "Recover")]
pub struct Request {
    /// Whether to recover the coordinator group, and not shards.
    pub coordinators: bool,
    /// The `host:port` of an empty coordinator, for when none has survived.
    #[schemars(with = "Option<Address>")]
    pub to: Option<String>,
    /// The shards to recover; without any, all that are lost.
    #[schemars(inner(range(max = u64::MAX)))]
    pub shards: BTreeSet<GroupId>,
    /// Whether a shard without any copy may begin empty.
    pub allow_empty: bool,
    /// The nodes that the operator gives up. Without this, the recovery is only planned.
    #[schemars(inner(range(max = u64::MAX)))]
    pub give_up: Option<BTreeSet<NodeId>>,
}

/// What a recovery does, or did.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(expecting = "struct Plan")]
#[schemars(rename = "Recovery", transform = open, transform = optional)]
pub struct RecoveryPlan {
    /// Whether it was carried out.
    pub done: bool,
    /// The epoch of the newest map that has survived.
    pub epoch: Epoch,
    /// The groups that it recovers.
    pub groups: Vec<LostGroup>,
    /// The nodes that the recovery gives up permanently, with their addresses.
    #[schemars(with = "BTreeMap<String, String>")]
    pub give_up: BTreeMap<NodeId, String>,
    /// Other nodes that do not answer. They stay in the cluster.
    #[schemars(with = "BTreeMap<String, String>")]
    pub silent: BTreeMap<NodeId, String>,
    /// Other groups without a majority; 0 is that of the coordinators.
    pub also_lost: Vec<GroupId>,
    /// In a dry run: why the recovery would be refused.
    pub refused: Option<String>,
}

/// A group without a majority.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline, transform = open, transform = optional)]
pub struct LostGroup {
    /// The shard's id, or 0 for the coordinators.
    pub id: GroupId,
    /// The shard's range on the ring.
    pub range: Option<KeyRange>,
    /// The node whose replica is kept; null if no replica is left.
    pub keep: Option<NodeId>,
    /// What may be lost, as a sentence.
    pub may_be_lost: String,
    /// The group's replicas.
    pub copies: Vec<CopyStatus>,
}

/// How up to date one replica of a lost group is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline, transform = open, transform = optional)]
pub struct CopyStatus {
    /// The node's number.
    pub node: NodeId,
    /// Its id, if it is a worker.
    #[schemars(with = "Option<String>")]
    pub worker: Option<WorkerId>,
    /// Its `host:port`.
    pub addr: String,
    /// `voter`, `learner`, `empty` or `lost`.
    #[schemars(extend("enum" = ["voter", "learner", "empty", "lost"]))]
    pub state: String,
    /// The term of its last entry.
    pub term: Option<u64>,
    /// The index of its last entry.
    pub last: Option<u64>,
    /// The last index that it knows to be committed.
    pub commit: Option<u64>,
    /// The last version that it has applied.
    pub version: Option<Version>,
    /// The time of the last entry that it has applied.
    #[schemars(with = "Option<u64>")]
    pub time_ms: Option<Timestamp>,
}
