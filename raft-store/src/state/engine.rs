//! The data instance: the applied state of all groups, without a WAL, in one column family.
//!
//! A group's cells live in a *space*: a number, local to this node, that names a contiguous range of keys. A
//! group gets a new space with every snapshot that it installs, and shares its own with the groups forked
//! from it (`fork.rs`). The group's record `{space, applied, membership}` is written in the same batch as the
//! cells. RocksDB flushes whole batches in the order in which they were written. After a crash the disk
//! therefore holds exactly the state at some earlier applied log id, and openraft applies the log again from
//! there.
//!
//! Invariants:
//! - Every batch that changes a group's record is written under the group's `commit` lock. Under it, the
//!   record in memory equals the record in RocksDB.
//! - A log id counts as durable only if a flush began after its batch was written. The log is purged at most
//!   up to there.
//! - **Spaces and readers.** A reader takes the group's [`Space`] and reads in it. An install fills a fresh
//!   space that nothing refers to, switches the record in one batch, and then shows the new space to readers.
//!   A reader that took the old space before reads the old state to its end: nothing is written there any
//!   more, and its files are deleted only when the last holder has dropped the `Space` *and* the switch is
//!   flushed. (Deleting files ignores RocksDB snapshots, so a snapshot alone would not keep them.) A reader
//!   therefore sees the state before or after the switch, never a mix and never a false absence.
//! - A new space is empty: its number is above all that were on disk when the store was opened, and above all
//!   that were given out since.
//! - Groups that share a space hold the same [`Space`]. Marking it for deletion while another group still
//!   holds it is safe: it is deleted when the last one drops it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use rocksdb::statistics::Ticker;
use rocksdb::{DB, ErrorKind, IngestExternalFileOptions, LiveFile, ReadOptions, ReadTier, WriteBatch};
use tokio::sync::Semaphore;

use crate::{
    codec::keys::{DataKey, space_file_end},
    disk::lock::Lock,
    error::StoreError,
    gate::{Gate, Stage},
    health::Health,
    state::{
        blobs::{known::Blobs, relocation::Room},
        gaps::Gaps,
        garbage::{Files, Garbage},
        group::{DataGroup, PendingFork, Retired, Space},
        record::{Applied, encode_record, read_records, read_spaces},
        write_count::WriteCount,
    },
    stats::Stats,
    types::{LogId, SnapshotMeta},
};

/// The most threads of a store that have joined the fetches of others. A disk seldom serves more reads at
/// once.
pub(super) const MAX_JOINED_FETCHERS: usize = 64;

/// How files for ingestion are written.
pub(crate) struct Staging {
    pub(crate) dir: PathBuf,
    /// The options of the data instance, which also count its reads.
    pub(crate) options: Arc<rocksdb::Options>,
    pub(crate) in_memory: bool,
    /// The size at which a file is closed and the next one begun.
    pub(crate) file_bytes: u64,
}

/// The data instance.
pub(crate) struct Data {
    pub(crate) db: DB,
    /// The default options, which the binding would otherwise build for each lookup.
    lookup: ReadOptions,
    /// Those of a lookup that reads no file.
    cached_lookup: ReadOptions,
    /// The permits of the threads that join a fetch (`prefetch.rs`).
    pub(super) fetchers: Arc<Semaphore>,
    pub(super) gaps: Gaps,
    pub(super) staging: Staging,
    groups: RwLock<BTreeMap<u64, Arc<DataGroup>>>,
    next_space: AtomicU64,
    retired: Retired,
    flushing: Mutex<()>,
    /// Held while the files are read a second time (`on_disk.rs`).
    pub(super) on_disk_turn: Mutex<()>,
    /// Held while an install creates forks: a parent that forks one of them finds it complete or not at all.
    pub(super) fork_lock: Mutex<()>,
    pub(super) gate: Option<Gate>,
    /// The number of applied bytes up to which no stall is near (`pressure.rs`).
    pub(super) unchecked_bytes: AtomicU64,
    pub(super) health: Arc<Health>,
    pub(super) garbage: Garbage,
    /// Whether a view was open at the last [`Data::free_what_views_kept`].
    had_views: AtomicBool,
    pub(super) write_count: WriteCount,
    pub(super) blobs: Blobs,
    counters: Counters,
    /// Readers may outlive the store; the directory stays locked as long as they exist.
    _lock: Option<Arc<Lock>>,
}

