//! Lets a client's functions take turns for the keys and ranges that they compete for. No result depends on
//! this.
//!
//! A call waits in the lines of all its keys, and holds none meanwhile. All lines have one order, by age, so
//! calls cannot wait for each other in a circle. But a function may wait for a call of its own, or may not be
//! polled. If a line stands still, its youngest call therefore goes next, which a nested call usually is.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

use crate::{home::process_id, listing::RangeJson};

/// How often the youngest call looks whether its line stands still.
const TURN_LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// How long the youngest go first after a call has run out of time in its turn. The oldest would, too.
const RUSH_TIME: Duration = Duration::from_secs(1);

/// What a condition is about.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    /// The table, the row and the column.
    Cell([String; 3]),
    Range(RangeJson),
}

#[derive(Debug, Default)]
pub(super) struct Lines(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    process: u32,
    calls: u64,
    lines: BTreeMap<Subject, Line>,
    /// The commit that has failed last, and its subjects.
    last_loss: Option<(Backoff, Vec<Subject>)>,
}

/// The pause after a commit has failed.
#[derive(Debug, Clone, Copy)]
pub(super) struct Backoff {
    pub(super) ends_at: Instant,
    pub(super) doublings: f64,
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

    pub(super) fn note_loss(&self, backoff: Backoff, subjects: Vec<Subject>) {
        self.lock().last_loss = Some((backoff, subjects));
    }

    /// Returns the backoff of the commit that has failed last, if that commit had one of these subjects.
    pub(super) fn last_backoff(&self, subjects: &[Subject]) -> Option<Backoff> {
        let state = self.lock();
        let (backoff, lost) = state.last_loss.as_ref()?;
        subjects.iter().any(|it| lost.contains(it)).then_some(*backoff)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One call's place in the lines.
pub(super) struct Turn<'a> {
    lines: &'a Lines,
    call: u64,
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
        state.calls += 1;
        let (woken, subjects, length) = Default::default();
        Self { lines, call: state.calls, woken, subjects, length, is_waiting: false, is_served: false }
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
        state.calls += 1;
        self.call = state.calls;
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
        let is_admitted = self.own(state).all(|line| line.admits(self.call));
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
        for subject in &self.subjects {
            match state.lines.get_mut(subject) {
                Some(line) if self.is_served => line.served_at = Some(Instant::now()),
                Some(line) if line.holder == Some(self.call) => {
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
}
