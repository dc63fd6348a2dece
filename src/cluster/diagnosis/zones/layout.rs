//! What each zone has, and what its loss would stop.
//!
//! A worker without a zone shares none, as in placement. A coordinator without a zone may be in any zone,
//! because no placement has kept it apart from the others.

use std::collections::{BTreeMap, BTreeSet};

use quoring_api::{
    bodies::diagnosis::{ZoneState, Zones},
    ids::NodeId,
};
use quoring_core::{coordinator::zones, quorum::has_quorum, ring::map::IndexedMap};

use crate::cluster::diagnosis::{groups::Group, nodes::Nodes};

/// The zones of a cluster.
pub(in crate::cluster::diagnosis) struct Layout<'a> {
    pub(super) nodes: &'a Nodes<'a>,
    pub(super) groups: &'a [Group],
    /// The zone of each node that has one.
    of: BTreeMap<NodeId, String>,
    /// The setting `home_zones`.
    pub(super) homes: &'a [String],
}

impl<'a> Layout<'a> {
    pub(in crate::cluster::diagnosis) fn new(
        map: &'a IndexedMap,
        nodes: &'a Nodes<'a>,
        groups: &'a [Group],
    ) -> Self {
        Self { nodes, groups, of: zones::of_nodes(map, map.options()), homes: &map.all_settings().home_zones }
    }

    pub(super) fn zone(&self, node: &NodeId) -> Option<&str> {
        self.of.get(node).map(String::as_str)
    }

    pub(super) fn names(&self) -> BTreeSet<&str> {
        self.of.values().map(String::as_str).collect()
    }

    /// Returns the zones whose loss would leave these voters without a majority.
    pub(super) fn needed_by(
        &self,
        sets: &[BTreeSet<NodeId>],
        counts: impl Fn(&NodeId) -> bool,
    ) -> BTreeSet<&str> {
        let is_needed = |zone: &&str| !has_quorum(sets, |node| counts(node) && self.zone(node) != Some(zone));
        sets.iter().flatten().filter_map(|node| self.zone(node)).filter(is_needed).collect()
    }

    /// Returns whether coordinators keep a majority without a zone, wherever those without a zone are.
    pub(super) fn surely_survive(
        &self,
        sets: &[BTreeSet<NodeId>],
        lost: &str,
        counts: impl Fn(&NodeId) -> bool,
    ) -> bool {
        has_quorum(sets, |node| counts(node) && self.zone(node).is_some_and(|zone| zone != lost))
    }

    /// Returns whether a voter is cut off from a leader that is out of this node's reach. Any other leader
    /// tells by itself which voters it can count on.
    fn misses_leader(&self, voter: NodeId, group: &Group) -> bool {
        let nodes = self.nodes;
        group.leader.filter(|leader| !nodes.is_reached(*leader)).is_some_and(|leader| {
            voter == nodes.me || nodes.report(voter).is_some_and(|report| report.misses.contains(&leader))
        })
    }

    /// Returns each zone with the effect of its loss at this moment, so voters that are down do not count.
    pub(in crate::cluster::diagnosis) fn describe(&self) -> Zones {
        let map = self.nodes.map;
        let mut described = Zones::default();
        let mut states: BTreeMap<&str, ZoneState> = BTreeMap::new();
        for (node, zone) in &self.of {
            let state = states.entry(zone).or_default();
            let works = map.workers.contains_key(node);
            state.workers += u32::from(works);
            state.workers_up += u32::from(works && self.nodes.runs(*node));
            if map.coordinators.contains_key(node) {
                state.coordinators += 1;
                described.coordinator_zones.insert(node.to_string(), zone.clone());
            }
        }
        for group in self.groups {
            let counts = |node: &NodeId| group.counted.up.contains(node) && !self.misses_leader(*node, group);
            if !group.is_shard() {
                for (zone, state) in &mut states {
                    state.loss_stops_coordinators = !self.surely_survive(&group.sets, zone, counts);
                }
                continue;
            }
            for zone in group.planned.iter().filter_map(|node| self.zone(node)) {
                states.entry(zone).or_default().replicas += 1;
            }
            if let Some(zone) = group.leader.and_then(|node| self.zone(&node)) {
                states.entry(zone).or_default().leaders += 1;
            }
            for zone in self.needed_by(&group.sets, counts) {
                states.entry(zone).or_default().loss_stops_shards += 1;
            }
        }
        for (name, mut state) in states {
            state.name = name.to_owned();
            state.survives_loss = !state.loss_stops_coordinators && state.loss_stops_shards == 0;
            described.zones.push(state);
        }
        described.home_zones = self.homes.to_vec();
        described
    }
}
