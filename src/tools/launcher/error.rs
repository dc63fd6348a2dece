//! Errors of the launcher.

use std::{io, path::PathBuf};

use quoring_core::config;

use crate::cluster::migrate;

/// An error while managing the processes of a cluster.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// `cluster.toml` is invalid.
    #[error(transparent)]
    Config(#[from] config::Error),
    /// `cluster.toml` cannot be read.
    #[error("{}: cannot be read: {source}; name another file with --config", path.display())]
    ConfigUnreadable {
        /// The path of the file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A problem that the user has to fix first; the text says how.
    #[error("{0}")]
    Failed(String),
    /// An operation of the operating system failed.
    #[error("{doing}: {source}")]
    Io {
        /// The operation and its object.
        doing: String,
        /// The cause.
        source: io::Error,
    },
}

impl Error {
    /// Returns a function that turns the cause of a failed operation into an error.
    pub(super) fn io(doing: impl Into<String>) -> impl FnOnce(io::Error) -> Error {
        let doing = doing.into();
        move |source| Error::Io { doing, source }
    }
}

impl From<migrate::Error> for Error {
    fn from(error: migrate::Error) -> Self {
        Error::Failed(error.to_string())
    }
}
