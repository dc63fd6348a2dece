//! Waiting for a condition, up to a deadline: the only place where a test waits for time.

use std::time::Duration;

use tokio::time::{Instant, interval_at};

/// Timeout for a cluster to start on a busy machine.
pub(crate) const START: Duration = Duration::from_secs(90);

/// Timeout for a cluster to recover from a fault on a busy machine. It is a deadline, not a measurement.
pub(crate) const HEAL: Duration = Duration::from_secs(60);

/// Interval between the first attempts. It grows with the wait, because each attempt costs the nodes CPU.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Repeats `attempt` until it returns a value, and returns that; panics with its last error at the deadline.
pub(crate) async fn eventually<T>(
    what: &str,
    within: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, String>,
) -> T {
    let began = Instant::now();
    let deadline = began + within;
    // The first attempt waits for no timer, which would cost a millisecond: some tests come here thousands of
    // times.
    let mut ticker = interval_at(Instant::now() + POLL_INTERVAL, POLL_INTERVAL);
    loop {
        let why = match attempt().await {
            Ok(value) => return value,
            Err(why) => why,
        };
        assert!(Instant::now() < deadline, "{what}: not within {within:?}: {why}");
        ticker.tick().await;
        ticker.reset_after((began.elapsed() / 8).clamp(POLL_INTERVAL, MAX_POLL_INTERVAL));
    }
}
