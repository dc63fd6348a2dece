//! Requests and bytes per second: token buckets, each kept as the time at which it is full again (GCRA).

use std::{num::NonZeroU64, time::Duration};

use tokio::time::Instant;

use crate::http::error::{Kind, Problem};

/// A full bucket holds the allowance of this time.
const RATE_BURST: Duration = Duration::from_secs(1);

/// The rate limits of one token at this node.
pub(super) struct Rates {
    requests: Bucket,
    /// The bytes of bodies that are whole. Their debt refuses requests.
    bytes: Bucket,
    /// Those bytes, and the bytes of streams. Their debt only slows streams down: a stream that is behind is
    /// always in debt, and would keep its token from renewing a lease.
    all_bytes: Bucket,
}

struct Bucket {
    per_second: Option<NonZeroU64>,
    full_at: Instant,
}

impl Bucket {
    fn full_after(&self, amount: usize, now: Instant) -> Instant {
        let nanos = self.per_second.map_or(0, |rate| (amount as u64).saturating_mul(1_000_000_000) / rate);
        self.full_at.max(now) + Duration::from_nanos(nanos)
    }

    /// Returns the time until the bucket holds `amount`.
    fn wait(&self, amount: usize, now: Instant) -> Duration {
        self.full_after(amount, now).saturating_duration_since(now + RATE_BURST)
    }
}

impl Rates {
    pub(super) fn new(requests: Option<NonZeroU64>, bytes: Option<NonZeroU64>, now: Instant) -> Self {
        let bucket = |per_second| Bucket { per_second, full_at: now };
        Self { requests: bucket(requests), bytes: bucket(bytes), all_bytes: bucket(bytes) }
    }

    /// Counts a request, or says when one will be admitted. A refused request costs nothing.
    pub(super) fn admit(&mut self, now: Instant) -> Result<(), Problem> {
        let wait = |bucket: &Bucket, unit| (bucket.wait(1, now), bucket.per_second, unit);
        match wait(&self.requests, "requests").max(wait(&self.bytes, "bytes")) {
            (wait, Some(rate), unit) if !wait.is_zero() => {
                let detail =
                    format!("this token is limited to {rate} {unit} a second; wait as Retry-After says");
                Err(Problem { retry_after: Some(wait), ..Problem::new(Kind::RateLimited, detail) })
            }
            _ => {
                self.requests.full_at = self.requests.full_after(1, now);
                Ok(())
            }
        }
    }

    /// Counts the bytes of a body, on credit if need be: a value larger than the bucket could never pass
    /// otherwise.
    pub(super) fn charge(&mut self, bytes: usize, now: Instant) {
        self.bytes.full_at = self.bytes.full_after(bytes, now);
        self.charge_stream(bytes, now);
    }

    /// Counts the bytes of a stream. Returns the time until streams may go on.
    pub(super) fn charge_stream(&mut self, bytes: usize, now: Instant) -> Duration {
        self.all_bytes.full_at = self.all_bytes.full_after(bytes, now);
        self.all_bytes.wait(0, now)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_burst_is_followed_by_the_rate() {
        let start = Instant::now();
        let mut rates = Rates::new(NonZeroU64::new(10), None, start);
        let admitted = (60_000..=65_000).filter(|ms| rates.admit(start + Duration::from_millis(*ms)).is_ok());
        assert_eq!(admitted.count(), 10 + 50);
    }

    #[test]
    fn streams_wait_for_requests_and_refuse_none() {
        let now = Instant::now();
        let mut rates = Rates::new(None, NonZeroU64::new(100), now);
        assert_eq!(rates.charge_stream(300, now), Duration::from_secs(2));
        assert!(rates.admit(now).is_ok());
        rates.charge(200, now);
        assert!(rates.admit(now).is_err());
        assert_eq!(rates.charge_stream(0, now), Duration::from_secs(4));
    }

    proptest! {
        #[test]
        fn the_wait_is_exact(requests in 1..50_u64, bytes in 0..5_000_u64, size in 0..10_000_usize) {
            let now = Instant::now();
            let mut rates = Rates::new(NonZeroU64::new(requests), NonZeroU64::new(bytes), now);
            while rates.admit(now).is_ok() {
                rates.charge(size, now);
            }
            let then = now + rates.admit(now).unwrap_err().retry_after.unwrap();
            prop_assert!(rates.admit(then - Duration::from_nanos(1)).is_err());
            prop_assert!(rates.admit(then).is_ok());
        }
    }
}