#[derive(Default)]
struct Counters {
    applies: AtomicU64,
    apply_bytes: AtomicU64,
    flushes: AtomicU64,
    installs: AtomicU64,
    forks: AtomicU64,
}

impl Data {
    /// Reads all records, and deletes the spaces that no record names: an unfinished install or deletion has
    /// left them.
    pub(crate) fn open(
        db: DB,
        staging: Staging,
        health: Arc<Health>,
        lock: Option<Arc<Lock>>,
        gate: Option<Gate>,
    ) -> Result<Data, StoreError> {
        let records = read_records(&db)?;
        let on_disk = read_spaces(&db)?;
        let named: BTreeSet<u64> = records.values().map(|(space, _)| *space).collect();
        let largest = on_disk.iter().chain(&named).max().copied();
        let retired = Retired::default();
        let mut spaces = BTreeMap::<u64, Arc<Space>>::new();
        let groups = records.into_iter().map(|(id, (space, applied))| {
            let make = || Arc::new(Space::new(space, retired.clone()));
            let space = spaces.entry(space).or_insert_with(make).clone();
            // The position of the search did not survive.
            space.set_orphan_scan(Some(Vec::new()));
            (id, Arc::new(DataGroup::new(id, space, applied, true)))
        });
        let mut cached_lookup = ReadOptions::default();
        cached_lookup.set_read_tier(ReadTier::BlockCache);
        let data = Data {
            db,
            lookup: ReadOptions::default(),
            cached_lookup,
            fetchers: Arc::new(Semaphore::new(MAX_JOINED_FETCHERS)),
            gaps: Gaps::default(),
            staging,
            groups: RwLock::new(groups.collect()),
            next_space: AtomicU64::new(largest.map_or(0, |largest| largest + 1)),
            retired,
            flushing: Mutex::new(()),
            on_disk_turn: Mutex::new(()),
            fork_lock: Mutex::new(()),
            gate,
            unchecked_bytes: AtomicU64::new(0),
            health,
            garbage: Garbage::default(),
            had_views: AtomicBool::new(false),
            write_count: WriteCount::default(),
            blobs: Blobs::default(),
            counters: Counters::default(),
            _lock: lock,
        };
        if data.has_blob_files()? {
            data.use_blob_files()?;
            // The last process may have deleted spaces between these, and ended before their compaction.
            data.garbage.note_deletion(&DataKey::Cell(0, &[]).encode());
            on_disk.iter().for_each(|space| data.garbage.note_deletion(&DataKey::space_end(*space)));
        }
        let orphans: Vec<u64> = on_disk.difference(&named).copied().collect();
        if !orphans.is_empty() {
            data.retired.lock().extend(orphans);
            data.sweep()?;
        }
        Ok(data)
    }

    pub(crate) fn new_space(&self) -> Space {
        Space::new(self.next_space.fetch_add(1, Ordering::Relaxed), self.retired.clone())
    }

    /// Returns the state of a group, if there is one.
    pub(crate) fn find(&self, id: u64) -> Option<Arc<DataGroup>> {
        self.groups.read().get(&id).cloned()
    }

    /// Returns the state of a group; an empty one if there is none.
    pub(crate) fn group(&self, id: u64) -> Arc<DataGroup> {
        if let Some(group) = self.find(id) {
            return group;
        }
        let mut groups = self.groups.write();
        let make = || Arc::new(DataGroup::new(id, Arc::new(self.new_space()), Applied::default(), false));
        groups.entry(id).or_insert_with(make).clone()
    }

    /// See [`crate::Store::durable_index`].
    pub(crate) fn durable_index(&self, id: u64) -> u64 {
        self.groups.read().get(&id).map_or(0, |group| group.durable_end().saturating_sub(1))
    }

