//! The audit log: one JSON line for every request that is refused or changes something.
//!
//! Invariant: a change is in the log or does not happen. Its intent is synced to a `journal` before the
//! change leaves the gateway, and stays there until its line is synced to the log. `record` makes the line of
//! a request, and `file` writes it.

pub(super) mod file;
mod journal;
pub(super) mod order;
pub(super) mod record;
