//! The rest after a piece of work, in which a shard serves its other callers.

use std::time::Duration;

/// A write that takes less time needs no rest.
const SLOW_WIDE_WRITE: Duration = Duration::from_millis(50);
/// Each node rests by itself, and a client usually has three. With a factor of two, they would fill each
/// other's rests.
const WIDE_WRITE_REST_FACTOR: u32 = 4;
/// A write may have been slow because of an election, and `etcdctl` waits only 5 s.
const MAX_WIDE_WRITE_REST: Duration = Duration::from_millis(2_500);

#[derive(Clone, Copy)]
pub(crate) enum Rest {
    /// This many times as long as the work took.
    Times(u32),
    /// The rest after a write to a keyspace whose size does not bound its work.
    WideWrite,
}

impl Rest {
    pub(crate) const NONE: Self = Self::Times(0);

    pub(crate) fn after(self, took: Duration) -> Duration {
        match self {
            Self::Times(factor) => took * factor,
            Self::WideWrite if took < SLOW_WIDE_WRITE => Duration::ZERO,
            Self::WideWrite => MAX_WIDE_WRITE_REST.min(took * WIDE_WRITE_REST_FACTOR),
        }
    }
}
