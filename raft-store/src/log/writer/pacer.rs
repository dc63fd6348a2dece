//! Group commit delay: how long the log writer waits before its next sync.

use std::time::{Duration, Instant};

/// The delay before the next sync, as a multiple of the average sync time, and its maximum.
///
/// It applies only after a sync that several operations shared. A sync also costs processor time, and an
/// operation that waits for it waits for followers as well, whose syncs are batched the same way; on a busy
/// machine the delay therefore pays for itself. PostgreSQL has the same as `commit_delay` and
/// `commit_siblings`.
///
/// A delay of three syncs gives 9 % more puts at 16 connections, and one or two syncs make no measurable
/// difference. A much longer delay gains a tenth at 256 connections, but loses 30 % at 16. Waiting for 80 %
/// of the previous sync's operations saves a third of the syncs, but gains nothing on a slow disk and loses
/// 16 % on a fast one.
const LINGER_SYNCS: u32 = 3;
const LINGER_MAX: Duration = Duration::from_millis(2);

/// Decides when to sync next.
#[derive(Default)]
pub(super) struct SyncPacer {
    /// Duration of a sync, as a moving average.
    sync: Duration,
    pub(super) not_before: Option<Instant>,
}

impl SyncPacer {
    pub(super) fn record_sync(&mut self, began: Instant, ended: Instant, shared: bool) {
        self.sync = (self.sync * 15 + ended.duration_since(began)) / 16;
        // A slow sync gathers enough operations by itself, so its duration counts toward the maximum.
        let linger = (self.sync * LINGER_SYNCS).min(LINGER_MAX.saturating_sub(self.sync));
        self.not_before = shared.then(|| ended + linger);
    }
}
