//! Lets a client's functions take turns, as docs/internals/clients.md describes. No result depends on this.
//!
//! Two calls are rivals if one writes what the other reads. A call waits in a line only for an older rival
//! that has its turn, and holds nothing meanwhile. So the oldest call never starves, and calls cannot wait in
//! a circle. For example, a transfer from `a` to `b` waits for `a`, while younger calls use `b`. Once `a` is
//! free, the transfer has its turn. It lets the younger holder of `b` end its run, and all other users of `b`
//! wait.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ops::Bound::{Excluded, Unbounded},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};

use crate::{
    calls::{Call, Served},
    home::process_id,
    listing::{RangeJson, RowName},
};

/// A turn lasts this long, and [`TURN_RUNS`] runs more.
const TURN_SECONDS: Duration = Duration::from_millis(100);
const TURN_RUNS: u32 = 3;

/// What a condition is about.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    /// The table, the row and the column.
    Cell([String; 3]),
    Row(RowName),
    Range(RangeJson),
}

pub(super) type Subjects = BTreeSet<Arc<Subject>>;

/// A subject, and whether the call writes it rather than reads it.
type Claim = (Arc<Subject>, bool);

/// The oldest call has the lowest rank. One that a function makes during a turn counts as older than all.
type Rank = (Reverse<u32>, Instant, u64);

#[derive(Debug, Default)]
pub(super) struct Lines {
    /// With the process that it belongs to. The calls of a parent never leave their lines in a child.
    state: Mutex<(u32, Arc<Mutex<State>>)>,
    /// When a commit has last failed, and its subjects.
    last_loss: Mutex<Option<(Instant, Subjects)>>,
    numbers: AtomicU64,
}

impl Lines {
    pub(super) fn last_loss(&self) -> MutexGuard<'_, Option<(Instant, Subjects)>> {
        lock(&self.last_loss)
    }

    fn here(&self) -> Arc<Mutex<State>> {
        let (process, mut state) = (process_id(), lock(&self.state));
        if state.0 != process {
            *state = (process, Arc::default());
        }
        Arc::clone(&state.1)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Debug, Default)]
struct State {
    lines: BTreeMap<Claim, Line>,
    places: BTreeMap<Rank, Place>,
}

/// The calls that have a turn with one claim, and the rivals that wait for them.
#[derive(Debug, Default)]
struct Line {
    holders: BTreeSet<Rank>,
    waiting: BTreeSet<Rank>,
    served: Arc<Served>,
    overdue_at: Option<Instant>,
}

impl Line {
    /// Returns when a request of a present or an earlier holder was last overdue.
    fn last_overdue(&self, places: &BTreeMap<Rank, Place>) -> Option<Instant> {
        self.holders.iter().map(|holder| places[holder].call.last_overdue()).fold(self.overdue_at, Ord::max)
    }
}

/// What its rivals know of a call.
#[derive(Debug)]
struct Place {
    call: Arc<Call>,
    /// The call holds all of these, unless it waits in a line.
    claims: Vec<Claim>,
    /// The line in which it waits, and since when.
    line: Option<(Claim, Instant)>,
    /// Whether the call keeps losing, even in its turn.
    has_lost: bool,
    /// The younger rivals whose runs were under way when this call got its turn.
    awaited: BTreeSet<Rank>,
    awaiting: Vec<Rank>,
    has_awaited: bool,
    ends_at: Option<Instant>,
    served: Arc<Served>,
    woken: Arc<Notify>,
}

impl Place {
    fn length(&self) -> Duration {
        TURN_SECONDS + TURN_RUNS * self.call.run()
    }

    /// Returns the claims of its rivals.
    fn opposites(&self) -> impl Iterator<Item = Claim> {
        self.claims.iter().map(|(subject, is_write)| (Arc::clone(subject), !is_write))
    }

    fn waits_in(&self) -> Option<&Claim> {
        self.line.as_ref().map(|(claim, _)| claim)
    }
}

impl State {
    fn place(&mut self, rank: Rank) -> &mut Place {
        self.places.get_mut(&rank).expect("a call leaves its lines before its place")
    }

