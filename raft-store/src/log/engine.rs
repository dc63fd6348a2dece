//! The engine that the log's batches are written to: the WAL, the index of its entries, and checkpoints.
//!
//! The WAL is the log. RocksDB holds only what has outlived its segment (`checkpoint.rs`).

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::thread::{self, JoinHandle};

use rocksdb::{DB, WriteBatch};

use crate::{
    codec::keys::LogKey,
    error::StoreError,
    health::Health,
    log::{
        batch::{Batch, Edit},
        checkpoint::{self, Backlog, Checkpoint, HEIGHT_RECORD, Thrift},
        index::Stored,
        replay,
        wal::{ExistingSegments, Wal, WalPosition, reader::Place},
    },
    options::Options,
};

/// The writer waits for a checkpoint while the WAL has this many times its intended size.
const STALL_FACTOR: u64 = 2;
/// The store fails at this many times that size, if checkpoints cannot read an entry. Until then, the node
/// goes on while it waits for its repair.
const FAILURE_FACTOR: u64 = 8;

pub(crate) struct LogEngine {
    stored: Arc<Stored>,
    /// `None` in memory: nothing survives the process.
    wal: Option<Wal>,
    /// Size of the WAL at which its oldest segments are released, whatever they hold.
    wal_max_bytes: u64,
    /// Sequence number of the last batch.
    last_seq: u64,
    backlog: Backlog,
    /// Whether RocksDB may have been told of removed entries since its last [compaction](super::shrink).
    pub(super) has_uncompacted_removals: bool,
    /// Whether the writer writes checkpoints itself, as a simulation needs it.
    is_stepped: bool,
    checkpoint: Option<JoinHandle<Result<Option<u64>, StoreError>>>,
}

/// A batch that is in the WAL, and cannot be read yet.
pub(crate) enum Appended {
    InWal(Vec<Edit>, WalPosition),
    InMemory(WriteBatch),
}

impl LogEngine {
    /// Opens an engine without a WAL, in memory.
    pub(crate) fn in_memory(db: Arc<DB>) -> LogEngine {
        LogEngine::new(db, None, 0, &Options::in_memory())
    }

    fn new(db: Arc<DB>, wal: Option<Wal>, last_seq: u64, options: &Options) -> LogEngine {
        LogEngine {
            stored: Arc::new(Stored::new(db, wal.as_ref().map(Wal::reader))),
            wal,
            wal_max_bytes: options.wal_max_bytes(),
            last_seq,
            backlog: Backlog::default(),
            has_uncompacted_removals: true,
            is_stepped: options.stepped,
            checkpoint: None,
        }
    }

    /// Replays the part of the WAL that is not in RocksDB's files, and continues after it. `free_bytes` is
    /// the free space of the instance's disk.
    pub(crate) fn recover(
        db: Arc<DB>,
        mut existing: ExistingSegments,
        options: &Options,
        free_bytes: u64,
    ) -> Result<LogEngine, StoreError> {
        let last_seq = replay::run(&db, &mut existing, free_bytes)?;
        // A stepped store is one of many and short-lived.
        let wal = existing.into_wal(last_seq, !options.stepped)?;
        Ok(LogEngine::new(db, Some(wal), last_seq, options))
    }

    /// The RocksDB instance. It holds the whole log until the first [`LogEngine::append`].
    pub(crate) fn db(&self) -> &Arc<DB> {
        &self.stored.db
    }

    /// What was inserted, for readers.
    pub(crate) fn stored(&self) -> &Arc<Stored> {
        &self.stored
    }

    /// Sequence number of the last batch.
    pub(crate) fn last_seq(&self) -> u64 {
        self.last_seq
    }

    /// Writes a batch to the WAL and to RocksDB, while the store is opened: before any [`LogEngine::append`].
    pub(crate) fn write(&mut self, mut batch: WriteBatch, sync: bool) -> Result<(), StoreError> {
        self.last_seq += 1;
        batch.put(LogKey::Meta(HEIGHT_RECORD).encode(), self.last_seq.to_be_bytes());
        if let Some(wal) = &mut self.wal {
            wal.append(self.last_seq, batch.data(), sync)?;
        }
        self.write_to_db(batch)
    }

    /// Appends the next batch to the WAL, with its sequence number. With `sync`, it is durable on return,
    /// together with all earlier ones. The caller then passes the result to [`LogEngine::insert`].
    pub(crate) fn append(&mut self, mut batch: Batch<'_>, sync: bool) -> Result<Appended, StoreError> {
        // On a full disk, this batch may need a file that the checkpoint has freed.
        self.is_checkpointing()?;
        self.last_seq += 1;
        batch.put_for_replay(LogKey::Meta(HEIGHT_RECORD), &self.last_seq.to_be_bytes());
        let Some(wal) = &mut self.wal else {
            return Ok(Appended::InMemory(WriteBatch::from_data(&batch.parts().concat())));
        };
        let written = wal.append_parts(self.last_seq, &batch.parts(), sync)?;
        Ok(Appended::InWal(batch.edits, written))
    }

