//! `quoring backup schedule`: sets, shows and ends the schedule of backups.

use std::{num::NonZeroU64, path::PathBuf, time::Duration};

use clap::Args;
use quoring_api::{
    bodies::backups::{BackupSchedule, Job, JobState, ScheduleStatus},
    text::printable,
    units::{display_size_bytes, parse_duration_ms, parse_size_bytes},
};
use quoring_client::Client;
use quoring_core::config::BackupPolicy;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::jobs::{self, JOB_POLL_INTERVAL, JOB_SILENCE_TIMEOUT};
use crate::cli::{
    exit::{Failure, print_line},
    hints,
    operations::review::DryRun,
};

/// Take backups on a schedule and prune old ones, or show the schedule
///
/// The coordinators' leader writes the backups, so every coordinator needs the destination and the key file.
/// Options that you omit keep their values. Each change starts a backup at once.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    quoring backup schedule /mnt/backups --every 1h --keep 14d\n  \
    quoring backup schedule s3://bucket/production --key-file /etc/quoring/backup.key --now\n  \
    quoring backup schedule --keep 30d\n  \
    quoring backup schedule\n  \
    quoring backup schedule --off")]
pub(super) struct Schedule {
    /// A directory that all coordinators share, file:///path, or s3://bucket/prefix
    #[arg(value_name = "DEST")]
    to: Option<String>,
    /// Time between two backups; 1h for a new schedule
    #[arg(long, value_name = "DURATION")]
    every: Option<String>,
    /// How far back the kept backups reach; 14d for a new schedule
    #[arg(long, value_name = "DURATION")]
    keep: Option<String>,
    /// Encrypt with the key in this file
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Maximum bytes to read per second, such as 8MiB; 0B returns to a limit on CPU time
    #[arg(long, value_name = "SIZE", value_parser = parse_size_bytes)]
    bytes_per_second: Option<u64>,
    /// Take a backup now, and wait until it is verified
    #[arg(long)]
    now: bool,
    /// Start the paused schedule of a restored cluster
    #[arg(long)]
    resume: bool,
    /// End the schedule, and keep its backups
    #[arg(long, conflicts_with_all = ["to", "every", "keep", "key_file", "bytes_per_second", "now", "resume"])]
    off: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    dry_run: DryRun,
}

impl Schedule {
    pub(super) async fn run(self, client: &Client) -> Result<(), Failure> {
        let has_text = [&self.to, &self.every, &self.keep].iter().any(|text| text.is_some());
        let status = if self.off {
            self.dry_run.run(client.end_backup_schedule()).await?
        } else if has_text
            || self.key_file.is_some()
            || self.bytes_per_second.is_some()
            || self.now
            || self.resume
        {
            Box::pin(self.set(client)).await?
        } else {
            Some(client.backup_schedule().await?)
        };
        match status {
            Some(status) if self.json => print_line(&json!(status).to_string()),
            Some(status) => show(&status),
            None => Ok(()),
        }
    }

    async fn set(&self, client: &Client) -> Result<Option<ScheduleStatus>, Failure> {
        // `schedule off` must not send the backups to a new directory of that name.
        if let Some(word @ ("off" | "now" | "resume" | "show" | "status" | "list" | "stop" | "pause")) =
            self.to.as_deref()
        {
            return Err(Failure::Usage(format!(
                "'{word}' is no subcommand: use --off, --now, --resume, or nothing to show the schedule; \
                 for a directory, write ./{word}"
            )));
        }
        let present = client.backup_schedule().await?;
        let schedule = match present.schedule {
            Some(_) if present.paused && !self.resume && self.to.is_none() => {
                return Err(Failure::Failed(
                    "the schedule is paused; add --resume, or name a destination".into(),
                ));
            }
            Some(old) => {
                let new = self.applied_to(old.clone())?;
                if parse_duration_ms(&new.keep).ok() < parse_duration_ms(&old.keep).ok() && new.to == old.to {
                    eprintln!(
                        "warning: a shorter --keep deletes the backups that are older than {}",
                        new.keep
                    );
                }
                new
            }
            None if self.to.is_some() => self.applied_to(BackupSchedule::new(""))?,
            None => return Err(Failure::Failed("the cluster has no schedule; name a destination".into())),
        };
        let Some(status) = self.dry_run.run(client.set_backup_schedule(&schedule)).await? else {
            return Ok(None);
        };
        for addr in status.unchecked.iter().map(|addr| printable::line(addr)) {
            eprintln!("warning: the coordinator {addr} does not answer, so it has not tried the destination");
        }
        if !self.now {
            return Ok(Some(status));
        }
        let job = first_job(client, &status.since.unwrap_or_default()).await?;
        jobs::check(&jobs::wait(client, job).await?)?;
        Ok(Some(client.backup_schedule().await?))
    }

