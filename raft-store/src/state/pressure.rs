//! Keeps writers from meeting a stall of RocksDB, which would block a thread of the runtime.
//!
//! There are two stages. As compactions fall behind, [`Data::compaction_debt`] rises, and the program slows
//! its large writers down. If that is not enough, entries wait before they are applied, just before RocksDB
//! itself would stop.

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::{
    options::{DATA_L0_FILES, L0_STOP_FILES, MEMTABLES},
    state::engine::Data,
};

/// The debt rises from 0 to 1 over these numbers of level 0 files, or of bytes that await a compaction.
const DEBT_L0_FILES: Range<u64> = 2 * DATA_L0_FILES as u64..L0_STOP_FILES as u64 * 2 / 3;
const DEBT_BYTES: Range<u64> = 32 << 30..128 << 30;

/// The level 0 files at which nothing is applied. The memtables may still add theirs.
const WAIT_L0_FILES: u64 = L0_STOP_FILES as u64 - 8;

/// The bytes that are applied between two looks at RocksDB, which take its mutex.
const STALL_CHECK_BYTES: u64 = 128 << 10;

/// Interval between the looks of a writer that waits.
const STALL_POLL_INTERVAL: Duration = Duration::from_millis(2);

impl Data {
    fn property(&self, name: &str) -> u64 {
        self.db.property_int_value(name).ok().flatten().unwrap_or(0)
    }

    /// A damaged store compacts nothing, and a simulation must not depend on the pace of RocksDB's threads.
    fn waiting_helps(&self) -> bool {
        self.gate.is_none()
            && !self.health.has_bad_state()
            && self.health.check().is_ok()
            && self.property("rocksdb.background-errors") == 0
    }

    /// See [`crate::Store::compaction_debt`].
    pub(crate) fn compaction_debt(&self) -> f64 {
        let share = |name, scale: Range<u64>| {
            self.property(name).saturating_sub(scale.start) as f64 / (scale.end - scale.start) as f64
        };
        let debt = share("rocksdb.num-files-at-level0", DEBT_L0_FILES)
            .max(share("rocksdb.estimate-pending-compaction-bytes", DEBT_BYTES));
        if debt > 0.0 && self.waiting_helps() { debt.min(1.0) } else { 0.0 }
    }

    /// Waits until a batch can be written without a stall.
    pub(super) async fn until_writable(&self) {
        if self.applied_bytes() < self.unchecked_bytes.load(Ordering::Relaxed) {
            return;
        }
        let is_full = || {
            self.property("rocksdb.num-immutable-mem-table") >= MEMTABLES as u64
                || self.property("rocksdb.num-files-at-level0") >= WAIT_L0_FILES
        };
        while is_full() && self.waiting_helps() {
            tokio::time::sleep(STALL_POLL_INTERVAL).await;
        }
        self.unchecked_bytes.store(self.applied_bytes() + STALL_CHECK_BYTES, Ordering::Relaxed);
    }
}
