//! The clock of a simulated node. It starts slightly off, runs too fast or too slow, and is set wrong when a
//! test says so. All of that is drawn from the seed; the real time is never read.

use std::sync::{
    Arc,
    atomic::{AtomicI64, AtomicU64, Ordering},
};

use quoring::runtime::clock::Source;
use quoring_api::command::Timestamp;
use rand::RngExt;

use super::{net::NodeIndex, rng};

/// Wall-clock time of a correct clock at the start of the simulation, ms since the Unix epoch: in 2027.
pub(crate) const ORIGIN_MS: u64 = 1_800_000_000_000;

/// Maximum initial offset of a clock, ms.
const OFFSET_MS: i64 = 200;

/// Maximum drift of a clock, parts per million: far more than that of a quartz.
const DRIFT_PPM: i64 = 500;

#[derive(Debug)]
pub(crate) struct Clock {
    /// Simulated time, ms.
    now: AtomicU64,
    offset_ms: AtomicI64,
    usual_offset_ms: i64,
    drift_ppm: AtomicI64,
    /// Total time for which the clock was frozen, ms.
    frozen_ms: AtomicU64,
}

impl Clock {
    pub(crate) fn new(seed: u64, place: NodeIndex) -> Arc<Self> {
        let mut rng = rng(seed, "clock", place as u64);
        let usual_offset_ms = rng.random_range(-OFFSET_MS..=OFFSET_MS);
        Arc::new(Self {
            now: AtomicU64::new(0),
            offset_ms: AtomicI64::new(usual_offset_ms),
            usual_offset_ms,
            drift_ppm: AtomicI64::new(rng.random_range(-DRIFT_PPM..=DRIFT_PPM)),
            frozen_ms: AtomicU64::new(0),
        })
    }

    /// Advances the clock to `now`.
    pub(crate) fn advance_to(&self, now: u64) {
        self.now.store(now, Ordering::Relaxed);
    }

    /// Steps the wall clock forwards or, below 0, backwards. The monotonic clock is unaffected.
    pub(crate) fn step(&self, ms: i64) {
        self.offset_ms.fetch_add(ms, Ordering::Relaxed);
    }

    /// Sets the wall clock right.
    pub(crate) fn correct(&self) {
        let frozen_ms = self.frozen_ms.load(Ordering::Relaxed).cast_signed();
        self.offset_ms.store(self.usual_offset_ms + frozen_ms, Ordering::Relaxed);
    }

    /// Freezes the machine for `ms`, and all of its clocks with it.
    pub(crate) fn freeze(&self, ms: u64) {
        self.frozen_ms.fetch_add(ms, Ordering::Relaxed);
    }
}

impl Source for Clock {
    fn wall(&self) -> Timestamp {
        let offset = self.offset_ms.load(Ordering::Relaxed);
        Timestamp((ORIGIN_MS + self.elapsed_ms()).saturating_add_signed(offset))
    }

    fn elapsed_ms(&self) -> u64 {
        let now = self.now.load(Ordering::Relaxed).saturating_sub(self.frozen_ms.load(Ordering::Relaxed));
        let drift = now.cast_signed() * self.drift_ppm.load(Ordering::Relaxed) / 1_000_000;
        now.saturating_add_signed(drift)
    }
}

#[test]
fn a_step_sets_the_wall_clock_only() {
    let clock = Clock::new(1, 0);
    clock.advance_to(1_000_000);
    let (wall, elapsed) = (clock.wall(), clock.elapsed_ms());
    assert!(elapsed.abs_diff(1_000_000) <= 500 && wall.0.abs_diff(ORIGIN_MS + elapsed) <= 200);
    clock.step(-5_000);
    assert_eq!((clock.wall(), clock.elapsed_ms()), (Timestamp(wall.0 - 5_000), elapsed));
    clock.advance_to(1_003_000);
    clock.freeze(3_000);
    assert_eq!((clock.wall(), clock.elapsed_ms()), (Timestamp(wall.0 - 5_000), elapsed));
    clock.correct();
    assert_eq!((clock.wall(), clock.elapsed_ms()), (Timestamp(wall.0 + 3_000), elapsed));
}
