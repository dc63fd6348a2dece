//! Opens the backup that a command names: by its place, or by a schedule's destination and a time.

use std::{
    io::{self, Write as _},
    path::PathBuf,
    time::Duration,
};

use clap::Args;
use indicatif::HumanBytes;
use quoring_api::{command::Timestamp, format::ClusterVersion, ids::ClusterId, text::printable};
use quoring_core::{
    config::BackupPolicy,
    coordinator::{backups::chains::Name, status::rfc3339},
};

use super::time;
use crate::{
    cli::exit::Failure,
    cluster::diagnosis::words,
    runtime::{
        backup::{
            Backup, Destination, Error, Key, Location,
            deltas::{self, DeltaName, Deltas, Origin, Route},
            scheduled::{Choice, Listed, State, Wanted, choose, has_begun_anew},
        },
        clock::Clock,
    },
    tools::restore::standby::{Follower, Link},
};

/// A backup is near a later time for this many intervals of its schedule, because the next one may be late.
const NEAR_INTERVALS: u64 = 2;

/// The backup to read.
#[derive(Debug, Args)]
pub(super) struct Source {
    /// The backup: its directory, the file from GET /backup, or s3://bucket/prefix; with --at, --follow or
    /// --promote, the destination of a schedule
    from: String,
    /// Take the newest scheduled backup up to this time, such as 2030-01-31T14:05:00+01:00,
    /// '2030-01-31 13:05' (UTC), '2h ago' or now
    #[arg(long, value_name = "TIME", value_parser = time::parse, allow_hyphen_values = true)]
    at: Option<Timestamp>,
    /// With --at, --follow or --promote: take only the backups of this cluster, as
    /// `quoring backup list DEST` shows it
    #[arg(long, value_name = "CLUSTER", requires = "at", value_parser = parse_cluster)]
    of_cluster: Option<u32>,
    /// The file with the backup's encryption key
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
}

fn parse_cluster(text: &str) -> Result<u32, &'static str> {
    let tag = text.parse().map(|id| Name::tag(ClusterId(id))).or(u32::from_str_radix(text, 16));
    tag.map_err(|_| "name a cluster by its id, or by the 8 hexadecimal digits in the names of its backups")
}

/// The running cluster that a backup is opened for.
pub(super) struct Own {
    pub(super) cluster: ClusterId,
    /// The URL of its last good scheduled backup, which tells its backups from those of a copy of its disks.
    pub(super) last_good: Option<String>,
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

    /// Checks the options, and returns what makes the follower of a standby from them.
    pub(super) fn follower(&self) -> Result<impl FnOnce(Link) -> Follower, Failure> {
        let usage = |error: Error| Failure::Usage(error.to_string());
        self.key_file.as_deref().map(Key::read).transpose().map_err(usage)?;
        let from = self.from.parse().map_err(usage)?;
        if Name::parse(self.from.trim_end_matches('/')).is_some() {
            return Err(Failure::Usage(
                "name the destination of the schedule, and not one of its backups".into(),
            ));
        }
        Ok(move |link| Follower::new(link, from, self.key_file.clone(), self.of_cluster, Clock::system()))
    }

    pub(super) fn has_time(&self) -> bool {
        self.at.is_some()
    }

