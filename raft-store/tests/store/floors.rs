//! Floors: where the logs of dropped replicas ended. They are kept forever, whatever follows and whenever the
//! power fails.

use std::fs;

use openraft::alias::LeaderIdOf;
use openraft::storage::{RaftLogStorage, RaftStateMachine};
use openraft::vote::RaftLeaderId;
use raft_store::types::{LogId, TypeConfig};
use raft_store::{Options, SnapshotData, Store};
use tempfile::TempDir;

use crate::common::{
    Kv, append, append_later, apply, apply_from_log, command, copy_dir, entry, log_id, open, put, small,
    source, transfer, try_open, vote,
};

/// Returns a log id of any leader.
fn id(term: u64, node: u64, index: u64) -> LogId {
    LogId::new(LeaderIdOf::<TypeConfig>::new(term, node), index)
}

async fn fill(store: &Store, group: u64, term: u64, entries: std::ops::RangeInclusive<u64>) {
    let entries = entries.map(|index| put(term, index, "k", "v")).collect();
    append(&mut store.log(group), entries).await.unwrap();
}

#[tokio::test]
async fn vote_and_floor_stay_when_a_replica_is_dropped() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    store.log(1).save_vote(&vote(8, 3)).await.unwrap();
    fill(&store, 1, 7, 1..=30).await;
    assert_eq!(store.floor(1), None, "nothing was dropped yet");
    store.drop_group(1).unwrap();
    // Readable at once, not only after the next open.
    assert_eq!((store.vote(1), store.floor(1)), (Some(vote(8, 3)), Some(log_id(7, 30))));
    assert_eq!(store.log(1).get_log_state().await.unwrap().last_log_id, None);
    assert!(store.groups().is_empty());
    // Nothing is known of a group that was never here.
    store.drop_group(99).unwrap();
    assert_eq!((store.vote(99), store.floor(99)), (None, None));
    drop(store);
    let store = open(dir.path());
    assert_eq!((store.vote(1), store.floor(1)), (Some(vote(8, 3)), Some(log_id(7, 30))));
    assert!(store.groups().is_empty());
}

#[tokio::test]
async fn a_floor_outlives_whatever_comes_after() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    fill(&store, 1, 7, 1..=30).await;
    store.drop_group(1).unwrap();
    // The group is created again, gets some entries, is truncated, is purged, and is opened again.
    let (mut log, mut machine) = (store.log(1), store.machine(1, Kv::default()).unwrap());
    log.save_vote(&vote(9, 2)).await.unwrap();
    append(&mut log, (1..=5).map(|index| put(2, index, "k", "v")).collect()).await.unwrap();
    log.truncate_after(Some(log_id(2, 4))).await.unwrap();
    apply_from_log(&mut machine, &mut log, 1, 4).await.unwrap();
    store.flush().unwrap();
    log.purge(log_id(2, 4)).await.unwrap();
    assert_eq!(store.floor(1), Some(log_id(7, 30)));
    drop((log, machine, store));
    let store = open(dir.path());
    assert_eq!((store.floor(1), store.groups()), (Some(log_id(7, 30)), vec![1]));
    // The floor also stays once the log has passed it: whether it still matters is decided by a look at the
    // log.
    fill(&store, 1, 9, 5..=50).await;
    assert_eq!(store.floor(1), Some(log_id(7, 30)));
}

#[tokio::test]
async fn of_several_floors_the_highest_counts() {
    let dir = TempDir::new().unwrap();
    let mut store = open(dir.path());
    // Log ids are ordered by term, then node, then index.
    let ends = [
        (log_id(3, 9), log_id(3, 9)),
        (log_id(2, 40), log_id(3, 9)),
        (log_id(3, 8), log_id(3, 9)),
        (id(3, 2, 5), id(3, 2, 5)),
        (log_id(3, 90), id(3, 2, 5)),
        (log_id(4, 1), log_id(4, 1)),
    ];
    for (end, highest) in ends {
        let mut last = put(1, end.index, "k", "v");
        last.log_id = end;
        append(&mut store.log(1), vec![last]).await.unwrap();
        store.drop_group(1).unwrap();
        assert_eq!(store.floor(1), Some(highest), "after {end}");
        // Dropped again while it is empty.
        store.drop_group(1).unwrap();
        drop(store);
        store = open(dir.path());
        assert_eq!(store.floor(1), Some(highest), "after {end}, opened again");
    }
}

