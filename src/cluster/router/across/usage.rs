//! Counts the stored bytes of some rows in all shards.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use quoring_api::{command::RowSet, error::Error};
use tokio::time::Instant;

use super::shards::{MAX_MAP_RETRIES, MAX_PARALLEL_SHARDS, Shards, every_shard};
use crate::cluster::{
    router::Target,
    rpc::shard::{Consistency, CountUsage},
};

/// Time for a shard's leader to count a page. After that, any replica may.
const COUNT_LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// Time for any replica to count a page.
const COUNT_REPLICA_TIMEOUT: Duration = Duration::from_secs(5);

/// The cost of a query without any cells, in the unit of [`quoring_api::command::Usage::cost`].
const QUERY_COST: u64 = 256 << 10;

/// The result of a count.
#[derive(Default)]
pub struct Count {
    pub bytes: u64,
    pub cost: u64,
    /// Why some rows were not counted.
    pub error: Option<Error>,
}

pub async fn count(shards: &impl Shards, rows: &[RowSet]) -> Count {
    let mut map_retries = 0;
    loop {
        let targets = match shards.require_map() {
            Ok(map) => every_shard(&map),
            Err(error) => return Count { error: Some(error), ..Count::default() },
        };
        let ask = |(group, key_range)| count_shard(shards, Target::Shard(group, key_range), rows);
        let mut counts = stream::iter(targets).map(ask).buffer_unordered(MAX_PARALLEL_SHARDS);
        let mut total = Count::default();
        while let Some(shard) = counts.next().await {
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

async fn count_shard(shards: &impl Shards, target: Target<'_>, rows: &[RowSet]) -> Count {
    let (mut count, mut next) = (Count::default(), Some(Vec::new()));
    let (mut consistency, mut timeout) =
        (Consistency::Linearizable, COUNT_LEADER_TIMEOUT + shards.clock().distance());
    while let Some(from) = next.clone() {
        let query = CountUsage { rows: rows.to_vec(), from };
        match shards.ask(target, query, consistency, Instant::now() + timeout).await {
            Ok(reply) => {
                let page = reply.result;
                count.bytes += page.bytes;
                count.cost += QUERY_COST + page.cost;
                next = page.next;
            }
            Err(_) if consistency == Consistency::Linearizable => {
                (consistency, timeout) = (Consistency::Stale, COUNT_REPLICA_TIMEOUT);
            }
            Err(error) => return Count { error: Some(error), ..count },
        }
    }
    count
}