    /// Opens the backup for a running cluster, whose own backups `--at` prefers.
    pub(super) async fn open_for(
        &self,
        own: Option<Own>,
        tell: fn(&str),
    ) -> Result<(Backup, Option<Key>), Failure> {
        let usage = |error: Error| Failure::Usage(error.to_string());
        let key = self.key_file.as_deref().map(Key::read).transpose().map_err(usage)?;
        // The status of a schedule names a delta as its last good backup.
        let delta = DeltaName::in_place(&self.from).filter(|_| self.at.is_none());
        let from = delta.map_or(&*self.from, |(destination, ..)| destination).parse().map_err(usage)?;
        let Some(at) = self.at.or(delta.map(|(.., name)| name.at)) else {
            if self.of_cluster.is_some() {
                return Err(Failure::Usage("--of-cluster needs --at, --follow or --promote".into()));
            }
            return Ok((open_one(&from, key.as_ref()).await?, key));
        };
        if at > Clock::system().wall() {
            warn(&format!("{} is in the future; a time without an offset is in UTC", rfc3339(at)));
        }
        let cluster = self.of_cluster.or(delta.map(|(_, cluster, _)| cluster));
        let wanted = Wanted { at, key: key.as_ref(), cluster, last_good: None };
        let backup = Box::pin(open_newest(&from, wanted, own)).await?;
        let backup = Box::pin(add_deltas(&from, backup, at, key.as_ref())).await?;
        if delta.is_some() && backup.manifest().head.at != at {
            return Err(Failure::NotFound(format!("{} was deleted", self.from)));
        }
        warn_if_distant(&backup, at);
        let (place, moment) = (backup.chain()[0].0, rfc3339(backup.manifest().head.at));
        tell(&format!("using the backup {place} of {moment}, the newest up to {}", rfc3339(at)));
        Ok((backup, key))
    }
}

/// Adds the deltas up to a time. One that cannot be used is an error, because the operator must decide
/// whether older data will do.
async fn add_deltas(
    from: &Location,
    backup: Backup,
    at: Timestamp,
    key: Option<&Key>,
) -> Result<Backup, Failure> {
    let origin = Origin::from(&backup);
    // The exact time in the name of a folder means that folder, whose moment is a little later.
    if origin.at >= at {
        return Ok(backup);
    }
    let destination = Destination::open(from).await.map_err(failed)?;
    let deltas = Deltas::of(&destination, Name::tag(backup.manifest().head.cluster));
    let earlier = |error: Error, good: Timestamp| {
        failed(format!("{error}; or choose an earlier time, such as --at {}", rfc3339(good)))
    };
    let route = deltas.route(origin, at, key).await;
    let Route { names, beyond_gap, .. } = route.map_err(|error| earlier(error, origin.at))?;
    if let Some(later) = beyond_gap {
        let last = names.last().map_or(origin.at, |name| name.at);
        // A schedule that was not continuous yet has promised no more than its own interval.
        let interval_ms = BackupPolicy::in_backup(&backup.settings()).map_or(0, |policy| policy.every_ms);
        if later.at <= at || at.0 > last.0 + NEAR_INTERVALS * interval_ms {
            let [last, later] = [last, later.at].map(rfc3339);
            return Err(failed(format!(
                "the backups have a gap between {last} and {later}; choose --at {last}, or a time after the next ordinary backup"
            )));
        }
    }
    match deltas::fold(backup, &deltas, &names, key).await {
        Ok(backup) => Ok(backup),
        Err(error) => {
            Err(earlier(error, deltas.last_readable(&names, key).await.map_or(origin.at, |it| it.at)))
        }
    }
}

/// Warns if a continuous schedule has left no backup near a time. Nothing shows whether the schedule wrote
/// none then, as in an outage, or whether all later deltas are lost.
fn warn_if_distant(backup: &Backup, at: Timestamp) {
    let policy = BackupPolicy::in_backup(&backup.settings());
    let Some(policy) = policy.filter(|it| it.is_continuous(ClusterVersion::CONTINUOUS_BACKUPS)) else {
        return;
    };
    let distance_ms = at.min(Clock::system().wall()).0.saturating_sub(backup.manifest().head.at.0);
    if distance_ms > NEAR_INTERVALS * policy.every_ms {
        let [distance, interval] =
            [distance_ms, policy.every_ms].map(Duration::from_millis).map(words::duration);
        warn(&format!(
            "the newest backup is {distance} older than that time, although the schedule's interval is \
             {interval}; the writes in between are missing"
        ));
    }
}

async fn open_one(from: &Location, key: Option<&Key>) -> Result<Backup, Failure> {
    let opened = Backup::open(from, key).await;
    if matches!(opened, Err(Error::Foreign | Error::Incomplete))
        && let Ok(destination) = Box::pin(Destination::open(from)).await
        && destination.backups().await.is_ok_and(|all| !all.is_empty())
    {
        return Err(failed(
            "this is the destination of a schedule: choose a backup with --at TIME, or --at now",
        ));
    }
    opened.map_err(failed)
}

