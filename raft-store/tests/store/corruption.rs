//! Corruption: unreadable data is reported, kept from compactions, and replaced by another replica's state.

#![allow(deprecated, reason = "tests also use the released adapters")]

use std::fs;
use std::path::{Path, PathBuf};

use openraft::storage::{RaftLogReader, RaftLogStorage, RaftStateMachine};
use raft_store::types::LogId;
use raft_store::{Options, ScrubCursor, SnapshotData, SnapshotPosition, SnapshotSource, Store, StoreError};
use tempfile::TempDir;

use crate::common::{
    Do, Kv, append, apply, apply_from_log, cells, command, entry, indexes, log_id, open, put, set_aside,
    small, source, transfer, try_open, vote,
};

const GROUP: u64 = 5;

/// Returns enough entries for several blocks; the first has index 0.
fn bulk(term: u64, indexes: std::ops::Range<u64>) -> Vec<raft_store::types::Entry> {
    let steps = |index: u64| {
        let cell = |n: u64| Do::Put((index * 100 + n).to_be_bytes().to_vec(), vec![n as u8 ^ 0x5a; 900]);
        command(&(0..100).map(cell).collect::<Vec<_>>())
    };
    indexes.map(|index| entry(term, index, steps(index))).collect()
}

fn tables(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir.join("data")).unwrap().map(|entry| entry.unwrap().path());
    let mut tables: Vec<_> =
        entries.filter(|path| path.extension().is_some_and(|end| end == "sst")).collect();
    tables.sort_by_key(|path| fs::metadata(path).unwrap().len());
    tables
}

/// Flips bits in the middle of the largest table, and returns the file's name.
fn corrupt_table(dir: &Path) -> String {
    let path = tables(dir).pop().unwrap();
    let mut bytes = fs::read(&path).unwrap();
    for at in (bytes.len() / 4..bytes.len() / 2).step_by(4096) {
        bytes[at] ^= 1;
    }
    fs::write(&path, bytes).unwrap();
    path.file_name().unwrap().to_str().unwrap().to_owned()
}

/// Creates a store whose group has applied entries 0..20 of term 1, has them on disk, and has purged those
/// below 15.
async fn filled(dir: &Path) {
    let store = open(dir);
    let mut log = store.log(GROUP);
    log.save_vote(&vote(1, 1)).await.unwrap();
    append(&mut log, bulk(1, 0..20)).await.unwrap();
    let mut machine = store.machine(GROUP, Kv::default()).unwrap();
    apply_from_log(&mut machine, &mut log, 0, 19).await.unwrap();
    store.flush().unwrap();
    log.purge(log_id(1, 14)).await.unwrap();
    store.shutdown().unwrap();
}

/// Returns another replica's state, as of entries 0..`upto`, and a last one of `term`.
async fn other(dir: &Path, term: u64, upto: u64) -> (Store, SnapshotSource) {
    let store = open(dir);
    let mut machine = store.machine(GROUP, Kv::default()).unwrap();
    apply(&mut machine, bulk(1, 0..upto)).await.unwrap();
    apply(&mut machine, vec![put(term, upto, "last", "one")]).await.unwrap();
    let source = source(&mut machine).await;
    (store, source)
}

async fn fill(store: &Store, source: &SnapshotSource) -> Result<(), StoreError> {
    store.restore(transfer(source, store, GROUP).await.finish().await?)
}

#[tokio::test]
async fn a_read_reports_the_corrupted_file_and_the_next_process_knows_it() {
    let dir = TempDir::new().unwrap();
    filled(dir.path()).await;
    let name = corrupt_table(dir.path());
    let store = open(dir.path());
    assert!(!store.is_corrupted());
    let view = store.reader(GROUP).view().unwrap();
    let read = view.scan(&[], None).find_map(Result::err).expect("rot is met");
    assert!(
        matches!(&read, StoreError::StateCorrupted(corruption) if corruption.file.as_deref() == Some(name.as_str())),
        "{read}"
    );
    assert!(read.to_string().contains(&name), "{read}");
    assert!(store.is_corrupted());
    // Readable data can still be read, and writes are accepted.
    assert!(store.reader(GROUP).get(&1999u64.to_be_bytes()).unwrap().is_some());
    let mut log = store.log(GROUP);
    append(&mut log, vec![put(1, 20, "more", "x")]).await.unwrap();
    drop((view, log, store));

    let store = open(dir.path());
    assert_eq!(store.corruption().borrow().clone().unwrap().file.as_deref(), Some(name.as_str()));
    assert!(store.failed().borrow().is_none());
}

