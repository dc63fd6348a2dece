//! A node's clocks. Each node is created with a clock of its own: the system's, or in the simulation one
//! that is set wrong now and then.
//!
//! Neither the durability of acknowledged writes nor elections depend on clocks: they only timestamp writes
//! and expire cells. Entries are stamped not with the wall clock but with the time that the nodes agreed on
//! ([`agreement`]).

pub mod agreement;

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use parking_lot::Mutex;
use quoring_api::{command::Timestamp, ids::NodeId};
use quoring_core::coordinator::clock_skew;
use rustix::time::{ClockId, clock_gettime};

use self::agreement::{Agreement, ClockSample, MAX_ROUND_TRIP_MS, SlowSample, Voters};
use super::distance::Distance;

/// Stands for a missing stamp.
const NO_STAMP: i64 = i64::MIN;

/// The source of a node's clocks.
pub trait Source: Send + Sync + 'static {
    /// Returns the wall clock. It may be set, forwards or backwards, at any moment.
    fn wall(&self) -> Timestamp;

    /// Returns the milliseconds since an arbitrary moment. This clock is never set, and it keeps running
    /// while the machine is suspended.
    fn elapsed_ms(&self) -> u64;
}

#[cfg(target_os = "linux")]
const BOOT_CLOCK: ClockId = ClockId::Boottime;
/// On other systems this is the clock that keeps running during a suspend.
#[cfg(not(target_os = "linux"))]
const BOOT_CLOCK: ClockId = ClockId::Monotonic;

/// Returns the machine's wall clock, for `Date`, audit lines and spans. All else reads the node's [`Clock`].
pub fn machine_time() -> SystemTime {
    SystemTime::now()
}

/// The machine's clocks.
struct System;

impl Source for System {
    fn wall(&self) -> Timestamp {
        let since_epoch = machine_time().duration_since(UNIX_EPOCH).unwrap_or_default();
        Timestamp(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
    }

    fn elapsed_ms(&self) -> u64 {
        // `Instant` stands still while the machine is suspended.
        let now = clock_gettime(BOOT_CLOCK);
        let (seconds, nanos) = (now.tv_sec.unsigned_abs(), now.tv_nsec.unsigned_abs());
        seconds.saturating_mul(1_000).saturating_add(nanos / 1_000_000)
    }
}

/// Maximum difference between the two clocks' readings of an age for the age to be known, in milliseconds.
const MAX_CLOCK_DRIFT_MS: u64 = 1_000;

/// A moment by both clocks of a node, to compute its age later. The standard library's monotonic clock does
/// not serve: on Linux it stands still while the machine is suspended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment {
    elapsed_ms: u64,
    wall_ms: u64,
}

impl Moment {
    /// Returns the moment `ms` milliseconds earlier; `None` if that is before the start of either clock.
    pub fn before(self, ms: u64) -> Option<Self> {
        let (elapsed_ms, wall_ms) = (self.elapsed_ms.checked_sub(ms)?, self.wall_ms.checked_sub(ms)?);
        Some(Self { elapsed_ms, wall_ms })
    }
}

/// The clock of a node.
pub struct Clock {
    source: Arc<dyn Source>,
    agreement: Mutex<Agreement>,
    /// A copy of the stamp of `agreement`, readable without its lock.
    stamp: AtomicI64,
    problem: Mutex<Option<String>>,
    distance: Distance,
}

impl Clock {
    /// Returns a clock that reads the machine's clocks.
    pub fn system() -> Arc<Self> {
        Self::of(Arc::new(System))
    }

    /// Returns a clock that reads another source.
    pub fn of(source: Arc<dyn Source>) -> Arc<Self> {
        let (agreement, stamp, problem) = (Mutex::default(), AtomicI64::new(NO_STAMP), Mutex::default());
        Arc::new(Self { source, agreement, stamp, problem, distance: Distance::default() })
    }

    /// Returns the node's wall clock, right or wrong.
    pub fn wall(&self) -> Timestamp {
        self.source.wall()
    }

    /// See [`Source::elapsed_ms`].
    pub fn elapsed_ms(&self) -> u64 {
        self.source.elapsed_ms()
    }

    /// Returns the current moment by both clocks.
    pub fn moment(&self) -> Moment {
        Moment { elapsed_ms: self.elapsed_ms(), wall_ms: self.wall().0 }
    }

    /// Returns an upper bound of the time since a moment, in milliseconds. `None` if the clocks disagree:
    /// one of them was set, or stood still, as in a paused virtual machine.
    pub fn age_ms(&self, moment: Moment) -> Option<u64> {
        let now = self.moment();
        let elapsed_ms = now.elapsed_ms.checked_sub(moment.elapsed_ms)?;
        let wall_ms = now.wall_ms.saturating_sub(moment.wall_ms);
        // Both moments were rounded down.
        (elapsed_ms.abs_diff(wall_ms) <= MAX_CLOCK_DRIFT_MS).then(|| elapsed_ms.max(wall_ms) + 1)
    }

    /// Returns the time that this node agreed on with other nodes; `None` before the first agreement.
    pub fn stamp(&self) -> Option<Timestamp> {
        let stamp = self.stamp.load(Ordering::Relaxed);
        (stamp != NO_STAMP).then(|| Timestamp(self.elapsed_ms().saturating_add_signed(stamp)))
    }

    /// Returns the agreed time, or the wall clock before the first agreement. Not for expiring cells.
    pub fn now(&self) -> Timestamp {
        self.stamp().unwrap_or_else(|| self.wall())
    }

