//! `POST /txn`: conditions and operations on any rows, of which all take effect or none. This file turns the
//! request into a plan, and its results into the response. The protocol is in
//! [`crate::cluster::router::across::txn`].

use std::sync::Arc;

use quoring_api::{
    command::Timestamp, format::ClusterVersion, lease::LOCKS_TABLE, transaction::MAX_TXN_BYTES,
};
use quoring_core::{auth::DataRight, ring::map::IndexedMap};
use serde::Serialize;

use super::{
    batch::{claim_folder, claim_key},
    batch_ops::{Op, OpKind, subject},
    cells::over_quota,
    leased, leases,
    outcome::Outcome,
    plan::{Plan, Rejection, Role},
    results::ResultMemory,
    txn_body::{self, Test, Txn},
};
use crate::{
    cluster::router::{
        across::txn::Transaction,
        leases::{fence, is_alive, keep},
    },
    http::{
        audit::record::Subject,
        error::{Clause, Failed, Item, Kind, Problem},
        routing::{
            access,
            request::{Call, CellName},
            response::{self, Response},
        },
    },
};

#[derive(Serialize)]
struct Applied {
    results: Vec<Outcome>,
}

/// `POST /txn`.
pub(crate) async fn post(mut call: Call) -> Result<Response, Problem> {
    let txn = txn_body::parse(&call.body, call.max_value_bytes)?;
    check_kept_leases(&txn)?;
    check_rights(&call, &txn)?;
    call.require_version(if txn.ops.iter().any(Op::keeps_lease) {
        ClusterVersion::REVISED_RULES
    } else if txn.has_leases() {
        ClusterVersion::WATCHES
    } else {
        ClusterVersion::TRANSACTIONS
    })?;
    let changes = || txn.ops.iter().filter(|op| op.kind != OpKind::Get);
    if changes().next().is_some() {
        call.audit.set_subjects(changes().map(Op::subject));
        call.audit.announce(call.deadline).await?;
    }
    let mut memory = ResultMemory::new(&call, txn.ops.len())?;
    memory.add_stored(&call, txn.ops.iter().collect(), MAX_TXN_BYTES).await?;
    let folder = folder_of_claim(&call, &txn);
    let idempotency_key = claim_key(&mut call, "txn", folder).await?;
    if txn.checks.is_empty() && txn.ops.is_empty() {
        return response::json(&Applied { results: Vec::new() });
    }
    let now = match txn.ops.iter().find(|op| op.expires_at.is_some()) {
        Some(op) => Box::pin(call.time_of_write(&op.cell.row)).await,
        None => Timestamp(0),
    };
    let mut plan = plan(&call, &txn, now);
    let written = call.transact(Transaction { writes: plan.take_writes(), idempotency_key }).await?.results;
    let results = plan.judge(written)?.map_err(|rejection| problem(&txn, rejection))?;
    let outcomes = results
        .into_iter()
        .map(|(index, version, result)| Outcome::of(&txn.ops[index].kind, version, result));
    let mut results = outcomes.collect::<Result<Vec<_>, _>>()?;
    let cells = results.iter_mut().filter_map(Outcome::cell).collect();
    leased::reveal(call.backend(), &call.caller, cells, leased::consistency_for_results(&call)).await;
    let changed = txn.ops.iter().zip(&results).filter(|(op, _)| op.kind != OpKind::Get);
    call.audit.set_statuses(changed.map(|(_, outcome)| outcome.status()));
    memory.respond(&txn.ops, &Applied { results })
}

