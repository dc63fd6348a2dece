//! Bounded and session reads: any replica answers, and the reader checks whether the answer keeps its
//! promise. An answer that proves too little is dropped, and the read is repeated as a linearizable one.
//!
//! Every reply of a shard says how far the shard had come ([`Covered`]), and a session notes all of them.

use std::sync::Arc;

use parking_lot::Mutex;
use quoring_api::{
    command::{Command, Query, Reply, Version},
    error::Error,
};
use quoring_core::ring::map::IndexedMap;
use tokio::time::Instant;

use super::shards::Shards;
use crate::{
    cluster::{
        router::Target,
        rpc::shard::{Consistency, Covered, QueryResponse},
    },
    runtime::{clock::Clock, metrics::REPLICA_READS_TOTAL},
};
pub use quoring_core::ring::frontier::Frontier;

/// What a read at any replica must show.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Promise {
    /// Every write that was acknowledged at least this long before the read.
    Bounded {
        /// That time, in milliseconds.
        max_stale_ms: u64,
    },
    /// All that the session has written and read.
    Session,
}

/// Shards as one session sees them. A [`Consistency::Stale`] query keeps the promise, if there is one.
pub struct Session<S> {
    shards: S,
    promise: Option<Promise>,
    seen: Arc<Mutex<Seen>>,
}

struct Seen {
    frontier: Frontier,
    has_reply: bool,
}

impl<S: Shards> Session<S> {
    /// Continues a session from its frontier. A new session has the default one.
    pub fn new(shards: S, frontier: Frontier, promise: Option<Promise>) -> Self {
        Self { shards, promise, seen: Arc::new(Mutex::new(Seen { frontier, has_reply: false })) }
    }

    /// Returns the same session on another way to the shards.
    pub(crate) fn through(&self, shards: S) -> Self {
        Self { shards, promise: self.promise, seen: self.seen.clone() }
    }

    /// Returns all that the session has seen.
    pub fn frontier(&self) -> Frontier {
        self.seen.lock().frontier.clone()
    }

    /// Returns whether a shard has replied since [`Session::new`].
    pub fn has_reply(&self) -> bool {
        self.seen.lock().has_reply
    }

    /// Notes replies. Only those that did not pass through the session need this, as in a transaction.
    pub fn note<'a>(&self, replies: impl IntoIterator<Item = &'a Covered>) {
        let mut seen = self.seen.lock();
        for covered in replies {
            seen.frontier.raise(covered.key_range, covered.version);
            seen.has_reply = true;
        }
    }

    /// Returns the version that a replica needs to answer for the target.
    fn needed_version(&self, target: Target<'_>) -> Result<Version, Error> {
        Ok(match target {
            Target::Row(row) => {
                let position = self.shards.require_map()?.partitioner().position(row);
                self.seen.lock().frontier.at(position)
            }
            Target::Shard(_, key_range) => self.seen.lock().frontier.within(key_range),
        })
    }

    async fn query_as_promised(
        &self,
        promise: Promise,
        target: Target<'_>,
        query: Query,
        deadline: Instant,
    ) -> Result<(QueryResponse, Option<Covered>), Error> {
        let needed = self.needed_version(target)?;
        let (response, covered) =
            self.shards.query_covered(target, query.clone(), Consistency::Stale, deadline).await?;
        let age_ms = || self.clock().age_ms(response.as_of?);
        let is_kept = match (&covered, promise) {
            // An intent may belong to a transaction that has been acknowledged.
            (None | Some(Covered { is_settled: false, .. }), _) => false,
            (Some(covered), Promise::Session) => covered.version >= needed,
            // The age is that of now, which is later than the request's start.
            (Some(_), Promise::Bounded { max_stale_ms }) => age_ms().is_some_and(|ms| ms <= max_stale_ms),
        };
        if is_kept {
            metrics::counter!(REPLICA_READS_TOTAL, "served" => "replica").increment(1);
            return Ok((response, covered));
        }
        drop(response);
        let reply = self.shards.query_covered(target, query, Consistency::Linearizable, deadline).await?;
        metrics::counter!(REPLICA_READS_TOTAL, "served" => "leader").increment(1);
        Ok(reply)
    }
}

impl<S: Shards> Shards for Session<S> {
    fn require_map(&self) -> Result<Arc<IndexedMap>, Error> {
        self.shards.require_map()
    }

    fn clock(&self) -> &Clock {
        self.shards.clock()
    }

    async fn write_covered(
        &self,
        command: Command,
        deadline: Instant,
    ) -> Result<(Reply, Option<Covered>), Error> {
        self.shards.write_covered(command, deadline).await.inspect(|(_, covered)| self.note(covered))
    }

    async fn query_covered(
        &self,
        target: Target<'_>,
        query: Query,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<(QueryResponse, Option<Covered>), Error> {
        let reply = match self.promise.filter(|_| consistency == Consistency::Stale) {
            Some(promise) => self.query_as_promised(promise, target, query, deadline).await,
            None => self.shards.query_covered(target, query, consistency, deadline).await,
        };
        reply.inspect(|(_, covered)| self.note(covered))
    }
}
