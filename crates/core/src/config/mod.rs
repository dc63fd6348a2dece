//! Configuration: the settings of a cluster, which its coordinators keep, and those of a node, given at
//! each start.
//!
//! `cluster.toml` is read in two steps: [`mod@file`] holds the text as written, and [`ExtendedConfig`] the
//! settings that result from it. The command line of one node becomes a [`Node`]. [`table`] has the unit,
//! range and default of each setting. This module is pure: it turns text into values or one-line errors, and
//! opens no file.

mod additions;
mod address;
mod cluster;
mod datacenters;
pub mod file;
#[doc(hidden)]
pub mod keyspaces;
mod memory;
mod node;
mod options;
mod patch;
mod released;
mod resolve;
mod restored;
mod schedule;
mod stored;
pub mod table;
#[cfg(test)]
mod tests;
mod tls;
mod web;

use std::path::PathBuf;

use quoring_api::format::ClusterVersion;
pub use quoring_api::{bodies::settings::SettingsDocument, partitioner::Partitioner};

pub use self::{
    additions::ExtendedConfig,
    address::{Address, InvalidAddress},
    cluster::ClusterSettings,
    file::Error,
    memory::Memory,
    node::{BootstrapPeers, CoordinatorRole, DnsPeers, InvalidArgs, Node, NodeArgs, ServeStart, WorkerRole},
    options::{ClusterOptions, WithOptions},
    patch::InvalidSetting,
    schedule::{BackupPolicy, InvalidSchedule, Schedule},
    tls::{ClientAuth, Secret, Tls, TlsMode},
    web::{Authority, Origin},
};

/// The part of [`ClusterSettings`] that maps and commands store in a fixed layout. That type describes the
/// fields.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    pub name: String,
    pub replication: u32,
    pub shards: u32,
    pub auto_shards: bool,
    /// This cannot say `folders`, so read [`ClusterSettings::partitioner`].
    pub partitioner: Partitioner,
    pub ping_interval_ms: u64,
    pub inactive_after_ms: u64,
    pub replace_after_ms: u64,
    pub request_timeout_ms: u64,
    pub max_value_bytes: u64,
    pub split_size_bytes: u64,
    pub idle_timeout_ms: u64,
    pub allowed_hosts: Vec<String>,
    /// This has items that are no origins, so read [`ClusterSettings::allowed_origins`].
    pub allowed_origins: Vec<String>,
    /// Whether the cluster requires tokens from its start; the map says whether it does now.
    pub auth: bool,
    pub metrics_auth: bool,
    pub verify_interval_ms: u64,
    pub version: ClusterVersion,
}

impl Settings {
    /// Maximum `replication`: more replicas only slow every write down.
    pub const MAX_REPLICATION: u32 = 7;
    /// Maximum `shards`.
    pub const MAX_SHARDS: u32 = 4096;
    /// Maximum length of `name`, in characters.
    pub const MAX_NAME_CHARS: usize = 64;
    /// Minimum of all durations: below it, a busy machine looks dead.
    pub const MIN_DURATION_MS: u64 = 10;
    /// Maximum of all durations, one day.
    pub const MAX_DURATION_MS: u64 = 24 * 3_600_000;
    /// Maximum `request_timeout`: each request in flight stays in memory for that long.
    pub const MAX_REQUEST_TIMEOUT_MS: u64 = 600_000;
    /// Minimum `idle_timeout`: clients are told the value in whole seconds.
    pub const MIN_IDLE_TIMEOUT_MS: u64 = 1_000;
    /// Maximum number of `allowed_hosts`, and of `allowed_origins`: each request from a browser is checked
    /// against all of them.
    pub const MAX_ALLOWED: usize = 100;
    /// Maximum `max_value`, equal to the limit of a batch: both become one log entry.
    pub const MAX_VALUE_BYTES: u64 = quoring_api::command::MAX_BATCH_BYTES as u64;
    /// Minimum `split_size`, except for zero: sizes on disk are only precise to the block and the file.
    pub const MIN_SPLIT_SIZE_BYTES: u64 = 1 << 20;
    /// Maximum `split_size`.
    pub const MAX_SPLIT_SIZE_BYTES: u64 = 1 << 40;
    /// Default `split_size` without `auto_shards`.
    pub const PLAIN_SPLIT_SIZE_BYTES: u64 = 512 << 20;
    /// Default `split_size` with `auto_shards`, where it is the last of several phases. The two defaults
    /// differ so that a file which names the other one keeps its meaning.
    pub const PHASED_SPLIT_SIZE_BYTES: u64 = 96 << 30;
    /// Minimum `verify_interval`, except for zero.
    pub const MIN_VERIFY_INTERVAL_MS: u64 = 1_000;
    /// Maximum `verify_interval`, one year.
    pub const MAX_VERIFY_INTERVAL_MS: u64 = 365 * 24 * 3_600_000;

