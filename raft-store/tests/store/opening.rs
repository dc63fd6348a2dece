//! Opening a directory: which ones are refused, which are created again, and older formats.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use openraft::storage::RaftLogStorage;
use raft_store::{FORMAT, Options, StoreError};
use tempfile::TempDir;

use crate::common::{Kv, append, apply, log_id, open, put, set_aside, starting_child, try_open, vote};

#[tokio::test]
async fn a_newer_format_is_refused() {
    for part in ["log", "data"] {
        let dir = TempDir::new().unwrap();
        drop(open(dir.path()));
        let db = rocksdb::DB::open(&rocksdb::Options::default(), dir.path().join(part)).unwrap();
        db.put(b"\0store.format", [FORMAT + 1]).unwrap();
        drop(db);
        let error = try_open(Options::at(dir.path())).err().unwrap();
        assert!(matches!(error, StoreError::NewerFormat { found, .. } if found == FORMAT + 1), "{error}");
        assert!(error.to_string().contains("newer program"), "{error}");
    }
}

#[tokio::test]
async fn parts_of_two_stores_are_refused() {
    let (a, b) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    for dir in [&a, &b] {
        let store = open(dir.path());
        let mut machine = store.machine(1, Kv::default()).unwrap();
        apply(&mut machine, vec![put(1, 1, "k", "v")]).await.unwrap();
    }
    fs::rename(a.path().join("data"), a.path().join("lost")).unwrap();
    assert!(matches!(try_open(Options::at(a.path())), Err(StoreError::Damaged { .. })));
    fs::rename(b.path().join("data"), a.path().join("data")).unwrap();
    assert!(matches!(try_open(Options::at(a.path())), Err(StoreError::Damaged { .. })));
    fs::remove_dir_all(a.path().join("log")).unwrap();
    assert!(matches!(try_open(Options::at(a.path())), Err(StoreError::Damaged { .. })));
    fs::remove_dir_all(a.path().join("data")).unwrap();
    assert!(matches!(try_open(Options::at(a.path())), Err(StoreError::Damaged { .. })));
    // The WAL may have acknowledged entries.
    fs::remove_file(a.path().join("LOCK")).unwrap();
    assert!(matches!(try_open(Options::at(a.path())), Err(StoreError::Damaged { .. })));
    fs::remove_dir_all(a.path().join("wal")).unwrap();
    fs::remove_file(a.path().join("LOCK")).unwrap();
    assert!(open(a.path()).groups().is_empty());
}

/// A crash during a store's creation does not leave a directory that is refused forever.
#[test]
fn an_unfinished_store_is_made_anew() {
    let dir = TempDir::new().unwrap();
    drop(open(dir.path()));
    let log = rocksdb::DB::open(&rocksdb::Options::default(), dir.path().join("log")).unwrap();
    log.delete(b"\0store.id").unwrap();
    log.delete(b"\0store.format").unwrap();
    drop(log);
    fs::remove_dir_all(dir.path().join("wal")).unwrap();
    fs::write(dir.path().join("LOCK"), "").unwrap();
    fs::write(dir.path().join("STORE_BEGUN"), "").unwrap();
    let id = open(dir.path()).id();
    assert_eq!(open(dir.path()).id(), id);
    assert!(!dir.path().join("STORE_BEGUN").exists());
    let dir = TempDir::new().unwrap();
    fs::write(dir.path().join("STORE_BEGUN"), "").unwrap();
    drop(rocksdb::DB::open_default(dir.path().join("log")));
    open(dir.path());
}

#[test]
fn a_store_without_its_lock_file_is_still_the_same() {
    let dir = TempDir::new().unwrap();
    let id = open(dir.path()).id();
    fs::remove_file(dir.path().join("LOCK")).unwrap();
    assert_eq!(open(dir.path()).id(), id);
}

