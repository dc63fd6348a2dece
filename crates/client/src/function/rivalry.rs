//! Decides when a function runs. Rivals in this client take turns, and a backoff separates those in others.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};

use super::{reads::Reads, writes::Writes};
use crate::{
    calls::Call,
    listing::RangeJson,
    turns::{Lines, Subject, Subjects, Turn},
};

const MIN_RUN_SECONDS: Duration = Duration::from_millis(4);
const MAX_BACKOFF_SECONDS: Duration = Duration::from_millis(500);

/// Within this time, the backoff shrinks to one run, so the calls that have lost for longest try most often.
const AGING_SECONDS: Duration = Duration::from_secs(4);

pub(super) struct Rivalry<'a> {
    pub(super) turn: Turn<'a>,
    pub(super) conflicts: u32,
    lines: &'a Lines,
    call: &'a Call,
    /// When the present run began, by the call's clock and by the true one.
    began: (Duration, Instant),
    lost_run_at: Option<Instant>,
    losing_since: Option<Instant>,
    backoff: Duration,
    has_turn: bool,
    has_yielded: bool,
    written: Subjects,
}

impl<'a> Rivalry<'a> {
    pub(super) fn new(lines: &'a Lines, call: &'a Arc<Call>) -> Self {
        Self {
            turn: Turn::new(lines, Arc::clone(call)),
            conflicts: 0,
            lines,
            call,
            began: (Duration::ZERO, call.age),
            lost_run_at: None,
            losing_since: None,
            backoff: Duration::ZERO,
            has_turn: false,
            has_yielded: false,
            written: Subjects::new(),
        }
    }

    pub(super) fn begin_run(&mut self) {
        self.began = (self.call.spent(), Instant::now());
        (self.has_turn, self.has_yielded) = (self.call.state().has_turn, false);
    }

    /// Returns whether the cluster has been late since the call's last lost run began.
    pub(super) fn has_met_outage(&self) -> bool {
        self.call.last_overdue().max(self.turn.last_overdue_of_rivals()) > self.lost_run_at
    }

    fn took(&self) -> Duration {
        self.call.spent().saturating_sub(self.began.0)
    }

    /// Returns false for a first run that would spoil a rival's turn, or fail after that rival's commit.
    pub(super) async fn before_commit(&mut self, reads: &Reads, writes: &Writes) -> bool {
        let contested = if self.backoff.is_zero() { reads.changed_by(writes) } else { Subjects::new() };
        if contested.is_empty() {
            return true;
        }
        let took = self.took();
        if self.conflicts == 0 {
            // The commit is not timed yet.
            self.call.state().run = MIN_RUN_SECONDS.max(2 * took);
            if !self.turn.ask(&contested, &contested) {
                self.has_yielded = true;
                return false;
            }
        }
        // A winner reads again before any other client does, so without this gap it would win every race.
        let is_recent =
            |(at, lost): &(Instant, Subjects)| at.elapsed() < AGING_SECONDS && !lost.is_disjoint(&contested);
        if took > 2 * MIN_RUN_SECONDS && self.lines.last_loss().as_ref().is_some_and(is_recent) {
            self.pause(took.min(self.call.left()).mul_f64(rand::random()) / 2).await;
        }
        true
    }

    /// Waits for the next run, and returns whether there is time for it.
    pub(super) async fn after_conflict(&mut self, reads: Reads, writes: Writes) -> bool {
        (self.conflicts, self.lost_run_at) = (self.conflicts + 1, Some(self.began.1));
        if self.has_yielded {
            drop((reads, writes));
            return self.turn.wait().await;
        }
        let run = self.took().max(MIN_RUN_SECONDS);
        self.call.state().run = run;
        // The second run of a function that only reads fetches everything at one instant.
        if self.conflicts == 1 && writes.is_empty() {
            return true;
        }
        let (read, written) = self.claims(reads, writes);
        let losing_for = self.losing_since.get_or_insert_with(Instant::now).elapsed();
        let pause = self.back_off(run, losing_for);
        // At first the whole line backs off, because its calls would lose to the same outsider.
        if losing_for < MAX_BACKOFF_SECONDS {
            if self.turn.ask(&read, &written) {
                self.turn.prolong(pause);
                return self.pause(pause).await;
            }
        } else {
            if self.has_turn {
                self.turn.note_loss();
            }
            self.turn.leave();
            if !self.pause(pause).await {
                return false;
            }
            self.turn.ask(&read, &written);
        }
        self.turn.wait().await
    }

    /// Notes a lost run, and returns what the next one is expected to read and to write.
    fn claims(&mut self, reads: Reads, writes: Writes) -> (Subjects, Subjects) {
        let contested = reads.changed_by(&writes);
        *self.lines.last_loss() = Some((Instant::now(), contested.clone()));
        // A run that has met a contradiction may have ended before its writes.
        if !writes.is_empty() {
            self.written = writes.subjects().chain(contested.iter().map(without_bounds)).collect();
        }
        // First runs claim their ranges with the bounds.
        let read = reads.subjects().flat_map(|subject| [without_bounds(&subject), subject]);
        (read.collect(), &self.written | &contested)
    }

    /// The bound begins with two runs, and grows fourfold, because each lost run also slows the winner.
    fn back_off(&mut self, run: Duration, losing_for: Duration) -> Duration {
        self.backoff = Ord::max(2 * run, 4 * self.backoff).min(MAX_BACKOFF_SECONDS);
        let youth = AGING_SECONDS.saturating_sub(losing_for).div_duration_f64(AGING_SECONDS);
        (run.min(MAX_BACKOFF_SECONDS) + self.backoff.mul_f64(youth)).mul_f64(rand::random())
    }

    async fn pause(&self, length: Duration) -> bool {
        let has_time = length < self.call.left();
        if has_time && !length.is_zero() {
            sleep(length).await;
        }
        has_time
    }
}

/// Ranges with other bounds may overlap a range.
fn without_bounds(subject: &Arc<Subject>) -> Arc<Subject> {
    match &**subject {
        Subject::Range(range) => {
            Arc::new(Subject::Range(RangeJson { from: None, to: None, ..range.clone() }))
        }
        _ => Arc::clone(subject),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_run_has_a_short_backoff() {
        let (lines, slow) = (Lines::default(), 1000 * MAX_BACKOFF_SECONDS);
        let call = Arc::new(Call::new(slow, true, None));
        let mut rivalry = Rivalry::new(&lines, &call);
        assert!((0..40).all(|_| rivalry.back_off(slow, Duration::ZERO) <= 2 * MAX_BACKOFF_SECONDS));
    }
}
