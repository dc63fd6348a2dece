//! The commands that a shard's leader owes its log, and puts before all others until they are applied: the
//! switches to the [revised rules](revision), to [births] and to exact imports, and a [`Resume`] for the
//! timers of leases and sessions.
//!
//! **Only a commit proves that a renewal could have committed.** A heartbeat or a read barrier needs no disk,
//! and a proposal needs nobody. Each entry that the leader applies in an unfrozen shard therefore vouches for
//! the next [`MIN_OUTAGE`], and all other time is given back. While the shard has timers, its leader proposes
//! an empty entry whenever there has been none for [`TICK_INTERVAL`].
//!
//! ```text
//! time    event                                                         vouched until   owed
//! 0.0 s   An entry is applied. The only follower's disk then hangs.     1.0 s
//! 0.4 s   The leader proposes an empty entry.                           1.0 s
//! 1.0 s   The shard is stalled, so further commands wait in the queue.  1.0 s
//! 18.0 s  The disk is back, and the empty entry is applied.             19.0 s          17 s
//! 18.0 s  The next entry gives 17 s back before it advances the time.   19.0 s
//! ```
//!
//! Every entry settles the time up to its own timestamp, so the depth of the pipeline does not matter. The
//! commands only wait because each of their entries would rewrite all timers.
//!
//! A new leader gives back all time since the last entry, unless its predecessor has handed over while it
//! served. A leader also gives back what its time has gained on its monotonic clock. A refund that was not
//! needed only delays the end of a dead lease.
//!
//! **While every timer is far from its end, the leader pauses between its empty entries.** In a pause, it
//! vouches without a commit, but only while it hears a majority and no entry is under way. A pause is short
//! enough for both properties:
//!
//! - Only a disk that hangs unused goes unnoticed, until the next entry. A pause is at most a 200th of the
//!   least time left, so a lease with 50 minutes left loses at most 15 s and the usual second.
//! - The next leader gives a begun pause back, although it was served. A pause is at most half the time since
//!   the last outage, so most served time still counts, however often leaders change.

use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quoring_api::{command::Timestamp, format::ClusterVersion};
use quoring_core::{
    coordinator::clock_skew::MAX_CLOCK_SKEW_MS,
    shard::{
        AnyShard, births,
        leases::{MAX_DRIFT_MS, MIN_OUTAGE_MS, Pause, REFUND_US_PER_TIMER, Resume},
        request::{Borrowed, Request},
        revision, time,
        view::{Fatal, View},
    },
};
use raft_store::random;
use tokio::time::Instant;

use super::signals::WrittenTimers;

/// A leader that has not committed for this long has an outage.
const MIN_OUTAGE: Duration = Duration::from_millis(MIN_OUTAGE_MS);

/// The time without an entry after which a shard with timers needs an empty one.
const TICK_INTERVAL: Duration = Duration::from_millis(350);

/// The least time left is this many pauses between empty entries.
const PAUSES_IN_TIME_LEFT: u64 = 200;

/// A timer with no more time left allows no pause, milliseconds.
pub(crate) const NEAR_END_MS: u64 = PAUSES_IN_TIME_LEFT * MIN_OUTAGE_MS;

/// The longest pause. A shard with TTLs commits its time nearly as often anyway.
const LONGEST_PAUSE: Duration = Duration::from_secs(20);

/// The time for which a leader assumes that its shard still has a timer that it has seen.
const TIMER_MEMORY: Duration = Duration::from_secs(5);

/// The most time for rewriting a timer that owes no further refund. A slow CPU would otherwise do nothing
/// else.
const MAX_REFUND_TIME_PER_TIMER: Duration = Duration::from_millis(1);

/// A transfer that takes longer than this counts as an election.
const MAX_TRANSFER_TIME: Duration = Duration::from_secs(2);

/// The most that two tolerated times differ, milliseconds.
const MAX_UNPROVEN_MS: u64 = 2 * MAX_CLOCK_SKEW_MS;

/// What one replica knows about those commands.
#[derive(Default)]
pub(crate) struct Prelude(Mutex<Known>);

#[derive(Default)]
struct Known {
    is_revised: bool,
    keeps_births: bool,
    has_exact_imports: bool,
    /// A time of the shard, and a moment at or after that time.
    clocks: Option<(Timestamp, Instant)>,
    /// When a leader that served has last announced a transfer to this replica.
    transfer_at: Option<Instant>,
    /// The last term in which this replica has led.
    leadership: Option<Leadership>,
}

