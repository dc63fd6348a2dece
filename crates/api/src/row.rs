//! One row: its cells, the operations on it, and their results. Commands, queries and transactions consist of
//! these, and [`crate::command`] offers them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    lease::{LeaseOp, LeaseResult},
    update::{Refusal, Update},
};

/// Milliseconds since the Unix epoch. The leader that proposes an entry stamps it with this time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Timestamp(pub u64);

/// The version of a write, assigned by its shard; versions only increase. It is the `ETag` of a cell.
pub type Version = u64;

/// Identifies a client's request, so that a repeated request returns the first reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdempotencyKey {
    /// The scope (method and path) and the client's `Idempotency-Key`, hashed to 128 bits.
    pub key: u128,
    /// A hash of everything that determines the request's meaning: a different request under the same key
    /// is rejected.
    pub fingerprint: u128,
}

/// Operations on one row, applied atomically.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write<T = String, B = Bytes> {
    /// The row, whose hash decides the shard.
    pub row: T,
    /// The operations, at least one. Conditions and `Get`s see the row as it was before this write. The
    /// other operations are applied in order, so the later of two on the same cell wins.
    pub ops: Vec<RowOp<T, B>>,
}

/// One operation on a row, in one table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowOp<T = String, B = Bytes> {
    /// The table.
    pub table: T,
    /// The operation.
    pub action: Action<T, B>,
    /// The condition for the operation.
    pub condition: Condition,
}

/// The kind of a [`RowOp`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action<T = String, B = Bytes> {
    /// Reads a cell.
    Get {
        /// The column.
        column: T,
    },
    /// Writes a cell.
    Put {
        /// The column.
        column: T,
        /// The value and its metadata.
        value: Value<T, B>,
    },
    /// Removes a cell; does nothing if the cell does not exist.
    Delete {
        /// The column.
        column: T,
    },
    /// Removes every cell of the row in this table.
    DeleteRow,
    /// Sets a new TTL for a cell, and changes neither its value nor its version; does nothing if the cell
    /// does not exist.
    Touch {
        /// The column.
        column: T,
        /// The TTL in milliseconds, counted from the entry's [`Timestamp`]; `None` for no expiry.
        ttl_ms: Option<u64>,
    },
    /// Rejects the write if its `Put`s and `Delete`s together add too much to this table. It has no
    /// [`OpResult`], so the repeat of a request has the same results with and without it.
    LimitGrowth {
        /// The most stored bytes that the write may add.
        bytes: u64,
    },
    /// Computes a cell's new value from the value that the earlier operations have left. An existing cell
    /// keeps its expiry and its content type.
    Update {
        /// The column.
        column: T,
        /// The update.
        update: Update<T, B>,
    },
    /// Does nothing but carry a condition.
    Check {
        /// The column.
        column: T,
        /// A further condition: the cell has exactly this value.
        value: Option<B>,
    },
    /// An operation of a lease or a lock. It takes no condition. It is boxed, so that other operations stay
    /// small.
    Lease(Box<LeaseOp>),
}

/// A value to be written into a cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Value<T = String, B = Bytes> {
    /// The bytes.
    pub bytes: B,
    /// The `Content-Type` it was stored with.
    pub content_type: Option<T>,
    /// Time to live in milliseconds, counted from the entry's [`Timestamp`].
    pub ttl_ms: Option<u64>,
}

/// A condition on a cell that an operation requires (RFC 9110, section 13). For [`Action::DeleteRow`] it
/// applies to the row's newest cell in the table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// Always holds.
    Always,
    /// The cell exists (`If-Match: *`).
    Exists,
    /// The cell does not exist (`If-None-Match: *`, `if_version: 0`).
    Absent,
    /// The cell exists at one of these versions (`If-Match: "3", "7"`).
    VersionIn(Vec<Version>),
    /// The cell does not exist at one of these versions (`If-None-Match: "3"`).
    VersionNotIn(Vec<Version>),
}

/// The result of one [`Write`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteResult {
    /// The write was applied.
    Applied {
        /// The version of this write. A write that changed nothing consumes no version and returns the last
        /// one assigned.
        version: Version,
        /// The results, one per operation, in order.
        results: Vec<OpResult>,
    },
    /// A condition did not hold. Nothing of this write was applied.
    Failed {
        /// The index of the first operation whose condition failed.
        op: u32,
        /// The current version of its cell; `None` if the cell does not exist.
        current: Option<Version>,
    },
    /// Nothing of this write was applied: its reads would exceed [`crate::command::MAX_READ_BYTES`] over the
    /// whole command, or it removes a row of more than [`crate::command::MAX_ROW_CELLS`] cells.
    TooLarge,
    /// Nothing of this write was applied: it would exceed its [`Action::LimitGrowth`].
    OverQuota,
    /// An update was refused. Nothing of this write was applied.
    Refused {
        /// The index of the first operation that was refused.
        op: u32,
        /// The reason.
        why: Refusal,
    },
    /// Nothing of this write was applied, because another row of its transaction was rejected.
    Skipped,
}

/// The result of one operation of an applied write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OpResult {
    /// The cell was written, at the write's version. This is also the result of an append and of a merge.
    Put,
    /// The number of cells removed; 0 if there were none.
    Deleted(u64),
    /// The cell that was read, if it exists.
    Got(Option<Cell>),
    /// The version of the cell that has a new TTL; `None` if it does not exist.
    Touched(Option<Version>),
    /// The number that an addition has stored, at the write's version.
    Added(i64),
    /// The condition of an [`Action::Check`] held.
    Checked,
    /// The result of an [`Action::Lease`].
    Lease(LeaseResult),
}

/// A cell as a reader sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cell {
    /// Its version.
    pub version: Version,
    /// When it was written.
    pub written_at: Timestamp,
    /// When it expires.
    pub expires_at: Option<Timestamp>,
    /// The `Content-Type` it was stored with.
    pub content_type: Option<String>,
    /// The value.
    pub bytes: Bytes,
}

/// A row found by a scan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScannedRow {
    /// Its position on the ring.
    pub position: u64,
    /// Its name.
    pub row: String,
    /// Its columns, in order: at least one, unless the row is too large.
    pub columns: Vec<(String, Cell)>,
    /// Whether the row exceeds [`crate::command::MAX_READ_BYTES`] or [`crate::command::MAX_READ_CELLS`]; only
    /// its name is returned then.
    pub too_large: bool,
}
