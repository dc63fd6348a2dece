//! The disk of a simulated node: a directory whose writes take simulated time, and the state that a crash
//! leaves of it.
//!
//! The store of a node is *stepped*. Its writes wait in memory until this disk has had its time; then they
//! are written and synced at once. A crash before that loses them. A crash makes a new directory with what
//! survives, which the next incarnation of the node opens. The old store still works while it is closed
//! (RocksDB then flushes memtables), but in a directory that is never read again.
//!
//! Of the two RocksDB instances the files survive; unflushed data is lost. The WAL in front of the log
//! instance survives whole if only the process was killed, as the kernel has it. After a power loss at least
//! the synced part survives. Behind it any sectors may survive, with the file's earlier contents between them
//! ([`torn_writes`]). From its second incarnation on a node writes its WAL over the files of earlier ones.
//!
//! A lying disk has synced only what it reported as synced some time ago. Of the data it loses a prefix
//! survives, without holes. A hole before a synced position would be reported as corruption, and this disk is
//! meant to lose data undetected.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, VecDeque},
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use openraft::{
    storage::{IOFlushed, RaftLogReader as _, RaftLogStorage as _},
    type_config::TypeConfigExt as _,
};
use quoring::node::headless::HeadlessNode;
use raft_store::{Gate, Options, Store, types::TypeConfig};
use rand::{RngExt, rngs::StdRng};
use tokio::runtime::Builder;

use super::torn_writes;

/// How an incarnation of a node ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Crash {
    /// The process is killed.
    Killed,
    /// The machine loses its power.
    Unpowered,
}

/// Duration of a write and its sync, ms: usual and occasional.
const USUAL_MS: std::ops::RangeInclusive<u64> = 0..=2;
const SELDOM_MS: std::ops::RangeInclusive<u64> = 3..=40;

/// Maximum time for which writes without a waiter are delayed to share a sync, ms.
const LAZY_MS: u64 = 100;

/// Share of the awaited batches that include the committed pointers. The real writer includes them once in
/// 100 ms.
const WITH_POINTERS: f64 = 0.1;

/// Attempts to copy a directory while RocksDB is deleting files in it.
const COPY_ATTEMPTS: u32 = 200;

/// The directories that a store works in.
const PARTS: [&str; 3] = ["log", "data", "wal"];

/// A position in the WAL: the number of a file, and an offset in bytes.
type WalPosition = (u64, u64);

pub(crate) struct Disk {
    base: PathBuf,
    incarnation: u32,
    rng: StdRng,
    /// Blocks the store's work on applied state, in this incarnation and the next ones.
    gate: Gate,
    /// When the current write ends.
    busy_until: Option<u64>,
    /// When the oldest waiting write that needs no sync was queued.
    lazy_since: Option<u64>,
    /// Extra duration of each write, ms.
    pub(crate) slower_ms: u64,
    /// The disk completes nothing before this time.
    pub(crate) hung_until: u64,
    /// How long before the actual sync this disk reports it, ms.
    lies_ms: u64,
    /// An injected bug of the store.
    pub(crate) forgets_floors: bool,
    /// Syncs of this incarnation recorded so far.
    syncs: u64,
    /// The end of the WAL after each sync.
    synced: VecDeque<(u64, WalPosition)>,
    /// Contents of the WAL's files when this incarnation began, by inode. (A file that is overwritten twice
    /// in one incarnation, which takes several segments of 8 MiB, counts as overwritten once.)
    held: BTreeMap<u64, Vec<u8>>,
}

impl Disk {
    pub(crate) fn new(base: PathBuf, rng: StdRng, lies_ms: u64) -> Self {
        let (busy_until, lazy_since) = (None, None);
        let synced = VecDeque::new();
        let (gate, forgets_floors, slower_ms) = (Gate::default(), false, 0);
        Self {
            base,
            incarnation: 0,
            rng,
            gate,
            busy_until,
            lazy_since,
            slower_ms,
            hung_until: 0,
            lies_ms,
            forgets_floors,
            syncs: 0,
            synced,
            held: BTreeMap::new(),
        }
    }

    /// Returns the gate that blocks work of the store while the rest of the node goes on.
    pub(crate) fn gate(&self) -> &Gate {
        &self.gate
    }

    /// Returns the directory of the current incarnation.
    pub(crate) fn dir(&self) -> PathBuf {
        self.base.join(format!("life-{}", self.incarnation))
    }