/// A damaged backup is an error, because the operator must decide whether older data will do.
async fn open_newest(from: &Location, mut wanted: Wanted<'_>, own: Option<Own>) -> Result<Backup, Failure> {
    let at = wanted.at;
    let none = |why: String| Failure::NotFound(format!("{from} has no backup up to {}: {why}", rfc3339(at)));
    let destination = Destination::open(from).await.map_err(failed)?;
    let all = destination.backups().await.map_err(failed)?;
    // A copy that was restored for a drill may have left newer backups, with its test data.
    if let Some(Own { cluster, last_good }) = own
        && all.iter().any(|name| name.is_of(cluster) && name.begun <= at)
        && (wanted.cluster.is_some() || !has_begun_anew(&destination, &all, Name::tag(cluster)).await)
    {
        wanted.cluster = wanted.cluster.or(Some(Name::tag(cluster)));
        wanted.last_good = last_good.as_deref().and_then(Name::parse);
        // No ledger misses the newest backup, but its cluster does.
        if let Some((name, url)) = wanted.last_good.zip(last_good)
            && wanted.cluster == Some(name.cluster)
            && name.begun <= at
            && !all.contains(&name)
        {
            if is_same_place(url.trim_end_matches(&name.to_string()), from) {
                return Err(failed(format!(
                    "the last good backup, {url}, was deleted; choose an earlier time"
                )));
            }
            warn(&format!("the last good backup, {url}, is not in {from}"));
        }
    }
    let considered = all.iter().filter(|name| wanted.cluster.is_none_or(|cluster| cluster == name.cluster));
    let Some(oldest) = considered.map(|name| name.begun).min() else {
        let whose = if all.is_empty() { "" } else { " of that cluster" };
        return Err(none(format!("no schedule{whose} has written there; name a single backup without --at")));
    };
    match choose(&destination, &all, &wanted, warn).await.map_err(failed)? {
        Choice::One(place) => Backup::open(&place, wanted.key).await.map_err(|error| {
            let why = match error {
                Error::Foreign => "the backup was deleted".to_owned(),
                Error::Base(base, cause) if *cause == Error::Foreign => {
                    format!("its base {base} was deleted")
                }
                error => error.to_string(),
            };
            failed(format!("{place}: {why}; `quoring backup list DEST` shows the others"))
        }),
        Choice::Ambiguous(candidates) => {
            let differ = candidates.iter().any(|it| it.cluster != candidates[0].cluster);
            let choice = if differ { "add --of-cluster, or " } else { "" };
            let candidates: Vec<_> = candidates.iter().map(candidate).collect();
            Err(failed(format!(
                "several clusters write there, so {choice}name one backup without --at: {}",
                candidates.join("; or ")
            )))
        }
        Choice::Nothing => {
            let state = if oldest <= at { "none was complete by then, and " } else { "" };
            Err(none(format!("{state}the oldest began at {}", rfc3339(oldest))))
        }
    }
}

fn is_same_place(url: &str, place: &Location) -> bool {
    match (url.parse(), place) {
        (Ok(Location::Path(one)), Location::Path(other)) => {
            one.canonicalize().ok() == other.canonicalize().ok()
        }
        _ => url.trim_end_matches('/') == place.to_string().trim_end_matches('/'),
    }
}

fn candidate(backup: &Listed) -> String {
    let facts = [
        backup.cluster_with_name().map(|cluster| format!("of the cluster {cluster}")),
        backup.cells.map(|cells| words::counted(cells, "cell")),
        backup.bytes.filter(|_| backup.base.is_none()).map(|bytes| HumanBytes(bytes).to_string()),
        (backup.chain != State::Whole).then(|| backup.chain.name().to_owned()),
    ];
    format!("{} {}", backup.place, Vec::from_iter(facts.into_iter().flatten()).join(", "))
}
