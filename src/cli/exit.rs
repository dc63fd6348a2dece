//! The end of a command: its output, or why it failed, with the documented exit code.

use std::{
    fmt,
    io::{self, IsTerminal as _, Write as _},
};

use quoring_api::text::printable;
use quoring_client as client;

use crate::tools::launcher;

/// Why a command failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Failure {
    /// The command failed: exit code 1.
    Failed(String),
    /// The command was used wrongly: exit code 2.
    Usage(String),
    /// The cluster has broken a guarantee: exit code 3.
    Violation(String),
    /// The named object does not exist: exit code 4.
    NotFound(String),
    /// A check has proved too little: exit code 5.
    Inconclusive(String),
    /// The reader of its output has closed the pipe: exit code 0.
    Closed,
    /// The program that it has run, or a signal, has decided the exit code. There is nothing to report.
    Passed(u8),
    /// The program to run does not exist: exit code 127, as in a shell.
    NoProgram(String),
    /// The program to run cannot be executed: exit code 126, as in a shell.
    BadProgram(String),
}

impl Failure {
    /// Returns the exit code.
    pub(super) fn code(&self) -> u8 {
        match self {
            Failure::Closed => 0,
            Failure::Failed(_) => 1,
            Failure::Usage(_) => 2,
            Failure::Violation(_) => 3,
            Failure::NotFound(_) => 4,
            Failure::Inconclusive(_) => 5,
            Failure::Passed(code) => *code,
            Failure::BadProgram(_) => 126,
            Failure::NoProgram(_) => 127,
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Failed(why)
            | Failure::Usage(why)
            | Failure::Violation(why)
            | Failure::NotFound(why)
            | Failure::Inconclusive(why)
            | Failure::NoProgram(why)
            | Failure::BadProgram(why) => f.write_str(why),
            Failure::Passed(code) => write!(f, "the command has ended with {code}"),
            Failure::Closed => f.write_str("the output was closed"),
        }
    }
}

impl From<launcher::Error> for Failure {
    fn from(error: launcher::Error) -> Self {
        match error {
            launcher::Error::Config(_) | launcher::Error::ConfigUnreadable { .. } => {
                Failure::Usage(error.to_string())
            }
            launcher::Error::Failed(_) | launcher::Error::Io { .. } => Failure::Failed(error.to_string()),
        }
    }
}

impl From<client::Error> for Failure {
    fn from(error: client::Error) -> Self {
        let why = printable::line(&error.to_string()).into_owned();
        if error.is_not_found() { Failure::NotFound(why) } else { Failure::Failed(why) }
    }
}

impl From<client::InvalidServer> for Failure {
    fn from(error: client::InvalidServer) -> Self {
        Failure::Usage(format!("--server (or QUORING_SERVER): {error}"))
    }
}

/// Writes bytes to stdout unchanged.
pub(super) fn write_out(bytes: &[u8]) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    let written = stdout.write_all(bytes).and_then(|()| stdout.flush());
    written.map_err(|error| match error.kind() {
        io::ErrorKind::BrokenPipe => Failure::Closed,
        _ => Failure::Failed(format!("cannot write to stdout: {error}")),
    })
}

/// Writes a value to stdout: unchanged, except that a terminal gets it with control characters escaped.
pub(super) fn write_value(bytes: &[u8]) -> Result<(), Failure> {
    if io::stdout().is_terminal() {
        write_out(printable::text(&String::from_utf8_lossy(bytes)).as_bytes())
    } else {
        write_out(bytes)
    }
}

/// Writes one or more lines to stdout.
pub(super) fn print_line(text: &str) -> Result<(), Failure> {
    write_out(format!("{}\n", printable::text(text)).as_bytes())
}
