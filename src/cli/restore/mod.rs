//! `quoring restore`. It verifies all that it will read before it starts or changes anything.

pub(super) mod etcd_file;
pub(super) mod inspect;
mod keyspace;
mod progress;
pub(super) mod question;
mod report;
mod source;
mod standby;
mod time;
mod undo;

use std::{collections::BTreeSet, future::pending, path::PathBuf};

use clap::{ArgGroup, Args, Id, builder::Resettable};
use quoring_api::format::ClusterVersion;
use quoring_client::{Options, Target, TargetError};
use quoring_core::{
    config::{Config, TlsMode},
    shard::{consul, etcd::Phase},
};

pub(super) use self::progress::{progress, say};
use self::{
    inspect::{moment, verify_with},
    source::{Source, failed, warn},
    undo::Undo,
};
use super::{
    data::{Connection, block_on, runtime},
    exit::Failure,
    hints, local, show,
};
use crate::{
    runtime::backup::{self, Head},
    tools::{
        launcher::{Launcher, UpOptions},
        restore::{self, keyspace::Keyspaces, restore_cluster},
    },
};

/// Restore a backup into a new cluster, or undo a mistake
///
/// With --into, keys or rows go back into a running cluster. At a terminal, the command asks before it
/// overwrites a value. A script is not asked. The exit code is 4 if the backup has nothing that matches.
///
/// With --keyspace, one etcd keyspace of a running cluster is replaced, and its revision rises. The command
/// asks first if the keyspace has keys. The keyspace serves no client until the restore is complete.
///
/// A new cluster may have any number of nodes and shards. It takes the settings that its data and clients
/// need, such as partitioner and allowed_hosts, from the backup, unless its cluster.toml sets them. Each
/// difference is printed. The cluster serves no data until the restore is complete. To resume an interrupted
/// restore, run the same command again. If --at was relative, give it the time of the backup instead, which
/// the first run has printed.
///
/// The nodes of cluster.toml are started and left running. Start nodes on other machines with --restore, and
/// name one of them with --server.
///
/// With --follow, the new cluster is a standby: it keeps taking the backups that a schedule writes to FROM,
/// and serves no data. The command runs until --promote has taken the newest whole backup and opened the
/// cluster. Both may be interrupted and run again.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    quoring restore /backups/monday --config cluster.toml\n  \
    quoring restore s3://backups/monday --key-file backup.key --server 10.0.0.1:8080\n  \
    quoring restore /backups/production --at '2h ago' --into kv --prefix app/ --missing\n  \
    quoring restore /backups/monday --into consul/dc1 --key terraform/app\n  \
    quoring restore /backups/monday --into users --dry-run\n  \
    quoring restore /backups/monday --table users --into users-monday\n  \
    quoring restore /backups/monday --keyspace team-a\n  \
    quoring restore s3://backups/production --follow --server 10.1.0.1:8080\n  \
    quoring restore s3://backups/production --promote --server 10.1.0.1:8080")]
#[command(group(ArgGroup::new("standby").args(["follow", "promote"]).conflicts_with_all(["at", "into", "keyspace"])))]
#[command(mut_arg("of_cluster", |cluster| cluster.requires(Resettable::<Id>::Reset)))]
#[command(mut_arg("key", |key| key.requires(Resettable::<Id>::Reset).value_name("KEY").help_heading(None::<&str>).help(
    "Restore only this key, as --row does; with --cert, the file of the client certificate's private key"
)))]
pub(super) struct Restore {
    #[command(flatten)]
    source: Source,
    /// The file that describes the cluster on this machine [default: cluster.toml, without --server,
    /// --into and --keyspace]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Serve the new cluster over TLS, as quoring up --tls does
    #[arg(long, conflicts_with_all = ["into", "keyspace"])]
    tls: bool,
    /// Make the new cluster a standby of the cluster whose schedule writes to FROM, and keep it current
    #[arg(long)]
    pub(super) follow: bool,
    /// Open a standby with the newest whole backup; asks first if the source still writes backups
    #[arg(long)]
    promote: bool,
    #[command(flatten)]
    undo: Undo,
    #[command(flatten)]
    connection: Connection,
}