struct Leadership {
    term: u64,
    /// All time before this moment was served, or is owed, or was given back.
    vouched_until: Instant,
    owed: Option<Resume>,
    /// Whether an entry has carried what is owed.
    is_proposed: bool,
    /// Whether the state machine is rewriting the timers.
    is_refunding: bool,
    timers: Timers,
    tick_at: Instant,
    /// The end of the last outage, or the beginning of the leadership.
    calm_since: Instant,
    /// The time of the last outage that sessions did not get back, because of the cluster version.
    unrefunded_at: Option<Timestamp>,
}

/// What a leader knows about the timers of its shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Timers {
    Unknown,
    /// A search has begun at this moment.
    Searching(Instant),
    SeenAt(Instant),
    /// None ends before this time, or one ends so soon that it allows no pause.
    Until(Timestamp),
    /// The shard has none, so it needs neither empty entries nor refunds.
    Absent,
}

impl Known {
    /// Returns the leadership of a term, which begins now if the term is new.
    fn lead(&mut self, term: u64, now: Instant) -> &mut Leadership {
        self.leadership.take_if(|old| old.term != term);
        self.leadership.get_or_insert_with(|| {
            let announced = self.transfer_at.take().filter(|announced| now - *announced <= MAX_TRANSFER_TIME);
            let mut new = Leadership {
                term,
                vouched_until: announced.map_or(now, |announced| announced + MIN_OUTAGE),
                owed: None,
                is_proposed: false,
                is_refunding: false,
                timers: Timers::Unknown,
                tick_at: now,
                calm_since: now,
                unrefunded_at: None,
            };
            new.owe(if announced.is_some() { 0 } else { u64::MAX }, 0);
            new
        })
    }

    /// Returns the milliseconds that the time has gained on the monotonic clock, unless they are few.
    fn take_gain_ms(&mut self, at: Timestamp, now: Instant) -> u64 {
        let gained_ms = self.clocks.map_or(MAX_UNPROVEN_MS, |(then, moment)| {
            at.0.saturating_sub(then.0).saturating_sub((now - moment).as_millis() as u64)
        });
        if (1..=MAX_DRIFT_MS).contains(&gained_ms) {
            return 0;
        }
        self.clocks = Some((at, now));
        gained_ms
    }
}

impl Leadership {
    /// Adds to what is owed. The sum gets a new id, because a part of it may be in the log already. The state
    /// machine gives back no more than has passed since its last entry.
    fn owe(&mut self, unserved_ms: u64, unproven_ms: u64) {
        if (unserved_ms, unproven_ms) == (0, 0) || self.timers == Timers::Absent {
            return;
        }
        if unserved_ms > 0 {
            self.calm_since = Instant::now();
        }
        let earlier = self.owed.map_or((0, 0), |owed| (owed.unserved_ms, owed.pause.unproven_ms));
        let unserved_ms = unserved_ms.saturating_add(earlier.0);
        let unproven_ms = MAX_UNPROVEN_MS.min(unproven_ms + earlier.1);
        let pause = Pause::new(random::value::<u64>().max(1), unserved_ms > 0, unproven_ms);
        (self.owed, self.is_proposed) = (Some(Resume::new(pause, unserved_ms)), false);
    }

    /// Returns the milliseconds up to now that no commit vouches for. The caller owes them.
    fn take_unserved_ms(&mut self, now: Instant) -> u64 {
        let unserved = now.saturating_duration_since(self.vouched_until);
        self.vouched_until += unserved;
        unserved.as_millis() as u64
    }

    fn is_stalled(&self) -> bool {
        self.timers != Timers::Absent && Instant::now() > self.vouched_until
    }
}

impl Prelude {
    /// Reads from a new state of the shard which switches it has applied. The time that passes from the first
    /// such read is proven.
    pub(super) fn reload(&self, view: &impl View, shard: AnyShard) -> Result<(), Fatal> {
        let (is_revised, last_time) = (revision::is_on(view, shard)?, time::last_time(view, shard)?);
        let keeps_births = births::are_kept(view, shard)?;
        let has_exact_imports = revision::has_exact_imports(view, shard)?;
        let mut known = self.0.lock();
        (known.is_revised, known.keeps_births) = (is_revised, keeps_births);
        known.has_exact_imports = has_exact_imports;
        known.clocks.get_or_insert((last_time, Instant::now()));
        Ok(())
    }

    /// Notes that this replica applies an entry which it has not just proposed itself.
    pub(super) fn note_foreign_entry(&self, at: Timestamp) {
        self.0.lock().clocks = Some((at, Instant::now()));
    }