    /// Records the clocks that another node reported in reply to a request sent at `sent_ms` of the elapsed
    /// time. The node read them at an unknown moment since then; assuming the midpoint is wrong by at most
    /// half of the round trip.
    pub fn record_sample(&self, node: NodeId, sent_ms: u64, wall: Timestamp, stamp: Option<Timestamp>) {
        let at_ms = self.elapsed_ms();
        let round_trip_ms = at_ms.saturating_sub(sent_ms);
        self.distance.record(node, at_ms, round_trip_ms);
        if round_trip_ms <= MAX_ROUND_TRIP_MS {
            let offset = |at: Timestamp| offset(at, sent_ms + round_trip_ms / 2);
            let told = ClockSample { at_ms, wall: offset(wall), stamp: stamp.map(offset) };
            self.agreement.lock().record_sample(node, told);
        }
    }

    /// Records another node's time from a reply of any delay, only to confirm this node's stamp.
    pub(crate) fn record_slow_sample(&self, node: NodeId, sent_ms: u64, time: Timestamp) {
        let round_trip_ms = self.elapsed_ms().saturating_sub(sent_ms);
        let time = offset(time, sent_ms + round_trip_ms / 2);
        self.agreement.lock().record_slow_sample(node, SlowSample { sent_ms, round_trip_ms, time });
    }

    /// Returns the time that a limit allows for each round trip between nodes; see [`Distance`].
    pub(crate) fn distance(&self) -> Duration {
        self.distance.get()
    }

    /// Returns how far this node's wall clock is ahead of another node's, in milliseconds. The other clock
    /// read `theirs` in reply to a request sent at `sent_ms` of the elapsed time. `None` if the round trip
    /// was too long to tell.
    pub fn ahead_of(&self, theirs: Timestamp, sent_ms: u64) -> Option<i64> {
        let now_ms = self.elapsed_ms();
        let round_trip_ms = now_ms.saturating_sub(sent_ms);
        let theirs = offset(theirs, sent_ms + round_trip_ms / 2);
        (round_trip_ms <= MAX_ROUND_TRIP_MS).then(|| offset(self.wall(), now_ms).saturating_sub(theirs))
    }

    /// Updates the agreed time from the samples, and must be called about once a second. Returns whether
    /// this node's own wall clock is wrong.
    pub fn tick(&self, me: Option<NodeId>, groups: &[Voters]) -> bool {
        let now_ms = self.elapsed_ms();
        self.distance.tick(now_ms);
        let wall = offset(self.wall(), now_ms);
        let (result, stamp) = {
            let mut agreement = self.agreement.lock();
            (agreement.tick(now_ms, wall, me, groups), agreement.stamp())
        };
        self.stamp.store(stamp.unwrap_or(NO_STAMP), Ordering::Relaxed);
        if let Some(by_ms) = result.stepped {
            tracing::warn!(by_ms, "adopt the time of most clocks");
        }
        let problem = match result.skew {
            Some(off) => Some(clock_skew::message(off)),
            None if result.no_majority => Some(
                "the clocks of the nodes differ, and no majority agrees: set them correctly; no writes are \
                 accepted until then"
                    .to_owned(),
            ),
            None => None,
        };
        let mut known = self.problem.lock();
        if known.is_none() != problem.is_none() {
            tracing::warn!(problem = problem.as_deref().unwrap_or("none"), "compare the clocks");
        }
        *known = problem;
        result.skew.is_some()
    }

    /// Returns whether this node may timestamp entries of a group with these voters.
    pub fn is_confirmed(&self, voters: &Voters) -> bool {
        self.agreement.lock().confirms(self.elapsed_ms(), voters)
    }

    /// Returns what is wrong with this node's clock, or with the clocks of all nodes.
    pub fn problem(&self) -> Option<String> {
        self.problem.lock().clone()
    }
}

/// Converts a time into an offset from the elapsed time.
fn offset(at: Timestamp, elapsed_ms: u64) -> i64 {
    let ms = i128::from(at.0) - i128::from(elapsed_ms);
    i64::try_from(ms).unwrap_or(if ms < 0 { i64::MIN + 1 } else { i64::MAX })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;

    use super::*;

    /// Wall and elapsed time.
    #[derive(Default)]
    struct ManualClock(AtomicU64, AtomicU64);

    impl Source for ManualClock {
        fn wall(&self) -> Timestamp {
            Timestamp(self.0.load(Ordering::Relaxed))
        }

        fn elapsed_ms(&self) -> u64 {
            self.1.load(Ordering::Relaxed)
        }
    }

    #[test]
    fn age_requires_clocks_that_agree() {
        let manual = Arc::new(ManualClock(AtomicU64::new(1_000_000), AtomicU64::new(5_000)));
        let clock = Clock::of(manual.clone());
        let moment = clock.moment();
        let after = |wall_ms: u64, elapsed_ms: u64| {
            manual.0.store(1_000_000 + wall_ms, Ordering::Relaxed);
            manual.1.store(5_000 + elapsed_ms, Ordering::Relaxed);
            clock.age_ms(moment)
        };
        assert_eq!(after(0, 0), Some(1));
        assert_eq!(after(10_000, 10_000), Some(10_001), "a suspend counts");
        assert_eq!(after(10_300, 10_000), Some(10_301), "the longer one");
        assert_eq!(after(9_700, 10_000), Some(10_001));
        assert_eq!(after(10_000, 0), None, "this machine stood still");
        assert_eq!(after(0, 10_000), None, "the wall clock was set");
        assert_eq!(moment.before(400).unwrap(), Moment { elapsed_ms: 4_600, wall_ms: 999_600 });
        assert_eq!(moment.before(5_001), None);
    }
}
