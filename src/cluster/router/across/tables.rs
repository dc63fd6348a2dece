//! Pages of the names of the tables, merged from all shards in order.

use std::collections::BTreeSet;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quoring_api::error::Error;
use tokio::time::Instant;

use super::shards::{MAX_MAP_RETRIES, MAX_PARALLEL_SHARDS, Shards, every_shard, initial_as_of, min_as_of};
use crate::{
    cluster::{
        router::Target,
        rpc::shard::{Consistency, ListTables},
    },
    runtime::clock::Moment,
};

/// A page of the tables.
#[derive(Debug)]
pub struct TablePage {
    pub names: Vec<String>,
    /// The table after which to continue; `None` at the end.
    pub next: Option<String>,
    /// See [`super::scan::RowPage::as_of`].
    pub as_of: Option<Moment>,
}

/// Returns up to `limit` tables after `after`.
pub async fn page(
    shards: &impl Shards,
    consistency: Consistency,
    after: Option<String>,
    limit: u32,
    deadline: Instant,
) -> Result<TablePage, Error> {
    for _ in 0..=MAX_MAP_RETRIES {
        match page_by_map(shards, consistency, after.clone(), limit, deadline).await {
            // The map is old: a shard has been split meanwhile.
            Err(Error::WrongShard { .. }) => {}
            page => return page,
        }
    }
    Err(Error::Unavailable("shards are being split".into()))
}

async fn page_by_map(
    shards: &impl Shards,
    consistency: Consistency,
    after: Option<String>,
    limit: u32,
    deadline: Instant,
) -> Result<TablePage, Error> {
    let map = shards.require_map()?;
    let ask = |(group, key_range)| {
        // Ask for one more than wanted, to know whether there are more.
        let query = ListTables { after: after.clone(), limit: limit + 1 };
        async move { shards.ask(Target::Shard(group, key_range), query, consistency, deadline).await }
    };
    let mut asked = stream::iter(every_shard(&map)).map(ask).buffer_unordered(MAX_PARALLEL_SHARDS);
    let mut names = BTreeSet::new();
    let mut as_of = initial_as_of(shards, consistency);
    while let Some(reply) = asked.try_next().await? {
        names.extend(reply.result);
        as_of = min_as_of(as_of, reply.as_of);
        while names.len() > limit as usize + 1 {
            names.pop_last();
        }
    }
    let more = names.len() > limit as usize;
    if more {
        names.pop_last();
    }
    let next = names.last().filter(|_| more).cloned();
    Ok(TablePage { names: names.into_iter().collect(), next, as_of })
}
