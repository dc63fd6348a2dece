//! Keeps the threads of the runtime from waiting for the disk when they read a shard's state.
//!
//! A block that the kernel has cached costs less than a hop to another thread, and RocksDB cannot ask for
//! only such blocks. A thread therefore reads from files until a read has gone to the disk. For a multiple of
//! that read's time it then takes only what is in the store's memory, and leaves the rest to blocking
//! threads.
//!
//! No time passes during a read in a simulation, so its threads never change their way of reading.

use std::{cell::Cell, fs, time::Duration};

use tokio::time::Instant;

/// A read that takes less has not waited for a disk, or for none that is slower than a hop.
const SLOW_READ: Duration = Duration::from_micros(100);

/// A thread avoids files for this multiple of a wait, so its waits take about 1 % of its time.
const AVOIDANCE: u32 = 100;

/// The longest that one wait makes a thread avoid files.
const MAX_AVOIDANCE: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, Default)]
struct Waits {
    avoids_until: Option<Instant>,
    /// The bytes that the thread had fetched from disks at its last slow read.
    fetched_bytes: u64,
}

thread_local! {
    static WAITS: Cell<Waits> = Cell::default();
}

impl Waits {
    fn avoids_files(&self, now: Instant) -> bool {
        self.avoids_until.is_some_and(|until| now < until)
    }

    /// Notes a slow read. It may have waited only for a processor, and then the thread has fetched nothing.
    fn note(self, began: Instant, now: Instant, fetched_bytes: u64) -> Self {
        let until = now + ((now - began) * AVOIDANCE).min(MAX_AVOIDANCE);
        Self { avoids_until: (fetched_bytes > self.fetched_bytes).then_some(until), fetched_bytes }
    }
}

/// Runs a read on this thread, and tells it whether it may use files.
pub(super) fn watch<T>(read: impl FnOnce(bool) -> T) -> T {
    let (waits, began) = (WAITS.get(), Instant::now());
    if waits.avoids_files(began) {
        return read(false);
    }
    let (result, now) = (read(true), Instant::now());
    if now - began >= SLOW_READ
        && let Some(bytes) = fetched_bytes()
    {
        WAITS.set(waits.note(began, now, bytes));
    }
    result
}

/// Returns the bytes that this thread has fetched from disks; `None` on a system that does not say.
fn fetched_bytes() -> Option<u64> {
    let counters = fs::read_to_string("/proc/thread-self/io").ok()?;
    counters.lines().find_map(|line| line.strip_prefix("read_bytes: "))?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_wait_for_the_disk_makes_a_thread_avoid_files_and_only_for_a_while() {
        let began = Instant::now();
        let at = |ms| began + Duration::from_millis(ms);
        let waited = Waits::default().note(at(0), at(2), 4_096);
        assert!(waited.avoids_files(at(201)) && !waited.avoids_files(at(202)));
        assert!(!waited.note(at(300), at(350), 4_096).avoids_files(at(351)), "it waited for a processor");
        assert!(!waited.note(at(300), at(9_000), 8_192).avoids_files(at(19_000)));
    }
}