impl Restore {
    pub(super) fn run(self) -> Result<(), Failure> {
        let selection = self.undo.selection(self.connection.key_without_cert())?;
        // The environment may still name the old cluster. Bootstrapping a new one overwrites nothing.
        let names_server = match self.undo.destination() {
            Some(_) => self.connection.names_server(),
            None => self.connection.overrides_server(),
        };
        if self.config.is_some() && names_server {
            return Err(Failure::Usage(
                "name the cluster by --config or by --server (QUORING_SERVER), not both".into(),
            ));
        }
        let is_local = self.undo.destination().is_none() && !self.connection.names_server();
        let config = self.config.clone().or(is_local.then(|| Config::DEFAULT_PATH.into()));
        let launcher = config.as_deref().map(local::open).transpose()?;
        match self.undo.destination() {
            None if self.follow || self.promote => {
                let runtime = runtime()?;
                let ended = runtime.block_on(Box::pin(self.stand_by(launcher)));
                // A thread that waits for a mount which hangs would keep the command from ending.
                runtime.shutdown_background();
                ended
            }
            Some(into) => {
                block_on(self.undo.run(&self.source, &selection, into, Box::pin(self.target(launcher))))
            }
            None => block_on(self.found(launcher)),
        }
    }

    async fn target(&self, launcher: Option<Launcher>) -> Result<Target, Failure> {
        match launcher {
            Some(launcher) => local_target(launcher).await,
            None => Target::of(self.connection.client()?).await.map_err(failed),
        }
    }

    async fn stand_by(&self, mut launcher: Option<Launcher>) -> Result<(), Failure> {
        let follower = self.source.follower()?;
        if let Some(launcher) = &mut launcher {
            // A promotion that is repeated may find the cluster open.
            if self.follow {
                launcher.begin_restore().await?;
            }
            if self.tls {
                launcher.use_tls()?;
            }
            if launcher.is_restoring() {
                launcher
                    .start(UpOptions { detach: true, ..UpOptions::default() }, &mut pending(), &say)
                    .await?;
            }
        }
        let follower = follower(standby::link(self.target(launcher.clone()).await?)).telling(say);
        if self.follow {
            return standby::follow(follower).await;
        }
        standby::promote(follower, self.undo.yes).await?;
        if let Some(launcher) = launcher.filter(Launcher::is_restoring) {
            launcher.end_restore()?;
        }
        Ok(())
    }

