//! The zones of the coordinators. This module is not for programs.
//!
//! The map has no field for a coordinator's zone, so an option of the map has all of them. Every node thus
//! knows the zone of a coordinator that is down. A node with both roles has the zone of its worker.

use std::collections::BTreeMap;

use quoring_api::{format::ClusterVersion, ids::NodeId};

use super::{
    command::Reply,
    state::{Changed, State, bump_epoch},
};
use crate::{config::ClusterOptions, ring::map::ClusterMap};

/// Returns the zone of each node that has one, whatever its roles.
pub fn of_nodes(map: &ClusterMap, options: &ClusterOptions) -> BTreeMap<NodeId, String> {
    let mut zones = options.coordinator_zones();
    zones.retain(|node, _| map.coordinators.contains_key(node) && !map.workers.contains_key(node));
    zones.extend(map.workers.iter().filter_map(|(node, worker)| Some((*node, worker.zone.clone()?))));
    zones
}

impl State {
    /// Returns the zone of a coordinator.
    #[doc(hidden)]
    pub fn coordinator_zone(&self, node: NodeId) -> Option<String> {
        let map = self.map().filter(|map| map.coordinators.contains_key(&node))?;
        match map.workers.get(&node) {
            Some(worker) => worker.zone.clone(),
            None => self.options.coordinator_zones().remove(&node),
        }
    }

    /// Records the zone of a coordinator. The zones of former coordinators are dropped, so the option has at
    /// most [`super::membership::MAX_COORDINATORS`] entries.
    pub(super) fn set_coordinator_zone(&mut self, node: NodeId, zone: Option<&str>) -> (Reply, Changed) {
        let mut changed = Changed::default();
        let Some(map) = self.map.as_mut().filter(|map| map.coordinators.contains_key(&node)) else {
            return (Reply::NotFound(format!("node {node} is no coordinator")), changed);
        };
        if map.settings.version < ClusterVersion::ZONES {
            let why = format!("the zone of a coordinator needs cluster version {}", ClusterVersion::ZONES);
            return (Reply::Refused(why), changed);
        }
        let mut zones = self.options.coordinator_zones();
        if zones.get(&node).map(String::as_str) != zone {
            zones.retain(|other, _| *other != node && map.coordinators.contains_key(other));
            zones.extend(zone.map(|zone| (node, zone.to_owned())));
            self.options.set_coordinator_zones(&zones);
            bump_epoch(map, &mut changed);
        }
        (Reply::Done { epoch: map.epoch }, changed)
    }
}

#[cfg(test)]
mod tests {
    use quoring_api::{format::encode_plain, ids::StoreId};

    use super::*;
    use crate::{
        config::{ClusterSettings, Settings},
        fixed_bytes::check,
        ring::map::{Coordinator, sample::MapBuilder},
    };

    /// Returns a cluster whose nodes 1 to 3 coordinate, and whose node 1 also works in the zone `w`.
    fn cluster(version: ClusterVersion) -> State {
        let mut map =
            MapBuilder::new(Settings { version, ..Settings::default() }).workers("w", 1..=1).build();
        map.workers.values_mut().for_each(|worker| worker.zone = Some("w".into()));
        let seat =
            |node| (NodeId(node), Coordinator { addr: format!("n:{node}"), store: StoreId::default() });
        map.coordinators = (1..=3).map(seat).collect();
        State { map: Some(map), ..State::default() }
    }

    fn changes_map(state: &mut State, node: u64, zone: Option<&str>) -> bool {
        state.set_coordinator_zone(NodeId(node), zone).1.map_changed()
    }

    #[test]
    fn a_coordinator_has_its_recorded_zone_unless_it_works_too() {
        let mut state = cluster(ClusterVersion::ZONES);
        assert!(changes_map(&mut state, 1, Some("old")) && changes_map(&mut state, 2, Some("e")));
        assert!(!changes_map(&mut state, 2, Some("e")) && !changes_map(&mut state, 4, Some("e")));
        let zones = [1, 2, 3].map(|node| state.coordinator_zone(NodeId(node)));
        assert_eq!(zones, [Some("w".to_owned()), Some("e".to_owned()), None]);
        let all = of_nodes(state.map().unwrap(), &state.options);
        assert_eq!(all, [(NodeId(1), "w".to_owned()), (NodeId(2), "e".to_owned())].into());

        assert!(changes_map(&mut state, 2, None));
        assert_eq!(state.coordinator_zone(NodeId(2)), None);
    }

    #[test]
    fn the_option_has_fixed_bytes_and_only_present_coordinators() {
        let mut state = cluster(ClusterVersion::ZONES);
        changes_map(&mut state, 2, Some("e"));
        state.map.as_mut().unwrap().coordinators.remove(&NodeId(2));
        changes_map(&mut state, 3, Some("f"));
        check(&encode_plain(&state.options, &[]), "01 | 11 'coordinator_zones' | 04 01 03 01 'f'");
        assert_eq!(state.options.since(), Some(ClusterVersion::ZONES));
        // No backup has the zones, and no change of the settings touches them.
        assert_eq!(
            ClusterSettings::from_stored(&Settings::default(), &state.options),
            ClusterSettings::default()
        );
    }

    #[test]
    fn an_earlier_version_stores_no_zone() {
        let mut state = cluster(ClusterVersion::BIRTHS);
        assert!(!changes_map(&mut state, 2, Some("e")));
        assert_eq!(state.options, ClusterOptions::default());
    }
}
