//! The one way to read a user's text: imports, scripts, JSON bodies, `cluster.toml`, and the files of tokens,
//! secrets, keys and certificates. Each gives the same result however an editor has saved it.
//!
//! - The encoding is UTF-8, or UTF-16 with a byte order mark. An error names any other.
//! - A line ends with LF, CRLF or CR.
//! - A byte order mark at the start of a line is no part of the text: joined files have one there.
//! - Every reader has a limit.
//!
//! `Decoder` and `decode` apply only the first rule, and drop only the first mark. A format with quotes
//! needs that, as line ends and marks between quotes are data.

mod encoding;
mod file;
mod lines;
pub mod printable;
#[cfg(test)]
mod tests;
pub mod typos;

pub use self::{
    encoding::{Decoder, MARK, Unreadable, decode},
    file::{normalize, read, read_bytes},
    lines::Lines,
};
