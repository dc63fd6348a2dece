//! Tells a server that is silent from one that is only slow.
//!
//! A frozen process, or a machine without power, breaks no connection. A short timeout would find it, but
//! would also give up requests that a slow cluster is about to answer, and so double its load and hide
//! whether they were applied. The client therefore asks a server that keeps it waiting for `/healthz`. It
//! stays if any answer comes.

use std::time::Duration;

use tokio::{
    sync::Mutex,
    time::{Instant, sleep, timeout},
};

/// A server is probed once a request has waited this long. A verdict holds as long for other requests.
pub(super) const FIRST_PROBE_DELAY: Duration = Duration::from_millis(500);

/// The pause between two probes for one request.
const NEXT_PROBE_DELAY: Duration = Duration::from_secs(2);

/// The time that a server has for a probe. It doubles after each failure, as the network may be that slow.
const LIVENESS_TIMEOUT: Duration = Duration::from_millis(750);

/// The most that the time for a probe grows to.
const LONGEST_LIVENESS_TIMEOUT: Duration = Duration::from_secs(6);

/// How long a failure lengthens the next probe.
const SILENCE_MEMORY: Duration = Duration::from_secs(10);

/// The last probe of each server, in the order of the servers. Its lock lets requests share a probe.
#[derive(Debug)]
pub(super) struct Liveness(Vec<Mutex<Option<Probe>>>);

#[derive(Debug, Clone, Copy)]
struct Probe {
    ended: Instant,
    limit: Duration,
    is_answered: bool,
}

impl Liveness {
    pub(super) fn new(servers: usize) -> Self {
        Self((0..servers).map(|_| Mutex::default()).collect())
    }

    /// Waits until the server with this index has failed a probe, of which the first follows after `delay`.
    pub(super) async fn until_silent<F: Future>(
        &self,
        index: usize,
        mut delay: Duration,
        probe: impl Fn() -> F,
    ) {
        loop {
            sleep(delay).await;
            // Boxed, so that the futures of all calls stay small.
            if !Box::pin(self.is_alive(index, &probe)).await {
                return;
            }
            delay = NEXT_PROBE_DELAY;
        }
    }

    async fn is_alive<F: Future>(&self, index: usize, probe: impl Fn() -> F) -> bool {
        let mut last = self.0[index].lock().await;
        let limit = match *last {
            Some(probe) if probe.ended.elapsed() < FIRST_PROBE_DELAY => return probe.is_answered,
            Some(probe) if !probe.is_answered && probe.ended.elapsed() < SILENCE_MEMORY => {
                LONGEST_LIVENESS_TIMEOUT.min(2 * probe.limit)
            }
            _ => LIVENESS_TIMEOUT,
        };
        // A node that stops refuses new connections while it finishes its requests, so only silence counts.
        let is_answered = timeout(limit, probe()).await.is_ok();
        *last = Some(Probe { ended: Instant::now(), limit, is_answered });
        is_answered
    }
}
