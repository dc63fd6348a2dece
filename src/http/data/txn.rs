//! `POST /txn`: conditions and operations on any rows, of which all take effect or none. This file turns the
//! request into a plan, and its results into the response. The protocol is in
//! [`crate::cluster::router::across::txn`].

use std::sync::Arc;

use quoring_api::{
    command::{IdempotencyKey, Timestamp},
    format::ClusterVersion,
    lease::LOCKS_TABLE,
    transaction::MAX_TXN_BYTES,
};
use quoring_core::{
    auth::DataRight,
    ring::map::IndexedMap,
    shard::ranges::{Found, MAX_UNPREVIEWED_BYTES},
};
use serde::Serialize;

use super::{
    batch_ops::{Op, OpKind, TxnOp, subject},
    cells::over_quota,
    claims::{claim_folder, key_and_claim},
    leased, leases,
    outcome::Outcome,
    plan::{Plan, Rejection, Role},
    results::ResultMemory,
    txn_body::{self, Test, Txn},
    txn_ranges::{self, Listed},
    whole_row::ReadRow,
};
use crate::{
    cluster::router::{
        across::{
            batch::WriteError,
            txn::{ExtendedDecision, ExtendedTransaction, KeyClaim, Transaction},
        },
        leases::{fence, is_alive, keep},
    },
    http::{
        audit::record::Subject,
        error::{Clause, Failed, Item, Kind, Problem},
        routing::{
            access,
            request::{Call, CellName},
            response::Response,
        },
    },
    runtime::memory::Reservation,
};

#[derive(Serialize)]
struct Applied {
    results: Vec<Done>,
}

/// The result of one operation.
#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum Done {
    Op(Outcome),
    List(Listed),
}

/// A transaction that was applied.
pub(super) struct Ran {
    pub(super) results: Vec<Done>,
    /// Whether its response may still be refused for lack of memory.
    may_refuse: bool,
    memory_of_lists: Option<Reservation>,
}

/// `POST /txn`.
pub(crate) async fn post(mut call: Call) -> Result<Response, Problem> {
    let txn = txn_body::parse(&call.body, call.max_value_bytes)?;
    check_kept_leases(&txn)?;
    check_rights(&call, &txn)?;
    call.require_version(if txn.has_whole_rows() {
        ClusterVersion::WHOLE_ROWS
    } else if txn.ranges().next().is_some() || txn.ops().any(|(_, op)| op.keeps_ttl) {
        ClusterVersion::RANGES
    } else if txn.ops().any(|(_, op)| op.keeps_lease()) {
        ClusterVersion::REVISED_RULES
    } else if txn.has_leases() {
        ClusterVersion::WATCHES
    } else {
        ClusterVersion::TRANSACTIONS
    })?;
    if txn.then.iter().any(TxnOp::is_change) {
        call.audit.set_subjects(txn.then.iter().filter_map(TxnOp::subject));
        call.audit.announce(call.deadline).await?;
    }
    let mut memory = ResultMemory::new(&call, txn.then.len())?;
    let folder = folder_of_claim(&call, &txn);
    let (idempotency_key, claim) = key_and_claim(&mut call, "txn", folder)?;
    let Ran { mut results, may_refuse, memory_of_lists } =
        run(&call, &txn, idempotency_key, claim, &mut memory).await.map_err(|problem| {
            match problem.failed.as_ref().map(|failed| failed.item) {
                Some(item) => problem.about(item),
                None => problem,
            }
        })?;
    let (mut cells, mut statuses) = (Vec::new(), Vec::new());
    for (op, result) in txn.then.iter().zip(&mut results) {
        match result {
            Done::Op(outcome) if op.is_change() => statuses.push(outcome.status()),
            Done::Op(outcome) => cells.extend(outcome.cells()),
            Done::List(list) => cells.extend(list.cells()),
        }
    }
    leased::reveal(call.backend(), &call.caller, cells, leased::consistency_for_results(&call)).await;
    call.audit.set_statuses(statuses);
    // The text of the response takes that memory over.
    drop(memory_of_lists);
    memory.respond(may_refuse, &Applied { results })
}

