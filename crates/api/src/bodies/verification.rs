//! The body of `/cluster/verify`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{ids::GroupId, schema::forms::ShardId};

/// The progress and the results of the latest run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Verification")]
pub struct Report {
    /// The run's number; 0 before the first.
    pub run: u64,
    /// Whether it has tried every shard.
    pub done: bool,
    /// Whether it is done, and every shard was consistent when it was last compared.
    pub ok: bool,
    /// When it began (RFC 3339).
    pub started_at: Option<String>,
    /// When it was done.
    pub finished_at: Option<String>,
    /// The number of shards in the run.
    pub shards: usize,
    /// The number of them that it has tried.
    pub checked: usize,
    /// The size of one replica of each of those, bytes.
    pub bytes: u64,
    /// The shards that are not consistent, or were repaired; the worst come first.
    pub findings: Vec<Finding>,
}

/// A shard that needs attention.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Finding {
    /// The shard.
    #[schemars(with = "ShardId")]
    pub shard: GroupId,
    /// The log index of its last comparison.
    pub index: u64,
    /// What that has shown.
    pub result: Outcome,
    /// The workers whose replicas are damaged, or were.
    pub damaged: Vec<String>,
    /// The workers that did not answer.
    pub missing: Vec<String>,
}

/// What the comparison of a shard's replicas has shown, from the best to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum Outcome {
    /// All voters have the same state.
    Consistent,
    /// No difference was seen, but not all voters gave a digest.
    Incomplete,
    /// Some voters differ from a majority, or know that their store is corrupt.
    Damaged,
    /// Voters differ, and no majority agreed when that was found.
    Conflict,
}
