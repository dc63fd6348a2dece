//! What the recorded jobs mean for a schedule: when its next backup is due, and whether it keeps up.

use quoring_api::{
    bodies::backups::{Job, JobState, ScheduleStatus},
    command::Timestamp,
    ids::ClusterId,
    time::rfc3339,
    units::parse_time_ms,
};

use super::{
    Backups,
    chains::{Catalog, Name},
};
use crate::config::{BackupPolicy, Schedule};

/// The pause after a failed backup. It doubles with each further failure, up to the schedule's interval.
const BACKUP_RETRY_MS: u64 = 5_000;

/// The least and the most time by which a backup may be late. Between them, it is the schedule's interval.
const MIN_BACKUP_GRACE_MS: u64 = 10_000;
const MAX_BACKUP_GRACE_MS: u64 = 3_600_000;

/// How far the clocks of two leaders may differ without a clock having been set.
const LEADER_SKEW_MS: u64 = 5_000;

/// Returns a recorded time unless it lies in the future. After the clocks were set back by a year, the next
/// backup must not wait for that year.
fn past(at_ms: u64, now: Timestamp) -> Option<u64> {
    (at_ms <= now.0 + LEADER_SKEW_MS).then_some(at_ms)
}

/// Returns when a scheduled job began and ended; 0 if that is unknown.
fn times_ms(job: &Job, now: Timestamp) -> (u64, u64) {
    let begun = Name::parse(&job.to).and_then(|name| past(name.begun.0, now)).unwrap_or(0);
    (begun, parse_time_ms(&job.updated).and_then(|at| past(at, now)).unwrap_or(0).max(begun))
}

impl Backups {
    fn newest_first(&self) -> impl Iterator<Item = &Job> {
        self.0.values().rev().map(|(job, _)| job)
    }

    /// Returns the scheduled jobs, the newest first. Only the newest can be running.
    pub fn scheduled(&self) -> impl Iterator<Item = &Job> {
        self.newest_first().filter(|job| job.is_scheduled())
    }

    /// Returns whether a recorded job has completed a scheduled backup in this destination.
    pub fn has_written_to(&self, destination: &str) -> bool {
        self.scheduled().any(|job| job.state == JobState::Done && Name::of_job(job, destination).is_some())
    }

    /// Returns when the next backup is due; `None` while one runs, or while the schedule is paused.
    pub fn due(&self, schedule: &Schedule, now: Timestamp) -> Option<Timestamp> {
        let (since_ms, every_ms) = (past(schedule.since?.0, now).unwrap_or(0), schedule.policy.every_ms);
        let Some(last) = self.scheduled().next() else { return Some(now) };
        let (begun_ms, ended_ms) = times_ms(last, now);
        let due_ms = match last.state {
            JobState::Running => return None,
            _ if begun_ms < since_ms => since_ms,
            JobState::Done | JobState::Cancelled => begun_ms + every_ms,
            JobState::Failed => {
                let failures =
                    self.scheduled().take_while(|job| job.state == JobState::Failed).take(32).count();
                ended_ms + (BACKUP_RETRY_MS << (failures - 1)).min(every_ms)
            }
        };
        Some(Timestamp(due_ms.max(now.0)))
    }

    /// Returns the next job, without its id and node. After any failure it is a full backup, so a damaged or
    /// deleted base fails only one job.
    pub fn next_job(
        &self,
        policy: &BackupPolicy,
        catalog: &Catalog,
        cluster: ClusterId,
        now: Timestamp,
    ) -> Job {
        let last = self
            .scheduled()
            .next()
            .filter(|job| job.state == JobState::Done && job.key_file == policy.key_file);
        let (name, base) =
            catalog.next(policy, last.and_then(|job| Name::of_job(job, &policy.to)), cluster, now);
        let base = base.map(|base| base.within(&policy.to));
        Job {
            to: name.within(&policy.to),
            incremental_of: base.clone(),
            base,
            key_file: policy.key_file.clone(),
            bytes_per_second: policy.bytes_per_second,
            ..Job::default()
        }
    }

    /// Returns the running scheduled job if the schedule has ended, or now asks for another kind of backup.
    pub fn unwanted(&self, schedule: Option<&Schedule>) -> Option<&Job> {
        let job = self.running().find(|job| job.is_scheduled())?;
        let is_wanted = schedule.is_some_and(|Schedule { policy, .. }| {
            Name::of_job(job, &policy.to).is_some()
                && (&job.key_file, job.bytes_per_second) == (&policy.key_file, policy.bytes_per_second)
        });
        (!is_wanted).then_some(job)
    }

    fn is_overdue(&self, policy: &BackupPolicy, since: Timestamp, now: Timestamp) -> bool {
        let good = self.scheduled().find(|job| job.state == JobState::Done);
        let (begun_ms, ended_ms) = good.map_or((0, 0), |job| times_ms(job, now));
        let grace_ms =
            policy.every_ms.clamp(MIN_BACKUP_GRACE_MS, MAX_BACKUP_GRACE_MS) + 2 * (ended_ms - begun_ms);
        now.0 > begun_ms.max(past(since.0, now).unwrap_or(0)) + policy.every_ms + grace_ms
    }

    /// Returns the last scheduled job if it has failed, or else a failed manual job after which no backup was
    /// taken. A manual backup does not make up for a schedule that fails.
    fn failure(&self, has_schedule: bool) -> Option<&Job> {
        let scheduled = self.scheduled().take_while(|job| has_schedule && job.state != JobState::Done);
        let manual = self
            .newest_first()
            .take_while(|job| job.state != JobState::Done)
            .filter(|job| !job.is_scheduled());
        scheduled.chain(manual).find(|job| job.state == JobState::Failed)
    }

    pub fn status(&self, schedule: Option<&Schedule>, now: Timestamp) -> ScheduleStatus {
        let mut status = ScheduleStatus::default();
        if let Some(schedule @ Schedule { policy, since }) = schedule {
            (status.schedule, status.paused) = (Some(policy.document()), since.is_none());
            (status.since, status.next) = (since.map(rfc3339), self.due(schedule, now).map(rfc3339));
            status.overdue = since.is_some_and(|since| self.is_overdue(policy, since, now));
        }
        status.running = self.running().find(|job| job.is_scheduled()).cloned();
        status.failed = self.failure(schedule.is_some()).cloned();
        status.last_good = self.newest_first().find(|job| job.state == JobState::Done).cloned();
        let moment_ms = status.last_good.as_ref().and_then(|job| parse_time_ms(job.moment.as_ref()?));
        status.last_good_age_seconds = moment_ms.map(|moment_ms| now.0.saturating_sub(moment_ms) / 1_000);
        status
    }
}
