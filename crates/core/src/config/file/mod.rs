//! The content of `cluster.toml` as written: keys, types and line numbers. `resolve` fills in defaults and
//! validates values.

mod read;

use std::fmt;

pub use self::read::parse;
pub(super) use self::read::{listed, parse_extended};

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

/// The content of a `cluster.toml`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct File {
    /// The section `[cluster]`.
    pub cluster: Cluster,
    /// The section `[tls]`.
    pub tls: Option<Tls>,
    /// Each `[[coordinator]]`.
    pub coordinators: Vec<Node>,
    /// Each `[[worker]]`.
    pub workers: Vec<Node>,
    /// Each `[[node]]`.
    pub nodes: Vec<Node>,
}

/// The section `[cluster]`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cluster {
    pub name: Option<Field<String>>,
    pub replication: Option<Field<i64>>,
    pub shards: Option<Field<i64>>,
    pub auto_shards: Option<bool>,
    pub partitioner: Option<Field<String>>,
    pub data_dir: Option<Field<String>>,
    pub audit: Option<Field<String>>,
    pub ping_interval: Option<Field<String>>,
    pub inactive_after: Option<Field<String>>,
    pub replace_after: Option<Field<String>>,
    pub request_timeout: Option<Field<String>>,
    pub max_value: Option<Field<String>>,
    pub split_size: Option<Field<String>>,
    pub idle_timeout: Option<Field<String>>,
    pub allowed_hosts: Option<Field<Vec<String>>>,
    pub allowed_origins: Option<Field<Vec<String>>>,
    pub auth: Option<bool>,
    pub metrics_auth: Option<bool>,
    pub verify_interval: Option<Field<String>>,
    pub version: Option<Field<i64>>,
    pub cache: Option<Field<String>>,
    pub memtables: Option<Field<String>>,
    pub queues: Option<Field<String>>,
    pub disk_reserve: Option<Field<String>>,
    pub secret_file: Option<Field<String>>,
    pub secret_mode: Option<Field<String>>,
    pub stop_delay: Option<Field<String>>,
    pub slow_request: Option<Field<String>>,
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
    /// Coordinators have none.
    pub zone: Option<Field<String>>,
}