/// Runs a transaction that its caller may run. If an item rejects it, the problem has that item in `failed`.
pub(super) async fn run(
    call: &Call,
    txn: &Txn,
    idempotency_key: Option<IdempotencyKey>,
    claim: Option<KeyClaim>,
    memory: &mut ResultMemory,
) -> Result<Ran, Problem> {
    let ops: Vec<&Op> = txn.ops().map(|(_, op)| op).collect();
    let has_lists = txn.then.iter().any(|op| op.list().is_some());
    let has_changes = txn.then.iter().any(TxnOp::is_change);
    // Larger lists get their memory in a preview. A transaction that only reads can be refused afterwards.
    if has_lists && has_changes {
        memory.add(MAX_UNPREVIEWED_BYTES)?;
    }
    // Most reads are small, so a read measures its values only if a shard says that they are not.
    let mut has_memory = has_changes || idempotency_key.is_some() || ops.is_empty();
    if has_memory {
        memory.add_stored(call, ops.clone(), MAX_TXN_BYTES).await?;
    }
    let now = match ops.iter().find(|op| op.expires_at.is_some()) {
        Some(op) => Box::pin(call.time_of_write(&op.cell.row)).await,
        None => Timestamp(0),
    };
    let (plan, mut decision) = loop {
        let (mut plan, kept_ttls) = plan(call, txn, now);
        let transaction = ExtendedTransaction {
            rows: Transaction { writes: plan.take_writes(), idempotency_key: idempotency_key.clone() },
            ranges: txn.ranges().map(|(_, range)| range.clone()).collect(),
            kept_ttls,
            claim: claim.clone(),
            memory: Some(call.gateway.response_memory.clone()),
            has_memory,
            has_whole_rows: txn.has_whole_rows(),
        };
        let decision = call.transact(transaction).await?;
        if !decision.needs_memory {
            break (plan, decision);
        }
        memory.add_stored(call, ops.clone(), MAX_TXN_BYTES).await?;
        has_memory = true;
    };
    // No preview has reserved memory for the lists of a repeat.
    let may_refuse = !has_changes || (has_lists && decision.is_repeat);
    let memory_of_lists = decision.memory.take();
    Ok(Ran { results: results(txn, &plan, decision)?, may_refuse, memory_of_lists })
}

/// Returns the result of each operation, or the reason why the transaction was not applied.
fn results(
    txn: &Txn,
    plan: &Plan,
    ExtendedDecision { rows, found, .. }: ExtendedDecision,
) -> Result<Vec<Done>, Problem> {
    let lists = match found {
        Found::Rows(lists) => lists,
        Found::TooLarge => return Err(txn_ranges::too_large()),
        Found::Failed(index) => {
            let (item, condition) = txn.ranges().nth(index as usize).ok_or(WriteError::UnexpectedReply)?;
            let earlier = plan
                .rejection(&rows.results)
                .filter(|it| matches!(it, Rejection::Failed(role, _) if role.item() < item));
            return Err(earlier.map_or_else(
                || Problem {
                    failed: Some(Failed { item, version: None }),
                    ..Problem::new(Kind::PreconditionFailed, txn_ranges::failure(condition))
                },
                |earlier| problem(txn, earlier),
            ));
        }
        _ => return Err(WriteError::UnexpectedReply.into()),
    };
    let mut cells = plan.judge(rows.results)?.map_err(|rejection| problem(txn, rejection))?.into_iter();
    let mut lists = lists.into_iter().skip(txn.ranges().filter(|(_, range)| !range.is_list()).count());
    let result_of = |op: &TxnOp| match op {
        TxnOp::List(range) => Ok(Done::List(Listed::new(range, lists.next().unwrap_or_default()))),
        TxnOp::Cell(op) => {
            let (_, version, result) = cells.next().ok_or(WriteError::UnexpectedReply)?;
            Ok(Done::Op(Outcome::of(&op.kind, version, result)?))
        }
        TxnOp::Row(whole) if whole.is_delete => {
            let (_, version, result) = cells.next().ok_or(WriteError::UnexpectedReply)?;
            Ok(Done::Op(Outcome::of_deletion(version, &result)?))
        }
        TxnOp::Row(whole) => {
            let row = ReadRow::new(&whole.range, lists.next().unwrap_or_default());
            Ok(Done::Op(row.map_or(Outcome::NoRow, Outcome::GotRow)))
        }
    };
    txn.then.iter().map(result_of).collect()
}

