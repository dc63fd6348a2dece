//! The Raft logs of all groups: one WAL with its index, a database for what outlives the WAL, and one writer.
//!
//! Nothing here knows the applied state (`state/`).

mod batch;
mod changes;
mod checkpoint;
mod counters;
pub(crate) mod deferred;
pub(crate) mod engine;
pub(crate) mod group;
mod index;
pub(crate) mod op;
pub(crate) mod read;
pub(crate) mod recovery;
pub(crate) mod replay;
mod shrink;
mod sizes;
mod tail;
#[cfg(test)]
mod tests;
pub(crate) mod wal;
pub(crate) mod writer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;

use parking_lot::RwLock;
use rocksdb::{DB, WriteBatch};

use crate::{
    codec::keys::{LogKey, TOMBSTONE_DONE},
    disk::lock::Lock,
    error::StoreError,
    health::Health,
    log::{
        engine::LogEngine,
        group::{LogGroup, RecoveredLog},
        index::Stored,
        op::{Change, Completion, Op},
        recovery::Recovered,
        tail::TailBudget,
        writer::Writer,
    },
    options::Options,
    stats::Stats,
    types::LogId,
};

/// The logs of all groups. Dropping them closes the writer.
pub(crate) struct Logs {
    pub(crate) db: Arc<DB>,
    pub(crate) stored: Arc<Stored>,
    pub(crate) writer: Arc<Writer>,
    pub(crate) durable_seq_at_open: u64,
    groups: RwLock<BTreeMap<u64, Arc<LogGroup>>>,
    budget: Arc<TailBudget>,
    health: Arc<Health>,
    /// The directory stays locked as long as its log is open.
    _lock: Option<Arc<Lock>>,
}

impl Logs {
    /// Starts writing. The data of the recovered drops must be deleted before.
    pub(crate) fn start(
        mut engine: LogEngine,
        recovered: Recovered,
        options: &Options,
        health: Arc<Health>,
        lock: Option<Arc<Lock>>,
    ) -> Result<Logs, StoreError> {
        for id in recovered.pending_drops {
            let mut done = WriteBatch::default();
            done.put(LogKey::Tombstone(id).encode(), TOMBSTONE_DONE);
            engine.write(done, false)?;
        }
        // Each opening raises the sequence number above all that were reported before.
        engine.write(WriteBatch::default(), true)?;
        let (db, durable_seq_at_open) = (engine.db().clone(), engine.last_seq());
        let stored = engine.stored().clone();
        let writer = Writer::start(engine, options, health.clone())?;
        let budget = Arc::new(TailBudget::new(options.log_tail_bytes));
        let make = |(id, log)| (id, Arc::new(LogGroup::new(id, log, budget.clone())));
        let groups = RwLock::new(recovered.groups.into_iter().map(make).collect());
        Ok(Logs { db, stored, writer, durable_seq_at_open, groups, budget, health, _lock: lock })
    }

    /// Returns the log of a group; an empty one if there is none.
    pub(crate) fn open(&self, id: u64) -> Arc<LogGroup> {
        if let Some(group) = self.get(id) {
            return group;
        }
        let mut groups = self.groups.write();
        let make = || Arc::new(LogGroup::new(id, RecoveredLog::default(), self.budget.clone()));
        let group = groups.entry(id).or_insert_with(make).clone();
        if self.budget.is_exceeded() {
            groups.values().for_each(|group| group.state().tail.evict());
        }
        group
    }

    pub(crate) fn get(&self, id: u64) -> Option<Arc<LogGroup>> {
        self.groups.read().get(&id).cloned()
    }

    pub(crate) fn all(&self) -> Vec<Arc<LogGroup>> {
        self.groups.read().values().cloned().collect()
    }

    /// Returns the groups that have more than the vote and the floor of a dropped replica.
    pub(crate) fn live_groups(&self) -> Vec<u64> {
        self.groups.read().values().filter(|group| group.is_alive()).map(|group| group.id).collect()
    }

    /// Returns true if the log has no trace of a group, not even of a dropped replica.
    pub(crate) fn has_no_log(&self, group: u64) -> bool {
        self.get(group).is_none_or(|log| log.is_untouched())
    }

