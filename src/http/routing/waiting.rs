//! A request that waits, or an event stream. It gives up its places among the requests that work, and ends
//! when its node stops, its client leaves, or its token no longer allows it.

use std::{sync::Arc, time::Duration};

use quoring_api::{command::Timestamp, format::ClusterVersion, ids::Epoch};
use quoring_core::auth::Caller;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

use super::{access, request::Call};
use crate::{
    cluster::router::watch::Waker,
    http::{
        backend::Backend,
        context::Gateway,
        error::Problem,
        server::signals::Signals,
        wait_limits::{self, WaitKind, WaitPermit},
    },
    runtime::{
        metrics::HTTP_REQUESTS_IN_FLIGHT,
        trace::{self, Phase},
    },
};

/// The time limit of the last read of a request whose node stops.
const LAST_READ_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause before a cell is read again that has expired by this node's clock, but not by its shard's time.
const EXPIRY_RETRY_PAUSE: Duration = Duration::from_millis(250);

/// What has ended a wait early.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Interruption {
    Stopping,
    /// The client has closed its side.
    Gone,
    /// The caller's token may have changed.
    NewMap,
    /// Another token has got its place.
    Displaced,
}

/// A request that counts among the node's waiters.
pub(crate) struct Waiting {
    permit: WaitPermit,
    kind: WaitKind,
    signals: Arc<Signals>,
    stopping: watch::Receiver<bool>,
    epochs: watch::Receiver<Epoch>,
    ends_connection: bool,
}

impl Waiting {
    /// Counts a request among the waiters. The caller checks its token afterwards.
    pub(crate) fn begin(call: &mut Call, kind: WaitKind) -> Result<Self, Problem> {
        let signals = call.wait_context.take().map(|wait_context| wait_context.signals).unwrap_or_default();
        Self::enter(&call.gateway, &call.caller, signals, kind)
    }

    /// Does the same for a request that has no route.
    pub(crate) fn enter(
        gateway: &Gateway,
        caller: &Caller,
        signals: Arc<Signals>,
        kind: WaitKind,
    ) -> Result<Self, Problem> {
        let permit = gateway.wait_limits.enter(kind, caller.id(), signals.waiters.clone());
        // The refused client would keep its connection, and many of them would leave none for other requests.
        let permit = permit.inspect_err(|_| signals.set_body_unread(true))?;
        signals.set_waiting(Some(gateway.wait_limits.clone()));
        if kind == WaitKind::Request {
            metrics::gauge!(HTTP_REQUESTS_IN_FLIGHT).decrement(1.0);
        }
        let (stopping, epochs) = (gateway.shutting_down.subscribe(), gateway.backend.epochs());
        Ok(Self { permit, kind, signals, stopping, epochs, ends_connection: false })
    }

    /// Records that no request follows on the connection. It is still cut off if its end is not read.
    pub(crate) fn end_with_connection(&mut self) {
        self.ends_connection = true;
    }

    /// Waits for an interruption.
    pub(crate) async fn interrupted(&mut self) -> Interruption {
        tokio::select! {
            biased;
            _ = self.stopping.wait_for(|stopping| *stopping) => Interruption::Stopping,
            () = self.signals.client_gone() => Interruption::Gone,
            () = self.permit.displaced() => Interruption::Displaced,
            Ok(()) = self.epochs.changed() => Interruption::NewMap,
        }
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        if !self.ends_connection {
            self.signals.set_waiting(None);
        }
        if self.kind == WaitKind::Request {
            metrics::gauge!(HTTP_REQUESTS_IN_FLIGHT).increment(1.0);
        }
    }
}

/// The time for which a request may wait.
pub(crate) struct Wait {
    until: Instant,
    is_over: bool,
    waiting: Option<Waiting>,
}

impl Wait {
    /// Returns the wait of a request with `?wait=`.
    pub(crate) fn of(call: &Call) -> Result<Option<Self>, Problem> {
        let Some(wait) = call.params()?.wait()? else { return Ok(None) };
        call.require_version(ClusterVersion::WATCHES)?;
        Ok(Some(Self::lasting(wait)))
    }

    /// Returns a wait that begins now.
    pub(crate) fn lasting(wait: Duration) -> Self {
        Self { until: Instant::now() + wait, is_over: wait.is_zero(), waiting: None }
    }

    /// Returns whether the next answer is the last one.
    pub(crate) fn is_over(&self) -> bool {
        self.is_over
    }

    /// Takes a place among those that wait, unless the request has one.
    pub(crate) fn enter(&mut self, call: &mut Call) -> Result<&mut Waiting, Problem> {
        let waiting = self.waiting.take().map_or_else(|| Waiting::begin(call, WaitKind::Request), Ok)?;
        Ok(self.waiting.insert(waiting))
    }

    /// Waits for `work`; `None` if the wait is over first. `check` tests the caller's rights, now and
    /// whenever they may have changed. The request gets a new deadline for its next read.
    pub(crate) async fn on<T>(
        &mut self,
        call: &mut Call,
        check: impl Fn(&Caller) -> Result<(), Problem>,
        work: impl Future<Output = T>,
    ) -> Result<Option<T>, Problem> {
        let (until, began, mut timeout) = (self.until, Instant::now(), call.timeout);
        let waiting = self.enter(call)?;
        let mut renew = || access::renew(&call.gateway, &mut call.caller).and_then(|()| check(&call.caller));
        let mut work = std::pin::pin!(trace::opaque(Phase::Wait, work));
        let done = async {
            loop {
                renew()?;
                let interruption = tokio::select! {
                    biased;
                    interruption = waiting.interrupted() => interruption,
                    () = sleep_until(until) => return Ok(None),
                    done = &mut work => return Ok(Some(done)),
                };
                match interruption {
                    Interruption::NewMap => continue,
                    Interruption::Stopping => timeout = timeout.min(LAST_READ_TIMEOUT),
                    Interruption::Gone => {}
                    Interruption::Displaced => return Err(wait_limits::displaced()),
                }
                return Ok::<_, Problem>(None);
            }
        };
        let done = done.await;
        waiting.signals.add_waited(began.elapsed());
        let done = done?;
        renew()?;
        (self.is_over, call.deadline) = (done.is_none(), Instant::now() + timeout);
        Ok(done)
    }

    /// Waits until a cell should be read again: it may have changed, it expires, or the wait is over.
    pub(crate) async fn on_cell(
        &mut self,
        call: &mut Call,
        check: impl Fn(&Caller) -> Result<(), Problem>,
        waker: &mut Waker<Backend>,
        expires_at: Option<Timestamp>,
    ) -> Result<(), Problem> {
        let now = call.backend().clock().now();
        let left = expires_at.map(|at| at.0.checked_sub(now.0).filter(|ms| *ms > 0));
        let left = left.map(|ms| ms.map_or(EXPIRY_RETRY_PAUSE, Duration::from_millis));
        let changed = async {
            match left {
                Some(left) => tokio::time::timeout(left, waker.changed()).await.unwrap_or(Ok(())),
                None => waker.changed().await,
            }
        };
        Ok(self.on(call, check, changed).await?.unwrap_or(Ok(()))?)
    }
}
