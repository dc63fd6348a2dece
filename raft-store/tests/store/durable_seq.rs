//! The durable sequence number of a store. It rises with every durable promise, is reported only once it is
//! on disk, and goes down only if a directory is restored from an older copy. `crash/` tests it under
//! SIGKILL.

use openraft::storage::RaftLogStorage;
use raft_store::{Options, Store};
use tempfile::TempDir;

use crate::common::{Kv, append, append_later, apply_from_log, copy_dir, log_id, open, put, small, vote};

#[tokio::test]
async fn it_rises_with_every_synced_write() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    let (mut log, mut machine) = (store.log(1), store.machine(1, Kv::default()).unwrap());
    let mut last = store.durable_seq_at_open();
    assert_eq!((last, store.durable_seq()), (1, 1));
    let mut rises = |what: &str| {
        let durable_seq = store.durable_seq();
        assert!(durable_seq > last, "{what}: {durable_seq} after {last}");
        last = durable_seq;
    };
    log.save_vote(&vote(1, 1)).await.unwrap();
    rises("a vote");
    append(&mut log, (1..=20).map(|n| put(1, n, "k", "v")).collect()).await.unwrap();
    rises("an append");
    log.truncate_after(Some(log_id(1, 18))).await.unwrap();
    rises("a truncation");
    apply_from_log(&mut machine, &mut log, 1, 18).await.unwrap();
    store.flush().unwrap();
    // These batches may be lost in a power failure without harm, and no other node relies on them.
    let batches = store.stats().batches_total;
    log.save_committed(Some(log_id(1, 18))).await.unwrap();
    log.purge(log_id(1, 10)).await.unwrap();
    while store.stats().batches_total == batches {
        tokio::task::yield_now().await;
    }
    assert_eq!(store.durable_seq(), last);
    drop((log, machine));
    store.drop_group(1).unwrap();
    assert!(store.durable_seq() > last, "a dropped replica");
    assert_eq!(store.durable_seq_at_open(), 1);
}

/// The sequence number read after an acknowledgement covers the acknowledged write. Each write is therefore
/// followed by a higher one.
#[tokio::test]
async fn it_rises_before_a_write_is_acknowledged() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    let (mut log, mut told) = (store.log(1), store.durable_seq());
    for index in 1..=200 {
        let done = append_later(&mut log, vec![put(1, index, "k", "v")]).await.unwrap();
        done.await.unwrap().unwrap();
        // The number may include a batch that no caller waits for.
        assert!(store.durable_seq() > told);
        told = store.durable_seq();
    }
}

#[tokio::test]
async fn every_open_raises_it() {
    let dir = TempDir::new().unwrap();
    let mut told = 0;
    let mut opened = |how: &str| {
        let store = open(dir.path());
        assert!(
            store.durable_seq_at_open() > told,
            "{how}: opened at {}, was at {told}",
            store.durable_seq_at_open()
        );
        assert_eq!(store.durable_seq(), store.durable_seq_at_open());
        told = store.durable_seq_at_open();
        store
    };
    // Without any write.
    drop(opened("made"));
    drop(opened("empty"));
    for round in 1..=3 {
        let store = opened("again");
        let (mut log, mut machine) = (store.log(round), store.machine(round, Kv::default()).unwrap());
        log.save_vote(&vote(1, 1)).await.unwrap();
        // More than the log's memtables hold: the first entries are flushed, and their place in the WAL is
        // overwritten.
        for start in (1..=600).step_by(100) {
            let value = "v".repeat(10_000);
            append(&mut log, (start..start + 100).map(|n| put(1, n, "k", &value)).collect()).await.unwrap();
        }
        apply_from_log(&mut machine, &mut log, 1, 600).await.unwrap();
        let durable_seq = store.durable_seq();
        if round == 1 {
            // Dropped without a shutdown, as in a crash.
            drop((log, machine, store));
        } else {
            store.flush().unwrap();
            log.purge(log_id(1, 600)).await.unwrap();
            drop((log, machine));
            store.drop_group(round).unwrap();
            store.shutdown().unwrap();
            drop(store);
        }
        let store = opened("after work");
        assert!(
            store.durable_seq_at_open() > durable_seq,
            "{} after {durable_seq}",
            store.durable_seq_at_open()
        );
        drop(store);
        // The data recovered by the last open is in files now, and the WAL holds nothing but its own record.
        drop(opened("with nothing to recover"));
    }
}

#[tokio::test]
async fn a_restored_copy_is_not_higher_than_the_original() {
    let (dir, copy) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let store = open(dir.path());
    let id = store.id();
    append(&mut store.log(1), vec![put(1, 1, "k", "v")]).await.unwrap();
    drop(store);
    copy_dir(dir.path(), copy.path());
    // The least that can happen to the original meanwhile: a restart without any write.
    let told = open(dir.path()).durable_seq();
    let back = open(copy.path());
    assert_eq!(back.id(), id, "nothing else tells them apart");
    assert!(
        back.durable_seq_at_open() <= told,
        "opened at {}, was told to be at {told}",
        back.durable_seq_at_open()
    );
}

#[test]
fn every_store_in_memory_is_a_new_one() {
    let [one, other] = [(); 2].map(|()| Store::open(small(Options::in_memory())).unwrap());
    assert_ne!(one.id(), other.id());
    assert_eq!((one.durable_seq(), other.durable_seq()), (1, 1));
}
