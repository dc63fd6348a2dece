//! Slows a backup down, so that requests keep most of the CPUs.
//!
//! The CPU time is estimated from the cells and bytes. It cannot be measured, because the work is
//! spread over threads and nodes, and the elapsed time would include waiting for the destination.

use std::{mem, num::NonZeroU64, thread::available_parallelism, time::Duration};

use quoring_core::coordinator::backups::Job;
use tokio::time::{Instant, sleep, sleep_until};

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
#[derive(Clone, Copy, Default)]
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
            sleep(Duration::from_secs_f64(mem::take(&mut self.owed))).await;
        }
    }
}

/// Makes all pauses of a job while it writes its backup.
#[derive(Clone, Copy)]
pub(crate) struct Pacer {
    bytes_per_second: Option<NonZeroU64>,
    /// Only routine work gives way to requests. An operator waits for a full backup.
    routine: Option<Pace>,
}

impl Pacer {
    pub(crate) fn of(job: &Job) -> Self {
        let is_routine = job.is_scheduled() || job.incremental_of.is_some();
        Self { bytes_per_second: job.bytes_per_second, routine: is_routine.then(Pace::by_cpus) }
    }

    pub(crate) async fn after_comparing(&self, began: Instant) {
        sleep(self.routine.map_or(Duration::ZERO, |_| began.elapsed())).await;
    }

    pub(crate) async fn after_page(&mut self, began: Instant, read: Work, written: Work) {
        if let Some(rate) = self.bytes_per_second {
            sleep_until(began + Duration::from_micros(read.bytes * 1_000_000 / rate)).await;
        } else if let Some(pace) = &mut self.routine {
            // The worker and this node have each passed over the page.
            pace.after(Work { cells: 2 * read.cells, bytes: 2 * read.bytes }).await;
            pace.after(written).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn a_rate_counts_the_time_of_the_work_and_only_routine_work_rests() {
        let slow = Some(Pace::by_rate(NonZeroU64::MIN));
        for (bytes_per_second, routine, page_seconds, comparison_seconds) in
            [(0, None, 1, 1), (2, None, 3, 1), (2, slow, 3, 2), (0, slow, 1 + 2 * 6 + 4, 2)]
        {
            let mut pacer = Pacer { bytes_per_second: NonZeroU64::new(bytes_per_second), routine };
            let began = Instant::now();
            sleep(SECOND).await;
            pacer.after_page(began, Work { cells: 1, bytes: 6 }, Work { cells: 1, bytes: 4 }).await;
            assert_eq!(began.elapsed(), page_seconds * SECOND);
            let began = Instant::now();
            sleep(SECOND).await;
            pacer.after_comparing(began).await;
            assert_eq!(began.elapsed(), comparison_seconds * SECOND);
        }
    }
}
