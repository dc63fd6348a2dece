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
    show,
};
use crate::cluster::diagnosis::kinds::{COORDINATORS_AT_RISK, SHARDS_AT_RISK};

/// Interval between probes with `--wait`.
const HEALTH_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Time limit for the findings, which a probe can do without.
const FINDINGS_TIMEOUT: Duration = Duration::from_secs(2);

/// The abstract socket of a wait that can be cancelled. It needs no file, and each pod has its own.
const CANCEL_SOCKET: &str = "\0quoring-health-wait";

/// Ask a node whether it is ready; exits with 1 and the reason if it is not
///
/// It also prints what is wrong with the cluster, if the token may see that. Those findings never change the
/// exit code.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    quoring health --server http://127.0.0.1:8080\n  \
    quoring health --check linearizable               whether all reads and writes work\n  \
    quoring health --check safe-to-stop --wait 5m     before a restart\n  \
    quoring health --check caught-up --wait 5m        after it")]
pub(super) struct Health {
    /// caught-up: it is ready, and its replicas have what they missed before its start; safe-to-stop:
    /// enough other voters of its groups are running; linearizable: it is ready, and reaches a leader with a
    /// majority for every shard
    #[arg(long, default_value = "ready", value_parser = ["ready", "caught-up", "safe-to-stop", "linearizable"])]
    check: String,
    /// Ask again until the check passes, for at most this long
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = duration)]
    wait: Duration,
    /// Let any process of this machine or pod end the wait with --cancel, as a preStop hook needs it
    #[arg(long, requires = "wait")]
    cancellable: bool,
    /// Do not ask, but end the wait of a command with --cancellable, which then exits with 1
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
            // Without --server, a node may come up at either default port.
            let client = self.connection.client()?;
            match client.check_health(&self.check).await {
                Ok(answer) => {
                    print_line(answer.trim_end())?;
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
/// out, and so are the risks that a small cluster has although all its nodes run.
async fn print_findings(client: &Client) -> Result<(), Failure> {
    let Ok(Ok(diagnosis)) = timeout(FINDINGS_TIMEOUT, client.diagnosis()).await else { return Ok(()) };
    let is_by_design =
        |it: &Finding| (COORDINATORS_AT_RISK.is(it) || SHARDS_AT_RISK.is(it)) && it.nodes.is_empty();
    show::findings(diagnosis.findings.iter().filter(|it| it.severity > Severity::Notice && !is_by_design(it)))
}

/// Returns once the wait is cancelled. A failure must not end the wait, as the node would be stopped then.
async fn cancellation() {
    if let Err(error) = async { UnixListener::bind(CANCEL_SOCKET)?.accept().await }.await {
        tracing::warn!(%error, "this wait cannot be cancelled");
        pending().await
    }
}
