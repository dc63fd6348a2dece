//! Failure detection for the placement of replicas: measures silence, and records when the other members of
//! this node's groups last answered.
//!
//! The coordinators' leader alone cannot tell a dead worker from one that it cannot reach. Each worker
//! therefore reports with its heartbeat how long the other members of its groups have not answered it, and
//! the leader counts these reports (`node::coordinator::observations`). They cost no extra messages: nodes
//! ask each other for the time once a second anyway ([`super::clock_sync`]).

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use quoring_api::ids::NodeId;
use tokio::time::Instant;

/// The most that one tick adds to [`RunningTime`]: several intervals of either loop that ticks.
const MAX_TICK: Duration = Duration::from_secs(1);

/// An older round trip says nothing about the present. A peer is asked every second, and has one to answer.
const ROUND_TRIP_LIFETIME: Duration = Duration::from_secs(3);

/// The time during which this process has run, measured by its own ticks. A process that was stopped or
/// starved received nothing in the meantime, which says nothing about the other nodes.
#[derive(Debug, Default)]
pub(in crate::node) struct RunningTime {
    total: Duration,
    ticked: Option<Instant>,
}

impl RunningTime {
    /// Adds the time since the last tick, up to [`MAX_TICK`].
    pub(in crate::node) fn tick(&mut self, now: Instant) {
        let last = self.ticked.replace(now).unwrap_or(now);
        self.total += now.saturating_duration_since(last).min(MAX_TICK);
    }

    /// Excludes the time since the last tick.
    pub(in crate::node) fn skip(&mut self, now: Instant) {
        self.ticked = Some(now);
    }

    /// Returns the total running time.
    pub(in crate::node) fn total(&self) -> Duration {
        self.total
    }
}

/// When the other members of this node's groups last answered it.
#[derive(Debug, Default)]
pub(in crate::node) struct Contacts {
    running: RunningTime,
    /// By peer: the running time at its last answer, or when it became a peer.
    answered: BTreeMap<NodeId, Duration>,
    /// By peer: the last running time at which its process was known to have ended.
    ended: BTreeMap<NodeId, Duration>,
    /// By peer: from the call to the answer, in the last exchange that succeeded. Only operators see it.
    round_trips: BTreeMap<NodeId, Range<Instant>>,
}

impl Contacts {
    /// Adds the time since the last tick, and sets the peers that this node asks from now on.
    pub(in crate::node) fn tick(&mut self, peers: &BTreeSet<NodeId>, now: Instant) {
        self.running.tick(now);
        let total = self.running.total();
        self.answered.retain(|peer, _| peers.contains(peer));
        self.round_trips.retain(|peer, _| peers.contains(peer));
        for peer in peers {
            self.answered.entry(*peer).or_insert(total);
        }
    }

    /// Records an answer of a peer.
    pub(in crate::node) fn record_reply(&mut self, peer: NodeId) {
        if let Some(answered) = self.answered.get_mut(&peer) {
            *answered = self.running.total();
        }
    }

    pub(in crate::node) fn record_round_trip(&mut self, peer: NodeId, exchange: Range<Instant>) {
        self.round_trips.insert(peer, exchange);
    }

    /// Returns the microseconds of the last round trip to each peer that still answers.
    pub(in crate::node) fn round_trip_micros(&self, now: Instant) -> BTreeMap<NodeId, u64> {
        let recent = self.round_trips.iter().filter(|(_, exchange)| now < exchange.end + ROUND_TRIP_LIFETIME);
        recent.map(|(peer, exchange)| (*peer, (exchange.end - exchange.start).as_micros() as u64)).collect()
    }

    /// Notes the peers whose processes have ended. Returns them, with those that were so `within` this time.
    pub(in crate::node) fn lately_ended(
        &mut self,
        has_ended: impl Fn(NodeId) -> bool,
        within: Duration,
    ) -> BTreeSet<NodeId> {
        let total = self.running.total();
        self.ended.extend(self.answered.keys().filter(|peer| has_ended(**peer)).map(|peer| (*peer, total)));
        self.ended.retain(|_, ended| total - *ended < within);
        self.ended.keys().copied().collect()
    }

    /// Returns the milliseconds of running time since each peer last answered.
    pub(in crate::node) fn silent_ms(&self) -> BTreeMap<NodeId, u64> {
        let total = self.running.total();
        let silent = |answered: &Duration| u64::try_from((total - *answered).as_millis()).unwrap_or(u64::MAX);
        self.answered.iter().map(|(peer, answered)| (*peer, silent(answered))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn the_end_of_a_process_is_remembered_for_a_while_after_its_return() {
        let (mut contacts, start) = (Contacts::default(), Instant::now());
        let peers = BTreeSet::from([NodeId(4), NodeId(5)]);
        let remembered = [0, 1, 2, 3].map(|second| {
            contacts.tick(&peers, start + SECOND * second);
            Vec::from_iter(contacts.lately_ended(|peer| peer == NodeId(4) && second <= 1, 2 * SECOND))
        });
        assert_eq!(remembered, [vec![NodeId(4)], vec![NodeId(4)], vec![NodeId(4)], vec![]]);
    }

    #[test]
    fn a_peer_that_stops_answering_has_no_round_trip() {
        let (mut contacts, start) = (Contacts::default(), Instant::now());
        let end = start + Duration::from_millis(30);
        contacts.record_round_trip(NodeId(4), start..end);
        assert_eq!(contacts.round_trip_micros(end + SECOND), BTreeMap::from([(NodeId(4), 30_000)]));
        assert_eq!(contacts.round_trip_micros(end + ROUND_TRIP_LIFETIME), BTreeMap::new());
    }

    #[test]
    fn stalled_process_suspects_nobody() {
        let (mut contacts, start) = (Contacts::default(), Instant::now());
        let (heard, silent) = (NodeId(4), NodeId(5));
        let peers = BTreeSet::from([heard, silent]);
        contacts.tick(&peers, start);
        for second in 1..=10 {
            contacts.tick(&peers, start + SECOND * second);
            contacts.record_reply(heard);
        }
        assert_eq!(contacts.silent_ms(), BTreeMap::from([(heard, 0), (silent, 10_000)]));
        // Stopped for an hour.
        contacts.tick(&peers, start + SECOND * 3_600);
        assert_eq!(contacts.silent_ms(), BTreeMap::from([(heard, 1_000), (silent, 11_000)]));
        // A node that is no longer a member is not reported.
        contacts.tick(&BTreeSet::from([heard]), start + SECOND * 3_600);
        assert_eq!(contacts.silent_ms(), BTreeMap::from([(heard, 1_000)]));
    }
}
