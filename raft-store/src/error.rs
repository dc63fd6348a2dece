//! Errors of the store, in words for its operator.
//!
//! Callers distinguish two kinds: errors of one group or one call (`Dropped`, `Snapshot…`, `PurgeAhead`), and
//! errors that end the store (`Poisoned` and its causes). After the latter nothing more is written: the
//! content of the disk is then unknown, and guessing is how acknowledged writes are lost.

use std::io;
use std::path::PathBuf;

use rustix::io::Errno;

use crate::corruption::Corruption;

/// An error of the store.
#[derive(Debug, Clone, thiserror::Error)]
pub enum StoreError {
    /// A file or directory of the store could not be used.
    #[error("cannot {verb} {}: {reason}", .path.display())]
    File {
        /// The operation that failed, as in "cannot create".
        verb: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The message of the operating system.
        reason: String,
        /// The error code of the operating system.
        code: Option<i32>,
    },
    /// Another process holds the directory.
    #[error(
        "the directory {} is in use by another process; stop that process or choose another directory",
        .dir.display()
    )]
    Locked {
        /// The store's directory.
        dir: PathBuf,
    },
    /// A later version of the program wrote the directory.
    #[error(
        "the directory {} was written in store format {found}, but this program reads formats up to \
         {known}; start it with the newer program that wrote it",
        .dir.display()
    )]
    NewerFormat {
        /// The store's directory.
        dir: PathBuf,
        /// The format found there.
        found: u8,
        /// The newest format this program reads.
        known: u8,
    },
    /// The parts of the directory do not belong together, or a part is missing.
    #[error(
        "the directory {} is damaged: {what}; start this node with an empty directory, and its data \
         is copied from the other nodes",
        .dir.display()
    )]
    Damaged {
        /// The store's directory.
        dir: PathBuf,
        /// The mismatch or the missing part.
        what: String,
    },
    /// A part of the state is corrupted. Other replicas of the groups have it: see
    /// [`crate::Store::corruption`].
    #[error("the state on this node cannot be read: {0}")]
    StateCorrupted(Corruption),
    /// A RocksDB operation failed.
    #[error("RocksDB cannot {verb}: {reason}")]
    Engine {
        /// The operation that failed, as in "cannot write the log".
        verb: &'static str,
        /// RocksDB's message.
        reason: String,
    },
    /// A part of the log is corrupted. No other replica can replace the votes and acknowledgements of this
    /// node.
    #[error(
        "cannot {verb} because the log of this node is damaged: {reason}; a restart does not help: \
         check the disk, start a new node with an empty directory, and remove this one"
    )]
    LogCorrupted {
        /// The operation that failed, as in "cannot write the log".
        verb: &'static str,
        /// The finding.
        reason: String,
    },
    /// A stored or received record cannot be read.
    #[error("{what} cannot be decoded: {reason}")]
    Decode {
        /// The kind of record.
        what: &'static str,
        /// The defect.
        reason: &'static str,
    },
    /// An earlier write failed; the store rejects all further ones.
    #[error("the store stopped after a failed write: {0}; check the disk before restarting this node")]
    Poisoned(String),
    /// The store was closed.
    #[error("the store is closed")]
    Closed,
    /// The handle belongs to a replica that was dropped.
    #[error("the replica of group {0} on this node was dropped; reopen the group")]
    Dropped(u64),
    /// A second state machine was requested while the first is in use.
    #[error("group {0} already has a state machine in this process; drop it first")]
    InUse(u64),
    /// The appended entries do not continue the log.
    #[error("group {group}: entry {index} does not follow the log, which ends before {expected}")]
    LogGap {
        /// The group.
        group: u64,
        /// The index of the rejected entry.
        index: u64,
        /// The index that must come next.
        expected: u64,
    },
    /// A purge reaches beyond the durable state of the state machine.
    #[error(
        "group {group}: log entries up to {index} cannot be purged: they are not applied and durable yet"
    )]
    PurgeAhead {
        /// The group.
        group: u64,
        /// The index up to which the log was to be purged.
        index: u64,
    },
    /// A chunk of a snapshot arrived damaged; request it again from the sink's position.
    #[error("snapshot chunk {seq} is damaged: {reason}")]
    SnapshotChunk {
        /// The chunk's number.
        seq: u64,
        /// The defect.
        reason: &'static str,
    },
    /// A chunk of a snapshot is out of order; continue from the sink's position.
    #[error("snapshot chunk {found} arrived, but chunk {expected} is next")]
    SnapshotOrder {
        /// The number of the next chunk.
        expected: u64,
        /// The number of the chunk that arrived.
        found: u64,
    },
    /// A snapshot cannot be used here.
    #[error("group {group}: the snapshot cannot be used: {reason}")]
    SnapshotRefused {
        /// The group.
        group: u64,
        /// The reason.
        reason: &'static str,
    },
}

impl StoreError {
    pub(crate) fn engine(verb: &'static str) -> impl FnOnce(rocksdb::Error) -> StoreError {
        move |error| match Corruption::of(&error) {
            Some(_) => StoreError::LogCorrupted { verb, reason: error.into_string() },
            None => StoreError::Engine { verb, reason: error.into_string() },
        }
    }

    /// Like [`StoreError::engine`], for errors of the data instance.
    pub(crate) fn data_engine(verb: &'static str) -> impl FnOnce(rocksdb::Error) -> StoreError {
        move |error| match Corruption::of(&error) {
            Some(corruption) => StoreError::StateCorrupted(corruption),
            None => StoreError::engine(verb)(error),
        }
    }

    pub(crate) fn file(
        verb: &'static str,
        path: &std::path::Path,
    ) -> impl FnOnce(io::Error) -> StoreError + use<> {
        let path = path.to_owned();
        move |error| StoreError::File { verb, path, reason: error.to_string(), code: error.raw_os_error() }
    }

    /// Returns true if the system lacked a resource that may soon be available again: disk space or file
    /// descriptors.
    pub(crate) fn is_transient(&self) -> bool {
        const LACKS: [Errno; 4] = [Errno::NOSPC, Errno::DQUOT, Errno::MFILE, Errno::NFILE];
        matches!(self, StoreError::File { code: Some(code), .. } if LACKS.map(Errno::raw_os_error).contains(code))
    }

    /// Returns true if a chunk was rejected and the same transfer may continue from the sink's position.
    pub fn is_chunk_error(&self) -> bool {
        matches!(self, StoreError::SnapshotChunk { .. } | StoreError::SnapshotOrder { .. })
    }
}

impl From<StoreError> for io::Error {
    fn from(error: StoreError) -> io::Error {
        io::Error::other(error)
    }
}

/// An error after which a [`crate::Machine`] cannot continue. It stops the replica, which would otherwise
/// diverge from the others.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub struct Fatal(pub String);

impl From<StoreError> for Fatal {
    fn from(error: StoreError) -> Fatal {
        Fatal(error.to_string())
    }
}
