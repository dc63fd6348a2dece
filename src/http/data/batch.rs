//! `POST /batch`: many operations in one request. Operations on the same row are atomic together; there is
//! one proposal per shard, and all shards work in parallel. Reads of rows that the batch also changes are
//! part of the proposal, so that they see the row as it was right before the change. Other reads are queries,
//! one for each row.

use std::collections::BTreeMap;

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use quoring_api::{
    command::{Cell, Command, Condition, IdempotencyKey, Reply, Timestamp, Write, WriteResult},
    error::Error,
    format::ClusterVersion,
};
use quoring_core::auth::DataRight;
use tokio::time::Instant;

use super::{
    batch_ops::{self, Op, OpKind},
    cells::{over_quota, too_large},
    leased,
    outcome::Outcome,
    results::ResultMemory,
};
use crate::{
    cluster::router::across::{
        batch::{self, WriteError},
        txn::KeyClaim,
    },
    http::{
        error::{Kind, Problem},
        input::{
            idempotency::{Fingerprint, idempotency_key},
            prefer,
        },
        limits::{CLAIM_TIMEOUT_DIVISOR, MAX_BATCH_REPLY_BYTES},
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
    let ops = batch_ops::parse(&call.body, call.max_value_bytes)?;
    ops.iter().try_for_each(|op| op.check_rights(&call))?;
    if ops.iter().any(|op| matches!(op.kind, OpKind::Update(_))) {
        call.require_version(ClusterVersion::TRANSACTIONS)?;
    }
    let changes = || (0..ops.len()).filter(|index| ops[*index].kind != OpKind::Get);
    if changes().next().is_some() {
        call.audit.set_subjects(changes().map(|index| ops[index].subject()));
        call.audit.announce(call.deadline).await?;
    }
    let mut budget =
        ReplyBudget { bytes_left: MAX_BATCH_REPLY_BYTES, memory: ResultMemory::new(&call, ops.len())? };
    let folder = claim_folder(&call, ops.iter().map(|op| &*op.cell.row));
    let (idempotency_key, claim) = key_and_claim(&mut call, "batch", Some(folder))?;
    if let Some(claim) = claim {
        claim.await?;
    }

    let (logged, reads) = split_by_row(&ops, idempotency_key.is_some());
    budget.expect(&call, &ops, &logged).await?;
    let (written, read) =
        tokio::join!(write_rows(&call, &ops, logged, idempotency_key), read(&call, &ops, reads, &mut budget));
    let written = written.into_iter().map(|(index, outcome)| (index, budget.count(outcome)));
    // Each operation is either written or read, and so has exactly one outcome.
    let mut outcomes: Vec<_> = written.chain(read).collect();
    outcomes.sort_by_cached_key(|(index, _)| *index);
    let mut outcomes: Vec<_> = outcomes.into_iter().map(|(_, outcome)| outcome).collect();
    let cells = outcomes.iter_mut().filter_map(Outcome::cell).collect();
    leased::reveal(call.backend(), &call.caller, cells, leased::consistency_for_results(&call)).await;
    if outcomes.iter().any(|outcome| matches!(outcome, Outcome::Failed(it) if explain::has_cause(it))) {
        Box::pin(explain_failures(&call, &ops, &mut outcomes)).await;
    }
    call.audit.set_statuses(changes().map(|index| outcomes[index].status()));
    budget.memory.respond(changes().next().is_none(), &outcomes)
}

/// Adds the cause of an outage to the first operations that it has failed.
async fn explain_failures(call: &Call, ops: &[Op], outcomes: &mut [Outcome]) {
    let mut failures = Vec::new();
    for (op, outcome) in ops.iter().zip(outcomes) {
        if let Outcome::Failed(problem) = outcome
            && explain::has_cause(problem)
            && failures.len() < MAX_EXPLAINED_FAILURES
        {
            let shard = call.backend().locate(&op.cell.row).ok().map(|location| location.group);
            failures.push((Needed::Shard(shard), problem));
        }
    }
    explain::explain(&call.gateway, call.deadline - call.timeout, failures).await;
}

/// Returns the folder in which a request for these rows claims its key.
pub(super) fn claim_folder<'r>(call: &Call, rows: impl Iterator<Item = &'r str> + Clone) -> &'r str {
    call.backend().map().map_or("", |map| batch::common_folder(&map, rows))
}

/// Returns the key for the rows of a request to this route, and the claim of its `Idempotency-Key` for its
/// body, which is dropped. The claim only detects that another request has had the key. A key that the client
/// has drawn at random therefore needs no claim, and neither does a request without a folder.
pub(super) fn key_and_claim(
    call: &mut Call,
    route: &str,
    folder: Option<&str>,
) -> Result<(Option<IdempotencyKey>, Option<KeyClaim>), Problem> {
    let body = std::mem::take(&mut call.body);
    let token = |purpose: &str| {
        idempotency_key(
            call.caller.key_owner(),
            &call.parts.headers,
            &call.parts.method,
            &[route, purpose],
            |fingerprint: Fingerprint| fingerprint.part(&body),
        )
    };
    // The record of a key is a write, and may push out those of other callers.
    let may_write = call.caller.may(|rights| rights.allows(DataRight::Write, None, None));
    let idempotency_key = token("rows")?.filter(|_| may_write);
    let is_random = prefer::has(&call.parts.headers, "random-key", "");
    let Some(folder) = folder.filter(|_| may_write && !is_random) else { return Ok((idempotency_key, None)) };
    let claim = token("anchor")?.map(|anchor| {
        // The session has no interest in the row of the claim.
        let (backend, folder) = (call.gateway.backend.clone(), folder.to_owned());
        let (deadline, patience) = (call.deadline, call.timeout / CLAIM_TIMEOUT_DIVISOR);
        let claim = async move {
            batch::claim_key_in(&backend, &folder, anchor, deadline.min(Instant::now() + patience)).await
        };
        claim.boxed().shared()
    });
    Ok((idempotency_key, claim))
}

