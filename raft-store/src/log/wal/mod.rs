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
//! [`record::Records::damaged_at`] tells the two apart as far as the WAL alone allows. Damage to what the
//! very last sync wrote looks like a torn write; other nodes detect that by the durable sequence number. Each
//! opening begins a new segment, so the torn end of an old one is never in the middle of a segment.

mod file;
mod pool;
pub(crate) mod reader;
pub(crate) mod record;
mod segment;
#[cfg(test)]
mod tests;

use std::{
    fs, io,
    io::Read as _,
    path::{Path, PathBuf},
    sync::{Arc, atomic::AtomicBool},
};

use rustix::io::Errno;

use self::{
    pool::FilePool,
    reader::SegmentReader,
    record::{HEADER_BYTES, Records},
    segment::Segment,
};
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
pub(crate) struct Written {
    pub(crate) segment: u64,
    pub(crate) offset: u64,
    /// The batch began a new segment.
    pub(crate) has_begun: bool,
}

impl Wal {
    /// Appends batch number `batch`, which must be the next one. Returns true if that began a new segment.
    ///
    /// With `sync`, the batch is durable on return, together with all earlier ones. After an error nothing
    /// more may be appended, as the content of the disk is unknown.
    pub(crate) fn append(&mut self, batch: u64, payload: &[u8], sync: bool) -> Result<bool, StoreError> {
        Ok(self.append_parts(batch, &[payload], sync)?.has_begun)
    }

    /// Works as [`Wal::append`], for a payload in parts.
    pub(crate) fn append_parts(
        &mut self,
        batch: u64,
        parts: &[&[u8]],
        sync: bool,
    ) -> Result<Written, StoreError> {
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
        Ok(Written { segment: self.active.number, offset, has_begun: is_full })
    }

    /// Recycles the segments that end at or before batch `applied`, as RocksDB has them in its files.
    pub(crate) fn release(&mut self, applied: u64) -> Result<(), StoreError> {
        let count = self.sealed.partition_point(|sealed| sealed.last <= applied);
        self.sealed.drain(..count).try_for_each(|sealed| self.pool.recycle(sealed.path))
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

/// The segments found when the store was opened.
pub(crate) struct ExistingSegments {
    dir: PathBuf,
    /// In ascending order of their numbers.
    segments: Vec<SegmentFile>,
}

struct SegmentFile {
    number: u64,
    path: PathBuf,
    /// Number of the first batch, if the file has this segment's header. A file preallocated for the next
    /// segment has none, or that of an earlier segment.
    first: Option<u64>,
    /// Number of the first batch of the next segment that has a header.
    next_first: Option<u64>,
}

impl ExistingSegments {
    /// Reads the directory, and creates it if it is missing.
    pub(crate) fn scan(dir: &Path) -> Result<ExistingSegments, StoreError> {
        fs::create_dir_all(dir).map_err(StoreError::file("create the directory", dir))?;
        let mut segments = Vec::new();
        let read_dir = StoreError::file("read", dir);
        let entries =
            fs::read_dir(dir).and_then(Iterator::collect::<io::Result<Vec<_>>>).map_err(read_dir)?;
        for path in entries.into_iter().map(|entry| entry.path()) {
            let Some(number) = pool::number_of(&path) else { continue };
            let header = read_header(&path).map_err(|error| unreadable(&path, error))?;
            segments.push(SegmentFile {
                number,
                path,
                first: record::first_of(&header, number),
                next_first: None,
            });
        }
        segments.sort_by_key(|segment| segment.number);
        let mut next_first = None;
        for segment in segments.iter_mut().rev() {
            segment.next_first = next_first;
            next_first = segment.first.or(next_first);
        }
        Ok(ExistingSegments { dir: dir.to_owned(), segments })
    }

    /// Replays all batches after number `applied`, in order. Returns the number of the last one, or
    /// `applied`.
    pub(crate) fn replay(
        &self,
        applied: u64,
        mut replay: impl FnMut(&[u8]) -> Result<(), StoreError>,
    ) -> Result<u64, StoreError> {
        let mut last = applied;
        for segment in &self.segments {
            // Only the records of the last segment tell where it ends.
            if segment.next_first.is_none_or(|first| first > applied + 1) {
                last = self.replay_segment(segment, last, &mut replay)?;
            }
        }
        Ok(last)
    }

    fn replay_segment(
        &self,
        segment: &SegmentFile,
        mut last: u64,
        replay: &mut impl FnMut(&[u8]) -> Result<(), StoreError>,
    ) -> Result<u64, StoreError> {
        let path = &segment.path;
        let bytes = fs::read(path).map_err(|error| unreadable(path, error))?;
        let damaged = |what: String| Err(corrupted(path, &what));
        let mut records = Records::new(&bytes, segment.number);
        for record in records.by_ref() {
            if record.batch > last + 1 {
                return damaged(format!("batches {} to {} are missing", last + 1, record.batch - 1));
            }
            if record.batch == last + 1 {
                replay(record.payload)?;
                last = record.batch;
            }
        }
        match records.damaged_at(last) {
            Some(at) => damaged(format!("synced data at byte {at} cannot be read")),
            None => Ok(last),
        }
    }

    /// Returns true if there is no segment, not even a preallocated file.
    pub(crate) fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    /// Continues the WAL after batch number `last`. All batches up to it must be durable elsewhere, as the
    /// existing segments are overwritten. With `preallocate`, a thread prepares the next file ahead of time.
    pub(crate) fn into_wal(self, last: u64, preallocate: bool) -> Result<Wal, StoreError> {
        // Random, as `record` requires; the shift leaves room to count up.
        let first_of_all = || crate::random::value::<u64>() >> 2;
        let next = self.segments.last().map_or_else(first_of_all, |segment| segment.number + 1);
        let mut pool = FilePool::new(&self.dir, next, preallocate)?;
        for segment in self.segments {
            pool.recycle(segment.path)?;
        }
        let active = Segment::begin(pool.first()?, last + 1);
        if preallocate {
            pool.start_preallocation()?;
        }
        Ok(Wal { pool, active, sealed: Vec::new() })
    }
}

fn read_header(path: &Path) -> io::Result<Vec<u8>> {
    let mut header = Vec::new();
    fs::File::open(path)?.take(HEADER_BYTES as u64).read_to_end(&mut header)?;
    Ok(header)
}

/// Returns whether a directory has a segment that this crate has written.
pub(crate) fn was_written(dir: &Path) -> bool {
    let first = |path: PathBuf| {
        let number = pool::number_of(&path)?;
        record::first_of(&read_header(&path).ok()?, number)
    };
    fs::read_dir(dir).into_iter().flatten().flatten().any(|entry| first(entry.path()).is_some())
}

fn corrupted(path: &Path, what: &str) -> StoreError {
    StoreError::LogCorrupted { verb: "replay the WAL", reason: format!("in {}, {what}", path.display()) }
}

/// Returns the error of a failed read. A lost sector is a corruption; other errors may pass.
fn unreadable(path: &Path, error: io::Error) -> StoreError {
    match Errno::from_io_error(&error) {
        Some(Errno::IO) => corrupted(path, &error.to_string()),
        _ => StoreError::file("read", path)(error),
    }
}
