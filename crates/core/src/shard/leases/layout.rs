//! The rows and columns of the table of leases.
//!
//! ```text
//! lease/ID    l              it has the lease's TTL, and the value 01 during a grace
//!             m HASH         a member
//!             n              the number of members
//! lock/NAME   h              the holder's lease; its version is the token
//!             t              the holder's text
//!             w              the waiting leases, in order
//!             q LEASE        a waiter's text
//! any row     v TABLE COLUMN the lease that owns a cell of this row
//! ```
//!
//! The column alone says what a cell is, because an application's row may have any name. Capital
//! letters belong to [Consul datacenters](crate::shard::consul) and [etcd keyspaces](crate::shard::etcd).

use xxhash_rust::xxh3::xxh3_128;

use crate::auth::TokenId;

/// The number of random hex digits with which the id of a lease begins.
pub const RANDOM_DIGITS: usize = 24;
/// The digits that follow in the id of a lease that was made from cluster version 8 on. The number of a token
/// never begins with them.
pub const DECIDING_DIGITS: &str = "00";
/// The beginning of the rows of leases.
pub const LEASE_ROWS: &str = "lease/";
/// The beginning of the rows of locks.
pub const LOCK_ROWS: &str = "lock/";
/// The column that lives as long as its lease.
pub const LIFE: &str = "l";
/// The beginning of the columns of members. They sort after [`LIFE`].
pub const MEMBERS: &str = "m";
/// The column that names the holder of a lock.
pub const HOLDER: &str = "h";
/// The column that counts the members. Each change of them gives it a new version. It is not for programs.
#[doc(hidden)]
pub const MEMBER_COUNT: &str = "n";
pub(super) const HOLDER_TEXT: &str = "t";
pub(super) const QUEUE: &str = "w";
pub(super) const WAITERS: &str = "q";

/// Returns the token that has made a lease. Its number ends the id.
pub fn owner(id: &str) -> Option<TokenId> {
    let rest = id.get(RANDOM_DIGITS..)?;
    u64::from_str_radix(rest.strip_prefix(DECIDING_DIGITS).unwrap_or(rest), 16).ok().map(TokenId)
}

/// Returns whether a row is that of a lease whose shard decides the transactions that use the lease.
pub fn is_deciding(row: &str) -> bool {
    let rest = row.strip_prefix(LEASE_ROWS).and_then(|id| id.get(RANDOM_DIGITS..));
    rest.is_some_and(|rest| rest.starts_with(DECIDING_DIGITS))
}

/// Returns the row of a lease.
pub fn lease_row(id: &str) -> String {
    [LEASE_ROWS, id].concat()
}

/// Returns the row of a lock.
pub fn lock_row(name: &str) -> String {
    [LOCK_ROWS, name].concat()
}

/// Returns the column that exists while a lease waits for a lock.
pub fn waiter(lease: &str) -> String {
    [WAITERS, lease].concat()
}

/// Returns the column of an encoded member. A collision could harm only the lease of its maker.
pub(super) fn member(encoded: &[u8]) -> String {
    format!("{MEMBERS}{:032x}", xxh3_128(encoded))
}

/// Returns the column that names the lease of a cell in the same row.
pub fn marker(table: &str, column: &str) -> String {
    format!("v{}:{table}{column}", table.len())
}

/// Returns the table and the column of the cell that a column marks, if the column is a marker.
pub fn marked(column: &str) -> Option<(&str, &str)> {
    let (length, names) = column.strip_prefix('v')?.split_once(':')?;
    names.split_at_checked(length.parse().ok()?)
}

/// Returns whether somebody may wait for a change of this column. The change log skips all others.
pub(in crate::shard) fn is_logged(column: &str) -> bool {
    column == HOLDER || column.starts_with(WAITERS)
}
