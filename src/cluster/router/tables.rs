//! Checks whether a table exists on any shard. Every 404 of a row does so, and a dead shard must make it
//! neither slow nor expensive. The lookup therefore has a short timeout, the first shard with the table
//! decides, and a shard that did not answer is not asked again for a second.

use std::time::Duration;

use futures_util::{
    StreamExt as _,
    future::{FutureExt as _, select_ok},
    stream,
};
use quoring_api::{
    command::Query,
    error::Error,
    ids::{GroupId, KeyRange},
};
use tokio::time::{Instant, timeout_at};

use super::{
    across::{MAX_PARALLEL_SHARDS, Shards as _},
    requests::{ShardReply, ShardRequest, Target},
    shard_ref::ShardRef,
    state::Router,
    unresponsive::Callee,
};
use crate::cluster::rpc::shard::{Consistency, HasTable, QueryResponse, TypedQuery as _};

/// Timeout of the whole lookup. Without an answer by then, the result is unknown.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(350);

/// Time for a shard's leader to answer, before any replica may.
const LEADER_TIMEOUT: Duration = Duration::from_millis(200);

impl Router {
    /// Returns whether any shard has a cell in this table, as soon as one shard says so. Fails if no shard
    /// that answered in time has one, and other shards did not answer. If a shard's leader does not answer
    /// soon, any replica may, and that one may lack the newest writes.
    pub async fn table_exists(&self, table: &str, deadline: Instant) -> Result<bool, Error> {
        let deadline = deadline.min(Instant::now() + LOOKUP_TIMEOUT + 3 * self.clock().distance());
        loop {
            let map = self.require_map()?;
            let shards: Vec<_> = map.arcs().map(|(key_range, shard)| (shard.group, key_range)).collect();
            let ask = |(group, key_range)| self.shard_has_table(group, key_range, table, deadline);
            let mut lookups = stream::iter(shards).map(ask).buffer_unordered(MAX_PARALLEL_SHARDS);
            let mut failed = None;
            while let Some(lookup) = lookups.next().await {
                match lookup {
                    Ok(true) => return Ok(true),
                    Ok(false) => {}
                    Err(error) => failed = Some(error),
                }
            }
            match failed {
                None => return Ok(false),
                // The shards have changed; this node has the newer map now.
                Some(Error::WrongShard { .. }) if Instant::now() < deadline => {}
                Some(error) => return Err(error),
            }
        }
    }

    async fn shard_has_table(
        &self,
        group: GroupId,
        key_range: KeyRange,
        table: &str,
        deadline: Instant,
    ) -> Result<bool, Error> {
        let unresponsive = &self.0.unresponsive;
        if unresponsive.contains(Callee::Shard(group)) {
            return Err(lookup_timed_out());
        }
        let query = HasTable { table: table.to_owned() };
        if !unresponsive.contains(Callee::Leader(group)) {
            let soon = deadline.min(Instant::now() + LEADER_TIMEOUT + 2 * self.clock().distance());
            let target = Target::Shard(group, key_range);
            let lookup = self.ask(target, query.clone(), Consistency::Linearizable, soon);
            match timeout_at(soon, lookup).await.unwrap_or_else(|_| Err(lookup_timed_out())) {
                Err(Error::Unavailable(_) | Error::Busy(_)) => unresponsive.insert(Callee::Leader(group)),
                lookup => return Ok(lookup?.result),
            }
        }
        let lookup =
            timeout_at(deadline, self.query_any_replica(group, key_range, query.into_query(), deadline));
        match lookup.await.unwrap_or_else(|_| Err(lookup_timed_out())) {
            Ok(reply) => Ok(reply.typed::<HasTable>()?.result),
            Err(error @ Error::WrongShard { .. }) => Err(error),
            Err(error) => {
                unresponsive.insert(Callee::Shard(group));
                Err(error)
            }
        }
    }

    /// Sends a query that any replica may answer to all replicas of a shard at once; the first reply wins.
    /// Fails with [`Error::WrongShard`] if this node's map no longer has the shard.
    async fn query_any_replica(
        &self,
        group: GroupId,
        key_range: KeyRange,
        query: Query,
        deadline: Instant,
    ) -> Result<QueryResponse, Error> {
        let epoch = *self.0.epoch.borrow();
        let Some((_, _, replicas)) = self.replicas(ShardRef::Shard(group, key_range))? else {
            return Err(self.no_shards());
        };
        let request = ShardRequest::Query(query.into(), Consistency::Stale);
        let replies =
            replicas.iter().map(|node| self.send(*node, group, key_range, epoch, &request, deadline).boxed());
        match select_ok(replies).await {
            Ok((ShardReply::Query(reply, _), _)) => reply.plain(),
            Ok((ShardReply::Command(..), _)) | Err(_) => Err(lookup_timed_out()),
        }
    }
}

fn lookup_timed_out() -> Error {
    Error::Unavailable("a shard did not say in time whether it has the table".into())
}
