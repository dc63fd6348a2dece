//! Why a backup cannot be written or read.

use std::time::Duration;

use crate::runtime::tasks::spawn_blocking;

/// What has gone wrong with a file, or in S3.
pub(super) type Failure = Box<dyn std::error::Error + Send + Sync>;

/// An error of a backup: one line that says what to do.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The request cannot work.
    #[error("{0}")]
    Invalid(String),
    /// The place is taken.
    #[error("{0} holds a backup already, which is never overwritten: name another place")]
    Exists(String),
    /// The file system or S3 failed.
    #[error("{0}")]
    Storage(String),
    /// The place has nothing of a backup.
    #[error("this is not a Quoring backup: name a backup's directory, its file, or s3://bucket/prefix")]
    Foreign,
    /// The backup has another format.
    #[error("the backup has format {0}, which this version cannot read: run a newer version")]
    Future(u8),
    /// The end is missing.
    #[error("the backup is incomplete (truncated, or never finished): copy it again, or use another one")]
    Incomplete,
    /// A check failed.
    #[error("the backup is damaged or was altered ({0}): use another copy")]
    Damaged(String),
    /// No key was given.
    #[error("the backup is encrypted: name its key with --key-file")]
    NeedsKey,
    /// Another key was given.
    #[error("wrong key: name the key file that the backup was made with")]
    WrongKey,
    /// A key was given in vain. Anybody can make a backup without a key, so it must not pass as authentic.
    #[error("the backup is not encrypted, so the key cannot vouch for it: if you trust it, give no key file")]
    NotEncrypted,
    /// The error is in a backup that this one builds on.
    #[error("its base {0}: {1}")]
    Base(String, Box<Error>),
}

pub(super) fn damaged(why: impl ToString) -> Error {
    Error::Damaged(why.to_string())
}

/// Runs work that would hold up the other tasks of a thread.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    spawn_blocking(work).await.map_err(|error| Error::Storage(error.to_string()))?
}

/// Runs one access to a place, and fails if it takes longer than `limit`.
pub(crate) async fn within<T>(
    limit: Option<Duration>,
    access: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let Some(limit) = limit else { return access.await };
    let hangs = |_| Error::Storage("the place of the backup does not respond; check it".into());
    tokio::time::timeout(limit, access).await.map_err(hangs)?
}
