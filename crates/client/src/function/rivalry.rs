//! Decides when a function runs. Rivals in this client take turns, and a backoff separates those in others.

use std::time::Duration;

use tokio::time::Instant;

use crate::turns::{Lines, Subject, Turn};

/// A shorter run counts as this long.
const SHORTEST_RUN: Duration = Duration::from_millis(4);

/// The backoff doubles this often, from the length of a run, up to [`LONGEST_BACKOFF`].
const BACKOFF_DOUBLINGS: u32 = 5;
const LONGEST_BACKOFF: Duration = Duration::from_millis(500);

/// Within this time, the backoff shrinks to two runs, so the calls that have lost for longest try most often.
const AGING_TIME: Duration = Duration::from_secs(4);

/// A turn lasts this long, and three runs more.
const SHORTEST_TURN: Duration = Duration::from_millis(100);

pub(super) struct Rivalry<'a> {
    pub(super) turn: Turn<'a>,
    pub(super) conflicts: u32,
    /// When the present run began.
    pub(super) began: Instant,
    fastest: Duration,
    losses: u32,
    losing_since: Option<Instant>,
    has_yielded: bool,
}

impl<'a> Rivalry<'a> {
    pub(super) fn new(lines: &'a Lines) -> Self {
        let (turn, began, fastest) = (Turn::new(lines), Instant::now(), Duration::MAX);
        Self { turn, conflicts: 0, began, fastest, losses: 0, losing_since: None, has_yielded: false }
    }

    /// Returns false for a first run that would spoil a rival's turn, or fail after that rival's commit.
    pub(super) fn may_commit(&mut self, contested: &[Subject]) -> bool {
        // The commit is not timed yet, and takes about twice as long as a read.
        self.has_yielded = self.conflicts == 0
            && !self.turn.ask(contested.to_vec(), SHORTEST_TURN + 6 * self.began.elapsed());
        !self.has_yielded
    }

    /// Asks for the turn of the next run, and returns the pause with which that turn begins.
    pub(super) fn note_conflict(
        &mut self,
        failed: Option<Subject>,
        mut contested: Vec<Subject>,
        has_writes: bool,
    ) -> Duration {
        self.conflicts += 1;
        if self.conflicts == 1 && (self.has_yielded || !has_writes) {
            return Duration::ZERO;
        }
        let run = self.fastest.min(self.began.elapsed()).max(SHORTEST_RUN);
        (self.fastest, self.losses) = (run, self.losses + 1);
        let age = self.losing_since.get_or_insert_with(Instant::now).elapsed();
        let youth = AGING_TIME.saturating_sub(age).div_duration_f64(AGING_TIME);
        let longest = LONGEST_BACKOFF.min(run * (1 << self.losses.min(BACKOFF_DOUBLINGS))).mul_f64(youth);
        let pause = longest.max(2 * run).mul_f64(rand::random());
        // One change of a key that many functions only read does not make them rivals.
        contested.extend(failed.filter(|_| self.conflicts > 1));
        // A call that has to wait has lost to a rival in this client.
        if self.turn.ask(contested, pause + SHORTEST_TURN + 3 * run) { pause } else { Duration::ZERO }
    }
}
