//! Errors of TLS files, and of handshakes.

use std::{io, path::PathBuf};

use rustls::InvalidMessage;

/// The error for a file that cannot be used: one line that says what to do.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}: {message}", path.display())]
pub struct Error {
    pub(super) path: PathBuf,
    pub(super) message: String,
}

/// Returns the error of TLS in an error of a connection.
pub(super) fn cause(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// Returns whether the other side answered a handshake without TLS.
pub(super) fn is_plain(error: &io::Error) -> bool {
    matches!(cause(error), Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)))
}
