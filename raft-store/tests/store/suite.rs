//! openraft's own suite for storage, on disk and in memory.
//!
//! The suite purges entries that were never applied. This crate refuses that, because it would lose them in
//! production. The log here therefore has a state machine of its own, which applies them before the purge.
//! The suite gets that of another group, because it also needs a state that lags behind the purge.

use std::io;

use openraft::EntryPayload;
use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use raft_store::types::{Entry, LogId, TypeConfig, Vote};
use raft_store::{Options, RaftLog, StateMachine, Store};
use tempfile::TempDir;

use crate::common::{Kv, apply, small, try_open};

type SuiteMachine = StateMachine<Kv>;
type StorageError = openraft::StorageError<TypeConfig>;

struct SuiteLog(RaftLog, SuiteMachine);

impl RaftLogStorage<TypeConfig> for SuiteLog {
    type LogReader = RaftLog;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        self.0.get_log_state().await
    }

    async fn get_log_reader(&mut self) -> RaftLog {
        self.0.get_log_reader().await
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.0.save_vote(vote).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.0.save_committed(committed).await
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        self.0.read_committed().await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.0.append(entries, callback).await
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        self.0.truncate_after(last_log_id).await
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        let machine = &mut self.1;
        let applied = machine.applied_state().await?.0;
        if applied.is_none_or(|applied| applied.index < log_id.index) {
            assert!(self.0.purge(log_id).await.is_err(), "purged what was not applied");
            apply(machine, vec![Entry { log_id, payload: EntryPayload::Blank }]).await?;
        }
        self.0.purge(log_id).await
    }
}

struct Builder {
    on_disk: bool,
}

impl StoreBuilder<TypeConfig, SuiteLog, SuiteMachine, (Store, Option<TempDir>)> for Builder {
    async fn build(&self) -> Result<((Store, Option<TempDir>), SuiteLog, SuiteMachine), StorageError> {
        let dir = self.on_disk.then(|| TempDir::new().unwrap());
        let options = dir.as_ref().map_or_else(Options::in_memory, |dir| Options::at(dir.path()));
        let store = try_open(small(options)).unwrap();
        let log = SuiteLog(store.log(7), store.machine(7, Kv::default()).unwrap());
        let machine = store.machine(8, Kv::default()).unwrap();
        Ok(((store, dir), log, machine))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn on_disk() {
    Suite::test_all(Builder { on_disk: true }).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_memory() {
    Suite::test_all(Builder { on_disk: false }).await.unwrap();
}