    /// Returns whether `auto_shards` is in effect. A `split_size` of zero forbids every automatic split, and
    /// then no merge could be taken back.
    pub fn scales(&self) -> bool {
        self.auto_shards && self.version >= ClusterVersion::SCALING && self.split_size_bytes > 0
    }
}

/// The resolved content of a `cluster.toml`: the cluster's settings, and its nodes on this machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The stored form of [`ExtendedConfig::cluster`], without the options.
    pub settings: Settings,
    /// The directory that contains the nodes' directories.
    pub data_dir: PathBuf,
    /// The audit log, which all nodes share.
    pub audit: Option<PathBuf>,
    /// The memory and disk limits of each node.
    pub memory: Memory,
    /// The TLS settings of each node; `None` for HTTP without TLS.
    pub tls: Option<Tls>,
    /// The shared secret of the nodes.
    pub secret: Option<Secret>,
    /// Time for which each node keeps serving after it is asked to stop, in milliseconds.
    pub stop_delay_ms: u64,
    /// Nodes log requests that take this long, milliseconds; none if it is 0.
    pub slow_request_ms: u64,
    /// The ports of the nodes that are coordinators only.
    pub coordinators: Vec<u16>,
    /// The nodes that are workers only.
    pub workers: Vec<Worker>,
    /// The nodes that are coordinators and workers. A cluster needs one, or a coordinator.
    pub nodes: Vec<Worker>,
}

/// A `[[worker]]` or `[[node]]` of `cluster.toml`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Worker {
    pub port: u16,
    /// Its zone: replicas of a shard prefer distinct zones.
    pub zone: Option<String>,
}

impl Config {
    /// Default path of a `cluster.toml`.
    pub const DEFAULT_PATH: &'static str = "cluster.toml";
    /// Default of `data_dir`.
    pub const DEFAULT_DATA_DIR: &'static str = "data";
    /// Maximum number of nodes that one `cluster.toml` may start on one machine.
    pub const MAX_NODES: usize = 1_000;
    /// Maximum `stop_delay`: no common load balancer takes longer to stop sending.
    pub const MAX_STOP_DELAY_MS: u64 = 3_600_000;
    /// The coordinators of a new cluster are its `[[coordinator]]`s, and the first `[[node]]`s up to this
    /// many in total: more would only slow the group's writes.
    pub const INITIAL_COORDINATORS: usize = 5;
    /// Maximum length of a zone, in characters.
    pub const MAX_ZONE_CHARS: usize = 64;

    /// Returns whether a text may name a zone.
    #[doc(hidden)]
    pub fn is_zone(name: &str) -> bool {
        (1..=Self::MAX_ZONE_CHARS).contains(&name.chars().count()) && !name.chars().any(char::is_control)
    }

    /// Returns the ports of the coordinators that bootstrap a new cluster.
    pub fn initial_coordinators(&self) -> Vec<u16> {
        let free = Self::INITIAL_COORDINATORS.saturating_sub(self.coordinators.len());
        let nodes = self.nodes.iter().map(|node| node.port).take(free);
        self.coordinators.iter().copied().chain(nodes).collect()
    }

    /// Returns the directory of the node with this role and port.
    pub fn node_dir(&self, role: &str, port: u16) -> PathBuf {
        self.data_dir.join(format!("{role}-{port}"))
    }

    /// Returns the addresses of the initial coordinators, as the nodes of this machine reach them.
    pub fn coordinator_addresses(&self) -> Vec<Address> {
        self.initial_coordinators().iter().map(|port| Address::new("127.0.0.1", *port)).collect()
    }
}
#[doc(hidden)]
pub use self::schedule::ScheduleMemory;
