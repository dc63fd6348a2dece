//! Leases and locks. They are cells in a table that no request can name ([`layout`]), and change by
//! transactions, so splits, merges and backups carry them like any data.
//!
//! **A lease ends at one instant, and for good.** It lives as long as one cell with a TTL. A renewal sets the
//! TTL, which fails once the cell has expired. No id is used twice. A [`Pause`] prolongs only leases that
//! are alive at the entry before it.
//!
//! **No member outlives its lease.** The transaction that gives a cell or a lock to a lease checks that cell,
//! and notes the member in the same row. It therefore comes before the lease's end, and any later read of the
//! row finds the member. The transaction that removes members checks that the lease has ended.
//!
//! **A later write takes a cell back at no cost.** A marker in the cell's row names the lease, and has the
//! version of the write. The end of a lease removes the cell only if both still match. An update,
//! and a put that asks for it, give the marker their own version, so the cell stays with its lease.
//!
//! **Tokens rise.** A token is the version of the cell that names the holder, and the versions of a row only
//! rise, also across a restore. A fence is two conditions: that cell, and the cell of the lease. The shard of
//! a lock cannot know whether the first waiter is alive when it passes the lock on. The waiter therefore
//! checks its lease before it is told of the grant, and a dead one never passes a fence.

mod census;
mod ended;
pub mod layout;
mod notes;
mod ops;
mod pause;
mod renewal;
#[cfg(test)]
mod tests;
#[doc(hidden)]
pub mod timers;
mod walk;

#[doc(hidden)]
pub use self::ended::is_deleted;
pub(crate) use self::pause::{pause, resume_sources};
pub use self::{
    census::{Census, census, has_any},
    ended::{Ended, EndedLease, ended, ends_at},
    notes::{set_note, split_note},
    pause::{LEASE_GRACE_MS, MAX_DRIFT_MS, MIN_OUTAGE_MS, Pause, REFUND_US_PER_TIMER, Resume, has_timers},
    renewal::is_renewal,
    walk::is_timer,
};
pub(super) use self::{
    notes::{Subject, add_note, add_notes, find_leased_tables, note_leased_table},
    ops::{LeaseCells, Rejection},
    pause::{renewed, resume_after_merge},
    renewal::passed_lock,
};
