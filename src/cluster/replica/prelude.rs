//! The commands that a shard's leader owes its log, and puts before all others until they are applied: the
//! switch to the [revised rules](revision), and a [`Pause`] for the leases.
//!
//! A leader owes a pause in a new term, unless the last leader has handed over while it served. It also owes
//! one after a gap in its own serving, and when its time has gained on its monotonic clock. A pause that was
//! not needed only delays the end of a dead lease.

use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quoring_api::{command::Timestamp, format::ClusterVersion};
use quoring_core::{
    additions::{AddedProposal, AnyProposal},
    coordinator::clock_skew::MAX_CLOCK_SKEW_MS,
    shard::{
        AnyShard,
        leases::{LEASE_GRACE_MS, MAX_DRIFT_MS, MIN_OUTAGE_MS, Pause},
        revision, time,
        view::{Fatal, View},
    },
};
use raft_store::random;
use tokio::time::Instant;

use super::codec::encode;

/// A leader that has not served for this long has had an outage.
const MIN_OUTAGE: Duration = Duration::from_millis(MIN_OUTAGE_MS);

/// A transfer that takes longer than this counts as an outage.
const MAX_TRANSFER_TIME: Duration = Duration::from_secs(2);

/// The most that two tolerated times differ, milliseconds.
const MAX_UNPROVEN_MS: u64 = 2 * MAX_CLOCK_SKEW_MS;

/// The interval of entries during a grace. The next pause counts only the time up to the last entry as
/// served.
const GRACE_ENTRY_INTERVAL: Duration = Duration::from_millis(500);

/// What one replica knows about those commands.
#[derive(Default)]
pub(crate) struct Prelude(Mutex<Known>);

#[derive(Default)]
struct Known {
    is_revised: bool,
    /// A time of the shard, and a moment at or after that time.
    clocks: Option<(Timestamp, Instant)>,
    /// The last term and moment in which this replica has served as the leader.
    served: Option<(u64, Instant)>,
    /// When a leader that served has last announced a transfer to this replica.
    transfer_at: Option<Instant>,
    owed: Option<Pause>,
    /// When the leases need an entry, although no request may bring one.
    entry_at: Option<Instant>,
    grace_until: Option<Instant>,
}

impl Known {
    /// Notes that this replica serves now, and finds out whether it owes a pause.
    fn serve(&mut self, term: u64, at: Timestamp) {
        let now = Instant::now();
        let is_outage = match self.served.replace((term, now)) {
            Some((known, last)) if known == term => now - last > MIN_OUTAGE,
            _ => {
                (self.owed, self.entry_at) = (None, Some(now).filter(|_| !self.is_revised));
                self.transfer_at.take().is_none_or(|announced| now - announced > MAX_TRANSFER_TIME)
            }
        };
        let gained_ms = self.clocks.map_or(MAX_UNPROVEN_MS, |(then, moment)| {
            at.0.saturating_sub(then.0).saturating_sub((now - moment).as_millis() as u64).min(MAX_UNPROVEN_MS)
        });
        let unproven_ms = if gained_ms > MAX_DRIFT_MS { gained_ms } else { 0 };
        if gained_ms == 0 || unproven_ms > 0 {
            self.clocks = Some((at, now));
        }
        if is_outage || unproven_ms > 0 {
            let (was_outage, earlier_ms) =
                self.owed.map_or((false, 0), |owed| (owed.is_outage, owed.unproven_ms));
            let (is_outage, unproven_ms) =
                (is_outage || was_outage, MAX_UNPROVEN_MS.min(unproven_ms + earlier_ms));
            self.owed = Some(Pause::new(random::value::<u64>().max(1), is_outage, unproven_ms));
            self.entry_at = Some(now);
        }
    }
}

impl Prelude {
    /// Reads from a new state of the shard whether it follows the revised rules. The time that passes from
    /// the first such read is proven.
    pub(super) fn reload(&self, view: &impl View, shard: AnyShard) -> Result<(), Fatal> {
        let (is_revised, last_time) = (revision::is_on(view, shard)?, time::last_time(view, shard)?);
        let mut known = self.0.lock();
        known.is_revised = is_revised;
        known.clocks.get_or_insert((last_time, Instant::now()));
        Ok(())
    }

