//! A call of a transaction function as its requests see it: its age, its clock, and the runs whose function
//! makes a request.

use std::{
    fmt,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::time::{Instant, timeout};

use super::{Error, Request, Server, liveness::FIRST_PROBE_DELAY};

/// A commit across shards takes about as long as this many reads.
const COMMIT_READS: u32 = 3;

tokio::task_local! {
    /// The scope of the function that is being polled.
    pub(super) static SCOPE: Scope;
}

/// On whose behalf a task makes its requests.
#[derive(Debug, Clone)]
pub(super) struct Scope {
    pub(super) call: Arc<Call>,
    /// The runs that a write would be outside of, outermost first.
    pub(super) runs: Vec<Arc<dyn Outside>>,
    /// Whether the requests are those of the call's own transaction.
    pub(super) is_transaction: bool,
}

impl Scope {
    pub(super) fn current() -> Option<Self> {
        SCOPE.try_with(Clone::clone).ok()
    }
}

/// A run that hears of the writes which its function makes past its transaction.
pub(super) trait Outside: fmt::Debug + Send + Sync {
    /// Takes a write before it is sent, because the function may not await it. Returns a number if the write
    /// spoils the run, and an error if it must not be sent.
    fn note(&self, request: &Request, servers: &[Server], is_transaction: bool)
    -> Result<Option<u64>, Error>;

    /// Learns that the write with this number was not applied.
    fn retract(&self, number: u64);
}

/// When the cluster has last served a caller ahead in a queue.
#[derive(Debug, Default)]
pub(super) struct Served(Mutex<(Option<Instant>, Option<Arc<Served>>)>);

impl Served {
    pub(super) fn at(&self) -> Option<Instant> {
        let (at, followed) = &*self.0.lock().unwrap_or_else(PoisonError::into_inner);
        followed.as_ref().and_then(|followed| followed.at()).max(*at)
    }

    pub(super) fn note(&self) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).0 = Some(Instant::now());
    }

    /// Lets this queue move whenever another one does, in place of the one that it has followed so far.
    pub(super) fn follow(&self, other: Option<Arc<Served>>) {
        let (at, followed) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        *at = std::mem::replace(followed, other).and_then(|last| last.at()).max(*at);
    }
}

/// The clock stops in a queue up to the moment at which the cluster has last served a caller ahead.
///
/// For example, a call with a timeout of 15 s waits for a minute behind a burst, and has spent nothing. If
/// the cluster stops serving that burst, the call ends 15 s later.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) timeout: Duration,
    pub(super) age: Instant,
    /// The number of calls around this one, from the outermost that held a turn when it made the next.
    pub(super) depth: u32,
    outer: Option<Arc<Call>>,
    is_patient: bool,
    began: Instant,
    state: Mutex<State>,
}

#[derive(Debug)]
pub(super) struct State {
    /// How long its last run has taken.
    pub(super) run: Duration,
    /// How long a request may take beyond the delay of a probe. The first has as long as an attempt.
    allowance: Duration,
    /// When a request of this call, or of one that it has waited for, was last overdue.
    pub(super) overdue_at: Option<Instant>,
    pub(super) has_turn: bool,
    /// The calls under way that its function has made, and that count as older.
    pub(super) inner_calls: usize,
    stopped: Duration,
    stopped_until: Instant,
    waits: Vec<(Arc<Served>, Instant)>,
    /// What the clock showed when each request under way began.
    requests: Vec<Duration>,
}

impl Call {
    pub(super) fn new(timeout: Duration, is_patient: bool, outer: Option<Arc<Call>>) -> Self {
        let (began, mut depth) = (Instant::now(), 0);
        if let Some(outer) = &outer {
            let mut state = outer.state();
            if state.has_turn || outer.depth > 0 {
                (depth, state.inner_calls) = (outer.depth + 1, state.inner_calls + 1);
            }
        }
        let state = Mutex::new(State {
            run: Duration::ZERO,
            allowance: timeout / 2,
            overdue_at: None,
            has_turn: false,
            inner_calls: 0,
            stopped: Duration::ZERO,
            stopped_until: began,
            waits: Vec::new(),
            requests: Vec::new(),
        });
        let age = outer.as_ref().map_or(began, |outer| outer.age);
        Self { timeout, age, depth, outer, is_patient, began, state }
    }

