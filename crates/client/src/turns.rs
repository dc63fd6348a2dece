//! Lets a client's functions take turns for the keys and ranges that they compete for. No result depends on
//! this.
//!
//! A call waits in the lines of all its keys, and holds none meanwhile. All lines have one order, by age, so
//! calls cannot wait for each other in a circle. But a function may run a further function during its turn.
//! That inner call goes to the front, and does not wait for a holder that has an inner call too.
//!
//! A function may also wait for a call in another task, or may not be polled. If a line stands still, its
//! youngest call therefore goes next.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

use crate::{
    home::process_id,
    listing::{RangeJson, RowName},
};

/// How often the youngest call looks whether its line stands still.
const TURN_LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// How long the youngest go first after the oldest call has run out of time in its turn. The next would, too.
/// A younger call does not prolong this time, or a trickle of dropped calls would starve the old ones.
const RUSH_TIME: Duration = Duration::from_secs(1);

/// The numbers of inner calls are lower by this much.
const INNER_HEAD_START: u64 = 1 << 62;

/// The calls of all clients, because a function may use another client.
static NEXT_CALL: AtomicU64 = AtomicU64::new(INNER_HEAD_START);

tokio::task_local! {
    /// The call whose function is being polled, if a turn is held meanwhile.
    static RUNNING: Option<u64>;
}

/// What a condition is about.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    /// The table, the row and the column.
    Cell([String; 3]),
    Row(RowName),
    Range(RangeJson),
}

#[derive(Debug, Default)]
pub(super) struct Lines(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    process: u32,
    /// Each inner call that is under way, after its outer one.
    inner_calls: BTreeSet<(u64, u64)>,
    lines: BTreeMap<Subject, Line>,
    /// When a commit has last failed, and its subjects.
    last_loss: Option<(Instant, Vec<Subject>)>,
}

#[derive(Debug, Default)]
struct Line {
    waiting: BTreeMap<u64, Arc<Notify>>,
    holder: Option<u64>,
    stalls_at: Option<Instant>,
    served_at: Option<Instant>,
    rushes_until: Option<Instant>,
}

impl Line {
    fn ends_with(&self, call: u64) -> bool {
        self.waiting.keys().next_back() == Some(&call)
    }

    fn admits(&self, call: u64) -> bool {
        let mut calls = self.waiting.keys();
        let following =
            if self.rushes_until > Some(Instant::now()) { calls.next_back() } else { calls.next() };
        (self.holder.is_none() && following == Some(&call))
            || (self.ends_with(call) && self.stalls_at <= Some(Instant::now()))
    }

    fn remove(&mut self, call: u64) {
        self.waiting.remove(&call);
        let mut calls = self.waiting.values();
        [calls.next(), calls.next_back()].into_iter().flatten().for_each(|woken| woken.notify_one());
    }
}

impl Lines {
    pub(super) fn has(&self, subject: &Subject) -> bool {
        self.lock().lines.contains_key(subject)
    }

    pub(super) fn note_loss(&self, subjects: Vec<Subject>) {
        self.lock().last_loss = Some((Instant::now(), subjects));
    }

    /// Returns whether the last commit that has failed was recent, and had one of these subjects.
    pub(super) fn has_lost(&self, subjects: &[Subject], within: Duration) -> bool {
        self.lock()
            .last_loss
            .as_ref()
            .is_some_and(|(at, lost)| at.elapsed() < within && subjects.iter().any(|it| lost.contains(it)))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One call's place in the lines.
pub(super) struct Turn<'a> {
    lines: &'a Lines,
    call: u64,
    /// Its entry among the inner calls, if it is one.
    as_inner: Option<(u64, u64)>,
    woken: Arc<Notify>,
    subjects: Vec<Subject>,
    length: Duration,
    is_waiting: bool,
    /// Whether the call has got its answer from the cluster.
    pub(super) is_served: bool,
}

impl<'a> Turn<'a> {
    pub(super) fn new(lines: &'a Lines) -> Self {
        let (process, mut state) = (process_id(), lines.lock());
        // The calls of a parent process never leave their lines here.
        if std::mem::replace(&mut state.process, process) != process {
            state.lines.clear();
        }
        let outer = RUNNING.try_with(|call| *call).ok().flatten();
        let call = NEXT_CALL.fetch_add(1, Relaxed) - outer.map_or(0, |_| INNER_HEAD_START);
        let as_inner = outer.map(|outer| (outer, call));
        state.inner_calls.extend(as_inner);
        let (woken, subjects, length) = Default::default();
        Self { lines, call, as_inner, woken, subjects, length, is_waiting: false, is_served: false }
    }

