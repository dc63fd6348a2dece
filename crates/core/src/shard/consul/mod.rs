//! The keys and sessions of a Consul datacenter. A datacenter is one row of the hidden table (`layout`), so
//! every request is one query or one log entry of one shard. Splits, merges and backups carry the row like
//! any data.
//!
//! **The index of a read never falls, and rises whenever its answer changes.** Each change takes a version
//! above all earlier ones of the row. It leaves that version in a key, a tombstone or the *floor*, and only a
//! higher version replaces it there. A read takes the greatest of those that it covers, from the view that
//! gives its answer. The shard's counter survives a split, which copies it, and a merge, which takes the
//! greater one.
//!
//! ```text
//! version  event                                  keys        tombstones  floor  index of the prefix a/
//! 2        A put of a/x.                          a/x 2                   1      2
//! 3        A put of a/y.                          a/x 2, a/y 3            1      3
//! 4        A delete of a/y.                       a/x 2       a/y 4       1      4
//! 5        A put of b.                            a/x 2, b 5  a/y 4       1      4
//! 6        A delete leaves too many tombstones.   a/x 2, b 5              6      6
//! ```
//!
//! Without the tombstone, the index would fall to 2 at the delete, and a reader that waits above 3 would
//! sleep through it. With the shard's counter as its index, that reader would wake at every foreign write.
//!
//! **A session ends by one entry**, which removes it and frees all its keys at one version. A lock is taken
//! and checked in the same log, so exclusion needs no clock. The leader only proposes an end
//! ([`Change::Expire`]), and a renewal that is applied first makes the proposal fail.
//!
//! **No request waits for a transaction of the data API.** Such a transaction may lock a row of this name,
//! but it can name none of these cells.

mod copy;
mod draft;
mod layout;
mod pages;
mod read;
mod request;
mod sessions;
mod sweep;
#[cfg(test)]
mod tests;
mod verbs;
mod write;

pub(crate) use self::write::{answer, grows};
pub use self::{
    copy::{CopiedDatacenter, CopiedKey},
    layout::{SESSIONS_COLUMN, datacenter_of, key_column, row},
    read::{Renewal, has_sessions, timers},
    request::{
        Access, Answer, Change, Content, Entry, Failure, Limit, List, MAX_CONSUL_SESSIONS, MAX_SESSION_KEYS,
        MAX_WRITE_TREE_KEYS, Op, Page, Part, Question, Read, Session, SessionSpec, Verb, Write,
    },
    sweep::needs_sweep,
};
pub(super) use self::{
    layout::{AFTER_COLUMNS, RENEWAL_COLUMNS, is_column, is_logged, renewal_ttl_ms},
    write::apply,
};

#[allow(deprecated)]
#[doc(hidden)]
pub use crate::shard::released::renewals;
