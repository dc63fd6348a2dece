//! The shape of a simulated cluster.

use quoring_api::partitioner::AnyPartitioner;
use rand::RngExt as _;

use super::{net::NodeIndex, regions::Regions, rng};

/// The shape of a simulated cluster.
#[derive(Debug, Clone)]
pub(crate) struct Spec {
    pub(crate) coordinators: usize,
    /// The coordinators are workers, too.
    pub(crate) both_roles: bool,
    /// Workers started at the beginning.
    pub(crate) workers: usize,
    /// Workers that may be started later.
    pub(crate) spares: usize,
    pub(crate) shards: u32,
    /// Whether the number of shards follows the cluster. Most scenarios count on a fixed number.
    pub(crate) auto_shards: bool,
    pub(crate) replication: u32,
    /// Rows without a slash have the same positions under `xxh3` and `folders`.
    pub(crate) partitioner: AnyPartitioner,
    /// Whether the cluster serves only after a restore.
    pub(crate) awaits_restore: bool,
    /// How long before the actual sync disks report it, ms; 0 for honest disks.
    pub(crate) lies_ms: u64,
    /// Whether stores forget where the logs of wiped replicas ended: an injected bug.
    pub(crate) forgets_floors: bool,
    /// Coordinators started with other `--peers` than the rest, and the nodes named there.
    pub(crate) peers_overrides: Vec<(NodeIndex, Vec<NodeIndex>)>,
    /// The regions, unless all nodes are in one room.
    pub(crate) regions: Option<Regions>,
    /// The region of each node; empty in one room.
    pub(crate) zones: Vec<&'static str>,
    /// Whether the settings have the program's own timeouts. Shorter ones let a run see more.
    pub(crate) has_default_timeouts: bool,
}

impl Default for Spec {
    fn default() -> Self {
        Self {
            coordinators: 3,
            both_roles: false,
            workers: 4,
            spares: 1,
            shards: 3,
            auto_shards: false,
            replication: 3,
            partitioner: AnyPartitioner::Xxh3,
            awaits_restore: false,
            lies_ms: 0,
            forgets_floors: false,
            peers_overrides: Vec::new(),
            regions: None,
            zones: Vec::new(),
            has_default_timeouts: false,
        }
    }
}

impl Spec {
    /// Returns a cluster of random shape.
    pub(crate) fn random(seed: u64) -> Self {
        let mut rng = rng(seed, "spec", 0);
        let workers = rng.random_range(3..=5);
        let coordinators = if rng.random_bool(0.2) { 1 } else { 3 };
        let shards = rng.random_range(1..=4);
        let replication = if workers == 5 && rng.random_bool(0.5) { 5 } else { 3 };
        let both_roles = rng.random_bool(0.3);
        let workers = if both_roles { workers - coordinators } else { workers };
        Self { coordinators, both_roles, workers, shards, replication, ..Self::default() }
    }
}
