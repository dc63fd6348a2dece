//! The bounds of a shard's idempotency records, and the counters that go with them.

use quoring_api::command::Timestamp;
use serde::{Deserialize, Serialize};

/// How long a record is kept, milliseconds (docs/reference/data-api.md: ten minutes).
pub(super) const RECORD_TTL_MS: u64 = 10 * 60 * 1000;
/// The most records that a shard keeps.
pub(super) const MAX_RECORDS: u64 = 100_000;
/// The most bytes of records that a shard keeps.
pub(super) const MAX_RECORDS_BYTES: u64 = 64 << 20;

/// The most that a shard keeps of idempotency records. All replicas must agree, so the log carries these.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordLimits {
    pub(super) count: u64,
    pub(super) bytes: u64,
}

impl RecordLimits {
    pub const USUAL: Self = Self::new(MAX_RECORDS, MAX_RECORDS_BYTES);

    pub const fn new(count: u64, bytes: u64) -> Self {
        Self { count, bytes }
    }
}

/// The counters of a shard that keeps births.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Births {
    pub(super) floor: Option<Timestamp>,
    /// All records with a lower sequence number are small.
    pub(super) next_to_strip: u64,
    pub(super) limits: RecordLimits,
}
