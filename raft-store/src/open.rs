//! Opens a store's directory: the lock, the two RocksDB instances, the format version, the store's id.
//!
//! Layout: `LOCK`, `wal/` (the log's WAL), `log/` and `data/` (RocksDB, without WALs of its own), `snapshot/`
//! (files being received; removed on open). Creating a store writes its id to the lock file last, so a store
//! left incomplete by a crash is recognised and completed.

use std::fs;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rocksdb::{Cache, DB, Env, ReadOptions, WriteBatch};
use uuid::Uuid;

use crate::{
    codec::keys::{DataKey, LogKey},
    corruption::{Corruption, Damage},
    disk::{
        claim,
        dirs::{create_dir_durably, sync_dir},
        lock::{LOCK_FILE, Lock, lock},
        markers::Markers,
        space,
    },
    error::StoreError,
    log::{
        engine::LogEngine,
        replay,
        wal::{self, ExistingSegments},
    },
    options::{self, Options},
    state::engine::Staging,
};

/// The format version of everything this crate writes. A directory of a newer version is not opened.
///
/// In version 1 the log used RocksDB's WAL, from which RocksDB recovers by itself. In version 2 a dropped
/// replica left no floor.
pub const FORMAT: u8 = 3;

/// The first version with this crate's WAL.
const FIRST_WITH_WAL: u8 = 2;

pub(crate) const FORMAT_RECORD: &str = "store.format";
const ID_RECORD: &str = "store.id";

/// Returns the directory of an instance inside its own memory environment. Only the name is used, but it must
/// exist on the real file system, too: the binding would create it there.
fn memory_dir() -> PathBuf {
    std::env::temp_dir().components().collect()
}