#[tokio::test]
async fn a_cached_block_does_not_hide_damage_from_a_read_of_the_disk() {
    let dir = TempDir::new().unwrap();
    filled(dir.path()).await;
    let store = open(dir.path());
    let source = source(&mut store.machine(GROUP, Kv::default()).unwrap()).await;
    let start = SnapshotPosition::default;
    assert_eq!(source.chunk_on_disk(start()).await.unwrap().body, source.chunk(start()).await.unwrap().body);
    let cached = cells(&store.reader(GROUP));
    let name = corrupt_table(dir.path());
    assert_eq!(cells(&store.reader(GROUP)), cached);
    assert!(source.chunk(start()).await.is_ok() && !store.is_corrupted());

    let read = source.chunk_on_disk(start()).await.map(drop);
    assert!(matches!(read, Err(StoreError::StateCorrupted(_))), "{read:?}");
    assert_eq!(store.corruption().borrow().clone().unwrap().file, Some(name));
}

#[tokio::test]
async fn a_full_disk_compacts_no_state_that_is_known_to_be_damaged() {
    let dir = TempDir::new().unwrap();
    filled(dir.path()).await;
    let store = open(dir.path());
    let mut machine = store.machine(GROUP, Kv::default()).unwrap();
    let puts = (0..20).map(|n| Do::Put(vec![n], Vec::new()));
    let changes: Vec<_> = puts.chain([Do::Delete(1999u64.to_be_bytes().to_vec())]).collect();
    apply(&mut machine, vec![entry(1, 20, command(&changes))]).await.unwrap();
    store.shutdown().unwrap();
    drop((machine, store));
    corrupt_table(dir.path());
    let store = open(dir.path());
    assert!(store.reader(GROUP).view().unwrap().scan(&[], None).any(|cell| cell.is_err()));
    assert!(!store.reclaim().unwrap() && store.failed().borrow().is_none());
}

#[tokio::test]
async fn a_scrub_finds_corruption_that_nobody_reads() {
    let dir = TempDir::new().unwrap();
    filled(dir.path()).await;
    let store = open(dir.path());
    let (mut scrub, mut bytes, mut steps) = (ScrubCursor::default(), 0, 0);
    loop {
        let step = store.scrub(&mut scrub, 100_000).unwrap();
        (bytes, steps) = (bytes + step.bytes, steps + 1);
        if step.ends_pass {
            break;
        }
    }
    assert!(bytes > 20 * 100 * 900 && steps > 10, "{bytes} bytes in {steps} steps");
    assert_eq!(scrub, ScrubCursor::default());
    drop(store);

    let name = corrupt_table(dir.path());
    let store = open(dir.path());
    let found = (0..100).find_map(|_| store.scrub(&mut scrub, 100_000).err()).expect("a round meets it");
    assert!(found.to_string().contains(&name), "{found}");
    assert!(store.is_corrupted());
}

#[tokio::test]
async fn a_compaction_over_corruption_fails_once() {
    let dir = TempDir::new().unwrap();
    filled(dir.path()).await;
    corrupt_table(dir.path());
    // The first process does not know of the damage: its compaction reads the corrupt block.
    let mut met = false;
    for round in 0..2 {
        let store = open(dir.path());
        assert_eq!(store.is_corrupted(), round > 0);
        let mut log = store.log(GROUP);
        let mut machine = store.machine(GROUP, SkipsReload).unwrap();
        for index in 0..40u64 {
            // Each flush creates a level 0 file with the same keys.
            let at = 20 + round * 40 + index;
            if round == 0 && append(&mut log, bulk(1, at..at + 1)).await.is_err() {
                break;
            }
            let steps =
                [Do::Put(0u64.to_be_bytes().to_vec(), vec![1; 900]), Do::Put(vec![0xff], vec![1; 900])];
            let applied = apply(&mut machine, vec![entry(1, at, command(&steps))]).await;
            if applied.is_err() || store.flush().is_err() {
                met = true;
                assert_eq!(round, 0, "known rot is compacted again: {:?}", store.failed().borrow().as_ref());
                assert!(store.is_corrupted(), "{:?}", store.failed().borrow().as_ref());
                break;
            }
        }
    }
    assert!(met, "no compaction met the rot: the test shows nothing");
}

/// A state machine that does not read its cells when it is opened.
struct SkipsReload;

