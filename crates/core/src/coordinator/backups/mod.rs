//! The record of backup jobs. It is not part of the map, so that progress sends no map.
//!
//! One node at a time runs a job, and reports on it. The number of the attempt fences its predecessors.

#[cfg(any(test, feature = "samples"))]
pub mod sample;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, fmt, num::NonZeroU64};

use quoring_api::error::Error;
use serde::{Deserialize, Serialize};

/// The most jobs that are recorded. A further one replaces the oldest that has ended.
const MAX_RECORDED_BACKUPS: usize = 100;

/// The most jobs that run at once.
const MAX_RUNNING_BACKUPS: usize = 4;

/// The most attempts at one job.
const MAX_BACKUP_ATTEMPTS: u32 = 5;

/// The body of `POST /backups`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Order {
    /// The place of the backup.
    pub to: String,
    /// The id or the place of the backup that this one builds on.
    pub incremental_of: Option<String>,
    /// The path of the key to encrypt with, on the node.
    pub key_file: Option<String>,
    /// A limit on the rate of reading.
    pub bytes_per_second: Option<NonZeroU64>,
}

/// A backup job, as `GET /backups/{id}` shows it. Times are RFC 3339.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// Its random id.
    pub id: String,
    /// Whether it has ended, and how.
    pub state: JobState,
    /// See [`Order::to`].
    pub to: String,
    /// See [`Order::incremental_of`].
    pub incremental_of: Option<String>,
    /// The place of that backup.
    pub base: Option<String>,
    /// See [`Order::key_file`].
    pub key_file: Option<String>,
    /// See [`Order::bytes_per_second`].
    pub bytes_per_second: Option<NonZeroU64>,
    /// `host:port` of the node that runs it.
    pub node: String,
    /// The number of the attempt, from 1.
    pub attempt: u32,
    /// When it was ordered.
    pub started: String,
    /// When it was last reported on, or ended.
    pub updated: String,
    /// The moment that the backup shows, once there is a cut.
    pub moment: Option<String>,
    /// The longest time for which a shard held its answers for that cut, milliseconds.
    pub held_ms: Option<u64>,
    /// How far the attempt is.
    pub progress: Progress,
    /// Why it has failed.
    pub error: Option<String>,
}

/// The state of a [`Job`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum JobState {
    /// It is under way.
    #[default]
    Running,
    /// The backup is complete and durable.
    Done,
    /// It has ended with an error.
    Failed,
    /// It was cancelled.
    Cancelled,
}

impl fmt::Display for JobState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(["running", "done", "failed", "cancelled"][*self as usize])
    }
}

/// The progress of an attempt. Every number only rises.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Progress {
    /// The shards of the cut; 0 before it.
    pub shards: u64,
    /// The shards that were read to their end.
    pub shards_done: u64,
    /// The bytes read from shards.
    pub bytes_read: u64,
    /// The bytes of the backup.
    pub bytes: u64,
}

/// A change of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Records a new job. A repeat changes nothing.
    Begin(Box<Job>),
    /// Records a job as its runner sees it. Rejected if that attempt is over.
    Report(Box<Job>),
    /// Replaces an attempt by the next one, or lets the job fail after the last.
    Restart {
        /// The job.
        id: String,
        /// The attempt to replace.
        attempt: u32,
        /// The new runner.
        node: String,
    },
    /// Cancels the job with this id.
    Cancel(String),
}

impl Change {
    /// Returns the id of the job.
    pub fn id(&self) -> &str {
        match self {
            Change::Begin(job) | Change::Report(job) => &job.id,
            Change::Restart { id, .. } | Change::Cancel(id) => id,
        }
    }
}

/// A job, and whether an attempt may have completed the backup. It cannot be cancelled then.
type Entry = (Job, bool);

/// The recorded jobs, by their sequence numbers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Backups(pub(super) BTreeMap<u64, Entry>);

/// Returns the error for an id that is not recorded.
pub fn unknown_job() -> Error {
    Error::NotFound("there is no such backup; GET /backups lists them".into())
}

impl Backups {
    /// Returns all jobs, the oldest first.
    pub fn all(&self) -> impl Iterator<Item = &Job> {
        self.0.values().map(|(job, _)| job)
    }

    /// Returns the jobs that are under way.
    pub fn running(&self) -> impl Iterator<Item = &Job> {
        self.all().filter(|job| job.state == JobState::Running)
    }

    /// Applies a change, and returns the sequence numbers of the entries that it has touched.
    pub(super) fn apply(&mut self, change: &Change, now: String) -> Result<Vec<u64>, Error> {
        let Some((number, (job, is_completing))) =
            self.0.iter_mut().find(|(_, (job, _))| job.id == change.id())
        else {
            return if let Change::Begin(job) = change { self.begin(job, now) } else { Err(unknown_job()) };
        };
        let refuse = |why: &str| Err(Error::Refused(format!("backup {} {why}", change.id())));
        match change {
            Change::Begin(_) => return Ok(Vec::new()),
            Change::Cancel(_) if job.state == JobState::Cancelled => return Ok(Vec::new()),
            _ if job.state != JobState::Running => {
                return refuse(&format!("has ended already: {}", job.state));
            }
            Change::Cancel(_) if *is_completing => return refuse("is being completed; wait for its end"),
            Change::Cancel(_) => job.state = JobState::Cancelled,
            Change::Report(report) if report.attempt == job.attempt => {
                if report.state == JobState::Running && report.progress < job.progress {
                    // A later report has overtaken this one.
                    return Ok(Vec::new());
                }
                job.clone_from(report);
                // An attempt that has a cut has found no complete backup of an earlier one.
                if job.progress.shards > 0 {
                    *is_completing = job.progress.shards_done == job.progress.shards;
                }
            }
            Change::Restart { attempt, node, .. } if *attempt == job.attempt => job.restart(node),
            Change::Report(_) | Change::Restart { .. } => return refuse("was taken over by another attempt"),
        }
        job.updated = now;
        Ok(vec![*number])
    }

    fn begin(&mut self, job: &Job, now: String) -> Result<Vec<u64>, Error> {
        if let Some(other) = self.running().find(|other| other.to == job.to) {
            return Err(Error::Refused(format!(
                "backup {} is being written there; name another place",
                other.id
            )));
        }
        if self.running().count() >= MAX_RUNNING_BACKUPS {
            return Err(Error::Refused(format!(
                "{MAX_RUNNING_BACKUPS} backups are running; wait, or cancel one"
            )));
        }
        let number = self.0.last_key_value().map_or(0, |(last, _)| last + 1);
        let mut touched = vec![number];
        if self.0.len() >= MAX_RECORDED_BACKUPS
            && let Some((&oldest, _)) = self.0.iter().find(|(_, (job, _))| job.state != JobState::Running)
        {
            self.0.remove(&oldest);
            touched.push(oldest);
        }
        self.0.insert(number, (Job { attempt: 1, started: now.clone(), updated: now, ..job.clone() }, false));
        Ok(touched)
    }
}

impl Job {
    /// Ends the job with an error.
    pub fn fail(&mut self, why: impl ToString) {
        (self.state, self.error) = (JobState::Failed, Some(why.to_string()));
    }

    fn restart(&mut self, node: &str) {
        if self.attempt >= MAX_BACKUP_ATTEMPTS {
            return self
                .fail(format!("nodes failed during {} attempts; try again when they stay up", self.attempt));
        }
        (self.attempt, self.node) = (self.attempt + 1, node.to_owned());
        (self.moment, self.held_ms, self.progress) = Default::default();
    }
}