    /// Encloses a poll of the call's function.
    pub(super) fn running<T>(&self, poll: impl FnOnce() -> T) -> T {
        RUNNING.sync_scope((!self.subjects.is_empty() || self.as_inner.is_some()).then_some(self.call), poll)
    }

    /// Gives up any other subjects, and asks to have these for some time. Returns whether it has them now.
    pub(super) fn ask(&mut self, subjects: Vec<Subject>, length: Duration) -> bool {
        let mut state = self.lines.lock();
        self.leave(&mut state);
        for subject in &subjects {
            state.lines.entry(subject.clone()).or_default().waiting.insert(self.call, self.woken.clone());
        }
        (self.subjects, self.length) = (subjects, length);
        self.take(&mut state)
    }

    pub(super) fn step_back(&mut self) {
        let mut state = self.lines.lock();
        self.leave(&mut state);
        self.call = NEXT_CALL.fetch_add(1, Relaxed);
    }

    /// Waits for the turn, or the deadline. No time counts while the line moves.
    pub(super) async fn wait(&mut self, deadline: &mut Instant) {
        let grace = *deadline - Instant::now();
        while self.is_waiting {
            let until = {
                let (mut state, now) = (self.lines.lock(), Instant::now());
                let served = self.own(&state).filter_map(|line| line.served_at);
                *deadline = served.map(|at| at + grace).fold(*deadline, Ord::max);
                if *deadline <= now || self.take(&mut state) {
                    return;
                }
                let is_last = self.own(&state).any(|line| line.ends_with(self.call));
                if is_last { Ord::min(*deadline, now + TURN_LOOK_INTERVAL) } else { *deadline }
            };
            // The next look tells what has ended the wait.
            let _ = timeout_at(until, self.woken.notified()).await;
        }
    }

    fn own<'s>(&'s self, state: &'s State) -> impl Iterator<Item = &'s Line> {
        self.subjects.iter().filter_map(|subject| state.lines.get(subject))
    }

    fn take(&mut self, state: &mut State) -> bool {
        let has_inner = |holder| state.inner_calls.range((holder, 0)..(holder + 1, 0)).next().is_some();
        let may_pass = |line: &Line| self.as_inner.is_some() && line.holder.is_some_and(has_inner);
        let is_admitted = self.own(state).all(|line| line.admits(self.call) || may_pass(line));
        for subject in self.subjects.iter().filter(|_| is_admitted) {
            let Some(line) = state.lines.get_mut(subject) else { continue };
            (line.holder, line.stalls_at) = (Some(self.call), Some(Instant::now() + self.length));
            line.remove(self.call);
        }
        self.is_waiting = !is_admitted;
        is_admitted
    }

