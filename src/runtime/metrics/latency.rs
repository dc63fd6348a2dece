//! The histograms on the path of a request. Each is looked up once. If that happens before the recorder is
//! installed, as in the simulation, it records nothing.

use std::sync::LazyLock;

use metrics::{Histogram, histogram};

use super::names::{
    FORWARD_SECONDS, LOCK_WAIT_SECONDS, RAFT_COMMIT_SECONDS, RAFT_QUEUE_SECONDS, STORE_APPLY_SECONDS,
    STORE_SYNC_SECONDS,
};

/// [`RAFT_QUEUE_SECONDS`].
pub static QUEUE: LazyLock<Histogram> = LazyLock::new(|| histogram!(RAFT_QUEUE_SECONDS));
/// [`RAFT_COMMIT_SECONDS`].
pub static COMMIT: LazyLock<Histogram> = LazyLock::new(|| histogram!(RAFT_COMMIT_SECONDS));
/// [`STORE_SYNC_SECONDS`].
pub static SYNC: LazyLock<Histogram> = LazyLock::new(|| histogram!(STORE_SYNC_SECONDS));
/// [`STORE_APPLY_SECONDS`].
pub static APPLY: LazyLock<Histogram> = LazyLock::new(|| histogram!(STORE_APPLY_SECONDS));
/// [`FORWARD_SECONDS`] of reads.
pub static FORWARDED_READ: LazyLock<Histogram> =
    LazyLock::new(|| histogram!(FORWARD_SECONDS, "kind" => "read"));
/// [`FORWARD_SECONDS`] of writes.
pub static FORWARDED_WRITE: LazyLock<Histogram> =
    LazyLock::new(|| histogram!(FORWARD_SECONDS, "kind" => "write"));
/// [`LOCK_WAIT_SECONDS`].
pub static LOCK_WAIT: LazyLock<Histogram> = LazyLock::new(|| histogram!(LOCK_WAIT_SECONDS));

/// Makes all of them appear, empty.
pub(super) fn register() {
    for histogram in [&QUEUE, &COMMIT, &SYNC, &APPLY, &FORWARDED_READ, &FORWARDED_WRITE, &LOCK_WAIT] {
        LazyLock::force(histogram);
    }
}
