//! The zones whose return the planner waits for.
//!
//! A zone whose workers are all silent has probably lost its network, and its copies are intact. To replace
//! them would grow the other zones' disks by half, and send all data to the zone again after its return. The
//! new copies would also share a zone with old ones, so they would not help a shard survive another zone.
//!
//! A zone may be a single machine. If its process is known to have ended, the zone's network is not at fault,
//! and `replace_after` applies.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quoring_api::ids::NodeId;

use super::observed::Observed;
use crate::{
    quorum::is_majority,
    ring::{
        map::{ClusterMap, Shard},
        zones::zone_of,
    },
};

/// The copies of a silent zone are replaced after this many times `replace_after`.
const PATIENCE: u64 = 30;

/// Returns how long a whole zone may be silent, milliseconds.
pub fn patience_ms(map: &ClusterMap) -> u64 {
    map.settings.replace_after_ms.saturating_mul(PATIENCE)
}

/// Returns the zones whose workers are all silent, each with these workers. Draining workers do not count.
pub fn find(map: &ClusterMap, is_silent: impl Fn(NodeId) -> bool) -> BTreeMap<&str, Vec<NodeId>> {
    let mut zones: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
    for node in staying(map) {
        if let Some(zone) = zone_of(map, node) {
            zones.entry(zone).or_default().push(node);
        }
    }
    zones.retain(|_, nodes| nodes.iter().all(|node| is_silent(*node)));
    zones
}

fn staying(map: &ClusterMap) -> impl Iterator<Item = NodeId> {
    map.workers.iter().filter(|(_, worker)| !worker.draining).map(|(node, _)| *node)
}

/// Returns the silent zones whose copies could be replaced and are not yet, each with the time that it has
/// left. No zone is awaited while the other zones are enough to give each copy its own.
pub fn awaited<'m>(
    map: &'m ClusterMap,
    observed: &Observed,
    has_ended: impl Fn(NodeId) -> bool,
) -> BTreeMap<&'m str, Duration> {
    let is_alive = |node: &NodeId| observed.workers.get(node).is_some_and(|worker| worker.alive);
    let silence_ms = |node: NodeId| {
        let silent = observed.workers.get(&node).filter(|worker| !worker.alive && !worker.unknown);
        silent.map(|worker| worker.silent_for_ms)
    };
    // A worker without a zone counts as a zone of its own.
    let heard = staying(map).filter(|node| silence_ms(*node).is_none());
    let heard_zones: BTreeSet<_> = heard.map(|node| zone_of(map, node).ok_or(node)).collect();
    if heard_zones.len() >= map.settings.replication as usize {
        return BTreeMap::new();
    }
    let could_move = |shard: &Shard, zone: &str| {
        shard.replicas.iter().any(|node| zone_of(map, *node) == Some(zone))
            && is_majority(shard.replicas.iter().filter(|node| is_alive(node)).count(), shard.replicas.len())
            && staying(map).any(|node| is_alive(&node) && !shard.replicas.contains(&node))
    };
    let time_left = |(zone, workers): (&'m str, Vec<NodeId>)| {
        let left = patience_ms(map).saturating_sub(workers.iter().copied().filter_map(silence_ms).min()?);
        let is_one_dead_process = matches!(workers[..], [only] if has_ended(only));
        let is_awaited =
            left > 0 && !is_one_dead_process && map.shards.values().any(|shard| could_move(shard, zone));
        is_awaited.then_some((zone, Duration::from_millis(left)))
    };
    find(map, |node| silence_ms(node).is_some()).into_iter().filter_map(time_left).collect()
}