    fn wake(&self, rank: Rank) {
        self.places[&rank].woken.notify_one();
    }

    /// Gives the turn up and asks for these claims, and no younger call gets in between. Returns whether the
    /// call may run now.
    fn renew(&mut self, rank: Rank, claims: Vec<Claim>, awaits: bool) -> bool {
        let own = self.place(rank);
        let mut held = std::mem::replace(&mut own.claims, claims);
        held.retain(|_| own.line.is_none());
        own.awaited.clear();
        let overdue_at = {
            let mut call = own.call.state();
            call.has_turn = false;
            call.overdue_at
        };
        for older in std::mem::take(&mut own.awaiting) {
            let Some(older) = self.places.get_mut(&older) else { continue };
            older.awaited.remove(&rank);
            older.woken.notify_one();
        }
        for claim in &held {
            let Some(line) = self.lines.get_mut(claim) else { continue };
            line.holders.remove(&rank);
            line.overdue_at = line.overdue_at.max(overdue_at);
        }
        self.move_to(rank, None);
        let is_admitted = self.admit(rank, awaits);
        for claim in &held {
            self.advance(claim);
        }
        is_admitted && self.places[&rank].awaited.is_empty()
    }

    /// Admits the calls of a line that has lost a holder, and removes the line once it is empty.
    fn advance(&mut self, claim: &Claim) {
        let mut passed = Unbounded;
        while let Some(line) = self.lines.get(claim) {
            let Some(&rank) = line.waiting.range((passed, Unbounded)).next() else {
                if line.holders.is_empty() {
                    self.lines.remove(claim);
                }
                return;
            };
            passed = Excluded(rank);
            let stays = !self.admit(rank, true) && self.places[&rank].waits_in() == Some(claim);
            // The holder that keeps this call waiting keeps all younger ones waiting too.
            if stays && !self.lines[claim].holders.iter().any(|holder| self.places[holder].has_lost) {
                return;
            }
        }
    }

    /// Returns the younger rivals whose runs a call lets end, or else the line in which it must wait.
    fn rivals(&self, rank: Rank, awaits: bool) -> Result<BTreeSet<Rank>, Claim> {
        let (own, now, mut running) = (&self.places[&rank], Some(Instant::now()), BTreeSet::new());
        for claim in own.waits_in().cloned().into_iter().chain(own.opposites()) {
            for other in self.lines.get(&claim).into_iter().flat_map(|line| &line.holders) {
                let holder = &self.places[other];
                if holder.ends_at <= now
                    || (holder.has_lost && holder.call.run() > TURN_RUNS * own.call.run())
                {
                    continue;
                }
                if *other < rank {
                    return Err(claim);
                }
                // A rival that waits for other calls may be waiting for this one.
                if awaits && holder.awaited.is_empty() && holder.call.state().inner_calls == 0 {
                    running.insert(*other);
                }
            }
        }
        Ok(running)
    }

    /// Takes the turn, or else joins the line of a rival that the call must wait for.
    fn admit(&mut self, rank: Rank, awaits: bool) -> bool {
        let rivals = self.rivals(rank, awaits);
        self.move_to(rank, rivals.as_ref().err());
        let Ok(running) = rivals else { return false };
        for holder in &running {
            self.place(*holder).awaiting.push(rank);
        }
        let own = self.place(rank);
        (own.has_awaited, own.awaited) = (!running.is_empty(), running);
        own.ends_at = Some(Instant::now() + own.length() * (1 + u32::from(own.has_awaited)));
        own.call.state().has_turn = !own.claims.is_empty();
        own.woken.notify_one();
        for claim in &self.places[&rank].claims {
            self.lines.entry(claim.clone()).or_default().holders.insert(rank);
        }
        true
    }

