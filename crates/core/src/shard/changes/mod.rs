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
//! **Under `folders`, no position divides a transaction of one shard.** All its changes have one number.
//! `router/watch/catch_up.rs` says how a watcher keeps them together after a split.
//!
//! **An expiry is logged once.** Whatever removes an expired cell logs it. While reclaiming is held back,
//! maintenance logs it without removing the cell, and marks the cell's entry in the expiry index.
//!
//! # Example: a split while the watcher is away
//!
//! Shard A has the whole ring, and its counter is 40. A client watches the prefix `bank/`. The row `bank/ann`
//! lies in the lower half of the ring, and the row `bank/bob` lies in the upper half.
//!
//! ```text
//! step  event                                    A's log                  B's log           position
//! 1     The gateway subscribes: since is 41.     empty                                      41
//! 2     A put of ann. The watcher reads it.      42 ann                                     42
//! 3     The watcher's gateway crashes.
//! 4     A put of bob.                            42 ann, 43 bob
//! 5     A splits. B gets the upper half, the                              43 bob
//!       counter 43 and the subscription.
//! 6     A put of ann, and a put of bob.          42 ann, 43 bob, 44 ann   43 bob, 44 bob
//! 7     The watcher resumes at another gateway,  returns 44 ann           returns both      44
//!       which asks A and B for all above 42.
//! ```
//!
//! Step 5 prevents the wrong results. If B began with an empty log, the watcher would miss change 43. If B's
//! counter began at 0, the second put of `bank/bob` would get the number 1, and would pass for a change that
//! the watcher has seen. At step 7, A skips its copy of change 43, which is outside its arc now.
//!
//! If no gateway renews the subscription for 15 minutes after step 6, the subscription ends, and a further
//! put takes version 45 without being logged. A new subscription in that shard then has since 46. The
//! position 42 is lower, so the watcher is told that it is lost, and does not silently miss that put.

mod read;
mod recorder;
mod records;
mod subscriptions;
#[cfg(test)]
mod tests;
mod transfer;

pub(crate) use self::subscriptions::{end_table, subscribe};
pub(super) use self::{
    read::read,
    recorder::{Origin, Recorder},
    records::trim_old,
    subscriptions::{end_all, end_unused},
    transfer::{History, import, merged, split},
};
pub use self::{
    read::{LogUsage, readers_with_news, usage},
    recorder::MAX_WRITE_EVENTS_BYTES,
    records::{MAX_CHANGE_LOG_BYTES, scopes_of},
    subscriptions::{
        MAX_WATCHED_PREFIXES, MAX_WATCHED_TABLES, SCOPE_CLASSES, SUBSCRIPTION_MS, scope_class, tables_if_full,
    },
    transfer::MAX_MERGED_LOG_BYTES,
};
