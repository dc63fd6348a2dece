//! A small state machine and the steps of a Raft node that the tests need.

pub(crate) mod part;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use openraft::EntryPayload;
use openraft::alias::LeaderIdOf;
use openraft::storage::{IOFlushed, RaftLogReader, RaftLogStorage, RaftStateMachine};
use openraft::vote::{RaftLeaderId, RaftVote};
use parking_lot::{Mutex, MutexGuard};
use raft_store::types::{Command, Entry, LogId, Replies, TypeConfig, Vote};
use raft_store::{
    Fatal, Machine, Options, RaftLog, Reader, SnapshotData, SnapshotSink, SnapshotSource, StateMachine,
    Store, StoreError, Txn, View,
};
use serde::{Deserialize, Serialize};

/// The expected state of a group.
pub(crate) type Model = BTreeMap<Vec<u8>, Vec<u8>>;

/// One step of a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Do {
    Put(Vec<u8>, Vec<u8>),
    Delete(Vec<u8>),
    DeleteRange(Vec<u8>, Option<Vec<u8>>),
    /// Adds to a counter: a command that is applied twice, or not at all, shows.
    Add(Vec<u8>, u64),
    Get(Vec<u8>),
    Scan(Vec<u8>, Option<Vec<u8>>),
    Fail,
    Discard(Vec<u8>),
}

pub(crate) fn command(steps: &[Do]) -> Command {
    Command(postcard::to_stdvec(steps).unwrap().into())
}

/// Applies a step to the model, and returns the reply.
pub(crate) fn step_model(model: &mut Model, step: &Do) -> Vec<u8> {
    match step {
        Do::Put(key, value) => drop(model.insert(key.clone(), value.clone())),
        Do::Delete(key) | Do::Discard(key) => drop(model.remove(key)),
        Do::DeleteRange(from, to) => {
            model.retain(|key, _| key < from || to.as_ref().is_some_and(|to| key >= to))
        }
        Do::Add(key, amount) => {
            let sum = number(model.get(key).map(Vec::as_slice)).wrapping_add(*amount);
            model.insert(key.clone(), sum.to_be_bytes().to_vec());
        }
        Do::Get(key) => return postcard::to_stdvec(&model.get(key)).unwrap(),
        Do::Scan(from, to) => {
            let cells =
                model.iter().filter(|(key, _)| *key >= from && to.as_ref().is_none_or(|to| *key < to));
            return postcard::to_stdvec(&cells.collect::<Vec<_>>()).unwrap();
        }
        Do::Fail => {}
    }
    Vec::new()
}

fn number(value: Option<&[u8]>) -> u64 {
    value.and_then(|value| value.try_into().ok()).map_or(0, u64::from_be_bytes)
}

/// A state machine that executes commands of [`Do`] steps.
#[derive(Debug, Default)]
pub(crate) struct Kv {
    /// Number of cells at the last reload.
    pub(crate) loaded: usize,
    /// Number of calls of `committed`.
    pub(crate) commits: usize,
    /// The last replies.
    pub(crate) replies: Vec<Vec<u8>>,
}

impl Machine for Kv {
    fn apply(&mut self, txn: &mut Txn<'_>, command: &Bytes, _: bool) -> Result<Replies, Fatal> {
        let steps: Vec<Do> = postcard::from_bytes(command).map_err(|error| Fatal(error.to_string()))?;
        self.replies.clear();
        for step in steps {
            let mut reply = Vec::new();
            match step {
                Do::Put(key, value) => txn.put(key.as_slice(), value),
                Do::Delete(key) => txn.delete(key.as_slice()),
                Do::Discard(key) => txn.discard(key.as_slice()),
                Do::DeleteRange(from, to) => txn.delete_range(&from, to.as_deref())?,
                Do::Add(key, amount) => {
                    let sum = number(txn.get(&key)?.as_deref()).wrapping_add(amount);
                    txn.put(key.as_slice(), sum.to_be_bytes().to_vec());
                }
                Do::Get(key) => {
                    reply = postcard::to_stdvec(&txn.get(&key)?.map(|value| value.to_vec())).unwrap()
                }
                Do::Scan(from, to) => {
                    let mut cells = Vec::new();
                    for cell in txn.scan(&from, to.as_deref()) {
                        let (key, value) = cell?;
                        cells.push((key.to_vec(), value.to_vec()));
                    }
                    reply = postcard::to_stdvec(&cells).unwrap();
                }
                Do::Fail => return Err(Fatal("told to fail".to_owned())),
            }
            self.replies.push(reply);
        }
        Ok(Replies(self.replies.iter().cloned().map(Bytes::from).collect()))
    }

    fn reload(&mut self, view: &View) -> Result<(), Fatal> {
        self.loaded = 0;
        for cell in view.scan(&[], None) {
            cell?;
            self.loaded += 1;
        }
        Ok(())
    }

    fn committed(&mut self) {
        self.commits += 1;
    }
}