impl raft_store::Machine for SkipsReload {
    fn apply(
        &mut self,
        txn: &mut raft_store::Txn<'_>,
        command: &bytes::Bytes,
        want: bool,
    ) -> Result<raft_store::types::Replies, raft_store::Fatal> {
        Kv::default().apply(txn, command, want)
    }

    fn reload(&mut self, _: &raft_store::View) -> Result<(), raft_store::Fatal> {
        Ok(())
    }
}

#[tokio::test]
async fn a_discarded_state_is_restored_from_another_replica() {
    let (dir, elsewhere) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    filled(dir.path()).await;
    corrupt_table(dir.path());
    let store = open(dir.path());
    let id = store.id();
    assert_eq!((store.groups_needing_snapshot(), store.min_snapshot_index(GROUP)), (vec![], 14));
    store.discard_state().unwrap();
    drop(store);

    let store = open(dir.path());
    assert_eq!((store.id(), store.groups_needing_snapshot(), store.is_corrupted()), (id, vec![GROUP], false));
    // The vote has not changed.
    assert_eq!(store.vote(GROUP), Some(vote(1, 1)));
    assert_eq!(indexes(&mut store.log(GROUP)).await, (15..20).collect::<Vec<_>>());
    // A state older than the purged entries would leave a hole.
    let (_old, old) = other(elsewhere.path(), 1, 13).await;
    assert!(matches!(fill(&store, &old).await, Err(StoreError::SnapshotRefused { .. })));
    assert_eq!(store.groups_needing_snapshot(), [GROUP]);
    let newer = TempDir::new().unwrap();
    let (other, newer) = other(newer.path(), 1, 17).await;
    fill(&store, &newer).await.unwrap();
    assert!(matches!(fill(&store, &newer).await, Err(StoreError::SnapshotRefused { .. })), "it has one");
    drop(log_is_whole(store, &other).await);
    let store = log_is_whole(open(dir.path()), &other).await;
    assert!(store.stats().installs_total == 0 && !dir.path().join("REBUILD").exists());
}

/// Asserts that the store has the other's state, and after it all entries that it had acknowledged.
async fn log_is_whole(store: Store, other: &Store) -> Store {
    assert_eq!((store.groups_needing_snapshot(), store.is_corrupted()), (vec![], false));
    assert_eq!(cells(&store.reader(GROUP)), cells(&other.reader(GROUP)));
    assert_eq!(indexes(&mut store.log(GROUP)).await, (15..20).collect::<Vec<_>>());
    let state = store.log(GROUP).get_log_state().await.unwrap();
    assert_eq!(state.last_log_id, Some(log_id(1, 19)));
    store
}

/// The log has entries that were never committed, at the index of a state of a later term and beyond it.
#[tokio::test]
async fn a_state_that_contradicts_the_log_replaces_it() {
    let (dir, elsewhere) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    filled(dir.path()).await;
    let store = open(dir.path());
    store.discard_state().unwrap();
    drop(store);
    let (_other, state) = other(elsewhere.path(), 2, 16).await;
    let store = open(dir.path());
    fill(&store, &state).await.unwrap();
    let mended = |store: Store| async move {
        let mut log = store.log(GROUP);
        let state = log.get_log_state().await.unwrap();
        assert_eq!((state.last_purged_log_id, state.last_log_id), (Some(log_id(2, 16)), Some(log_id(2, 16))));
        assert_eq!(indexes(&mut log).await, [0; 0]);
        store
    };
    let store = mended(store).await;
    append(&mut store.log(GROUP), vec![put(2, 17, "next", "x")]).await.unwrap();
    store.shutdown().unwrap();
    drop(store);
    let store = open(dir.path());
    let mut log = store.log(GROUP);
    assert_eq!(indexes(&mut log).await, [17]);
    assert_eq!(log.try_get_log_entries(17..18).await.unwrap()[0].log_id, log_id(2, 17));
}

/// Returns a store without a state, whose log has entries 15..17 of term 1 and 17..20 of `term`.
async fn without_state(dir: &Path, term: u64) -> Store {
    filled(dir).await;
    let store = open(dir);
    let mut log = store.log(GROUP);
    log.truncate_after(Some(log_id(1, 16))).await.unwrap();
    append(&mut log, bulk(term, 17..20)).await.unwrap();
    store.discard_state().unwrap();
    drop((log, store));
    open(dir)
}

/// Returns a log as openraft finds it: the purge point, the last log id, and the indexes.
async fn found(store: &Store) -> (Option<LogId>, Option<LogId>, Vec<u64>) {
    let mut log = store.log(GROUP);
    let state = log.get_log_state().await.unwrap();
    (state.last_purged_log_id, state.last_log_id, indexes(&mut log).await)
}

