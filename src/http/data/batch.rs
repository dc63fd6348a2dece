//! `POST /batch`: many operations in one request. Operations on the same row are atomic together; there is
//! one proposal per shard, and all shards work in parallel. Reads of rows that the batch also changes are
//! part of the proposal, so that they see the row as it was right before the change. Other reads are queries,
//! one for each row. An operation on a whole row takes that row [another way](super::batch_rows).

use std::{collections::BTreeMap, sync::atomic::AtomicUsize};

use futures_util::future::OptionFuture;
use parking_lot::Mutex;
use quoring_api::{
    command::{Cell, Command, Condition, IdempotencyKey, Reply, Timestamp, Write, WriteResult},
    error::Error,
    format::ClusterVersion,
};

use super::{
    batch_ops::{self, Op, OpKind, TxnOp},
    batch_reply::{ReplyBudget, RowOps, blame, fail, over_reply_limit},
    batch_rows::{self, Divided},
    cells::{over_quota, too_large},
    claims::{claim_folder, key_and_claim},
    leased,
    outcome::Outcome,
    results::ResultMemory,
};
use crate::{
    cluster::router::across::batch::{self, WriteError},
    http::{
        error::{Kind, Problem},
        limits::MAX_BATCH_REPLY_BYTES,
        routing::{
            explain::{self, Needed},
            request::Call,
            response::Response,
        },
    },
    runtime::read_cell::ReadCell,
};

/// The most results of one batch that get the cause of their failure. The memory for results has no room for
/// a long detail in each.
const MAX_EXPLAINED_FAILURES: usize = 8;

/// `POST /batch`.
pub(crate) async fn post(mut call: Call) -> Result<Response, Problem> {
    let all = batch_ops::parse(&call.body, call.max_value_bytes)?;
    all.iter().try_for_each(|op| op.check_rights(&call))?;
    if all.iter().any(|op| matches!(op, TxnOp::Row(_))) {
        call.require_version(ClusterVersion::WHOLE_ROWS)?;
    } else if all.iter().any(|op| matches!(op, TxnOp::Cell(Op { kind: OpKind::Update(_), .. }))) {
        call.require_version(ClusterVersion::TRANSACTIONS)?;
    }
    let changes: Vec<usize> = (0..all.len()).filter(|index| all[*index].is_change()).collect();
    if !changes.is_empty() {
        call.audit.set_subjects(all.iter().filter_map(TxnOp::subject));
        call.audit.announce(call.deadline).await?;
    }
    let bytes_left = &AtomicUsize::new(MAX_BATCH_REPLY_BYTES);
    let mut budget = ReplyBudget { bytes_left, memory: ResultMemory::new(&call, all.len())? };
    let folder = claim_folder(&call, all.iter().map(TxnOp::row));
    let (idempotency_key, claim) = key_and_claim(&mut call, "batch", Some(folder))?;
    if let Some(claim) = claim {
        claim.separate.await?;
    }

    let Divided { ops, places, whole_rows } = batch_rows::divide(all);
    let (logged, reads) = split_by_row(&ops, idempotency_key.is_some());
    budget.expect(&call, &ops, &logged).await?;
    // Boxed, so that the futures of other batches stay small.
    let of_rows = (!whole_rows.is_empty())
        .then(|| Box::pin(batch_rows::run(&call, &whole_rows, idempotency_key.clone(), bytes_left)));
    let (written, read, of_rows) = tokio::join!(
        write_rows(&call, &ops, &logged, idempotency_key),
        read(&call, &ops, reads, &mut budget),
        OptionFuture::from(of_rows),
    );
    let (of_rows, memory_of_rows) = of_rows.unwrap_or_default();
    let written = budget.count_written(&ops, &logged, written).into_iter();
    // Each operation goes one of the three ways, and so has exactly one outcome.
    let mut outcomes: Vec<_> =
        written.chain(read).map(|(at, outcome)| (places[at], outcome)).chain(of_rows).collect();
    outcomes.sort_by_cached_key(|(index, _)| *index);
    let mut outcomes: Vec<_> = outcomes.into_iter().map(|(_, outcome)| outcome).collect();
    let cells = outcomes.iter_mut().flat_map(Outcome::cells).collect();
    leased::reveal(call.backend(), &call.caller, cells, leased::consistency_for_results(&call)).await;
    if outcomes.iter().any(|outcome| matches!(outcome, Outcome::Failed(it) if explain::has_cause(it))) {
        let mut rows: BTreeMap<_, _> =
            places.iter().zip(&ops).map(|(index, op)| (*index, &*op.cell.row)).collect();
        rows.extend(whole_rows.iter().flat_map(|row| row.places.iter().map(|index| (*index, row.name()))));
        Box::pin(explain_failures(&call, rows.into_values().collect(), &mut outcomes)).await;
    }
    call.audit.set_statuses(changes.iter().map(|index| outcomes[*index].status()));
    // The text of the response takes that memory over.
    drop(memory_of_rows);
    budget.memory.respond(changes.is_empty(), &outcomes)
}

