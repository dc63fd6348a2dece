//! Counts the stored bytes of some rows in all shards.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use quoring_api::{
    command::{Query, QueryResult, RowSet},
    error::Error,
};
use tokio::time::Instant;

use crate::{
    cluster::{
        router::{Consistency, Target},
        rpc,
    },
    http::{
        backend::Backend,
        limits::{MAX_MAP_RETRIES, MAX_PARALLEL_SHARDS},
    },
};

/// Time for a shard's leader to count a page. After that, any replica may.
const COUNT_LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// Time for any replica to count a page.
const COUNT_REPLICA_TIMEOUT: Duration = Duration::from_secs(5);

/// The cost of a query without any cells, in the unit of [`quoring_api::command::Usage::cost`].
const QUERY_COST: u64 = 256 << 10;

/// The result of a count.
#[derive(Default)]
pub(crate) struct Count {
    pub(crate) bytes: u64,
    pub(crate) cost: u64,
    /// Why some rows were not counted.
    pub(crate) error: Option<Error>,
}

pub(crate) async fn count(backend: &Backend, rows: &[RowSet]) -> Count {
    let mut map_retries = 0;
    loop {
        let targets: Vec<_> = match backend.require_map() {
            Ok(map) => map.arcs().map(|(key_range, shard)| (shard.group, key_range)).collect(),
            Err(error) => return Count { error: Some(error), ..Count::default() },
        };
        let ask = |(group, key_range)| count_shard(backend, Target::Shard(group, key_range), rows);
        let mut shards = stream::iter(targets).map(ask).buffer_unordered(MAX_PARALLEL_SHARDS);
        let mut total = Count::default();
        while let Some(shard) = shards.next().await {
            total.bytes += shard.bytes;
            total.cost += shard.cost;
            total.error = total.error.or(shard.error);
        }
        match total.error {
            Some(Error::WrongShard { .. }) if map_retries < MAX_MAP_RETRIES => map_retries += 1,
            _ => return total,
        }
    }
}

async fn count_shard(backend: &Backend, target: Target<'_>, rows: &[RowSet]) -> Count {
    let (mut count, mut next) = (Count::default(), Some(Vec::new()));
    let (mut consistency, mut timeout) = (Consistency::Linearizable, COUNT_LEADER_TIMEOUT);
    while let Some(from) = next.clone() {
        let query = Query::Usage { rows: rows.to_vec(), from };
        match backend.ask(target, query, consistency, Instant::now() + timeout).await {
            Ok(QueryResult::Usage(page)) => {
                count.bytes += page.bytes;
                count.cost += QUERY_COST + page.cost;
                next = page.next;
            }
            Ok(_) => return Count { error: Some(rpc::unreadable()), ..count },
            Err(_) if consistency == Consistency::Linearizable => {
                (consistency, timeout) = (Consistency::Stale, COUNT_REPLICA_TIMEOUT);
            }
            Err(error) => return Count { error: Some(error), ..count },
        }
    }
    count
}