/// A floor covers acknowledged entries that were purged since, and a snapshot whose log is not purged yet.
#[tokio::test]
async fn purged_and_installed_entries_count_too() {
    let store = Store::open(small(Options::in_memory())).unwrap();
    let (mut log, mut machine) = (store.log(1), store.machine(1, Kv::default()).unwrap());
    fill(&store, 1, 2, 1..=8).await;
    apply_from_log(&mut machine, &mut log, 1, 8).await.unwrap();
    log.purge(log_id(2, 8)).await.unwrap();
    drop((log, machine));
    store.drop_group(1).unwrap();
    assert_eq!(store.floor(1), Some(log_id(2, 8)));

    let leader = Store::open(small(Options::in_memory())).unwrap();
    let mut machine = leader.machine(2, Kv::default()).unwrap();
    apply(&mut machine, vec![entry(5, 70, command(&[]))]).await.unwrap();
    let source = source(&mut machine).await;
    let staged = SnapshotData::Staged(transfer(&source, &store, 2).await.finish().await.unwrap());
    fill(&store, 2, 4, 1..=3).await;
    let mut machine = store.machine(2, Kv::default()).unwrap();
    machine.install_snapshot(source.meta(), staged).await.unwrap();
    drop(machine);
    store.drop_group(2).unwrap();
    assert_eq!(store.floor(2), Some(log_id(5, 70)));
}

/// The power fails at any moment while a drop is written: either the entries or the floor are there.
#[tokio::test]
async fn a_torn_drop_leaves_the_log_or_the_floor() {
    let dir = TempDir::new().unwrap();
    let store = try_open(Options { stepped: true, ..small(Options::at(dir.path())) }).unwrap();
    let (mut log, voted) = (store.log(1), vote(8, 3));
    let saved = tokio::spawn(async move { log.save_vote(&voted).await });
    while store.pending().urgent == 0 {
        tokio::task::yield_now().await;
    }
    store.step(usize::MAX, true);
    saved.await.unwrap().unwrap();
    let entries = (1..=6).map(|index| put(7, index, "k", "v")).collect();
    let appended = append_later(&mut store.log(1), entries).await.unwrap();
    store.step(usize::MAX, true);
    appended.await.unwrap().unwrap();
    let (file, before) = store.pending().wal_end;
    store.drop_group(1).unwrap();
    let (same, after) = store.pending().wal_end;
    assert!(file == same && before < after);
    let mut seen = [0, 0];
    // Records consist of whole 8-byte words.
    for length in (before..=after).step_by(8) {
        let copy = TempDir::new().unwrap();
        copy_dir(dir.path(), copy.path());
        let segment = fs::read_dir(copy.path().join("wal")).unwrap().map(|file| file.unwrap().path());
        let segment = segment.filter(|path| path.to_str().unwrap().contains(&format!("{file}.wal"))).max();
        fs::File::options().write(true).open(segment.unwrap()).unwrap().set_len(length).unwrap();
        let store = open(copy.path());
        let last = store.log(1).get_log_state().await.unwrap().last_log_id;
        match store.floor(1) {
            None => assert_eq!(last, Some(log_id(7, 6)), "cut at {length}"),
            Some(floor) => assert_eq!((floor, last), (log_id(7, 6), None), "cut at {length}"),
        }
        assert_eq!(store.vote(1), Some(voted), "cut at {length}");
        seen[usize::from(last.is_none())] += 1;
    }
    assert!(seen.iter().all(|count| *count > 0), "{seen:?}");
}

/// The bytes as documented in docs/internals/formats.md: kind, group; term, node, index.
#[tokio::test]
async fn a_floor_is_these_bytes() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    let mut last = put(1, 300, "k", "v");
    last.log_id = id(7, 2, 300);
    append(&mut store.log(0x0102), vec![last]).await.unwrap();
    store.drop_group(0x0102).unwrap();
    store.shutdown().unwrap();
    drop(store);
    // Opening moves the WAL's content into files.
    drop(open(dir.path()));
    let db = rocksdb::DB::open(&rocksdb::Options::default(), dir.path().join("log")).unwrap();
    assert_eq!(db.get(b"\x05\0\0\0\0\0\0\x01\x02").unwrap().unwrap(), [7, 2, 0xac, 0x02]);
    assert_eq!(db.get(b"\x04\0\0\0\0\0\0\x01\x02").unwrap().unwrap(), [1]);
}

/// Simulations inject this bug; a real program cannot.
#[tokio::test]
async fn only_a_stepped_store_can_forget_floors() {
    for stepped in [false, true] {
        let options = Options { stepped, forgets_floors: true, ..small(Options::in_memory()) };
        let store = try_open(options).unwrap();
        let appended = append_later(&mut store.log(1), vec![put(7, 1, "k", "v")]).await.unwrap();
        store.step(usize::MAX, true);
        appended.await.unwrap().unwrap();
        store.drop_group(1).unwrap();
        assert_eq!(store.floor(1), (!stepped).then_some(log_id(7, 1)));
    }
}
