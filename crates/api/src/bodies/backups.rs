//! The bodies of `/backups`.

use std::{fmt, num::NonZeroU64};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::schema::forms::Place;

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
    /// Its random id.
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