/// The limit on the values in the reply.
struct ReplyBudget {
    bytes_left: usize,
    memory: ResultMemory,
}

impl ReplyBudget {
    /// Reserves memory for the values of rows that are about to go through a log. Returns the number of the
    /// first `get`s that are within the limit.
    async fn expect(&mut self, call: &Call, ops: &[Op], rows: &[RowOps]) -> Result<usize, Error> {
        let ops = rows.iter().flat_map(|(_, indexes)| indexes).map(|index| &ops[*index]).collect();
        self.memory.add_stored(call, ops, self.bytes_left).await
    }

    /// Counts the value of an outcome, whose memory is reserved; beyond the limit, the operation fails.
    fn count(&mut self, outcome: Outcome) -> Outcome {
        let Outcome::Got(ReadCell { cell, .. }) = &outcome else { return outcome };
        let Some(left) = self.bytes_left.checked_sub(cell.bytes.len()) else {
            return Outcome::Failed(over_reply_limit());
        };
        self.bytes_left = left;
        outcome
    }

    /// Counts the value of an outcome and reserves its memory. Without room, the operation fails.
    fn charge(&mut self, outcome: Outcome) -> Outcome {
        let outcome = self.count(outcome);
        let Outcome::Got(cell) = &outcome else { return outcome };
        self.memory.add_cell(cell).map_or_else(|full| Outcome::Failed(full.into()), |()| outcome)
    }
}

fn over_reply_limit() -> Problem {
    Problem::new(
        Kind::TooLarge,
        format!(
            "the values read by one batch exceed {MAX_BATCH_REPLY_BYTES} bytes; read the rest separately"
        ),
    )
}

/// A row, and the indexes of its operations.
type RowOps = (String, Vec<usize>);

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
    rows: Vec<RowOps>,
    idempotency_key: Option<IdempotencyKey>,
) -> Vec<(usize, Outcome)> {
    let names: Vec<&str> = rows.iter().map(|(row, _)| row.as_str()).collect();
    let propose = |part| propose(call, ops, &rows, part, idempotency_key.clone());
    let results = batch::write_rows(call.backend(), &names, propose).await;
    let mut outcomes = Vec::with_capacity(ops.len());
    for ((_, indexes), result) in rows.into_iter().zip(results) {
        match result {
            Ok(written) => row_outcomes(&mut outcomes, ops, indexes, written),
            Err(error) => fail(&mut outcomes, indexes, &error.into()),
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

fn fail(outcomes: &mut Vec<(usize, Outcome)>, indexes: Vec<usize>, problem: &Problem) {
    outcomes.extend(indexes.into_iter().map(|index| (index, Outcome::Failed(problem.clone()))));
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
            let others = "another operation on this row failed its condition";
            blame(outcomes, indexes, op, &Problem::precondition_failed(current), others);
        }
        WriteResult::Refused { op, why } => {
            blame(outcomes, indexes, op, &why.into(), "an update of this row was refused");
        }
    }
}

/// Fails the operations on a row because of one of them, `op`, which has this problem.
fn blame(
    outcomes: &mut Vec<(usize, Outcome)>,
    indexes: Vec<usize>,
    op: u32,
    problem: &Problem,
    others: &'static str,
) {
    for (at, index) in indexes.into_iter().enumerate() {
        let problem =
            if at == op as usize { problem.clone() } else { Problem::new(Kind::FailedDependency, others) };
        outcomes.push((index, Outcome::Failed(problem)));
    }
}

/// Reads the rows that the batch does not change. A cell that is named twice is read once.
async fn read(
    call: &Call,
    ops: &[Op],
    mut rows: Vec<RowOps>,
    budget: &mut ReplyBudget,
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
    budget: &mut ReplyBudget,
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
    budget: &mut ReplyBudget,
) -> Vec<(usize, Outcome)> {
    let (mut fitting, problem) = match budget.expect(call, ops, &rows).await {
        Ok(fitting) => (fitting, over_reply_limit()),
        Err(full) => (0, full.into()),
    };
    let mut outcomes = Vec::new();
    rows.retain_mut(|(_, indexes)| {
        fail(&mut outcomes, indexes.split_off(fitting.min(indexes.len())), &problem);
        fitting -= indexes.len();
        !indexes.is_empty()
    });
    for (index, mut outcome) in write_rows(call, ops, rows, None).await {
        // A read has no effect, whatever became of its entry.
        if let Outcome::Failed(problem @ Problem { kind: Kind::Unknown, .. }) = &mut outcome {
            problem.kind = Kind::Unavailable;
        }
        outcomes.push((index, budget.count(outcome)));
    }
    outcomes
}