    /// Tells the call around this one that it waits for it no longer.
    pub(super) fn end(&self) {
        if let Some(outer) = self.outer.as_ref().filter(|_| self.depth > 0) {
            outer.state().inner_calls -= 1;
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn run(&self) -> Duration {
        self.state().run
    }

    pub(super) fn spent(&self) -> Duration {
        let State { stopped, stopped_until, waits, .. } = &mut *self.state();
        for (queue, since) in waits.iter() {
            let start = Ord::max(*since, *stopped_until);
            if let Some(served_at) = queue.at().filter(|at| *at > start) {
                (*stopped, *stopped_until) = (*stopped + (served_at - start), served_at);
            }
        }
        self.began.elapsed().saturating_sub(*stopped)
    }

    pub(super) fn left(&self) -> Duration {
        self.timeout.saturating_sub(self.spent())
    }

    /// Returns `None` if the call's time ends before its work does.
    pub(super) async fn within<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        while let Some(left) = Some(self.left()).filter(|left| !left.is_zero()) {
            if let Ok(result) = timeout(left, &mut work).await {
                return Some(result);
            }
        }
        None
    }

    /// Stops the clocks of this call and of those around it. A call with a timeout of its own counts a line.
    pub(super) fn waiting(&self, queue: &Arc<Served>, is_line: bool) -> Waiting<'_> {
        let calls = std::iter::successors(Some(self), |call| call.outer.as_deref());
        let (calls, since) =
            (Vec::from_iter(calls.filter(|call| call.is_patient || !is_line)), Instant::now());
        for call in &calls {
            call.state().waits.push((Arc::clone(queue), since));
        }
        Waiting { calls, queue: Arc::clone(queue), since }
    }

    pub(super) fn requesting(&self) -> Requesting<'_> {
        let sent = self.spent();
        self.state().requests.push(sent);
        Requesting { call: self, sent }
    }

    pub(super) fn note_overdue(&self, at: Option<Instant>) {
        let mut state = self.state();
        state.overdue_at = state.overdue_at.max(at);
    }

    /// Returns `overdue_at`, with the requests that are still under way.
    pub(super) fn last_overdue(&self) -> Option<Instant> {
        let spent = self.spent();
        let mut state = self.state();
        if state
            .requests
            .first()
            .is_some_and(|sent| spent.saturating_sub(*sent) > FIRST_PROBE_DELAY + state.allowance)
        {
            state.overdue_at = Some(Instant::now());
        }
        state.overdue_at
    }
}

/// Lasts as long as a wait in a queue.
pub(super) struct Waiting<'a> {
    calls: Vec<&'a Call>,
    queue: Arc<Served>,
    since: Instant,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        for call in &self.calls {
            // This settles the time for which the clock has stopped.
            call.spent();
            let waits = &mut call.state().waits;
            let is_own = |(queue, since): &(_, _)| Arc::ptr_eq(queue, &self.queue) && *since == self.since;
            if let Some(index) = waits.iter().position(is_own) {
                waits.remove(index);
            }
        }
    }
}

/// Lasts as long as a request of the call's transaction.
pub(super) struct Requesting<'a> {
    call: &'a Call,
    sent: Duration,
}

impl Drop for Requesting<'_> {
    fn drop(&mut self) {
        self.call.last_overdue();
        let took = self.call.spent().saturating_sub(self.sent);
        let State { requests, allowance, .. } = &mut *self.call.state();
        *allowance = Ord::min(*allowance, COMMIT_READS * took);
        if let Some(index) = requests.iter().position(|sent| *sent == self.sent) {
            requests.remove(index);
        }
    }
}