    /// Returns a schedule with the options that were given.
    fn applied_to(&self, mut schedule: BackupSchedule) -> Result<BackupSchedule, Failure> {
        schedule.to = self.to.clone().unwrap_or(schedule.to);
        schedule.every = self.every.clone().unwrap_or(schedule.every);
        schedule.keep = self.keep.clone().unwrap_or(schedule.keep);
        schedule.key_file = self.key_file.clone().map(jobs::absolute).or(schedule.key_file);
        schedule.bytes_per_second = self.bytes_per_second.map_or(schedule.bytes_per_second, NonZeroU64::new);
        BackupPolicy::parse(&schedule)
            .map_err(|error| Failure::Usage(format!("invalid schedule: {error}")))?;
        schedule.to = jobs::url(&schedule.to)?;
        Ok(schedule)
    }
}

/// Waits for the job that follows the setting of the schedule. An earlier job may have to end first.
async fn first_job(client: &Client, since: &str) -> Result<Job, Failure> {
    let mut active = Instant::now();
    while active.elapsed() < 2 * JOB_SILENCE_TIMEOUT {
        match client.backups().await.unwrap_or_default().into_iter().rfind(Job::is_scheduled) {
            Some(job) if job.started.as_str() >= since => return Ok(job),
            Some(job) if job.state == JobState::Running => active = Instant::now(),
            _ => {}
        }
        sleep(JOB_POLL_INTERVAL).await;
    }
    Err(Failure::Failed("the schedule is set, but no backup has begun yet; run `quoring status`".into()))
}

fn show(status: &ScheduleStatus) -> Result<(), Failure> {
    let schedule = status.schedule.as_ref();
    let age = humantime::format_duration(Duration::from_secs(status.last_good_age_seconds.unwrap_or(0)));
    let rate = schedule.and_then(|it| it.bytes_per_second).map(|rate| display_size_bytes(rate.get()) + "/s");
    let lines = [
        (
            "schedule",
            Some(schedule.map_or("none".into(), |it| format!("every {}, kept for {}", it.every, it.keep))),
        ),
        ("destination", schedule.map(|it| it.to.clone())),
        ("key file", schedule.map(|it| it.key_file.clone().unwrap_or("none (not encrypted)".into()))),
        ("rate", rate),
        (
            "last good",
            Some(status.last_good.as_ref().map_or("none".into(), |job| format!("{age} ago, {}", job.to))),
        ),
        ("running", status.running.as_ref().map(|job| format!("since {} on {}", job.started, job.node))),
        ("next", status.next.clone()),
        ("overdue", status.overdue.then(|| "yes".into())),
        ("failed", status.failed.as_ref().and_then(|job| job.error.clone())),
        ("pruning", status.prune_error.clone()),
    ];
    for (label, text) in lines {
        text.map_or(Ok(()), |text| print_line(&format!("{label:<13}{}", printable::line(&text))))?;
    }
    if status.paused {
        hints::print(
            "The schedule is paused after a restore. To start it, run `quoring backup schedule --resume`",
        )?;
    }
    Ok(())
}
