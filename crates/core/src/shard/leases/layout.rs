//! The rows and columns of the table of leases.
//!
//! ```text
//! lease/ID    l              no value; it has the lease's TTL
//!             m HASH         a member
//!             n              the number of members
//! lock/NAME   h              the holder's lease; its version is the token
//!             t              the holder's text
//!             w              the waiting leases, in order
//!             q LEASE        a waiter's text
//! any row     v TABLE COLUMN the lease that owns a cell of this row
//! ```
//!
//! The column alone says what a cell is, because an application's row may have any name.

use quoring_api::lease::Ownership;
use xxhash_rust::xxh3::xxh3_128;

use crate::auth::TokenId;

/// The number of random hex digits with which the id of a lease begins.
pub const RANDOM_DIGITS: usize = 24;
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
pub(super) const MEMBER_COUNT: &str = "n";
pub(super) const HOLDER_TEXT: &str = "t";
pub(super) const QUEUE: &str = "w";
const WAITERS: &str = "q";

/// Returns the token that has made a lease. Its number follows the random digits of the id.
pub fn owner(id: &str) -> Option<TokenId> {
    u64::from_str_radix(id.get(RANDOM_DIGITS..)?, 16).ok().map(TokenId)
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

pub(super) fn marker(Ownership { table, column, .. }: &Ownership) -> String {
    format!("v{}:{table}{column}", table.len())
}

/// Returns whether somebody may wait for a change of this column. The change log skips all others.
pub(in crate::shard) fn is_logged(column: &str) -> bool {
    column == HOLDER || column.starts_with(WAITERS)
}
