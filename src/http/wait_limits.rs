//! The limits on event streams and waiting requests. These *waiters* are counted apart from connections and
//! from requests in flight, so that they never take the place of a request that works. At a limit,
//! the token with most waiters gives way to others ([`fair_share`]).

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
};

use metrics::Gauge;
use parking_lot::Mutex;
use quoring_core::{auth::TokenId, fair_share};
use tokio::sync::Notify;

use super::{
    error::{Kind, Problem},
    limits::{KEPT_DESCRIPTORS, MAX_WAITING},
};
use crate::runtime::metrics::WAITING_REQUESTS;

/// The kind of a waiter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WaitKind {
    Stream,
    Request,
}

/// The waiters of a node, and their limits.
pub(crate) struct WaitLimits {
    places: Mutex<Places>,
    /// The connections that carry a waiter.
    connections: AtomicUsize,
    most_connections: AtomicUsize,
    /// Whether more connections are open than may work at once.
    is_crowded: AtomicBool,
    /// The reasons why streams that are not read must go: each other one that waits for memory, each
    /// displaced waiter that has not left, and a stop.
    evictions: AtomicUsize,
    /// By [`WaitKind`].
    gauges: [Gauge; 2],
}

/// The places of the waiters that have not been displaced.
#[derive(Default)]
struct Places {
    by_owner: BTreeMap<Option<TokenId>, BTreeMap<u64, Arc<Place>>>,
    count: usize,
    last_number: u64,
}

struct Place {
    /// The number of waiters on its connection.
    of_connection: Arc<AtomicUsize>,
    displaced: Notify,
}

/// A waiter's place, which is free again when this is dropped.
pub(crate) struct WaitPermit {
    wait_limits: Arc<WaitLimits>,
    kind: WaitKind,
    key: (Option<TokenId>, u64),
    place: Arc<Place>,
}

impl Places {
    fn remove(&mut self, (owner, number): (Option<TokenId>, u64)) -> Option<Arc<Place>> {
        let own = self.by_owner.get_mut(&owner)?;
        let place = own.remove(&number)?;
        if own.is_empty() {
            self.by_owner.remove(&owner);
        }
        self.count -= 1;
        Some(place)
    }

    /// Takes the newest place from the token that has most, if that is fair to it.
    fn displace(&mut self, newcomer: Option<TokenId>, needs_connection: bool) -> Option<Arc<Place>> {
        let own = self.by_owner.get(&newcomer).map_or(0, BTreeMap::len);
        let mut larger: Vec<_> =
            self.by_owner.iter().filter(|(_, theirs)| fair_share::may_displace(own, theirs.len())).collect();
        larger.sort_by_key(|(_, theirs)| theirs.len());
        let frees_enough = |place: &Place| !needs_connection || place.of_connection.load(Relaxed) == 1;
        let key = larger.into_iter().rev().find_map(|(owner, theirs)| {
            theirs.iter().rfind(|(_, place)| frees_enough(place)).map(|(number, _)| (*owner, *number))
        })?;
        self.remove(key)
    }
}

impl WaitPermit {
    /// Waits until the place is given to the waiter of another token.
    pub(crate) async fn displaced(&self) {
        self.place.displaced.notified().await;
    }
}

/// Returns the problem of a waiter that has been displaced.
pub(crate) fn displaced() -> Problem {
    Problem::new(
        Kind::Busy,
        "this token has more than its share of the node's streams and waiting requests; use another node",
    )
}

/// A reason why streams that are not read must go, until this is dropped.
pub(crate) struct EvictSlowReaders(Arc<WaitLimits>);

impl WaitLimits {
    pub(crate) fn new() -> Arc<Self> {
        let gauges = ["stream", "request"].map(|kind| metrics::gauge!(WAITING_REQUESTS, "kind" => kind));
        gauges.iter().for_each(|gauge| gauge.increment(0.0));
        let (places, connections, is_crowded, evictions) = Default::default();
        Arc::new(Self {
            places,
            connections,
            most_connections: MAX_WAITING.into(),
            is_crowded,
            evictions,
            gauges,
        })
    }

    /// Leaves some of the file descriptors of clients to those that do not wait.
    pub(crate) fn set_descriptors(&self, descriptors: usize) {
        self.most_connections.store(descriptors - KEPT_DESCRIPTORS.min(descriptors / 2), Relaxed);
    }

    /// Returns the number of connections that carry a waiter.
    pub(crate) fn connections(&self) -> usize {
        self.connections.load(Relaxed)
    }

    pub(crate) fn set_crowded(&self, is_crowded: bool) {
        self.is_crowded.store(is_crowded, Relaxed);
    }