#[test]
fn the_files_of_another_program_are_refused_by_name_and_left_alone() {
    for theirs in
        ["wal/00000001", "snapshot/a.tar", "log/000003.log", "data/CURRENT", "wal", "LOCK", "REBUILD"]
    {
        let dir = TempDir::new().unwrap();
        let (path, top) = (dir.path().join(theirs), theirs.split('/').next().unwrap());
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, "theirs").unwrap();
        let error = try_open(Options::at(dir.path())).err().unwrap().to_string();
        assert!(error.contains(&format!("/{top}: it belongs to another program")), "{error}");
        assert_eq!(fs::read_to_string(&path).unwrap(), "theirs");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "{theirs}: something was created");
    }
}

#[test]
fn files_that_others_put_into_a_store_stay() {
    let dir = TempDir::new().unwrap();
    drop(open(dir.path()));
    let theirs = ["wal/00000001", "snapshot/a.tar", "snapshot/000012.sst"].map(|name| dir.path().join(name));
    let ours = dir.path().join("snapshot/1-2-3.sst");
    theirs.iter().chain([&ours]).for_each(|path| fs::write(path, "x").unwrap());
    drop(open(dir.path()));
    assert!(theirs.iter().all(|path| path.exists()) && !ours.exists());
}

#[test]
fn a_wal_on_another_disk_stays_there_also_for_a_successor() {
    let (dir, fast) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let wal = dir.path().join("wal");
    std::os::unix::fs::symlink(fast.path().join("wal"), &wal).unwrap();
    let error = try_open(Options::at(dir.path())).err().unwrap().to_string();
    assert!(error.contains("a link to nothing"), "{error}");
    fs::create_dir_all(fast.path().join("wal/lost+found")).unwrap();
    let id = open(dir.path()).id();
    let segments = |dir: &Path| {
        let files = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
        files.filter(|path| path.extension().is_some_and(|end| end == "wal")).count()
    };
    let written = segments(&fast.path().join("wal"));
    assert!(written > 0 && wal.is_symlink());
    let (original, copy) = (open(dir.path()), TempDir::new().unwrap());
    let starting = starting_child();
    let copied = std::process::Command::new("cp").arg("-aT").args([dir.path(), copy.path()]).status();
    drop(starting);
    assert!(copied.unwrap().success());
    let refused = try_open(Options::at(copy.path()));
    assert!(matches!(refused, Err(StoreError::Locked { dir }) if dir == copy.path().join("wal")));
    drop(original);
    let written = segments(&wal);
    set_aside(dir.path(), "rot").unwrap();
    assert_eq!(segments(&fast.path().join("wal/store.damaged-1")), written);
    assert!(open(dir.path()).id() != id && wal.is_symlink() && segments(&wal) > 0);
}

#[tokio::test]
async fn nothing_is_acknowledged_after_the_directory_was_deleted() {
    if tempfile::tempfile().unwrap().metadata().unwrap().nlink() > 0 {
        let why = "the file system of $TMPDIR counts a link for a deleted file, as FUSE does";
        return eprintln!("NOT RUN: {}: {why}", std::thread::current().name().unwrap());
    }
    let dir = TempDir::new().unwrap();
    let store = open(&dir.path().join("store"));
    append(&mut store.log(1), vec![put(1, 1, "k", "v")]).await.unwrap();
    // RocksDB and the WAL may be creating files.
    while fs::remove_dir_all(dir.path().join("store")).is_err() {}
    append(&mut store.log(1), vec![put(1, 2, "k", "v")]).await.unwrap_err();
    assert!(store.failed().borrow().as_ref().unwrap().contains("deleted"));
}

#[test]
fn a_store_fails_when_a_part_is_moved_away() {
    for part in ["store", "store/wal", "store/log", "store/data"] {
        let dir = TempDir::new().unwrap();
        let store = open(&dir.path().join("store"));
        store.check_presence().unwrap();
        fs::rename(dir.path().join(part), dir.path().join("away")).unwrap();
        assert!(store.check_presence().is_err() && store.failed().borrow().is_some(), "{part}");
    }
}

