//! Checkpoints: they move what is still needed from the WAL's oldest segments to RocksDB, so that those can
//! be recycled. Most entries are purged before that, and are thus written only once. The entries of a group
//! that is idle or lags are moved, so no group pins the WAL.
//!
//! # Why an opening recovers the log
//!
//! An opening replays onto RocksDB's files every batch after their *height*. Let `N` be the last batch of the
//! released segments, and `T ≥ N` the last batch when the checkpoint is planned. `T` ends a segment, so it is
//! synced. The checkpoint writes, in this order:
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

use rocksdb::WriteBatch;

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

/// Segments are released before the WAL is full if at most one in this many of their bytes has to move.
const BYTES_PER_MOVED_BYTE: u64 = 16;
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
}

/// A checkpoint that is planned.
pub(super) struct Checkpoint {
    height: u64,
    reach: u64,
    first_kept_segment: u64,
    backlog: Backlog,
    /// The group, the index and the place of each entry to move, in the order of the WAL.
    moves: Vec<(u64, u64, Place)>,
}

impl Checkpoint {
    /// Returns a checkpoint if some of these segments should be released, and takes the backlog for it. The
    /// index and the backlog must be as of the last sealed batch.
    pub(super) fn plan(
        sealed: &[SealedSegment],
        max_bytes: u64,
        index: &Index,
        backlog: &mut Backlog,
    ) -> Option<Checkpoint> {
        let (first, reach) = (sealed.first()?.number, sealed.last()?.last);
        let mut sizes: Vec<_> = sealed.iter().map(|segment| (segment.bytes, 0)).collect();
        for (_, _, place) in index.all() {
            sizes[(place.segment - first) as usize].1 += u64::from(place.length);
        }
        let last = &sealed[count_released(&sizes, max_bytes).checked_sub(1)?];
        let mut moves: Vec<_> = index.all().filter(|(_, _, place)| place.segment <= last.number).collect();
        moves.sort_unstable_by_key(|(_, _, place)| (place.segment, place.offset));
        let backlog = std::mem::take(backlog);
        Some(Checkpoint { height: last.last, reach, first_kept_segment: last.number + 1, backlog, moves })
    }

    /// Writes the checkpoint. Returns its height once that is durable, or `None` if an entry could not be
    /// read; a later checkpoint tries again. After an error nothing more may be written. Blocks.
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
        let mut batch = WriteBatch::default();
        batch.put(LogKey::Meta(HEIGHT_RECORD).encode(), self.height.to_be_bytes());
        write(batch)?;
        stored.db.flush().map_err(StoreError::engine("flush the log"))?;
        stored.index().release(self.first_kept_segment);
        Ok(Some(self.height))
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

/// Returns how many of the oldest segments to release, given the size of each and of its entries: as many as
/// are cheap to release, and enough to get within `max_bytes`.
fn count_released(sizes: &[(u64, u64)], max_bytes: u64) -> usize {
    let mut rest: u64 = sizes.iter().map(|(bytes, _)| bytes).sum();
    let (mut freed, mut moved, mut released) = (0, 0, 0);
    for (count, (bytes, live)) in (1..).zip(sizes) {
        if rest >= max_bytes {
            released = count;
        } else {
            (freed, moved) = (freed + bytes, moved + live);
            if moved * BYTES_PER_MOVED_BYTE <= freed {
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
