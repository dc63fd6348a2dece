//! The specification of a cluster: its `cluster.toml`.

use std::{env, fmt::Write, sync::LazyLock};

/// The partitioner of clusters whose tests name none. `.ci/test full` repeats the API's under `folders`.
static PARTITIONER: LazyLock<String> =
    LazyLock::new(|| env::var("QUORING_TEST_PARTITIONER").unwrap_or_else(|_| "xxh3".into()));

/// The members and settings of a cluster.
#[derive(Debug, Clone)]
pub(crate) struct Spec {
    pub(crate) coordinators: usize,
    pub(crate) workers: usize,
    /// Nodes that are coordinators and workers.
    pub(crate) nodes: usize,
    pub(crate) shards: u32,
    /// Whether the number of shards follows the cluster. Most tests count on a fixed number.
    pub(crate) auto_shards: bool,
    pub(crate) replication: usize,
    /// If it is empty, `cluster.toml` names none.
    pub(crate) partitioner: &'static str,
    /// Additional lines of `[cluster]`.
    pub(crate) settings: &'static str,
    /// Additional arguments of every node.
    pub(crate) args: &'static [&'static str],
}

impl Default for Spec {
    /// Three coordinators, three workers and few shards: many clusters share a small machine. Workers send
    /// heartbeats often, so that `/cluster` is soon right and tests are short.
    fn default() -> Self {
        let settings = "ping_interval = \"500ms\"";
        Self {
            coordinators: 3,
            workers: 3,
            nodes: 0,
            shards: 4,
            auto_shards: false,
            replication: 3,
            partitioner: &PARTITIONER,
            settings,
            args: &[],
        }
    }
}

impl Spec {
    /// The smallest possible cluster.
    pub(crate) fn one() -> Self {
        Self { coordinators: 1, workers: 1, ..Self::default() }
    }

    /// Three workers and one coordinator, for tests whose subject is not the coordinators.
    pub(crate) fn three_workers() -> Self {
        Self { coordinators: 1, ..Self::default() }
    }

    /// Three nodes, each of which is a coordinator and a worker.
    pub(crate) fn both_roles() -> Self {
        Self { coordinators: 0, workers: 0, nodes: 3, ..Self::default() }
    }

    /// Returns the number of replicas per shard.
    pub(crate) fn copies(&self) -> usize {
        self.replication.min(self.workers + self.nodes)
    }

    pub(crate) fn toml(&self, coordinators: &[u16], workers: &[u16], nodes: &[u16]) -> String {
        let Spec { shards, replication, partitioner, settings, .. } = self;
        let comment = if partitioner.is_empty() { "#" } else { "" };
        let mut text = format!(
            "[cluster]\nname = \"test\"\nreplication = {replication}\nshards = {shards}\n\
             {comment}partitioner = \"{partitioner}\"\ndata_dir = \"data\"\n{settings}\n"
        );
        // An earlier version has the setting off, and an earlier binary refuses its key.
        if !self.auto_shards && !settings.contains("version = ") {
            text += "auto_shards = false\n";
        }
        for (role, ports) in [("coordinator", coordinators), ("worker", workers), ("node", nodes)] {
            for port in ports {
                writeln!(text, "[[{role}]]\nport = {port}").unwrap();
            }
        }
        text
    }
}
