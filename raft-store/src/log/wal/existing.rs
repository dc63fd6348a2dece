//! The segments that an opening finds: it checks them, replays them, and continues the WAL after them.

use std::{
    fs, io,
    io::Read as _,
    mem,
    path::{Path, PathBuf},
};

use rustix::io::Errno;

use super::{
    Wal,
    file::PAGE,
    newest,
    pool::{self, FilePool, SEGMENT_BYTES},
    record::{self, HEADER_BYTES, Records},
    segment::Segment,
};
use crate::error::StoreError;

/// The segments found when the store was opened.
pub(crate) struct ExistingSegments {
    dir: PathBuf,
    /// In ascending order of their numbers.
    segments: Vec<SegmentFile>,
    /// The numbers of the markers of [`newest`].
    markers: Vec<u64>,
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

impl SegmentFile {
    /// Returns whether the segment may have a batch after number `applied`. Only the records of the last
    /// segment tell where it ends.
    fn may_follow(&self, applied: u64) -> bool {
        self.next_first.is_none_or(|first| first > applied + 1)
    }

    fn remove(&self) -> Result<(), StoreError> {
        fs::remove_file(&self.path).map_err(StoreError::file("remove", &self.path))
    }

    /// Fails if the file ends where its records may have gone on.
    fn check_length(&self) -> Result<(), StoreError> {
        let bytes = fs::read(&self.path).map_err(|error| unreadable(&self.path, error))?;
        let mut records = Records::new(&bytes, self.number);
        records.by_ref().for_each(drop);
        let may_be_whole = bytes.len() as u64 >= SEGMENT_BYTES && bytes.len().is_multiple_of(PAGE);
        match records.needed_bytes() {
            Some(needed) if needed <= bytes.len() => Ok(()),
            None if may_be_whole => Ok(()),
            _ => Err(corrupted(&self.path, &format!("everything from byte {} on is cut off", bytes.len()))),
        }
    }
}

impl ExistingSegments {
    /// Reads the directory, and creates it if it is missing. Fails if one of the newest files is lost or
    /// shortened.
    pub(crate) fn scan(dir: &Path) -> Result<ExistingSegments, StoreError> {
        fs::create_dir_all(dir).map_err(StoreError::file("create the directory", dir))?;
        let (mut segments, mut markers) = (Vec::new(), Vec::new());
        let read_dir = StoreError::file("read", dir);
        let entries =
            fs::read_dir(dir).and_then(Iterator::collect::<io::Result<Vec<_>>>).map_err(read_dir)?;
        for path in entries.into_iter().map(|entry| entry.path()) {
            markers.extend(newest::number_of(&path));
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
        let existing = ExistingSegments { dir: dir.to_owned(), segments, markers };
        existing.check_newest().map(|()| existing)
    }

    /// Checks what the marker promises. The caller decides whether a WAL may lack all of its files.
    fn check_newest(&self) -> Result<(), StoreError> {
        let (Some(&newest), Some(last)) = (self.markers.iter().max(), self.segments.last()) else {
            return Ok(());
        };
        if last.number > newest {
            return Ok(());
        }
        let Some(begun) = self.segments.iter().rposition(|segment| segment.first.is_some()) else {
            return Err(corrupted(
                &self.dir,
                "the segment that was being written is lost, or cannot be read",
            ));
        };
        let mut promised = self.segments[begun..].iter();
        (self.segments[begun].number..=newest).try_for_each(|number| {
            let found = promised.next().filter(|segment| segment.number == number);
            let missing = || corrupted(&self.dir, &format!("the file {} is missing", pool::name(number)));
            found.ok_or_else(missing)?.check_length()
        })
    }

    /// Replays all batches after number `applied`, in order. Returns the number of the last one, or
    /// `applied`.
    pub(crate) fn replay(
        &self,
        applied: u64,
        mut replay: impl FnMut(&[u8]) -> Result<(), StoreError>,
    ) -> Result<u64, StoreError> {
        let mut last = applied;
        for segment in self.segments.iter().filter(|segment| segment.may_follow(applied)) {
            last = self.replay_segment(segment, last, &mut replay)?;
        }
        Ok(last)
    }

    /// Works as [`ExistingSegments::replay`], but ends with the first segment that has such a batch.
    pub(crate) fn replay_next_segment(
        &self,
        applied: u64,
        mut replay: impl FnMut(&[u8]) -> Result<(), StoreError>,
    ) -> Result<u64, StoreError> {
        for segment in self.segments.iter().filter(|segment| segment.may_follow(applied)) {
            let last = self.replay_segment(segment, applied, &mut replay)?;
            if last > applied {
                return Ok(last);
            }
        }
        Ok(applied)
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

    /// Returns the size of all files, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.segments
            .iter()
            .filter_map(|segment| fs::metadata(&segment.path).ok())
            .map(|file| file.len())
            .sum()
    }

    /// Makes every batch durable. A process that was killed may have left some in the kernel's cache.
    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        let Some(last) = self.segments.iter().rfind(|segment| segment.first.is_some()) else { return Ok(()) };
        fs::File::open(&last.path)
            .and_then(|file| file.sync_data())
            .map_err(StoreError::file("sync", &last.path))
    }

