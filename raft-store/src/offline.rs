//! Reads of a store whose groups do not run, for a program that converts what an earlier one has written.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use bytes::Bytes;
use openraft::EntryPayload;
use openraft::storage::{RaftLogReader as _, RaftLogStorage as _};
use rocksdb::DB;
use uuid::Uuid;

use crate::{
    codec::keys::LogKey,
    log::record_name,
    open::FORMAT_RECORD,
    raft_log::RaftLog,
    store::Store,
    types::{Entry, LogId, Membership},
};

/// The most files that a [`Peek`] keeps open. Without a limit, RocksDB opens all of them at once.
const PEEK_OPEN_FILES: i32 = 32;

/// The records in the files of a store's log. It changes nothing in the directory, takes no lock, and does
/// not see what is only in the WAL.
pub struct Peek(DB);

impl Peek {
    /// Returns `None` if the directory has no log that can be read. [`Store::open`] tells why. Blocks.
    pub fn at(dir: &Path) -> Option<Peek> {
        let log = dir.join("log");
        // The binding would create the directory.
        if !log.join("CURRENT").exists() {
            return None;
        }
        let mut options = rocksdb::Options::default();
        options.set_max_open_files(PEEK_OPEN_FILES);
        options.set_max_file_opening_threads(1);
        DB::open_for_read_only(&options, log, false).ok().map(Peek)
    }

    /// Returns the store's format, which [`Store::open`] would raise to [`crate::FORMAT`].
    pub fn format(&self) -> Option<u8> {
        self.0.get(LogKey::Meta(FORMAT_RECORD).encode()).ok()??.first().copied()
    }

    /// Returns a record of the program, as [`Store::meta`] does.
    pub fn meta(&self, name: &str) -> Option<Vec<u8>> {
        self.0.get(LogKey::Meta(&record_name(name)).encode()).ok()?
    }
}

/// The stores of a group's voters: one set, or two while they change.
pub type VoterStores = Vec<BTreeSet<Uuid>>;

/// The entries of a replica that its state does not cover, whether they are committed or not.
pub struct Unapplied {
    log: RaftLog,
    next: u64,
    last: Option<LogId>,
    voters: VoterStores,
    entries: std::vec::IntoIter<Entry>,
}

impl Unapplied {
    /// Begins after the last applied entry of a group that has [its state](Store::needs_snapshot).
    pub async fn of(store: &Store, group: u64) -> io::Result<Unapplied> {
        let (applied, mut log) = (store.applied(group), store.log(group));
        Ok(Unapplied {
            next: applied.last.map_or(0, |last| last.index + 1),
            // A fork, or a replica that has just installed a snapshot, has a state beyond its log.
            last: log.get_log_state().await?.last_log_id.max(applied.last),
            voters: voter_stores(applied.membership.membership()),
            entries: Vec::new().into_iter(),
            log,
        })
    }

    /// Returns the id of the replica's last entry, by which Raft compares candidates.
    pub fn last(&self) -> Option<LogId> {
        self.last
    }

    /// Returns the voters as of the entries that were read so far.
    pub fn voters(&self) -> &VoterStores {
        &self.voters
    }

    /// Returns the payload of the next entry that has one for the state machine.
    pub async fn next_command(&mut self) -> io::Result<Option<Bytes>> {
        while let Some(end) = self.last.map(|last| last.index + 1).filter(|end| self.next < *end) {
            if self.entries.len() == 0 {
                self.entries = self.log.limited_get_log_entries(self.next, end).await?.into_iter();
            }
            let Some(entry) = self.entries.next().filter(|entry| entry.log_id.index == self.next) else {
                let (group, index) = (self.log.group(), self.next);
                return Err(io::Error::other(format!("the log of group {group} lacks entry {index}")));
            };
            self.next += 1;
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(command) => return Ok(Some(command.0)),
                EntryPayload::Membership(membership) => self.voters = voter_stores(&membership),
            }
        }
        Ok(None)
    }
}

fn voter_stores(membership: &Membership) -> VoterStores {
    let store = |voter: &u64| Some(membership.get_node(voter)?.store);
    membership.get_joint_config().iter().map(|voters| voters.iter().filter_map(store).collect()).collect()
}
