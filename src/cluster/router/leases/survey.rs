//! Questions about leases to many shards, in which a shard that is down costs little time.

use std::{collections::BTreeSet, time::Duration};

use futures_util::{StreamExt as _, stream};
use quoring_api::{
    command::{Action, Condition, OpResult, Query, QueryResult, Timestamp, Write, WriteResult},
    ids::GroupId,
    transaction::MAX_TXN_ITEMS,
};
use quoring_core::shard::leases::layout::LIFE;
use tokio::time::Instant;

use super::{id::LeaseId, ops::op};
use crate::cluster::{
    router::{
        across::{MAX_PARALLEL_SHARDS, Shards, batch::by_shard, txn::Participants},
        requests::Target,
    },
    rpc::shard::Consistency,
};

/// How long a shard that has left a question unanswered is spared further ones.
const SILENCE_MEMORY: Duration = Duration::from_secs(2);

/// Returns the shard of a row.
pub(super) fn shard_of(shards: &impl Shards, row: &str) -> Option<GroupId> {
    let map = shards.require_map().ok()?;
    map.shard_at(map.partitioner().position(row)).map(|(_, shard)| shard.group)
}

/// Returns the shards that have lately been silent.
pub(super) fn lately_silent(shards: &impl Participants) -> BTreeSet<GroupId> {
    let mut silent = shards.transactions().silent.lock();
    silent.retain(|_, until| Instant::now() < *until);
    silent.keys().copied().collect()
}

fn note_silent(shards: &impl Participants, groups: &BTreeSet<GroupId>) {
    let until = Instant::now() + SILENCE_MEMORY;
    shards.transactions().silent.lock().extend(groups.iter().map(|group| (*group, until)));
}

/// Returns the shards of these rows that do not answer by the deadline. The question waits for no locked row.
pub(super) async fn silent(
    shards: &impl Participants,
    rows: &[&str],
    deadline: Instant,
) -> BTreeSet<GroupId> {
    let parts = by_shard(shards, rows, &(0..rows.len()).collect::<Vec<_>>()).unwrap_or_default();
    let ask = |part: Vec<usize>| async move {
        let (row, nothing) = (rows[part[0]], Query::Snapshot(Vec::new()));
        let answer =
            shards.query_covered(Target::Row(row), nothing, Consistency::Linearizable, deadline).await;
        answer.err().and_then(|_| shard_of(shards, row))
    };
    let silent =
        futures_util::future::join_all(parts.into_iter().map(ask)).await.into_iter().flatten().collect();
    note_silent(shards, &silent);
    silent
}

/// Evaluates writes without applying them, each by itself, and returns their results in order. A result is
/// `None` if its shard has not answered, or had one of the rows locked. Also returns the shards that were
/// silent.
pub(super) async fn evaluate(
    shards: &impl Shards,
    writes: &[Write],
    consistency: Consistency,
    deadline: Instant,
) -> (Vec<Option<WriteResult>>, BTreeSet<GroupId>) {
    let rows: Vec<&str> = writes.iter().map(|write| write.row.as_str()).collect();
    let parts = by_shard(shards, &rows, &(0..rows.len()).collect::<Vec<_>>()).unwrap_or_default();
    let parts: Vec<Vec<usize>> =
        parts.iter().flat_map(|part| part.chunks(MAX_TXN_ITEMS)).map(Vec::from).collect();
    let ask = |part: Vec<usize>| async move {
        let query = Query::Snapshot(part.iter().map(|index| writes[*index].clone()).collect());
        let answer =
            shards.query_covered(Target::Row(&writes[part[0]].row), query, consistency, deadline).await;
        (part, answer.map(|(answer, _)| answer.result))
    };
    let (mut results, mut silent) = (vec![None; writes.len()], BTreeSet::new());
    let mut answers = stream::iter(parts).map(ask).buffer_unordered(MAX_PARALLEL_SHARDS);
    while let Some((part, answer)) = answers.next().await {
        match answer {
            Ok(QueryResult::Snapshot(Some(snapshot))) => {
                part.into_iter()
                    .zip(snapshot.evaluated.results)
                    .for_each(|(at, result)| results[at] = Some(result));
            }
            Ok(_) => {}
            Err(_) => silent.extend(shard_of(shards, rows[part[0]])),
        }
    }
    (results, silent)
}

/// Returns when leases end unless they are renewed, as far as their shards answer. A lease that has ended has
/// the present time.
pub(crate) async fn ends(
    shards: &impl Participants,
    mut leases: Vec<LeaseId>,
    consistency: Consistency,
    deadline: Instant,
) -> Vec<(LeaseId, Timestamp)> {
    let spared = lately_silent(shards);
    leases.retain(|lease| shard_of(shards, &lease.row()).is_some_and(|shard| !spared.contains(&shard)));
    let get = || op(Action::Get { column: LIFE.into() }, Condition::Always);
    let writes: Vec<_> = leases.iter().map(|lease| Write { row: lease.row(), ops: vec![get()] }).collect();
    let (results, silent) = evaluate(shards, &writes, consistency, deadline).await;
    note_silent(shards, &silent);
    let end = |result| match result? {
        WriteResult::Applied { results, .. } => match results.first()? {
            OpResult::Got(Some(life)) => life.expires_at,
            _ => Some(shards.clock().now()),
        },
        _ => None,
    };
    leases.into_iter().zip(results).filter_map(|(lease, result)| Some((lease, end(result)?))).collect()
}
