//! The state that all transactions of a gateway share. No outcome depends on it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use parking_lot::Mutex;
use quoring_api::{ids::GroupId, transaction::TxnId};
use tokio::{sync::Semaphore, time::Instant};

/// Maximum number of transactions that a node drives, including those whose clients have their answers or
/// have gone.
const MAX_OPEN_TRANSACTIONS: usize = 16_384;

/// What the transactions of one node share.
pub struct Transactions {
    pub(super) permits: Arc<Semaphore>,
    /// The highest stamp or refusal mark that this node knows.
    pub(super) last_stamp: AtomicU64,
    /// Transactions whose commit records are no longer needed.
    pub(super) finished: Mutex<Vec<TxnId>>,
    /// The locks that were released, each with the lease that is yet to forget it.
    pub(super) dismissals: Mutex<BTreeSet<(String, String)>>,
    /// The locks for which leases probably wait, each with its lease.
    pub(super) waiters: Mutex<BTreeSet<(String, String)>>,
    /// The shards that have lately left a question about leases unanswered, and until when they are spared
    /// more.
    pub(super) silent: Mutex<BTreeMap<GroupId, Instant>>,
}

impl Transactions {
    pub fn new() -> Self {
        let permits = Arc::new(Semaphore::new(MAX_OPEN_TRANSACTIONS));
        Self {
            permits,
            last_stamp: AtomicU64::new(0),
            finished: Mutex::default(),
            dismissals: Mutex::default(),
            waiters: Mutex::default(),
            silent: Mutex::default(),
        }
    }

    /// Returns a stamp above all earlier ones. It follows the clock, so that a mark that settles an old
    /// attempt refuses no young one. A wrong clock costs only retries.
    pub(super) fn next_stamp(&self, now_ms: u64) -> u64 {
        self.last_stamp.fetch_max(now_ms.saturating_mul(1_000), Ordering::Relaxed);
        self.last_stamp.fetch_add(1, Ordering::Relaxed).saturating_add(1)
    }
}

impl Default for Transactions {
    fn default() -> Self {
        Self::new()
    }
}
