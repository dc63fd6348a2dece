//! The distance between nodes, which time limits allow for in one of two ways.
//!
//! - A limit that only ends a hopeless wait counts [`round_trips`] of the longest kind.
//! - A limit for which a silent node holds somebody up adds multiples of the measured [`Distance`]. That is
//!   zero in one room, so a failure is noticed there as soon as if no cluster were spread out.
//!
//! A call takes one round trip. A commit or a read barrier takes another one, so a linearizable read through
//! a gateway takes two. No limit decides what is safe.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use quoring_api::ids::NodeId;

/// The longest round trip between two nodes with which everything works.
pub(crate) const LONGEST_ROUND_TRIP: Duration = Duration::from_millis(400);

/// The round trips of a new connection: TCP, the upgrade, the offer of a secret, its proof, and the hello.
/// With certificates, or without a secret, there are three.
pub(crate) const CONNECTION_ROUND_TRIPS: u32 = 5;

/// Time limit for a call on a new connection. A machine that is off does not use it up, as TCP's handshake
/// has a limit of its own.
pub(crate) const FIRST_CALL_TIMEOUT: Duration =
    round_trips(CONNECTION_ROUND_TRIPS + 1).saturating_add(Duration::from_millis(600));

/// Nodes with a shorter round trip count as being in one room, milliseconds.
const ROOM_ROUND_TRIP_MS: u64 = 10;

/// How long the round trip to a silent node counts, milliseconds.
const ROUND_TRIP_MEMORY_MS: u64 = 60_000;

/// Returns the time of this many of the longest round trips.
pub(crate) const fn round_trips(count: u32) -> Duration {
    LONGEST_ROUND_TRIP.saturating_mul(count)
}

/// An estimate of the longest round trip in the cluster, from this node's round trips to its peers.
///
/// The estimate is twice the longest of those, because two peers may lie in opposite directions. For
/// example, a gateway is 30 ms from a leader and 70 ms from its follower, which are 100 ms apart.
#[derive(Default)]
pub(crate) struct Distance {
    peers: Mutex<BTreeMap<NodeId, Measured>>,
    estimate_ms: AtomicU64,
}

/// The last two round trips to a peer. The shorter one counts, because a single delay is no distance.
struct Measured {
    at_ms: u64,
    round_trips_ms: [u64; 2],
}

impl Distance {
    /// Returns the estimate, which is at most [`LONGEST_ROUND_TRIP`].
    pub(crate) fn get(&self) -> Duration {
        Duration::from_millis(self.estimate_ms.load(Ordering::Relaxed)).min(LONGEST_ROUND_TRIP)
    }

    /// Records a round trip that has ended at `at_ms` of the elapsed time.
    pub(crate) fn record(&self, peer: NodeId, at_ms: u64, round_trip_ms: u64) {
        let mut peers = self.peers.lock();
        let previous_ms = peers.get(&peer).map_or(0, |it| it.round_trips_ms[1]);
        peers.insert(peer, Measured { at_ms, round_trips_ms: [previous_ms, round_trip_ms] });
    }

    /// Updates the estimate.
    pub(crate) fn tick(&self, now_ms: u64) {
        let mut peers = self.peers.lock();
        peers.retain(|_, it| now_ms < it.at_ms + ROUND_TRIP_MEMORY_MS);
        let counted = peers.values().map(|it| it.round_trips_ms[0].min(it.round_trips_ms[1]));
        let longest_ms = counted.filter(|ms| *ms >= ROOM_ROUND_TRIP_MS).max().unwrap_or(0);
        self.estimate_ms.store(2 * longest_ms, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_delay_is_a_distance() {
        let distance = Distance::default();
        let after = |peer, at_ms, round_trip_ms| {
            distance.record(NodeId(peer), at_ms, round_trip_ms);
            distance.tick(at_ms);
            distance.get().as_millis()
        };
        assert_eq!([after(1, 0, 900), after(1, 1, 2), after(1, 2, 300), after(1, 3, 2)], [0; 4]);
        assert_eq!([after(2, 4, 75), after(2, 5, 70), after(1, 6, 2)], [0, 140, 140]);
        assert_eq!([after(3, 7, 900), after(3, 8, 900)], [140, 400]);
        assert_eq!(after(1, 8 + ROUND_TRIP_MEMORY_MS, 2), 0);
    }
}
