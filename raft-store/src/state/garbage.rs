//! Finds the deleted cells that are worth a compaction or a cover, and compacts them.
//!
//! RocksDB compacts when data arrives. So deleted values stay on an idle disk, and deletions slow down every
//! scan that passes them. Its trigger by a file's share of deletions stays off: a small file of scattered
//! deletions overlaps the whole store, and would have all of it rewritten.
//!
//! Writes note a sample of the keys that they delete, and scans the places where they gave up. A *run* leads
//! from such a key to the next live one, so all that the files hold in it is dead. Two rules keep the cost of
//! compactions in proportion to their gain:
//! - For space, a file is compacted once runs take a [quarter](DEAD_SHARE) of its range. That also rewrites
//!   the files that its young neighbours span, so the runs need a [part](REWRITE_SHARE) of those bytes too.
//! - For scans, a long run is not compacted, but covered (`cover.rs`).
//!
//! The size of a range includes its values in blob files, whose space `blobs/relocation.rs` frees afterwards.
//! All of this is advice: a compaction never changes what a reader sees.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use parking_lot::Mutex;
use rocksdb::{
    BottommostLevelCompaction, CompactOptions, DB, Direction, ErrorKind, LiveFile, Range, ReadOptions,
};

use crate::state::blobs::sample::BlobSizes;

/// The most deleted keys that are kept between two rounds, and the most places of scans.
const MAX_SAMPLED_DELETIONS: usize = 2_048;
/// The most runs that are kept. Beyond it the smaller half is left to RocksDB.
const MAX_DEAD_RUNS: usize = 16_384;
/// One in this many bytes of a file's range must be dead.
const DEAD_SHARE: u64 = 4;
/// One in this many bytes of all tables must be dead too, up to the share of a file of full size.
const REWRITE_SHARE: u64 = 32;
/// The fewest dead bytes for which a file is compacted.
const MIN_DEAD_BYTES: u64 = 1 << 20;
/// A run is long if it has more entries than this.
pub(super) const LONG_RUN_ENTRIES: u64 = 4_096;
/// A run that scans meet is flushed with its cover if it has more entries than this.
const MAX_UNFLUSHED_RUN_ENTRIES: u64 = 16 * LONG_RUN_ENTRIES;
/// Sorts after every key of the database.
const END_OF_KEYS: &[u8] = &[0xff; 32];

#[derive(Default)]
pub(super) struct Garbage {
    notes: Mutex<Notes>,
    collector: Mutex<Collector>,
}

/// What writers and readers have noted since the last round.
#[derive(Default)]
struct Notes {
    deleted: Sample,
    /// The first keys of deleted spaces. A sample could omit one, and gigabytes with it.
    spaces: Vec<Vec<u8>>,
    /// The keys after which scans have given up, and whether one of those ran backwards.
    slow_scans: BTreeMap<Vec<u8>, bool>,
}

/// Every `2^halvings`-th key of those that were offered.
#[derive(Default)]
struct Sample {
    keys: Vec<Vec<u8>>,
    offered: u64,
    halvings: u32,
}

#[derive(Default)]
struct Collector {
    /// The deletions of the last round. They wait for one, as their batch may not be written yet, and their
    /// values may be in a memtable that is being flushed.
    waiting: Sample,
    /// Runs that have bytes in files, by their first key.
    runs: BTreeMap<Vec<u8>, Run>,
    /// Whether the runs have changed since they were last held against the files.
    has_news: bool,
    has_begun: bool,
}

struct Run {
    end: Vec<u8>,
    bytes: u64,
    /// For how many runs it stands, of which the others were not sampled.
    weight: u64,
}

/// The tables and blob files of the data instance.
#[derive(Clone, Copy)]
pub(super) struct Files<'a> {
    pub(super) db: &'a DB,
    pub(super) blobs: &'a BlobSizes,
}

impl Files<'_> {
    /// Returns the bytes that the files have in a range, approximately.
    pub(super) fn size(self, from: &[u8], to: &[u8]) -> u64 {
        if from >= to {
            return 0;
        }
        self.db.get_approximate_sizes(&[Range::new(from, to)]).iter().sum::<u64>()
            + self.blobs.between(from, to)
    }
}

type KeyRange = (Vec<u8>, Vec<u8>);

/// The next work on dead cells.
pub(super) struct Due {
    /// The first keys of the long runs.
    pub(super) covers: BTreeSet<Vec<u8>>,
    /// Whether scans meet such a run, and its gap would not help them.
    pub(super) needs_flush: bool,
    pub(super) compaction: Option<KeyRange>,
}

impl Garbage {
    pub(super) fn note_deletion(&self, key: &[u8]) {
        let Sample { keys, offered, halvings } = &mut self.notes.lock().deleted;
        if offered.trailing_zeros() >= *halvings {
            if keys.len() == MAX_SAMPLED_DELETIONS {
                *keys = mem::take(keys).into_iter().step_by(2).collect();
                *halvings += 1;
            }
            keys.push(key.to_vec());
        }
        *offered += 1;
    }

