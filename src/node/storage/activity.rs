//! Tells whether a node is idle, by the bytes that it writes to its logs.

use std::time::Duration;

use raft_store::Store;
use tokio::time::Instant;

/// A node is idle once it has written less than [`IDLE_BYTES`] in this time.
const IDLE_AFTER: Duration = Duration::from_secs(10);

/// A few writes, such as renewals of leases, do not make a node busy.
const IDLE_BYTES: u64 = 1 << 20;

pub(super) struct Activity {
    /// When the node last completed [`IDLE_BYTES`], and its total then.
    busy_at: Instant,
    written_bytes: u64,
}

impl Activity {
    pub(super) fn new() -> Self {
        Self { busy_at: Instant::now(), written_bytes: 0 }
    }

    pub(super) fn is_idle(&mut self, store: &Store) -> bool {
        let written_bytes = store.log_bytes_total();
        if written_bytes - self.written_bytes >= IDLE_BYTES {
            *self = Self { busy_at: Instant::now(), written_bytes };
        }
        self.busy_at.elapsed() >= IDLE_AFTER
    }
}
