//! The zones of workers, and their order by the setting `home_zones`.

use quoring_api::ids::NodeId;

use super::map::ClusterMap;

/// Returns the zone of a worker.
pub fn zone_of(map: &ClusterMap, worker: NodeId) -> Option<&str> {
    map.workers.get(&worker)?.zone.as_deref()
}

/// Returns the place of a zone in `home_zones`. All other zones share the place behind the last one.
pub fn rank(home: &[String], zone: Option<&str>) -> usize {
    home.iter().position(|listed| Some(listed.as_str()) == zone).unwrap_or(home.len())
}

/// Returns the [`rank`] of a worker's zone.
pub fn worker_rank(map: &ClusterMap, home: &[String], worker: NodeId) -> usize {
    rank(home, zone_of(map, worker))
}