    /// Notes that the space from `key` on was deleted, by a batch that is written.
    pub(super) fn note_deleted_space(&self, key: Vec<u8>) {
        let spaces = &mut self.notes.lock().spaces;
        if spaces.len() < MAX_DEAD_RUNS {
            spaces.push(key);
        }
    }

    /// Notes that a scan has given up among the deleted cells from `key` on.
    pub(super) fn note_slow_scan(&self, key: Vec<u8>, direction: Direction) {
        let slow_scans = &mut self.notes.lock().slow_scans;
        if slow_scans.len() < MAX_SAMPLED_DELETIONS {
            *slow_scans.entry(key).or_default() |= matches!(direction, Direction::Reverse);
        }
    }

    /// Looks at the notes, and returns the next work. A file of full size has `file_bytes`. Blocks.
    pub(super) fn next_due(&self, files: Files<'_>, file_bytes: u64) -> Result<Due, rocksdb::Error> {
        let (db, mut collector) = (files.db, self.collector.lock());
        if !mem::replace(&mut collector.has_begun, true) {
            collector.runs = runs_of_earlier_process(files)?;
            collector.has_news = !collector.runs.is_empty();
        }
        let Notes { deleted, spaces, slow_scans } = mem::take(&mut *self.notes.lock());
        let Sample { mut keys, halvings, .. } = mem::replace(&mut collector.waiting, deleted);
        keys.sort_unstable();
        let mut due = Due { covers: BTreeSet::new(), needs_flush: false, compaction: None };
        let mut follow = |key: &[u8]| {
            let (end, is_long) = next_live_key(db, key)?;
            due.covers.extend(is_long.then(|| key.to_vec()));
            Ok::<_, rocksdb::Error>(end)
        };
        let mut passed = Vec::new();
        for (key, is_backward) in slow_scans {
            // Only forward scans skip gaps. A run grows very long if puts into it keep ending its gap.
            let most = if is_backward { LONG_RUN_ENTRIES } else { MAX_UNFLUSHED_RUN_ENTRIES };
            // Scans from many cursors may have given up in one run.
            if key >= passed || is_backward {
                due.needs_flush = due.needs_flush || first_key_within(db, &key, most)?.is_none();
                passed = follow(&key)?;
            }
        }
        for key in spaces {
            let end = follow(&key)?;
            collector.add(&key, Run { bytes: files.size(&key, &end), end, weight: 1 });
        }
        let mut rest = &keys[..];
        while let [key, later @ ..] = rest {
            let end = follow(key)?;
            let others = later.partition_point(|other| *other < end);
            rest = &later[others..];
            // A run with several samples is so long that its like would have been sampled, too.
            // A shorter one is sampled the more often, the more keys it has.
            let weight = if others == 0 { weight_of_run(db, key, 1 << halvings) } else { 1 };
            collector.add(key, Run { bytes: files.size(key, &end), end, weight });
        }
        due.compaction = if collector.has_news { collector.emptiest_file(files, file_bytes)? } else { None };
        collector.has_news = due.compaction.is_some();
        Ok(due)
    }

    /// Compacts a range down to the last level, where deletions end. Blocks.
    pub(super) fn compact(&self, db: &DB, (from, to): KeyRange) {
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        // A file that overlaps nothing is otherwise moved down with its deletions.
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        db.compact_range_opt(Some(&from), Some(&to), &options);
        let mut collector = self.collector.lock();
        // What a snapshot has kept is compacted by RocksDB when the snapshot ends.
        for (start, run) in mem::take(&mut collector.runs) {
            if run.end <= from || to < start {
                collector.runs.insert(start, run);
                continue;
            }
            let after = [&to[..], &[0]].concat();
            for (start, end) in [(start, from.clone()), (after, run.end)] {
                if start < end {
                    collector.runs.insert(start, Run { end, bytes: run.bytes, weight: run.weight });
                }
            }
        }
    }
}

impl Collector {
    fn add(&mut self, start: &[u8], run: Run) {
        if run.bytes == 0 {
            return;
        }
        // Runs must not overlap, or their bytes would count twice.
        if let Some((_, last)) = self.runs.range(..run.end.clone()).next_back()
            && last.end > run.end
        {
            self.runs.insert(run.end.clone(), Run { end: last.end.clone(), ..*last });
        }
        let covered: Vec<_> =
            self.runs.range(start.to_vec()..run.end.clone()).map(|(start, _)| start.clone()).collect();
        covered.iter().for_each(|start| drop(self.runs.remove(start)));
        if let Some((_, before)) =
            self.runs.range_mut(..start.to_vec()).next_back().filter(|(_, before)| *before.end > *start)
        {
            before.end = start.to_vec();
        }
        self.runs.insert(start.to_vec(), run);
        self.has_news = true;
        if self.runs.len() > MAX_DEAD_RUNS {
            let mut runs: Vec<_> = mem::take(&mut self.runs).into_iter().collect();
            runs.sort_by_key(|(_, run)| run.bytes * run.weight);
            self.runs = runs.split_off(MAX_DEAD_RUNS / 2).into_iter().collect();
        }
    }

