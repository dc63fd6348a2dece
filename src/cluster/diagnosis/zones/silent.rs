//! Describes the zones that the coordinators wait for. Only their leader knows the deadlines, so the finding
//! is part of its report. The asking node then adds the remedy, which depends on what it has heard.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quoring_api::{bodies::diagnosis::Finding, command::Timestamp, ids::NodeId, time::rfc3339};
use quoring_core::{
    coordinator::zones,
    ring::map::{IndexedMap, Shard},
};

use crate::cluster::diagnosis::{kinds::ZONE_SILENT, nodes::Nodes, words};

/// The most nodes whose removal a remedy lists at once.
const MAX_LISTED_REMOVALS: usize = 5;

/// Returns a finding for each of the `awaited` zones, which have this much time left.
pub(crate) fn findings(map: &IndexedMap, awaited: &BTreeMap<&str, Duration>, now: Timestamp) -> Vec<Finding> {
    let zones = zones::of_nodes(map, map.options());
    let is_silent = |node: &&NodeId| zones.get(node).is_some_and(|zone| awaited.contains_key(zone.as_str()));
    let copies = |shard: &&Shard| shard.replicas.len() - shard.replicas.iter().filter(is_silent).count();
    let describe = |(zone, left): (&&str, &Duration)| {
        let is_inside = |node: &NodeId| zones.get(node).is_some_and(|own| own == zone);
        let shards: Vec<_> =
            map.shards.values().filter(|shard| shard.replicas.iter().any(is_inside)).collect();
        let counts: BTreeSet<usize> = shards.iter().map(copies).collect();
        let copies = match (*counts.first()?, *counts.last()?) {
            (1, 1) => "1 copy".to_owned(),
            (fewest, most) if fewest == most => format!("{most} copies"),
            (fewest, most) => format!("{fewest} to {most} copies"),
        };
        let deadline = Timestamp((now.0 / 1_000).saturating_add(left.as_secs()).saturating_mul(1_000));
        let groups: Vec<_> = shards.iter().map(|shard| shard.group).collect();
        let detail = format!(
            "all workers of zone {zone} are silent; the cluster waits for them until {} (in {}), and then \
             replaces their copies; meanwhile, {} {} {copies}",
            rfc3339(deadline),
            words::duration(*left),
            words::shards(&groups),
            if groups.len() == 1 { "has" } else { "have" },
        );
        let mut finding = ZONE_SILENT.finding(detail, "repair the network to that zone".to_owned());
        let inside = zones.keys().filter(|node| is_inside(node));
        finding.nodes = inside.filter_map(|node| words::addr(map, *node)).cloned().collect();
        finding.shards = groups;
        Some(finding)
    };
    awaited.iter().filter_map(describe).collect()
}

/// Says how to bring back the nodes of a silent zone, and how to give them up before the deadline.
pub(in crate::cluster::diagnosis) fn add_remedy(nodes: &Nodes<'_>, finding: &mut Finding) {
    let members = nodes.map.members().into_iter();
    let absent = members.filter(|(node, addr)| finding.nodes.contains(addr) && !nodes.runs(*node));
    let absent: BTreeSet<NodeId> = absent.map(|(node, _)| node).collect();
    let Some(revival) = nodes.revival(&absent) else { return };
    let mut removals: Vec<_> =
        absent.iter().take(MAX_LISTED_REMOVALS).map(|node| nodes.removal(*node)).collect();
    removals.dedup();
    let rest =
        if absent.len() > MAX_LISTED_REMOVALS { "; for the next step, run `quoring status`" } else { "" };
    finding.remedy = format!("{revival}; if the zone is lost for good, {}{rest}", removals.join(", then "));
}
