//! Checkpoints: they move what is still needed from the WAL's oldest segments to RocksDB, so that those can
//! be recycled. Most entries are purged before that, and are thus written only once. The entries of a group
//! that is idle or lags are moved, so no group pins the WAL.
//!
//! # Why an opening recovers the log
//!
//! An opening replays onto RocksDB's files every batch after their *height*. Let `N` be the last batch of the
//! released segments, and `T ≥ N` the last batch when the checkpoint is planned. `T` is synced. A checkpoint
//! that releases nothing keeps the old height as `N`. The checkpoint writes, in this order:
//!
//! 1. all records as of `T`, and all removals of entries up to `T`;
//! 2. the entries that exist at `T` and were written up to `N`;
//! 3. the height `N`.
//!
//! RocksDB's files always hold a prefix of these writes, and the replay ends at a batch `E ≥ T`.
//!
//! - A key that a replayed batch changes gets its value as of `E`, as batches only set and delete keys.
//! - Any other key has not changed since the height on the disk, so its value as of `E` is that as of `T`. If
//!   the height is the old one, the files had that value before, and the checkpoint writes no other. If the
//!   height is `N`, the checkpoint is complete, and has written the value.
//!
//! A crash during a replay leaves a higher height, and the same holds. The argument needs `E ≥ T`, so step 1
//! also records `T`: a store whose disk has lost synced batches before it does not open.

use std::collections::BTreeMap;
use std::ops::Range;

use rocksdb::{DB, WriteBatch};

use crate::{
    codec::keys::LogKey,
    error::StoreError,
    health::Health,
    log::{
        index::{Index, Stored},
        wal::{SealedSegment, reader::Place},
    },
};

/// The sequence number of the last batch that RocksDB needs no replay of: see [`crate::Store::durable_seq`].
/// Each batch sets it. u64, big-endian.
pub(super) const HEIGHT_RECORD: &str = "store.height";
/// The sequence number that a replay must reach. u64, big-endian.
pub(super) const REACH_RECORD: &str = "store.reach";

/// What a checkpoint saves. Segments are released before the WAL is full if few of their bytes have to move.
#[derive(Debug, Clone, Copy)]
pub(super) enum Thrift {
    OfWrites,
    OfSpace,
}

impl Thrift {
    /// Returns how many bytes a release must free for each byte that it moves.
    fn bytes_per_moved_byte(self) -> u64 {
        match self {
            Thrift::OfWrites => 16,
            Thrift::OfSpace => 2,
        }
    }
}

/// Size at which a batch of moved entries is written, in bytes.
const MOVE_BYTES: usize = 1 << 20;

/// The changes since the last checkpoint, apart from new entries.
#[derive(Default)]
pub(super) struct Backlog {
    pub(super) records: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    removals: BTreeMap<u64, Vec<Range<u64>>>,
}

impl Backlog {
    pub(super) fn remove_entries(&mut self, group: u64, from: u64, to: u64) {
        let ranges = self.removals.entry(group).or_default();
        match ranges.last_mut() {
            Some(last) if last.end == from => last.end = to,
            _ => ranges.push(from..to),
        }
    }

    pub(super) fn has_removals(&self) -> bool {
        !self.removals.is_empty()
    }

    /// Returns approximately how many bytes the removed entries take in RocksDB's tables.
    pub(super) fn removed_bytes(&self, db: &DB) -> u64 {
        let bytes = |group: u64, range: &Range<u64>| {
            let [from, to] = [range.start, range.end].map(|index| LogKey::Entry(group, index).encode());
            db.get_approximate_sizes(&[rocksdb::Range::new(&from, &to)]).iter().sum::<u64>()
        };
        self.removals.iter().flat_map(|(group, ranges)| ranges.iter().map(|range| bytes(*group, range))).sum()
    }
}

/// A checkpoint that is planned.
pub(super) struct Checkpoint {
    /// The number and the last batch of the last segment to release, if there is one.
    released: Option<(u64, u64)>,
    reach: u64,
    backlog: Backlog,
    /// The group, the index and the place of each entry to move, in the order of the WAL.
    moves: Vec<(u64, u64, Place)>,
}

impl Checkpoint {
    /// Plans the release of the segments up to `last`. The index and the backlog must be as of the batch
    /// `reach`.
    pub(super) fn plan(
        last: Option<&SealedSegment>,
        reach: u64,
        index: &Index,
        backlog: Backlog,
    ) -> Checkpoint {
        let is_released = |place: &Place| last.is_some_and(|last| place.segment <= last.number);
        let mut moves: Vec<_> = index.all().filter(|(_, _, place)| is_released(place)).collect();
        moves.sort_unstable_by_key(|(_, _, place)| (place.segment, place.offset));
        Checkpoint { released: last.map(|last| (last.number, last.last)), reach, backlog, moves }
    }

