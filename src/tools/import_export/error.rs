//! Why an import or an export has stopped.

use std::{
    io,
    path::{Path, PathBuf},
};

use quoring_client::{self as client, TargetError};

use super::cell::Place;

/// Why an import or an export has stopped.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The input is malformed.
    #[error("{0}: {1}")]
    Invalid(Place, String),
    /// The cluster has refused a cell.
    #[error("{0}: {1}; all cells before it are imported")]
    Refused(Place, client::Error),
    /// Another request has failed.
    #[error(transparent)]
    Cluster(#[from] TargetError),
    /// A table to export does not exist.
    #[error("there is no table {0:?}; to see the tables, run `quoring list --tables`")]
    NoTable(String),
    /// The input cannot be read, or the output cannot be written.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The checkpoint cannot be used.
    #[error("cannot keep a checkpoint in {}: {}", .0.display(), .1)]
    Checkpoint(PathBuf, io::Error),
    /// The checkpoint is not this job's.
    #[error("{} is the checkpoint of a run with {}; remove it to start from the beginning", .0.display(), .1)]
    OtherJob(PathBuf, &'static str),
}

impl Error {
    pub(super) fn at_line(line: u64, why: impl Into<String>) -> Self {
        Self::Invalid(Place { line, entry: None }, why.into())
    }

    pub(super) fn checkpoint(path: &Path) -> impl Fn(io::Error) -> Self {
        move |error| Self::Checkpoint(path.to_owned(), error)
    }
}
