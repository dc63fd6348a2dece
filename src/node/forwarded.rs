//! Counts the client requests that other nodes have forwarded to this one, so that a stopping node finishes
//! them, and bounds the memory of their replies.

use std::{
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    time::Duration,
};

use metrics::Gauge;
use quoring_api::error::Error;
use tokio::time::{Instant, sleep};

use crate::runtime::memory::{MemoryBudget, budgets::FORWARDED_REPLY_BUDGET};

/// Poll interval while waiting for forwarded requests to finish.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Client requests that other nodes have forwarded here and that are not answered yet.
#[derive(Debug)]
pub(super) struct ForwardedRequests {
    count: AtomicUsize,
    rejecting: AtomicBool,
    pub(super) reply_memory: MemoryBudget,
}

impl Default for ForwardedRequests {
    fn default() -> Self {
        let reply_memory =
            MemoryBudget::new(FORWARDED_REPLY_BUDGET.bytes(), "replies to other nodes", Gauge::noop());
        Self { count: AtomicUsize::new(0), rejecting: AtomicBool::new(false), reply_memory }
    }
}

/// Counts one forwarded request until it is dropped.
pub(super) struct ForwardGuard<'n>(&'n ForwardedRequests);

impl ForwardedRequests {
    /// Accepts a forwarded request, unless new ones are rejected.
    pub(super) fn begin(&self) -> Result<ForwardGuard<'_>, Error> {
        // Counted first: a caller that sets `rejecting` and then reads the count misses no request.
        self.count.fetch_add(1, Ordering::SeqCst);
        let guard = ForwardGuard(self);
        if self.rejecting.load(Ordering::SeqCst) {
            return Err(Error::Unavailable("the node is stopping".into()));
        }
        Ok(guard)
    }

    /// Rejects all forwarded requests from now on.
    pub(super) fn reject_new(&self) {
        self.rejecting.store(true, Ordering::SeqCst);
    }

    /// Waits until all accepted requests have finished, at most until the deadline.
    pub(super) async fn drained(&self, deadline: Instant) {
        while self.count.load(Ordering::SeqCst) > 0 && Instant::now() < deadline {
            sleep(DRAIN_POLL_INTERVAL).await;
        }
    }
}

impl Drop for ForwardGuard<'_> {
    fn drop(&mut self) {
        self.0.count.fetch_sub(1, Ordering::SeqCst);
    }
}