/// Adds the cause of an outage to the first operations that it has failed. `rows` has the row of each.
async fn explain_failures(call: &Call, rows: Vec<&str>, outcomes: &mut [Outcome]) {
    let mut failures = Vec::new();
    for (row, outcome) in rows.into_iter().zip(outcomes) {
        if let Outcome::Failed(problem) = outcome
            && explain::has_cause(problem)
            && failures.len() < MAX_EXPLAINED_FAILURES
        {
            let shard = call.backend().locate(row).ok().map(|location| location.group);
            failures.push((Needed::Shard(shard), problem));
        }
    }
    explain::explain(&call.gateway, call.deadline - call.timeout, failures).await;
}

/// Separates rows that go through a log from rows that a query reads. With an `Idempotency-Key`, all
/// rows go through the log: the values read are part of the first response too.
fn split_by_row(ops: &[Op], is_idempotent: bool) -> (Vec<RowOps>, Vec<RowOps>) {
    let mut rows: BTreeMap<&str, (bool, Vec<usize>)> = BTreeMap::new();
    for (index, op) in ops.iter().enumerate() {
        let (logged, indexes) = rows.entry(&op.cell.row).or_insert((is_idempotent, Vec::new()));
        *logged |= op.kind != OpKind::Get || op.condition != Condition::Always;
        indexes.push(index);
    }
    let mut logged_rows = Vec::new();
    let mut reads = Vec::new();
    for (row, (logged, indexes)) in rows {
        if logged { &mut logged_rows } else { &mut reads }.push((row.to_owned(), indexes));
    }
    (logged_rows, reads)
}

/// Proposes the rows within the caller's quotas.
async fn write_rows(
    call: &Call,
    ops: &[Op],
    rows: &[RowOps],
    idempotency_key: Option<IdempotencyKey>,
) -> Vec<(usize, Outcome)> {
    let names: Vec<&str> = rows.iter().map(|(row, _)| row.as_str()).collect();
    let propose = |part| propose(call, ops, rows, part, idempotency_key.clone());
    let results = batch::write_rows(call.backend(), &names, propose).await;
    let mut outcomes = Vec::with_capacity(ops.len());
    for ((_, indexes), result) in rows.iter().zip(results) {
        match result {
            Ok(written) => row_outcomes(&mut outcomes, ops, indexes.clone(), written),
            Err(error) => fail(&mut outcomes, indexes.clone(), &error.into()),
        }
    }
    outcomes
}

/// Proposes the rows of one shard, whose indexes in `rows` are `part`.
async fn propose(
    call: &Call,
    ops: &[Op],
    rows: &[RowOps],
    part: Vec<usize>,
    idempotency_key: Option<IdempotencyKey>,
) -> Result<Reply, Error> {
    let expiring = part.iter().find(|at| rows[**at].1.iter().any(|index| ops[*index].expires_at.is_some()));
    let now = match expiring {
        Some(at) => Box::pin(call.time_of_write(&rows[*at].0)).await,
        None => Timestamp(0),
    };
    let writes = part.iter().map(|at| write_of(call, ops, &rows[*at], now)).collect();
    call.write(Command { writes, idempotency_key }).await
}

fn write_of(call: &Call, ops: &[Op], (row, indexes): &RowOps, now: Timestamp) -> Write {
    let ops = indexes.iter().map(|index| ops[*index].to_row_op(now, call.max_value_bytes)).collect();
    Write { row: row.clone(), ops }
}

/// Adds the outcomes of the operations on one row.
fn row_outcomes(outcomes: &mut Vec<(usize, Outcome)>, ops: &[Op], indexes: Vec<usize>, written: WriteResult) {
    match written {
        WriteResult::Applied { version, results } if results.len() == indexes.len() => {
            for (index, result) in indexes.into_iter().zip(results) {
                let outcome = Outcome::of(&ops[index].kind, version, result);
                outcomes.push((index, outcome.unwrap_or_else(|error| Outcome::Failed(error.into()))));
            }
        }
        WriteResult::Applied { .. } | WriteResult::Skipped => {
            fail(outcomes, indexes, &WriteError::UnexpectedReply.into());
        }
        WriteResult::TooLarge => fail(outcomes, indexes, &too_large()),
        WriteResult::OverQuota => fail(outcomes, indexes, &over_quota()),
        WriteResult::Failed { op, current } => {
            blame(outcomes, indexes, op as usize, &Problem::precondition_failed(current));
        }
        WriteResult::Refused { op, why } => blame(outcomes, indexes, op as usize, &why.into()),
    }
}

