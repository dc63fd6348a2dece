//! `quoring version`: shows and raises the cluster version.

use clap::{Args, Subcommand};
use quoring_api::format::SUPPORTED;
use quoring_core::coordinator::settings::version::NodeVersions;

use crate::cli::{
    data::{Connection, block_on},
    exit::{Failure, print_line},
    operations::review::DryRun,
    table,
};

/// Show the cluster version, or raise it after an upgrade
///
/// Nodes use no feature that is newer than the cluster version. Until you raise it, each node can return to
/// its earlier binary. For the version of this program, run quoring --version.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  quoring version\n  quoring version raise")]
pub(in crate::cli) struct Version {
    #[command(subcommand)]
    command: Option<VersionCommand>,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, Subcommand)]
enum VersionCommand {
    /// Show the active version, and those that each node supports
    Show,
    /// Raise the version permanently; every node must be running and support the new version
    Raise {
        /// The new version [default: the newest]
        #[arg(value_name = "VERSION")]
        to: Option<u32>,
        #[command(flatten)]
        dry_run: DryRun,
    },
}

impl Version {
    pub(in crate::cli) fn run(self) -> Result<(), Failure> {
        let client = self.connection.client()?;
        let versions = block_on(async {
            match self.command {
                Some(VersionCommand::Raise { to, dry_run }) => dry_run.run(client.raise_version(to)).await,
                Some(VersionCommand::Show) | None => {
                    print_line(&format!(
                        "quoring {} supports cluster versions {SUPPORTED}",
                        env!("CARGO_PKG_VERSION")
                    ))?;
                    Ok(Some(client.versions().await?))
                }
            }
        })?;
        let Some(versions) = versions else { return Ok(()) };
        let row = |NodeVersions { node, addr, supports }| {
            vec![
                node.to_string(),
                addr,
                supports.map_or("does not respond".into(), |range| range.to_string()),
            ]
        };
        let rows: Vec<_> = versions.nodes.into_iter().map(row).collect();
        print_line(&format!("the cluster is at version {}\n", versions.version))?;
        table::print(&["NODE", "ADDR", "SUPPORTS"], &rows)
    }
}
