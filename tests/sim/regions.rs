//! Regions: groups of nodes with long and unequal delays between them, and cuts of the links between them.
//! Each region is one zone.

use std::ops::RangeInclusive;

use quoring::cluster::rpc::settings::ChangeSettings;
use quoring_core::{
    config::{ClusterSettings, WithOptions},
    coordinator::command::SettingsChange,
};

use super::{
    net::{NodeIndex, USUAL_DELAY_MS},
    requests::spawn_on,
    world::{Spec, World},
};

pub(crate) const EAST: &str = "east";
pub(crate) const WEST: &str = "west";
pub(crate) const FAR: &str = "far";

/// The regions of a cluster, and the round trips between them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Regions {
    pub(crate) names: &'static [&'static str],
    /// The round trips from east to west, from east to far and from west to far, ms.
    round_trips_ms: [u64; 3],
}

impl Regions {
    /// Two sites of a country.
    pub(crate) fn two() -> Self {
        Self { names: &[EAST, WEST], ..Self::three() }
    }

    /// Three regions, of which two are near each other.
    pub(crate) fn three() -> Self {
        Self { names: &[EAST, WEST, FAR], round_trips_ms: [30, 70, 100] }
    }

    /// Three continents, of which two are as far apart as the manual allows.
    pub(crate) fn farthest() -> Self {
        Self { round_trips_ms: [150, 280, 400], ..Self::three() }
    }

    /// Three regions with the same round trip between any two.
    pub(crate) fn all_apart(round_trip_ms: u64) -> Self {
        Self { round_trips_ms: [round_trip_ms; 3], ..Self::three() }
    }

    /// Returns the delay from one region to another, ms.
    fn delay_ms(&self, from: &str, to: &str) -> RangeInclusive<u64> {
        let number = |name| self.names.iter().position(|it| *it == name).expect("it is one of the regions");
        if from == to {
            return USUAL_DELAY_MS;
        }
        let one_way = self.round_trips_ms[number(from) + number(to) - 1] / 2;
        one_way..=one_way + 1
    }
}

impl Spec {
    /// Deals the nodes out to the regions, in turn. The coordinators begin with the first region, and so do
    /// the workers. Call this once the numbers of the nodes are set.
    pub(crate) fn in_regions(self, regions: Regions) -> Self {
        let turn = |count| regions.names.iter().copied().cycle().take(count);
        let workers = self.workers + self.spares;
        let zones: Vec<_> = match self.both_roles {
            true => turn(self.coordinators + workers).collect(),
            false => turn(self.coordinators).chain(turn(workers)).collect(),
        };
        self.in_zones(regions, &zones)
    }

    /// Gives each node its region: first the coordinators, then the workers, then the spares.
    pub(crate) fn in_zones(self, regions: Regions, zones: &[&'static str]) -> Self {
        assert_eq!(zones.len(), self.coordinators + self.workers + self.spares, "each node needs a zone");
        Self { regions: Some(regions), zones: zones.to_vec(), ..self }
    }

    /// Returns the longest round trip between regions, ms; 0 in one room.
    pub(crate) fn longest_round_trip_ms(&self) -> u64 {
        self.regions.iter().flat_map(|regions| regions.round_trips_ms).max().unwrap_or(0)
    }

    /// Returns the delay of the healthy network from one node to another, ms.
    pub(super) fn delay_ms(&self, from: NodeIndex, to: NodeIndex) -> RangeInclusive<u64> {
        self.regions.map_or(USUAL_DELAY_MS, |regions| regions.delay_ms(self.zones[from], self.zones[to]))
    }
}

/// The links between regions that a fault cuts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RegionCut {
    /// The region exchanges nothing with any other.
    Whole(&'static str),
    /// The two regions exchange nothing, and both reach the third.
    Pair(&'static str, &'static str),
    /// Nothing that the first region sends reaches the second.
    OneWay(&'static str, &'static str),
}

impl RegionCut {
    fn stops(self, from: &str, to: &str) -> bool {
        match self {
            Self::Whole(region) => (from == region) != (to == region),
            Self::Pair(a, b) => (from, to) == (a, b) || (from, to) == (b, a),
            Self::OneWay(a, b) => (from, to) == (a, b),
        }
    }

    /// Returns the directed links between nodes that are cut.
    pub(crate) fn links(self, world: &World) -> Vec<(NodeIndex, NodeIndex)> {
        let places = || 0..world.nodes.len();
        let links = places().flat_map(|from| places().map(move |to| (from, to)));
        links.filter(|(from, to)| self.stops(world.zone(*from), world.zone(*to))).collect()
    }
}

impl World {
    /// Returns the region of a node.
    pub(crate) fn zone(&self, place: NodeIndex) -> &'static str {
        self.spec.zones[place]
    }

    /// Returns the nodes of a region, with its coordinators and spares.
    pub(crate) fn nodes_in(&self, zone: &str) -> Vec<NodeIndex> {
        (0..self.nodes.len()).filter(|place| self.zone(*place) == zone).collect()
    }

    /// Asks at a node that is up for another value of `home_zones`. The coordinators may refuse it.
    pub(crate) fn request_home(&mut self, at: NodeIndex, zones: &[&str]) {
        let Some(map) = self.map() else { return };
        self.log_event(format!("the home is to be {zones:?}"));
        let mut all = ClusterSettings::default();
        all.home_zones = zones.iter().map(ToString::to_string).collect();
        let change = SettingsChange { revision: map.settings_revision, settings: map.settings, auth: None };
        let call = WithOptions::new(ChangeSettings(change), all.options());
        drop(spawn_on(
            self,
            at,
            |node, deadline| async move { node.router().coordinate(call, deadline).await },
        ));
    }

    /// Cuts or heals links between regions.
    pub(crate) fn set_region_cut(&mut self, links: RegionCut, cut: bool) {
        self.log_event(format!("{links:?} is {}", if cut { "cut" } else { "healed" }));
        links.links(self).into_iter().for_each(|(from, to)| self.net.set_cut(from, to, cut));
    }
}
