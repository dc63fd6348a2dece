//! Opens the backup that a command names: by its place, or by a schedule's destination and a time.

use std::{
    io::{self, Write as _},
    path::PathBuf,
};

use clap::Args;
use quoring_api::{command::Timestamp, ids::ClusterId, text::printable};
use quoring_core::coordinator::status::rfc3339;

use super::time;
use crate::{
    cli::exit::Failure,
    runtime::{
        backup::{Backup, Error, Key, Location, scheduled_backups},
        clock::Clock,
    },
};

/// The backup to read.
#[derive(Debug, Args)]
pub(super) struct Source {
    /// The backup: its directory, the file from GET /backup, or s3://bucket/prefix; with --at, the
    /// destination of a schedule
    from: String,
    /// Take the newest scheduled backup up to this time, such as 2030-01-31T14:05:00+01:00,
    /// '2030-01-31 13:05' (UTC), '2h ago' or now
    #[arg(long, value_name = "TIME", value_parser = time::parse, allow_hyphen_values = true)]
    at: Option<Timestamp>,
    /// The file with the backup's encryption key
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
}

pub(in crate::cli) fn failed(error: impl ToString) -> Failure {
    Failure::Failed(printable::line(&error.to_string()).into_owned())
}

/// Writes a warning to stderr. A command goes on if nobody reads it.
pub(super) fn warn(warning: &str) {
    let _ = writeln!(io::stderr(), "warning: {}", printable::line(warning));
}

impl Source {
    /// Returns the backup and its key. If `--at` has chosen the backup, `tell` gets a line that names it.
    pub(super) async fn open(&self, tell: fn(&str)) -> Result<(Backup, Option<Key>), Failure> {
        self.open_for(None, tell).await
    }

    pub(super) fn has_time(&self) -> bool {
        self.at.is_some()
    }

    /// Opens the backup for a running cluster, whose own backups `--at` prefers.
    pub(super) async fn open_for(
        &self,
        cluster: Option<ClusterId>,
        tell: fn(&str),
    ) -> Result<(Backup, Option<Key>), Failure> {
        let usage = |error: Error| Failure::Usage(error.to_string());
        let key = self.key_file.as_deref().map(Key::read).transpose().map_err(usage)?;
        let from = self.from.parse().map_err(usage)?;
        let Some(at) = self.at else { return Ok((open_one(&from, key.as_ref()).await?, key)) };
        if at > Clock::system().wall() {
            warn(&format!("{} is in the future; a time without an offset is in UTC", rfc3339(at)));
        }
        let backup = Box::pin(open_newest(&from, key.as_ref(), at, cluster)).await?;
        let (place, moment) = (backup.chain()[0].0, rfc3339(backup.manifest().head.at));
        tell(&format!("using the backup {place} of {moment}, the newest up to {}", rfc3339(at)));
        Ok((backup, key))
    }
}

async fn open_one(from: &Location, key: Option<&Key>) -> Result<Backup, Failure> {
    let opened = Backup::open(from, key).await;
    if matches!(opened, Err(Error::Foreign | Error::Incomplete))
        && Box::pin(scheduled_backups(from)).await.is_ok_and(|all| !all.is_empty())
    {
        return Err(failed(
            "this is the destination of a schedule: choose a backup with --at TIME, or --at now",
        ));
    }
    opened.map_err(failed)
}

/// A damaged backup is an error, because the operator must decide whether older data will do.
async fn open_newest(
    from: &Location,
    key: Option<&Key>,
    at: Timestamp,
    cluster: Option<ClusterId>,
) -> Result<Backup, Failure> {
    let none = |why: String| Failure::NotFound(format!("{from} has no backup up to {}: {why}", rfc3339(at)));
    let all = scheduled_backups(from).await.map_err(failed)?;
    let Some((oldest, _)) = all.last() else {
        return Err(none("no schedule has written there; name a single backup without --at".into()));
    };
    // A backup begins a little before its moment.
    let mut earlier: Vec<_> = all.iter().filter(|(name, _)| name.begun <= at).collect();
    // A copy that was restored for a drill may have left newer backups, with its test data.
    if let Some(own) = cluster.filter(|own| earlier.iter().any(|(name, _)| name.is_of(*own))) {
        earlier.retain(|(name, _)| name.is_of(own));
    }
    // A restored cluster continues the backups of its original. Clusters that take turns have different data.
    let mut turns = earlier.chunk_by(|(one, _), (next, _)| one.cluster == next.cluster).map(|turn| turn[0]);
    if let Some(((newest, one), (_, other))) = turns.next().zip(turns.next()) {
        if turns.any(|(name, _)| name.cluster == newest.cluster) {
            return Err(failed(format!("several clusters write there: name {one} or {other} without --at")));
        }
        warn(&format!("another cluster has also written there, most recently {other}"));
    }
    for (name, place) in earlier {
        match Backup::open(place, key).await {
            // The exact time in the name of a folder means that folder.
            Ok(backup) if backup.manifest().head.at <= at || name.begun == at => return Ok(backup),
            Ok(_) => {}
            Err(Error::Incomplete | Error::Foreign) => {
                warn(&format!("skipped {place}, which is not complete"))
            }
            Err(error) => return Err(failed(format!("{place}: {error}"))),
        }
    }
    let state = if oldest.begun <= at { "none was complete by then, and " } else { "" };
    Err(none(format!("{state}the oldest began at {}", rfc3339(oldest.begun))))
}
