//! `quoring restore`. It verifies the whole backup before it starts or changes anything.

pub(super) mod inspect;

use std::{
    cell::Cell,
    collections::BTreeSet,
    future::pending,
    io::{self, Write as _},
    path::PathBuf,
};

use clap::Args;
use quoring_client::{Options, Target, TargetError};
use quoring_core::{
    config::{Config, TlsMode},
    shard::{consul, keys},
};

use self::inspect::{Source, bar, failed, moment, verify};
use super::{
    data::{Connection, block_on},
    exit::{Failure, print_line},
    local, show,
};
use crate::{
    runtime::backup::Head,
    tools::{
        launcher::{Launcher, UpOptions},
        restore::{self, restore_cluster, restore_counting},
    },
};

/// Restore a backup into a new cluster, or restore one table
///
/// The new cluster may have any number of nodes and shards. It takes partitioner, consul_datacenters,
/// max_value and token_cache_ttl from the backup, unless its cluster.toml sets them, and each difference is
/// printed. The cluster serves no data until the restore is complete. To resume an interrupted restore, run
/// the same command again.
///
/// The nodes of cluster.toml are started and left running. Start nodes on other machines with --restore, and
/// name one of them with --server.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    quoring restore /backups/monday --config cluster.toml\n  \
    quoring restore s3://backups/monday --key-file backup.key --server 10.0.0.1:8080\n  \
    quoring restore /backups/monday --into users\n  \
    quoring restore /backups/monday --table users --into users-monday")]
pub(super) struct Restore {
    #[command(flatten)]
    source: Source,
    /// The file that describes the cluster on this machine [default: cluster.toml, without --server and
    /// --into]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Serve the new cluster over TLS, as quoring up --tls does
    #[arg(long, conflicts_with = "into")]
    tls: bool,
    /// Restore one table into this table of a running cluster; cells that are not in the backup are kept
    #[arg(long, value_name = "TABLE")]
    into: Option<String>,
    /// The table to read from the backup [default: the table of --into]
    #[arg(long, value_name = "TABLE", requires = "into")]
    table: Option<String>,
    #[command(flatten)]
    connection: Connection,
}

impl Restore {
    pub(super) fn run(self) -> Result<(), Failure> {
        // The environment may still name the old cluster. Bootstrapping a new one overwrites nothing.
        let names_server = match self.into {
            Some(_) => self.connection.names_server(),
            None => self.connection.overrides_server(),
        };
        if self.config.is_some() && names_server {
            return Err(Failure::Usage(
                "name the cluster by --config or by --server (QUORING_SERVER), not both".into(),
            ));
        }
        let is_local = self.into.is_none() && !self.connection.names_server();
        let config = self.config.clone().or(is_local.then(|| Config::DEFAULT_PATH.into()));
        let launcher = config.as_deref().map(local::open).transpose()?;
        match &self.into {
            Some(into) => block_on(self.put_back(launcher, into)),
            None => block_on(self.found(launcher)),
        }
    }

    async fn target(&self, launcher: Option<Launcher>) -> Result<Target, Failure> {
        match launcher {
            Some(launcher) => local_target(launcher).await,
            None => Target::of(self.connection.client()?).await.map_err(failed),
        }
    }

    async fn put_back(&self, launcher: Option<Launcher>, into: &str) -> Result<(), Failure> {
        let (mut backup, from) = (self.source.open().await?, self.table.as_deref().unwrap_or(into));
        let (table, _) = keys::table(from);
        let cells = verify(&mut backup, |key| key.starts_with(&table)).await?;
        if cells == 0 {
            return Err(Failure::NotFound(format!(
                "the backup has no table {from:?}: name one with --table"
            )));
        }
        let target = self.target(launcher).await?;
        let (written, leased) =
            restore_counting(&mut backup, from, into, &target, progress(cells)).await.map_err(failed)?;
        print_line(&format!("restored {written} cells as of {} into table {into:?}", moment(&backup)))?;
        if leased > 0 {
            let noun = if leased == 1 { "cell" } else { "cells" };
            print_line(&format!("left out {leased} {noun} with a lease, which would have become permanent"))?;
        }
        Ok(())
    }

    async fn found(&self, mut launcher: Option<Launcher>) -> Result<(), Failure> {
        let mut backup = self.source.open().await?;
        if let Some(launcher) = &launcher {
            self.check(launcher.config(), &backup.manifest().head)?;
        }
        let mut datacenters = BTreeSet::new();
        let note = |key: &[u8]| {
            datacenters.extend(consul::datacenter_of(key));
            true
        };
        let cells = verify(&mut backup, note).await?;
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
            let remarks = restore::settings::adopt(&backup, &datacenters, &target).await?;
            // The operator may want to stop. Programs read the progress from the first lines of the output.
            for warning in &remarks.warnings {
                let _ = writeln!(io::stderr(), "warning: {warning}");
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
        about_settings.iter().for_each(|line| say(line));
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

/// Waits until a node of a `cluster.toml` answers.
pub(super) async fn local_target(launcher: Launcher) -> Result<Target, Failure> {
    // Each node has a local token of its own, and a new one after a restart.
    let nodes = launcher.nodes();
    let connect = move |node: usize| launcher.client(&nodes[node % nodes.len()], Options::DEFAULT_TIMEOUT);
    Target::reach(connect).await.map_err(failed)
}

/// Prints a line. A restore goes on if nobody reads it.
pub(super) fn say(line: &str) {
    let _ = print_line(line);
}

/// Shows the progress as a bar or, without a terminal, as a line for each tenth.
pub(super) fn progress(cells: u64) -> impl Fn(u64) {
    let (bar, shown) = (bar("restoring", cells), Cell::new(None));
    move |done| {
        bar.set_position(done);
        let percent = done * 100 / cells.max(1);
        if bar.is_hidden() && shown.replace(Some(percent / 10)) != Some(percent / 10) {
            say(&format!("restoring: {done} of {cells} cells ({percent}%)"));
        }
    }
}
