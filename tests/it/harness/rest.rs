//! Waits until the coordinators have nothing left to change in the map.

use std::time::{Duration, Instant};

use quoring_api::ids::NodeId;
use quoring_core::ring::{
    map::ClusterMap,
    placement::{self, Policy, Workers},
};
use serde_json::Value;

use super::{Cluster, HEAL, eventually, map::read_map};

impl Cluster {
    /// Waits until the cluster is healthy and its epoch stands.
    ///
    /// `/cluster` alone does not tell this. After the last move, the coordinators change the map again when a
    /// worker reports that it has deleted its copy, which may take any time. So this reads the map itself.
    pub(crate) async fn until_at_rest(&self) {
        const ROUNDS: Duration = Duration::from_secs(1);
        let mut seen: Option<(Value, Instant)> = None;
        eventually("the cluster is at rest", HEAL, async || {
            let status = self.status().await?;
            self.check_healthy(&status)?;
            let epoch = &status["epoch"];
            // Nodes with a secret give their map to no stranger.
            if !self.spec.settings.contains("secret_file") {
                let map = read_map(self.any().port).await;
                let map = map.map_err(|error| error.to_string())?.filter(|map| *epoch == map.epoch.0);
                self.check_final(&map.ok_or("the node does not have the last map")?)?;
            }
            // A worker that has just joined is in the map only after the coordinators' next round.
            match &seen {
                Some((same, since)) if same == epoch && since.elapsed() >= ROUNDS => return Ok(()),
                Some((same, _)) if same == epoch => {}
                _ => seen = Some((epoch.clone(), Instant::now())),
            }
            Err("the map has changed within the last second".to_owned())
        })
        .await;
    }

    fn check_final(&self, map: &ClusterMap) -> Result<(), String> {
        let runs = |node: &NodeId| {
            let id = map.workers.get(node).map(|worker| worker.id.to_string());
            self.workers().any(|worker| worker.is_up() && Some(worker.id()) == id)
        };
        if map.shards.values().any(|shard| !shard.initialized || shard.outgoing.iter().any(runs)) {
            return Err(format!("a shard is new, or a worker has a copy to delete: {map:?}"));
        }
        let staying = map.workers.iter().filter(|(_, worker)| !worker.draining).map(|(node, _)| *node);
        let staying = Workers::active(staying.collect());
        if staying.active.iter().all(runs) && placement::next(map, &staying, &Policy::default()) != *map {
            return Err(format!("replicas or primaries are still to move: {map:?}"));
        }
        Ok(())
    }
}