    /// Opens the store as the last incarnation left it.
    pub(crate) fn open(&mut self, now: u64) -> Result<Store, String> {
        let options = Options {
            dir: Some(self.dir()),
            block_cache_bytes: 4 << 20,
            memtable_bytes: 4 << 20,
            log_memtable_bytes: 4 << 20,
            log_tail_bytes: 4 << 20,
            stepped: true,
            gate: Some(self.gate.clone()),
            forgets_floors: self.forgets_floors,
            ..Options::default()
        };
        let store = HeadlessNode::open_store(options).map_err(|error| format!("open the store: {error}"))?;
        (self.busy_until, self.lazy_since) = (None, None);
        self.synced.clear();
        self.syncs = store.pending().syncs;
        // An open is long past before anything relies on it, even on a lying disk.
        self.synced.push_back((now.saturating_sub(self.lies_ms), store.pending().wal_end));
        self.held = held(&self.dir().join("wal")).map_err(|error| format!("read the WAL: {error}"))?;
        Ok(store)
    }

    /// Makes the store of a stopped node look as if the replica of a group had been wiped, and had then
    /// received the first entries again, up to index `last`.
    pub(crate) fn wipe_to(&self, group: u64, last: u64) -> Result<(), String> {
        let store = Store::open(Options::at(self.dir())).map_err(|error| error.to_string())?;
        let again = async {
            let entries = store.log(group).try_get_log_entries(..=last).await?;
            store.drop_group(group)?;
            let mut log = store.log(group);
            let vote = log.read_vote().await?.expect("it has voted");
            log.save_vote(&vote).await?;
            let (sender, stored) = TypeConfig::oneshot();
            log.append(entries, IOFlushed::signal(sender)).await?;
            stored.await.expect("the store lives")
        };
        let runtime = Builder::new_current_thread().build().map_err(|error| error.to_string())?;
        runtime.block_on(again).map_err(|error: io::Error| error.to_string())?;
        store.shutdown().map_err(|error| error.to_string())
    }

    /// Corrupts the largest table of the state, while the node is down.
    pub(crate) fn rot(&self) -> io::Result<()> {
        let data = self.dir().join("data");
        let tables = list(&data)?.into_iter().filter(|(name, _)| name.ends_with(".sst"));
        let (name, _) = tables.max_by_key(|(_, length)| *length).ok_or(io::ErrorKind::NotFound)?;
        let mut bytes = fs::read(data.join(&name))?;
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        fs::write(data.join(name), bytes)
    }

    /// Takes a copy of the store of a running node, while this one is down.
    pub(crate) fn copy_from(&mut self, other: &Disk) -> io::Result<()> {
        self.lose();
        copy_store(&other.dir(), &self.dir())
    }

    /// Deletes the whole directory, while the node is down.
    pub(crate) fn lose(&mut self) {
        self.incarnation += 1;
        self.remove_old_incarnations();
    }

    /// Performs the disk's work for this ms.
    pub(crate) fn work(&mut self, now: u64, store: &Store) {
        self.note(now, store);
        if now < self.hung_until {
            return;
        }
        let waits = store.pending();
        self.lazy_since = (waits.lazy > 0).then(|| self.lazy_since.unwrap_or(now));
        if waits.urgent > 0 {
            let end = self.busy_until.unwrap_or_else(|| now + self.draw());
            if end > now {
                self.busy_until = Some(end);
                return;
            }
        } else if self.lazy_since.is_none_or(|since| now < since + LAZY_MS) {
            return;
        }
        (self.busy_until, self.lazy_since) = (None, None);
        // Writes without a waiter include the pointers; otherwise pointers would be late for ever where
        // nothing is urgent.
        let pointers = waits.urgent == 0 || self.rng.random_bool(WITH_POINTERS);
        // Usually all that has gathered, sometimes only a part of it: operations of one group need not become
        // durable together.
        let most = if self.rng.random_bool(0.1) { self.rng.random_range(1..=3) } else { usize::MAX };
        store.step(most, pointers);
        self.note(now, store);
    }

    fn draw(&mut self) -> u64 {
        let range = if self.rng.random_bool(0.03) { SELDOM_MS } else { USUAL_MS };
        self.rng.random_range(range) + self.slower_ms
    }

    /// Records the durable position if there was a sync since the last call.
    fn note(&mut self, now: u64, store: &Store) {
        if std::mem::replace(&mut self.syncs, store.pending().syncs) == self.syncs {
            return;
        }
        self.synced.push_back((now, store.pending().wal_end));
        while self.synced.get(1).is_some_and(|(at, _)| at + self.lies_ms <= now) {
            self.synced.pop_front();
        }
    }