    fn move_to(&mut self, rank: Rank, claim: Option<&Claim>) {
        let own = self.place(rank);
        if own.waits_in() == claim {
            return;
        }
        let last = std::mem::replace(&mut own.line, claim.map(|claim| (claim.clone(), Instant::now())));
        let own = &self.places[&rank];
        if let Some((last, joined_at)) = last
            && let Some(line) = self.lines.get_mut(&last)
        {
            own.call.note_overdue(line.last_overdue(&self.places).filter(|at| *at > joined_at));
            line.waiting.remove(&rank);
            if let Some(&youngest) = line.waiting.last().filter(|youngest| **youngest < rank) {
                self.wake(youngest);
            }
        }
        let line = claim.and_then(|claim| self.lines.get_mut(claim));
        own.served.follow(line.as_ref().map(|line| Arc::clone(&line.served)));
        if let Some(line) = line {
            line.waiting.insert(rank);
            if line.waiting.last() == Some(&rank) {
                own.woken.notify_one();
            }
        }
    }

    /// Returns how long a call sleeps before it looks for itself, or `None` if it may run.
    fn patience(&mut self, rank: Rank, left: Duration) -> Option<Duration> {
        let (own, now) = (&self.places[&rank], Instant::now());
        let grace = own.ends_at.map(|at| (at - now).saturating_sub(own.length())).unwrap_or_default();
        if !own.awaited.is_empty() && !grace.is_zero() {
            return Some(grace);
        }
        // An older rival may have got its turn while this call was waiting for younger ones.
        if own.line.is_none() && (!own.has_awaited || self.renew(rank, own.claims.clone(), false)) {
            return None;
        }
        // Each call that wakes slows the holder, so only the youngest looks whether that turn is over.
        let line = self.places[&rank].waits_in().and_then(|claim| self.lines.get(claim));
        let is_youngest = line.is_some_and(|line| line.waiting.last() == Some(&rank));
        Some(if is_youngest { TURN_SECONDS } else { TURN_SECONDS.max(left / 2) })
    }

    fn look(&mut self, rank: Rank) {
        let own = &self.places[&rank];
        let Some(line) = own.waits_in().and_then(|claim| self.lines.get(claim)) else { return };
        if own.call.left() <= own.call.timeout / 2 {
            let slow = line.holders.iter().filter(|holder| self.places[*holder].call.run() > own.length());
            for holder in Vec::from_iter(slow.copied()) {
                self.place(holder).has_lost = true;
            }
        }
        self.admit(rank, true);
    }

    /// Lets a call's turn run out, and returns the claims that it holds.
    fn expire(&mut self, rank: Rank) -> Vec<Claim> {
        let own = self.place(rank);
        own.ends_at = None;
        if own.line.is_none() { own.claims.clone() } else { Vec::new() }
    }

    /// Gives the turn to a call that has not lost, or else several losers would keep it among themselves.
    fn leave(&mut self, rank: Rank) {
        for claim in &self.expire(rank) {
            let mut waiting = self.lines.get(claim).into_iter().flat_map(|line| &line.waiting);
            if let Some(&following) = waiting.find(|other| !self.places[*other].has_lost) {
                self.admit(following, true);
            }
        }
        self.renew(rank, Vec::new(), false);
    }

    fn end(&mut self, rank: Rank, is_served: bool) {
        for claim in &self.expire(rank) {
            let Some(line) = self.lines.get(claim) else { continue };
            match (line.waiting.first(), line.waiting.last()) {
                (Some(oldest), _) if is_served && rank < *oldest => line.served.note(),
                // Only the clocks of younger calls stop, or a loser that others keep passing would never end.
                _ if is_served => line.waiting.range(rank..).for_each(|it| self.places[it].served.note()),
                // Under overload the oldest calls are dropped in their turns, and only young ones can finish.
                (_, Some(&youngest)) => {
                    self.admit(youngest, true);
                }
                _ => {}
            }
        }
        self.renew(rank, Vec::new(), false);
        self.places.remove(&rank);
    }
}

/// One call's place in the lines.
pub(super) struct Turn<'a> {
    lines: &'a Lines,
    call: Arc<Call>,
    rank: Rank,
    /// `None` until the call asks for a turn.
    state: Option<Arc<Mutex<State>>>,
    /// Whether the call has got its answer from the cluster.
    pub(super) is_served: bool,
}