    fn leave(&mut self, state: &mut State) {
        for subject in self.subjects.drain(..) {
            let Some(line) = state.lines.get_mut(&subject) else { continue };
            if line.holder == Some(self.call) {
                (line.holder, line.stalls_at) = (None, Some(Instant::now() + self.length));
            }
            line.remove(self.call);
            if line.holder.is_none() && line.waiting.is_empty() {
                state.lines.remove(&subject);
            }
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut state = self.lines.lock();
        if let Some(entry) = &self.as_inner {
            state.inner_calls.remove(entry);
        }
        for subject in &self.subjects {
            match state.lines.get_mut(subject) {
                Some(line) if self.is_served => line.served_at = Some(Instant::now()),
                Some(line)
                    if line.holder == Some(self.call) && line.waiting.range(..self.call).next().is_none() =>
                {
                    line.rushes_until = Some(Instant::now() + RUSH_TIME)
                }
                _ => {}
            }
        }
        self.leave(&mut state);
    }
}

#[cfg(test)]
mod tests {
    use std::{
        pin::pin,
        task::{Context, Waker},
    };

    use super::*;

    const LENGTH: Duration = Duration::from_secs(1);

    fn asking<'a>(lines: &'a Lines, keys: &[&str]) -> Turn<'a> {
        let mut turn = Turn::new(lines);
        turn.ask(keys.iter().map(|key| Subject::Cell(["t", key, "c"].map(String::from))).collect(), LENGTH);
        turn
    }

    fn has_turn(turn: &mut Turn<'_>) -> bool {
        let mut deadline = Instant::now() + LENGTH;
        pin!(turn.wait(&mut deadline)).poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    #[tokio::test(start_paused = true)]
    async fn the_oldest_goes_first_unless_the_line_stands_still() {
        let lines = Lines::default();
        let mut turns =
            [&["a", "b"][..], &["b", "a"], &["a"], &["a"], &["c"]].map(|keys| asking(&lines, keys));
        assert_eq!(turns.each_mut().map(has_turn), [true, false, false, false, true]);
        let [mut first, mut turns @ ..] = turns;
        first.is_served = true;
        drop(first);
        assert_eq!(turns.each_mut().map(has_turn), [true, false, false, true]);
        tokio::time::advance(LENGTH).await;
        assert_eq!(turns.each_mut().map(has_turn), [true, false, true, true]);
        drop(turns);
        assert!(lines.lock().lines.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn crossed_inner_calls_wait_for_no_standstill() {
        let lines = Lines::default();
        let [on_a, mut on_b, mut behind] = ["a", "b", "b"].map(|key| asking(&lines, &[key]));
        let mut first = on_a.running(|| asking(&lines, &["b"]));
        assert!(!has_turn(&mut first));
        assert!(has_turn(&mut on_b.running(|| asking(&lines, &["a"]))));
        on_b.is_served = true;
        drop(on_b);
        assert_eq!([&mut behind, &mut first].map(has_turn), [false, true]);
        drop(first);
        assert!(lines.lock().inner_calls.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_rival_that_was_served_moves_the_deadline() {
        for is_served in [false, true] {
            let (lines, now) = (Lines::default(), Instant::now());
            let ([mut first, mut second], mut deadline) =
                ([(); 2].map(|()| asking(&lines, &["a"])), now + LENGTH);
            first.is_served = is_served;
            let rival = async {
                tokio::time::sleep(LENGTH / 2).await;
                drop(first);
            };
            tokio::join!(second.wait(&mut deadline), rival);
            assert_eq!(deadline > now + LENGTH, is_served);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_youngest_follows_a_call_that_has_run_out_of_time() {
        let lines = Lines::default();
        let [first, mut turns @ ..] = [(); 3].map(|()| asking(&lines, &["a"]));
        drop(first);
        assert_eq!(turns.each_mut().map(has_turn), [false, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_young_call_that_is_dropped_lets_no_further_one_pass() {
        let lines = Lines::default();
        let [first, mut old, mut middle, mut young] = [(); 4].map(|()| asking(&lines, &["a"]));
        drop(first);
        assert!(has_turn(&mut young));
        tokio::time::advance(RUSH_TIME).await;
        drop(young);
        assert_eq!([&mut middle, &mut old].map(has_turn), [false, true]);
    }
}
