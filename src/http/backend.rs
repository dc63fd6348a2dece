//! The gateway's only access to the router. Every call returns: the router keeps the deadline itself and
//! knows best what happened. If it does not return in time, the gateway answers for it, [`BACKEND_GRACE`]
//! after the deadline.

use std::{future::Future, sync::Arc, time::Duration};

use futures_util::FutureExt as _;
use quoring_api::{
    command::{Command, Import, Query, Reply},
    error::Error,
    ids::{ClusterId, GroupId, KeyRange},
};
use quoring_core::ring::map::IndexedMap;
use tokio::time::{Instant, timeout_at};

use super::limits::{
    BACKEND_GRACE, DEFAULT_IDLE_TIMEOUT_MS, DEFAULT_MAX_VALUE_BYTES, DEFAULT_REQUEST_TIMEOUT_MS,
};
use crate::{
    cluster::{
        router::{self, Consistency, QueryResponse, Router, RowLocation, Target, across::Shards},
        rpc::coordinator::{Effect, LeaderRpc},
    },
    runtime::{
        clock::Clock,
        trace::{self, Phase},
    },
};

/// The target of requests.
#[derive(Clone)]
pub(crate) enum Backend {
    /// The cluster.
    Router(Router),
    /// A model of the cluster in memory.
    #[cfg(test)]
    Model(Arc<super::tests::model::Model>),
}

/// Calls the same method of the backend, whichever it is.
macro_rules! delegate {
    ($self:ident, $backend:ident => $call:expr) => {
        match $self {
            Backend::Router($backend) => $call,
            #[cfg(test)]
            Backend::Model($backend) => $call,
        }
    };
}

/// Declares methods that call the backend's method of the same name: what each takes besides a deadline, what
/// it returns, the error if it does not return in time, and how it is timed. A trait object would have to box
/// every call.
macro_rules! calls {
    ($($name:ident($($arg:ident: $type:ty),*) -> $reply:ty, or $late:ident, $timed:ident($phase:ident);)*) => {$(
        #[doc = concat!("See [`Router::", stringify!($name), "`].")]
        pub(crate) async fn $name(&self, $($arg: $type,)* deadline: Instant) -> Result<$reply, Error> {
            let call = async { delegate!(self, backend => backend.$name($($arg,)* deadline).await) };
            bound(deadline, $late, trace::$timed(Phase::$phase, call)).await
        }
    )*};
}

impl Backend {
    calls! {
        write(command: Command) -> Reply, or unknown, branch(Route);
        query(target: Target<'_>, query: Query, consistency: Consistency) -> QueryResponse,
            or unavailable, branch(Route);
        import(shard: GroupId, key_range: KeyRange, import: Import) -> (), or unknown, branch(Route);
        table_exists(table: &str) -> bool, or unavailable, opaque(Lookup);
        reset_time(shard: GroupId) -> u64, or unknown, opaque(Handle);
    }

    /// See [`Router::coordinate`].
    pub(crate) async fn coordinate<R: LeaderRpc>(
        &self,
        request: R,
        deadline: Instant,
    ) -> Result<R::Reply, Error> {
        let late: fn() -> Error = if R::EFFECT == Effect::None { unavailable } else { unknown };
        let call = async { delegate!(self, backend => backend.coordinate(request, deadline).await) };
        bound(deadline, late, call).await
    }

    /// See [`Router::clock`].
    pub(crate) fn clock(&self) -> &Clock {
        delegate!(self, backend => backend.clock())
    }

    /// See [`Router::locate`].
    pub(crate) fn locate(&self, row: &str) -> Result<RowLocation, Error> {
        delegate!(self, backend => backend.locate(row)).ok_or_else(|| self.no_shards())
    }

    /// See [`Router::map`].
    pub(crate) fn map(&self) -> Option<Arc<IndexedMap>> {
        delegate!(self, backend => backend.map())
    }

    /// See [`Router::requires_tokens`].
    pub(crate) fn requires_tokens(&self) -> Option<bool> {
        delegate!(self, backend => backend.requires_tokens())
    }

    /// See [`Router::require_map`].
    pub(crate) fn require_map(&self) -> Result<Arc<IndexedMap>, Error> {
        self.map().filter(|map| !map.shards.is_empty()).ok_or_else(|| self.no_shards())
    }

    /// Returns the cluster of this node.
    pub(crate) fn cluster(&self) -> Result<ClusterId, Error> {
        self.map().map(|map| map.cluster).ok_or_else(|| self.no_shards())
    }

    fn no_shards(&self) -> Error {
        router::no_shards(self.map().is_some())
    }

    /// Returns the longest time a request may take, in milliseconds, and the largest value, in bytes.
    pub(crate) fn settings(&self) -> (u64, u64) {
        match self.map() {
            Some(map) => (map.settings.request_timeout_ms, map.settings.max_value_bytes),
            None => (DEFAULT_REQUEST_TIMEOUT_MS, DEFAULT_MAX_VALUE_BYTES),
        }
    }

    /// Returns how long a client's connection may be idle.
    pub(crate) fn idle_timeout(&self) -> Duration {
        Duration::from_millis(self.map().map_or(DEFAULT_IDLE_TIMEOUT_MS, |map| map.settings.idle_timeout_ms))
    }
}

impl Shards for Backend {
    fn require_map(&self) -> Result<Arc<IndexedMap>, Error> {
        Backend::require_map(self)
    }

    fn clock(&self) -> &Clock {
        Backend::clock(self)
    }

    fn write(
        &self,
        command: Command,
        deadline: Instant,
    ) -> impl Future<Output = Result<Reply, Error>> + Send {
        Backend::write(self, command, deadline)
    }

    fn query(
        &self,
        target: Target<'_>,
        query: Query,
        consistency: Consistency,
        deadline: Instant,
    ) -> impl Future<Output = Result<QueryResponse, Error>> + Send {
        Backend::query(self, target, query, consistency, deadline)
    }
}

/// Waits for a call, and returns the error `late` if it does not return in time. An `async fn` would hold
/// the call twice, which doubles the memory that each request moves.
pub(crate) fn bound<T>(
    deadline: Instant,
    late: fn() -> Error,
    call: impl Future<Output = Result<T, Error>>,
) -> impl Future<Output = Result<T, Error>> {
    timeout_at(deadline + BACKEND_GRACE, call).map(move |reply| reply.unwrap_or_else(|_| Err(late())))
}

/// Returns the error of a late call that changes something.
pub(crate) fn unknown() -> Error {
    Error::Unknown("no reply in time; the request may have been applied".into())
}

/// Returns the error of a late call that only reads.
pub(crate) fn unavailable() -> Error {
    Error::Unavailable("no reply in time; try again".into())
}