/// Reads the rows that the batch does not change. A cell that is named twice is read once.
async fn read(
    call: &Call,
    ops: &[Op],
    mut rows: Vec<RowOps>,
    budget: &mut ReplyBudget<'_>,
) -> Vec<(usize, Outcome)> {
    let mut repeats = Vec::new();
    for (_, indexes) in rows.iter_mut().filter(|(_, indexes)| indexes.len() > 1) {
        let mut firsts = BTreeMap::new();
        indexes.retain(|index| {
            let first = *firsts.entry((&ops[*index].cell.table, &ops[*index].cell.column)).or_insert(*index);
            repeats.extend((first != *index).then_some((*index, first)));
            first == *index
        });
    }
    let mut outcomes: BTreeMap<_, _> = read_distinct(call, ops, rows, budget).await.into_iter().collect();
    for (index, first) in repeats {
        outcomes.insert(index, budget.charge(outcomes[&first].clone()));
    }
    outcomes.into_iter().collect()
}

async fn read_distinct(
    call: &Call,
    ops: &[Op],
    rows: Vec<RowOps>,
    budget: &mut ReplyBudget<'_>,
) -> Vec<(usize, Outcome)> {
    let (single, mut several): (Vec<_>, Vec<_>) =
        rows.into_iter().partition(|(_, indexes)| indexes.len() == 1);
    // Without snapshots, no query reads several cells at one instant.
    let has_snapshots = call.require_version(ClusterVersion::TRANSACTIONS).is_ok();
    let mut unread = if has_snapshots { Vec::new() } else { std::mem::take(&mut several) };
    let mut outcomes = Vec::new();
    let mut keep = |read: Vec<(usize, Outcome)>| {
        outcomes.extend(read.into_iter().map(|(index, outcome)| (index, budget.charge(outcome))));
    };
    let name = |(_, indexes): &RowOps| {
        let cell = &ops[indexes[0]].cell;
        [&*cell.table, &*cell.row, &*cell.column]
    };
    let cells: Vec<_> = single.iter().map(name).collect();
    let writes = several.iter().map(|row| write_of(call, ops, row, Timestamp(0))).collect();
    {
        // A shard that is down must not use up the time of the other kind of read.
        let keep = Mutex::new(&mut keep);
        let receive_cell = |at: usize, read: Result<Option<Cell>, Error>| {
            let outcome = match read {
                Ok(cell) => cell.map(ReadCell::decode).map_or(Outcome::NotThere, Outcome::Got),
                Err(error) => Outcome::Failed(error.into()),
            };
            (keep.lock())(vec![(single[at].1[0], outcome)]);
        };
        let receive_row = |at: usize, read: Result<Option<WriteResult>, Error>| {
            let (mut of_row, indexes) = (Vec::new(), several[at].1.clone());
            match read {
                Ok(Some(result)) => row_outcomes(&mut of_row, ops, indexes, result),
                Ok(None) => unread.push(several[at].clone()),
                Err(error) => fail(&mut of_row, indexes, &error.into()),
            }
            (keep.lock())(of_row);
        };
        tokio::join!(
            batch::read_cells(call.backend(), &cells, call.deadline, receive_cell),
            batch::read_rows(call.backend(), writes, call.deadline, receive_row),
        );
    }
    outcomes.extend(read_through_log(call, ops, unread, budget).await);
    outcomes
}

/// Reads rows that no query can read. The `get`s beyond the limit of the reply are left out, because a shard
/// would refuse their whole row.
async fn read_through_log(
    call: &Call,
    ops: &[Op],
    mut rows: Vec<RowOps>,
    budget: &mut ReplyBudget<'_>,
) -> Vec<(usize, Outcome)> {
    let (mut fitting, problem) = match budget.expect(call, ops, &rows).await {
        Ok(fitting) => (fitting, over_reply_limit()),
        Err(problem) => (0, problem),
    };
    let mut outcomes = Vec::new();
    rows.retain_mut(|(_, indexes)| {
        fail(&mut outcomes, indexes.split_off(fitting.min(indexes.len())), &problem);
        fitting -= indexes.len();
        !indexes.is_empty()
    });
    for (index, mut outcome) in write_rows(call, ops, &rows, None).await {
        // A read has no effect, whatever became of its entry.
        if let Outcome::Failed(problem @ Problem { kind: Kind::Unknown, .. }) = &mut outcome {
            problem.kind = Kind::Unavailable;
        }
        outcomes.push((index, budget.count(outcome)));
    }
    outcomes
}
