//! The log engine against a map: what it reads, and what an opening recovers, across checkpoints.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rocksdb::{Cache, DB, IteratorMode};
use tempfile::TempDir;

use super::{
    batch::Batch,
    checkpoint::{HEIGHT_RECORD, REACH_RECORD, Thrift},
    engine::LogEngine,
    wal::ExistingSegments,
};
use crate::{
    codec::keys::LogKey,
    error::StoreError,
    health::Health,
    options::{self, CACHE_MIN_BYTES, Options},
};

const GROUPS: u64 = 4;
/// This group is never purged, as if one of its members lagged.
const LAGGING: u64 = 0;

fn small(stepped: bool) -> Options {
    Options { log_memtable_bytes: 1 << 20, stepped, ..Options::default() }
}

fn open(dir: &Path, stepped: bool) -> Result<LogEngine, StoreError> {
    open_with(dir, stepped, u64::MAX)
}

fn open_with(dir: &Path, stepped: bool, free_bytes: u64) -> Result<LogEngine, StoreError> {
    let cache = Cache::new_hyper_clock_cache(CACHE_MIN_BYTES, 0);
    let db = DB::open(&options::log(&small(stepped), None, &cache)?, dir.join("log")).unwrap();
    LogEngine::recover(Arc::new(db), ExistingSegments::scan(&dir.join("wal"))?, &small(stepped), free_bytes)
}

fn segments(dir: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> = fs::read_dir(dir.join("wal")).unwrap().map(|file| file.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some());
    paths.sort();
    paths
}

/// An engine, and what it must hold.
struct Model {
    engine: LogEngine,
    health: Arc<Health>,
    keys: BTreeMap<Vec<u8>, Vec<u8>>,
    logs: BTreeMap<u64, Range<u64>>,
    rng: SmallRng,
}

impl Model {
    fn new(dir: &Path, stepped: bool, seed: u64) -> Model {
        Model {
            engine: open(dir, stepped).unwrap(),
            health: Arc::new(Health::new(None, None)),
            keys: BTreeMap::new(),
            logs: (0..GROUPS).map(|group| (group, 0..0)).collect(),
            rng: SmallRng::seed_from_u64(seed),
        }
    }

    /// Writes one random batch.
    fn step(&mut self) {
        let group = self.rng.random_range(0..GROUPS);
        let value = vec![self.rng.random::<u8>(); self.rng.random_range(1..12_000)];
        let (log, mut batch) = (self.logs.get_mut(&group).unwrap(), Batch::new());
        let at = self.rng.random_range(log.start..=log.end);
        let mut removed = 0..0;
        match self.rng.random_range(0..20) {
            0 => {
                removed = at.max(log.end.saturating_sub(5))..log.end;
                log.end = removed.start;
            }
            1 | 2 if group != LAGGING => (removed, log.start) = (log.start..at, at),
            3 => {
                batch.put(LogKey::Meta("name"), &value);
                self.keys.insert(LogKey::Meta("name").encode(), value.clone());
            }
            4 => {
                batch.put(LogKey::Vote(group), &value[..1]);
                self.keys.insert(LogKey::Vote(group).encode(), value[..1].to_vec());
            }
            5 => {
                batch.delete(LogKey::Vote(group));
                self.keys.remove(&LogKey::Vote(group).encode());
            }
            _ => {
                for _ in 0..self.rng.random_range(1..4) {
                    batch.put_entry(group, log.end, &value);
                    self.keys.insert(LogKey::Entry(group, log.end).encode(), value.clone());
                    log.end += 1;
                }
            }
        }
        batch.remove_entries(group, removed.start, removed.end);
        removed.for_each(|index| drop(self.keys.remove(&LogKey::Entry(group, index).encode())));
        let appended = self.engine.append(batch, false).unwrap();
        self.engine.insert(appended, &self.health).unwrap();
    }

    /// Writes until a new segment begins.
    fn fill_segment(&mut self) {
        let segment = self.engine.end().0;
        while self.engine.end().0 == segment {
            self.step();
        }
    }

    fn checkpoint_in_a_segment(&mut self) {
        self.step();
        let appended = self.engine.append(Batch::new(), true).unwrap();
        self.engine.insert(appended, &self.health).unwrap();
        self.engine.checkpoint_now(Thrift::OfSpace, &self.health).unwrap();
    }

    fn check_reads(&self) {
        let stored = self.engine.stored();
        assert_eq!(stored.named("name").unwrap().as_ref(), self.keys.get(&LogKey::Meta("name").encode()));
        for (group, log) in &self.logs {
            let wanted =
                log.clone().map(|index| self.keys[&LogKey::Entry(*group, index).encode()].as_slice());
            let read = stored.entries(*group, log.clone(), usize::MAX).unwrap();
            assert!(read.iter().map(|entry| &entry[..]).eq(wanted), "group {group}");
            assert_eq!(stored.entries(*group, log.clone(), 1).unwrap(), read[..read.len().min(1)]);
        }
    }

