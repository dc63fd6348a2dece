//! The subcommands of `quoring backup` that talk to a cluster.

use std::{
    num::NonZeroU64,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use indicatif::{HumanBytes, ProgressBar, ProgressFinish, ProgressStyle};
use quoring_api::{text::printable, units::parse_size_bytes};
use quoring_client::Client;
use quoring_core::coordinator::backups::{BackupRequest, Job, JobState};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::{
    cli::{
        exit::{Failure, print_line},
        operations::review::DryRun,
        show,
    },
    runtime::backup::Location,
};

/// Interval between looks at a job.
pub(super) const JOB_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// For how long the cluster may fail to show a job before the wait for it ends.
pub(super) const JOB_SILENCE_TIMEOUT: Duration = Duration::from_secs(60);

/// Take a consistent backup of the whole cluster, and wait for it
///
/// The node at --server writes the backup, so all paths are on that node's machine. The backup continues
/// after Ctrl-C.
#[derive(Debug, Args)]
pub(super) struct Create {
    /// A new directory, file:///path, or s3://bucket/prefix
    #[arg(value_name = "TO", required_unless_present = "to")]
    place: Option<String>,
    /// The same as TO
    #[arg(long, conflicts_with = "place")]
    to: Option<String>,
    /// Take an incremental backup, which stores only the changes since this earlier backup
    #[arg(long, value_name = "ID|LOCATION")]
    incremental_of: Option<String>,
    /// Encrypt with the key in this file
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Maximum bytes to read per second, such as 8MiB
    #[arg(long, value_name = "SIZE", value_parser = parse_size_bytes)]
    bytes_per_second: Option<u64>,
    /// Start the backup, and do not wait for it
    #[arg(long)]
    detach: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    dry_run: DryRun,
}

pub(super) fn absolute(path: PathBuf) -> String {
    std::path::absolute(&path).unwrap_or(path).display().to_string()
}

pub(super) fn url(place: &str) -> Result<String, Failure> {
    place
        .parse::<Location>()
        .map(|place| place.to_string())
        .map_err(|error| Failure::Usage(error.to_string()))
}

impl Create {
    pub(super) async fn run(self, client: &Client) -> Result<(), Failure> {
        let base = |name: String| {
            if name.contains('/') || Path::new(&name).exists() { url(&name) } else { Ok(name) }
        };
        let request = BackupRequest {
            to: url(&self.place.or(self.to).unwrap_or_default())?,
            incremental_of: self.incremental_of.map(base).transpose()?,
            key_file: self.key_file.map(absolute),
            bytes_per_second: self.bytes_per_second.and_then(NonZeroU64::new),
        };
        let Some(job) = self.dry_run.run(client.begin_backup(&request)).await? else { return Ok(()) };
        let job = if self.detach { job } else { wait(client, job).await? };
        if job.incremental_of.is_some() && job.base.is_none() {
            eprintln!(
                "This is a full backup: the shards have changed too much since the base, its chain is full, \
                 or a schedule will prune it."
            );
        }
        check(&job)?;
        if self.json { print_line(&json!(job).to_string()) } else { show::backups(&[job]) }
    }
}

/// Fails if a job has ended without a backup.
pub(super) fn check(job: &Job) -> Result<(), Failure> {
    match job.state {
        JobState::Cancelled => Err(failure(job, "was cancelled")),
        JobState::Failed => {
            Err(failure(job, &format!("failed: {}", job.error.as_deref().unwrap_or_default())))
        }
        JobState::Running | JobState::Done => Ok(()),
    }
}

fn failure(job: &Job, what: &str) -> Failure {
    Failure::Failed(printable::line(&format!("backup {} {what}", job.id)).into_owned())
}

/// Waits for the end of a job. A terminal on stderr shows its progress.
pub(super) async fn wait(client: &Client, mut job: Job) -> Result<Job, Failure> {
    let style = ProgressStyle::with_template("{bar:30} {pos}/{len} shards, {msg} read, {elapsed}");
    let bar = ProgressBar::new(1)
        .with_style(style.expect("a valid template"))
        .with_finish(ProgressFinish::AndClear);
    let mut heard = Instant::now();
    while job.state == JobState::Running {
        if job.progress.shards > 0 {
            bar.set_length(job.progress.shards);
            bar.set_position(job.progress.shards_done);
            bar.set_message(HumanBytes(job.progress.bytes_read).to_string());
        }
        sleep(JOB_POLL_INTERVAL).await;
        match client.backup(&job.id).await {
            Ok(newer) => (job, heard) = (newer, Instant::now()),
            Err(_) if heard.elapsed() < JOB_SILENCE_TIMEOUT => {}
            Err(error) => {
                return Err(failure(&job, &format!("may go on: {error}; run `quoring backup list`")));
            }
        }
    }
    Ok(job)
}

pub(super) async fn list(client: &Client, json: bool) -> Result<(), Failure> {
    let jobs = client.backups().await?;
    if json { print_line(&json!({ "backups": jobs }).to_string()) } else { show::backups(&jobs) }
}

pub(super) async fn cancel(client: &Client, id: &str, dry_run: &DryRun) -> Result<(), Failure> {
    dry_run.run(client.cancel_backup(id)).await?.map_or(Ok(()), |job| show::backups(&[job]))
}

pub(super) async fn forget(client: &Client, id: &str, dry_run: &DryRun) -> Result<(), Failure> {
    dry_run.run(client.forget_backup(id)).await?.map_or(Ok(()), |job| show::backups(&[job]))
}