    /// Makes the directory of the next incarnation. The node's tasks are gone; its store is still open.
    pub(crate) fn crash(&mut self, now: u64, store: &Store, crash: Crash) -> io::Result<()> {
        self.note(now, store);
        while self.synced.get(1).is_some_and(|(at, _)| at + self.lies_ms <= now) {
            self.synced.pop_front();
        }
        let durable = self.synced.front().map_or((0, 0), |(_, place)| *place);
        let old = self.dir();
        self.incarnation += 1;
        let new = self.dir();
        copy_store(&old, &new)?;
        for (name, _) in list(&old)?.into_iter().filter(|(name, _)| name.contains(".damaged-")) {
            fs::rename(old.join(&name), new.join(name))?;
        }
        if crash == Crash::Unpowered {
            let end = store.pending().wal_end;
            if self.lies_ms > 0 {
                self.cut(&new.join("wal"), durable)?;
            } else {
                // A file is begun only when all before it are synced.
                self.tear(&old.join("wal"), &new.join("wal"), durable.max((end.0, 0)))?;
            }
        }
        Ok(())
    }

    /// Drops random sectors behind `least` from the last segment.
    fn tear(&mut self, old: &Path, new: &Path, least: WalPosition) -> io::Result<()> {
        let name = format!("{:020}.wal", least.0);
        let none = Vec::new();
        let before = self.held.get(&fs::metadata(old.join(&name))?.ino()).unwrap_or(&none);
        let written = fs::read(new.join(&name))?;
        let synced = usize::try_from(least.1).map_err(io::Error::other)?;
        fs::write(new.join(name), torn_writes::after_power_loss(&written, before, synced, &mut self.rng))
    }

    /// Truncates a WAL at a random position, but not before `least`.
    fn cut(&mut self, wal: &Path, least: WalPosition) -> io::Result<()> {
        for (name, length) in list(wal)? {
            let Some(number) = name.strip_suffix(".wal").and_then(|number| number.parse::<u64>().ok()) else {
                continue;
            };
            let kept = match number.cmp(&least.0) {
                Ordering::Less => continue,
                Ordering::Equal if self.rng.random_bool(0.5) => least.1.min(length),
                Ordering::Equal => self.rng.random_range(least.1.min(length)..=length),
                Ordering::Greater => 0,
            };
            fs::File::options().write(true).open(wal.join(&name))?.set_len(kept)?;
        }
        Ok(())
    }

    /// Removes the directories of earlier incarnations whose stores are closed.
    pub(crate) fn remove_old_incarnations(&self) {
        for incarnation in 0..self.incarnation {
            // Any leftovers go with the base directory at the end.
            let _ = fs::remove_dir_all(self.base.join(format!("life-{incarnation}")));
        }
    }
}

/// Copies the parts of a store, and the files beside them.
fn copy_store(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for (name, _) in list(from)?.into_iter().filter(|(name, _)| from.join(name).is_file()) {
        fs::copy(from.join(&name), to.join(name))?;
    }
    PARTS.into_iter().try_for_each(|part| copy(&from.join(part), &to.join(part)))
}

/// Returns the contents of a WAL's files, by inode.
fn held(wal: &Path) -> io::Result<BTreeMap<u64, Vec<u8>>> {
    let mut held = BTreeMap::new();
    for (name, _) in list(wal)? {
        let path = wal.join(name);
        held.insert(fs::metadata(&path)?.ino(), fs::read(&path)?);
    }
    Ok(held)
}

/// Returns the files of a directory with their lengths.
fn list(dir: &Path) -> io::Result<Vec<(String, u64)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if let Ok(name) = entry.file_name().into_string() {
            files.push((name, entry.metadata()?.len()));
        }
    }
    files.sort();
    Ok(files)
}

/// Copies a directory. If a compaction replaces files meanwhile, the copy starts again, so that it is
/// consistent.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let mut last = io::Error::other("it never stood still");
    for _ in 0..COPY_ATTEMPTS {
        fs::create_dir_all(to)?;
        match copy_once(from, to) {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(error) => last = error,
        }
        fs::remove_dir_all(to)?;
        std::thread::yield_now();
    }
    Err(last)
}

/// Returns false if the files changed during the copy.
fn copy_once(from: &Path, to: &Path) -> io::Result<bool> {
    let before = list(from)?;
    for (name, _) in &before {
        if name.ends_with(".sst") || name.ends_with(".blob") {
            // This file is never written again.
            fs::hard_link(from.join(name), to.join(name))?;
        } else {
            fs::copy(from.join(name), to.join(name))?;
        }
    }
    Ok(list(from)? == before)
}
