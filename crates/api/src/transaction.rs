//! The steps of a transaction, as a gateway sends them to shards. `shard::txn` defines what they do, and says
//! why the protocol is right.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    ids::Position,
    row::{IdempotencyKey, Write, WriteResult},
};

/// Maximum number of conditions and operations in one transaction.
pub const MAX_TXN_ITEMS: usize = 1_000;

/// Maximum bytes of values that one transaction writes, and also that it reads.
pub const MAX_TXN_BYTES: usize = 4 << 20;

/// Identifies one attempt at a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TxnId {
    /// The highest position of its rows. The shard that has it, the *home*, decides the outcome.
    pub home: Position,
    /// The home commits the attempt only if this is above its refusal mark. Any number is safe.
    pub stamp: u64,
    /// A random number.
    pub nonce: u64,
}

/// A step of a transaction. `T` and `B` are those of [`crate::command::Proposal`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step<T = String, B = Bytes> {
    /// Evaluates the rows of a shard other than the home, and locks them unless a condition fails.
    Prepare {
        /// The attempt.
        id: TxnId,
        /// One write for each row.
        writes: Vec<Write<T, B>>,
        /// For how many milliseconds the transaction has run, which is its place in the queue for locked
        /// rows. It is `None` if the step must not wait.
        age_ms: Option<u32>,
    },
    /// Evaluates the rows of the home, and decides.
    Commit {
        /// The attempt.
        id: TxnId,
        /// One write for each row.
        writes: Vec<Write<T, B>>,
        /// What the other shards have prepared.
        others: Others<T>,
        /// Identifies the request if the client may repeat it.
        idempotency_key: Option<IdempotencyKey>,
    },
    /// Unlocks those of these rows that the attempt has locked.
    Resolve {
        /// The attempt.
        id: TxnId,
        /// The rows.
        rows: Vec<T>,
        /// Whether their intents become cells.
        is_committed: bool,
    },
    /// Asks the home for the outcome of an attempt. One that is not committed yet never will be.
    Settle(TxnId),
    /// Removes the commit records of attempts whose intents are all resolved.
    Forget(Vec<TxnId>),
}

/// The part of a transaction outside its home.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Others<T = String> {
    /// Whether the decision relies on locks in other shards.
    pub is_locked: bool,
    /// The rows whose intents may change cells.
    pub changed_rows: Vec<T>,
    /// The results of the rows in ring order. Without an idempotency key, the applied ones are left out.
    pub results: Vec<WriteResult>,
    /// What the rows have read and written.
    pub size: Size,
}

/// The bytes of values that count towards [`MAX_TXN_BYTES`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Size {
    /// The values that `Get`s return.
    pub read: u64,
    /// The new values of cells.
    pub written: u64,
}

impl Size {
    /// Returns the sum of two sizes.
    pub fn plus(self, other: Size) -> Size {
        Size {
            read: self.read.saturating_add(other.read),
            written: self.written.saturating_add(other.written),
        }
    }

    /// Returns whether a transaction of this size is too large.
    pub fn is_too_large(self) -> bool {
        self.read.max(self.written) > MAX_TXN_BYTES as u64
    }
}

/// The rows of one shard, evaluated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evaluated {
    /// The result of each row, should the transaction be applied.
    pub results: Vec<WriteResult>,
    /// What the rows read and write.
    pub size: Size,
}

/// The reply to a [`Step`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StepReply {
    /// The reply to [`Step::Prepare`]. The rows are locked, unless a result is [`WriteResult::Failed`].
    Prepared(Evaluated),
    /// The results of the home's rows. The transaction is committed if all of them are applied.
    Decided(Vec<WriteResult>),
    /// The results of all rows, from an earlier request with the same key. This attempt is not committed.
    Repeated(Vec<WriteResult>),
    /// The attempt is not committed, because its stamp is not above this refusal mark.
    Outdated(u64),
    /// The reply to [`Step::Settle`]: the changed rows outside the home if the attempt has a commit record.
    Settled(Option<Vec<String>>),
    /// The shard holds as many intents as it may. Nothing was applied.
    Full,
    /// The step is applied.
    Done,
}

/// The reply to [`crate::command::Query::Snapshot`]: rows at one moment at which none of them was locked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// The results of the rows.
    pub evaluated: Evaluated,
    /// A hash of the headers of all cells that were looked at, and of the shard's version counter if one of
    /// them was absent. Two snapshots with one fingerprint prove that the cells did not change in between.
    pub fingerprint: u128,
}

impl<T: AsRef<str>, B> Step<T, B> {
    /// Returns the first and the last position that the step's shard must have. `position` places a row.
    pub fn span(&self, position: impl Fn(&str) -> Position) -> (Position, Position) {
        let positions: Vec<Position> = match self {
            Step::Prepare { writes, .. } => writes.iter().map(|write| position(write.row.as_ref())).collect(),
            Step::Commit { id, writes, .. } => {
                writes.iter().map(|write| position(write.row.as_ref())).chain([id.home]).collect()
            }
            Step::Resolve { rows, .. } => rows.iter().map(|row| position(row.as_ref())).collect(),
            Step::Settle(id) => vec![id.home],
            Step::Forget(ids) => ids.iter().map(|id| id.home).collect(),
        };
        let (first, last) = (positions.iter().min(), positions.iter().max());
        (first.copied().unwrap_or_default(), last.copied().unwrap_or_default())
    }

    /// Returns whether the step may be sent again after an unknown outcome. A second `Prepare` could lock
    /// rows after the first was resolved, and a second `Commit` would apply the home's rows twice.
    pub fn is_repeatable(&self) -> bool {
        !matches!(self, Step::Prepare { .. } | Step::Commit { .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::check_variants;

    #[test]
    fn steps_have_fixed_bytes() {
        let id = TxnId { home: Position(1), stamp: 2, nonce: 3 };
        let writes = || vec![Write { row: "r".to_owned(), ops: Vec::new() }];
        let (results, size) = (|| vec![WriteResult::Skipped], Size { read: 4, written: 5 });
        let others = Others { is_locked: true, changed_rows: vec!["s".to_owned()], results: results(), size };
        check_variants::<Step>(&[
            (Step::Prepare { id, writes: writes(), age_ms: Some(7) }, "00 | 01 02 03 | 01 01 'r' 00 | 01 07"),
            (
                Step::Commit { id, writes: writes(), others, idempotency_key: None },
                "01 | 01 02 03 | 01 01 'r' 00 | 01 | 01 01 's' | 01 05 | 04 05 | 00",
            ),
            (
                Step::Resolve { id, rows: vec!["r".into()], is_committed: true },
                "02 | 01 02 03 | 01 01 'r' | 01",
            ),
            (Step::Settle(id), "03 | 01 02 03"),
            (Step::Forget(vec![id]), "04 | 01 | 01 02 03"),
        ]);
        check_variants(&[
            (StepReply::Prepared(Evaluated { results: results(), size }), "00 | 01 05 | 04 05"),
            (StepReply::Decided(results()), "01 | 01 05"),
            (StepReply::Repeated(results()), "02 | 01 05"),
            (StepReply::Outdated(300), "03 | ac02"),
            (StepReply::Settled(Some(vec!["r".into()])), "04 | 01 | 01 01 'r'"),
            (StepReply::Full, "05"),
            (StepReply::Done, "06"),
        ]);
    }
}