    /// Returns the last log id that a group has applied or installed; `None` if the group is not here.
    pub(crate) fn last_applied(&self, id: u64) -> Option<LogId> {
        self.groups.read().get(&id)?.last_applied()
    }

    /// Returns the groups that have applied or installed anything.
    pub(crate) fn live_groups(&self) -> Vec<u64> {
        self.groups.read().values().filter(|group| group.has_record()).map(|group| group.id).collect()
    }

    pub(crate) fn all(&self) -> Vec<Arc<DataGroup>> {
        self.groups.read().values().cloned().collect()
    }

    /// Returns the groups that hold a space, ordered by number.
    pub(crate) fn holders(&self, space: u64) -> Vec<Arc<DataGroup>> {
        let holds = |group: &&Arc<DataGroup>| group.space().is_ok_and(|held| held.id == space);
        self.groups.read().values().filter(holds).cloned().collect()
    }

    pub(super) fn applied_bytes(&self) -> u64 {
        self.counters.apply_bytes.load(Ordering::Relaxed)
    }

    /// Writes one batch. The caller holds the group's `commit`.
    pub(crate) fn write(&self, batch: WriteBatch) -> Result<(), StoreError> {
        self.health.check()?;
        self.counters.applies.fetch_add(1, Ordering::Relaxed);
        self.counters.apply_bytes.fetch_add(batch.size_in_bytes() as u64, Ordering::Relaxed);
        self.poison_on_error("write the data", self.db.write_without_wal(batch))
    }

    /// Writes a batch with the records of the group and of the forks created with it, which begin in the same
    /// `space`, and makes their new state visible. The caller holds the group's `commit`.
    pub(super) fn commit(
        &self,
        group: &DataGroup,
        space: &Arc<Space>,
        applied: Applied,
        mut batch: WriteBatch,
        pending_forks: Vec<PendingFork>,
    ) -> Result<(), StoreError> {
        batch.put(DataKey::Record(group.id).encode(), encode_record(space.id, &applied));
        pending_forks.iter().for_each(|pending_fork| pending_fork.record(space, &mut batch));
        group.withdraw_memo();
        self.write(batch)?;
        pending_forks.iter().for_each(|pending_fork| pending_fork.publish(space));
        self.counters.forks.fetch_add(pending_forks.len() as u64, Ordering::Relaxed);
        // A caller that sees the parent past the fork may open the child.
        drop(pending_forks);
        group.publish(applied, space.clone());
        Ok(())
    }

    /// Makes everything applied so far durable. Blocks.
    pub(crate) fn flush(&self) -> Result<(), StoreError> {
        let _one = self.flushing.lock();
        self.health.check()?;
        // Collected before the flush begins: each became visible after its batch was in the memtable.
        let marks: Vec<_> = self
            .all()
            .into_iter()
            .filter_map(|group| group.last_applied().map(|last| (group, last.index)))
            .filter(|(group, index)| *index >= group.durable_end())
            .collect();
        self.counters.flushes.fetch_add(1, Ordering::Relaxed);
        self.poison_on_error("flush the data", self.db.flush())?;
        self.gaps.clear();
        marks.iter().for_each(|(group, index)| group.mark_durable(*index));
        self.sweep()
    }

    /// Waits until the group's state up to `index` survives a crash. Fails if `index` is not applied yet.
    pub(crate) async fn make_durable(self: &Arc<Self>, id: u64, index: u64) -> Result<(), StoreError> {
        let group = self.group(id);
        if index < group.durable_end() {
            return Ok(());
        }
        if group.last_applied().is_none_or(|last| last.index < index) {
            return Err(StoreError::PurgeAhead { group: id, index });
        }
        self.pass_flush().await;
        let data = self.clone();
        blocking("flush the data", move || {
            // Another flush may have covered it meanwhile.
            if index < group.durable_end() { Ok(()) } else { data.flush() }
        })
        .await
    }

    /// Waits while a simulation holds the group's work at this stage.
    pub(crate) async fn pass(&self, stage: Stage, group: u64) {
        if let Some(gate) = &self.gate {
            gate.pass(stage, group).await;
        }
    }