impl<'a> Turn<'a> {
    pub(super) fn new(lines: &'a Lines, call: Arc<Call>) -> Self {
        let rank = (Reverse(call.depth), call.age, lines.numbers.fetch_add(1, Relaxed));
        Self { lines, call, rank, state: None, is_served: false }
    }

    /// Asks for a turn with these claims in place of any others. Returns whether the call may run now.
    pub(super) fn ask(&mut self, read: &Subjects, written: &Subjects) -> bool {
        let mut state = lock(self.state.get_or_insert_with(|| self.lines.here()));
        state.places.entry(self.rank).or_insert_with(|| Place {
            call: Arc::clone(&self.call),
            claims: Vec::new(),
            line: None,
            has_lost: false,
            awaited: BTreeSet::new(),
            awaiting: Vec::new(),
            has_awaited: false,
            ends_at: None,
            served: Arc::default(),
            woken: Arc::default(),
        });
        let read = read.iter().map(|subject| (Arc::clone(subject), false));
        let claims = read.chain(written.iter().map(|subject| (Arc::clone(subject), true)));
        state.renew(self.rank, claims.collect(), true)
    }

    pub(super) fn prolong(&self, by: Duration) {
        if let Some(state) = &self.state
            && let Some(ends_at) = &mut lock(state).place(self.rank).ends_at
        {
            *ends_at += by;
        }
    }

    pub(super) fn leave(&mut self) {
        if let Some(state) = &self.state {
            lock(state).leave(self.rank);
        }
    }

    /// Notes that the call keeps losing, even in its turn.
    pub(super) fn note_loss(&self) {
        if let Some(state) = &self.state {
            lock(state).place(self.rank).has_lost = true;
        }
    }

    /// Returns when a request of a rival with a turn was last overdue. The call need not have been in its
    /// line: it may have let a younger rival's run end, or have passed a turn that had run out.
    pub(super) fn last_overdue_of_rivals(&self) -> Option<Instant> {
        let state = lock(self.state.as_ref()?);
        let lines = state.places[&self.rank].opposites().filter_map(|claim| state.lines.get(&claim));
        lines.filter_map(|line| line.last_overdue(&state.places)).max()
    }

