//! A schedule of backups under random faults: it runs one job at a time, never loses its last good backup or
//! a base, and leaves nothing behind.

use std::{collections::BTreeSet, fs, path::Path};

use quoring::{
    cluster::rpc::{backup::GetBackups, settings::ChangeSettings},
    runtime::backup::{Backup, Location},
};
use quoring_api::{
    bodies::backups::{BackupSchedule, JobState},
    command::Timestamp,
};
use quoring_core::{
    config::{BackupPolicy, ClusterSettings, Schedule, WithOptions},
    coordinator::{backups::chains::Name, command::SettingsChange},
};

use super::{
    fault_kinds::with_changes,
    faults::Faults,
    requests::{self, run_on, spawn_on},
    scenario::{play, violation},
    world::Spec,
};

const FAULTS_MS: u64 = 20_000;
const SETTLE_MS: u64 = 180_000;

/// Returns the backups that have this file, or all for an empty name.
fn having(dir: &Path, file: &str) -> BTreeSet<Name> {
    let paths = fs::read_dir(dir).unwrap().flatten().map(|entry| entry.path());
    paths.filter(|path| path.join(file).exists()).filter_map(|path| Name::parse(path.to_str()?)).collect()
}

#[test]
fn scheduled_backups_outlast_faults() {
    let spec = Spec { coordinators: 3, workers: 3, spares: 1, shards: 2, ..Spec::default() };
    play("scheduled backups", 1, &spec, |world, seed| {
        let temporary = tempfile::tempdir().unwrap();
        let (dir, map) = (temporary.path(), world.map().unwrap());
        let mut policy =
            BackupPolicy::parse(&BackupSchedule::new(format!("file://{}", dir.display()))).unwrap();
        // The rate makes jobs last, so that faults hit them.
        (policy.every_ms, policy.keep_ms, policy.bytes_per_second) = (1_000, 6_000, 4_000.try_into().ok());
        let mut all = ClusterSettings::default();
        all.backup_schedule = Some(Schedule::new(policy, Some(Timestamp(0))));
        let change = SettingsChange { revision: map.settings_revision, settings: map.settings, auth: None };
        let change = WithOptions::new(ChangeSettings(change), all.options());
        run_on(world, 0, |node, deadline| async move { node.router().coordinate(change, deadline).await })?
            .map_err(violation)?;

        let (mut rng, mut faults) = (super::rng(seed, "schedule", 0), Faults::new(seed, with_changes()));
        let (mut has_good, mut of_faults, mut lists) = (false, BTreeSet::new(), Vec::new());
        for ms in 0..FAULTS_MS + SETTLE_MS {
            world.tick()?;
            match ms {
                ..FAULTS_MS => faults.step(world)?,
                FAULTS_MS => faults.end(world)?,
                _ => faults.repair(world)?,
            }
            if ms % 500 != 0 {
                continue;
            }
            let Some(at) = world.any_up(&mut rng) else { continue };
            lists.push(spawn_on(world, at, move |node, deadline| async move {
                let _ = node.router().write(requests::command(&(ms % 7).to_string(), "1"), deadline).await;
                node.router().coordinate(GetBackups, deadline).await
            }));
            for jobs in lists.iter_mut().filter_map(|list| list.try_recv().ok()?.ok()) {
                assert!(jobs.iter().filter(|job| job.state == JobState::Running).count() <= 1, "{jobs:?}");
            }
            // No node runs between two ticks, so this is what a crash of all nodes would leave.
            let (stored, complete) = (having(dir, ""), having(dir, "complete"));
            let good = &complete & &having(dir, "verified");
            assert!(!has_good || !good.is_empty(), "the last good backup is gone");
            has_good = !good.is_empty();
            verify(dir, &good);
            if ms <= FAULTS_MS {
                of_faults = stored;
            } else if good.len() >= 4 && stored.is_disjoint(&of_faults) {
                return Ok(());
            }
        }
        Err(violation(format!("the backups from the time of the faults stay: {:?}", having(dir, ""))))
    });
}

/// Verifies backups on another thread, outside the simulated time.
fn verify(dir: &Path, names: &BTreeSet<Name>) {
    let all = async {
        for name in names {
            let mut backup = Backup::open(&Location::Path(dir.join(name.to_string())), None).await.unwrap();
            backup.verify(|_| ()).await.unwrap();
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(all));
    });
}
