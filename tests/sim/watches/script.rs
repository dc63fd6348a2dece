//! Clients as futures that run outside all nodes, so they outlive every crash. The simulation polls them once
//! in each ms. Only their single requests run on nodes, and end with those.

use std::{
    cell::{Cell, RefCell},
    future::poll_fn,
    rc::Rc,
    task::{Context, Poll, Waker},
};

use futures_util::{FutureExt as _, future::LocalBoxFuture};
use quoring::cluster::router::{Router, across::batch::WriteError};
use quoring_api::error::Error;
use rand::rngs::StdRng;
use tokio::{
    sync::oneshot::{self, error::TryRecvError},
    time::Instant,
};

use crate::{
    net::NodeIndex,
    requests::{ANSWER_MS, spawn_on},
    run,
    scenario::violation,
    world::{Failure, World},
};

/// Time beyond the timeout after which a client gives up on a node that is not running, ms.
const GRACE_MS: u64 = 1_000;

/// Interval between two attempts of [`Caller::insist`], ms.
const RETRY_MS: u64 = 100;

/// More round trips than it takes to get a lease and its lock, and to update a value.
const ROUND_TRIPS_OF_A_TURN: u64 = 20;

/// A request that waits for its node.
type Request = Box<dyn FnOnce(&World, NodeIndex)>;

/// All that a client has of the world: the time, and requests to any node.
#[derive(Default)]
pub(super) struct Caller {
    now: Cell<u64>,
    /// For how many ms the script has run. It stands still for as long as another load finishes.
    running_ms: Cell<u64>,
    longest_round_trip_ms: Cell<u64>,
    /// While this is set, no client begins a turn.
    pub(super) is_paused: Cell<bool>,
    /// Once this is set, all faults have ended, and the clients take no further turns.
    pub(super) is_ending: Cell<bool>,
    requests: RefCell<Vec<Request>>,
    /// The first error that no fault explains.
    wrong: RefCell<Option<Error>>,
}

impl Caller {
    pub(super) fn now(&self) -> u64 {
        self.now.get()
    }

    /// Returns the TTL to ask for. During the faults, a lease may end at any step of a turn. At the end, a
    /// turn must pass, so its lease must outlast the round trips between regions.
    pub(super) fn ttl_ms(&self, usual_ms: u64) -> u64 {
        let round_trips = if self.is_ending.get() { ROUND_TRIPS_OF_A_TURN } else { 0 };
        usual_ms + round_trips * self.longest_round_trip_ms.get()
    }

    /// Returns the moment of an answer that has just arrived.
    pub(super) fn returned(&self) -> u64 {
        self.now() * 10
    }

    /// Returns the moment of a call in this ms. It follows the answers that have arrived by now.
    pub(super) fn called(&self) -> u64 {
        self.returned() + 1
    }