/// Returns the folder in which a transaction claims its key. A folder within one shard needs no claim: that
/// shard is the home of all the folder's transactions, so its records show a key that is used again.
fn folder_of_claim<'t>(call: &Call, txn: &'t Txn) -> Option<&'t str> {
    let checked = txn.checks.iter().filter_map(|test| match test {
        Test::Cell(check) => Some(&*check.cell.row),
        Test::Lease(_) | Test::Lock { .. } => None,
    });
    let folder = claim_folder(call, checked.chain(txn.ops.iter().map(|op| &*op.cell.row)));
    let is_in_one_shard =
        |map: Arc<IndexedMap>| map.arcs_in(map.partitioner().arc_of_prefix(folder)).nth(1).is_none();
    let needs_none =
        !folder.is_empty() && !txn.has_leases() && call.backend().map().is_some_and(is_in_one_shard);
    (!needs_none).then_some(folder)
}

/// Returns the last of the earlier operations that puts, updates or deletes the cell of an operation.
fn earlier_write(txn: &Txn, index: usize) -> Option<&OpKind> {
    let earlier = txn.ops[..index].iter().rev().filter(|op| op.cell == txn.ops[index].cell);
    earlier
        .map(|op| &op.kind)
        .find(|kind| matches!(kind, OpKind::Put(_) | OpKind::Update(_) | OpKind::Delete))
}

/// Refuses `"lease": "keep"` after a deletion of the cell, which would leave a permanent cell.
fn check_kept_leases(txn: &Txn) -> Result<(), Problem> {
    let is_lost =
        |index: &usize| txn.ops[*index].keeps_lease() && earlier_write(txn, *index) == Some(&OpKind::Delete);
    (0..txn.ops.len()).find(is_lost).map_or(Ok(()), |index| {
        let detail = "an earlier operation deletes the cell, so it has no lease to keep; name the lease";
        Err(Problem::invalid(detail).about(Item::new(Clause::Then, index)))
    })
}

fn check_rights(call: &Call, txn: &Txn) -> Result<(), Problem> {
    for (index, test) in txn.checks.iter().enumerate() {
        let (table, row) = match test {
            Test::Cell(check) => (&*check.cell.table, &check.cell.row),
            Test::Lock { name, .. } => (LOCKS_TABLE, name),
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
    for (index, op) in txn.ops.iter().enumerate() {
        op.check_rights(call).map_err(|problem| problem.about(Item::new(Clause::Then, index)))?;
    }
    Ok(())
}

fn plan(call: &Call, txn: &Txn, now: Timestamp) -> Plan {
    let (mut plan, lease_of) = (Plan::default(), |id: &str| call.lease(id));
    for (index, test) in txn.checks.iter().enumerate() {
        let role = Role::Condition(Item::new(Clause::If, index));
        match test {
            Test::Cell(check) => plan.add((check.cell.row.clone(), check.to_row_op()), role),
            Test::Lease(lease) => plan.add(is_alive(&lease_of(lease)), role),
            Test::Lock { name, lease, token } => {
                fence(name, &lease_of(lease), *token).into_iter().for_each(|check| plan.add(check, role));
            }
        }
    }
    for (index, op) in txn.ops.iter().enumerate() {
        let (item, CellName { table, row, column }) = (Item::new(Clause::Then, index), &op.cell);
        plan.add((row.clone(), op.to_row_op(now, call.max_value_bytes)), Role::Operation(item));
        let sets_lease = |other: &Op| other.cell == op.cell && other.sets_lease();
        match &op.lease {
            Some(_) if op.keeps_lease() => {
                // Both see the cell as it was before the transaction.
                let [exists, own] = keep(table, column);
                let exists = earlier_write(txn, index).is_none().then_some(exists);
                let own = (!txn.ops.iter().any(sets_lease)).then_some(own);
                exists.into_iter().chain(own).for_each(|op| plan.add((row.clone(), op), Role::Kept(item)));
            }
            Some(lease) => {
                let is_last = !txn.ops[index + 1..].iter().any(sets_lease);
                plan.attach(&lease_of(lease), [table, row, column], item, is_last);
            }
            None => {}
        }
    }
    plan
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
    Problem { failed: Some(Failed { item: role.item(), version }), ..problem.about(role.item()) }
}
