//! Coordinators that were found at other addresses than those in the map.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quoring_api::ids::{NodeId, StoreId};
use quoring_core::ring::map::{ClusterMap, Coordinator};

/// Addresses of coordinators that differ from those in the map.
#[derive(Debug, Default)]
pub(in crate::node) struct RelocatedCoordinators(Mutex<BTreeMap<StoreId, Relocated>>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Relocated {
    /// The address in the map at that time. A later address in the map is newer.
    recorded: String,
    actual: String,
}

impl RelocatedCoordinators {
    /// Returns the address to connect to for a coordinator in the map.
    pub(super) fn address_of(&self, coordinator: &Coordinator) -> String {
        match self.0.lock().get(&coordinator.store) {
            Some(relocated) if relocated.recorded == coordinator.addr => relocated.actual.clone(),
            _ => coordinator.addr.clone(),
        }
    }

    /// Records which store answers at which address, and returns whether anything changed. A coordinator that
    /// was found nowhere may come back at its address in the map.
    pub(super) fn note(
        &self,
        map: &ClusterMap,
        missing: &[NodeId],
        there: &BTreeMap<StoreId, String>,
    ) -> bool {
        let mut relocated = self.0.lock();
        let before = relocated.clone();
        relocated.retain(|store, _| map.coordinators.values().any(|known| known.store == *store));
        for (id, known) in map.coordinators.iter().filter(|(id, _)| missing.contains(id)) {
            let Some(actual) = there.get(&known.store).filter(|actual| **actual != known.addr) else {
                relocated.remove(&known.store);
                continue;
            };
            let place = Relocated { recorded: known.addr.clone(), actual: actual.clone() };
            if relocated.insert(known.store, place.clone()) != Some(place) {
                tracing::info!(coordinator = %id, recorded = known.addr, actual, "a coordinator has moved to \
                    another address");
            }
        }
        *relocated != before
    }
}
