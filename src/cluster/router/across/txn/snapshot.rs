//! Transactions that only read. They write no log entry, and lock nothing.
//!
//! One query reads a shard's rows at a moment at which none is locked. Several shards are read twice. If no
//! cell has changed, all of them held together between the two rounds: a transaction that committed by then
//! had an intent on its rows at the second read, or had changed them.
//!
//! A range counts as unchanged only if its shards have taken no version, because a cell may have come and
//! gone.

use futures_util::future::join_all;
use quoring_api::{
    command::{Query, QueryResult, WriteResult},
    error::Error,
    transaction::{Size, Snapshot},
};
use quoring_core::{
    additions::{AddedQuery, AddedResult, AnyResult},
    shard::{
        ranges::Found,
        txn::{is_applied, is_failed_condition},
    },
};
use tokio::time::Instant;

use super::participants::{ExtendedDecision, Part, Participants, Rows};
use crate::cluster::{
    router::{Target, across::MAX_PARALLEL_SHARDS},
    rpc::shard::{Consistency, Covered},
};

/// The rounds of queries after which a transaction locks its rows instead.
const SNAPSHOT_ROUNDS: usize = 3;

/// All rows, read once.
struct Round {
    decision: ExtendedDecision,
    /// One for each shard.
    fingerprints: Vec<u128>,
}

/// Reads the rows at one instant; `None` if they were too busy for that.
pub(super) async fn read(
    shards: &impl Participants,
    rows: &Rows,
    deadline: Instant,
) -> Result<Option<ExtendedDecision>, Error> {
    let mut parts = rows.divide(shards)?;
    parts.retain(|part| !part.rows.is_empty() || part.arc.is_some());
    let mut previous = None;
    for _ in 0..SNAPSHOT_ROUNDS {
        let Some(Round { decision, fingerprints }) = round(shards, rows, &parts, deadline).await? else {
            continue;
        };
        // A failed condition was false at some instant, whatever the other rows were then.
        let is_decided = parts.len() <= 1
            || decision.rows.results.iter().any(is_failed_condition)
            || match decision.found {
                Found::Failed(index) => rows.ranges[index as usize].is_exact(),
                ref found => !found.is_accepted(),
            };
        if is_decided || previous.as_ref() == Some(&fingerprints) {
            return Ok(Some(decision));
        }
        // Any write to its shards spoils the round of a range, so a third round would seldom help.
        if previous.is_some() && !rows.ranges.is_empty() {
            break;
        }
        previous = Some(fingerprints);
    }
    Ok(None)
}

/// Reads every part; `None` if a row is locked, or has another shard by now.
async fn round(
    shards: &impl Participants,
    rows: &Rows,
    parts: &[Part],
    deadline: Instant,
) -> Result<Option<Round>, Error> {
    let (mut results, mut fingerprints, mut size) = (Vec::new(), Vec::new(), Size::default());
    let (mut covered, mut found) = (Vec::new(), Found::default());
    for parts in parts.chunks(MAX_PARALLEL_SHARDS) {
        for reply in join_all(parts.iter().map(|part| ask(shards, rows, part, deadline))).await {
            let (Snapshot { mut evaluated, fingerprint }, of_ranges, of_shard) = match reply {
                Ok((AnyResult::Released(QueryResult::Snapshot(Some(read))), covered)) => {
                    (read, Found::default(), covered)
                }
                Ok((AnyResult::Added(AddedResult::Snapshot(Some(read))), covered)) => {
                    (read.0, read.1, covered)
                }
                Ok(_) | Err(Error::WrongShard { .. }) => return Ok(None),
                Err(error) => return Err(error),
            };
            found.add(of_ranges, &rows.ranges, rows.is_previewed);
            size = size.plus(evaluated.size);
            if size.is_too_large() {
                let applied = evaluated.results.iter_mut().filter(|result| is_applied(result));
                applied.for_each(|result| *result = WriteResult::TooLarge);
            }
            results.extend(evaluated.results);
            fingerprints.push(fingerprint);
            covered.extend(of_shard);
        }
    }
    Ok(Some(Round {
        decision: ExtendedDecision::new(results, covered, found.judge(&rows.ranges)),
        fingerprints,
    }))
}

async fn ask(
    shards: &impl Participants,
    rows: &Rows,
    part: &Part,
    deadline: Instant,
) -> Result<(AnyResult, Option<Covered>), Error> {
    let (target, writes) =
        (Target::Shard(part.group, part.key_range), rows.writes[part.rows.clone()].to_vec());
    if part.arc.is_some() {
        return shards
            .added_query(target, AddedQuery::Snapshot(writes, rows.extension(part).into()), deadline)
            .await;
    }
    let (response, covered) =
        shards.query_covered(target, Query::Snapshot(writes), Consistency::Linearizable, deadline).await?;
    Ok((AnyResult::Released(response.result), covered))
}
