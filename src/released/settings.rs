//! The released ways to read a `cluster.toml`, to run a node and to install a map.

use std::path::Path;

use quoring_core::{
    config::{self, Config},
    ring::map::{ClusterMap, IndexedMap},
};
use tokio::sync::mpsc;

use crate::{cluster::router::Router, node, tools::launcher};

/// Runs a node until it fails or is ordered to stop. `Ok` means a graceful stop. A second order ends the
/// `stop_delay` early. The channel is closed once the shutdown has begun.
pub async fn run(config: config::Node, stop_orders: mpsc::Receiver<()>) -> anyhow::Result<()> {
    node::run_node(config, node::Extras::default(), stop_orders).await
}

/// Reads a `cluster.toml`.
pub fn load(path: &Path) -> Result<Config, launcher::Error> {
    launcher::read_config(path).map(|config| config.released)
}

/// Reads a `cluster.toml` that gives one node its settings, and so needs to list no nodes.
pub fn load_for_node(path: &Path) -> Result<Config, launcher::Error> {
    launcher::read_node_config(path).map(|config| config.released)
}

#[doc(hidden)]
impl Router {
    pub fn set_map(&self, map: ClusterMap) -> bool {
        self.install_map(IndexedMap::new(map))
    }
}
