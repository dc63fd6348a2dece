//! Pages of the names of the tables.

use std::collections::BTreeSet;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quoring_api::{
    command::{Query, QueryResult},
    error::Error,
};
use quoring_core::auth::Caller;
use tokio::time::Instant;

use super::{scan, visible};
use crate::{
    cluster::router::{Consistency, Target},
    http::{
        backend::Backend,
        error::Problem,
        input::cursor::Cursor,
        limits::{MAX_MAP_RETRIES, MAX_PAGE_ROWS, MAX_PARALLEL_SHARDS},
    },
    runtime::clock::Moment,
};

/// Some tables; the other fields are those of [`scan::Page`].
pub(super) struct TablePage {
    pub(super) names: Vec<String>,
    pub(super) next: Option<Cursor>,
    pub(super) as_of: Option<Moment>,
}

/// Returns a page of the tables in which the caller may see a row, by the rules of [`visible`].
pub(super) async fn page(
    backend: &Backend,
    caller: &Caller,
    consistency: Consistency,
    mut after: Option<Cursor>,
    limit: u32,
    deadline: Instant,
) -> Result<TablePage, Problem> {
    if caller.may(|rights| rights.sees_all()) {
        return all_tables(backend, consistency, after, limit, deadline).await;
    }
    let soft_deadline = visible::halfway_to(deadline);
    // The searches for rows may reach other replicas, so the age of the page is not known.
    let mut page = TablePage { names: Vec::new(), next: None, as_of: None };
    loop {
        let read = all_tables(backend, consistency, after, MAX_PAGE_ROWS, deadline).await?;
        for name in read.names {
            if visible::has_row(backend, caller, &name, consistency, deadline).await? {
                page.names.push(name.clone());
            }
            if page.names.len() == limit as usize || Instant::now() >= soft_deadline {
                return Ok(TablePage { next: Some(Cursor { position: 0, name }), ..page });
            }
        }
        after = read.next;
        if after.is_none() {
            return Ok(page);
        }
    }
}

/// Returns a page of the tables, merged from all shards.
async fn all_tables(
    backend: &Backend,
    consistency: Consistency,
    after: Option<Cursor>,
    limit: u32,
    deadline: Instant,
) -> Result<TablePage, Problem> {
    let after = after.map(|cursor| cursor.name);
    let mut map_retries = 0;
    loop {
        match tables_by_map(backend, consistency, after.clone(), limit, deadline).await {
            // The map is old: a shard has been split meanwhile.
            Err(TablesError::StaleMap) if map_retries < MAX_MAP_RETRIES => map_retries += 1,
            Err(TablesError::StaleMap) => {
                return Err(Error::Unavailable("shards are being split".into()).into());
            }
            Err(TablesError::Failed(problem)) => return Err(problem),
            Ok(page) => return Ok(page),
        }
    }
}

/// The reason why the tables could not be listed.
enum TablesError {
    /// A shard does not have the key range that the map gives it.
    StaleMap,
    Failed(Problem),
}

impl From<Error> for TablesError {
    fn from(error: Error) -> Self {
        match error {
            Error::WrongShard { .. } => TablesError::StaleMap,
            error => TablesError::Failed(error.into()),
        }
    }
}

async fn tables_by_map(
    backend: &Backend,
    consistency: Consistency,
    after: Option<String>,
    limit: u32,
    deadline: Instant,
) -> Result<TablePage, TablesError> {
    let map = backend.require_map()?;
    let shards: Vec<_> = map.arcs().map(|(key_range, shard)| (shard.group, key_range)).collect();
    let ask = |(group, key_range)| {
        // Ask for one more than wanted, to know whether there are more.
        let query = Query::Tables { after: after.clone(), limit: limit + 1 };
        async move { backend.query(Target::Shard(group, key_range), query, consistency, deadline).await }
    };
    let mut asked = stream::iter(shards).map(ask).buffer_unordered(MAX_PARALLEL_SHARDS);
    let mut names = BTreeSet::new();
    let mut as_of = (consistency == Consistency::Stale).then(|| backend.clock().moment());
    while let Some(reply) = asked.try_next().await? {
        let QueryResult::Tables(tables) = reply.result else {
            return Err(TablesError::Failed(Problem::unexpected_result()));
        };
        names.extend(tables);
        as_of = scan::min_as_of(as_of, reply.as_of);
        while names.len() > limit as usize + 1 {
            names.pop_last();
        }
    }
    let more = names.len() > limit as usize;
    if more {
        names.pop_last();
    }
    let next = names.last().filter(|_| more).map(|name| Cursor { position: 0, name: name.clone() });
    Ok(TablePage { names: names.into_iter().collect(), next, as_of })
}
