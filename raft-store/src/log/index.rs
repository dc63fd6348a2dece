//! Finds what the log holds: in the WAL by an index in memory, or else in RocksDB.
//!
//! Invariants:
//! - The index has a *run* for each group: its last entries, without a gap, in the order of the WAL.
//! - A group's entries before its run are in RocksDB. RocksDB may also hold outdated entries at or after the
//!   run's first index; they are never read.
//! - An entry leaves the front of its run only when it is removed, or when RocksDB has it. A segment is
//!   recycled only after [`Index::release`] has passed it. A reader that finds its segments unreleased after
//!   reading has therefore read the right bytes.

use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use rocksdb::{DB, ReadOptions};

use crate::{
    codec::keys::LogKey,
    error::StoreError,
    log::wal::reader::{Place, SegmentReader},
};

/// A run's memory shrinks once it is this many times too large, and larger than this many entries.
const RUN_SLACK: usize = 4;
const RUN_MIN_ENTRIES: usize = 64;

/// The stored entries and records of all groups.
pub(crate) struct Stored {
    pub(crate) db: Arc<DB>,
    /// `None` in memory, where RocksDB has everything.
    pub(super) segments: Option<SegmentReader>,
    index: Mutex<Index>,
}

/// What the WAL has and RocksDB may lack. It grows with the WAL, by 24 bytes for an entry.
#[derive(Default)]
pub(super) struct Index {
    runs: HashMap<u64, Run>,
    /// The named records that were set since the store was opened, by key.
    pub(super) named: HashMap<Vec<u8>, Option<Vec<u8>>>,
    /// The segments before this one may be recycled.
    first_segment: u64,
}

#[derive(Default)]
struct Run {
    first: u64,
    places: VecDeque<Place>,
}

impl Stored {
    pub(super) fn new(db: Arc<DB>, segments: Option<SegmentReader>) -> Stored {
        Stored { db, segments, index: Mutex::default() }
    }

    pub(super) fn index(&self) -> MutexGuard<'_, Index> {
        self.index.lock()
    }

    /// Returns a named record.
    pub(super) fn named(&self, name: &str) -> Result<Option<Vec<u8>>, StoreError> {
        let key = LogKey::Meta(name).encode();
        let newer = self.index().named.get(&key).cloned();
        newer.map_or_else(|| self.db.get(key).map_err(StoreError::engine("read a record")), Ok)
    }

    /// Reads the entries of a range, up to the first gap or the entry that reaches `max_bytes`. Blocks.
    pub(super) fn entries(
        &self,
        group: u64,
        range: Range<u64>,
        max_bytes: usize,
    ) -> Result<Vec<Bytes>, StoreError> {
        loop {
            let (older, mut places) = self.index().locate(group, range.clone());
            let mut entries = self.entries_in_db(group, older.clone(), max_bytes)?;
            let mut bytes: usize = entries.iter().map(Bytes::len).sum();
            let has_gap = entries.len() as u64 != older.end - older.start;
            places.retain(|place| {
                let is_wanted = !has_gap && bytes < max_bytes;
                bytes = bytes.saturating_add(place.length as usize);
                is_wanted
            });
            let (Some(segments), Some(oldest)) = (&self.segments, places.first()) else { return Ok(entries) };
            let read = segments.read(&places, |entry| entries.push(Bytes::copy_from_slice(entry)));
            if oldest.segment >= self.index().first_segment {
                return read.map(|()| entries);
            }
        }
    }

    fn entries_in_db(
        &self,
        group: u64,
        range: Range<u64>,
        max_bytes: usize,
    ) -> Result<Vec<Bytes>, StoreError> {
        let mut entries = Vec::new();
        if range.is_empty() {
            return Ok(entries);
        }
        let mut read = ReadOptions::default();
        // A lower bound keeps the seek from walking over the tombstones of purged entries.
        read.set_iterate_lower_bound(LogKey::Entry(group, range.start).encode());
        read.set_iterate_upper_bound(LogKey::Entry(group, range.end).encode());
        // Read once, by a lagging follower or a replay: not worth caching.
        read.fill_cache(false);
        let mut iter = self.db.raw_iterator_opt(read);
        let mut bytes = 0;
        iter.seek_to_first();
        while let Some((key, value)) = iter.item()
            && bytes < max_bytes
        {
            let expected = range.start + entries.len() as u64;
            if LogKey::decode(key) != Some(LogKey::Entry(group, expected)) {
                break;
            }
            bytes += value.len();
            entries.push(Bytes::copy_from_slice(value));
            iter.next();
        }
        iter.status().map_err(StoreError::engine("read the log"))?;
        Ok(entries)
    }
}

impl Index {
    /// Adds the next entry of a group.
    pub(super) fn push(&mut self, group: u64, index: u64, place: Place) -> Result<(), StoreError> {
        let run = self.runs.entry(group).or_default();
        if run.places.is_empty() {
            run.first = index;
        }
        if index != run.end() {
            return Err(StoreError::LogGap { group, index, expected: run.end() });
        }
        run.places.push_back(place);
        Ok(())
    }

    /// Removes the entries `from..to`, which are the first or the last ones of their log.
    pub(super) fn remove(&mut self, group: u64, from: u64, to: u64) {
        let Some(run) = self.runs.get_mut(&group) else { return };
        if from > run.first {
            run.places.truncate(run.position(from));
        } else {
            run.drop_front(run.position(to));
        }
        if run.places.is_empty() {
            self.runs.remove(&group);
        }
    }

    /// Returns every entry with its group and its index.
    pub(super) fn all(&self) -> impl Iterator<Item = (u64, u64, Place)> {
        self.runs.iter().flat_map(|(group, run)| {
            (run.first..).zip(&run.places).map(|(index, place)| (*group, index, *place))
        })
    }

    /// Forgets the entries in the segments before `first_segment`. RocksDB must have them.
    pub(super) fn release(&mut self, first_segment: u64) {
        self.first_segment = first_segment;
        self.runs.retain(|_, run| {
            run.drop_front(run.places.partition_point(|place| place.segment < first_segment));
            !run.places.is_empty()
        });
    }

    /// Splits a range of a log: the indexes to read from RocksDB, and the places of the entries after them.
    fn locate(&self, group: u64, range: Range<u64>) -> (Range<u64>, Vec<Place>) {
        let Some(run) = self.runs.get(&group) else { return (range, Vec::new()) };
        let places = run.places.range(run.position(range.start)..run.position(range.end));
        (range.start..run.first.clamp(range.start, range.end), places.copied().collect())
    }
}

impl Run {
    fn end(&self) -> u64 {
        self.first + self.places.len() as u64
    }

    /// Returns the number of entries before an index.
    fn position(&self, index: u64) -> usize {
        (index.clamp(self.first, self.end()) - self.first) as usize
    }

    fn drop_front(&mut self, count: usize) {
        self.places.drain(..count);
        self.first += count as u64;
        self.places.shrink_to((self.places.len() * RUN_SLACK).max(RUN_MIN_ENTRIES));
    }
}