    pub(crate) async fn pass_flush(&self) {
        if let Some(gate) = &self.gate {
            gate.pass_all(Stage::Flush).await;
        }
    }

    /// Ingests the files into `space`, makes it the state of the group and of the forks created with it, and
    /// flushes. Blocks.
    pub(crate) fn install(
        &self,
        group: &DataGroup,
        files: Vec<PathBuf>,
        space: Arc<Space>,
        meta: &SnapshotMeta,
        pending_forks: impl FnOnce() -> Vec<PendingFork>,
    ) -> Result<(), StoreError> {
        self.health.check()?;
        self.ingest(files)?;
        let old = {
            let _forking = self.fork_lock.lock();
            let pending_forks = pending_forks();
            let _commit = group.commit.lock();
            let old = group.space()?;
            space.set_delete_on_drop(false);
            self.commit(group, &space, Applied::of(meta), WriteBatch::default(), pending_forks)?;
            old
        };
        self.flush()?;
        old.set_delete_on_drop(true);
        old.set_orphan_scan(Some(Vec::new()));
        drop(old);
        self.counters.installs.fetch_add(1, Ordering::Relaxed);
        self.sweep()
    }

    /// Moves files with fresh keys into the instance. Durable on return.
    pub(crate) fn ingest(&self, files: Vec<PathBuf>) -> Result<(), StoreError> {
        if files.is_empty() {
            return Ok(());
        }
        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(true);
        let result = self.db.ingest_external_file_opts(&options, files);
        self.poison_on_error("ingest a snapshot", result)
    }

    /// Deletes a group's state. Durable on return. Existing handles get errors from then on. Blocks.
    pub(crate) fn drop_group(&self, id: u64) -> Result<(), StoreError> {
        self.health.check()?;
        let Some(group) = self.groups.write().remove(&id) else { return Ok(()) };
        let space = {
            let _commit = group.commit.lock();
            let mut batch = WriteBatch::default();
            batch.delete(DataKey::Record(id).encode());
            self.write(batch)?;
            group.take_space()
        };
        // Deleted files are gone at once, but the batch is not durable yet: flush it first.
        self.flush()?;
        if let Some(space) = space {
            space.set_delete_on_drop(true);
            space.set_orphan_scan(Some(Vec::new()));
        }
        self.sweep()
    }

