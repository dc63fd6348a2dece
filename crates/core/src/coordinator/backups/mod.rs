//! The record of backup jobs. It is not part of the map, so that progress sends no map.
//!
//! One node at a time runs a job, and reports on it. The number of the attempt fences its predecessors.

pub mod chains;
#[cfg(any(test, feature = "samples"))]
pub mod sample;
#[cfg(test)]
mod tests;
mod timetable;

use std::collections::BTreeMap;

#[doc(hidden)]
pub use quoring_api::bodies::backups::{BackupRequest, Job, JobState, Progress};
use quoring_api::error::Error;
use serde::{Deserialize, Serialize};

/// The most jobs that are recorded. A further one replaces one that has ended.
const MAX_RECORDED_BACKUPS: usize = 100;

/// The number of recorded scheduled jobs beyond which they replace each other, and no manual job.
const RESERVED_SCHEDULED_JOBS: usize = 20;

/// The number of running jobs at which a manual one is refused.
const MAX_RUNNING_BACKUPS: usize = 4;

/// The most attempts at one job.
const MAX_BACKUP_ATTEMPTS: u32 = 5;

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

    /// Returns the sequence number of a job that has ended, and so may be forgotten.
    pub(super) fn number_of_ended(&self, id: &str) -> Result<u64, Error> {
        match self.0.iter().find(|(_, (job, _))| job.id == id).ok_or_else(unknown_job)? {
            (_, (job, _)) if job.state == JobState::Running => {
                Err(Error::Refused(format!("backup {id} is running; cancel it, or wait for its end")))
            }
            (number, _) => Ok(*number),
        }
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
            Change::Restart { attempt, node, .. } if *attempt == job.attempt => restart(job, node),
            Change::Report(_) | Change::Restart { .. } => return refuse("was taken over by another attempt"),
        }
        job.updated = now;
        Ok(vec![*number])
    }

    /// Records a scheduled job, which was planned when `after` was the id of the newest one.
    ///
    /// **No two scheduled jobs run at once.** For example, a leader plans a job and is paused. Its successor
    /// begins a job. If the first leader is elected again, its plan names an older job, and is refused.
    pub(super) fn begin_scheduled(
        &mut self,
        job: &Job,
        after: Option<&str>,
        now: String,
    ) -> Result<Vec<u64>, Error> {
        let last = self.scheduled().next();
        if last.map(|job| &*job.id) != after || last.is_some_and(|job| job.state == JobState::Running) {
            return Err(Error::Refused("another scheduled backup has begun meanwhile".into()));
        }
        self.begin(job, now)
    }

    /// Returns the job to forget when the list is full. The last good scheduled backup outlasts any number of
    /// failures. Without scheduled jobs it is the oldest that has ended, as earlier releases decide.
    fn least_useful(&self) -> Option<u64> {
        let good = self.scheduled().find(|job| job.state == JobState::Done);
        let spares_manual = self.scheduled().count() > RESERVED_SCHEDULED_JOBS;
        let may_go = |job: &Job| {
            job.state != JobState::Running && Some(job) != good && (job.is_scheduled() || !spares_manual)
        };
        self.0.iter().find(|(_, (job, _))| may_go(job)).map(|(number, _)| *number)
    }

    fn begin(&mut self, job: &Job, now: String) -> Result<Vec<u64>, Error> {
        if let Some(other) = self.running().find(|other| other.to == job.to) {
            return Err(Error::Refused(format!(
                "backup {} is being written there; `quoring backup list` shows it, so wait for it, cancel \
                 it, or name another place",
                other.id
            )));
        }
        if !job.is_scheduled() && self.running().count() >= MAX_RUNNING_BACKUPS {
            return Err(Error::Refused(format!(
                "{MAX_RUNNING_BACKUPS} backups are running; wait, or cancel one"
            )));
        }
        let number = self.0.last_key_value().map_or(0, |(last, _)| last + 1);
        let mut touched = vec![number];
        if self.0.len() >= MAX_RECORDED_BACKUPS
            && let Some(oldest) = self.least_useful()
        {
            self.0.remove(&oldest);
            touched.push(oldest);
        }
        self.0.insert(number, (Job { attempt: 1, started: now.clone(), updated: now, ..job.clone() }, false));
        Ok(touched)
    }
}

fn restart(job: &mut Job, node: &str) {
    if job.attempt >= MAX_BACKUP_ATTEMPTS {
        return job
            .fail(format!("nodes failed during {} attempts; try again when they stay up", job.attempt));
    }
    (job.attempt, job.node) = (job.attempt + 1, node.to_owned());
    (job.moment, job.held_ms, job.progress) = Default::default();
}

// The released name.
#[doc(hidden)]
pub use quoring_api::bodies::backups::BackupRequest as Order;
