//! Batches: writes and reads of many rows, at all their shards in parallel. The write of a row is atomic, but
//! the batch is not: each shard succeeds or fails on its own.

use std::{collections::BTreeMap, future::Future};

use futures_util::{
    FutureExt as _, StreamExt as _,
    stream::{self, FuturesUnordered},
};
use quoring_api::{
    command::{Cell, Query, QueryResult, Reply, Write, WriteResult},
    error::Error,
    ids::GroupId,
    partitioner::{AnyPartitioner, folders},
};
use quoring_core::{ring::map::ClusterMap, shard::request::Claim};
use tokio::time::Instant;

use super::shards::{MAX_MAP_RETRIES, Shards};
use crate::cluster::{
    router::{Target, no_shards},
    rpc::shard::{Consistency, GetCell},
};

/// Queries of one batch in flight at once.
const MAX_BATCH_READS_IN_FLIGHT: usize = 32;

/// The reason why the write of a row has no result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteError {
    /// The idempotency key was used for another request. Nothing was applied.
    KeyReused,
    /// The reply does not fit the command, which may have been applied.
    UnexpectedReply,
    /// The shard did not reply. The error states the outcome.
    Failed(Error),
}

/// Returns the results in the reply to a command with this many writes.
pub fn write_results(reply: Reply, writes: usize) -> Result<Vec<WriteResult>, WriteError> {
    match reply {
        Reply::Done(results) if results.len() == writes => Ok(results),
        Reply::KeyReused => Err(WriteError::KeyReused),
        Reply::Done(_)
        | Reply::Locked
        | Reply::Step(_)
        | Reply::WrongShard
        | Reply::Split(_)
        | Reply::TimeReset(_)
        | Reply::Subscribed(_)
        | Reply::Imported(_) => Err(WriteError::UnexpectedReply),
    }
}

/// Returns the folder in which a request for these rows claims its key, so that it needs no shard of another
/// folder. That is the deepest folder that has all the rows and decides their arc; else the empty text.
pub(crate) fn common_folder<'r>(
    map: &ClusterMap,
    mut rows: impl Iterator<Item = &'r str> + Clone,
) -> &'r str {
    let first = rows.next().filter(|_| map.partitioner() == AnyPartitioner::Folders).unwrap_or_default();
    folders(first)
        .take_while(|folder| rows.clone().all(|row| row.starts_with(folder)))
        .last()
        .unwrap_or_default()
}

