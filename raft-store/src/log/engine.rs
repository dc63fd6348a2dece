//! The engine that the log's batches are written to: first the WAL, then RocksDB's memtable.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use rocksdb::properties::NUM_IMMUTABLE_MEM_TABLE;
use rocksdb::{DB, ErrorKind, FlushOptions, ReadOptions, ReadTier, WriteBatch};

use crate::{
    codec::keys::LogKey,
    error::StoreError,
    log::wal::{ExistingSegments, Wal},
    options::Options,
};

/// A record in each batch that holds the batch's sequence number: see [`crate::Store::durable_seq`]. u64,
/// big-endian.
const SEQ_RECORD: &str = "store.height";

pub(crate) struct LogEngine {
    db: Arc<DB>,
    /// `None` in memory: nothing survives the process.
    wal: Option<Wal>,
    /// Size of the WAL at which the memtables are flushed, full or not, so that its segments can be recycled.
    wal_max_bytes: u64,
    /// Sequence number of the last batch.
    last_seq: u64,
}

/// A batch that is in the WAL but not yet in RocksDB, and so cannot be read yet.
pub(crate) struct Appended {
    batch: WriteBatch,
    /// The batch began a new segment.
    has_begun: bool,
}

impl LogEngine {
    /// Opens an engine without a WAL, in memory.
    pub(crate) fn in_memory(db: Arc<DB>) -> LogEngine {
        LogEngine { db, wal: None, wal_max_bytes: u64::MAX, last_seq: 0 }
    }

    /// Replays the part of the WAL that is not in RocksDB's files, and continues after it.
    pub(crate) fn recover(
        db: Arc<DB>,
        existing: ExistingSegments,
        options: &Options,
    ) -> Result<LogEngine, StoreError> {
        let last_seq = existing.replay(flushed_seq(&db)?, |batch| {
            db.write_without_wal(WriteBatch::from_data(batch)).map_err(StoreError::engine("replay the WAL"))
        })?;
        db.flush().map_err(StoreError::engine("flush the log"))?;
        // A stepped store is one of many and short-lived.
        let wal = Some(existing.into_wal(last_seq, !options.stepped)?);
        Ok(LogEngine { db, wal, wal_max_bytes: options.wal_max_bytes(), last_seq })
    }

    /// The RocksDB instance, which holds what was inserted.
    pub(crate) fn db(&self) -> &Arc<DB> {
        &self.db
    }

    /// Sequence number of the last batch.
    pub(crate) fn last_seq(&self) -> u64 {
        self.last_seq
    }

    /// Appends the next batch to the WAL, with its sequence number. With `sync`, it is durable on return,
    /// together with all earlier ones. The caller then passes the result to [`LogEngine::insert`].
    pub(crate) fn append(&mut self, mut batch: WriteBatch, sync: bool) -> Result<Appended, StoreError> {
        self.last_seq += 1;
        batch.put(LogKey::Meta(SEQ_RECORD).encode(), self.last_seq.to_be_bytes());
        let has_begun = match &mut self.wal {
            Some(wal) => wal.append(self.last_seq, batch.data(), sync)?,
            None => false,
        };
        Ok(Appended { batch, has_begun })
    }

    /// Inserts an appended batch into RocksDB.
    pub(crate) fn insert(&mut self, appended: Appended) -> Result<(), StoreError> {
        self.db.write_without_wal(appended.batch).map_err(StoreError::engine("write the log"))?;
        if appended.has_begun { self.release_wal() } else { Ok(()) }
    }

    /// Appends a batch and inserts it.
    pub(crate) fn write(&mut self, batch: WriteBatch, sync: bool) -> Result<(), StoreError> {
        let appended = self.append(batch, sync)?;
        self.insert(appended)
    }

    /// Releases the segments that RocksDB has in its files, and flushes the memtables if the WAL is still too
    /// large.
    fn release_wal(&mut self) -> Result<(), StoreError> {
        let Some(wal) = &mut self.wal else { return Ok(()) };
        wal.release(flushed_seq(&self.db)?)?;
        // A running flush will free segments anyway, and another one would wait for it.
        let is_flushing = self.db.property_int_value(NUM_IMMUTABLE_MEM_TABLE).ok().flatten() != Some(0);
        if wal.bytes() <= self.wal_max_bytes || is_flushing {
            return Ok(());
        }
        let mut options = FlushOptions::default();
        options.set_wait(false);
        match self.db.flush_opt(&options) {
            // RocksDB is stalling writes; the next segment tries again.
            Err(error) if error.kind() == ErrorKind::TryAgain => Ok(()),
            result => result.map_err(StoreError::engine("flush the log")),
        }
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

/// Returns the sequence number of the last batch that is in RocksDB's files.
fn flushed_seq(db: &DB) -> Result<u64, StoreError> {
    let mut read = ReadOptions::default();
    // This tier skips the memtables, as they were written without RocksDB's WAL.
    read.set_read_tier(ReadTier::Persisted);
    let found = db.get_opt(LogKey::Meta(SEQ_RECORD).encode(), &read);
    let Some(bytes) = found.map_err(StoreError::engine("read the store's durable sequence number"))? else {
        return Ok(0);
    };
    let bytes = bytes.as_slice().try_into();
    let corrupt =
        StoreError::Decode { what: "the store's durable sequence number", reason: "it is not 8 bytes" };
    bytes.map(u64::from_be_bytes).map_err(|_| corrupt)
}
