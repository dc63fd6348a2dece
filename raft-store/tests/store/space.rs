//! Purged entries and replaced values give their space back without further writes, and need none for that.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use openraft::storage::RaftLogStorage;
use raft_store::{Options, Store};
use rand::Rng as _;
use rocksdb::{Cache, CompactionDecision, DB, Env};
use tempfile::TempDir;

use crate::common::{Do, Kv, append, apply, command, entry, indexes, log_id, put, small, try_open};

fn random(bytes: usize) -> Vec<u8> {
    let mut value = vec![0; bytes];
    rand::rng().fill_bytes(&mut value);
    value
}

fn mib(dir: &Path) -> u64 {
    fs::read_dir(dir).unwrap().flatten().filter_map(|file| Some(file.metadata().ok()?.len())).sum::<u64>()
        >> 20
}

/// Returns the tables of a RocksDB instance.
fn tables(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|end| end == "sst")).collect()
}

/// Returns the space that the tables take on the disk, apart from the `old` ones. It can exceed their length.
fn new_table_mib(dir: &Path, old: &[PathBuf]) -> u64 {
    let new = tables(dir).into_iter().filter(|path| !old.contains(path));
    new.filter_map(|path| Some(fs::metadata(path).ok()?.blocks() * 512)).sum::<u64>() >> 20
}

fn shrink(store: &Store) {
    let deadline = Instant::now() + Duration::from_secs(120);
    while store.shrink_log().unwrap() {
        assert!(Instant::now() < deadline, "shrinking does not end");
    }
}

/// With small memtables the entries have moved to the log's tables, and with large ones they are in the WAL.
#[tokio::test]
async fn purged_entries_leave_an_idle_disk() {
    const ENTRIES: u64 = 60;
    for options in [small(Options::default()), Options::default()] {
        let dir = TempDir::new().unwrap();
        let options = Options { dir: Some(dir.path().into()), ..options };
        let store = try_open(options.clone()).unwrap();
        let (mut log, mut idle) = (store.log(1), store.log(2));
        append(&mut idle, vec![put(1, 1, "k", "v")]).await.unwrap();
        for index in 1..=ENTRIES {
            let payload = raft_store::types::Command(random(1 << 20).into());
            append(&mut log, vec![entry(1, index, payload)]).await.unwrap();
        }
        let log_mib = || mib(&dir.path().join("wal")) + mib(&dir.path().join("log"));
        shrink(&store);
        assert!(log_mib() >= ENTRIES, "{} MiB", log_mib());

        let mut machine = store.machine(1, Kv::default()).unwrap();
        apply(&mut machine, vec![put(1, ENTRIES - 1, "k", "v")]).await.unwrap();
        log.purge(log_id(1, ENTRIES - 1)).await.unwrap();
        // The purge is written lazily.
        store.set_meta("name", b"value").unwrap();
        shrink(&store);
        assert!(log_mib() <= 18, "{} MiB beside two files of the WAL and one entry", log_mib());

        drop((log, idle, machine, store));
        let store = try_open(options).unwrap();
        assert_eq!(indexes(&mut store.log(1)).await, [ENTRIES]);
        assert_eq!(indexes(&mut store.log(2)).await, [1]);
    }
}

/// RocksDB learns of a purge only by a checkpoint. An earlier compaction would copy all the purged entries.
#[tokio::test]
async fn shrinking_copies_no_purged_entries() {
    const ENTRIES: u64 = 12;
    for is_purge_written in [true, false] {
        let dir = TempDir::new().unwrap();
        let store = try_open(Options::at(dir.path())).unwrap();
        for index in 1..=ENTRIES {
            let payload = raft_store::types::Command(random(1 << 20).into());
            append(&mut store.log(1), vec![entry(1, index, payload)]).await.unwrap();
        }
        // An opening moves the entries to the log's tables.
        drop(store);
        let (store, log_dir) = (try_open(Options::at(dir.path())).unwrap(), dir.path().join("log"));
        let old = tables(&log_dir);
        assert_eq!(new_table_mib(&log_dir, &[]), ENTRIES);

        let mut machine = store.machine(1, Kv::default()).unwrap();
        apply(&mut machine, vec![put(1, ENTRIES, "k", "v")]).await.unwrap();
        store.log(1).purge(log_id(1, ENTRIES)).await.unwrap();
        if is_purge_written {
            store.set_meta("name", b"value").unwrap();
        }
        let deadline = Instant::now() + Duration::from_secs(120);
        while new_table_mib(&log_dir, &[]) > 0 {
            assert!(Instant::now() < deadline, "the purged entries stay");
            store.shrink_log().unwrap();
            assert_eq!(new_table_mib(&log_dir, &old), 0, "the purge is written: {is_purge_written}");
        }
    }
}

/// The test compacts each instance with the options that the store gave it. A filter looks at the disk while
/// the compaction runs.
#[test]
fn a_compaction_takes_only_the_space_that_it_has_written() {
    const KEPT_MIB: u8 = 2;
    let dir = TempDir::new().unwrap();
    drop(try_open(Options::at(dir.path())).unwrap());
    for instance in ["log", "data"] {
        let path = dir.path().join(instance);
        let (mut options, _) =
            rocksdb::Options::load_latest(&path, Env::new().unwrap(), false, Cache::new_lru_cache(0))
                .unwrap();
        let db = DB::open(&options, &path).unwrap();
        (0..16).for_each(|key| db.put([0xff, key], random(1 << 20)).unwrap());
        db.flush().unwrap();
        drop(db);

        let ((sender, taken_mib), old, watched) = (mpsc::channel(), tables(&path), path.clone());
        options.set_compaction_filter("watch", move |_, key: &[u8], _: &[u8]| {
            sender.send(new_table_mib(&watched, &old)).unwrap();
            if key < &[0xff, KEPT_MIB][..] { CompactionDecision::Keep } else { CompactionDecision::Remove }
        });
        DB::open(&options, &path).unwrap().compact_range(None::<&[u8]>, None::<&[u8]>);
        let most = taken_mib.try_iter().max().expect("the compaction has run");
        assert!(most <= KEPT_MIB.into(), "{most} MiB in `{instance}`");
    }
}

#[tokio::test]
async fn values_that_small_ones_have_replaced_leave_an_idle_disk() {
    // The values are in blob files or in tables. A restart forgets how much was written.
    for (value_bytes, is_restarted) in [(256 << 10, false), (256 << 10, true), (8 << 10, false)] {
        let dir = TempDir::new().unwrap();
        let keys = (16 << 20) / value_bytes;
        let mut store = try_open(Options::at(dir.path())).unwrap();
        store.use_blob_files().unwrap();
        for (index, bytes) in [(1, value_bytes), (2, 1)] {
            let puts: Vec<_> = (0..keys).map(|key| Do::Put(key.to_string().into(), random(bytes))).collect();
            let mut machine = store.machine(1, Kv::default()).unwrap();
            apply(&mut machine, vec![entry(1, index, command(&puts))]).await.unwrap();
            if index == 1 {
                store.flush().unwrap();
                store.find_replaced_values().unwrap();
                assert!(!store.find_replaced_values().unwrap(), "nothing was written since");
            }
        }
        if is_restarted {
            store.shutdown().unwrap();
            drop(store);
            store = try_open(Options::at(dir.path())).unwrap();
        }
        assert!(store.find_replaced_values().unwrap());
        store.collect_garbage().unwrap();
        assert_eq!(store.stats().data_file_bytes >> 20, 0, "values of {value_bytes} bytes");
        assert_eq!(store.reader(1).view().unwrap().scan(&[], None).count(), keys);
    }
}