    async fn found(&self, mut launcher: Option<Launcher>) -> Result<(), Failure> {
        let (mut backup, _) = self.source.open(say).await?;
        if let Some(launcher) = &launcher {
            self.check(launcher.config(), &backup.manifest().head)?;
        }
        let (mut datacenters, mut keyspaces) = (BTreeSet::new(), Keyspaces::default());
        let mut note = |key: &[u8]| {
            datacenters.extend(consul::datacenter_of(key));
            true
        };
        let cells = verify_with(&mut backup, &mut keyspaces, &mut note).await?;
        if let Some(launcher) = &mut launcher {
            launcher.begin_restore().await?;
            if self.tls {
                launcher.use_tls()?;
            }
            launcher.start(UpOptions { detach: true, ..UpOptions::default() }, &mut pending(), &say).await?;
        }
        let (target, has_auth) = (self.target(launcher.clone()).await?, backup.manifest().head.auth.enabled);
        let lacks_tokens = has_auth && backup.manifest().head.auth.tokens.is_empty();
        if lacks_tokens {
            say(
                "This backup was made without the coordinators, and has no tokens: use a node's local.token.",
            );
        }
        let restored = async {
            Box::pin(check_keyspaces(&keyspaces, &target)).await?;
            let remarks = restore::settings::adopt(&backup, &datacenters, &target).await?;
            // The operator may want to stop. Programs read the progress from the first lines of the output.
            for warning in &remarks.warnings {
                warn(warning);
            }
            Ok((restore_cluster(&mut backup, &target, progress(cells)).await?, remarks.notes))
        };
        let (is_new, about_settings) = restored.await.map_err(|error| match error {
            restore::Error::Cluster(TargetError::Refused(why))
                if has_auth && !lacks_tokens && why.status().is_some_and(|status| status == 401) =>
            {
                failed(format!("{why}; once a restore has begun, it needs a root token of the old cluster"))
            }
            error => failed(error),
        })?;
        if let Some(launcher) = &launcher {
            launcher.end_restore()?;
            // A small backup is in before the last worker has joined.
            let until_ready = UpOptions { detach: true, wait: true, restart: false };
            launcher.start(until_ready, &mut pending(), &|_| ()).await?;
            launcher.wait_for_leaders().await?;
        }
        if !is_new {
            return Err(failed("this cluster was restored from this backup before; nothing was changed"));
        }
        about_settings.iter().for_each(|line| drop(hints::print(line)));
        say(&format!("restored {cells} cells as of {}", moment(&backup)));
        if lacks_tokens {
            say("Create the tokens again, with --token-file DIR/local.token.");
        } else if has_auth {
            say("The tokens of that moment are valid: revoke again those that were revoked since.");
        } else if let Some(launcher) = &launcher {
            say(&show::urls(launcher.config(), true));
        }
        Ok(())
    }

    /// Refuses a `cluster.toml` whose cluster could not take the backup.
    fn check(&self, config: &Config, head: &Head) -> Result<(), Failure> {
        let modes =
            [config.tls.as_ref().map(|tls| tls.mode), config.secret.as_ref().map(|secret| secret.mode)];
        if config.workers.is_empty() && config.nodes.is_empty() {
            Err(failed("the cluster has no place for data: add a [[worker]] or a [[node]]"))
        } else if head.auth.enabled && !self.tls && !modes.contains(&Some(TlsMode::Required)) {
            Err(failed(
                "the backup's cluster required tokens, and so will this one: set secret_file, or use --tls",
            ))
        } else {
            Ok(())
        }
    }
}

/// Refuses a cluster that may have older binaries, which would not raise the revisions of keyspaces.
async fn check_keyspaces(keyspaces: &Keyspaces, target: &Target) -> Result<(), restore::Error> {
    for (name, _) in keyspaces.statuses.iter().filter(|(_, status)| status.phase == Phase::Restoring) {
        warn(&format!(
            "the keyspace {name:?} was being restored, and stays closed until --keyspace restores it"
        ));
    }
    let needed = ClusterVersion::ETCD;
    if keyspaces.statuses.is_empty() {
        return Ok(());
    }
    let version = target.clone().call(|client| async move { client.versions().await }).await?.version;
    if version < needed {
        let why = format!("the backup has etcd keyspaces, so the new cluster needs cluster version {needed}");
        return Err(backup::Error::Invalid(why).into());
    }
    if version < ClusterVersion::KEPT_REVISIONS {
        warn("below cluster version 14, the revisions of keyspaces rise to 14 or more digits");
        for name in keyspaces.request_limits.keys() {
            warn(&format!("below cluster version 14, the keyspace {name:?} loses its --max-request"));
        }
    } else {
        keyspace::warn_of_raised_source();
    }
    Ok(())
}

/// Waits until a node of a `cluster.toml` answers.
pub(super) async fn local_target(launcher: Launcher) -> Result<Target, Failure> {
    // Each node has a local token of its own, and a new one after a restart.
    let nodes = launcher.nodes();
    let connect = move |node: usize| launcher.client(&nodes[node % nodes.len()], Options::DEFAULT_TIMEOUT);
    Target::reach(connect).await.map_err(failed)
}