    /// Returns true if a non-empty replica of a group was dropped here.
    pub(crate) fn was_dropped(&self, group: u64) -> bool {
        self.get(group).is_some_and(|log| log.floor().is_some())
    }

    /// Removes a log except for its vote and its floor: the last log id, or `applied` if that is further. Old
    /// handles are rejected from now on. Returns once this is durable. The caller prevents others from
    /// opening the group meanwhile, deletes its data, and then passes the result to [`Logs::finish_drop`].
    pub(crate) fn drop_group(&self, id: u64, applied: Option<LogId>) -> Result<Arc<LogGroup>, StoreError> {
        let group = self.open(id);
        let (sender, receiver) = sync_channel(1);
        let floor = group.drop_replica(&self.writer, applied, Completion::Thread(sender))?;
        self.writer.step_inline();
        receiver.recv().unwrap_or(Err(StoreError::Closed))?;
        let successor = Arc::new(group.successor(floor, self.budget.clone()));
        self.groups.write().insert(id, successor.clone());
        Ok(successor)
    }

    /// Records that nothing is left of a dropped replica but its vote and its floor.
    pub(crate) fn finish_drop(&self, successor: Arc<LogGroup>) -> Result<(), StoreError> {
        self.writer.push([Op { group: Some(successor), change: Change::Dropped, done: Completion::Lazy }])
    }

    /// Returns the error of a read. If that met a corruption, records it and keeps compactions away from it.
    pub(crate) fn read_error(&self, error: StoreError) -> StoreError {
        if self.health.report_log_error(&error)
            && let Err(error) = self.db.set_options(&[("disable_auto_compactions", "true")])
        {
            tracing::error!(%error, "stop compactions");
        }
        error
    }

    /// See [`crate::Store::meta`].
    pub(crate) fn meta(&self, name: &str) -> Result<Option<Vec<u8>>, StoreError> {
        self.stored.named(&record_name(name)).map_err(|error| self.read_error(error))
    }

    /// See [`crate::Store::set_meta`].
    pub(crate) fn set_meta(&self, name: &str, value: &[u8]) -> Result<(), StoreError> {
        self.write_durably(Change::Meta { name: record_name(name), value: value.to_vec() })
    }

    /// Makes all earlier changes durable. Blocks.
    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        self.write_durably(Change::Sync)
    }

    /// Writes a change that belongs to no group. Blocks until it is durable.
    fn write_durably(&self, change: Change) -> Result<(), StoreError> {
        let (sender, receiver) = sync_channel(1);
        self.writer.push([Op { group: None, change, done: Completion::Thread(sender) }])?;
        self.writer.step_inline();
        receiver.recv().unwrap_or(Err(StoreError::Closed))
    }

    /// See [`crate::Store::log_bytes_total`].
    pub(crate) fn bytes_total(&self) -> u64 {
        self.writer.counters.log_bytes()
    }

    /// Returns the size of all entries that are not purged, in bytes.
    fn held_bytes(&self) -> u64 {
        self.groups.read().values().map(|group| group.size().bytes).sum()
    }

    /// Returns the size of RocksDB's tables, in bytes.
    fn file_bytes(&self) -> u64 {
        self.property("rocksdb.total-sst-files-size")
    }

    fn property(&self, name: &str) -> u64 {
        self.db.property_int_value(name).ok().flatten().unwrap_or(0)
    }

    /// Sets the counters of the log.
    pub(crate) fn fill(&self, stats: &mut Stats) {
        stats.log_memtable_bytes = self.property("rocksdb.cur-size-all-mem-tables");
        stats.log_file_bytes = self.file_bytes();
        stats.log_tail_bytes = self.budget.used_bytes() as u64;
        stats.log_held_bytes = self.held_bytes();
        self.writer.counters.fill(stats);
    }
}

impl Drop for Logs {
    fn drop(&mut self) {
        self.writer.close();
    }
}

/// Returns the key of a program's record, prefixed to keep it apart from the store's own.
pub(crate) fn record_name(name: &str) -> String {
    format!("program.{name}")
}