/// Figure 8 of the Raft paper: a leader of term 3 left entries that only it has, and then entries of term 2
/// were committed. The log's last entry says nothing about that; the entry at the state's index does.
#[tokio::test]
async fn a_log_with_an_uncommitted_end_of_a_higher_term_gives_way_to_the_state() {
    for (upto, is_whole) in [(16, true), (17, false), (18, false), (25, false)] {
        let (dir, elsewhere) = (TempDir::new().unwrap(), TempDir::new().unwrap());
        let store = without_state(dir.path(), 3).await;
        let term = if is_whole { 1 } else { 2 };
        let (_other, state) = other(elsewhere.path(), term, upto).await;
        fill(&store, &state).await.unwrap();
        let expected = match is_whole {
            true => (Some(log_id(1, 14)), Some(log_id(3, 19)), vec![15, 16, 17, 18, 19]),
            false => (Some(log_id(2, upto)), Some(log_id(2, upto)), vec![]),
        };
        assert_eq!(found(&store).await, expected, "a state of entry {upto}");
        store.shutdown().unwrap();
        drop(store);
        let store = open(dir.path());
        assert_eq!(found(&store).await, expected, "a state of entry {upto}, opened again");
        // The log continues after the state, and the store opens with that.
        let next = expected.1.unwrap().index + 1;
        append(&mut store.log(GROUP), bulk(4, next..next + 1)).await.unwrap();
        drop(store);
        assert_eq!(found(&open(dir.path())).await.1, Some(log_id(4, next)));
    }
}

/// A crash between the installation of a snapshot and the purge that follows it.
#[tokio::test]
async fn a_log_that_contradicts_an_installed_snapshot_is_repaired_at_the_next_open() {
    for upto in [18, 25] {
        let (dir, elsewhere) = (TempDir::new().unwrap(), TempDir::new().unwrap());
        let store = without_state(dir.path(), 3).await;
        let (_other, state) = other(elsewhere.path(), 2, upto).await;
        let mut machine = store.machine(GROUP, Kv::default()).unwrap();
        machine.install_snapshot(&state.meta().clone(), SnapshotData::Source(state)).await.unwrap();
        assert_eq!(found(&store).await.1, Some(log_id(3, 19)));
        drop((machine, store));
        let end = Some(log_id(2, upto));
        assert_eq!(found(&open(dir.path())).await, (end, end, vec![]));
    }
}

/// Another replica cannot replace a damaged log: the error advises removing the directory.
#[tokio::test]
async fn a_log_that_cannot_be_read_is_refused() {
    let dir = TempDir::new().unwrap();
    filled(dir.path()).await;
    for entry in fs::read_dir(dir.path().join("log")).unwrap() {
        let path = entry.unwrap().path();
        if path.file_name().unwrap().to_str().unwrap().starts_with("MANIFEST") {
            fs::write(&path, "rot").unwrap();
        }
    }
    let error = try_open(small(Options::at(dir.path()))).err().unwrap();
    assert!(matches!(error, StoreError::LogCorrupted { .. }), "{error}");
    assert!(error.to_string().contains("remove this one"), "{error}");
    assert!(!dir.path().join("REBUILD").exists());
}

/// The log does not depend on the state's files, which may be missing altogether.
#[tokio::test]
async fn a_state_that_cannot_be_opened_is_quarantined() {
    for damage in ["MANIFEST", "sst"] {
        let dir = TempDir::new().unwrap();
        filled(dir.path()).await;
        for entry in fs::read_dir(dir.path().join("data")).unwrap() {
            let path = entry.unwrap().path();
            if path.file_name().unwrap().to_str().unwrap().contains(damage) {
                if damage == "sst" {
                    fs::remove_file(&path).unwrap()
                } else {
                    fs::write(&path, "rot").unwrap()
                }
            }
        }
        let store = open(dir.path());
        assert_eq!(
            (store.groups_needing_snapshot(), store.vote(GROUP)),
            (vec![GROUP], Some(vote(1, 1))),
            "{damage}"
        );
        assert!(dir.path().join("data.damaged-1").exists(), "{damage}");
    }
}

