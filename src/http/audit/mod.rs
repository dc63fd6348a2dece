//! The audit log: JSON lines about every request that is refused or changes something.
//!
//! Invariant: a change is in the log or does not happen. Its line is synced, as `pending`, before the change
//! leaves the gateway. A second line with the same `id` has the result. `record` makes the lines of a
//! request, and `file` writes them.

pub(super) mod file;
pub(super) mod record;