/// Makes a [`Claim`] by a command of its own. This fails only if the key belongs to another request. If the
/// shard of the claim does not answer, the request continues without it: every shard keeps an idempotency
/// record of its own part, so a repeat still gets the first results.
pub(crate) async fn make_claim(
    shards: &impl Shards,
    claim: Claim,
    deadline: Instant,
) -> Result<(), WriteError> {
    match shards.write_covered(claim.into_command(), deadline).await {
        Ok((Reply::KeyReused, _)) => Err(WriteError::KeyReused),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Writes rows with one command for each shard, and returns the result of each row, in order.
///
/// `propose` gets the indexes of the rows of one shard, and proposes a command with their writes, in that
/// order. It gets a row again only if the row's command had no effect.
pub async fn write_rows<F: Future<Output = Result<Reply, Error>>>(
    shards: &impl Shards,
    rows: &[&str],
    propose: impl Fn(Vec<usize>) -> F,
) -> Vec<Result<WriteResult, WriteError>> {
    let mut results = vec![Err(WriteError::UnexpectedReply); rows.len()];
    // Each list of rows has the number of new maps that it has needed.
    let mut pending = vec![((0..rows.len()).collect::<Vec<_>>(), 0)];
    let mut proposed = FuturesUnordered::new();
    loop {
        for (indexes, map_retries) in pending.drain(..).filter(|(indexes, _)| !indexes.is_empty()) {
            let send = |part: Vec<usize>| propose(part.clone()).map(move |reply| (part, map_retries, reply));
            match by_shard(shards, rows, &indexes) {
                Ok(parts) => proposed.extend(parts.into_iter().map(send)),
                Err(error) => fail(&mut results, &indexes, &WriteError::Failed(error)),
            }
        }
        let Some((mut part, map_retries, reply)) = proposed.next().await else { return results };
        match reply {
            // One of the rows has a stuck lock. Halving finds that row, and the others pass.
            Ok(Reply::Locked) if part.len() > 1 => {
                pending.extend([(part.split_off(part.len() / 2), map_retries), (part, map_retries)]);
            }
            // A shard was split or moved since the map was read; nothing happened there.
            Err(Error::WrongShard { .. }) if map_retries < MAX_MAP_RETRIES => {
                pending.push((part, map_retries + 1))
            }
            reply => {
                match reply.map_err(WriteError::Failed).and_then(|reply| write_results(reply, part.len())) {
                    Ok(written) => {
                        part.into_iter().zip(written).for_each(|(index, result)| results[index] = Ok(result))
                    }
                    Err(error) => fail(&mut results, &part, &error),
                }
            }
        }
    }
}

/// Divides the indexes of some rows by the shards of the rows.
pub(crate) fn by_shard(
    shards: &impl Shards,
    rows: &[&str],
    indexes: &[usize],
) -> Result<Vec<Vec<usize>>, Error> {
    let map = shards.require_map()?;
    let mut parts: BTreeMap<GroupId, Vec<usize>> = BTreeMap::new();
    for index in indexes {
        let position = map.partitioner().position(rows[*index]);
        let (_, shard) = map.shard_at(position).ok_or_else(|| no_shards(true))?;
        parts.entry(shard.group).or_default().push(*index);
    }
    Ok(parts.into_values().collect())
}

fn fail(results: &mut [Result<WriteResult, WriteError>], indexes: &[usize], error: &WriteError) {
    for index in indexes {
        results[*index] = Err(error.clone());
    }
}

/// Reads rows linearizably, each at one instant. Their writes have only `Get`s. `receive` gets the result of
/// each with its index as soon as it arrives, or `None` if only the log can read the row: it is locked or
/// large, or its shard has no transactions yet.
pub(crate) async fn read_rows(
    shards: &impl Shards,
    rows: Vec<Write>,
    deadline: Instant,
    mut receive: impl FnMut(usize, Result<Option<WriteResult>, Error>),
) {
    let read = |(index, write): (usize, Write)| async move {
        let (row, query) = (write.row.clone(), Query::Snapshot(vec![write]));
        (index, shards.query_covered(Target::Row(&row), query, Consistency::Linearizable, deadline).await)
    };
    let rows = stream::iter(rows.into_iter().enumerate());
    let mut replies = rows.map(read).buffer_unordered(MAX_BATCH_READS_IN_FLIGHT);
    while let Some((index, reply)) = replies.next().await {
        let result = reply.map(|(reply, _)| match reply.result {
            QueryResult::Snapshot(Some(mut snapshot)) => snapshot.evaluated.results.pop(),
            _ => None,
        });
        receive(
            index,
            result.map(|result| result.filter(|result| matches!(result, WriteResult::Applied { .. }))),
        );
    }
}

/// Reads cells linearizably, each named by table, row and column, and each at an instant of its own.
/// `receive` gets each with its index as soon as it arrives, so that the caller can bound the memory of the
/// values.
pub async fn read_cells(
    shards: &impl Shards,
    cells: &[[&str; 3]],
    deadline: Instant,
    mut receive: impl FnMut(usize, Result<Option<Cell>, Error>),
) {
    let read = |index: usize| async move {
        let [table, row, column] = cells[index];
        let query = GetCell { table: table.into(), row: row.into(), column: column.into() };
        (index, shards.ask(Target::Row(row), query, Consistency::Linearizable, deadline).await)
    };
    let mut replies = stream::iter(0..cells.len()).map(read).buffer_unordered(MAX_BATCH_READS_IN_FLIGHT);
    while let Some((index, reply)) = replies.next().await {
        receive(index, reply.map(|reply| reply.result.ok()));
    }
}

#[cfg(not(test))]
#[doc(hidden)]
pub use crate::released::defaults::claim_key;