#[test]
fn rocksdb_does_not_resume_by_itself() {
    let dir = TempDir::new().unwrap();
    let _store = open(dir.path());
    for part in ["log", "data"] {
        let options = newest(&dir.path().join(part), "OPTIONS-");
        assert!(options.contains("max_bgerror_resume_count=0\n"), "{part}: {options}");
    }
    let options = newest(&dir.path().join("log"), "OPTIONS-");
    assert!(options.contains("wal_recovery_mode=kTolerateCorruptedTailRecords\n"), "{options}");
}

/// Format 1 used RocksDB's own WAL.
#[tokio::test]
async fn a_store_of_format_1_is_opened_and_raised() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    append(&mut store.log(1), vec![put(1, 1, "k", "v")]).await.unwrap();
    let (id, durable_seq) = (store.id(), store.durable_seq());
    drop(store);
    // Opening moves the WAL's content into files. The rest makes the store one of format 1, with a vote in
    // RocksDB's WAL.
    drop(open(dir.path()));
    drop(open(dir.path()));
    fs::remove_dir_all(dir.path().join("wal")).unwrap();
    for part in ["log", "data"] {
        let db = rocksdb::DB::open(&rocksdb::Options::default(), dir.path().join(part)).unwrap();
        db.put(b"\0store.format", [1]).unwrap();
        if part == "log" {
            let mut vote = b"\x01".to_vec();
            vote.extend(7u64.to_be_bytes());
            db.put(vote, [3, 2, 0]).unwrap();
        }
    }
    let store = open(dir.path());
    assert_eq!(store.id(), id);
    assert!(store.durable_seq_at_open() > durable_seq);
    assert_eq!(store.log(1).get_log_state().await.unwrap().last_log_id, Some(log_id(1, 1)));
    assert_eq!(store.vote(7), Some(vote(3, 2)));
    drop(store);
    let db = rocksdb::DB::open(&rocksdb::Options::default(), dir.path().join("log")).unwrap();
    assert_eq!(db.get(b"\0store.format").unwrap().unwrap(), [FORMAT]);
}

#[tokio::test]
async fn a_wal_that_is_missing_or_damaged_is_refused() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    for index in 1..=20 {
        append(&mut store.log(1), vec![put(1, index, "k", "v")]).await.unwrap();
    }
    drop(store);
    let wal = dir.path().join("wal");
    let files = fs::read_dir(&wal).unwrap().map(|file| file.unwrap().path());
    let segment = files.filter(|path| path.extension().is_some_and(|end| end == "wal")).min().unwrap();
    let whole = fs::read(&segment).unwrap();
    let mut damaged = whole.clone();
    damaged[500] ^= 1;
    fs::write(&segment, damaged).unwrap();
    let error = try_open(Options::at(dir.path())).err().unwrap();
    assert!(matches!(error, StoreError::LogCorrupted { .. }), "{error}");
    assert!(error.to_string().contains("empty directory"), "{error}");
    fs::rename(&wal, dir.path().join("lost")).unwrap();
    for _ in 0..2 {
        assert!(matches!(try_open(Options::at(dir.path())), Err(StoreError::Damaged { .. })));
    }
    // The failed attempts have lost nothing.
    fs::remove_dir_all(&wal).unwrap();
    fs::rename(dir.path().join("lost"), &wal).unwrap();
    fs::write(&segment, whole).unwrap();
    let store = open(dir.path());
    assert_eq!(store.log(1).get_log_state().await.unwrap().last_log_id, Some(log_id(1, 20)));
}

fn newest(dir: &Path, prefix: &str) -> String {
    let names = fs::read_dir(dir).unwrap().map(|file| file.unwrap().file_name().into_string().unwrap());
    let name = names.filter(|name| name.starts_with(prefix)).max().unwrap();
    fs::read_to_string(dir.join(name)).unwrap()
}
