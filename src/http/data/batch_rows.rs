//! The rows of a batch that an operation names as a whole.
//!
//! All operations with one row name are atomic, so they become a transaction of their own. That has one
//! position, and so takes one query or one entry in one shard. Rows that are only deleted need no
//! transaction: they share one command for each shard, as cells do.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
};

use futures_util::{StreamExt as _, stream};
use quoring_api::{
    command::{Command, IdempotencyKey, Write, WriteResult},
    transaction::{MAX_TXN_BYTES, MAX_TXN_ITEMS},
};
use quoring_core::{
    auth::Digest,
    shard::ranges::{MAX_TXN_RANGES, MAX_UNPREVIEWED_BYTES},
};

use super::{
    batch_ops::{Op, TxnOp},
    batch_reply::{ReplyBudget, blame, fail, max_changed_read_bytes, over_changed_limit},
    cells,
    outcome::Outcome,
    results::ResultMemory,
    txn::{self, Done},
    txn_body::Txn,
};
use crate::{
    cluster::router::across::batch::{self, WriteError},
    http::{
        error::{Kind, Problem},
        routing::request::Call,
    },
    runtime::{memory::budgets::RESPONSE_BUDGET, read_cell::ReadCell},
};

/// The transactions of one batch in flight at once. Each shard has an equal share and at least one, so that a
/// shard that is down holds up only its own rows.
const MAX_ROWS_IN_FLIGHT: usize = 256;

/// Outcomes, each with the index of its operation in the batch.
type Outcomes = Vec<(usize, Outcome)>;

/// The operations of a batch, by the way that they take.
pub(super) struct Divided {
    /// The operations of the rows that are named only by their cells.
    pub(super) ops: Vec<Op>,
    /// The index of each of those in the batch.
    pub(super) places: Vec<usize>,
    pub(super) whole_rows: Vec<Row>,
}

/// All operations with one row name.
pub(super) struct Row {
    txn: Txn,
    /// The index of each in the batch.
    pub(super) places: Vec<usize>,
}

impl Row {
    pub(super) fn name(&self) -> &str {
        self.txn.then[0].row()
    }

    /// Returns its write if it has nothing but deletions of whole rows without conditions.
    fn only_deletions(&self) -> Option<Write> {
        let ops = self.txn.then.iter().map(|op| match op {
            TxnOp::Row(whole) if whole.is_delete && whole.conditions.is_empty() => Some(whole.deletion()),
            _ => None,
        });
        Some(Write { ops: ops.collect::<Option<_>>()?, row: self.name().into() })
    }

    fn check_limits(&self) -> Result<(), Problem> {
        let sent_bytes: usize = self.txn.ops().map(|(_, op)| op.sent_bytes()).sum();
        if self.places.len() <= MAX_TXN_ITEMS
            && self.txn.ranges().count() <= MAX_TXN_RANGES
            && sent_bytes <= MAX_TXN_BYTES
        {
            return Ok(());
        }
        let detail = format!(
            "a row that is named as a whole may have {MAX_TXN_ITEMS} operations with {} MiB of values, and \
             {MAX_TXN_RANGES} gets and conditions of the whole row",
            MAX_TXN_BYTES >> 20
        );
        Err(Problem::new(Kind::TooLarge, detail))
    }
}

pub(super) fn divide(all: Vec<TxnOp>) -> Divided {
    let whole = all.iter().filter(|op| matches!(op, TxnOp::Row(_)));
    let names: BTreeSet<String> = whole.map(|op| op.row().into()).collect();
    let (mut ops, mut places) = (Vec::with_capacity(all.len()), Vec::with_capacity(all.len()));
    let mut rows = BTreeMap::new();
    for (index, op) in all.into_iter().enumerate() {
        match op {
            TxnOp::Cell(op) if !names.contains(&op.cell.row) => {
                ops.push(op);
                places.push(index);
            }
            op => {
                let empty = || Row { txn: Txn { checks: Vec::new(), then: Vec::new() }, places: Vec::new() };
                let row = rows.entry(op.row().to_owned()).or_insert_with(empty);
                row.txn.then.push(op);
                row.places.push(index);
            }
        }
    }
    Divided { ops, places, whole_rows: rows.into_values().collect() }
}

/// Returns the outcomes of these rows, and the memory of what they have read.
pub(super) async fn run(
    call: &Call,
    rows: &[Row],
    idempotency_key: Option<IdempotencyKey>,
    bytes_left: &AtomicUsize,
) -> (Outcomes, Option<ResultMemory>) {
    let (mut deleted, mut others) = (Vec::new(), Vec::new());
    for row in rows {
        match row.only_deletions() {
            Some(write) => deleted.push((row, write)),
            None => others.push(row),
        }
    }
    let mut budget = ReplyBudget { bytes_left, memory: ResultMemory::empty(call) };
    let (mut outcomes, of_others) = tokio::join!(
        delete(call, &deleted, idempotency_key.as_ref()),
        transact_all(call, &others, idempotency_key.as_ref(), &mut budget),
    );
    outcomes.extend(of_others);
    (outcomes, Some(budget.memory))
}