    pub(super) async fn until(&self, mut holds: impl FnMut() -> bool) {
        poll_fn(|_| if holds() { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    /// Waits for `ms` milliseconds, or until the run is ending.
    pub(super) async fn rest(&self, ms: u64) {
        let due = self.now() + ms;
        self.until(|| self.now() >= due || self.is_ending.get()).await;
    }

    /// Waits for the next turn, for `ms` at least. Returns false if there is none.
    pub(super) async fn next_turn(&self, ms: u64) -> bool {
        self.rest(ms).await;
        self.until(|| !self.is_paused.get() || self.is_ending.get()).await;
        !self.is_ending.get()
    }

    /// Starts a task on any node. It is dropped if no node is up.
    pub(super) fn send<F>(&self, task: impl FnOnce(Router, Instant) -> F + Send + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.requests.borrow_mut().push(Box::new(|world, at| {
            drop(spawn_on(world, at, |node, deadline| task(node.router().clone(), deadline)));
        }));
    }

    /// Runs a request on any node.
    pub(super) async fn call<T: Send + 'static, F: Future<Output = Result<T, Error>> + Send + 'static>(
        &self,
        request: impl FnOnce(Router, Instant) -> F + Send + 'static,
    ) -> Result<T, Error> {
        let ((sender, mut answer), due) = (oneshot::channel(), self.now() + ANSWER_MS + GRACE_MS);
        self.send(|router, deadline| async move { drop(sender.send(request(router, deadline).await)) });
        let told = poll_fn(|_| match answer.try_recv() {
            Ok(told) => Poll::Ready(told),
            Err(TryRecvError::Empty) if self.now() < due => Poll::Pending,
            Err(_) => Poll::Ready(Err(Error::Unknown("no answer".into()))),
        });
        told.await.inspect_err(|error| self.judge(error))
    }

    /// Fails the run unless a fault explains an error.
    pub(super) fn judge(&self, error: &Error) {
        if matches!(error, Error::Invalid(_) | Error::NotFound(_) | Error::Refused(_)) {
            self.wrong.borrow_mut().get_or_insert(error.clone());
        }
    }

    /// Repeats an attempt until it succeeds, as it must in a healthy cluster.
    pub(super) async fn insist<T>(
        &self,
        what: &str,
        mut attempt: impl AsyncFnMut() -> Result<T, Error>,
    ) -> Result<T, Failure> {
        let deadline = self.running_ms.get() + run::ANSWER_MS;
        loop {
            match attempt().await {
                Ok(done) => return Ok(done),
                Err(why) if self.running_ms.get() >= deadline => {
                    return Err(Failure::TimedOut(format!("{what}: {why}")));
                }
                Err(_) => {}
            }
            let due = self.now() + RETRY_MS;
            self.until(|| self.now() >= due).await;
        }
    }
}

/// Returns the error of a write. No client here gives a reason for anything but a failure.
pub(super) fn failure(error: WriteError) -> Error {
    match error {
        WriteError::Failed(error) => error,
        other => Error::Invalid(format!("{other:?}")),
    }
}

/// A running script, which ends with a `T`.
pub(super) struct Script<T> {
    pub(super) caller: Rc<Caller>,
    /// It chooses the nodes.
    rng: StdRng,
    future: LocalBoxFuture<'static, Result<T, Failure>>,
    outcome: Option<T>,
}

impl<T> Script<T> {
    pub(super) fn new(
        rng: StdRng,
        script: impl AsyncFnOnce(&Caller) -> Result<T, Failure> + 'static,
    ) -> Self {
        let caller = Rc::new(Caller::default());
        let own = caller.clone();
        Self { caller, rng, future: async move { script(&own).await }.boxed_local(), outcome: None }
    }

    /// Runs the script for this ms.
    pub(super) fn step(&mut self, world: &World) -> Result<(), Failure> {
        if self.outcome.is_some() {
            return Ok(());
        }
        self.caller.longest_round_trip_ms.set(world.spec.longest_round_trip_ms());
        if self.caller.now.replace(world.now) < world.now {
            self.caller.running_ms.set(self.caller.running_ms.get() + 1);
        }
        let polled = self.future.poll_unpin(&mut Context::from_waker(Waker::noop()));
        if let Some(error) = self.caller.wrong.take() {
            return Err(violation(format!("at {} ms, a client is answered {error:?}", world.now)));
        }
        for request in self.caller.requests.take() {
            if let Some(at) = world.any_up(&mut self.rng) {
                request(world, at);
            }
        }
        if let Poll::Ready(outcome) = polled {
            self.outcome = Some(outcome?);
        }
        Ok(())
    }

    /// Runs the script to its end. Each of its waits has a deadline.
    pub(super) fn finish(mut self, world: &mut World) -> Result<T, Failure> {
        self.caller.is_ending.set(true);
        loop {
            if let Some(outcome) = self.outcome.take() {
                return Ok(outcome);
            }
            world.tick()?;
            self.step(world)?;
        }
    }
}
