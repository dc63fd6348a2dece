//! The settings that a cluster keeps. [`super::stored`] converts them from and to their stored form.

use quoring_api::{format::ClusterVersion, partitioner::AnyPartitioner};

use super::{Schedule, ScheduleMemory};

/// Declares the struct together with its blank value, which the table then fills with the defaults.
macro_rules! cluster_settings {
    ($($(#[$doc:meta])* pub $field:ident: $type:ty,)*) => {
        /// All settings of a cluster. The file gives those of a new cluster; from then on the map has them.
        #[derive(Debug, Clone, PartialEq, Eq)]
        #[non_exhaustive]
        pub struct ClusterSettings {
            /// The active cluster version.
            pub version: ClusterVersion,
            $($(#[$doc])* pub $field: $type,)*
        }

        impl ClusterSettings {
            pub(super) fn blank() -> Self {
                Self { version: ClusterVersion::FIRST, $($field: Default::default(),)* }
            }
        }
    };
}

cluster_settings! {
    /// The cluster's name, for display.
    pub name: String,
    /// Replicas of each shard.
    pub replication: u32,
    /// Initial number of shards. No automatic merge leaves fewer.
    pub shards: u32,
    /// Whether the number of shards follows the cluster. It needs [`ClusterVersion::SCALING`].
    pub auto_shards: bool,
    /// The function that maps a row to its position.
    pub partitioner: AnyPartitioner,
    /// Interval between heartbeats of a worker, in milliseconds.
    pub ping_interval_ms: u64,
    /// Time without a heartbeat after which a worker is inactive, in milliseconds.
    pub inactive_after_ms: u64,
    /// Time without a heartbeat after which a worker's replicas are re-created elsewhere, in milliseconds.
    pub replace_after_ms: u64,
    /// Maximum time that a client's request may take, in milliseconds.
    pub request_timeout_ms: u64,
    /// Maximum size of a value, in bytes.
    pub max_value_bytes: u64,
    /// Size on disk at which a shard is split, in bytes; zero disables splitting.
    pub split_size_bytes: u64,
    /// Time after which an idle client connection is closed, in milliseconds.
    pub idle_timeout_ms: u64,
    /// Host names that clients may use for the nodes, besides `localhost` and the advertised ones.
    pub allowed_hosts: Vec<String>,
    /// Origins whose pages may call the API from a browser, such as `https://admin.example.com`.
    pub allowed_origins: Vec<String>,
    /// Whether requests need tokens.
    pub auth: bool,
    /// Whether `/metrics` needs a token where other requests do.
    pub metrics_auth: bool,
    /// Interval between comparisons of each shard's replicas, in milliseconds; zero disables them.
    pub verify_interval_ms: u64,
    /// The datacenters of Consul's API, the default one first.
    pub consul_datacenters: Vec<String>,
    /// How long a node accepts tokens after the coordinators last confirmed its map, in milliseconds.
    pub token_cache_ttl_ms: u64,
    /// The rate at which a node reads its state for snapshots, backups, repairs and comparisons.
    pub transfer_bytes_per_second: u64,
    /// The zones that the leaders stay in, the preferred one first.
    #[doc(hidden)]
    pub home_zones: Vec<String>,
    /// Whether a follower may answer a write before the leader knows of its commit.
    #[doc(hidden)]
    pub early_answers: bool,
    /// The schedule of backups, which is no row of the table.
    pub backup_schedule: Option<Schedule>,
    #[doc(hidden)]
    pub schedule_memory: ScheduleMemory,
    #[doc(hidden)]
    pub keyspaces: super::keyspaces::KeyspaceChoice,
}
