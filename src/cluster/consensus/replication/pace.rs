//! How long a session delays the messages that nothing is blocked on.
//!
//! A follower applies all entries that one announcement of the commit index covers in one batch, and the
//! leader handles one late answer for all of them. When many groups share a node's writes, each group has few
//! entries in a given time, and would share next to nothing. The delay therefore grows with the number of
//! groups that are busy. A group that is alone, or is written seldom, keeps the shortest delay.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::time::Instant;

/// Limits of the delay.
pub(super) const MIN_DELAY: Duration = Duration::from_millis(10);
const MAX_DELAY: Duration = Duration::from_millis(50);

/// The delay for each append of another session between two appends of this one.
const DELAY_PER_APPEND: Duration = Duration::from_millis(2);

/// A session that has sent no entries for this long has nothing to combine.
const QUIET: Duration = Duration::from_millis(100);

/// The number of appends with entries that the sessions of a node have sent. Clones share their value.
#[derive(Clone, Default)]
pub(crate) struct SentAppends(Arc<AtomicU64>);

/// The delay of one session.
pub(super) struct Pace {
    node: SentAppends,
    /// When the session last sent entries, and the node's count after that.
    last: Option<(Instant, u64)>,
    delay: Duration,
}

impl Pace {
    pub(super) fn new(node: SentAppends) -> Self {
        Self { node, last: None, delay: MIN_DELAY }
    }

    /// Records an append with entries.
    pub(super) fn record(&mut self, now: Instant) {
        let count = self.node.0.fetch_add(1, Ordering::Relaxed);
        self.delay = match self.last.replace((now, count + 1)) {
            Some((at, before)) if now - at < QUIET => {
                let others = u32::try_from(count - before).unwrap_or(u32::MAX);
                (self.delay * 3 + (DELAY_PER_APPEND * others).clamp(MIN_DELAY, MAX_DELAY)) / 4
            }
            _ => MIN_DELAY,
        };
    }

    pub(super) fn delay(&self) -> Duration {
        self.delay
    }

    /// Returns whether entries were sent within half a delay, so that more are likely within the next half.
    pub(super) fn expects_entries(&self, now: Instant) -> bool {
        self.last.is_some_and(|(at, _)| now - at < self.delay / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets sessions take turns, each once in 5 ms, and returns the first one and the time.
    fn after_turns(sessions: usize) -> (Pace, Instant) {
        let (node, mut now) = (SentAppends::default(), Instant::now());
        let mut paces: Vec<_> = (0..sessions).map(|_| Pace::new(node.clone())).collect();
        for _ in 0..100 {
            now += Duration::from_millis(5);
            paces.iter_mut().for_each(|pace| pace.record(now));
        }
        (paces.swap_remove(0), now)
    }

    #[test]
    fn the_delay_grows_with_the_busy_sessions_up_to_a_bound() {
        let delay_ms = |sessions| after_turns(sessions).0.delay().as_micros().div_ceil(1_000);
        assert_eq!([1, 2, 6, 11, 26, 500].map(delay_ms), [10, 10, 10, 20, 50, 50]);
    }

    #[test]
    fn a_write_after_a_pause_gets_the_shortest_delay() {
        let (mut pace, now) = after_turns(500);
        assert!(pace.expects_entries(now) && !pace.expects_entries(now + MAX_DELAY / 2));
        pace.record(now + QUIET);
        assert_eq!(pace.delay(), MIN_DELAY);
    }
}