/// Returns the folder in which a transaction claims its key. A folder within one shard needs no claim: that
/// shard is the home of all the folder's transactions, so its records show a key that is used again.
fn folder_of_claim<'t>(call: &Call, txn: &'t Txn) -> Option<&'t str> {
    let checked = txn.checks.iter().filter_map(|test| match test {
        Test::Cell(check) => Some(&*check.cell.row),
        Test::Range(_) | Test::Row(_) | Test::Lease(_) | Test::Lock { .. } => None,
    });
    let listed = txn.ranges().map(|(_, range)| txn_ranges::folder(range));
    let named = txn.then.iter().filter(|op| op.list().is_none()).map(TxnOp::row);
    let folder = claim_folder(call, checked.chain(named).chain(listed));
    let is_in_one_shard =
        |map: Arc<IndexedMap>| map.arcs_in(map.partitioner().arc_of_prefix(folder)).nth(1).is_none();
    let needs_none =
        !folder.is_empty() && !txn.has_leases() && call.backend().map().is_some_and(is_in_one_shard);
    (!needs_none).then_some(folder)
}

/// Returns the last of the earlier operations that puts, updates or deletes the cell of an operation.
fn earlier_write<'t>(txn: &'t Txn, (index, op): (usize, &Op)) -> Option<&'t TxnOp> {
    txn.then[..index].iter().rfind(|earlier| match earlier {
        TxnOp::Cell(Op { cell, kind: OpKind::Put(_) | OpKind::Update(_), .. }) => *cell == op.cell,
        other => other.deletes(&op.cell),
    })
}

/// Refuses `"lease": "keep"` after a deletion of the cell, which would leave a permanent cell.
fn check_kept_leases(txn: &Txn) -> Result<(), Problem> {
    let is_lost = |op: &(usize, &Op)| {
        op.1.keeps_lease() && earlier_write(txn, *op).is_some_and(|it| it.deletes(&op.1.cell))
    };
    txn.ops().find(is_lost).map_or(Ok(()), |(index, _)| {
        let detail = "an earlier operation deletes the cell, so it has no lease to keep; name the lease";
        Err(Problem::invalid(detail).about(Item::new(Clause::Then, index)))
    })
}

fn check_rights(call: &Call, txn: &Txn) -> Result<(), Problem> {
    for (index, test) in txn.checks.iter().enumerate() {
        let (table, row) = match test {
            Test::Cell(check) => (&*check.cell.table, &check.cell.row),
            Test::Lock { name, .. } => (LOCKS_TABLE, name),
            Test::Range(range) | Test::Row(range) => {
                txn_ranges::check_rights(call, range)
                    .map_err(|problem| problem.about(Item::new(Clause::If, index)))?;
                continue;
            }
            Test::Lease(_) => continue,
        };
        let refused = || match test {
            Test::Cell(check) => subject("check", &check.cell),
            _ => Subject {
                op: Some("check"),
                table: Some(table.into()),
                row: Some(row.clone()),
                ..Subject::default()
            },
        };
        access::check_data(&call.caller, DataRight::Read, Some(table), Some(row))
            .inspect_err(|_| call.audit.set_subjects([refused()]))
            .map_err(|problem| problem.about(Item::new(Clause::If, index)))?;
    }
    txn.then.iter().enumerate().try_for_each(|(index, op)| {
        op.check_rights(call).map_err(|problem| problem.about(Item::new(Clause::Then, index)))
    })
}

