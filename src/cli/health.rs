//! `quoring health`: a probe for places without `curl`, such as the container image.

use std::{future::pending, time::Duration};

use clap::Args;
use quoring_api::bodies::diagnosis::{Finding, Severity};
use quoring_client::Client;
use tokio::{
    net::{UnixListener, UnixStream},
    time::{Instant, sleep, timeout},
};

use super::{
    data::{Connection, block_on, duration},
    exit::{Failure, print_line},
    hints, show,
};
use crate::cluster::diagnosis::kinds::{COORDINATORS_AT_RISK, SHARDS_AT_RISK, ZONE_AT_RISK};

/// Interval between probes with `--wait`.
const HEALTH_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Time limit for the findings, which a probe can do without.
const FINDINGS_TIMEOUT: Duration = Duration::from_secs(2);

/// The abstract socket of a wait that can be cancelled. It needs no file, and each pod has its own.
const CANCEL_SOCKET: &str = "\0quoring-health-wait";

/// Check whether a node is ready
///
/// If the node is not ready, the command prints the reason and exits with 1. It also prints the cluster's
/// problems, if your token may see them. Those findings never change the exit code.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    quoring health --server http://127.0.0.1:8080\n  \
    quoring health --check linearizable            # do reads and writes work?\n  \
    quoring health --check safe-to-stop --wait 5m  # before a restart\n  \
    quoring health --check caught-up --wait 5m     # after a restart")]
pub(super) struct Health {
    /// What to check. caught-up: the node is ready, and has the writes that it missed while it was down.
    /// safe-to-stop: each of its Raft groups has enough other running voters, and its files would let it
    /// start again. connected: the node is ready, and reaches the leaders that other nodes reach.
    /// linearizable: the node is ready, and reaches a leader with a majority for every shard
    #[arg(long, default_value = "ready", value_parser = ["ready", "caught-up", "safe-to-stop", "connected", "linearizable"])]
    check: String,
    /// Retry until the check passes, for at most this long
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = duration)]
    wait: Duration,
    /// Let any process of this machine or pod end the wait with --cancel; useful in a preStop hook
    #[arg(long, requires = "wait")]
    cancellable: bool,
    /// End the wait of a command that runs with --cancellable; that command then exits with 1
    #[arg(long, conflicts_with_all = ["wait", "check"])]
    cancel: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Health {
    pub(super) fn run(self) -> Result<(), Failure> {
        block_on(async {
            if self.cancel {
                let none = |_| Failure::Failed("no quoring health --cancellable is waiting here".into());
                return UnixStream::connect(CANCEL_SOCKET).await.map(drop).map_err(none);
            }
            tokio::select! {
                result = self.poll() => result,
                () = cancellation(), if self.cancellable => Err(Failure::Failed("the wait was cancelled".into())),
            }
        })
    }

    async fn poll(&self) -> Result<(), Failure> {
        let start = Instant::now();
        loop {
            // Without --server, the node may come up during the wait.
            let client = match self.connection.client_for_check(&self.check) {
                Err(Failure::Failed(_)) if start.elapsed() < self.wait => {
                    sleep(HEALTH_POLL_INTERVAL).await;
                    continue;
                }
                client => client?,
            };
            match client.check_health(&self.check).await {
                Ok(answer) => {
                    print_line(&hints::complete(answer.trim_end()))?;
                    return print_findings(&client).await;
                }
                Err(error) if start.elapsed() >= self.wait => {
                    if error.status().is_some() {
                        // A closed pipe must not turn the failure into a success.
                        let _ = print_findings(&client).await;
                    }
                    return Err(error.into());
                }
                Err(_) => sleep(HEALTH_POLL_INTERVAL).await,
            }
        }
    }
}

/// Prints what is wrong, if the node tells it soon. Scripts compare the output with `OK`, so notices are left
/// out, and so are the risks that a cluster has by its layout although all its nodes run.
async fn print_findings(client: &Client) -> Result<(), Failure> {
    let Ok(Ok(diagnosis)) = timeout(FINDINGS_TIMEOUT, client.diagnosis()).await else { return Ok(()) };
    let is_by_design = |it: &Finding| {
        ZONE_AT_RISK.is(it) || (COORDINATORS_AT_RISK.is(it) || SHARDS_AT_RISK.is(it)) && it.nodes.is_empty()
    };
    show::findings(diagnosis.findings.iter().filter(|it| it.severity > Severity::Notice && !is_by_design(it)))
}

/// Returns once the wait is cancelled. A failure must not end the wait, as the node would be stopped then.
async fn cancellation() {
    if let Err(error) = async { UnixListener::bind(CANCEL_SOCKET)?.accept().await }.await {
        tracing::warn!(%error, "this wait cannot be cancelled");
        pending().await
    }
}
