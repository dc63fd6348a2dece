//! Lets a bounded number of callers in, the oldest first.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{
    sync::oneshot,
    time::{Instant, timeout_at},
};

use super::calls::{Call, Served};

/// A caller's age, and the number of its arrival.
type Rank = (Instant, u64);

#[derive(Debug)]
pub(super) struct Gate {
    pub(super) served: Arc<Served>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    free: usize,
    queue: BTreeMap<Rank, oneshot::Sender<()>>,
    arrivals: u64,
}

/// A request as its queues see it.
pub(super) struct Caller<'a> {
    /// The function that makes the request.
    pub(super) call: Option<&'a Call>,
    /// That of the function, or each function of a burst would get one request further before the first ends.
    age: Instant,
    /// From when its time counts. That is later by the time for which its clock has stopped.
    pub(super) began: Instant,
}

impl<'a> Caller<'a> {
    pub(super) fn new(call: Option<&'a Call>) -> Self {
        let began = Instant::now();
        Self { call, age: call.map_or(began, |call| call.age), began }
    }
}

/// A place inside a gate, or in its queue.
pub(super) struct Ticket<'a> {
    gate: &'a Gate,
    rank: Option<Rank>,
    /// Whether the cluster has answered the caller, so that the queue counts as moving.
    pub(super) is_served: bool,
}

impl Gate {
    pub(super) fn new(places: usize) -> Self {
        let state = State { free: places, queue: BTreeMap::new(), arrivals: 0 };
        Self { served: Arc::default(), state: Mutex::new(state) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for a place, or returns `None` once the caller has spent `limit`.
    ///
    /// The caller's clock stops until the cluster has last served a caller ahead. For example, 10,000 puts
    /// with a timeout of 15 s all succeed at 500 a second. If the cluster is down, they all fail after 15 s.
    pub(super) async fn enter(&self, caller: &mut Caller<'_>, limit: Duration) -> Option<Ticket<'_>> {
        let (ticket, mut admission) = {
            let mut state = self.state();
            if state.free > 0 {
                state.free -= 1;
                return Some(Ticket { gate: self, rank: None, is_served: false });
            }
            state.arrivals += 1;
            let (rank, (sender, admission)) = ((caller.age, state.arrivals), oneshot::channel());
            state.queue.insert(rank, sender);
            (Ticket { gate: self, rank: Some(rank), is_served: false }, admission)
        };
        let (mut since, _waiting) =
            (Instant::now(), caller.call.map(|call| call.waiting(&self.served, false)));
        loop {
            let is_admitted = timeout_at(caller.began + limit, &mut admission).await.is_ok();
            if let Some(served_at) = self.served.at().filter(|at| *at > since) {
                (caller.began, since) = (caller.began + (served_at - since), served_at);
            }
            if caller.began.elapsed() >= limit {
                return None;
            }
            if is_admitted {
                return Some(ticket);
            }
        }
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let mut state = self.gate.state();
        if self.rank.is_some_and(|rank| state.queue.remove(&rank).is_some()) {
            return;
        }
        let Some((_, following)) = state.queue.pop_first() else {
            state.free += 1;
            return;
        };
        drop(state);
        if self.is_served {
            self.gate.served.note();
        }
        // A caller that is leaving just now passes the place on by its own ticket.
        let _ = following.send(());
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Stays for a second, and returns when it has entered.
    async fn visit(gate: &Gate, call: Option<&Call>, is_served: bool) -> Option<Instant> {
        let mut ticket = gate.enter(&mut Caller::new(call), 3 * SECOND / 2).await?;
        let entered = Instant::now();
        sleep(SECOND).await;
        ticket.is_served = is_served;
        Some(entered)
    }

    #[tokio::test(start_paused = true)]
    async fn the_clock_stops_only_while_the_cluster_serves() {
        for is_served in [false, true] {
            let gate = Gate::new(1);
            let visit = || visit(&gate, None, is_served);
            let (_, second, third, fourth) = tokio::join!(biased; visit(), visit(), visit(), visit());
            assert_eq!([second, third, fourth].map(|at| at.is_some()), [true, is_served, is_served]);
            assert_eq!(gate.state().free, 1);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_old_function_goes_first_and_its_clock_stops_too() {
        let (gate, old) = (Gate::new(1), Call::new(60 * SECOND, false, None));
        sleep(SECOND).await;
        let (_, plain, of_function) = tokio::join!(biased; visit(&gate, None, true), visit(&gate, None, true), visit(&gate, Some(&old), true));
        assert!(of_function.unwrap() < plain.unwrap());
        assert_eq!((old.age.elapsed().as_secs(), old.spent().as_secs()), (4, 3));
    }
}
