//! Slows a backup down, so that requests keep most of the CPUs.
//!
//! The CPU time is estimated from the cells and bytes. It cannot be measured, because the work is
//! spread over threads and nodes, and the elapsed time would include waiting for the destination.

use std::{mem, num::NonZeroU64, thread::available_parallelism, time::Duration};

/// The CPU time for one pass over a cell, and over each of its bytes, in seconds.
const CELL_SECONDS: f64 = 1e-6;
const BYTE_SECONDS: f64 = 3e-9;

/// A backup may keep one of this many CPUs busy.
const CPUS_PER_BACKUP: f64 = 16.0;

/// The shortest pause. Timers are too coarse for shorter ones.
const MIN_PACE_PAUSE: Duration = Duration::from_millis(10);

/// The data that was passed over.
#[derive(Clone, Copy, Default)]
pub(crate) struct Work {
    pub(crate) cells: u64,
    pub(crate) bytes: u64,
}

/// The pauses that work earns, in seconds. The default never pauses.
#[derive(Default)]
pub(crate) struct Pace {
    per_cell: f64,
    per_byte: f64,
    owed: f64,
}

impl Pace {
    pub(crate) fn by_cpus() -> Self {
        let cpus = available_parallelism().map_or(1, usize::from);
        let idle = (CPUS_PER_BACKUP / cpus as f64 - 1.0).max(0.0);
        Self { per_cell: idle * CELL_SECONDS, per_byte: idle * BYTE_SECONDS, owed: 0.0 }
    }

    pub(crate) fn by_rate(bytes_per_second: NonZeroU64) -> Self {
        Self { per_byte: 1.0 / bytes_per_second.get() as f64, ..Self::default() }
    }

    pub(crate) async fn after(&mut self, work: Work) {
        self.owed += work.cells as f64 * self.per_cell + work.bytes as f64 * self.per_byte;
        if self.owed >= MIN_PACE_PAUSE.as_secs_f64() {
            tokio::time::sleep(Duration::from_secs_f64(mem::take(&mut self.owed))).await;
        }
    }
}
