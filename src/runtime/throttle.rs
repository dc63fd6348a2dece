//! Rate limiting of log lines about conditions that may last: one line per interval, with the number
//! suppressed.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Minimum time between lines.
const INTERVAL: Duration = Duration::from_secs(60);

/// Lets one line pass per `INTERVAL`; the first passes at once.
#[derive(Debug, Default)]
pub struct Throttle(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    last: Option<Instant>,
    suppressed: u64,
}

impl Throttle {
    /// Returns the number of lines suppressed since the last one if a line is due, else `None`.
    pub fn pass(&self) -> Option<u64> {
        self.pass_every(INTERVAL)
    }

    /// Works as [`Throttle::pass`], with another interval.
    pub fn pass_every(&self, interval: Duration) -> Option<u64> {
        let (now, mut state) = (Instant::now(), self.0.lock());
        if state.last.is_some_and(|last| now - last < interval) {
            state.suppressed += 1;
            return None;
        }
        state.last = Some(now);
        Some(std::mem::take(&mut state.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn suppressed_lines_are_counted() {
        let throttle = Throttle::default();
        assert_eq!([(); 4].map(|()| throttle.pass()), [Some(0), None, None, None]);
        tokio::time::advance(INTERVAL).await;
        assert_eq!([(); 2].map(|()| throttle.pass()), [Some(3), None]);
    }
}
