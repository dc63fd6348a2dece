//! Detects stores that were rolled back, by the highest durable sequence number that each has reported. The
//! number is a count on a store's disk. It rises with every sync of votes and entries and with every opening
//! of the directory, and is reported only once it is on that disk (`raft_store::Store::durable_seq`). A
//! directory that is opened at a number no higher than it reported before was therefore restored from an
//! older copy, and has forgotten its votes and acknowledgements since.
//!
//! Invariants:
//! - A report is about one store and comes only from that store: on a connection whose hello named it. Nodes
//!   do not pass on reports about others.
//! - On every connection, a node's durable sequence number precedes everything that the node says at that
//!   number. A node that relies on an answer has therefore seen the number that covers it.
//! - Reports of an incarnation are not held against that same incarnation: its hello carries the number at
//!   which it was opened, even when it has risen since.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
};

use parking_lot::Mutex;
use quoring_api::ids::{Incarnation, StoreId};
use serde::{Deserialize, Serialize};

use super::process::PeerProcess;

/// Reads the durable sequence number of this node's own store.
pub type OwnDurableSeq = Arc<dyn Fn() -> u64 + Send + Sync>;

/// The durable sequence numbers that one store has reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedSeqs {
    /// The store that reported them.
    pub store: StoreId,
    /// Its last incarnation, with the highest number reported since.
    pub last: Incarnation,
    /// The highest number reported before that incarnation.
    pub before: u64,
}

impl ReportedSeqs {
    /// Returns the number that the store is known to have had before this incarnation, if that proves a
    /// rollback.
    pub fn rolled_back_from(&self, incarnation: &Incarnation) -> Option<u64> {
        let is_last = self.last.id == incarnation.id;
        let known = if is_last { self.before } else { self.before.max(self.last.durable_seq) };
        (incarnation.durable_seq <= known).then_some(known)
    }
}

/// The reports of all stores.
#[derive(Debug, Default)]
pub(super) struct RollbackDetector(Mutex<BTreeMap<StoreId, Entry>>);

#[derive(Debug)]
struct Entry {
    /// The id of the last incarnation.
    incarnation: u64,
    /// The process of that incarnation, with its highest number. Its connections raise it.
    last: Arc<PeerProcess>,
    /// The highest number of all earlier ones. Connections of the previous process may still raise it.
    before: Arc<PeerProcess>,
    /// Whether the store belongs to a member. Reports of other stores are dropped with their connections.
    is_member: bool,
}

impl Entry {
    fn reported(&self, store: StoreId) -> ReportedSeqs {
        let last =
            Incarnation { id: self.incarnation, durable_seq: self.last.durable_seq.load(Ordering::Relaxed) };
        ReportedSeqs { store, last, before: self.before.durable_seq.load(Ordering::Relaxed) }
    }

    fn has_connections(&self) -> bool {
        Arc::strong_count(&self.last) > 1
    }
}

impl RollbackDetector {
    /// Restores the reports of members that earlier runs of this node have received.
    pub(super) fn restore(&self, reported_seqs: impl IntoIterator<Item = ReportedSeqs>) {
        self.0.lock().extend(reported_seqs.into_iter().map(|reported| {
            let last = Arc::new(PeerProcess::at(reported.last.durable_seq));
            let before = Arc::new(PeerProcess::at(reported.before));
            (reported.store, Entry { incarnation: reported.last.id, last, before, is_member: true })
        }));
    }

    /// Replaces the set of members.
    pub(super) fn set_members(&self, members: &BTreeSet<StoreId>) {
        self.0.lock().retain(|store, entry| {
            entry.is_member = members.contains(store);
            entry.is_member || entry.has_connections()
        });
    }

    /// Adds members.
    pub(super) fn add_members(&self, members: impl IntoIterator<Item = StoreId>) {
        let mut entries = self.0.lock();
        for store in members {
            if let Some(entry) = entries.get_mut(&store) {
                entry.is_member = true;
            }
        }
    }

    /// Returns the reports of all members, ordered by store.
    pub(super) fn of_members(&self) -> Vec<ReportedSeqs> {
        let entries = self.0.lock();
        let members = entries.iter().filter(|(_, entry)| entry.is_member);
        let mut reported_seqs: Vec<_> = members.map(|(store, entry)| entry.reported(*store)).collect();
        reported_seqs.sort_unstable_by_key(|reported| reported.store);
        reported_seqs
    }

    /// Returns the reports of one store.
    pub(super) fn reported(&self, store: StoreId) -> Option<ReportedSeqs> {
        self.0.lock().get(&store).map(|entry| entry.reported(store))
    }

