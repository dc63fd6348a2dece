//! The operations of leases and locks on a row, and their results. `shard::leases` says how they are stored,
//! and why the protocol is right.

use serde::{Deserialize, Serialize};

/// The table of leases and locks. No request can name it.
pub const LEASE_TABLE: &str = "";
/// The table whose rights apply to locks. Its data is separate from them.
pub const LOCKS_TABLE: &str = "locks";
/// The shortest TTL of a lease, in milliseconds.
pub const MIN_LEASE_TTL_MS: u64 = 1_000;
/// The longest TTL of a lease, in milliseconds.
pub const MAX_LEASE_TTL_MS: u64 = 24 * 3_600_000;
/// The most cells and locks of one lease.
pub const MAX_LEASE_MEMBERS: u64 = 10_000;
/// The most leases that wait for one lock.
pub const MAX_LOCK_WAITERS: usize = 1_000;
/// The longest text of a lock's holder, in bytes.
pub const MAX_LOCK_TEXT_BYTES: usize = 4 << 10;

/// In [`LeaseOp::Own`], this stands for the lease that owns the cell already. It needs cluster version 8.
pub const KEPT_LEASE: &str = "";

/// Something that ends with a lease.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Member {
    /// A cell.
    Cell {
        /// Its table.
        table: String,
        /// Its row.
        row: String,
        /// Its column.
        column: String,
    },
    /// The lock with this name, or a place in its queue.
    Lock(String),
}

/// An operation in [`LEASE_TABLE`]. Leases are named by their ids.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseOp {
    /// On a lease's row: notes a member. It is refused beyond [`MAX_LEASE_MEMBERS`].
    Enrol(Member),
    /// On a lease's row: forgets a member.
    Dismiss(Member),
    /// On a cell's row: gives the lease the version of the cell that this write puts.
    Own(Ownership),
    /// On a cell's row: removes the cell, if the lease still owns it.
    Disown(Ownership),
    /// On a lock's row: takes the lock, or a place in its queue. A lease that has either keeps it. The
    /// operation is refused beyond [`MAX_LOCK_WAITERS`].
    Contend {
        /// The lease.
        lease: String,
        /// The text that observers see while the lease holds the lock.
        text: String,
        /// If this is false and another lease holds the lock, the operation fails like a condition.
        may_wait: bool,
    },
    /// On a lock's row: gives up the lock or the place of a lease. The first waiter gets a lock that is free.
    Leave(String),
    /// On a lock's row: does the same for the holder, if it has this token.
    Evict(u64),
    /// On a lock's row: fails like a condition if this lease has the lock or a place.
    CheckLeft(String),
}

/// The claim of a lease to a cell of the operation's row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ownership {
    /// The lease.
    pub lease: String,
    /// The cell's table.
    pub table: String,
    /// The cell's column.
    pub column: String,
}

/// The result of a [`LeaseOp`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseResult {
    /// The operation has nothing to report.
    Done,
    /// The lease holds the lock, with this token.
    Granted(u64),
    /// The lease waits behind this many others, of which one is the holder.
    Queued(u32),
    /// The lease that has left the lock; `None` if there was none.
    Left(Option<String>),
}

/// A lock that is held.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockState {
    /// The lease that holds it.
    pub holder: String,
    /// The holder's token.
    pub token: u64,
    /// The holder's text.
    pub text: String,
    /// The number of leases in the queue.
    pub waiting: u32,
    /// The number of leases before the one that the query has named, if that has the lock or a place.
    pub ahead: Option<u32>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::check_variants;

    #[test]
    fn operations_and_results_have_fixed_bytes() {
        let cell = Member::Cell { table: "t".into(), row: "r".into(), column: "c".into() };
        let lock = || Member::Lock("n".into());
        check_variants(&[(cell, "00 | 01 't' 01 'r' 01 'c'"), (lock(), "01 | 01 'n'")]);
        let owned = || Ownership { lease: "l".into(), table: "t".into(), column: "c".into() };
        check_variants(&[
            (LeaseOp::Enrol(lock()), "00 | 01 01 'n'"),
            (LeaseOp::Dismiss(lock()), "01 | 01 01 'n'"),
            (LeaseOp::Own(owned()), "02 | 01 'l' 01 't' 01 'c'"),
            (LeaseOp::Disown(owned()), "03 | 01 'l' 01 't' 01 'c'"),
            (
                LeaseOp::Contend { lease: "l".into(), text: "x".into(), may_wait: true },
                "04 | 01 'l' 01 'x' 01",
            ),
            (LeaseOp::Leave("l".into()), "05 | 01 'l'"),
            (LeaseOp::Evict(300), "06 | ac02"),
            (LeaseOp::CheckLeft("l".into()), "07 | 01 'l'"),
        ]);
        check_variants(&[
            (LeaseResult::Done, "00"),
            (LeaseResult::Granted(300), "01 | ac02"),
            (LeaseResult::Queued(2), "02 | 02"),
            (LeaseResult::Left(Some("l".into())), "03 | 01 01 'l'"),
        ]);
    }
}
