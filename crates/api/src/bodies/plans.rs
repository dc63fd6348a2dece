//! The bodies of `/plan`, and of dry runs (docs/reference/cluster-api.md).

use std::num::NonZeroU64;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    ids::{Epoch, GroupId, WorkerId},
    limits::MAX_NEWCOMERS,
    schema::forms::{Address, AnyPosition, Name, ShardId},
    strict::{Object, non_null},
};

/// The body of `POST /plan`.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "Orders")]
pub struct Operations {
    /// The workers to drain.
    pub drain: Vec<WorkerId>,
    /// The workers whose drain is to be cancelled.
    pub undrain: Vec<WorkerId>,
    /// The workers to remove permanently.
    pub remove: Vec<WorkerId>,
    /// The shards to split.
    pub split: Vec<Split>,
    /// The shards to merge, each with the next one.
    #[schemars(with = "Vec<ShardId>")]
    pub merge: Vec<NonZeroU64>,
    /// The `host:port` of each empty coordinator to add.
    #[schemars(with = "Vec<Address>")]
    pub add_coordinators: Vec<String>,
    /// The coordinators to remove permanently.
    pub remove_coordinators: Vec<Coordinator>,
    /// Workers that the plan assumes to have joined. Such a plan cannot be applied.
    #[serde(deserialize_with = "non_null")]
    #[schemars(with = "Zone")]
    pub add_zone: Option<Zone>,
}

/// A shard to split.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(untagged, expecting = r#"a split is a shard's number, or an object with "shard" and "at""#)]
#[schemars(inline)]
pub enum Split {
    /// The shard is split in its middle.
    Middle(#[schemars(with = "ShardId")] NonZeroU64),
    /// The shard is split at a position.
    At(Object<SplitAt>),
}

/// A shard to split at a position.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SplitAt {
    /// The shard.
    #[schemars(with = "ShardId")]
    pub shard: NonZeroU64,
    /// Where the new shard begins; by default in the middle.
    #[schemars(with = "Option<AnyPosition>")]
    pub at: Option<String>,
}

/// A coordinator.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(untagged, expecting = "a coordinator is named by its number, or its HOST:PORT")]
#[schemars(inline)]
pub enum Coordinator {
    /// Its number.
    Number(u64),
    /// Its `host:port`, or its number as text.
    Text(String),
}

/// The zone of assumed workers.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(untagged, expecting = r#"'add_zone' is a name, or an object with "zone" and a number of "workers""#)]
#[schemars(inline)]
pub enum Zone {
    /// A zone with one worker.
    Name(#[schemars(with = "Name")] String),
    /// A zone with several workers.
    Sized(Object<NewZone>),
}

/// A zone with a number of assumed workers.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewZone {
    /// The zone's name.
    #[schemars(with = "Name")]
    pub zone: String,
    /// The number of workers.
    #[schemars(range(min = 1, max = MAX_NEWCOMERS))]
    pub workers: u64,
}

/// The response of `POST /plan`, and of a dry run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(expecting = "struct Plan")]
#[schemars(rename = "Plan")]
pub struct ChangePlan {
    /// The plan's id; null if the plan cannot be applied.
    pub id: Option<String>,
    /// The path that applies it.
    pub apply: Option<String>,
    /// The epoch as an entity tag, for `If-Match`.
    pub etag: String,
    /// A description of each admin action.
    pub orders: Vec<String>,
    /// What the admin actions would do.
    #[serde(flatten)]
    pub preview: Preview,
}

/// What admin actions would do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Preview {
    /// The epoch of the cluster map that the plan is based on.
    pub epoch: Epoch,
    /// Whether the actions are safe.
    pub verdict: Verdict,
    /// The reason for the verdict: the worst risk, if there is one.
    pub reason: String,
    /// Every risk, the worst first.
    pub risks: Vec<String>,
    /// The first moves, by shard.
    pub moves: Vec<Move>,
    /// The number of all moves.
    pub moves_total: usize,
    /// The bytes that all moves copy.
    pub bytes: u64,
    /// The estimated time until all moves have finished.
    pub seconds: Seconds,
    /// The workers before and after.
    pub workers: Vec<WorkerChange>,
}

/// Whether admin actions are safe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum Verdict {
    /// They would be accepted, and no risk is known.
    Safe,
    /// They would be accepted, but weaken the cluster, or may not finish.
    Risky,
    /// They would not be accepted now.
    Refused,
}

/// The change of one shard's replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Move {
    /// The shard.
    #[schemars(with = "ShardId")]
    pub shard: GroupId,
    /// The workers that lose their copy.
    pub from: Vec<WorkerId>,
    /// The workers that get one.
    pub to: Vec<WorkerId>,
    /// The bytes that are copied.
    pub bytes: u64,
}

/// An estimated time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Seconds {
    /// The time on idle machines.
    pub min: u64,
    /// The time on busy machines.
    pub max: u64,
}

/// What a worker stores before and after.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct WorkerChange {
    /// The worker.
    pub id: WorkerId,
    /// Its zone.
    pub zone: Option<String>,
    /// What the worker stores now.
    pub before: Stored,
    /// What the worker stores after all moves.
    pub after: Stored,
}

/// The replicas on a worker.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Stored {
    /// Their number.
    pub holds: u32,
    /// Their estimated size.
    pub bytes: u64,
}

impl Preview {
    /// Returns the preview of operations that would be accepted, and move nothing.
    pub fn accepted(epoch: Epoch) -> Self {
        Self {
            epoch,
            verdict: Verdict::Safe,
            reason: "the cluster would accept this, and no data moves".into(),
            risks: Vec::new(),
            moves: Vec::new(),
            moves_total: 0,
            bytes: 0,
            seconds: Seconds::default(),
            workers: Vec::new(),
        }
    }

    /// Returns the preview of operations that would be refused.
    pub fn refused(epoch: Epoch, reason: String) -> Self {
        Self { verdict: Verdict::Refused, reason, ..Self::accepted(epoch) }
    }

    /// Adds a risk that is no worse than the earlier ones.
    pub fn add_risk(&mut self, risk: String) {
        if self.verdict == Verdict::Safe {
            (self.verdict, self.reason) = (Verdict::Risky, risk.clone());
        }
        self.risks.push(risk);
    }
}