/// Deletes rows. A shard remembers the result of each row under the batch's key, beside those of the cells.
async fn delete(call: &Call, rows: &[(&Row, Write)], idempotency_key: Option<&IdempotencyKey>) -> Outcomes {
    let names: Vec<&str> = rows.iter().map(|(row, _)| row.name()).collect();
    let propose = |part: Vec<usize>| {
        let writes = part.into_iter().map(|at| rows[at].1.clone()).collect();
        call.write(Command { writes, idempotency_key: idempotency_key.cloned() })
    };
    let mut outcomes = Vec::new();
    for ((row, _), written) in rows.iter().zip(batch::write_rows(call.backend(), &names, propose).await) {
        let of_row: Result<Vec<_>, Problem> = match written {
            Ok(WriteResult::Applied { version, results }) if results.len() == row.places.len() => {
                results.iter().map(|result| Ok(Outcome::of_deletion(version, result)?)).collect()
            }
            Ok(WriteResult::TooLarge) => Err(cells::too_large()),
            Ok(_) => Err(WriteError::UnexpectedReply.into()),
            Err(error) => Err(error.into()),
        };
        match of_row {
            Ok(of_row) => outcomes.extend(row.places.iter().copied().zip(of_row)),
            Err(problem) => fail(&mut outcomes, row.places.clone(), &problem),
        }
    }
    outcomes
}

async fn transact_all(
    call: &Call,
    rows: &[&Row],
    idempotency_key: Option<&IdempotencyKey>,
    budget: &mut ReplyBudget<'_>,
) -> Outcomes {
    let (names, all): (Vec<&str>, Vec<usize>) = rows.iter().map(|row| row.name()).zip(0..).unzip();
    // Without a map, each row reports that.
    let shards = batch::by_shard(call.backend(), &names, &all).unwrap_or_else(|_| vec![all]);
    // Each transaction reserves room for its read, and one batch must leave most of that memory to others.
    let in_flight = MAX_ROWS_IN_FLIGHT.min(RESPONSE_BUDGET.bytes() / 8 / MAX_UNPREVIEWED_BYTES);
    let share = (in_flight / shards.len().max(1)).max(1);
    // Once the reply has no more memory, no further row with a `get` begins.
    let is_full = &AtomicBool::new(false);
    let run = |at: usize| async move {
        if is_full.load(Relaxed) && !rows[at].txn.then.iter().all(TxnOp::is_change) {
            return (at, Err(Problem::new(Kind::Busy, over_changed_limit())));
        }
        (at, transact(call, rows[at], idempotency_key).await)
    };
    let mut ended = stream::SelectAll::new();
    for of_shard in shards {
        ended.push(stream::iter(of_shard).map(run).buffer_unordered(share));
    }
    let mut outcomes = Vec::new();
    while let Some((at, result)) = ended.next().await {
        let Row { txn, places } = rows[at];
        match result {
            Ok(of_row) => {
                let has_changes = txn.then.iter().any(TxnOp::is_change);
                let kept = of_row.into_iter().map(|outcome| {
                    if has_changes { keep(budget, outcome, is_full) } else { budget.charge(outcome) }
                });
                outcomes.extend(places.iter().copied().zip(kept));
            }
            Err(mut problem) => match problem.failed.take() {
                Some(failed) => {
                    problem.current = failed.version;
                    blame(&mut outcomes, places.clone(), failed.item.index(), &problem);
                }
                None => fail(&mut outcomes, places.clone(), &problem),
            },
        }
    }
    outcomes
}

/// Counts an outcome of a changed row. The row may have lost these values, so they are sent even if another
/// request has taken the memory that their transaction had reserved.
fn keep(budget: &mut ReplyBudget<'_>, outcome: Outcome, is_full: &AtomicBool) -> Outcome {
    if let Some(bytes) = outcome.read_bytes(ReadCell::json_bytes) {
        let taken = budget.memory.force(bytes);
        is_full.store(taken.is_none_or(|taken| taken > max_changed_read_bytes()), Relaxed);
    }
    budget.spend(outcome)
}

async fn transact(
    call: &Call,
    row: &Row,
    of_batch: Option<&IdempotencyKey>,
) -> Result<Vec<Outcome>, Problem> {
    row.check_limits()?;
    // A transaction has a record of its own, so its key follows from the batch's key and the row.
    let idempotency_key = of_batch.map(|IdempotencyKey { key, fingerprint }| IdempotencyKey {
        key: u128::from_be_bytes(Digest::of([&key.to_be_bytes(), row.name().as_bytes()].concat()).prefix()),
        fingerprint: *fingerprint,
    });
    let ran = txn::run(call, &row.txn, idempotency_key, None, &mut ResultMemory::empty(call)).await?;
    let outcome = |done| match done {
        Done::Op(outcome) => Ok(outcome),
        Done::List(_) => Err(WriteError::UnexpectedReply.into()),
    };
    ran.results.into_iter().map(outcome).collect()
}