#[tokio::test]
async fn a_fifth_state_that_cannot_be_opened_is_not_deleted() {
    let dir = TempDir::new().unwrap();
    filled(dir.path()).await;
    let aside = |number: u32| dir.path().join(format!("data.damaged-{number}"));
    (1..=4).for_each(|number| fs::create_dir(aside(number)).unwrap());
    fs::write(dir.path().join("data/CURRENT"), "rot").unwrap();
    let before = tables(dir.path());
    let error = try_open(small(Options::at(dir.path()))).err().unwrap().to_string();
    assert!(error.contains("data.damaged-1 to -4 are taken"), "{error}");
    assert_eq!(tables(dir.path()), before);
    fs::remove_dir(aside(2)).unwrap();
    assert_eq!(open(dir.path()).groups_needing_snapshot(), [GROUP]);
    assert!(aside(2).join(before[0].file_name().unwrap()).exists());
}

#[tokio::test]
async fn a_damaged_state_on_another_disk_is_left_as_it_is() {
    let (dir, elsewhere) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    filled(dir.path()).await;
    let (link, data) = (dir.path().join("data"), elsewhere.path().join("data"));
    fs::rename(&link, &data).unwrap();
    std::os::unix::fs::symlink(&data, &link).unwrap();
    fs::write(data.join("CURRENT"), "rot").unwrap();
    let before = tables(dir.path());
    let error = try_open(small(Options::at(dir.path()))).err().unwrap().to_string();
    assert!(error.contains("a link or a mount point"), "{error}");
    assert!(link.is_symlink() && tables(dir.path()) == before);
}

#[tokio::test]
async fn a_discarded_state_stays_until_its_deletion_is_ordered() {
    let dir = TempDir::new().unwrap();
    filled(dir.path()).await;
    let kept = dir.path().join("data.damaged-1").join(corrupt_table(dir.path()));
    let store = open(dir.path());
    store.check_room_to_rebuild().unwrap();
    store.discard_state().unwrap();
    drop(store);
    let store = open(dir.path());
    assert!(kept.exists() && store.has_replaced_states());
    store.report_divergence("it differs".into()).unwrap();
    store.discard_state().unwrap();
    drop(store);
    let store = open(dir.path());
    store.delete_replaced_states().unwrap();
    assert!(!dir.path().join("data.damaged-1").exists() && !store.has_replaced_states());
    assert!(dir.path().join("data.damaged-2/CURRENT").exists(), "a state that differed is the operator's");
}

#[tokio::test]
async fn a_full_disk_has_no_room_to_rebuild() {
    let (dir, gate) = (TempDir::new().unwrap(), raft_store::Gate::default());
    let store = try_open(Options { gate: Some(gate.clone()), ..Options::at(dir.path()) }).unwrap();
    gate.set_disk_full(true);
    store.measure_disk_space().unwrap();
    assert!(store.check_room_to_rebuild().unwrap_err().to_string().contains("add disk space"));
}

#[tokio::test]
async fn a_diverged_state_gives_no_snapshot_until_it_is_discarded() {
    let dir = TempDir::new().unwrap();
    let (store, begun) = other(dir.path(), 1, 1).await;
    let first = || raft_store::SnapshotPosition { seq: 0, after: None };
    assert!(begun.chunk(first()).await.is_ok());
    store.report_divergence("it differs".into()).unwrap();
    assert!(matches!(begun.chunk(first()).await, Err(StoreError::SnapshotRefused { .. })));
    drop((begun, store));
    let store = open(dir.path());
    assert!(store.is_diverged() && store.is_corrupted());
    store.discard_state().unwrap();
    drop(store);
    assert!(!open(dir.path()).is_diverged());
}

#[tokio::test]
async fn setting_a_store_aside_continues_after_a_crash() {
    const PARTS: [&str; 3] = ["wal", "log", "data"];
    for moved in 0..=PARTS.len() {
        let root = TempDir::new().unwrap();
        let (dir, aside) = (root.path(), root.path().join("store.damaged-1"));
        let old = open(dir).id();
        fs::write(dir.join("ABANDONED"), "rot").unwrap();
        fs::create_dir(&aside).unwrap();
        PARTS[..moved].iter().for_each(|part| fs::rename(dir.join(part), aside.join(part)).unwrap());
        assert!(matches!(try_open(Options::at(dir)), Err(StoreError::LogCorrupted { .. })));
        assert_eq!(set_aside(dir, "rot").unwrap(), aside);
        assert!(PARTS.iter().all(|part| aside.join(part).exists()));
        let store = open(dir);
        assert!(store.id() != old && store.is_successor().unwrap());
        assert!(matches!(set_aside(dir, "rot"), Err(StoreError::Locked { .. })));
    }
}
