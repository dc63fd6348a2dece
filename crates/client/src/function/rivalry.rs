//! Decides when a function runs. Rivals in this client take turns, and a backoff separates those in others.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::{
    listing::RangeJson,
    turns::{Lines, Subject, Turn},
};

/// A shorter run counts as this long.
const SHORTEST_RUN: Duration = Duration::from_millis(4);

/// The backoff begins with two runs, and grows fourfold, because each lost run also slows the winner.
const MAX_BACKOFF_RUNS: u32 = 64;
const LONGEST_BACKOFF: Duration = Duration::from_millis(500);

/// Within this time, the backoff shrinks to one run, so the calls that have lost for longest try most often.
const AGING_TIME: Duration = Duration::from_secs(4);

/// A turn lasts this long, and three runs more.
const SHORTEST_TURN: Duration = Duration::from_millis(100);

/// A call that has been losing for longer pauses outside its line, and joins it at the end.
const LOSING_TIME: Duration = Duration::from_millis(500);

pub(super) struct Rivalry<'a> {
    pub(super) turn: Turn<'a>,
    pub(super) conflicts: u32,
    /// When the present run began.
    pub(super) began: Instant,
    pub(super) deadline: Instant,
    lines: &'a Lines,
    fastest: Duration,
    losses: u32,
    losing_since: Option<Instant>,
    has_yielded: bool,
}

impl<'a> Rivalry<'a> {
    pub(super) fn new(lines: &'a Lines, deadline: Instant) -> Self {
        let (turn, began, fastest) = (Turn::new(lines), Instant::now(), Duration::MAX);
        Self {
            turn,
            conflicts: 0,
            began,
            deadline,
            lines,
            fastest,
            losses: 0,
            losing_since: None,
            has_yielded: false,
        }
    }

    /// Returns false for a first run that would spoil a rival's turn, or fail after that rival's commit.
    pub(super) async fn may_commit(&mut self, contested: &[Subject]) -> bool {
        let took = self.began.elapsed();
        // The commit is not timed yet, and takes about twice as long as a read.
        if self.conflicts == 0 && !self.turn.ask(contested.to_vec(), SHORTEST_TURN + 6 * took) {
            self.has_yielded = true;
            return false;
        }
        // A winner reads again before any other client does, so without this gap it would win every race.
        if self.losses == 0 && took > 2 * SHORTEST_RUN && self.lines.has_lost(contested, AGING_TIME) {
            self.pause(took.mul_f64(rand::random()) / 2).await;
        }
        true
    }

    /// Waits for the next run, and returns whether there is time for it.
    pub(super) async fn after_conflict(
        &mut self,
        failed: Option<Subject>,
        contested: Vec<Subject>,
        has_writes: bool,
    ) -> bool {
        self.conflicts += 1;
        let mut pause = Duration::ZERO;
        if self.conflicts > 1 || (has_writes && !self.has_yielded) {
            let age = self.losing_since.get_or_insert_with(Instant::now).elapsed();
            pause = self.back_off(age);
            let mut subjects = contested.clone();
            subjects.extend(contested.iter().filter_map(without_bounds));
            self.lines.note_loss(contested);
            if age > LOSING_TIME {
                self.turn.step_back();
                if !self.pause(std::mem::take(&mut pause)).await {
                    return false;
                }
            }
            // Functions that only read a key are no rivals. They join only the line of its writers.
            subjects.extend(failed.filter(|subject| self.conflicts > 1 && self.lines.has(subject)));
            if !self.turn.ask(subjects, pause + SHORTEST_TURN + 3 * self.fastest) {
                pause = Duration::ZERO;
            }
        }
        self.turn.wait(&mut self.deadline).await;
        self.pause(pause).await
    }

    fn back_off(&mut self, age: Duration) -> Duration {
        let run = self.fastest.min(self.began.elapsed()).max(SHORTEST_RUN);
        (self.fastest, self.losses) = (run, self.losses + 1);
        let youth = AGING_TIME.saturating_sub(age).div_duration_f64(AGING_TIME);
        let longest = LONGEST_BACKOFF.min(run * MAX_BACKOFF_RUNS.min(4_u32.saturating_pow(self.losses) / 2));
        // A call may pause in its turn, so one slow run must not hold its line up for as long again.
        (run.min(LONGEST_BACKOFF) + longest.mul_f64(youth)).mul_f64(rand::random())
    }

    async fn pause(&self, length: Duration) -> bool {
        let has_time = Instant::now() + length < self.deadline;
        if has_time && !length.is_zero() {
            sleep(length).await;
        }
        has_time
    }
}

/// Ranges with other bounds may overlap a range.
fn without_bounds(subject: &Subject) -> Option<Subject> {
    let Subject::Range(range) = subject else { return None };
    Some(Subject::Range(RangeJson { from: None, to: None, ..range.clone() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_run_has_a_short_backoff() {
        let lines = Lines::default();
        let mut rivalry = Rivalry::new(&lines, Instant::now());
        tokio::time::advance(1000 * LONGEST_BACKOFF).await;
        assert!((0..40).all(|_| rivalry.back_off(Duration::ZERO) <= 2 * LONGEST_BACKOFF));
    }
}
