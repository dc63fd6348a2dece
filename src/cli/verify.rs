//! `quoring verify`: compares the replicas of all shards.

use std::time::Duration;

use clap::Args;
use indicatif::ProgressBar;
use quoring_api::text::printable;
use quoring_client::Client;
use quoring_core::coordinator::verification::{
    report::{Finding, Report},
    runs::Outcome,
};
use tokio::time::{Instant, sleep};

use super::{
    data::{Connection, block_on},
    exit::{Failure, print_line},
    operations::review::DryRun,
};

/// Poll interval while a run is under way.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// Time for which the coordinators may fail to answer meanwhile.
const REPORT_TIMEOUT: Duration = Duration::from_secs(60);

/// Compare each shard's replicas, and rebuild those that differ
///
/// The cluster keeps serving, and the comparison continues if this command is interrupted. The exit code is 0
/// only if all replicas were equal.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  quoring verify\n  quoring verify --last")]
pub(super) struct Verify {
    /// Show the latest run instead of starting one
    #[arg(long)]
    last: bool,
    #[command(flatten)]
    dry_run: DryRun,
    #[command(flatten)]
    connection: Connection,
}

impl Verify {
    pub(super) fn run(self) -> Result<(), Failure> {
        let client = self.connection.client()?;
        block_on(async {
            if self.last {
                return show(&client.verification().await?);
            }
            let Some(begun) = self.dry_run.run(client.verify()).await? else { return Ok(()) };
            show(&complete_run(&client, begun).await?)
        })
    }
}

async fn complete_run(client: &Client, mut report: Report) -> Result<Report, Failure> {
    let mut heard = Instant::now();
    let bar = ProgressBar::no_length();
    while !report.done {
        bar.set_length(report.shards as u64);
        bar.set_position(report.checked as u64);
        sleep(REPORT_INTERVAL).await;
        match client.verification().await {
            Ok(newer) => (report, heard) = (newer, Instant::now()),
            Err(_) if heard.elapsed() < REPORT_TIMEOUT => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(report)
}

fn show(report: &Report) -> Result<(), Failure> {
    let Report { run, checked, shards, bytes, started_at: Some(started_at), .. } = report else {
        return Err(Failure::NotFound("the replicas were never compared; run `quoring verify`".into()));
    };
    let summary = format!("run {run} of {started_at}: {checked} of {shards} shards, {bytes} bytes");
    for line in [summary].into_iter().chain(report.findings.iter().map(describe)) {
        print_line(&printable::line(&line))?;
    }
    match report.ok {
        true => print_line("all replicas are equal"),
        false => Err(Failure::Failed(
            "not all replicas are known to be equal; the cluster goes on; for later results, \
             run `quoring verify --last`"
                .into(),
        )),
    }
}

fn describe(finding: &Finding) -> String {
    let (damaged, missing) = (finding.damaged.join(", "), finding.missing.join(", "));
    let what = match finding.result {
        Outcome::Consistent => format!("was damaged on {damaged}, and is repaired"),
        Outcome::Incomplete if missing.is_empty() => "had no leader".to_owned(),
        Outcome::Incomplete => format!("was not compared on {missing}"),
        Outcome::Damaged => format!("is damaged on {damaged}; /readyz there shows the repair"),
        Outcome::Conflict => {
            "has replicas that differ, and no majority agrees; see docs/operations/recovery.md".to_owned()
        }
    };
    format!("shard {} {what}", finding.shard)
}
