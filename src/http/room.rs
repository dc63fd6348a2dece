//! The room for event streams and waiting requests. They are counted apart from the limits on connections and
//! on requests in flight, so that they never take the place of a request that works.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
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
    /// The guests that have a connection to themselves.
    connections: AtomicUsize,
    most_connections: AtomicUsize,
    /// By [`Guest`].
    gauges: [Gauge; 2],
}

/// A place in the room, which is free again when this is dropped.
pub(crate) struct Seat {
    room: Arc<Room>,
    guest: Guest,
    has_connection: bool,
}

impl Room {
    pub(crate) fn new() -> Arc<Self> {
        let gauges = ["stream", "request"].map(|kind| metrics::gauge!(WAITING_REQUESTS, "kind" => kind));
        gauges.iter().for_each(|gauge| gauge.increment(0.0));
        let (guests, connections) = Default::default();
        Arc::new(Self { guests, connections, most_connections: MAX_WAITING.into(), gauges })
    }

    /// Leaves some of the file descriptors of clients to those that do not wait.
    pub(crate) fn set_descriptors(&self, descriptors: usize) {
        self.most_connections.store(descriptors - KEPT_DESCRIPTORS.min(descriptors / 2), Relaxed);
    }

    /// Returns the number of connections that carry nothing but a guest.
    pub(crate) fn connections(&self) -> usize {
        self.connections.load(Relaxed)
    }

    /// Takes a place.
    pub(crate) fn enter(self: &Arc<Self>, guest: Guest, has_connection: bool) -> Result<Seat, Problem> {
        let guests = self.guests.fetch_add(1, Relaxed);
        let connections = self.connections.fetch_add(has_connection.into(), Relaxed);
        self.gauges[guest as usize].increment(1.0);
        let (seat, most) =
            (Seat { room: self.clone(), guest, has_connection }, self.most_connections.load(Relaxed));
        let detail = if guests >= MAX_WAITING {
            format!("too many streams and waiting requests (limit {MAX_WAITING}); use another node")
        } else if has_connection && connections >= most {
            format!("this node's limit of open files has room for {most} streams and waiting requests")
        } else {
            return Ok(seat);
        };
        Err(Problem::new(Kind::Busy, detail))
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.room.guests.fetch_sub(1, Relaxed);
        self.room.connections.fetch_sub(self.has_connection.into(), Relaxed);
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
        let enter = |has_connection| room.enter(Guest::Stream, has_connection);
        let connected: Vec<_> = std::iter::from_fn(|| enter(true).ok()).collect();
        let multiplexed: Vec<_> = std::iter::from_fn(|| enter(false).ok()).collect();
        assert_eq!((connected.len(), room.connections(), multiplexed.len()), (50, 50, MAX_WAITING - 50));
        assert_eq!(enter(false).err().unwrap().kind, Kind::Busy);
        drop(connected);
        assert_eq!((room.connections(), enter(true).is_ok()), (0, true));
    }
}