    /// Waits for the turn, and returns whether it has come in time.
    pub(super) async fn wait(&self) -> bool {
        let Some(state) = &self.state else { return true };
        let (served, woken) = {
            let own = &lock(state).places[&self.rank];
            (Arc::clone(&own.served), Arc::clone(&own.woken))
        };
        let _waiting = self.call.waiting(&served, true);
        while let Some(left) = Some(self.call.left()).filter(|left| !left.is_zero()) {
            let Some(patience) = lock(state).patience(self.rank, left) else { return true };
            if timeout(patience.min(left), woken.notified()).await.is_err() {
                lock(state).look(self.rank);
            }
        }
        false
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.call.end();
        if let Some(state) = &self.state {
            lock(state).end(self.rank, self.is_served);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        pin::pin,
        task::{Context, Waker},
    };

    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const QUICK: Duration = Duration::from_millis(4);

    fn subjects(keys: &str) -> Subjects {
        keys.chars().map(|key| Arc::new(Subject::Row(RowName::new("t", &key.to_string())))).collect()
    }

    /// Begins a call that reads and writes the keys with these letters.
    fn begin<'a>(lines: &'a Lines, keys: &str, run: Duration, outer: Option<&Turn<'_>>) -> Turn<'a> {
        let call = Call::new(60 * SECOND, true, outer.map(|outer| Arc::clone(&outer.call)));
        call.state().run = run;
        let mut turn = Turn::new(lines, Arc::new(call));
        turn.ask(&subjects(keys), &subjects(keys));
        turn
    }

    fn asking<'a>(lines: &'a Lines, keys: &str) -> Turn<'a> {
        begin(lines, keys, QUICK, None)
    }

    fn may_run(turn: &Turn<'_>) -> bool {
        pin!(turn.wait()).poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    fn finish(mut turn: Turn<'_>) {
        turn.is_served = true;
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiting_call_holds_nothing_and_then_lets_a_younger_run_end() {
        let lines = Lines::default();
        let [on_a, both, on_b, next_on_b] = ["a", "ab", "b", "b"].map(|keys| asking(&lines, keys));
        assert_eq!([&on_a, &both, &on_b, &next_on_b].map(may_run), [true, false, true, false]);
        finish(on_a);
        assert!(!may_run(&both));
        finish(on_b);
        assert_eq!([&both, &next_on_b].map(may_run), [true, false]);
        drop((both, next_on_b));
        let state = lines.here();
        let state = lock(&state);
        assert!(state.lines.is_empty() && state.places.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn readers_are_rivals_only_of_writers() {
        let lines = Lines::default();
        let mut turns = [(); 3].map(|()| asking(&lines, ""));
        let asked =
            turns.iter_mut().zip(["x", "y", "a"]).map(|(turn, key)| turn.ask(&subjects("a"), &subjects(key)));
        assert_eq!(Vec::from_iter(asked), [true, true, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_youngest_follows_a_turn_that_has_run_out_or_was_dropped() {
        let lines = Lines::default();
        let [_stuck, old, middle, young] = [(); 4].map(|()| asking(&lines, "a"));
        assert!(young.wait().await && !may_run(&old));
        drop(young);
        assert_eq!([&middle, &old].map(may_run), [true, false], "the old one lets that run end");
    }

    #[tokio::test(start_paused = true)]
    async fn quick_calls_pass_a_slow_one_once_it_has_lost() {
        let lines = Lines::default();
        let slow = begin(&lines, "a", SECOND, None);
        assert!(!may_run(&asking(&lines, "a")));
        slow.note_loss();
        assert!(may_run(&asking(&lines, "a")) && !may_run(&begin(&lines, "a", SECOND, None)));
    }

    #[tokio::test(start_paused = true)]
    async fn losers_do_not_keep_a_line_among_themselves() {
        let lines = Lines::default();
        let [mut first, second, fresh] = [(); 3].map(|()| asking(&lines, "a"));
        first.note_loss();
        second.note_loss();
        first.leave();
        assert_eq!([&second, &fresh].map(may_run), [false, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn crossed_inner_calls_do_not_wait_for_their_callers() {
        let lines = Lines::default();
        let [on_a, on_b] = ["a", "b"].map(|key| asking(&lines, key));
        let first = begin(&lines, "b", QUICK, Some(&on_a));
        assert!(!may_run(&first));
        assert!(may_run(&begin(&lines, "a", QUICK, Some(&on_b))));
        finish(on_b);
        assert!(may_run(&first));
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_outside_the_line_learns_that_a_younger_rival_hangs() {
        let lines = Lines::default();
        let [mut old, young] = ["", "a"].map(|keys| asking(&lines, keys));
        drop(young.call.requesting());
        let _commit = young.call.requesting();
        assert!(!old.ask(&subjects("a"), &subjects("a")) && old.last_overdue_of_rivals().is_none());
        advance(SECOND).await;
        assert!(old.last_overdue_of_rivals().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_that_passes_stops_only_the_clocks_of_younger_ones() {
        let lines = Lines::default();
        let [loser, older] = [(); 2].map(|()| begin(&lines, "a", SECOND, None));
        loser.note_loss();
        let (quick, younger) = (asking(&lines, "a"), begin(&lines, "a", SECOND, None));
        finish(quick);
        let was_served = |turn: &Turn<'_>| lock(&lines.here()).places[&turn.rank].served.at().is_some();
        assert_eq!([&older, &younger].map(was_served), [false, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_rival_that_was_served_stops_the_clock() {
        for is_served in [false, true] {
            let lines = Lines::default();
            let [mut first, second] = [(); 2].map(|()| begin(&lines, "a", SECOND, None));
            first.is_served = is_served;
            let rival = async {
                advance(SECOND).await;
                drop(first);
            };
            assert!(tokio::join!(biased; second.wait(), rival).0);
            assert_eq!(second.call.spent() < SECOND, is_served);
        }
    }
}