    /// Reads one cell.
    pub(super) fn get(&self, space: u64, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let key = DataKey::Cell(space, key).encode();
        let value =
            self.db.get_pinned_opt(&key, &self.lookup).map_err(|error| self.read_error_at(error, &key))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    /// Works as [`Data::get`]; `None` if that takes a read from a file.
    pub(super) fn get_cached(&self, space: u64, key: &[u8]) -> Result<Option<Option<Bytes>>, StoreError> {
        self.get_cached_with(space, key, &self.cached_lookup)
    }

    pub(super) fn get_cached_with(
        &self,
        space: u64,
        key: &[u8],
        options: &ReadOptions,
    ) -> Result<Option<Option<Bytes>>, StoreError> {
        match self.db.get_pinned_opt(DataKey::Cell(space, key).encode(), options) {
            Ok(value) => Ok(Some(value.map(|value| Bytes::copy_from_slice(&value)))),
            Err(error) if error.kind() == ErrorKind::Incomplete => Ok(None),
            Err(error) => Err(self.read_error(error)),
        }
    }

    /// Converts the error of a failed read. The first corruption stops all compactions: one that meets it
    /// would fail, and so would every later write.
    pub(crate) fn read_error(&self, error: rocksdb::Error) -> StoreError {
        self.read_error_at(error, &[])
    }

    /// Works as [`Data::read_error`], for a read of `key` or of the cell after it.
    pub(crate) fn read_error_at(&self, error: rocksdb::Error, key: &[u8]) -> StoreError {
        let mut error = StoreError::data_engine("read the data")(error);
        // The search reads many files, and only the first finding is kept.
        if let StoreError::StateCorrupted(corruption) = &mut error
            && !self.health.has_bad_state()
        {
            self.name_blob_file(corruption, key);
        }
        self.check_corruption(error)
    }

    pub(super) fn check_corruption(&self, error: StoreError) -> StoreError {
        if let StoreError::StateCorrupted(corruption) = &error
            && self.health.report_corruption(corruption)
            && let Err(error) = self.db.set_options(&[("disable_auto_compactions", "true")])
        {
            tracing::error!(%error, "stop compactions");
        }
        error
    }

    /// Stops all writes after a failed one. The error is a corruption if a compaction has met one.
    fn poison_on_error<T>(
        &self,
        verb: &'static str,
        result: Result<T, rocksdb::Error>,
    ) -> Result<T, StoreError> {
        self.health.poison_on_error(
            result.map_err(|error| self.check_corruption(StoreError::data_engine(verb)(error))),
        )
    }

    /// See [`crate::Store::reclaim`]. Every call takes all three steps: writes go on, so an earlier step may
    /// always find work, while only the last one frees a blob file that is partly live.
    pub(crate) fn reclaim(&self, is_low: bool, room: impl FnOnce() -> Room) -> Result<bool, StoreError> {
        self.free_what_views_kept()?;
        self.flush()?;
        let deleting = self.most_deleting()?.filter(|_| !self.health.has_bad_state());
        if let Some(file) = &deleting {
            self.db.compact_range(file.start_key.as_ref(), file.end_key.as_ref());
        }
        let has_looked = self.find_overwritten_blobs(is_low)?;
        Ok(self.relocate_blobs(room())? || has_looked || deleting.is_some())
    }

    /// See [`crate::Store::collect_garbage`].
    pub(crate) fn collect_garbage(&self, room: Room) -> Result<bool, StoreError> {
        let is_whole = || !self.health.has_bad_state();
        self.health.check()?;
        if !is_whole() {
            return Ok(false);
        }
        self.free_what_views_kept()?;
        let files = Files { db: &self.db, blobs: &*self.blob_sizes()? };
        let due =
            self.garbage.next_due(files, self.staging.file_bytes).map_err(|error| self.read_error(error))?;
        let is_due = is_whole() && (due.compaction.is_some() || !due.covers.is_empty());
        if is_due {
            due.covers.iter().try_for_each(|from| self.cover(from))?;
            if due.needs_flush || due.compaction.is_some() || self.gaps.is_full() {
                self.flush()?;
            }
            due.compaction.into_iter().for_each(|range| self.garbage.compact(&self.db, range));
        }
        let has_looked = self.find_overwritten_blobs(false)?;
        Ok(self.relocate_blobs(room)? || has_looked || is_due)
    }

    /// Has RocksDB compact the dead cells that a compaction had to keep for views which have ended since.
    ///
    /// RocksDB does that when a view ends, except in the file with the newest write. For example, a full
    /// leader sends a snapshot while all cells are deleted. It then refuses new keys, so no write follows,
    /// and its disk would stay full. The deletion of a key that is never stored is such a write.
    fn free_what_views_kept(&self) -> Result<(), StoreError> {
        let has = |name: &str| self.db.property_int_value(name).ok().flatten().is_some_and(|count| count > 0);
        let has_views = has("rocksdb.num-snapshots");
        if !self.had_views.swap(has_views, Ordering::Relaxed) || has_views || self.health.has_bad_state() {
            return Ok(());
        }
        if !has("rocksdb.num-entries-active-mem-table") {
            let mut batch = WriteBatch::default();
            batch.delete(DataKey::Meta("").encode());
            self.write(batch)?;
        }
        drop(self.db.snapshot());
        Ok(())
    }

    /// Returns the file with the most deletions that have something below them.
    fn most_deleting(&self) -> Result<Option<LiveFile>, StoreError> {
        let files = self.db.live_files().map_err(StoreError::data_engine("list its files"))?;
        let lowest = files.iter().map(|file| file.level).max().unwrap_or(0);
        let is_above = |file: &LiveFile| file.num_deletions > 0 && (file.level < lowest || file.level == 0);
        Ok(files.into_iter().filter(is_above).max_by_key(|file| file.num_deletions))
    }

    /// Sets the counters of the data instance.
    pub(crate) fn fill(&self, stats: &mut Stats) {
        let total = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let read = |name: &str| self.db.property_int_value(name).ok().flatten().unwrap_or(0);
        let count = |ticker| self.staging.options.get_ticker_count(ticker);
        stats.applies_total = total(&self.counters.applies);
        stats.apply_bytes_total = total(&self.counters.apply_bytes);
        stats.flushes_total = total(&self.counters.flushes);
        stats.installs_total = total(&self.counters.installs);
        stats.forks_total = total(&self.counters.forks);
        stats.memtable_hits_total = count(Ticker::MemtableHit);
        stats.memtable_misses_total = count(Ticker::MemtableMiss);
        stats.block_cache_hits_total = count(Ticker::BlockCacheHit);
        stats.block_cache_misses_total = count(Ticker::BlockCacheMiss);
        stats.data_memtable_bytes = read("rocksdb.cur-size-all-mem-tables");
        stats.data_file_bytes = read("rocksdb.total-sst-files-size") + read("rocksdb.total-blob-file-size");
        stats.data_l0_files = read("rocksdb.num-files-at-level0");
    }

    /// Deletes the marked spaces that no group or reader holds any more. If a crash or a failure prevents
    /// that, the next open deletes them.
    fn sweep(&self) -> Result<(), StoreError> {
        let spaces = std::mem::take(&mut *self.retired.lock());
        // Checked after taking the list: if a flush has failed, the last holder may have dropped a space that
        // records on disk still name. The store was poisoned before that.
        self.health.check()?;
        for space in spaces {
            let from = DataKey::Cell(space, &[]).encode();
            let to = space_file_end(space);
            // RocksDB learns that a blob is dead only when a compaction drops its key.
            if !self.has_blobs_within(&from, &to)? {
                self.poison_on_error("delete old files", self.db.delete_file_in_range(&from, &to))?;
            }
            let mut batch = WriteBatch::default();
            batch.delete_range(&from, &DataKey::space_end(space));
            self.write(batch)?;
            self.garbage.note_deleted_space(from);
        }
        Ok(())
    }
}

/// Runs blocking work on a thread where it does not hold up other tasks.
pub(crate) async fn blocking<T: Send + 'static>(
    verb: &'static str,
    work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    let lost = |error: tokio::task::JoinError| StoreError::Engine { verb, reason: error.to_string() };
    tokio::task::spawn_blocking(work).await.map_err(lost)?
}

