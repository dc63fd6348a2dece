//! Keeps the threads of the runtime from waiting for the disk when they read a shard's state.
//!
//! A block that the kernel has cached costs less than a hop to another thread, and RocksDB cannot ask for
//! only such blocks. A thread therefore reads from files for as long as its waits for the disk cost less than
//! the hops that it has saved. Beyond that, it takes only what is in the store's memory for a while, and
//! leaves the rest to blocking threads. That while doubles with each further wait that no saved hops pay for.
//!
//! A few cold blocks among many cached ones thus cause no hops, and a cold disk takes about 1 % of a thread.
//!
//! No time passes during a read in a simulation, so its threads never change their way of reading.

use std::{cell::Cell, fs, time::Duration};

use tokio::time::Instant;

/// A read that takes less has not waited for a disk, or for none that is slower than a hop.
const SLOW_READ: Duration = Duration::from_micros(100);

/// The processor time of a hop to a blocking thread and back.
const HOP_COST: Duration = Duration::from_micros(20);

/// The most waiting that saved hops pay for, so that a disk which turns cold is noticed soon.
const MAX_CREDIT: Duration = Duration::from_millis(10);

/// The highest multiple of a wait for which a thread avoids files.
const MAX_AVOIDANCE_FACTOR: u32 = 128;

/// The longest that one wait makes a thread avoid files.
const MAX_AVOIDANCE: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, Default)]
struct Waits {
    avoids_until: Option<Instant>,
    /// The bytes that the thread had fetched from disks at its last slow read.
    fetched_bytes: u64,
    /// The cost of the hops that the thread has saved, less its waits.
    credit: Duration,
    /// The multiple of its last wait for which the thread has avoided files.
    factor: u32,
}

thread_local! {
    static WAITS: Cell<Waits> = Cell::default();
}

impl Waits {
    fn avoids_files(&self, now: Instant) -> bool {
        self.avoids_until.is_some_and(|until| now < until)
    }

    fn note_fast(self) -> Self {
        let credit = (self.credit + HOP_COST).min(MAX_CREDIT);
        Self { credit, factor: if credit == MAX_CREDIT { 0 } else { self.factor }, ..self }
    }

    /// Notes a slow read. It may have waited only for a processor, and then the thread has fetched nothing.
    fn note_slow(self, began: Instant, now: Instant, fetched_bytes: u64) -> Self {
        let wait = if fetched_bytes > self.fetched_bytes { now - began } else { return self };
        if let Some(credit) = self.credit.checked_sub(wait) {
            return Self { fetched_bytes, credit, factor: self.factor / 2, ..self };
        }
        let factor = (self.factor * 2).clamp(1, MAX_AVOIDANCE_FACTOR);
        let avoids_until = Some(now + (wait * factor).min(MAX_AVOIDANCE));
        Self { avoids_until, fetched_bytes, credit: Duration::ZERO, factor }
    }
}

/// Runs a read on this thread, and tells it whether it may use files.
pub(super) fn watch<T>(read: impl FnOnce(bool) -> T) -> T {
    let (waits, began) = (WAITS.get(), Instant::now());
    if waits.avoids_files(began) {
        return read(false);
    }
    let (result, now) = (read(true), Instant::now());
    if now - began < SLOW_READ {
        WAITS.set(waits.note_fast());
    } else if let Some(bytes) = fetched_bytes() {
        WAITS.set(waits.note_slow(began, now, bytes));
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

    const WAIT: Duration = Duration::from_micros(500);

    /// Runs reads, one each 50 µs, of which every `nth` goes to the disk. Returns the percentages of the time
    /// in which the thread has avoided files, and in which it has waited.
    fn shares(nth: u64) -> (u128, u128) {
        let (mut waits, began) = (Waits::default(), Instant::now());
        let (mut now, mut avoided, mut waited) = (began, Duration::ZERO, Duration::ZERO);
        for read in 1..=100_000 {
            let step = Duration::from_micros(50);
            if waits.avoids_files(now) {
                avoided += step;
            } else if read % nth == 0 {
                waits = waits.note_slow(now, now + WAIT, read);
                (now, waited) = (now + WAIT, waited + WAIT);
            } else {
                waits = waits.note_fast();
            }
            now += step;
        }
        let percent = |part: Duration| part.as_micros() * 100 / (now - began).as_micros();
        (percent(avoided), percent(waited))
    }

    #[test]
    fn a_few_cold_blocks_cause_no_hops_and_a_cold_disk_takes_little_of_a_thread() {
        assert_eq!(shares(200).0, 0);
        assert_eq!([shares(1).1, shares(5).1], [0, 0]);
    }

    #[test]
    fn only_a_wait_for_the_disk_makes_a_thread_avoid_files_and_only_for_a_while() {
        let began = Instant::now();
        let at = |ms| began + Duration::from_millis(ms);
        let waited = Waits::default().note_slow(at(0), at(2), 4_096);
        assert!(waited.avoids_files(at(3)) && !waited.avoids_files(at(4)));
        assert!(
            !waited.note_slow(at(300), at(350), 4_096).avoids_files(at(351)),
            "it waited for a processor"
        );
        assert!(!waited.note_slow(at(300), at(9_000), 8_192).avoids_files(at(19_000)));
    }
}
