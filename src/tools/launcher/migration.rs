//! Puts a new cluster in the place of one from before cluster version 1 (decision 32).
//!
//! The new cluster is bootstrapped and filled in `data_dir/migrating`, while the old directories stay where
//! they are. Only when it has all data and has stopped, the file `complete` is written, and the directories
//! are swapped. Every step may be interrupted and repeated, and no old directory is ever deleted.
//!
//! The file `source` has the fingerprints of the old directories that the backup was made from. If the old
//! binary has run since, the backup is outdated, and the work begins again.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use quoring_api::units;
use quoring_core::config::{ClusterSettings, Settings, Worker};
use raft_store::Peek;
use serde_json::{Value, json};

use super::{Error, Launcher, Report, bootstrap::RECORD_FILE, drills::Watchdog, spec::is_node_dir_name};
use crate::{
    cluster::migrate::{self, OldDirectory},
    runtime::durable::{self, Readers},
};

/// The directories in `data_dir`: for the work, and for the old nodes once it is done.
const WORK: &str = "migrating";
const KEPT: &str = "before-migration";

/// The parts of the work.
const BACKUP: &str = "backup";
const CONFIG: &str = "cluster.toml";
const SOURCE: &str = "source";
const COMPLETE: &str = "complete";
const NEW: &str = "new";
const OLD: &str = "old";

/// The migration of a `data_dir`. No node is started there while this exists.
#[derive(Debug)]
pub struct Migration {
    launcher: Launcher,
    work: PathBuf,
    old: Vec<OldDirectory>,
    /// A line for each of them.
    fingerprints: String,
    watchdog: Option<Watchdog>,
    lock: File,
}

impl Launcher {
    /// Fails if the nodes cannot start before `quoring migrate` has run to its end.
    pub(super) fn check_migrated(&self) -> Result<(), Error> {
        let dir = &self.config.data_dir;
        if dir.join(WORK).join(COMPLETE).exists() {
            let why = "was interrupted while it swapped the directories: run `quoring migrate` again";
            return Err(Error::Failed(format!("the migration of {} {why}", dir.display())));
        }
        match self.nodes().iter().find(|spec| migrate::is_old(&spec.dir)) {
            Some(spec) => Err(Error::Failed(format!("{} {}", spec.dir.display(), migrate::NEEDS_MIGRATION))),
            None => Ok(()),
        }
    }

    /// Begins or resumes the migration of `data_dir`. Returns `None` if it needs none.
    pub async fn migration(&self, report: Report<'_>) -> Result<Option<Migration>, Error> {
        let (dir, work) = (&self.config.data_dir, self.config.data_dir.join(WORK));
        if !dir.exists() {
            return Err(Error::Failed(format!("{} does not exist, so it has no cluster", dir.display())));
        }
        let lock = self.lock_start(report).await?;
        self.wait_for_ending_nodes(report).await?;
        let (old, others): (Vec<_>, Vec<_>) = entries(dir)?.into_iter().partition(|dir| migrate::is_old(dir));
        let is_complete = work.join(COMPLETE).exists();
        if old.is_empty() && !is_complete {
            return Ok(None);
        }
        if let Some(new) = others.iter().find(|dir| !is_complete && Peek::at(dir).is_some()) {
            return Err(Error::Failed(format!(
                "{} is of a later release than {}; move away the nodes that are not to be migrated",
                new.display(),
                old[0].display()
            )));
        }
        if let Some(fixed) = old.iter().find(|node| !can_be_renamed(node, dir)) {
            return Err(Error::Failed(format!(
                "{} is a link or a mount point, and cannot be swapped; see --to in quoring migrate --help",
                fixed.display()
            )));
        }
        let old = old.iter().map(|dir| OldDirectory::lock(dir)).collect::<Result<Vec<_>, _>>()?;
        let line = |dir: &OldDirectory| Ok(format!("{:032x} {:?}\n", dir.fingerprint()?, name(dir.path())));
        let fingerprints = old.iter().map(line).collect::<Result<String, Error>>()?;
        Ok(Some(Migration { launcher: self.clone(), work, old, fingerprints, watchdog: None, lock }))
    }
}

impl Migration {
    /// Returns the old directories.
    pub fn old_dirs(&self) -> &[OldDirectory] {
        &self.old
    }

    /// Returns the place of the backup.
    pub fn backup(&self) -> PathBuf {
        self.work.join(BACKUP)
    }