    /// Deletes the files without a batch after number `applied`, except for the last segment. The batches up
    /// to `applied` must be durable elsewhere, and a replay from there must have succeeded: only that tells
    /// an unused file from a segment with a damaged header.
    pub(crate) fn delete_unneeded(&mut self, applied: u64) -> Result<(), StoreError> {
        let Some(begun) = self.segments.iter().rposition(|segment| segment.first.is_some()) else {
            return Ok(());
        };
        // The opening may yet fail, so a marker whose promise holds goes on to protect the last segment.
        self.markers.sort_unstable();
        let holding =
            self.markers.pop_if(|newest| self.segments.last().is_some_and(|last| last.number <= *newest));
        newest::remove(&self.dir, mem::take(&mut self.markers))?;
        if let Some(newest) = holding {
            newest::set_back(&self.dir, newest, self.segments[begun].number)?;
            self.markers.push(self.segments[begun].number);
        }
        pool::remove_unfinished(&self.dir)?;
        self.segments.drain(begun + 1..).try_for_each(|unused| unused.remove())?;
        let released = self.segments.partition_point(|segment| !segment.may_follow(applied));
        self.segments.drain(..released).try_for_each(|segment| segment.remove())
    }

    /// Continues the WAL after batch number `last`. All batches up to it must be durable elsewhere, as the
    /// existing segments are overwritten. With `preallocate`, a thread prepares the next file ahead of time,
    /// and a marker names the newest file.
    pub(crate) fn into_wal(mut self, last: u64, preallocate: bool) -> Result<Wal, StoreError> {
        // Random, as `record` requires; the shift leaves room to count up.
        let first_of_all = || crate::random::value::<u64>() >> 2;
        let next = self.segments.last().map_or_else(first_of_all, |segment| segment.number + 1);
        if self.segments.is_empty() {
            // The segments were moved aside, and the new number may be below their marker's.
            newest::remove(&self.dir, mem::take(&mut self.markers))?;
        }
        let mut pool = FilePool::new(&self.dir, next, preallocate)?;
        let mut useless = Vec::new();
        for segment in self.segments {
            if !pool.keep(&segment.path)? {
                useless.push(segment);
            }
        }
        let mut active = Segment::begin(pool.first()?, last + 1);
        // The new file's number has voided their promise.
        newest::remove(&self.dir, self.markers)?;
        // Only now, as a store without any file of its WAL does not open.
        useless.iter().try_for_each(SegmentFile::remove)?;
        if preallocate {
            active.write_header().map_err(active.error("write"))?;
            newest::advance(&self.dir, active.number)?;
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
