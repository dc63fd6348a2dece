//! Paces the attempts to collect evidence, so that other nodes do not read their copies in vain all the time.
//!
//! Only reading lengthens the pause. A wait for a silent node costs the others nothing, and must not delay a
//! repair once that node is back. No rule of [`super::custody`] depends on the pause.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The shortest pause after an attempt that has found too little evidence.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The pause grows by this multiple of the time in which copies were read.
const RETRY_PAUSE_FACTOR: u32 = 10;

/// The longest pause.
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(3_600);

/// This much reading does not lengthen the pause.
const FREE_READ_TIME: Duration = Duration::from_secs(3);

/// The cost of one attempt.
pub(in crate::node) struct Attempt {
    began: Instant,
    read_time: Mutex<Duration>,
    slowest_part: Mutex<Duration>,
}

impl Attempt {
    pub(in crate::node) fn begin() -> Self {
        Self { began: Instant::now(), read_time: Mutex::default(), slowest_part: Mutex::default() }
    }

    /// Records a part of a copy that another node has read. The slowest part does not count: one late answer
    /// is a stall, while many show a busy node.
    pub(super) fn count_part(&self, time: Duration) {
        let mut slowest = self.slowest_part.lock();
        self.count_reading(time.min(*slowest));
        *slowest = time.max(*slowest);
    }

    /// Records reading that does not come in parts.
    pub(super) fn count_reading(&self, time: Duration) {
        *self.read_time.lock() += time;
    }

    /// Returns the pause after this attempt has failed.
    pub(in crate::node) fn pause(&self) -> Duration {
        // Several copies are read at the same time.
        let read_time = self.began.elapsed().min(*self.read_time.lock());
        MAX_RETRY_PAUSE.min(RETRY_PAUSE + read_time.saturating_sub(FREE_READ_TIME) * RETRY_PAUSE_FACTOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the pause, in seconds, after an attempt of this length with parts of these lengths.
    async fn pause(seconds: u64, parts: &[u64]) -> u64 {
        let attempt = Attempt::begin();
        tokio::time::advance(Duration::from_secs(seconds)).await;
        parts.iter().for_each(|part| attempt.count_part(Duration::from_secs(*part)));
        attempt.pause().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn reading_lengthens_the_pause_and_waiting_does_not() {
        assert_eq!(pause(20, &[]).await, 1, "a node was silent");
        assert_eq!(pause(20, &[19]).await, 1, "a node answered late");
        assert_eq!(pause(20, &[1; 20]).await, 161);
        assert_eq!(pause(20, &[5, 9, 6]).await, 81, "a node was busy");
        assert_eq!(pause(20, &[1; 80]).await, 171, "four copies were read at once");
        assert_eq!(pause(900, &[1; 900]).await, 3_600);
    }
}