#[cfg(test)]
mod tests {
    //! A group's record on disk, and the state that a failed flush leaves there.

    use std::fs;
    use std::path::Path;

    use rocksdb::Cache;
    use tempfile::TempDir;
    use uuid::Uuid;

    use super::*;
    use crate::{
        codec::fixed_bytes::{check, parse},
        options::{self, CACHE_MIN_BYTES, Options},
        state::{fork, record::decode_record},
        types::{Membership, Node, StoredMembership, leader_vote},
    };

    fn open(dir: &Path) -> Data {
        let cache = Cache::new_hyper_clock_cache(CACHE_MIN_BYTES, 0);
        let options = options::data(&Options::at(dir), None, &cache, false).unwrap();
        let db = DB::open(&options, dir).unwrap();
        let staging = Staging {
            dir: dir.to_owned(),
            options: Arc::new(options),
            in_memory: false,
            file_bytes: 64 << 20,
        };
        Data::open(db, staging, Arc::new(Health::new(None, None)), None, None).unwrap()
    }

    /// Occupies the names of the next files with directories, so that RocksDB cannot create any.
    fn block_new_files(dir: &Path) {
        let numbers = fs::read_dir(dir).unwrap().filter_map(|file| {
            let name = file.unwrap().file_name().into_string().unwrap();
            name.split(['.', '-']).find_map(|part| part.parse::<u64>().ok())
        });
        let next = numbers.max().unwrap() + 1;
        (next..next + 50).for_each(|number| fs::create_dir(dir.join(format!("{number:06}.sst"))).unwrap());
    }

    fn write(data: &Data, key: DataKey<'_>, value: &[u8]) {
        let mut batch = WriteBatch::default();
        batch.put(key.encode(), value);
        data.write(batch).unwrap();
    }