    /// Notes that this replica applies an entry of its own, which could have been a renewal.
    pub(super) fn note_commit(&self) {
        let (mut known, now) = (self.0.lock(), Instant::now());
        let Some(leader) = known.leadership.as_mut().filter(|leader| !leader.is_refunding) else { return };
        let unserved_ms = leader.take_unserved_ms(now);
        let is_under_way = leader.owed.is_some() && leader.is_proposed;
        // The prompt commit of a refund is no further outage.
        if unserved_ms > if is_under_way { TICK_INTERVAL.as_millis() as u64 } else { 0 } {
            // An earlier outage is settled by its own entry. On a disk whose every sync is an outage, a sum
            // would take in the served time between two syncs, and no lease would ever end.
            leader.owed.take_if(|_| is_under_way);
            leader.owe(unserved_ms, 0);
        }
        leader.vouched_until = now + MIN_OUTAGE;
    }

    /// Notes a command that this replica is about to apply.
    pub(super) fn note_applied(&self, command: &Borrowed<'_>) {
        match command {
            Request::Revise => self.0.lock().is_revised = true,
            Request::KeepBirths { .. } => self.0.lock().keeps_births = true,
            Request::ExactImports => self.0.lock().has_exact_imports = true,
            Request::Pause(pause) | Request::Resume(Resume { pause, .. }) => {
                if let Some(leader) = &mut self.0.lock().leadership {
                    leader.owed.take_if(|owed| owed.pause.id == pause.id);
                    leader.is_refunding |= Instant::now() < leader.vouched_until;
                }
            }
            _ => {}
        }
    }

    /// Notes that the applied entries can be read, and which timers they have written.
    pub(super) fn note_written(&self, timers: WrittenTimers) {
        let Some(leader) = &mut self.0.lock().leadership else { return };
        if std::mem::take(&mut leader.is_refunding) {
            let [included, most] = [Duration::from_micros(REFUND_US_PER_TIMER), MAX_REFUND_TIME_PER_TIMER]
                .map(|each| leader.vouched_until + each * timers.count);
            leader.vouched_until = (Instant::now() + MIN_OUTAGE).clamp(included, most);
        }
        leader.timers = match (leader.timers, timers.first_end) {
            (Timers::Until(first), Some(end)) => Timers::Until(first.min(end)),
            (_, Some(_)) if timers.count > 0 => Timers::SeenAt(Instant::now()),
            (known, _) => known,
        };
    }

    /// Notes a proposal that may start a timer. An outage may come between the proposal and its commit.
    pub(super) fn expect_timer(&self) {
        let (Some(leader), now) = (&mut self.0.lock().leadership, Instant::now()) else { return };
        match leader.timers {
            // Its entry ends a pause.
            Timers::Until(_) => return,
            Timers::Absent => leader.vouched_until = now + MIN_OUTAGE,
            Timers::Unknown | Timers::Searching(_) | Timers::SeenAt(_) => {}
        }
        leader.timers = Timers::SeenAt(now);
    }

    /// Returns the commands for an entry that is made now.
    pub(super) fn commands(&self, active: ClusterVersion, term: u64, at: Timestamp) -> Vec<Bytes> {
        if active < ClusterVersion::REVISED_RULES {
            return Vec::new();
        }
        let (mut known, now) = (self.0.lock(), Instant::now());
        let revise = (!known.is_revised).then_some(Request::Revise);
        let births = (!known.keeps_births && active >= ClusterVersion::BIRTHS)
            .then_some(Request::KeepBirths { floor: None, limits: None });
        let exact = (!known.has_exact_imports && active >= ClusterVersion::EXACT_IMPORTS)
            .then_some(Request::ExactImports);
        let gained_ms = known.take_gain_ms(at, now);
        let leader = known.lead(term, now);
        // No tolerated clock gains more, but the monotonic clock stands still while a machine sleeps.
        let unserved_ms = leader.take_unserved_ms(now) + gained_ms.saturating_sub(MAX_UNPROVEN_MS);
        leader.owe(unserved_ms, gained_ms.min(MAX_UNPROVEN_MS));
        (leader.is_proposed, leader.tick_at) = (true, now + TICK_INTERVAL);
        let refund = if active >= ClusterVersion::SERVED_TIME {
            leader.owed.map(Request::Resume)
        } else {
            leader.unrefunded_at = leader.unrefunded_at.filter(|_| leader.owed.is_none()).or(Some(at));
            leader.owed.map(|owed| Request::Pause(owed.pause))
        };
        [revise, births, exact, refund].into_iter().flatten().map(|command| command.encode()).collect()
    }

