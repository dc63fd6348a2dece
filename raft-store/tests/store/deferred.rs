//! Commands that stay in the log until they are applied.

use futures_util::TryStreamExt;
use openraft::EntryPayload;
use openraft::storage::RaftLogReader;
use raft_store::types::Entry;
use tempfile::TempDir;

use crate::common::{Kv, append, apply, apply_from_log, cells, open, put};

#[tokio::test]
async fn entries_that_are_read_ahead_hold_no_commands_and_give_the_same_state() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    // Several bounded reads, with entries in between that have no command.
    let nth = |index| match index % 5 {
        0 => Entry { payload: EntryPayload::Blank, ..put(1, index, "", "") },
        _ => put(1, index, &format!("k{index}"), &index.to_string().repeat(100_000)),
    };
    let entries: Vec<Entry> = (1..=40).map(nth).collect();
    let mut log = store.log(1).deferring_commands();
    append(&mut log, entries.clone()).await.unwrap();

    let ahead: Vec<Entry> = log.entries_stream(1..=30).await.try_collect().await.unwrap();
    let is_small = |entry: &Entry| !matches!(&entry.payload, EntryPayload::Normal(it) if it.0.len() > 1);
    assert_eq!(ahead.iter().all(is_small), cfg!(stable_openraft));
    let mut machine = store.machine(1, Kv::default()).unwrap();
    apply(&mut machine, ahead).await.unwrap();
    apply_from_log(&mut machine, &mut log, 31, 40).await.unwrap();

    apply(&mut store.machine(2, Kv::default()).unwrap(), entries).await.unwrap();
    assert_eq!(cells(&store.reader(1)).len(), 32);
    assert!(cells(&store.reader(1)) == cells(&store.reader(2)));
}