    /// Returns whether the backup is whole and of the old directories as they are now.
    pub fn has_backup(&self) -> bool {
        fs::read_to_string(self.work.join(SOURCE)).is_ok_and(|source| source == self.source())
    }

    /// Returns whether only [`Migration::swap`] is left to do.
    pub fn is_complete(&self) -> bool {
        // Before the first directory has moved, the old binary may still have run.
        self.work.join(COMPLETE).exists()
            && (self.has_backup() || self.work.join(OLD).exists() || self.old.is_empty())
    }

    /// Returns what the new cluster is made from: the old directories, the nodes, and their memory.
    fn source(&self) -> String {
        let nodes: Vec<_> = self.launcher.nodes().iter().map(ToString::to_string).collect();
        format!("{}{}\n{:?}\n", self.fingerprints, nodes.join(", "), self.launcher.config.memory)
    }

    /// Removes the work of an earlier attempt, for a new backup.
    pub async fn clear(&self) -> Result<(), Error> {
        let config = &self.launcher.config;
        if config.workers.is_empty() && config.nodes.is_empty() {
            let how = "name the cluster's workers in it, or see --to in quoring migrate --help";
            return Err(Error::Failed(format!(
                "{} has no worker: {how}",
                self.launcher.display_path.display()
            )));
        }
        // A port that is taken is better known before the long part.
        if self.work.join(CONFIG).exists() {
            self.new_launcher()?.down(&|_| ()).await?;
        }
        self.launcher.partition_nodes()?;
        self.remove(&[COMPLETE, SOURCE, NEW, BACKUP])
    }

    /// Records that the backup is whole, and which settings the new cluster is to have.
    pub fn record_backup(&self, settings: &Settings) -> Result<(), Error> {
        write(&self.work.join(CONFIG), &self.new_config(settings))?;
        write(&self.work.join(SOURCE), &self.source())
    }

    /// Returns the `cluster.toml` of the new cluster. It needs no proof of its peers or clients, as the old
    /// one did not, and listens on loopback.
    fn new_config(&self, settings: &Settings) -> String {
        let config = &self.launcher.config;
        let fixed = Settings { auth: false, ..settings.clone() };
        let mut cluster = ClusterSettings::from_stored(&fixed, &config.cluster.options()).document();
        cluster.extend([("data_dir".into(), json!(NEW)), ("version".into(), json!(settings.version))]);
        for (key, bytes) in [
            ("cache", config.memory.cache_bytes),
            ("memtables", config.memory.memtables_bytes),
            ("queues", config.memory.queues_bytes),
            ("disk_reserve", config.memory.disk_reserve_bytes),
        ] {
            cluster.insert(key.into(), units::format_size_bytes(bytes).into());
        }
        let node = |port: u16, zone: Option<&String>| match zone {
            Some(zone) => json!({ "port": port, "zone": zone }),
            None => json!({ "port": port }),
        };
        let coordinator = |port: &u16| node(*port, config.coordinator_zones.get(port));
        let worker = |worker: &Worker| node(worker.port, worker.zone.as_ref());
        let file = json!({
            "cluster": cluster,
            "coordinator": config.coordinators.iter().map(coordinator).collect::<Value>(),
            "worker": config.workers.iter().map(worker).collect::<Value>(),
            "node": config.nodes.iter().map(worker).collect::<Value>(),
        });
        toml::to_string(&file).expect("tables of texts and numbers")
    }

    fn new_launcher(&self) -> Result<Launcher, Error> {
        Launcher::open(&self.work.join(CONFIG), self.launcher.program.clone())
    }

    /// Returns the launcher of the new cluster, which awaits the backup. Its nodes end with this process.
    pub async fn new_cluster(&mut self) -> Result<Launcher, Error> {
        let new = self.new_launcher()?;
        // A node that was just started has no pid file at the first `down`. The watchdog holds the lock, so
        // that it stops no node of the next attempt.
        let script = r#"for round in 1 2; do "$1" down --config "$2" >/dev/null; done"#;
        let args: [&OsStr; 2] = [new.program.as_ref(), new.path.as_ref()];
        let watchdog = self.lock.try_clone().and_then(|lock| Watchdog::holding(lock.into(), script, &args));
        self.watchdog = Some(watchdog.map_err(Error::io("start sh"))?);
        new.begin_restore().await?;
        for (old, new) in self.launcher.nodes().iter().zip(new.nodes()) {
            if let Ok(id) = fs::read_to_string(old.dir.join("id"))
                && !new.dir.join("id").exists()
            {
                write(&new.dir.join("id"), &id)?;
            }
        }
        Ok(new)
    }