    /// Returns whether a leader that has applied all entries of earlier terms has to commit an empty entry.
    /// Call it several times a second. The leader `is_quiet` if it hears a majority, and has applied its log.
    pub(crate) fn needs_tick(&self, term: u64, at: Timestamp, is_quiet: bool) -> bool {
        let mut known = self.0.lock();
        let now = Instant::now();
        let leader = known.lead(term, now);
        match leader.timers {
            Timers::Absent | Timers::Unknown => return false,
            Timers::Until(end) if end.0.saturating_sub(at.0) <= NEAR_END_MS => {
                leader.timers = Timers::SeenAt(now)
            }
            Timers::Until(end) if is_quiet && leader.owed.is_none() && !leader.is_stalled() => {
                let by_timers = Duration::from_millis((end.0 - at.0) / PAUSES_IN_TIME_LEFT);
                let pause = LONGEST_PAUSE.min(by_timers).min((leader.tick_at - leader.calm_since) / 2);
                if now + TICK_INTERVAL < leader.tick_at + pause {
                    leader.vouched_until = leader.vouched_until.max(now + MIN_OUTAGE);
                    return false;
                }
            }
            Timers::Until(_) | Timers::SeenAt(_) | Timers::Searching(_) => {}
        }
        leader.tick_at <= now
    }

    /// Returns whether the time of the shard lags behind, because its leader pauses.
    pub(super) fn is_pausing(&self) -> bool {
        let is_pausing =
            |it: &Leadership| matches!(it.timers, Timers::Until(_)) && it.tick_at <= Instant::now();
        self.0.lock().leadership.as_ref().is_some_and(is_pausing)
    }

    /// Begins a search for timers if one is due, and returns its moment for [`Prelude::end_search`].
    pub(crate) fn begin_search(&self, term: u64) -> Option<Instant> {
        let mut known = self.0.lock();
        let now = Instant::now();
        let leader = known.lead(term, now);
        match leader.timers {
            Timers::Absent | Timers::Searching(_) | Timers::Until(_) => None,
            // A search would miss a timer whose entry hangs.
            Timers::SeenAt(seen) if now - seen < TIMER_MEMORY || leader.is_stalled() => None,
            Timers::SeenAt(_) | Timers::Unknown => {
                leader.timers = Timers::Searching(now);
                Some(now)
            }
        }
    }

    /// Notes the first end that a search has found, unless a timer was written since the search began.
    pub(crate) fn end_search(&self, began: Instant, first_end: Option<Timestamp>) {
        let mut known = self.0.lock();
        if let Some(leader) = known.leadership.as_mut().filter(|it| it.timers == Timers::Searching(began)) {
            leader.timers = first_end.map_or(Timers::Absent, Timers::Until);
            leader.owed.take_if(|_| first_end.is_none());
        }
    }

    /// Returns the time before which no session's timer may begin; `None` until this leader knows it. Before
    /// cluster version 11 no session gets time back, so all timers begin afresh after each outage.
    pub(crate) fn session_floor(&self, active: ClusterVersion, term: u64) -> Option<Timestamp> {
        let known = self.0.lock();
        let unrefunded_at = known.leadership.as_ref().filter(|leader| leader.term == term)?.unrefunded_at;
        unrefunded_at.or((active >= ClusterVersion::SERVED_TIME).then_some(Timestamp(0)))
    }

    /// Returns whether an entry that is made now would have to give time back.
    pub(super) fn is_stalled(&self) -> bool {
        self.0.lock().leadership.as_ref().is_some_and(Leadership::is_stalled)
    }