    /// Opens the directory again, and compares all of it.
    fn reopen(self, dir: &Path, stepped: bool) -> Model {
        let Model { mut engine, health, keys, logs, mut rng } = self;
        engine.finish_checkpoint().unwrap();
        drop(engine);
        let engine = open_with(dir, stepped, if rng.random() { 0 } else { u64::MAX }).unwrap();
        let found = engine.db().iterator(IteratorMode::Start).map(Result::unwrap);
        let mut found: BTreeMap<_, _> = found.map(|(key, value)| (key.to_vec(), value.to_vec())).collect();
        for name in [HEIGHT_RECORD, REACH_RECORD] {
            found.remove(&LogKey::Meta(name).encode());
        }
        assert!(found == keys);
        Model { engine, health, keys, logs, rng }
    }
}

#[test]
fn reads_and_openings_agree_with_a_map() {
    for (seed, stepped) in [(1, true), (2, false), (3, false)] {
        let dir = TempDir::new().unwrap();
        let mut model = Model::new(dir.path(), stepped, seed);
        for _ in 0..3 {
            for _ in 0..model.rng.random_range(40..70) {
                model.fill_segment();
                if model.rng.random_ratio(1, 10) {
                    model.checkpoint_in_a_segment();
                }
                model.check_reads();
            }
            model = model.reopen(dir.path(), stepped);
            model.check_reads();
        }
        assert!(model.engine.db().get(LogKey::Meta(REACH_RECORD).encode()).unwrap().is_some());
    }
}

#[test]
fn a_group_that_is_never_purged_does_not_pin_the_wal() {
    let dir = TempDir::new().unwrap();
    let mut model = Model::new(dir.path(), true, 4);
    for _ in 0..200 {
        model.fill_segment();
    }
    let bytes: u64 = segments(dir.path()).iter().map(|path| fs::metadata(path).unwrap().len()).sum();
    assert!(bytes < 2 * small(true).wal_max_bytes(), "{bytes}");
    model.check_reads();
}

/// Checkpoints that cannot read the WAL end after their first step, as a crash would end them.
#[test]
fn checkpoints_that_end_halfway_lose_nothing() {
    for is_resumed in [false, true] {
        let dir = TempDir::new().unwrap();
        let mut model = Model::new(dir.path(), true, 5);
        for _ in 0..60 {
            model.fill_segment();
        }
        let record = |model: &Model, name| model.engine.db().get(LogKey::Meta(name).encode()).unwrap();
        let (height, reach) = (record(&model, HEIGHT_RECORD), record(&model, REACH_RECORD));
        let mut hidden = segments(dir.path());
        let recent = hidden.len() - 20;
        hidden = hidden[recent..recent + 10].to_vec();
        hidden.iter().for_each(|path| fs::rename(path, path.with_extension("away")).unwrap());
        for _ in 0..40 {
            model.fill_segment();
        }
        let stuck = record(&model, HEIGHT_RECORD);
        model.fill_segment();
        assert!(
            stuck >= height && record(&model, HEIGHT_RECORD) == stuck && record(&model, REACH_RECORD) > reach
        );
        model.engine.db().flush().unwrap();
        hidden.iter().for_each(|path| fs::rename(path.with_extension("away"), path).unwrap());
        if is_resumed {
            model.fill_segment();
            assert!(record(&model, HEIGHT_RECORD) > stuck);
        }
        model.check_reads();
        model.reopen(dir.path(), true).check_reads();
    }
}

#[test]
fn a_wal_that_ends_before_a_checkpoint_s_reach_does_not_open() {
    let dir = TempDir::new().unwrap();
    let mut model = Model::new(dir.path(), true, 6);
    for _ in 0..60 {
        model.fill_segment();
    }
    drop(model);
    segments(dir.path()).iter().rev().take(10).for_each(|path| fs::write(path, []).unwrap());
    let error = open(dir.path(), true).map(drop).unwrap_err();
    assert!(
        matches!(&error, StoreError::LogCorrupted { reason, .. } if reason.contains("were synced")),
        "{error}"
    );
}

#[test]
fn a_damaged_entry_is_a_corruption_for_readers_and_checkpoints() {
    let dir = TempDir::new().unwrap();
    let mut model = Model::new(dir.path(), true, 7);
    let mut batch = Batch::new();
    batch.put_entry(GROUPS, 0, b"an entry to damage");
    let appended = model.engine.append(batch, true).unwrap();
    model.engine.insert(appended, &model.health).unwrap();
    model.fill_segment();
    let path = segments(dir.path()).remove(0);
    let mut bytes = fs::read(&path).unwrap();
    let at = bytes.windows(6).position(|part| part == b"damage").unwrap();
    bytes[at] ^= 1;
    fs::write(path, bytes).unwrap();

    let read = model.engine.stored().entries(GROUPS, 0..1, usize::MAX);
    assert!(matches!(read, Err(StoreError::LogCorrupted { .. })), "{read:?}");
    for _ in 0..60 {
        model.fill_segment();
    }
    assert!(model.health.is_corrupted());
    assert_eq!(model.engine.db().get(LogKey::Entry(GROUPS, 0).encode()).unwrap(), None);

    let large = vec![0; 1 << 20];
    let failure = (1..30).find_map(|index| {
        let mut batch = Batch::new();
        batch.put_entry(GROUPS, index, &large);
        model
            .engine
            .append(batch, false)
            .and_then(|appended| model.engine.insert(appended, &model.health))
            .err()
    });
    assert!(failure.unwrap().to_string().contains("reached its limit"));
}
