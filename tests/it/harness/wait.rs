//! Waiting for a condition, up to a deadline: the only place where a test waits for time.

use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior, interval_at};

/// Timeout for a cluster to start on a busy machine.
pub(crate) const START: Duration = Duration::from_secs(90);

/// Timeout for a cluster to recover from a fault on a busy machine. It is a deadline, not a measurement.
pub(crate) const HEAL: Duration = Duration::from_secs(60);

/// Interval between attempts.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Repeats `attempt` until it returns a value, and returns that; panics with its last error at the deadline.
pub(crate) async fn eventually<T>(
    what: &str,
    within: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, String>,
) -> T {
    let deadline = Instant::now() + within;
    // The first attempt waits for no timer, which would cost a millisecond: some tests come here thousands of
    // times.
    let mut ticker = interval_at(Instant::now() + POLL_INTERVAL, POLL_INTERVAL);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let why = match attempt().await {
            Ok(value) => return value,
            Err(why) => why,
        };
        assert!(Instant::now() < deadline, "{what}: not within {within:?}: {why}");
        ticker.tick().await;
    }
}