    /// Writes the checkpoint. Once it is durable, returns the last batch that it releases, or 0. Returns
    /// `None` if an entry could not be read; a later checkpoint tries again. After an error nothing more may
    /// be written. Blocks.
    pub(super) fn write(&self, stored: &Stored, health: &Health) -> Result<Option<u64>, StoreError> {
        let write = |batch| stored.db.write_without_wal(batch).map_err(StoreError::engine("write the log"));
        write(self.backlog_batch())?;
        let mut moves = self.moves.as_slice();
        while let (Some(segments), false) = (&stored.segments, moves.is_empty()) {
            let mut bytes = 0;
            let fits = |(_, _, place): &&(u64, u64, Place)| {
                let had_room = bytes < MOVE_BYTES;
                bytes += place.length as usize;
                had_room
            };
            let (step, rest) = moves.split_at(moves.iter().take_while(fits).count());
            let places: Vec<Place> = step.iter().map(|(_, _, place)| *place).collect();
            let mut keys = step.iter().map(|(group, index, _)| LogKey::Entry(*group, *index).encode());
            let mut batch = WriteBatch::default();
            let read =
                segments.read(&places, |entry| keys.next().into_iter().for_each(|key| batch.put(key, entry)));
            if let Err(error) = read {
                tracing::warn!(%error, "move entries out of the WAL");
                health.report_log_error(&error);
                return Ok(None);
            }
            write(batch)?;
            moves = rest;
        }
        let flush = || stored.db.flush().map_err(StoreError::engine("flush the log"));
        let Some((segment, height)) = self.released else { return flush().map(|()| Some(0)) };
        let mut batch = WriteBatch::default();
        batch.put(LogKey::Meta(HEIGHT_RECORD).encode(), height.to_be_bytes());
        write(batch)?;
        flush()?;
        stored.index().release(segment + 1);
        Ok(Some(height))
    }

    fn backlog_batch(&self) -> WriteBatch {
        let mut batch = WriteBatch::default();
        batch.put(LogKey::Meta(REACH_RECORD).encode(), self.reach.to_be_bytes());
        for (key, value) in &self.backlog.records {
            match value {
                Some(value) => batch.put(key, value),
                None => batch.delete(key),
            }
        }
        for (group, ranges) in &self.backlog.removals {
            let key = |index| LogKey::Entry(*group, index).encode();
            ranges.iter().for_each(|range| batch.delete_range(key(range.start), key(range.end)));
        }
        batch
    }
}

/// Returns the size of each segment, and of the entries that it still has.
pub(super) fn sizes(sealed: &[SealedSegment], index: &Index) -> Vec<(u64, u64)> {
    let mut sizes: Vec<_> = sealed.iter().map(|segment| (segment.bytes, 0)).collect();
    let Some(first) = sealed.first() else { return sizes };
    for (_, _, place) in index.all() {
        if let Some((_, live)) = sizes.get_mut((place.segment - first.number) as usize) {
            *live += u64::from(place.length);
        }
    }
    sizes
}

/// Returns how many of the oldest segments to release, given the size of each and of its entries: as many as
/// are cheap to release, and enough to get within `max_bytes`.
pub(super) fn count_released(sizes: &[(u64, u64)], max_bytes: u64, thrift: Thrift) -> usize {
    let mut rest: u64 = sizes.iter().map(|(bytes, _)| bytes).sum();
    let (mut freed, mut moved, mut released) = (0, 0, 0);
    for (count, (bytes, live)) in (1..).zip(sizes) {
        if rest >= max_bytes {
            released = count;
        } else {
            (freed, moved) = (freed + bytes, moved + live);
            if moved * thrift.bytes_per_moved_byte() <= freed {
                (released, freed, moved) = (count, 0, 0);
            }
        }
        rest -= bytes;
    }
    released
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_go_when_they_are_nearly_empty_or_too_many() {
        assert_eq!(count_released(&[(160, 80), (160, 81)], 1_000, Thrift::OfSpace), 1);
        let count_released = |sizes: &[_], max_bytes| count_released(sizes, max_bytes, Thrift::OfWrites);
        assert_eq!(count_released(&[], 1), 0);
        assert_eq!(count_released(&[(160, 160), (160, 160)], 1_000), 0);
        assert_eq!(count_released(&[(160, 0), (160, 10), (160, 11)], 1_000), 2);
        // The entries of an idle group move once enough empty segments follow them.
        assert_eq!(count_released(&[(160, 30), (160, 0)], 1_000), 0);
        assert_eq!(count_released(&[(160, 30), (160, 0), (160, 0), (160, 160)], 1_000), 3);
        assert_eq!(count_released(&[(160, 160); 4], 400), 2);
        assert_eq!(count_released(&[(160, 160), (160, 0), (160, 160)], 400), 2);
    }
}
