//! Limits how many of a gateway's request permits one shard may hold. Requests for a shard that does not
//! answer stay until their deadline. Without a limit they would take all permits, and clients of healthy
//! shards would be rejected. A shard may have [`FREE_FACTOR`] requests in flight for each free permit.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicUsize, Ordering},
};

use quoring_api::{error::Error, ids::GroupId};
use quoring_core::fair_share::FREE_FACTOR;
use tokio::sync::Semaphore;

/// Requests that a shard may always have in flight, however few permits are free.
const MIN_REQUESTS: usize = 16;

/// Number of counters. Shards whose numbers are equal modulo this share one.
const SLOTS: usize = 1024;

/// Requests in flight, by shard.
pub(super) struct ShardQuotas {
    /// The gateway's permits, once there is a gateway.
    permits: OnceLock<Arc<Semaphore>>,
    in_flight: Box<[AtomicUsize]>,
}

/// Counts one request as in flight for a shard until dropped.
pub(super) struct QuotaPermit<'s>(&'s AtomicUsize);

impl ShardQuotas {
    pub(super) fn new() -> Self {
        Self { permits: OnceLock::new(), in_flight: (0..SLOTS).map(|_| AtomicUsize::new(0)).collect() }
    }

    /// Sets the permits that the limits derive from. Only the first call has an effect.
    pub(super) fn set_permits(&self, permits: Arc<Semaphore>) {
        let _ = self.permits.set(permits);
    }

    /// Counts a request for a shard; fails if the shard has reached its limit.
    pub(super) fn acquire(&self, group: GroupId) -> Result<QuotaPermit<'_>, Error> {
        let in_flight = &self.in_flight[group.0 as usize % SLOTS];
        let before = in_flight.fetch_add(1, Ordering::Relaxed);
        let quota_permit = QuotaPermit(in_flight);
        if before >= MIN_REQUESTS
            && let Some(permits) = self.permits.get()
            && before >= FREE_FACTOR * permits.available_permits()
        {
            return Err(Error::Busy(format!(
                "{before} requests are waiting for shard {group}, its share of this node's limit"
            )));
        }
        Ok(quota_permit)
    }
}

impl Drop for QuotaPermit<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERMITS: usize = 4_096;

    /// Requests that never finish take one permit each, for one shard after another until each is rejected.
    #[test]
    fn unresponsive_shards_leave_permits_to_others() {
        let permits = Arc::new(Semaphore::new(PERMITS));
        let quotas = ShardQuotas::new();
        quotas.set_permits(permits.clone());
        let mut held = Vec::new();
        for silent in 1..=3 {
            while let Ok(quota_permit) = quotas.acquire(GroupId(silent)) {
                let permit =
                    permits.clone().try_acquire_owned().expect("a place is free for each that is let in");
                held.push((quota_permit, permit));
            }
            assert!(permits.available_permits() > 0, "after {silent} shards");
        }
        // A shard that answers has few requests in flight at a time.
        for _ in 0..10_000 {
            quotas.acquire(GroupId(9)).unwrap();
        }
        drop(held);
        assert!(quotas.acquire(GroupId(1)).is_ok());
    }

    #[test]
    fn single_busy_shard_gets_most_permits() {
        let permits = Arc::new(Semaphore::new(PERMITS));
        let quotas = ShardQuotas::new();
        quotas.set_permits(permits.clone());
        let let_in = std::iter::from_fn(|| {
            Some((quotas.acquire(GroupId(1)).ok()?, permits.clone().try_acquire_owned().unwrap()))
        });
        assert!(let_in.collect::<Vec<_>>().len() >= PERMITS * 4 / 5);
    }
}