    /// Returns whether a connection has to close with the end of its wait. If all waiters stayed, they would
    /// fill the limit on connections and its reserve.
    pub(crate) fn is_crowded(&self) -> bool {
        self.is_crowded.load(Relaxed)
    }

    /// Has the streams cut off that are not read. Their clients resume from their positions.
    pub(crate) fn evict_slow_readers(self: &Arc<Self>) -> EvictSlowReaders {
        self.evictions.fetch_add(1, Relaxed);
        EvictSlowReaders(self.clone())
    }

    pub(crate) fn evicts_slow_readers(&self) -> bool {
        self.evictions.load(Relaxed) > 0
    }

    /// Takes a place for a waiter whose connection counts its waiters in `of_connection`.
    pub(crate) fn enter(
        self: &Arc<Self>,
        kind: WaitKind,
        owner: Option<TokenId>,
        of_connection: Arc<AtomicUsize>,
    ) -> Result<WaitPermit, Problem> {
        let (mut places, most) = (self.places.lock(), self.most_connections.load(Relaxed));
        let lacks_connection = of_connection.load(Relaxed) == 0 && self.connections() >= most;
        if lacks_connection || places.count >= MAX_WAITING {
            let Some(other) = places.displace(owner, lacks_connection) else {
                let detail = if places.count >= MAX_WAITING {
                    format!("too many streams and waiting requests (limit {MAX_WAITING}); use another node")
                } else {
                    format!(
                        "this node's limit of open files has room for {most} streams and waiting requests"
                    )
                };
                return Err(Problem::new(Kind::Busy, detail));
            };
            self.evictions.fetch_add(1, Relaxed);
            other.displaced.notify_one();
        }
        self.connections.fetch_add((of_connection.fetch_add(1, Relaxed) == 0).into(), Relaxed);
        self.gauges[kind as usize].increment(1.0);
        (places.count, places.last_number) = (places.count + 1, places.last_number + 1);
        let (key, place) =
            ((owner, places.last_number), Arc::new(Place { of_connection, displaced: Notify::new() }));
        places.by_owner.entry(owner).or_default().insert(key.1, place.clone());
        Ok(WaitPermit { wait_limits: self.clone(), kind, key, place })
    }
}

impl Drop for EvictSlowReaders {
    fn drop(&mut self) {
        self.0.evictions.fetch_sub(1, Relaxed);
    }
}

impl Drop for WaitPermit {
    fn drop(&mut self) {
        let mut places = self.wait_limits.places.lock();
        if places.remove(self.key).is_none() {
            self.wait_limits.evictions.fetch_sub(1, Relaxed);
        }
        let is_last = self.place.of_connection.fetch_sub(1, Relaxed) == 1;
        self.wait_limits.connections.fetch_sub(is_last.into(), Relaxed);
        self.wait_limits.gauges[self.kind as usize].decrement(1.0);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn waiters_are_bounded_by_their_number_and_by_descriptors() {
        let wait_limits = WaitLimits::new();
        wait_limits.set_descriptors(100);
        let (shared, enter) = (Arc::<AtomicUsize>::default(), |of_connection| {
            wait_limits.enter(WaitKind::Stream, None, of_connection)
        });
        let first = enter(shared.clone());
        let connected: Vec<_> = std::iter::from_fn(|| enter(Arc::default()).ok()).collect();
        let multiplexed: Vec<_> = std::iter::from_fn(|| enter(shared.clone()).ok()).collect();
        assert_eq!(
            (connected.len(), wait_limits.connections(), multiplexed.len()),
            (49, 50, MAX_WAITING - 50)
        );
        assert_eq!(enter(shared.clone()).err().unwrap().kind, Kind::Busy);
        drop((connected, first));
        assert_eq!((wait_limits.connections(), enter(Arc::default()).is_ok()), (1, true));
    }

    #[test]
    fn a_token_that_has_all_places_gives_up_half_of_them() {
        let wait_limits = WaitLimits::new();
        wait_limits.set_descriptors(100);
        let enter = |owner| wait_limits.enter(WaitKind::Stream, Some(TokenId(owner)), Arc::default()).ok();
        let [mut first, second] = [1, 2].map(|owner| std::iter::from_fn(|| enter(owner)).collect::<Vec<_>>());
        assert_eq!((first.len(), second.len(), wait_limits.evicts_slow_readers()), (50, 25, true));
        first.retain(|permit| permit.displaced().now_or_never().is_none());
        assert_eq!(
            (first.len(), wait_limits.connections(), wait_limits.evicts_slow_readers()),
            (25, 50, false)
        );
        assert!(enter(1).is_none());
    }
}