    /// Notes that this replica applies an entry which it has not just proposed itself.
    pub(super) fn note_foreign_entry(&self, at: Timestamp) {
        self.0.lock().clocks = Some((at, Instant::now()));
    }

    /// Notes a command that this replica applies.
    pub(super) fn note_applied(&self, command: &AddedProposal) {
        let mut known = self.0.lock();
        match command {
            AddedProposal::Revise => known.is_revised = true,
            AddedProposal::Pause(pause) => {
                known.owed.take_if(|owed| owed.id == pause.id);
                if pause.is_outage {
                    known.grace_until = Some(Instant::now() + Duration::from_millis(LEASE_GRACE_MS));
                }
            }
            _ => {}
        }
    }

    /// Returns the commands for an entry that is made now.
    pub(super) fn commands(&self, active: ClusterVersion, term: u64, at: Timestamp) -> Vec<Bytes> {
        if active < ClusterVersion::REVISED_RULES {
            return Vec::new();
        }
        let mut known = self.0.lock();
        known.serve(term, at);
        let revise = (!known.is_revised).then_some(AddedProposal::Revise);
        let commands = revise.into_iter().chain(known.owed.map(AddedProposal::Pause));
        commands.map(|command| encode(&<AnyProposal>::Added(command))).collect()
    }

    /// Notes that this leader could commit now. Returns whether its leases need an entry, which `has_leases`
    /// may deny. Call it several times a second.
    pub(super) fn tick(&self, term: u64, at: Timestamp, has_leases: impl FnOnce() -> bool) -> bool {
        let (mut known, now) = (self.0.lock(), Instant::now());
        known.serve(term, at);
        if known.entry_at.take_if(|due| *due <= now).is_none() {
            return false;
        }
        let is_needed =
            !known.is_revised || known.owed.is_some() || known.grace_until.is_some_and(|end| now < end);
        // The state machine must not wait for that read.
        drop(known);
        let is_needed = is_needed && has_leases();
        if is_needed {
            self.0.lock().entry_at.get_or_insert(now + GRACE_ENTRY_INTERVAL);
        }
        is_needed
    }

    /// Returns whether this replica has served up to now, and owes no pause.
    pub(super) fn is_serving(&self) -> bool {
        let known = self.0.lock();
        known.owed.is_none() && known.served.is_some_and(|(_, last)| last.elapsed() <= MIN_OUTAGE)
    }

    /// Notes that a leader that serves is about to hand over to this replica.
    pub(super) fn expect_transfer(&self) {
        self.0.lock().transfer_at = Some(Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// Returns what a leader owes at this time, and applies it.
    fn settle(prelude: &Prelude, term: u64, at_ms: u64) -> Option<(bool, u64)> {
        prelude.commands(ClusterVersion::REVISED_RULES, term, Timestamp(at_ms));
        let owed = prelude.0.lock().owed?;
        prelude.note_applied(&AddedProposal::Pause(owed));
        Some((owed.is_outage, owed.unproven_ms))
    }

    #[tokio::test(start_paused = true)]
    async fn an_election_and_a_gap_are_outages_and_a_transfer_is_none() {
        let prelude = Prelude::default();
        assert_eq!(settle(&prelude, 1, 5_000), Some((true, MAX_UNPROVEN_MS)), "a new process knows no time");
        advance(MIN_OUTAGE).await;
        assert_eq!(settle(&prelude, 1, 6_000), None);
        advance(2 * MIN_OUTAGE).await;
        assert!(!prelude.is_serving());
        assert_eq!(settle(&prelude, 1, 8_000), Some((true, 0)));
        assert_eq!(settle(&prelude, 2, 8_000), Some((true, 0)));
        prelude.expect_transfer();
        assert_eq!(settle(&prelude, 4, 8_000), None);
    }

    #[tokio::test(start_paused = true)]
    async fn time_that_gains_on_the_monotonic_clock_is_unproven() {
        let prelude = Prelude::default();
        prelude.note_foreign_entry(Timestamp(5_000));
        prelude.expect_transfer();
        assert_eq!(settle(&prelude, 2, 35_000), Some((false, 30_000)));
        let mut owed = Vec::new();
        for second in 1..=5 {
            advance(Duration::from_secs(1)).await;
            owed.push(settle(&prelude, 2, 35_000 + second * 1_050));
        }
        assert_eq!(owed, [None, None, None, None, Some((false, 250))]);
    }
}
