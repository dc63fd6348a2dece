//! The write-ahead log (WAL) of the log instance: every batch is synced here before it is acknowledged.
//!
//! RocksDB's own WAL grows with each record, so every sync also has to write the file's size and extents.
//! This WAL overwrites files of full size (decision 17 has the measured gain). TiKV's raft-engine
//! prefills and recycles its log files for the same reason.
//!
//! Batches have consecutive sequence numbers. RocksDB's files record up to which batch the WAL is no longer
//! needed, and opening a store replays every later batch, in order. Later segments overwrite those that are
//! no longer needed.
//!
//! A crash may lose what was not synced, and nothing else: a store that has lost more does not open.
//! [`record::Records::damaged_at`] tells the two apart as far as the records allow, and [`newest`] shows a
//! lost or shortened file. Other damage to what the very last sync wrote looks like a torn write; other nodes
//! detect that by the durable sequence number. Each opening begins a new segment, so the torn end of an old
//! one is never in the middle of a segment.

mod existing;
mod file;
mod newest;
mod pool;
pub(crate) mod reader;
pub(crate) mod record;
mod segment;
#[cfg(test)]
mod tests;

use std::{
    path::PathBuf,
    sync::{Arc, atomic::AtomicBool},
};

pub(crate) use self::existing::{ExistingSegments, was_written};
use self::{pool::FilePool, reader::SegmentReader, record::HEADER_BYTES, segment::Segment};
use crate::error::StoreError;

/// The write-ahead log, open for appending.
pub(crate) struct Wal {
    pool: FilePool,
    active: Segment,
    /// Earlier segments that may still be needed, in order.
    sealed: Vec<SealedSegment>,
}

/// A segment that is no longer written.
pub(crate) struct SealedSegment {
    path: PathBuf,
    /// Those of a WAL's segments are consecutive.
    pub(crate) number: u64,
    pub(crate) bytes: u64,
    /// Number of its last batch.
    pub(crate) last: u64,
}

/// Where the payload of a batch begins.
#[derive(Clone, Copy)]
pub(crate) struct WalPosition {
    pub(crate) segment: u64,
    pub(crate) offset: u64,
    /// The batch began a new segment.
    pub(crate) starts_segment: bool,
}

impl Wal {
    /// Appends batch number `batch`, which must be the next one. Returns true if that began a new segment.
    ///
    /// With `sync`, the batch is durable on return, together with all earlier ones. After an error nothing
    /// more may be appended, as the content of the disk is unknown.
    pub(crate) fn append(&mut self, batch: u64, payload: &[u8], sync: bool) -> Result<bool, StoreError> {
        Ok(self.append_parts(batch, &[payload], sync)?.starts_segment)
    }

    /// Works as [`Wal::append`], for a payload in parts.
    pub(crate) fn append_parts(
        &mut self,
        batch: u64,
        parts: &[&[u8]],
        sync: bool,
    ) -> Result<WalPosition, StoreError> {
        let length = parts.iter().map(|part| part.len()).sum();
        let is_full = !self.active.fits(length);
        if is_full {
            // A segment must be complete before another one follows.
            self.active.sync().map_err(self.active.error("sync"))?;
            let next = Segment::begin(self.pool.next()?, batch);
            let sealed = std::mem::replace(&mut self.active, next);
            let (number, bytes) = (sealed.number, sealed.len());
            self.sealed.push(SealedSegment { path: sealed.path, number, bytes, last: batch - 1 });
        }
        let offset = self.active.len() + HEADER_BYTES as u64;
        self.active.append(batch, parts, length).map_err(self.active.error("write"))?;
        if sync {
            self.active.sync().map_err(self.active.error("sync"))?;
        }
        Ok(WalPosition { segment: self.active.number, offset, starts_segment: is_full })
    }

    /// Recycles the segments that end at or before batch `applied`, as RocksDB has them in its files.
    pub(crate) fn release(&mut self, applied: u64) -> Result<(), StoreError> {
        let count = self.sealed.partition_point(|sealed| sealed.last <= applied);
        self.sealed.drain(..count).try_for_each(|sealed| self.pool.recycle(sealed.path))
    }

    /// Deletes the released files that wait to be recycled, except for `kept` of them.
    pub(crate) fn delete_spare_files(&self, kept: usize) -> Result<(), StoreError> {
        self.pool.delete_recycled(kept)
    }

    /// Returns whether every batch is durable.
    pub(crate) fn is_synced(&self) -> bool {
        self.active.is_synced()
    }

    /// The segments before the active one that are not released, in order. All of them are synced.
    pub(crate) fn sealed(&self) -> &[SealedSegment] {
        &self.sealed
    }

    pub(crate) fn reader(&self) -> SegmentReader {
        SegmentReader { dir: self.pool.dir().to_owned(), is_direct: self.pool.is_direct() }
    }

    /// Total size of the segments that are still needed, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.sealed.iter().map(|sealed| sealed.bytes).sum::<u64>() + self.active.len()
    }

    /// The flag to set when the store closes; it ends all waiting for disk space.
    pub(crate) fn closing(&self) -> Arc<AtomicBool> {
        self.pool.closing()
    }

    /// End of the WAL: the number of the active segment, and the bytes in it.
    pub(crate) fn end(&self) -> (u64, u64) {
        (self.active.number, self.active.len())
    }
}