    /// Returns whether this replica has served up to now, and owes nothing.
    pub(super) fn is_serving(&self) -> bool {
        self.0.lock().leadership.as_ref().is_some_and(|leader| leader.owed.is_none() && !leader.is_stalled())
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

    fn propose(prelude: &Prelude, term: u64, at_ms: u64) -> Option<Resume> {
        prelude.commands(ClusterVersion::SERVED_TIME, term, Timestamp(at_ms));
        prelude.0.lock().leadership.as_ref()?.owed
    }

    /// Applies an entry, and returns its unserved and its unproven milliseconds.
    fn apply(prelude: &Prelude, resume: Option<Resume>) -> Option<(u64, u64)> {
        prelude.note_commit();
        resume.inspect(|resume| prelude.note_applied(&Request::Resume(*resume)));
        prelude.note_written(WrittenTimers::default());
        resume.map(|resume| (resume.unserved_ms, resume.pause.unproven_ms))
    }

    fn settle(prelude: &Prelude, term: u64, at_ms: u64) -> Option<(u64, u64)> {
        apply(prelude, propose(prelude, term, at_ms))
    }

    #[tokio::test(start_paused = true)]
    async fn the_switch_to_exact_imports_precedes_the_first_refund_of_its_version() {
        let prelude = Prelude::default();
        let switch = Request::ExactImports.encode();
        let commands = |active| prelude.commands(active, 1, Timestamp(0));
        assert!(!commands(ClusterVersion::BIRTHS).contains(&switch));
        for _unapplied in 0..2 {
            let mut commands = commands(ClusterVersion::EXACT_IMPORTS);
            let refund = prelude.0.lock().leadership.as_ref().unwrap().owed.unwrap();
            assert_eq!(commands.pop(), Some(Request::Resume(refund).encode()));
            assert!(commands.contains(&switch));
        }
        prelude.note_applied(&Request::ExactImports);
        assert!(!commands(ClusterVersion::EXACT_IMPORTS).contains(&switch));
    }

    #[tokio::test(start_paused = true)]
    async fn an_election_and_a_gap_are_outages_and_a_transfer_is_none() {
        let prelude = Prelude::default();
        assert_eq!(settle(&prelude, 1, 5_000), Some((u64::MAX, MAX_UNPROVEN_MS)), "it knows no time");
        advance(MIN_OUTAGE).await;
        assert_eq!(settle(&prelude, 1, 6_000), None);
        advance(2 * MIN_OUTAGE).await;
        assert!(!prelude.is_serving());
        assert_eq!(settle(&prelude, 1, 8_000), Some((1_000, 0)));
        assert_eq!(settle(&prelude, 2, 8_000), Some((u64::MAX, 0)));
        prelude.expect_transfer();
        assert_eq!(settle(&prelude, 4, 8_000), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_proposal_proves_nothing_and_a_slow_commit_proves_a_second() {
        let prelude = Prelude::default();
        settle(&prelude, 1, 0);
        let mut in_flight = None;
        for half_seconds in 1..=8 {
            advance(MIN_OUTAGE / 2).await;
            in_flight = propose(&prelude, 1, half_seconds * 500);
        }
        assert_eq!(apply(&prelude, in_flight.take()), Some((3_000, 0)));
        for sync in 1..=3 {
            advance(3 * MIN_OUTAGE).await;
            apply(&prelude, None);
            assert_eq!(propose(&prelude, 1, 4_000 + sync * 3_000).unwrap().unserved_ms, 2_000);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_refund_is_an_outage_unless_its_timers_explain_it() {
        for (timers, owed) in [(0, Some((3_000, 0))), (10_000, None)] {
            let prelude = Prelude::default();
            let resume = propose(&prelude, 1, 0).unwrap();
            prelude.note_commit();
            prelude.note_applied(&Request::Resume(resume));
            advance(4 * MIN_OUTAGE).await;
            prelude.note_written(WrittenTimers { count: timers, first_end: None });
            assert_eq!(settle(&prelude, 1, 4_000), owed);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_shard_with_timers_needs_entries() {
        let prelude = Prelude::default();
        let due = || (prelude.needs_tick(1, Timestamp(0), true), prelude.begin_search(1));
        let began = prelude.begin_search(1).expect("a new leader searches");
        prelude.end_search(began, None);
        advance(TIMER_MEMORY).await;
        assert_eq!((due(), settle(&prelude, 1, 0)), ((false, None), None));
        prelude.expect_timer();
        prelude.end_search(began, None);
        assert_eq!(due(), (false, None));
        advance(TICK_INTERVAL).await;
        assert_eq!(due(), (true, None));
        advance(TIMER_MEMORY - TICK_INTERVAL).await;
        assert_eq!(due(), (true, None));
        apply(&prelude, None);
        assert_eq!(settle(&prelude, 1, 0), Some((4_000, 0)), "the grant of the first lease has hung");
    }

    #[tokio::test(start_paused = true)]
    async fn time_that_gains_on_the_monotonic_clock_is_unproven() {
        let prelude = Prelude::default();
        prelude.note_foreign_entry(Timestamp(5_000));
        prelude.expect_transfer();
        assert_eq!(settle(&prelude, 2, 35_000), Some((0, 30_000)));
        let mut owed = Vec::new();
        for second in 1..=5 {
            advance(Duration::from_secs(1)).await;
            owed.push(settle(&prelude, 2, 35_000 + second * 1_050));
        }
        assert_eq!(owed, [None, None, None, None, Some((0, 250))]);
    }
}