    fn write_record(data: &Data, group: &DataGroup, space: &Arc<Space>) {
        write(data, DataKey::Record(group.id), &encode_record(space.id, &Applied::default()));
        group.publish(Applied::default(), space.clone());
    }

    #[tokio::test]
    async fn debt_rises_before_writers_wait_and_they_wait_without_blocking() {
        use futures_util::FutureExt as _;
        let dir = TempDir::new().unwrap();
        let data = open(dir.path());
        data.db.set_options(&[("disable_auto_compactions", "true")]).unwrap();
        let mut debts = Vec::new();
        while data.until_writable().now_or_never().is_some() {
            assert!(debts.len() < options::L0_STOP_FILES as usize);
            write(&data, DataKey::Cell(0, b"key"), &vec![0; 128 << 10]);
            data.flush().unwrap();
            debts.push(data.compaction_debt());
        }
        assert_eq!([debts[20], debts[43], debts[70]], [0.0, 0.5, 1.0]);
        data.db.set_options(&[("disable_auto_compactions", "false")]).unwrap();
        data.until_writable().await;
    }

    /// Two groups share a space, as a split leaves them. Both install a snapshot; the flush of the second
    /// fails, so that its record on disk still names the shared space.
    #[test]
    fn a_space_outlives_a_failed_flush() {
        let dir = TempDir::new().unwrap();
        let shared = {
            let data = open(dir.path());
            let (parent, child) = (data.group(1), data.group(2));
            let space = parent.space().unwrap();
            write_record(&data, &parent, &space);
            write_record(&data, &child, &space);
            data.flush().unwrap();
            // A file with cells of this space only, and not on level 0: only such a file is deleted as a
            // whole.
            write(&data, DataKey::Cell(space.id, b"upper"), b"value");
            data.flush().unwrap();
            let cells = DataKey::Cell(space.id, b"").encode();
            data.db.compact_range(Some(cells), Some(DataKey::space_end(space.id)));

            let install = |group: &DataGroup| {
                data.install(
                    group,
                    Vec::new(),
                    Arc::new(data.new_space()),
                    &SnapshotMeta::default(),
                    Vec::new,
                )
            };
            let id = space.id;
            drop(space);
            install(&parent).unwrap();
            block_new_files(dir.path());
            install(&child).unwrap_err();
            // The last step of another group's install whose own flush succeeded earlier.
            assert!(matches!(data.sweep(), Err(StoreError::Poisoned(_))));
            id
        };
        for file in fs::read_dir(dir.path()).unwrap().map(Result::unwrap) {
            if file.file_type().unwrap().is_dir() {
                fs::remove_dir(file.path()).unwrap();
            }
        }
        let data = open(dir.path());
        assert_eq!(data.group(2).space().unwrap().id, shared);
        assert!(data.get(shared, b"upper").unwrap().is_some(), "its only copy here");
    }

    #[test]
    fn the_record_of_a_group_has_fixed_bytes() {
        let node = Node { addr: "a:1".into(), store: Uuid::from_bytes([0x51; 16]) };
        let membership = Membership::new(vec![BTreeSet::from([1])], BTreeMap::from([(1, node)])).unwrap();
        let id = |index| LogId::new(leader_vote(300, 2).leader_id, index);
        let membership = StoredMembership::new(Some(id(1)), membership);
        let fork = fork::base(&id(3), &membership);
        let applied = Applied { last: Some(id(3)), membership: Arc::new(membership) };
        let members = "01 | 01 01 | 01 | 01 51*16 03 'a:1'";
        for (applied, text) in [
            (applied, format!("00*6 0102 | 01 ac02 02 03 | 01 ac02 02 01 | {members}")),
            // The log id of a group that was just forked has term 0 and node 0.
            (fork, format!("00*6 0102 | 01 00 00 03 | 01 00 00 03 | {members}")),
        ] {
            check(&encode_record(258, &applied), &text);
            assert_eq!(decode_record(&parse(&text)).unwrap(), (258, applied));
        }
    }
}