    /// Makes an appended batch visible to readers.
    pub(crate) fn insert(&mut self, appended: Appended, health: &Arc<Health>) -> Result<(), StoreError> {
        let (edits, written) = match appended {
            Appended::InMemory(batch) => return self.write_to_db(batch),
            Appended::InWal(edits, written) => (edits, written),
        };
        if written.starts_segment && self.exceeds(STALL_FACTOR) {
            self.finish_checkpoint()?;
        }
        // A checkpoint is planned before the edits of this batch, which may not be synced.
        if written.starts_segment && self.checkpoint.is_none() {
            let reach = self.last_seq - 1;
            let released = self.count_released(Thrift::OfWrites);
            if released > 0 {
                self.begin_checkpoint(released, reach, health)?;
            }
        }
        let mut index = self.stored.index();
        for edit in edits {
            match edit {
                Edit::Entry { group, index: at, offset, length, crc } => {
                    let offset = written.offset + offset as u64;
                    index.push(
                        group,
                        at,
                        Place { segment: written.segment, offset, length: length as u32, crc },
                    )?;
                }
                Edit::Removal { group, from, to } => {
                    index.remove(group, from, to);
                    self.backlog.remove_entries(group, from, to);
                }
                Edit::Record { key, value } => {
                    if let Some(LogKey::Meta(_)) = LogKey::decode(&key) {
                        index.named.insert(key.clone(), value.clone());
                    }
                    self.backlog.records.insert(key, value);
                }
            }
        }
        Ok(())
    }

    /// Returns whether the WAL has more than this many times its intended size.
    fn exceeds(&self, factor: u64) -> bool {
        self.wal.as_ref().is_some_and(|wal| wal.bytes() > factor * self.wal_max_bytes)
    }

    fn write_to_db(&self, batch: WriteBatch) -> Result<(), StoreError> {
        self.db().write_without_wal(batch).map_err(StoreError::engine("write the log"))
    }

    /// Returns how many of the oldest segments a checkpoint should release.
    pub(super) fn count_released(&self, thrift: Thrift) -> usize {
        let sealed = self.wal.as_ref().map_or(&[][..], Wal::sealed);
        checkpoint::count_released(
            &checkpoint::sizes(sealed, &self.stored.index()),
            self.wal_max_bytes,
            thrift,
        )
    }

    /// Returns whether entries were removed that RocksDB has not been told of.
    pub(super) fn has_untold_removals(&self) -> bool {
        self.backlog.has_removals()
    }

    /// Returns approximately how many bytes those entries take in RocksDB's tables.
    pub(super) fn untold_bytes(&self) -> u64 {
        self.backlog.removed_bytes(self.db())
    }

    /// Begins a checkpoint as of the last batch, unless that batch is not synced or a checkpoint runs.
    pub(super) fn checkpoint_now(&mut self, thrift: Thrift, health: &Arc<Health>) -> Result<(), StoreError> {
        if self.is_checkpointing()? || !self.wal.as_ref().is_some_and(Wal::is_synced) {
            return Ok(());
        }
        self.begin_checkpoint(self.count_released(thrift), self.last_seq, health)
    }

    /// Returns whether a checkpoint runs. If one has just ended, recycles its segments.
    pub(super) fn is_checkpointing(&mut self) -> Result<bool, StoreError> {
        if self.checkpoint.as_ref().is_some_and(JoinHandle::is_finished) {
            self.finish_checkpoint()?;
        }
        Ok(self.checkpoint.is_some())
    }

    /// The WAL; `None` in memory.
    pub(super) fn wal(&self) -> Option<&Wal> {
        self.wal.as_ref()
    }

    /// Begins a checkpoint that releases this many segments. The index and the backlog must be as of the
    /// batch `reach`, which must be synced.
    fn begin_checkpoint(
        &mut self,
        released: usize,
        reach: u64,
        health: &Arc<Health>,
    ) -> Result<(), StoreError> {
        let Some(wal) = &self.wal else { return Ok(()) };
        self.has_uncompacted_removals |= self.backlog.has_removals();
        let (last, backlog) = (wal.sealed()[..released].last(), std::mem::take(&mut self.backlog));
        let checkpoint = Arc::new(Checkpoint::plan(last, reach, &self.stored.index(), backlog));
        if !self.is_stepped {
            let (checkpoint, stored, health) = (checkpoint.clone(), self.stored.clone(), health.clone());
            let thread = thread::Builder::new().name("log-checkpoint".into());
            self.checkpoint = thread.spawn(move || checkpoint.write(&stored, &health)).ok();
        }
        // Without a thread, the writer does the work.
        match self.checkpoint {
            Some(_) => Ok(()),
            None => self.release(checkpoint.write(&self.stored, health)?),
        }
    }

    /// Waits for the checkpoint that runs, if any, and recycles its segments.
    pub(crate) fn finish_checkpoint(&mut self) -> Result<(), StoreError> {
        let Some(thread) = self.checkpoint.take() else { return Ok(()) };
        let panicked = |_| StoreError::Engine { verb: "write a checkpoint", reason: "it panicked".into() };
        self.release(thread.join().map_err(panicked)??)
    }

    fn release(&mut self, height: Option<u64>) -> Result<(), StoreError> {
        if height.is_none() && self.exceeds(FAILURE_FACTOR) {
            let reason = "it has reached its limit, as one of its entries cannot be read".into();
            return Err(StoreError::Engine { verb: "shorten the WAL", reason });
        }
        self.wal.as_mut().zip(height).map_or(Ok(()), |(wal, height)| wal.release(height))
    }

    /// The flag to set when the store closes; it ends all waiting for disk space.
    pub(crate) fn closing(&self) -> Arc<AtomicBool> {
        self.wal.as_ref().map(Wal::closing).unwrap_or_default()
    }

    /// End of the WAL: the number of its last segment, and the bytes in it.
    pub(crate) fn end(&self) -> (u64, u64) {
        self.wal.as_ref().map_or((0, 0), Wal::end)
    }
}
