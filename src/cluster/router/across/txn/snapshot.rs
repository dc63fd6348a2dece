//! Transactions that only read. They write no log entry, and lock nothing.
//!
//! One query reads a shard's rows at a moment at which none is locked. Several shards are read twice. If no
//! cell has changed, all of them held together between the two rounds: a transaction that committed by then
//! had an intent on its rows at the second read, or had changed them.

use futures_util::future::join_all;
use quoring_api::{
    command::{Query, QueryResult, WriteResult},
    error::Error,
    transaction::{Size, Snapshot},
};
use quoring_core::shard::txn::{is_applied, is_failed_condition, skip_applied};
use tokio::time::Instant;

use super::participants::{Decision, Part, Rows, divide};
use crate::cluster::{
    router::{
        Target,
        across::{MAX_PARALLEL_SHARDS, Shards},
    },
    rpc::shard::{Consistency, Covered},
};

/// The rounds of queries after which a transaction locks its rows instead.
const SNAPSHOT_ROUNDS: usize = 3;

/// All rows, read once.
struct Round {
    decision: Decision,
    /// One for each shard.
    fingerprints: Vec<u128>,
}

/// Reads the rows at one instant; `None` if they were too busy for that.
pub(super) async fn read(
    shards: &impl Shards,
    rows: &Rows,
    deadline: Instant,
) -> Result<Option<Decision>, Error> {
    let parts = divide(shards, &rows.positions)?;
    let mut previous = None;
    for _ in 0..SNAPSHOT_ROUNDS {
        let Some(Round { decision, fingerprints }) = round(shards, rows, &parts, deadline).await? else {
            continue;
        };
        // A failed condition was false at some instant, whatever the other rows were then.
        let is_decided = parts.len() == 1 || decision.results.iter().any(is_failed_condition);
        if is_decided || previous.as_ref() == Some(&fingerprints) {
            return Ok(Some(decision));
        }
        previous = Some(fingerprints);
    }
    Ok(None)
}

/// Reads every part; `None` if a row is locked, or has another shard by now.
async fn round(
    shards: &impl Shards,
    rows: &Rows,
    parts: &[Part],
    deadline: Instant,
) -> Result<Option<Round>, Error> {
    let (mut results, mut fingerprints, mut size) = (Vec::new(), Vec::new(), Size::default());
    let mut covered: Vec<Covered> = Vec::new();
    for parts in parts.chunks(MAX_PARALLEL_SHARDS) {
        let ask = |part: &Part| {
            let query = Query::Snapshot(rows.writes[part.rows.clone()].to_vec());
            shards.query_covered(
                Target::Shard(part.group, part.key_range),
                query,
                Consistency::Linearizable,
                deadline,
            )
        };
        for reply in join_all(parts.iter().map(ask)).await {
            let (response, of_shard) = match reply {
                Err(Error::WrongShard { .. }) => return Ok(None),
                reply => reply?,
            };
            let QueryResult::Snapshot(Some(Snapshot { mut evaluated, fingerprint })) = response.result else {
                return Ok(None);
            };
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
    if !results.iter().all(is_applied) {
        skip_applied(&mut results);
    }
    Ok(Some(Round { decision: Decision { results, covered }, fingerprints }))
}
