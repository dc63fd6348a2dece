//! A shard's change log: the history that watchers read.
//!
//! A gateway subscribes to a *scope*, the rows of a table with a prefix. From then on, every change of such a
//! row is logged under a *number* from the shard's version counter. Writes to other rows pay one test. A
//! watcher's position gives each arc of the ring a number, and names no shard and no node.
//!
//! **Nothing is missed.** A change is logged in the batch that applies it. A subscription takes a version,
//! its *since*, so any position from before it is lower. The log is therefore complete above since, and above
//! the number up to which it was trimmed. A reader with a lower number is told that it is lost.
//!
//! **A position means the same everywhere.** At any point of the ring, numbers only rise. A split's child
//! inherits the counter, the subscriptions and its part of the log. A merge takes the higher counter, and
//! keeps since for each arc. Whatever may undo history (a recovery, setting back the time) ends all
//! subscriptions.
//!
//! **Progress never overtakes events.** A page and the number that it reaches come from one view of the
//! state.
//!
//! **An expiry is logged once.** Whatever removes an expired cell logs it. While reclaiming is held back,
//! maintenance logs it without removing the cell, and marks the cell's entry in the expiry index.

mod read;
mod recorder;
mod records;
mod subscriptions;
#[cfg(test)]
mod tests;
mod transfer;

pub(super) use self::{
    read::read,
    recorder::{Origin, Recorder},
    records::trim_old,
    subscriptions::{end_all, end_unused, subscribe},
    transfer::{History, import, merged, split},
};
pub use self::{
    read::{LogUsage, usage},
    recorder::MAX_WRITE_EVENTS_BYTES,
    records::{MAX_CHANGE_LOG_BYTES, scopes_of},
    subscriptions::{MAX_WATCHED_PREFIXES, MAX_WATCHED_TABLES, SCOPE_CLASSES, SUBSCRIPTION_MS, scope_class},
    transfer::MAX_MERGED_LOG_BYTES,
};