/// Returns the writes, and the row and the index of each put that keeps a TTL.
fn plan(call: &Call, txn: &Txn, now: Timestamp) -> (Plan, Vec<(String, u32)>) {
    let mut kept_ttls = Vec::new();
    let (mut plan, lease_of) = (Plan::default(), |id: &str| call.lease(id));
    for (index, test) in txn.checks.iter().enumerate() {
        let role = Role::Condition(Item::new(Clause::If, index));
        match test {
            Test::Cell(check) => plan.add((check.cell.row.clone(), check.to_row_op()), role),
            Test::Range(_) | Test::Row(_) => {}
            Test::Lease(lease) => plan.add(is_alive(&lease_of(lease)), role),
            Test::Lock { name, lease, token } => {
                fence(name, &lease_of(lease), *token).into_iter().for_each(|check| plan.add(check, role));
            }
        }
    }
    for (index, op) in txn.then.iter().enumerate() {
        let item = Item::new(Clause::Then, index);
        let op = match op {
            TxnOp::Cell(op) => op,
            TxnOp::Row(whole) if whole.is_delete => {
                plan.add((whole.row().into(), whole.deletion()), Role::Operation(item));
                continue;
            }
            TxnOp::Row(_) | TxnOp::List(_) => continue,
        };
        let CellName { table, row, column } = &op.cell;
        kept_ttls.extend(op.keeps_ttl.then(|| (row.clone(), plan.next_index(row))));
        plan.add((row.clone(), op.to_row_op(now, call.max_value_bytes)), Role::Operation(item));
        let sets_lease = |other: &TxnOp| match other {
            TxnOp::Cell(other) => other.cell == op.cell && other.sets_lease(),
            other => other.deletes(&op.cell),
        };
        match &op.lease {
            Some(_) if op.keeps_lease() => {
                // Both see the cell as it was before the transaction.
                let [exists, own] = keep(table, column);
                let exists = earlier_write(txn, (index, op)).is_none().then_some(exists);
                let own = (!txn.then.iter().any(sets_lease)).then_some(own);
                exists.into_iter().chain(own).for_each(|op| plan.add((row.clone(), op), Role::Kept(item)));
            }
            Some(lease) => {
                let is_last = !txn.then[index + 1..].iter().any(sets_lease);
                plan.attach(&lease_of(lease), [table, row, column], item, is_last);
            }
            None => {}
        }
    }
    (plan, kept_ttls)
}

/// Returns why a transaction was not applied.
fn problem(txn: &Txn, rejection: Rejection) -> Problem {
    let (problem, role, version) = match rejection {
        Rejection::TooLarge => return txn_body::too_large(),
        Rejection::OverQuota(row) => return over_quota().about(format_args!("row {row:?}")),
        Rejection::Refused(role @ Role::Lease(_), _) => (leases::full(), role, None),
        Rejection::Refused(role, why) => (why.into(), role, None),
        Rejection::Failed(role @ Role::Lease(_), _) => (leases::ended(Kind::Gone), role, None),
        Rejection::Failed(role, version) => {
            let test = if let Role::Condition(item) = role { Some(&txn.checks[item.index()]) } else { None };
            let (detail, version) = match (test, version) {
                (Some(Test::Lease(_)), _) => (leases::ended(Kind::Gone).detail, None),
                (Some(Test::Lock { .. }), _) => {
                    ("the lease does not hold the lock with this token".into(), None)
                }
                (Some(Test::Cell(check)), Some(at)) if check.value.is_some() => {
                    (format!("the cell has another value, at version {at}").into(), version)
                }
                _ => (Problem::precondition_failed(version).detail, version),
            };
            (Problem::new(Kind::PreconditionFailed, detail), role, version)
        }
    };
    Problem { failed: Some(Failed { item: role.item(), version }), ..problem }
}
