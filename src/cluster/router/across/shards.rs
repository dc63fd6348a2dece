//! The access to single shards, on which all requests that span shards are built.

use std::{future::Future, sync::Arc};

use futures_util::{FutureExt as _, TryFutureExt as _};
use quoring_api::{
    command::{Command, Query, Reply},
    error::Error,
    ids::{GroupId, KeyRange},
};
use quoring_core::ring::map::{ClusterMap, IndexedMap};
use tokio::time::Instant;

use crate::{
    cluster::{
        router::{Router, Target},
        rpc::shard::{Consistency, Covered, QueryResponse, TypedQuery},
    },
    runtime::{
        clock::{Clock, Moment},
        read_cell::WithoutLeases as _,
    },
};

/// The most shards that one request queries at once.
pub(crate) const MAX_PARALLEL_SHARDS: usize = 16;

/// How often a request retries with a new map when a shard has been split or merged.
pub(super) const MAX_MAP_RETRIES: usize = 3;

/// The shards of a cluster: a [`Router`], or something that stands in front of one.
pub trait Shards: Sync {
    /// See [`Router::require_map`].
    fn require_map(&self) -> Result<Arc<IndexedMap>, Error>;

    /// See [`Router::clock`].
    fn clock(&self) -> &Clock;

    /// Proposes a command whose rows lie in one shard, and says which writes the reply follows. If the map
    /// places the rows in several shards, this fails with [`Error::WrongShard`] and has no effect.
    fn write_covered(
        &self,
        command: Command,
        deadline: Instant,
    ) -> impl Future<Output = Result<(Reply, Option<Covered>), Error>> + Send;

    /// Sends a query to one shard, and says which writes the response shows.
    fn query_covered(
        &self,
        target: Target<'_>,
        query: Query,
        consistency: Consistency,
        deadline: Instant,
    ) -> impl Future<Output = Result<(QueryResponse, Option<Covered>), Error>> + Send;

    // These two methods are released adapters. A trait's methods cannot move to `crate::released`.
    #[cfg(not(test))]
    #[doc(hidden)]
    fn write(
        &self,
        command: Command,
        deadline: Instant,
    ) -> impl Future<Output = Result<Reply, Error>> + Send {
        self.write_covered(command, deadline).map(|reply| Ok(reply?.0))
    }

    #[cfg(not(test))]
    #[doc(hidden)]
    fn query(
        &self,
        target: Target<'_>,
        query: Query,
        consistency: Consistency,
        deadline: Instant,
    ) -> impl Future<Output = Result<QueryResponse, Error>> + Send {
        self.query_covered(target, query, consistency, deadline).map(|response| Ok(response?.0))
    }

    /// Sends a query to one shard, and returns the reply that belongs to its type.
    fn ask<Q: TypedQuery>(
        &self,
        target: Target<'_>,
        query: Q,
        consistency: Consistency,
        deadline: Instant,
    ) -> impl Future<Output = Result<QueryResponse<Q::Reply>, Error>> + Send {
        self.query_covered(target, query.into_query(), consistency, deadline)
            .map(|response| response?.0.typed::<Q>())
    }
}

impl Shards for Router {
    fn require_map(&self) -> Result<Arc<IndexedMap>, Error> {
        Router::require_map(self)
    }

    fn clock(&self) -> &Clock {
        Router::clock(self)
    }

    fn write_covered(
        &self,
        command: Command,
        deadline: Instant,
    ) -> impl Future<Output = Result<(Reply, Option<Covered>), Error>> + Send {
        self.propose_command(command, deadline).map_ok(|(reply, covered)| (reply.without_leases(), covered))
    }

    fn query_covered(
        &self,
        target: Target<'_>,
        query: Query,
        consistency: Consistency,
        deadline: Instant,
    ) -> impl Future<Output = Result<(QueryResponse, Option<Covered>), Error>> + Send {
        self.send_query(target, query.into(), consistency, deadline).map(|answer| {
            let (response, covered) = answer?;
            Ok((response.plain()?.without_leases(), covered))
        })
    }
}

/// Returns the group and the key range of every shard, in ring order.
pub(super) fn every_shard(map: &ClusterMap) -> Vec<(GroupId, KeyRange)> {
    map.arcs().map(|(key_range, shard)| (shard.group, key_range)).collect()
}

/// Returns the moment of a result to which no shard has contributed yet. Only stale reads report one.
pub(super) fn initial_as_of(shards: &impl Shards, consistency: Consistency) -> Option<Moment> {
    (consistency == Consistency::Stale).then(|| shards.clock().moment())
}

/// Returns the moment that holds for both, the earlier one, if both are known.
pub(crate) fn min_as_of(one: Option<Moment>, other: Option<Moment>) -> Option<Moment> {
    one.zip(other).map(|(one, other)| one.min(other))
}