    /// Returns the smallest range of a file that is dead enough. Its compaction takes the least time.
    fn emptiest_file(
        &mut self,
        files: Files<'_>,
        file_bytes: u64,
    ) -> Result<Option<KeyRange>, rocksdb::Error> {
        let mut due = Vec::new();
        let tables = files.db.live_files()?;
        let table_bytes: u64 = tables.iter().map(|table| table.size as u64).sum();
        let fewest = (table_bytes / REWRITE_SHARE).min(file_bytes / DEAD_SHARE).max(MIN_DEAD_BYTES);
        for LiveFile { start_key, end_key, .. } in tables {
            let Some((from, last)) = start_key.zip(end_key) else { continue };
            let to = [&last[..], &[0]].concat();
            let first = self.runs.range(..=from.clone()).next_back().map_or(&from, |(start, _)| start);
            let runs = || self.runs.range(first.clone()..to.clone()).filter(|(_, run)| run.end > from);
            if runs().map(|(_, run)| run.bytes * run.weight).sum::<u64>() < fewest {
                continue;
            }
            let least = fewest.max(files.size(&from, &to) / DEAD_SHARE);
            // RocksDB may have compacted a run since, and a run may reach into other files.
            let measure = |(start, run): (&Vec<u8>, &Run)| {
                files.size(start.max(&from), (&run.end).min(&to)) * run.weight
            };
            if runs().map(|(_, run)| run.bytes * run.weight).sum::<u64>() >= least
                && runs().map(measure).sum::<u64>() >= least
            {
                due.push((least, (from.clone(), last)));
            }
        }
        Ok(due.into_iter().min().map(|(_, range)| range))
    }
}

/// The notes of an earlier process are gone, but its files count their deletions. If they have many, all keys
/// are taken for one run.
fn runs_of_earlier_process(Files { db, blobs }: Files<'_>) -> Result<BTreeMap<Vec<u8>, Run>, rocksdb::Error> {
    let files = db.live_files()?;
    let sum = |count: fn(&LiveFile) -> u64| files.iter().map(count).sum::<u64>();
    let (deletions, entries) = (sum(|file| file.num_deletions), sum(|file| file.num_entries));
    let all = Run { end: END_OF_KEYS.to_vec(), bytes: sum(|file| file.size as u64), weight: 1 };
    // RocksDB has these counts only for the first files, from the top level down.
    let counted_bytes = sum(|file| if file.num_entries > 0 { file.size as u64 } else { 0 });
    let values = u128::from(entries - deletions) * u128::from(all.bytes) / u128::from(counted_bytes.max(1));
    let is_littered = deletions > 0 && u128::from(deletions * DEAD_SHARE) >= values;
    let all = Run { bytes: all.bytes + blobs.between(&[], END_OF_KEYS), ..all };
    Ok(is_littered.then_some((Vec::new(), all)).into_iter().collect())
}

/// Returns the first live key from `key` on, and whether the run before it is long.
fn next_live_key(db: &DB, key: &[u8]) -> Result<(Vec<u8>, bool), rocksdb::Error> {
    Ok(match first_key_within(db, key, LONG_RUN_ENTRIES)? {
        Some(end) => (end, false),
        None => (first_key_within(db, key, 0)?.unwrap_or_else(|| END_OF_KEYS.to_vec()), true),
    })
}

/// Returns the first live key from `key` on, unless more than `most` entries precede it. 0 is no limit.
fn first_key_within(db: &DB, key: &[u8], most: u64) -> Result<Option<Vec<u8>>, rocksdb::Error> {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    options.set_max_skippable_internal_keys(most);
    let mut cells = db.raw_iterator_opt(options);
    cells.seek(key);
    match cells.status() {
        Err(error) if error.kind() == ErrorKind::Incomplete => Ok(None),
        status => status.map(|()| Some(cells.key().unwrap_or(END_OF_KEYS).to_vec())),
    }
}

/// Returns for how many runs the one from `key` on stands, if one in `one_in` deleted keys is sampled.
fn weight_of_run(db: &DB, key: &[u8], one_in: u64) -> u64 {
    let is_longer = |keys: u64| {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        // A deleted key has two entries: its value and its deletion.
        options.set_max_skippable_internal_keys(2 * keys + keys / 2);
        let mut cells = db.raw_iterator_opt(options);
        cells.seek(key);
        cells.status().is_err()
    };
    let mut keys = 1;
    while keys < one_in && is_longer(keys) {
        keys *= 2;
    }
    one_in / keys
}
