//! The request that the current task works on.
//!
//! Calls of one request may run at the same time. Each is a *branch*: it continues a copy of the request's
//! timeline, and replaces that timeline when it ends. The result is the critical path: the call that ended
//! last, the call that had ended last when that one began, and so on.

use std::sync::Arc;

use parking_lot::Mutex;
use quoring_api::ids::{GroupId, NodeId};
use tokio::time::Instant;

use super::{
    ids::RequestId,
    timeline::{Phase, Timeline},
};

tokio::task_local! {
    static CURRENT: Scope;
}

/// The timeline of a timed request. It is shared with the tasks that take the request's entry through Raft.
pub type Timer = Arc<Mutex<Timeline>>;

/// The context of a request.
#[derive(Default)]
pub struct Scope {
    id: Option<RequestId>,
    trace_id: Option<u128>,
    timer: Option<Timer>,
    _branch: Option<Branch>,
}

/// Replaces the request's timeline when it is dropped, so a call that is given up counts, too.
struct Branch {
    own: Timer,
    request: Timer,
}

impl Drop for Branch {
    fn drop(&mut self) {
        let mut timeline = self.own.lock().clone();
        timeline.enter(Phase::Respond, Instant::now());
        *self.request.lock() = timeline;
    }
}

impl Scope {
    /// Returns the scope of a request at its gateway.
    pub fn new(id: RequestId, trace_id: Option<u128>, timer: Option<Timer>) -> Self {
        Self { id: Some(id), trace_id, timer, _branch: None }
    }

    /// Returns the scope of a timed request that another node has forwarded.
    pub fn forwarded(timer: Timer) -> Self {
        Self { timer: Some(timer), ..Self::default() }
    }

    /// Runs work in this scope. Tasks that it spawns are outside.
    pub fn run<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, work)
    }

    fn of_branch(phase: Phase) -> Self {
        let branch = timer().map(|request| {
            let mut timeline = request.lock().clone();
            timeline.enter(phase, Instant::now());
            Branch { own: Timer::new(timeline.into()), request }
        });
        Self {
            id: request_id(),
            trace_id: trace_id(),
            timer: branch.as_ref().map(|branch| branch.own.clone()),
            _branch: branch,
        }
    }
}

/// Returns the id of the current request.
pub fn request_id() -> Option<RequestId> {
    CURRENT.try_with(|scope| scope.id).ok()?
}

/// Returns the id of the current request's trace, if it has one.
pub fn trace_id() -> Option<u128> {
    CURRENT.try_with(|scope| scope.trace_id).ok()?
}

/// Returns the timer of the current request, if it is timed.
pub fn timer() -> Option<Timer> {
    CURRENT.try_with(|scope| scope.timer.clone()).ok()?
}

/// Records that the current request enters a phase.
pub fn enter(phase: Phase) {
    if let Some(timer) = timer() {
        timer.lock().enter(phase, Instant::now());
    }
}

/// Records that the current request is about to be sent to a replica.
pub fn attempt(shard: GroupId, node: NodeId, is_retry: bool) {
    if let Some(timer) = timer() {
        let mut timeline = timer.lock();
        timeline.replica = Some((shard, node));
        timeline.retries += u32::from(is_retry);
    }
}

/// Runs a call as a branch, which begins now with this phase.
pub fn branch<F: Future>(phase: Phase, call: F) -> impl Future<Output = F::Output> {
    Scope::of_branch(phase).run(call)
}

/// Works as [`branch`], but all of the call counts as this one phase.
pub fn opaque<F: Future>(phase: Phase, call: F) -> impl Future<Output = F::Output> {
    Scope { timer: None, ..Scope::of_branch(phase) }.run(call)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::{sleep, timeout};

    use super::{Phase::*, *};

    async fn spend(phase: Phase, seconds: u64) {
        enter(phase);
        sleep(Duration::from_secs(seconds)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_calls_count_by_their_critical_path() {
        let timer = Timer::new(Timeline::new(Parse, Instant::now(), false).into());
        let request = async {
            let chain = async {
                branch(Route, spend(Confirm, 2)).await;
                branch(Route, spend(Read, 3)).await;
            };
            tokio::join!(chain, branch(Route, spend(Fsync, 4)));
            opaque(Lookup, spend(Read, 7)).await;
            timeout(Duration::from_secs(1), branch(Route, spend(Hop, 9))).await.unwrap_err();
        };
        Scope::forwarded(timer.clone()).run(request).await;
        let mut totals = Vec::from_iter(timer.lock().totals().map(|(phase, took)| (phase, took.as_secs())));
        totals.retain(|(_, seconds)| *seconds > 0);
        assert_eq!(totals, [(Hop, 1), (Confirm, 2), (Read, 3), (Lookup, 7)]);
    }
}