    /// Stops the new cluster. If it `has_all` data, it takes the place of the old one from now on.
    pub async fn stop_new_cluster(&mut self, has_all: bool) -> Result<(), Error> {
        self.new_launcher()?.down(&|_| ()).await?;
        self.watchdog = None;
        if has_all { write(&self.work.join(COMPLETE), "") } else { Ok(()) }
    }

    /// Swaps the directories of the two clusters. Returns where those of the old one are.
    pub fn swap(self) -> Result<PathBuf, Error> {
        let (dir, new, old) = (&self.launcher.config.data_dir, self.work.join(NEW), self.work.join(OLD));
        let source = fs::read_to_string(self.work.join(SOURCE)).unwrap_or_default();
        if !self.fingerprints.lines().all(|line| source.lines().any(|known| known == line)) {
            return Err(Error::Failed(format!(
                "an old node has run since the migration began to swap the directories, and may have taken \
                 writes; the directories in {} have the old data: put them back into {}, after moving away \
                 any of the same names; then give {} another name, and run `quoring migrate` again",
                old.display(),
                dir.display(),
                self.work.display()
            )));
        }
        for from in self.old.iter().map(OldDirectory::path) {
            rename(from, &unused(&old.join(name(from))))?;
        }
        let is_wanted = |path: &PathBuf| is_node_dir_name(name(path)) || name(path) == RECORD_FILE;
        for from in entries(&new)?.into_iter().filter(is_wanted) {
            let to = dir.join(name(&from));
            if to.symlink_metadata().is_ok() {
                rename(&to, &unused(&old.join(name(&from))))?;
            }
            rename(&from, &to)?;
        }
        let kept = unused(&dir.join(KEPT));
        self.remove(&[NEW, BACKUP, CONFIG])?;
        if old.exists() {
            rename(&old, &kept)?;
        }
        self.remove(&[SOURCE, COMPLETE])?;
        // Whatever else somebody has put there stays.
        let _ = fs::remove_dir(&self.work);
        Ok(if kept.exists() { kept } else { dir.join(KEPT) })
    }

    /// Removes parts of the work, durably and in this order.
    fn remove(&self, parts: &[&str]) -> Result<(), Error> {
        for path in parts.iter().map(|part| self.work.join(part)).filter(|path| path.exists()) {
            let removed = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
            removed
                .and_then(|()| durable::sync_parent(&path))
                .map_err(Error::io(format!("remove {}", path.display())))?;
        }
        Ok(())
    }
}

/// Returns whether a rename moves the data of a node's directory, which it does within one file system.
fn can_be_renamed(node: &Path, data_dir: &Path) -> bool {
    let both = node.symlink_metadata().and_then(|node| Ok((node, data_dir.metadata()?)));
    both.is_ok_and(|(node, data_dir)| node.is_dir() && node.dev() == data_dir.dev())
}

fn name(path: &Path) -> &OsStr {
    path.file_name().unwrap_or_default()
}

/// Returns the entries of a directory in order; none if it does not exist.
fn entries(dir: &Path) -> Result<Vec<PathBuf>, Error> {
    let read = || fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>();
    let mut paths = if dir.exists() { read() } else { Ok(Vec::new()) }
        .map_err(Error::io(format!("read {}", dir.display())))?;
    paths.sort();
    Ok(paths)
}

/// Returns the path or, if that is taken, the first of `PATH.2`, `PATH.3` and so on that is not.
fn unused(path: &Path) -> PathBuf {
    let (mut found, mut number) = (path.to_owned(), 1);
    while found.symlink_metadata().is_ok() {
        number += 1;
        found = path.with_file_name(format!("{}.{number}", name(path).display()));
    }
    found
}

/// Moves a file or directory durably.
fn rename(from: &Path, to: &Path) -> Result<(), Error> {
    let moved = || {
        to.parent().map_or(Ok(()), raft_store::create_dir_durably)?;
        durable::rename(from, to)
    };
    moved().map_err(Error::io(format!("move {} to {}", from.display(), to.display())))
}

/// Writes a file durably, as a whole or not at all.
fn write(path: &Path, text: &str) -> Result<(), Error> {
    let written = || {
        path.parent().map_or(Ok(()), raft_store::create_dir_durably)?;
        durable::replace(path, text, Readers::All).map(drop)
    };
    written().map_err(Error::io(format!("write {}", path.display())))
}
