//! The source: writers and a continuous schedule, among faults, moves, splits and merges.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use quoring::{
    cluster::rpc::settings::ChangeSettings, runtime::backup::Location, tools::restore::standby::backup_at,
};
use quoring_api::{bodies::backups::BackupSchedule, command::Timestamp, units::parse_time_ms};
use quoring_core::{
    config::{BackupPolicy, ClusterSettings, Schedule, WithOptions},
    coordinator::command::SettingsChange,
};

use super::writers::{self, Counts, Writers};
use crate::{
    fault_kinds::with_changes,
    faults::Faults,
    merger::Merger,
    requests::run_on,
    scenario::violation,
    world::{Failure, World},
};

const FAULTS_MS: u64 = 20_000;
const SETTLE_MS: u64 = 120_000;
const LOOK_MS: u64 = 100;

/// The time between two ordinary backups, of which `keep` has 48.
const ORDINARY_MS: u64 = 8_000;

/// What the source has left.
pub(super) struct History {
    pub(super) dir: tempfile::TempDir,
    /// The files in the order of their appearance, with the simulated time.
    pub(super) files: Vec<(u64, PathBuf)>,
    /// The data of each delta, by its name.
    pub(super) deltas: BTreeMap<String, Counts>,
}

fn walk(dir: &Path, files: &mut Vec<PathBuf>) {
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() { walk(&path, files) } else { files.push(path) }
    }
}

pub(super) fn name_of_delta(path: &Path) -> Option<&str> {
    path.file_name()?.to_str().filter(|name| name.ends_with(".delta"))
}

fn time_of(delta: &str) -> Timestamp {
    let time = delta.split('-').nth(1).unwrap();
    let time = format!("{}-{}-{}:{}:{}", &time[..4], &time[4..6], &time[6..11], &time[11..13], &time[13..]);
    Timestamp(parse_time_ms(&time).unwrap())
}

fn schedule(world: &mut World, dir: &Path) -> Result<(), Failure> {
    let mut policy = BackupPolicy::parse(&BackupSchedule::new(format!("file://{}", dir.display()))).unwrap();
    policy.every_ms = 1_000;
    policy.keep_ms = 48 * ORDINARY_MS;
    let mut all = ClusterSettings::default();
    all.backup_schedule = Some(Schedule::new(policy, Some(Timestamp(0))));
    let map = world.map().unwrap();
    let change = SettingsChange { revision: map.settings_revision, settings: map.settings, auth: None };
    let change = WithOptions::new(ChangeSettings(change), all.options());
    let set =
        run_on(world, 0, |node, deadline| async move { node.router().coordinate(change, deadline).await })?;
    set.map(drop).map_err(violation)
}

pub(super) fn run(world: &mut World, seed: u64) -> Result<History, Failure> {
    let mut history =
        History { dir: tempfile::tempdir().unwrap(), files: Vec::new(), deltas: BTreeMap::new() };
    schedule(world, history.dir.path())?;
    let mut writers = Writers::new(seed);
    let mut faults = Faults::new(seed, with_changes());
    let mut merger = Merger::new(seed, false);
    let mut after_faults = Counts::default();
    let mut calm_files = Vec::new();
    for ms in 0..FAULTS_MS + SETTLE_MS {
        world.tick()?;
        writers.step(world);
        let has_backup = history.files.iter().any(|file| file.1.ends_with("verified"));
        match ms {
            ..FAULTS_MS if has_backup => {
                // Cuts need moments in which no shard is frozen.
                if ms / 1_000 % 3 == 0 {
                    merger.step(world, &mut faults);
                }
                faults.step(world)?
            }
            ..FAULTS_MS => {}
            FAULTS_MS => {
                after_faults = writers.done;
                faults.end(world)?
            }
            _ => faults.repair(world)?,
        }
        if ms % LOOK_MS != 0 {
            continue;
        }
        let mut files = Vec::new();
        walk(history.dir.path(), &mut files);
        files.retain(|file| history.files.iter().all(|known| known.1 != *file));
        // The last files of a backup must not appear before its parts.
        files.sort_by_key(|file| (file.extension().is_none(), file.clone()));
        calm_files.extend(files.iter().filter(|_| ms > FAULTS_MS).cloned());
        history.files.extend(files.into_iter().map(|file| (world.now, file)));
        let mut since_backup = calm_files.iter().skip_while(|file| !file.ends_with("verified"));
        if since_backup.by_ref().filter_map(|file| name_of_delta(file)).count() >= 3 {
            return history.judge(after_faults).map(|()| history);
        }
    }
    Err(violation("the backups do not go on after the faults"))
}

impl History {
    /// Checks that no fault has made a gap, and that a restore to the time of each delta gives an instant.
    fn judge(&mut self, after_faults: Counts) -> Result<(), Failure> {
        // A failed job's files were removed again.
        self.files.retain(|file| file.1.exists());
        let mut names: Vec<_> = self.files.iter().filter_map(|file| name_of_delta(&file.1)).collect();
        names.sort_unstable_by_key(|name| time_of(name));
        let mut last = Counts::default();
        for name in names {
            if name.ends_with("-none.delta") && !name.starts_with("000000000001-") {
                return Err(violation(format!("a gap lies before {name}")));
            }
            let Some(cells) = cells_at(self.dir.path(), time_of(name)) else { continue };
            let counts = writers::judge(name, &cells)?;
            if (0..counts.len()).any(|writer| counts[writer] < last[writer]) {
                return Err(violation(format!("{name} goes back from {last:?} to {counts:?}")));
            }
            last = counts;
            self.deltas.insert(name.to_owned(), counts);
        }
        if (0..last.len()).any(|writer| last[writer] < after_faults[writer].max(1)) {
            return Err(violation(format!(
                "the last delta has {last:?}, and lacks some of {after_faults:?}"
            )));
        }
        Ok(())
    }
}

/// Reads on another thread, outside the simulated time. A time before the first ordinary backup has no cells.
fn cells_at(dir: &Path, at: Timestamp) -> Option<Vec<(bytes::Bytes, bytes::Bytes)>> {
    let read = async {
        let mut backup = backup_at(Location::Path(dir.into()), at).await.unwrap()?;
        backup.verify(|_| ()).await.unwrap();
        let mut cells = Vec::new();
        for section in backup.manifest().sections.clone() {
            backup.seek_cells(section.key_range).await.unwrap();
            while let Some(cell) = backup.next().await.unwrap() {
                cells.push(cell);
            }
        }
        Some(cells)
    };
    let run = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(read);
    std::thread::scope(|scope| scope.spawn(run).join().unwrap())
}
