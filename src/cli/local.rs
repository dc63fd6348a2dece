//! `quoring up` and `down`: run the cluster of a `cluster.toml` on this machine.

use std::{
    io,
    path::{Path, PathBuf},
    pin::pin,
};

use clap::Args;
use quoring_api::bodies::standby::StandbyState;
use quoring_core::config::Config;

use super::{
    data::block_on,
    exit::Failure,
    hints,
    log::lines::LineWriter,
    nodes::{Signals, shutdown_signal},
    show,
};
use crate::{
    runtime::trace,
    tools::launcher::{Ended, Launcher, Started, UpOptions},
};

#[derive(Debug, Args)]
struct ConfigFile {
    /// The file that describes the cluster
    #[arg(long, value_name = "FILE", default_value = Config::DEFAULT_PATH)]
    config: PathBuf,
}

impl ConfigFile {
    fn open(&self) -> Result<Launcher, Failure> {
        open(&self.config)
    }
}

/// Returns the launcher of a `cluster.toml`, whose nodes run this program.
pub(super) fn open(config: &Path) -> Result<Launcher, Failure> {
    Ok(Launcher::open(config, program()?)?)
}

/// Returns the path of this program.
pub(super) fn program() -> Result<PathBuf, Failure> {
    std::env::current_exe()
        .map_err(|error| Failure::Failed(format!("cannot find the path of this program: {error}")))
}

/// Returns a writer for progress on stdout. A slow reader must not keep this process from watching its
/// nodes.
fn reporter() -> Result<LineWriter, Failure> {
    LineWriter::start(io::stdout())
        .map_err(|error| Failure::Failed(format!("cannot start a thread: {error}")))
}

/// Start the nodes of cluster.toml on this machine
///
/// Each node that is not running yet starts as its own process. Its directory is coordinator-PORT or
/// worker-PORT in data_dir, and contains its log, node.log. The command stays in the foreground unless you
/// give --detach. Ctrl-C or SIGTERM gracefully stops the nodes that the command has started.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    quoring up\n  \
    quoring up --detach --wait && curl -X PUT --data-binary hello localhost:8001/kv/greeting\n  \
    quoring up --detach --restart --config other/cluster.toml")]
pub(super) struct Up {
    #[command(flatten)]
    config: ConfigFile,
    /// Return once every node responds, and leave the nodes running
    #[arg(long)]
    detach: bool,
    /// Return once every shard has a leader, and leave the nodes running; implies --detach
    #[arg(long)]
    wait: bool,
    /// Restart a node that has died, after 1 s to 30 s; with --detach, a background process restarts it
    #[arg(long)]
    restart: bool,
    /// Serve over TLS. If cluster.toml names no certificates, they are created in data_dir/tls, and used
    /// until that directory is removed
    #[arg(long)]
    tls: bool,
    /// Run as the background process that restarts nodes
    #[arg(long, hide = true, requires = "restart", conflicts_with_all = ["detach", "wait"])]
    in_background: bool,
}

impl Up {
    pub(super) fn run(self) -> Result<(), Failure> {
        let mut launcher = self.config.open()?;
        if self.tls {
            launcher.use_tls()?;
        }
        hints::use_cluster(&launcher);
        let options = UpOptions { detach: self.detach || self.wait, wait: self.wait, restart: self.restart };
        if self.in_background {
            // Fails if this process already leads a session, which serves as well.
            let _ = rustix::process::setsid();
        }
        block_on(up(&launcher, options, self.in_background))
    }
}

async fn up(launcher: &Launcher, options: UpOptions, in_background: bool) -> Result<(), Failure> {
    let mut shutdown = pin!(shutdown_signal(Signals::new(true)?));
    let reporter = reporter()?;
    let report = |line: &str| reporter.write_line(&hints::complete(line));
    if let Some(warning) = trace::export::warning() {
        report(&format!("warning: {warning}"));
    }
    let started = if options.detach && options.restart {
        launcher.start_supervisor(options, &report).await?;
        None
    } else {
        let started = launcher.start(options, &mut shutdown, &report).await?;
        Some(started.ok_or_else(|| Failure::Failed("stopped before every node was up".to_owned()))?)
    };
    let is_standby = launcher.is_restoring()
        && launcher.standby().await.is_some_and(|it| it.state != StandbyState::Promoted);
    if launcher.is_restoring()
        && let Some(started) = &started
    {
        if started.ready() {
            // The restore has ended without removing its mark.
            launcher.end_restore()?;
        } else if options.wait && !is_standby {
            return Err(Failure::Failed(
                "the restore is not complete: repeat your quoring restore command".into(),
            ));
        }
    }
    if options.wait {
        launcher.wait_for_leaders().await?;
        report("every shard has a leader");
    }
    if is_standby {
        report("The cluster is a standby: run quoring restore with --follow, or with --promote to open it.");
    } else if !in_background {
        report(&show::urls(launcher.config(), options.wait || started.as_ref().is_some_and(Started::ready)));
    }
    let Some(started) = started.filter(|_| !options.detach) else { return Ok(()) };
    if !in_background {
        report(match started.own() {
            0 => "All nodes were already running. ^C leaves them running; `quoring down` stops them.",
            _ => "^C stops the nodes that were started here.",
        });
    }
    match launcher.supervise(started, options.restart, &mut shutdown, &report).await? {
        Ended::Asked | Ended::AllStopped => Ok(()),
        Ended::AllDied => Err(Failure::Failed("all nodes have stopped".to_owned())),
    }
}

/// Stop the nodes of cluster.toml on this machine
///
/// Each node hands over the groups that it leads, and stops. A node that still runs 10 s after its stop_delay
/// is killed.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  quoring down")]
pub(super) struct Down {
    #[command(flatten)]
    config: ConfigFile,
}

impl Down {
    pub(super) fn run(self) -> Result<(), Failure> {
        let launcher = self.config.open()?;
        let reporter = reporter()?;
        let report = |line: &str| reporter.write_line(line);
        let stopped = block_on(async { Ok(launcher.down(&report).await?) })?;
        if stopped == 0 {
            report("nothing was running");
        }
        Ok(())
    }
}
