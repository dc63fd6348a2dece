//! `quoring migrate`: converts the directories of a cluster from before cluster version 1.

use std::{
    future::pending,
    path::{Path, PathBuf},
};

use clap::Args;
use quoring_core::config::Config;

use super::{
    data::block_on,
    exit::Failure,
    hints, local,
    restore::{
        inspect::{failed, verify},
        local_target, progress, say,
    },
};
use crate::{
    cluster::migrate::{self, Export, OldDirectory},
    runtime::backup::{Backup, Location},
    tools::{
        launcher::{Launcher, UpOptions},
        restore::restore_cluster,
    },
};

/// Convert data from before cluster version 1
///
/// Nodes refuse to open such data. Stop the cluster first, and keep clients away until the migration has
/// ended. Every acknowledged cell keeps its value, version, content type and TTL.
///
/// The command starts the nodes of cluster.toml, and stops them at the end. The old directories stay
/// unchanged until the new cluster has all data, and then move to before-migration in data_dir. To resume an
/// interrupted migration, run the same command again.
///
/// For a cluster on several machines, copy the directories of all workers to one machine. Then use --to to
/// write a backup, and create the new cluster with quoring restore.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    quoring down && quoring migrate && quoring up\n  \
    quoring migrate --to /backups/migrated worker-a worker-b worker-c")]
pub(super) struct Migrate {
    /// The file that describes the cluster
    #[arg(long, value_name = "FILE", default_value = Config::DEFAULT_PATH, conflicts_with = "to")]
    config: PathBuf,
    /// Only write a backup of DIR… to this new directory
    #[arg(long, value_name = "BACKUP", requires = "dirs")]
    to: Option<PathBuf>,
    /// The directories of the old workers
    #[arg(value_name = "DIR", requires = "to")]
    dirs: Vec<PathBuf>,
    /// Take a shard's newest copy even if most of its replicas are missing; acknowledged writes may be lost
    #[arg(long)]
    accept_loss: bool,
}

impl Migrate {
    pub(super) fn run(self) -> Result<(), Failure> {
        match &self.to {
            Some(to) => block_on(self.write_backup(to)),
            None => block_on(self.replace(&local::open(&self.config)?)),
        }
    }

    fn export<'a>(&self, dirs: &'a [OldDirectory], to: &'a Path) -> Export<'a> {
        Export { dirs, to, accept_loss: self.accept_loss, report: &say }
    }

    async fn write_backup(&self, to: &Path) -> Result<(), Failure> {
        if let Some(dir) = self.dirs.iter().find(|dir| !migrate::is_old(dir)) {
            let what = "is not the directory of a node from before cluster version 1";
            return Err(Failure::Usage(format!("{} {what}", dir.display())));
        }
        let dirs: Result<Vec<_>, _> = self.dirs.iter().map(|dir| OldDirectory::lock(dir)).collect();
        let (dirs, to) = (dirs.map_err(failed)?, std::path::absolute(to).map_err(failed)?);
        let exported = self.export(&dirs, &to).run().await.map_err(failed)?;
        let (_, cells) = open(&to).await?;
        say(&format!("wrote {cells} cells to {}; quoring restore creates a cluster from it", to.display()));
        let partitioner = serde_json::json!(exported.settings(&Default::default()).partitioner);
        say(&format!("That cluster needs partitioner = {partitioner}."));
        Ok(())
    }

    async fn replace(&self, launcher: &Launcher) -> Result<(), Failure> {
        let Some(mut migration) = launcher.migration(&say).await? else {
            let dir = launcher.config().data_dir.display();
            say(&format!("nothing to migrate: {dir} has no node from before cluster version 1"));
            return Ok(());
        };
        if !migration.is_complete() {
            let place = migration.backup();
            if !migration.has_backup() {
                migration.clear().await?;
                let exported = self.export(migration.old_dirs(), &place).run().await.map_err(failed)?;
                migration.record_backup(&exported.settings(&launcher.config().settings))?;
            }
            let filled = fill(&migration.new_cluster().await?, &place).await;
            migration.stop_new_cluster(filled.is_ok()).await?;
            filled?;
        }
        let kept = migration.swap()?;
        say(&hints::complete("migrated; to start the cluster, run `quoring up`"));
        say(&format!("The old directories are in {}: delete it when you are content.", kept.display()));
        Ok(())
    }
}

/// Opens and verifies a backup. Returns the number of its cells, too.
async fn open(place: &Path) -> Result<(Backup, u64), Failure> {
    let mut backup = Backup::open(&Location::Path(place.to_owned()), None).await.map_err(failed)?;
    let cells = verify(&mut backup, |_| true).await?;
    Ok((backup, cells))
}

/// Starts the new cluster, and restores the backup into it.
async fn fill(new: &Launcher, place: &Path) -> Result<(), Failure> {
    let (mut backup, cells) = open(place).await?;
    say("starting the new cluster");
    new.start(UpOptions { detach: true, ..UpOptions::default() }, &mut pending(), &|_| ()).await?;
    let target = local_target(new.clone()).await?;
    restore_cluster(&mut backup, &target, progress(cells)).await.map_err(failed)?;
    // A small backup is in before the last worker has joined.
    new.start(UpOptions { detach: true, wait: true, restart: false }, &mut pending(), &|_| ()).await?;
    new.wait_for_leaders().await?;
    say(&format!("the new cluster has all {cells} cells; stopping it"));
    Ok(())
}