    /// Checks a store's hello. Returns its process, whose number the connection is to raise, or the number
    /// that the store had before this incarnation, which proves a rollback.
    pub(super) fn observe(
        &self,
        store: StoreId,
        incarnation: Incarnation,
        is_member: bool,
    ) -> Result<Arc<PeerProcess>, u64> {
        let mut entries = self.0.lock();
        if !is_member {
            entries.retain(|_, entry| entry.is_member || entry.has_connections());
        }
        let last = Arc::new(PeerProcess::at(incarnation.durable_seq));
        match entries.get_mut(&store) {
            Some(entry) => {
                if let Some(known) = entry.reported(store).rolled_back_from(&incarnation) {
                    return Err(known);
                }
                if entry.incarnation == incarnation.id {
                    return Ok(entry.last.clone());
                }
                let before = std::mem::replace(&mut entry.last, last.clone());
                before
                    .durable_seq
                    .fetch_max(entry.before.durable_seq.load(Ordering::Relaxed), Ordering::Relaxed);
                (entry.incarnation, entry.before) = (incarnation.id, before);
            }
            None => {
                let before = Arc::default();
                let entry = Entry { incarnation: incarnation.id, last: last.clone(), before, is_member };
                entries.insert(store, entry);
            }
        }
        Ok(last)
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    const STORE: StoreId = StoreId(Uuid::from_u128(7));

    fn incarnation(id: u64, durable_seq: u64) -> Incarnation {
        Incarnation { id, durable_seq }
    }

    fn raise(process: &PeerProcess, to: u64) {
        process.durable_seq.fetch_max(to, Ordering::Relaxed);
    }

    #[test]
    fn a_store_that_was_not_rolled_back_is_never_refused() {
        let detector = RollbackDetector::default();
        let mut durable_seq = 0;
        for id in 1..=5 {
            let incarnation = incarnation(id, durable_seq + 1);
            // Two connection classes, and new connections while the number rises.
            for _ in 0..3 {
                let process = detector.observe(STORE, incarnation, true).unwrap();
                durable_seq += 10;
                raise(&process, durable_seq);
                assert_eq!(detector.reported(STORE).unwrap().rolled_back_from(&incarnation), None);
            }
        }
    }

    #[test]
    fn a_rolled_back_store_is_refused() {
        let detector = RollbackDetector::default();
        raise(&detector.observe(STORE, incarnation(1, 1), true).unwrap(), 50);
        for back in [1, 49, 50] {
            assert_eq!(detector.observe(STORE, incarnation(2, back), true).err(), Some(50));
        }
        // A refused incarnation does not count as the last one.
        raise(&detector.observe(STORE, incarnation(1, 1), true).unwrap(), 60);
        assert_eq!(detector.observe(STORE, incarnation(2, 51), true).err(), Some(60));
        // Another store has its own reports.
        detector.observe(StoreId(Uuid::from_u128(8)), incarnation(2, 1), true).unwrap();
        assert!(detector.observe(STORE, incarnation(3, 61), true).is_ok());
        // Restarted from a copy that was made just before that start.
        assert_eq!(detector.observe(STORE, incarnation(4, 61), true).err(), Some(61));
    }

    #[test]
    fn reports_of_a_dead_process_still_count() {
        let detector = RollbackDetector::default();
        let old = detector.observe(STORE, incarnation(1, 1), true).unwrap();
        detector.observe(STORE, incarnation(2, 20), true).unwrap();
        // Read from its connection only now. An honest disk was never at a number that high.
        raise(&old, 19);
        assert!(detector.observe(STORE, incarnation(2, 20), true).is_ok());
        raise(&old, 30);
        assert_eq!(detector.observe(STORE, incarnation(2, 20), true).err(), Some(30));
    }

    #[test]
    fn reported_seqs_survive_a_restart() {
        let detector = RollbackDetector::default();
        raise(&detector.observe(STORE, incarnation(1, 1), true).unwrap(), 50);
        raise(&detector.observe(STORE, incarnation(2, 60), true).unwrap(), 70);
        let kept = detector.of_members();
        assert_eq!(kept, [ReportedSeqs { store: STORE, last: incarnation(2, 70), before: 50 }]);
        let detector = RollbackDetector::default();
        detector.restore(kept);
        assert!(detector.observe(STORE, incarnation(2, 60), true).is_ok(), "it still runs");
        assert_eq!(detector.observe(STORE, incarnation(3, 70), true).err(), Some(70));
    }

    #[test]
    fn only_reported_seqs_of_members_are_kept() {
        let detector = RollbackDetector::default();
        let (member, guest) = (STORE, StoreId(Uuid::from_u128(8)));
        detector.restore([ReportedSeqs { store: member, last: incarnation(1, 5), before: 0 }]);
        let held = detector.observe(guest, incarnation(1, 5), false).unwrap();
        raise(&held, 9);
        assert_eq!(
            detector.observe(guest, incarnation(2, 9), false).err(),
            Some(9),
            "as long as its connection is there"
        );
        drop(held);
        detector.observe(guest, incarnation(3, 1), false).unwrap();
        assert_eq!(detector.of_members().len(), 1);
        // A guest becomes a member while its connection lasts, and a member leaves.
        let held = detector.observe(guest, incarnation(3, 1), false).unwrap();
        detector.set_members(&BTreeSet::from([guest]));
        raise(&held, 4);
        drop(held);
        assert_eq!(
            detector.of_members(),
            [ReportedSeqs { store: guest, last: incarnation(3, 4), before: 0 }]
        );
        assert_eq!(detector.reported(member), None);
    }
}
