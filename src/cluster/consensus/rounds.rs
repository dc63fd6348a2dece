//! Tells whether the rounds to other nodes are mostly waiting, and how closely they may then follow each
//! other. There are no clocks or tasks here: callers pass the time.
//!
//! The shortest recent round, the *floor*, is what the network and the disks take. The rest of a round is
//! spent in queues, mostly for a processor. If the floor is much of a round, the next round follows the last
//! one after a share of the time in queues. A request thus goes at once while the processors have room, and
//! more requests share a round as the queues grow. For example, a floor of 20 ms and rounds of 22 ms give a
//! round each millisecond.

use std::time::Duration;

use tokio::time::Instant;

/// Maximum number of rounds in flight: the entries of a group, or the leadership checks at a voter. A session
/// has room for as many appends.
pub(super) const MAX_ROUNDS_IN_FLIGHT: usize = 32;

/// A shorter floor is the processor time of a round.
const LEAST_WAITING: Duration = Duration::from_micros(1_500);

/// The floor is the shortest round of this period and the one before it.
const FLOOR_PERIOD: Duration = Duration::from_secs(30);

/// A round is mostly processor time if it is longer than this many floors.
const BUSY_FLOORS: u32 = 4;

/// The gap between two rounds, as a percentage of the time in queues. A quarter loses a tenth with slow
/// syncs, and the whole time gains nothing.
const GAP_PERCENT: u32 = 50;

/// The shortest gap between two rounds.
const MIN_GAP: Duration = Duration::from_micros(200);

/// The lengths of the recent rounds.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    /// The shortest rounds of the last period and of the present one.
    shortest: [Duration; 2],
    /// When the present period ends.
    until: Option<Instant>,
    average: Duration,
}

impl Rounds {
    /// Records a round that has just ended.
    pub(super) fn note(&mut self, now: Instant, round: Duration) {
        self.note_floor(now, round);
        self.average = (self.average * 7 + round) / 8;
    }

    pub(super) fn note_floor(&mut self, now: Instant, round: Duration) {
        self.shortest = match self.until {
            Some(until) if now < until => [self.shortest[0], self.shortest[1].min(round)],
            Some(_) => [self.shortest[1], round],
            None => [round; 2],
        };
        self.until = self.until.filter(|until| now < *until).or(Some(now + FLOOR_PERIOD));
    }

    fn floor(&self) -> Duration {
        self.shortest[0].min(self.shortest[1])
    }

    /// Returns the moving average of the rounds.
    pub(super) fn average(&self) -> Duration {
        self.average
    }

    /// Returns the least time between the beginnings of two rounds; `None` if a round is mostly processor
    /// time.
    pub(super) fn gap(&self) -> Option<Duration> {
        let floor = self.floor();
        let gap = (self.average.saturating_sub(floor) * GAP_PERCENT / 100).max(MIN_GAP);
        (floor >= LEAST_WAITING && floor * BUSY_FLOORS >= self.average)
            .then(|| gap.max(self.average / MAX_ROUNDS_IN_FLIGHT as u32))
    }

    /// Returns whether no round has ended for a whole period.
    pub(super) fn is_outdated(&self, now: Instant) -> bool {
        self.until.is_none_or(|until| now >= until + FLOOR_PERIOD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn the_floor_follows_a_network_that_has_become_slower() {
        let mut rounds = Rounds::default();
        let start = Instant::now();
        rounds.note(start, MS);
        let floors = [1, 2].map(|periods| {
            rounds.note(start + periods * FLOOR_PERIOD, 20 * MS);
            rounds.floor()
        });
        assert_eq!(floors, [MS, 20 * MS]);
    }
}
