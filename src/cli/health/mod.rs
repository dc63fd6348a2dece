//! `quoring health`: a probe for places without `curl`, such as the container image.

use std::time::Duration;

use clap::Args;
use tokio::time::{Instant, sleep};

use super::{
    data::{Connection, block_on, duration},
    exit::{Failure, print_line},
};

/// Interval between probes with `--wait`.
const HEALTH_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Ask a node whether it is ready; exits with 1 and the reason if it is not
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    quoring health --server http://127.0.0.1:8080\n  \
    quoring health --check safe-to-stop --wait 5m     before a restart\n  \
    quoring health --check caught-up --wait 5m        after it")]
pub(super) struct Health {
    /// caught-up: it is ready, and its replicas have what they missed before its start; safe-to-stop:
    /// enough other voters of its groups are running
    #[arg(long, default_value = "ready", value_parser = ["ready", "caught-up", "safe-to-stop"])]
    check: String,
    /// Ask again until the check passes, for at most this long
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = duration)]
    wait: Duration,
    #[command(flatten)]
    connection: Connection,
}

impl Health {
    pub(super) fn run(self) -> Result<(), Failure> {
        block_on(async {
            let start = Instant::now();
            loop {
                // Without --server, a node may come up at either default port.
                match self.connection.client()?.check_health(&self.check).await {
                    Ok(answer) => return print_line(answer.trim_end()),
                    Err(error) if start.elapsed() >= self.wait => return Err(error.into()),
                    Err(_) => sleep(HEALTH_POLL_INTERVAL).await,
                }
            }
        })
    }
}
