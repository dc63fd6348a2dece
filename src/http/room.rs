//! The room for event streams and waiting requests. They are counted apart from the limits on connections and
//! on requests in flight, so that they never take the place of a request that works.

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

/// What takes a place in the room.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Guest {
    Stream,
    Request,
}

/// The room of a node.
pub(crate) struct Room {
    guests: AtomicUsize,
    /// The connections that carry a guest.
    connections: AtomicUsize,
    most_connections: AtomicUsize,
    /// Whether more connections are open than may work at once.
    is_crowded: AtomicBool,
    /// The reasons why streams that are not read must go: each other one that waits for memory, and a stop.
    pressure: AtomicUsize,
    /// By [`Guest`].
    gauges: [Gauge; 2],
}

/// A place in the room, which is free again when this is dropped.
pub(crate) struct Seat {
    room: Arc<Room>,
    guest: Guest,
    /// The number of guests on its connection.
    of_connection: Arc<AtomicUsize>,
}

/// A reason why streams that are not read must go, until this is dropped.
pub(crate) struct Pressure(Arc<Room>);

impl Room {
    pub(crate) fn new() -> Arc<Self> {
        let gauges = ["stream", "request"].map(|kind| metrics::gauge!(WAITING_REQUESTS, "kind" => kind));
        gauges.iter().for_each(|gauge| gauge.increment(0.0));
        let (guests, connections, is_crowded, pressure) = Default::default();
        Arc::new(Self {
            guests,
            connections,
            most_connections: MAX_WAITING.into(),
            is_crowded,
            pressure,
            gauges,
        })
    }

    /// Leaves some of the file descriptors of clients to those that do not wait.
    pub(crate) fn set_descriptors(&self, descriptors: usize) {
        self.most_connections.store(descriptors - KEPT_DESCRIPTORS.min(descriptors / 2), Relaxed);
    }

    /// Returns the number of connections that carry a guest.
    pub(crate) fn connections(&self) -> usize {
        self.connections.load(Relaxed)
    }

    pub(crate) fn set_crowded(&self, is_crowded: bool) {
        self.is_crowded.store(is_crowded, Relaxed);
    }

    /// Returns whether a connection has to close with the end of its wait. If all guests stayed, they would
    /// fill the limit on connections and its reserve.
    pub(crate) fn is_crowded(&self) -> bool {
        self.is_crowded.load(Relaxed)
    }

    /// Has the streams cut off that are not read. Their clients resume from their positions.
    pub(crate) fn press(self: &Arc<Self>) -> Pressure {
        self.pressure.fetch_add(1, Relaxed);
        Pressure(self.clone())
    }

    pub(crate) fn is_pressed(&self) -> bool {
        self.pressure.load(Relaxed) > 0
    }

    /// Takes a place for a guest whose connection counts its guests in `of_connection`.
    pub(crate) fn enter(
        self: &Arc<Self>,
        guest: Guest,
        of_connection: Arc<AtomicUsize>,
    ) -> Result<Seat, Problem> {
        let (guests, is_first) =
            (self.guests.fetch_add(1, Relaxed), of_connection.fetch_add(1, Relaxed) == 0);
        let connections = self.connections.fetch_add(is_first.into(), Relaxed);
        self.gauges[guest as usize].increment(1.0);
        let (seat, most) =
            (Seat { room: self.clone(), guest, of_connection }, self.most_connections.load(Relaxed));
        let detail = if guests >= MAX_WAITING {
            format!("too many streams and waiting requests (limit {MAX_WAITING}); use another node")
        } else if is_first && connections >= most {
            format!("this node's limit of open files has room for {most} streams and waiting requests")
        } else {
            return Ok(seat);
        };
        Err(Problem::new(Kind::Busy, detail))
    }
}

impl Drop for Pressure {
    fn drop(&mut self) {
        self.0.pressure.fetch_sub(1, Relaxed);
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.room.guests.fetch_sub(1, Relaxed);
        let is_last = self.of_connection.fetch_sub(1, Relaxed) == 1;
        self.room.connections.fetch_sub(is_last.into(), Relaxed);
        self.room.gauges[self.guest as usize].decrement(1.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_room_is_bounded_by_its_places_and_by_descriptors() {
        let room = Room::new();
        room.set_descriptors(100);
        let (shared, enter) =
            (Arc::<AtomicUsize>::default(), |of_connection| room.enter(Guest::Stream, of_connection));
        let first = enter(shared.clone());
        let connected: Vec<_> = std::iter::from_fn(|| enter(Arc::default()).ok()).collect();
        let multiplexed: Vec<_> = std::iter::from_fn(|| enter(shared.clone()).ok()).collect();
        assert_eq!((connected.len(), room.connections(), multiplexed.len()), (49, 50, MAX_WAITING - 50));
        assert_eq!(enter(shared.clone()).err().unwrap().kind, Kind::Busy);
        drop((connected, first));
        assert_eq!((room.connections(), enter(Arc::default()).is_ok()), (1, true));
    }
}
