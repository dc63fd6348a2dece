//! Slows down appends as the disk fills up.
//!
//! An overwrite passes even on a full disk, and its entry and the old value are freed only seconds later. At
//! the speed of the disk, a burst of overwrites would use up the reserve before that. Appends therefore take
//! at most a fixed share of the free space in a second, so the space that is freed catches up.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Appends take at least this many seconds to write as much as is free. An entry takes up to three times its
/// size: in the WAL, in the log's tables, and in the state.
const SECONDS_TO_FILL: u64 = 8;

/// The lowest rate, in bytes per second. Deletions must pass however full the disk is.
const MIN_RATE_BYTES: u64 = 1 << 20;

/// From this rate on, in bytes per second, there is no limit.
const MAX_RATE_BYTES: u64 = 1 << 30;

/// Appends up to this size, in bytes, are counted but never wait. An election needs one.
const SMALL_BYTES: u64 = 1 << 10;

/// Appends wait only when they are this far ahead of the rate.
const BURST: Duration = Duration::from_millis(500);

/// Small appends alone cause no longer wait than this, beyond the time of one large append.
const MAX_DEBT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct RateLimit {
    /// Bytes per second; 0 is no limit.
    rate: AtomicU64,
    /// When the appends so far are paid for.
    paid_at: Mutex<Option<Instant>>,
}

impl RateLimit {
    pub(super) fn set_free_bytes(&self, free_bytes: u64) {
        let rate = (free_bytes / SECONDS_TO_FILL).max(MIN_RATE_BYTES);
        self.rate.store(if rate < MAX_RATE_BYTES { rate } else { 0 }, Ordering::Relaxed);
    }

    /// Counts an append, and returns the time until which it must wait, if any.
    pub(super) fn admit(&self, bytes: u64) -> Option<Instant> {
        let rate = self.rate.load(Ordering::Relaxed);
        if rate == 0 {
            return None;
        }
        let (now, mut paid_at) = (Instant::now(), self.paid_at.lock());
        let turn = paid_at.map_or(now, |paid_at| paid_at.max(now));
        let is_small = bytes <= SMALL_BYTES;
        if !is_small || turn < now + MAX_DEBT {
            *paid_at = Some(turn + Duration::from_secs_f64(bytes as f64 / rate as f64));
        }
        (!is_small && turn > now + BURST).then(|| turn - BURST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Returns how many of 100 appends of this size pass at once, and how far ahead the last one's turn is.
    fn burst(limit: &RateLimit, bytes: u64) -> (usize, u64) {
        let began = Instant::now();
        let turns: Vec<_> = (0..100).map(|_| limit.admit(bytes)).collect();
        let last = turns[99].map_or(0, |turn| (turn - began).as_secs());
        (turns.iter().filter(|turn| turn.is_none()).count(), last)
    }

    fn with_free(mib: u64) -> RateLimit {
        let limit = RateLimit::default();
        limit.set_free_bytes(mib * MIB);
        limit
    }

    #[tokio::test(start_paused = true)]
    async fn appends_take_an_eighth_of_the_free_space_in_a_second() {
        assert_eq!(burst(&RateLimit::default(), MIB), (100, 0));
        assert_eq!(burst(&with_free(8 << 10), 100 * MIB), (100, 0));
        assert_eq!(burst(&with_free(64), MIB), (5, 11));
        let full = with_free(0);
        assert_eq!(burst(&full, MIB), (1, 98));
        assert_eq!(burst(&full, SMALL_BYTES), (100, 0));
    }
}
