//! The size of a transfer's chunks. Each chunk waits for the answer to the one before, so chunks of 1 MiB
//! would allow only 10 MiB/s at a round trip of 100 ms. They therefore grow with the distance and the rate.

use std::time::Duration;

use raft_store::CHUNK_BYTES;

use crate::runtime::memory::budgets::CHUNK_BUDGET;

/// A chunk has the bytes of this many round trips at the full rate.
const CHUNK_ROUND_TRIPS: u32 = 4;

/// A chunk should take no longer, because other transfers wait for it, and a broken connection loses it.
const MAX_CHUNK_TIME: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub(crate) struct ChunkSize {
    /// The shortest time that a call to the other node has taken.
    pub(crate) round_trip: Duration,
    pub(crate) bytes: usize,
}

impl ChunkSize {
    pub(crate) fn new(round_trip: Duration) -> Self {
        Self { round_trip, bytes: CHUNK_BYTES }
    }

    /// Returns the size for a request of another node.
    pub(crate) fn granted(wanted: u64) -> usize {
        wanted.min(CHUNK_BUDGET.bytes() as u64).max(CHUNK_BYTES as u64) as usize
    }

    /// Chooses the next size for a rate. Without one, the rate is what the last chunk has reached.
    pub(crate) fn adapt_to(&mut self, took: Duration, bytes_per_second: Option<u64>) {
        let reached = self.bytes as f64 / took.saturating_sub(self.round_trip).as_secs_f64();
        self.adapt(took, bytes_per_second.unwrap_or(reached as u64));
    }

    /// Chooses the next size after a call that took this long.
    pub(crate) fn adapt(&mut self, took: Duration, bytes_per_second: u64) {
        self.round_trip = self.round_trip.min(took);
        let useful =
            bytes_per_second as f64 * MAX_CHUNK_TIME.min(self.round_trip * CHUNK_ROUND_TRIPS).as_secs_f64();
        let tried = if took - self.round_trip > MAX_CHUNK_TIME { self.bytes / 2 } else { self.bytes * 2 };
        self.bytes = Self::granted((tried as u64).min(useful as u64));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_grow_with_the_distance_unless_the_link_is_slow() {
        let mib = |(round_trip_ms, ms_per_mib): (u64, u64)| {
            let mut size = ChunkSize::new(Duration::from_millis(round_trip_ms));
            for _ in 0..10 {
                size.adapt(
                    Duration::from_millis(round_trip_ms + ms_per_mib * (size.bytes as u64 >> 20)),
                    32 << 20,
                );
            }
            size.bytes >> 20
        };
        assert_eq!([(1, 5), (30, 5), (100, 5), (400, 5), (100, 800)].map(mib), [1, 3, 12, 16, 1]);
    }
}
