//! The limits on event streams and waiting requests. These *waiters* are counted apart from connections and
//! from requests in flight, so that they never take the place of a request that works.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
};

use metrics::Gauge;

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
    waiters: AtomicUsize,
    /// The connections that carry a waiter.
    connections: AtomicUsize,
    most_connections: AtomicUsize,
    /// Whether more connections are open than may work at once.
    is_crowded: AtomicBool,
    /// The reasons why streams that are not read must go: each other one that waits for memory, and a stop.
    evictions: AtomicUsize,
    /// By [`WaitKind`].
    gauges: [Gauge; 2],
}

/// A waiter's place, which is free again when this is dropped.
pub(crate) struct WaitPermit {
    wait_limits: Arc<WaitLimits>,
    kind: WaitKind,
    /// The number of waiters on its connection.
    of_connection: Arc<AtomicUsize>,
}

/// A reason why streams that are not read must go, until this is dropped.
pub(crate) struct EvictSlowReaders(Arc<WaitLimits>);

impl WaitLimits {
    pub(crate) fn new() -> Arc<Self> {
        let gauges = ["stream", "request"].map(|kind| metrics::gauge!(WAITING_REQUESTS, "kind" => kind));
        gauges.iter().for_each(|gauge| gauge.increment(0.0));
        let (waiters, connections, is_crowded, evictions) = Default::default();
        Arc::new(Self {
            waiters,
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
        of_connection: Arc<AtomicUsize>,
    ) -> Result<WaitPermit, Problem> {
        let (waiters, is_first) =
            (self.waiters.fetch_add(1, Relaxed), of_connection.fetch_add(1, Relaxed) == 0);
        let connections = self.connections.fetch_add(is_first.into(), Relaxed);
        self.gauges[kind as usize].increment(1.0);
        let (permit, most) = (
            WaitPermit { wait_limits: self.clone(), kind, of_connection },
            self.most_connections.load(Relaxed),
        );
        let detail = if waiters >= MAX_WAITING {
            format!("too many streams and waiting requests (limit {MAX_WAITING}); use another node")
        } else if is_first && connections >= most {
            format!("this node's limit of open files has room for {most} streams and waiting requests")
        } else {
            return Ok(permit);
        };
        Err(Problem::new(Kind::Busy, detail))
    }
}

impl Drop for EvictSlowReaders {
    fn drop(&mut self) {
        self.0.evictions.fetch_sub(1, Relaxed);
    }
}

impl Drop for WaitPermit {
    fn drop(&mut self) {
        self.wait_limits.waiters.fetch_sub(1, Relaxed);
        let is_last = self.of_connection.fetch_sub(1, Relaxed) == 1;
        self.wait_limits.connections.fetch_sub(is_last.into(), Relaxed);
        self.wait_limits.gauges[self.kind as usize].decrement(1.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiters_are_bounded_by_their_number_and_by_descriptors() {
        let wait_limits = WaitLimits::new();
        wait_limits.set_descriptors(100);
        let (shared, enter) = (Arc::<AtomicUsize>::default(), |of_connection| {
            wait_limits.enter(WaitKind::Stream, of_connection)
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
}