/// Fails if a directory has no store, and has files under names that a store would use, or under one of
/// `further`, the program's own. Returns whether it has a store. Changes nothing. Blocks.
pub fn check_directory(dir: &Path, further: &[&'static str]) -> Result<bool, StoreError> {
    if claim::is_claimed(dir)? || wal::was_written(&dir.join("wal")) {
        return Ok(true);
    }
    claim::check_vacant(dir, further).map(|()| false)
}

/// The open parts of a store's directory.
pub(crate) struct Directory {
    pub(crate) id: Uuid,
    pub(crate) log: LogEngine,
    pub(crate) data: DB,
    pub(crate) staging: Staging,
    pub(crate) cache: Cache,
    /// `None` in memory.
    pub(crate) markers: Option<Markers>,
    /// The part of the state that earlier processes could not read.
    pub(crate) corruption: Option<Corruption>,
    /// To be held as long as any part of the store is open. `None` in memory.
    pub(crate) lock: Option<Arc<Lock>>,
}

impl Directory {
    pub(crate) fn open(options: &Options) -> Result<Directory, StoreError> {
        let in_memory = options.dir.is_none();
        let dir = options.dir.clone().unwrap_or_else(memory_dir);
        if !in_memory && !check_directory(&dir, &[])? {
            create_dir_durably(&dir).map_err(StoreError::file("create the directory", &dir))?;
            Markers::at(&dir).set_begun(true)?;
        }
        let mut lock = if in_memory { None } else { Some(lock(&dir)?) };
        let (log_env, data_env) = if in_memory { (Some(memory()?), Some(memory()?)) } else { (None, None) };
        let part = |name| if in_memory { dir.clone() } else { dir.join(name) };
        let (log_dir, data_dir, snapshot_dir) = (part("log"), part("data"), dir.join("snapshot"));
        let had_log = !in_memory && log_dir.join("CURRENT").exists();
        let had_data = !in_memory && data_dir.join("CURRENT").exists();
        // The id in the lock file is written last when a store is created. Without it, a missing part never
        // existed; with it, the part was lost, and acknowledged entries with it. A WAL that was written
        // proves the same where somebody has deleted the lock file.
        let mut name = String::new();
        if let Some(Lock { file: lock, .. }) = &mut lock {
            lock.read_to_string(&mut name).map_err(StoreError::file("read", &dir.join(LOCK_FILE)))?;
        }
        let is_complete = !name.is_empty() || (!in_memory && wal::was_written(&dir.join("wal")));
        let markers = (!in_memory).then(|| Markers::at(&dir));
        markers.as_ref().map(Markers::check_not_abandoned).transpose()?;
        let rebuilds = markers.as_ref().map(Markers::displace_state).transpose()?.unwrap_or(false);
        // Compactions must not read blocks that are known to be corrupted.
        let corruption =
            markers.as_ref().map(Markers::corruption).transpose()?.flatten().filter(|_| !rebuilds);
        let had_data = had_data || rebuilds;
        if let Some(part) = [("log", had_log), ("data", had_data)].iter().find(|(_, had)| !had)
            && is_complete
        {
            return Err(StoreError::Damaged { dir, what: format!("its part `{}` is missing", part.0) });
        }

        if is_complete && free_bytes(&log_dir, options) < replay::OPENING_BYTES {
            // The opening meets again whatever is wrong with the store.
            if let Err(error) = delete_dead_files(&dir, name.trim_end()) {
                tracing::warn!(%error, "make room on a full disk");
            }
        }

        let cache = Cache::new_hyper_clock_cache(options.block_cache_bytes.max(options::CACHE_MIN_BYTES), 0);
        let mut log_options = options::log(options, log_env.as_ref(), &cache)?;
        log_options
            .set_disable_auto_compactions(markers.as_ref().is_some_and(|markers| markers.has(Damage::Log)));
        let mut data_options = options::data(options, data_env.as_ref(), &cache, corruption.is_some())?;
        let disk_bytes =
            space::disk_bytes(&dir).filter(|_| !in_memory && !options.stepped).unwrap_or(u64::MAX);
        let file_bytes = options::fit_to_disk(&mut data_options, options.reserve_bytes, disk_bytes);
        let log = DB::open(&log_options, &log_dir).map_err(StoreError::engine("open the log"))?;
        let format = check_format(
            &log,
            LogKey::Meta(FORMAT_RECORD).encode(),
            &dir,
            StoreError::engine("read the format"),
        )?;
        let data = DB::open(&data_options, &data_dir).map_err(StoreError::data_engine("open the data"))?;
        check_format(
            &data,
            DataKey::Meta(FORMAT_RECORD).encode(),
            &dir,
            StoreError::data_engine("read the format"),
        )?;
        if format.is_none() && is_complete {
            return Err(StoreError::Damaged { dir, what: "its part `log` is empty".to_owned() });
        }
        let id = identify(&log, &data, &dir, rebuilds)?;
        if !name.is_empty() && name.trim_end() != id.to_string() {
            return Err(StoreError::Damaged { dir, what: "its parts belong to different stores".to_owned() });
        }
        let log = Arc::new(log);
        let log = if in_memory {
            LogEngine::in_memory(log)
        } else {
            recover_log(log, &dir, format, is_complete, options)?
        };
        if !in_memory {
            remove_staged_files(&snapshot_dir)?;
            // Makes the entries `log`, `data` and `wal` of the directory durable.
            sync_dir(&dir).map_err(StoreError::file("sync", &dir))?;
        }
        if rebuilds && let Some(markers) = &markers {
            markers.clear()?;
        }
        if format.is_some_and(|format| format < FORMAT) {
            upgrade_format(&data, DataKey::Meta(FORMAT_RECORD).encode())?;
            upgrade_format(log.db(), LogKey::Meta(FORMAT_RECORD).encode())?;
        }
        if let Some(Lock { file: lock, .. }) = &mut lock
            && name.is_empty()
        {
            let written = writeln!(lock, "{id}").and_then(|()| lock.sync_all());
            written.map_err(StoreError::file("write", &dir.join(LOCK_FILE)))?;
        }
        markers.as_ref().map(|markers| markers.set_begun(false)).transpose()?;
        let staging = Staging { dir: snapshot_dir, options: Arc::new(data_options), in_memory, file_bytes };
        Ok(Directory { id, log, data, staging, cache, markers, corruption, lock: lock.map(Arc::new) })
    }
}

/// Recovers from the WAL what the files of the log instance lack. `format` is the instance's; `is_complete`
/// says that the store was completely created.
fn recover_log(
    log: Arc<DB>,
    dir: &Path,
    format: Option<u8>,
    is_complete: bool,
    options: &Options,
) -> Result<LogEngine, StoreError> {
    let existing = ExistingSegments::scan(&dir.join("wal"))?;
    if format >= Some(FIRST_WITH_WAL) && is_complete && existing.is_empty() {
        return Err(StoreError::Damaged {
            dir: dir.to_owned(),
            what: "its part `wal` is missing".to_owned(),
        });
    }
    LogEngine::recover(log, existing, options, free_bytes(&dir.join("log"), options))
}

/// Returns the free space of a directory's disk. A simulation does not depend on the real disk.
fn free_bytes(dir: &Path, options: &Options) -> u64 {
    space::free_bytes(dir).filter(|_| !options.stepped).unwrap_or(u64::MAX)
}

/// Deletes the files that the store with this id no longer needs. RocksDB cannot be opened for writing before
/// some space is free.
fn delete_dead_files(dir: &Path, id: &str) -> Result<(), StoreError> {
    let log = DB::open_for_read_only(&rocksdb::Options::default(), dir.join("log"), false);
    let log = log.map_err(StoreError::engine("open the log"))?;
    let record = |name| log.get(LogKey::Meta(name).encode()).map_err(StoreError::engine("read the log"));
    let is_ours =
        record(ID_RECORD)?.is_some_and(|found| Uuid::parse_str(id).is_ok_and(|id| *found == *id.as_bytes()));
    if !is_ours || record(FORMAT_RECORD)?.as_deref() != Some(&[FORMAT]) {
        return Ok(());
    }
    remove_staged_files(&dir.join("snapshot"))?;
    replay::delete_unneeded(&log, &mut ExistingSegments::scan(&dir.join("wal"))?)
}

fn memory() -> Result<Env, StoreError> {
    Env::mem_env().map_err(StoreError::engine("use memory"))
}

fn holds_any(db: &DB, from: &[u8], to: Vec<u8>) -> Result<bool, StoreError> {
    let mut read = ReadOptions::default();
    read.set_iterate_upper_bound(to);
    let mut iter = db.raw_iterator_opt(read);
    iter.seek(from);
    iter.status().map_err(StoreError::engine("read the store"))?;
    Ok(iter.valid())
}

/// Returns the format version of an instance; `None` if it was not created yet.
fn check_format(
    db: &DB,
    key: Vec<u8>,
    dir: &Path,
    read: impl FnOnce(rocksdb::Error) -> StoreError,
) -> Result<Option<u8>, StoreError> {
    match db.get(key).map_err(read)?.as_deref() {
        None => Ok(None),
        Some(&[found]) if found <= FORMAT => Ok(Some(found)),
        Some(&[found]) => Err(StoreError::NewerFormat { dir: dir.to_owned(), found, known: FORMAT }),
        Some(_) => {
            Err(StoreError::Damaged { dir: dir.to_owned(), what: "its format record is not a number".into() })
        }
    }
}

/// Records the current version. An older program, which would ignore the WAL or the floors, then refuses the
/// directory.
fn upgrade_format(db: &DB, key: Vec<u8>) -> Result<(), StoreError> {
    let mut batch = WriteBatch::default();
    batch.put(key, [FORMAT]);
    write_to_file(db, batch).map_err(StoreError::engine("write the format"))
}

/// Writes a batch to RocksDB's files. Durable on return.
fn write_to_file(db: &DB, batch: WriteBatch) -> Result<(), rocksdb::Error> {
    db.write_without_wal(batch)?;
    db.flush()
}

/// Returns the id of the store; creates one if there is none.
fn identify(log: &DB, data: &DB, dir: &Path, is_rebuilt: bool) -> Result<Uuid, StoreError> {
    let damaged = |what: &str| StoreError::Damaged { dir: dir.to_owned(), what: what.to_owned() };
    let read = StoreError::engine("read the store's id");
    let in_log = log.get(LogKey::Meta(ID_RECORD).encode()).map_err(read)?;
    let read = StoreError::data_engine("read the store's id");
    let mut in_data = data.get(DataKey::Meta(ID_RECORD).encode()).map_err(read)?;
    if let Some(bytes) = in_log {
        if is_rebuilt && in_data.is_none() {
            write_data_id(data, &bytes)?;
            in_data = Some(bytes.clone());
        }
        if in_data.as_ref() != Some(&bytes) {
            return Err(damaged("`log` and `data` belong to different stores"));
        }
        return Uuid::from_slice(&bytes).map_err(|_| damaged("its id is not 16 bytes"));
    }
    if holds_any(log, &LogKey::Vote(0).encode(), LogKey::entries_end())?
        || holds_any(data, &DataKey::Record(0).encode(), DataKey::cells_end())?
    {
        return Err(damaged("it holds groups but no id"));
    }

    let id = crate::random::uuid();
    write_data_id(data, id.as_bytes())?;
    let mut batch = WriteBatch::default();
    batch.put(LogKey::Meta(FORMAT_RECORD).encode(), [FORMAT]);
    batch.put(LogKey::Meta(ID_RECORD).encode(), id.as_bytes());
    write_to_file(log, batch).map_err(StoreError::engine("write the store's id"))?;
    Ok(id)
}

fn write_data_id(data: &DB, id: &[u8]) -> Result<(), StoreError> {
    let mut batch = WriteBatch::default();
    batch.put(DataKey::Meta(FORMAT_RECORD).encode(), [FORMAT]);
    batch.put(DataKey::Meta(ID_RECORD).encode(), id);
    write_to_file(data, batch).map_err(StoreError::engine("write the store's id"))
}

/// Removes the files of snapshots that were being received, `GROUP-SPACE-NUMBER.sst`, and no others.
fn remove_staged_files(dir: &Path) -> Result<(), StoreError> {
    let is_staged = |name: &str| {
        let numbers =
            name.strip_suffix(".sst").map(|stem| stem.split('-').map(|part| part.parse::<u64>().is_ok()));
        numbers.is_some_and(|numbers| numbers.eq([true; 3]))
    };
    let remove = || {
        fs::create_dir_all(dir)?;
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if entry.file_name().to_str().is_some_and(is_staged) {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    };
    remove().map_err(StoreError::file("empty", dir))
}
