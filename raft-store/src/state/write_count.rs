//! Counts the writes since the last search for replaced values, which tell when the next one is due.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

#[derive(Default)]
pub(super) struct WriteCount {
    /// Number of keys that were written since the last pass.
    pub(super) written: AtomicU64,
    pub(super) last_probe: Mutex<Option<Probe>>,
}

pub(super) struct Probe {
    /// The count of written keys at that time. Without a further write, the result still holds.
    pub(super) written: u64,
    pub(super) ended: Instant,
    pub(super) took: Duration,
}

impl WriteCount {
    pub(super) fn note_writes(&self, keys: usize) {
        self.written.fetch_add(keys as u64, Ordering::Relaxed);
    }
}
