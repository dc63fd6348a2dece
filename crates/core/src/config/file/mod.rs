//! The content of `cluster.toml` as written: keys, types and line numbers. `resolve` fills in defaults and
//! validates values.

mod read;
mod released;

use std::{collections::BTreeMap, fmt};

pub(super) use self::read::{listed, read};
#[allow(deprecated)]
pub use self::released::{Cluster, File, parse};

/// A one-line error about a `cluster.toml`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error {
    /// The file, as the user named it.
    pub file: String,
    /// The line, from 1.
    pub line: usize,
    /// The key, such as `cluster.replication`; empty if the file is not valid TOML.
    pub key: String,
    /// A sentence about the fault.
    pub message: String,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: ", self.file, self.line)?;
        if !self.key.is_empty() {
            write!(f, "{}: ", self.key)?;
        }
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}

/// A value and its place in the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Field<T> {
    /// The value as written.
    pub value: T,
    /// The key's full name.
    pub key: &'static str,
    /// The value's line, from 1.
    pub line: usize,
}

/// The content of a `cluster.toml`. The maps have the keys of `[cluster]` by their names.
#[derive(Debug, Default)]
pub(super) struct Written {
    pub(super) texts: BTreeMap<&'static str, Field<String>>,
    pub(super) integers: BTreeMap<&'static str, Field<i64>>,
    pub(super) lists: BTreeMap<&'static str, Field<Vec<String>>>,
    pub(super) flags: BTreeMap<&'static str, bool>,
    /// The line of each key, whatever its type.
    pub(super) lines: BTreeMap<&'static str, usize>,
    pub(super) tls: Option<Tls>,
    pub(super) backup: Option<Backup>,
    pub(super) coordinators: Vec<Node>,
    pub(super) workers: Vec<Node>,
    pub(super) nodes: Vec<Node>,
}

/// The section `[backup]`.
#[derive(Debug)]
pub(super) struct Backup {
    /// The line of its header.
    pub(super) line: usize,
    pub(super) texts: BTreeMap<&'static str, Field<String>>,
    pub(super) prune: Option<bool>,
}

/// The section `[tls]`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tls {
    /// The line of its header.
    pub line: usize,
    pub cert: Option<Field<String>>,
    pub key: Option<Field<String>>,
    pub ca: Option<Field<String>>,
    pub client_auth: Option<Field<String>>,
    pub mode: Option<Field<String>>,
}

/// A `[[coordinator]]`, `[[worker]]` or `[[node]]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// The line of its header.
    pub line: usize,
    pub port: Option<Field<i64>>,
    pub zone: Option<Field<String>>,
}
