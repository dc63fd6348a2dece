//! The rest after a write whose size does not bound its work, in which the shard serves the other keyspaces.

use std::time::Duration;

/// A write that takes less time needs no rest.
const SLOW_WIDE_WRITE: Duration = Duration::from_millis(50);
/// The rest, as a multiple of the write's time. Each node rests by itself, and a client usually has three.
/// With a factor of two, they would fill each other's rests.
const WIDE_WRITE_REST_FACTOR: u32 = 4;
/// The longest rest. A write may have been slow because of an election, and `etcdctl` waits only 5 s.
const MAX_WIDE_WRITE_REST: Duration = Duration::from_millis(2_500);

/// Returns how long the next such write waits after one that took this long.
pub(crate) fn rest_after(took: Duration) -> Duration {
    if took < SLOW_WIDE_WRITE {
        Duration::ZERO
    } else {
        MAX_WIDE_WRITE_REST.min(took * WIDE_WRITE_REST_FACTOR)
    }
}
