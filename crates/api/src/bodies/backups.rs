//! The bodies of `/backups`.

use std::{fmt, num::NonZeroU64};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{format::json_only, schema::forms::Place};

/// The body of `POST /backups`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "NewBackup")]
pub struct BackupRequest {
    /// The location of the backup.
    #[schemars(with = "Place")]
    pub to: String,
    /// For an incremental backup: the id or the location of the backup that it builds on.
    pub incremental_of: Option<String>,
    /// The path of the key to encrypt with, on the node.
    pub key_file: Option<String>,
    /// A limit on the rate of reading.
    pub bytes_per_second: Option<NonZeroU64>,
}

/// A backup job, as `GET /backups/{id}` shows it. Times are RFC 3339.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Backup")]
pub struct Job {
    /// Its random id. The id of a scheduled backup begins with `scheduled-`.
    pub id: String,
    /// Whether it has ended, and how.
    pub state: JobState,
    /// The location of the backup.
    #[schemars(with = "Place")]
    pub to: String,
    /// For an incremental backup: the id or the location of the backup that it builds on.
    pub incremental_of: Option<String>,
    /// The location of the base backup. It is null for a full backup, including one that was taken because an
    /// incremental backup was not possible.
    pub base: Option<String>,
    /// The path of the key to encrypt with, on the node.
    pub key_file: Option<String>,
    /// The limit on the rate of reading.
    pub bytes_per_second: Option<NonZeroU64>,
    /// `host:port` of the node that runs it.
    pub node: String,
    /// The number of the attempt, from 1.
    pub attempt: u32,
    /// When the backup was requested.
    pub started: String,
    /// When it was last reported on, or ended.
    pub updated: String,
    /// The point in time that the backup captures, once that is fixed.
    pub moment: Option<String>,
    /// The longest time for which a shard delayed its responses to fix that point, in milliseconds.
    pub held_ms: Option<u64>,
    /// The progress of the attempt.
    pub progress: Progress,
    /// Why it has failed.
    pub error: Option<String>,
}

impl Job {
    /// The beginning of the id of a scheduled backup.
    pub const SCHEDULED_PREFIX: &'static str = "scheduled-";

    /// Returns whether the schedule has started the job.
    pub fn is_scheduled(&self) -> bool {
        self.id.starts_with(Self::SCHEDULED_PREFIX)
    }

    /// Ends the job with an error.
    pub fn fail(&mut self, why: impl ToString) {
        (self.state, self.error) = (JobState::Failed, Some(why.to_string()));
    }
}

/// The state of a backup job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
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
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Progress {
    /// The number of shards to read; 0 until the backup's point in time is fixed.
    pub shards: u64,
    /// The shards that were read to their end.
    pub shards_done: u64,
    /// The bytes read from shards.
    pub bytes_read: u64,
    /// The bytes of the backup.
    pub bytes: u64,
}

/// The response of `GET /backups`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Backups {
    /// The recorded jobs, the oldest first.
    pub backups: Vec<Job>,
}

/// The body of `PUT /backups/schedule`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
// Requests and responses share this schema, so both must require the same fields.
#[schemars(extend("required" = ["to", "every", "keep"]))]
#[non_exhaustive]
pub struct BackupSchedule {
    /// The destination, in which each backup gets a folder.
    #[schemars(with = "Place")]
    pub to: String,
    /// The time from the start of one backup to the start of the next, such as `1h`.
    pub every: String,
    /// How far back the kept backups reach, such as `14d`.
    pub keep: String,
    /// The path of the key to encrypt with, on every coordinator.
    pub key_file: Option<String>,
    /// A limit on the rate of reading. Without one, a backup limits its CPU usage.
    pub bytes_per_second: Option<NonZeroU64>,
    /// Whether the schedule deletes the backups that are older than `keep`. If a request omits it, it stays
    /// as it is. A response has it only if it is false.
    #[serde(default, with = "json_only", skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<bool>")]
    pub prune: Option<bool>,
}

impl BackupSchedule {
    /// Returns a schedule that takes a backup every hour, and keeps 14 days.
    pub fn new(to: impl Into<String>) -> Self {
        Self {
            to: to.into(),
            every: "1h".into(),
            keep: "14d".into(),
            key_file: None,
            bytes_per_second: None,
            prune: None,
        }
    }
}

/// The response of `/backups/schedule`. Times are RFC 3339.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ScheduleStatus {
    /// The schedule, if the cluster has one.
    pub schedule: Option<BackupSchedule>,
    /// Whether the schedule waits to be set again, because the cluster was restored from a backup.
    pub paused: bool,
    /// Whether a scheduled backup should have succeeded by now.
    pub overdue: bool,
    /// When the schedule was last set.
    pub since: Option<String>,
    /// When the next scheduled backup is due, unless one is running.
    pub next: Option<String>,
    /// The scheduled backup that is being written or read back.
    pub running: Option<Job>,
    /// The newest backup that is done, scheduled or manual.
    pub last_good: Option<Job>,
    /// The time since the moment of that backup.
    pub last_good_age_seconds: Option<u64>,
    /// A failed backup, scheduled or manual, that no later backup has made up for.
    pub failed: Option<Job>,
    /// Why old backups could not be removed.
    pub prune_error: Option<String>,
    /// After a `PUT`: the coordinators that did not answer, and so have not tried the destination.
    pub unchecked: Vec<String>,
    /// While the schedule is off: the options that it last had.
    #[serde(default, with = "json_only")]
    #[schemars(with = "Option<BackupSchedule>")]
    pub remembered: Option<BackupSchedule>,
    /// The time of the schedule's oldest backup that can be restored, once the destination has been
    /// inspected.
    #[serde(default, with = "json_only")]
    #[schemars(with = "Option<String>")]
    pub restorable_since: Option<String>,
    /// The number of backups within `keep` that cannot be restored.
    #[serde(default, with = "json_only")]
    #[schemars(with = "u64")]
    pub unrestorable: u64,
}