pub(crate) fn small(options: Options) -> Options {
    Options {
        block_cache_bytes: 8 << 20,
        memtable_bytes: 4 << 20,
        log_memtable_bytes: 4 << 20,
        log_tail_bytes: 0,
        queue_bytes: 4 << 20,
        ..options
    }
}

pub(crate) fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(LeaderIdOf::<TypeConfig>::new(term, 1), index)
}

pub(crate) fn vote(term: u64, node: u64) -> Vote {
    Vote::from_leader_id(LeaderIdOf::<TypeConfig>::new(term, node), false)
}

pub(crate) fn entry(term: u64, index: u64, command: Command) -> Entry {
    Entry { log_id: log_id(term, index), payload: EntryPayload::Normal(command) }
}

pub(crate) fn put(term: u64, index: u64, key: &str, value: &str) -> Entry {
    entry(term, index, command(&[Do::Put(key.into(), value.into())]))
}

/// Appends entries and waits for the sync.
pub(crate) async fn append(log: &mut RaftLog, entries: Vec<Entry>) -> std::io::Result<()> {
    append_later(log, entries).await?.await.unwrap()
}

/// Appends entries. The returned receiver completes with the sync.
pub(crate) async fn append_later(
    log: &mut RaftLog,
    entries: Vec<Entry>,
) -> std::io::Result<tokio::sync::oneshot::Receiver<std::io::Result<()>>> {
    use openraft::type_config::TypeConfigExt;
    let (sender, receiver) = TypeConfig::oneshot();
    log.append(entries, IOFlushed::signal(sender)).await?;
    Ok(receiver)
}

pub(crate) async fn apply<S: RaftStateMachine<TypeConfig>>(
    machine: &mut S,
    entries: Vec<Entry>,
) -> std::io::Result<()> {
    machine.apply(stream::iter(entries.into_iter().map(|entry| Ok((entry, None))))).await
}

/// Applies the entries `from..=to` of the log.
pub(crate) async fn apply_from_log<S: RaftStateMachine<TypeConfig>>(
    machine: &mut S,
    log: &mut RaftLog,
    from: u64,
    to: u64,
) -> std::io::Result<()> {
    let entries = log.entries_stream(from..=to).await.map(|entry| entry.map(|entry| (entry, None)));
    machine.apply(Box::pin(entries)).await
}

/// Returns a snapshot of a group's state, to be read.
pub(crate) async fn source<M: Machine>(machine: &mut StateMachine<M>) -> SnapshotSource {
    match machine.get_current_snapshot().await.unwrap().unwrap().snapshot {
        SnapshotData::Source(source) => source,
        SnapshotData::Staged(_) => panic!("not a source"),
    }
}

/// Sends a whole snapshot to another store.
pub(crate) async fn transfer(from: &SnapshotSource, to: &Store, group: u64) -> SnapshotSink {
    let mut sink = to.receive_snapshot(group, from.contents().clone());
    while !sink.is_complete() {
        sink.push(from.chunk(sink.position()).await.unwrap()).await.unwrap();
    }
    sink
}

/// Returns the indexes of the entries in a log.
pub(crate) async fn indexes(log: &mut RaftLog) -> Vec<u64> {
    log.try_get_log_entries(..).await.unwrap().iter().map(|entry| entry.log_id.index).collect()
}

pub(crate) fn cells(reader: &Reader) -> Model {
    view_cells(&reader.view().unwrap())
}

pub(crate) fn view_cells(view: &View) -> Model {
    view.scan(&[], None)
        .map(|cell| cell.map(|(key, value)| (key.to_vec(), value.to_vec())).unwrap())
        .collect()
}

/// Returns a guard to hold from before a child is started until it runs its own program.
///
/// Until then the child has a copy of every descriptor of this process, and with them the locks (flock(2)) of
/// the stores of all tests. A test that has just closed its store would find the directory still locked.
pub(crate) fn starting_child() -> MutexGuard<'static, ()> {
    static STARTING: Mutex<()> = Mutex::new(());
    STARTING.lock()
}

/// Opens a store, once no child holds a lock that this process has given up.
pub(crate) fn try_open(options: Options) -> Result<Store, StoreError> {
    drop(starting_child());
    Store::open(options)
}

/// Sets a store aside, once no child holds a lock that this process has given up.
pub(crate) fn set_aside(dir: &Path, why: &str) -> Result<PathBuf, StoreError> {
    drop(starting_child());
    raft_store::set_aside(dir, why)
}

pub(crate) fn open(dir: &Path) -> Store {
    try_open(small(Options::at(dir))).unwrap()
}

/// Copies a directory with everything in it.
pub(crate) fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for file in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let to = to.join(file.file_name());
        if file.file_type().unwrap().is_dir() {
            copy_dir(&file.path(), &to);
        } else {
            fs::copy(file.path(), to).unwrap();
        }
    }
}
