//! `POST /txn`: conditions and operations on any rows, of which all take effect or none. This file turns the
//! request into one write for each row, and the rows' results into the response. The protocol is in
//! [`crate::cluster::router::across::txn`].

use std::collections::BTreeMap;

use quoring_api::{
    command::{OpResult, Timestamp, Write, WriteResult},
    format::ClusterVersion,
};
use quoring_core::auth::DataRight;
use serde::Serialize;

use super::{
    batch::claim_key,
    batch_ops::{Op, OpKind, subject},
    cells::over_quota,
    outcome::Outcome,
    txn_body::{self, Txn},
};
use crate::{
    cluster::router::across::{batch::WriteError, txn::Transaction},
    http::{
        error::{Clause, Failed, Item, Kind, Problem},
        routing::{
            access,
            request::Call,
            response::{self, Response},
        },
    },
};

/// The items of each row: its conditions, and then its operations.
type Rows<'a> = BTreeMap<&'a str, Vec<Item>>;

#[derive(Serialize)]
struct Applied {
    results: Vec<Outcome>,
}

/// `POST /txn`.
pub(crate) async fn post(mut call: Call) -> Result<Response, Problem> {
    let txn = txn_body::parse(&call.body, call.max_value_bytes)?;
    check_rights(&call, &txn)?;
    call.require_version(ClusterVersion::TRANSACTIONS)?;
    let changes = || txn.ops.iter().filter(|op| op.kind != OpKind::Get);
    if changes().next().is_some() {
        call.audit.set_subjects(changes().map(Op::subject));
        call.audit.announce(call.deadline).await?;
    }
    let idempotency_key = claim_key(&mut call, "txn").await?;
    let rows = by_row(&txn);
    if rows.is_empty() {
        return response::json(&Applied { results: Vec::new() });
    }
    let now = match txn.ops.iter().find(|op| op.expires_at.is_some()) {
        Some(op) => Box::pin(call.time_of_write(&op.cell.row)).await,
        None => Timestamp(0),
    };
    let row_op = |item: &Item| match item.clause {
        Clause::If => txn.checks[item.index()].to_row_op(),
        Clause::Then => txn.ops[item.index()].to_row_op(now, call.max_value_bytes),
    };
    let writes = rows
        .iter()
        .map(|(row, items)| Write { row: (*row).to_owned(), ops: items.iter().map(row_op).collect() });
    let transaction = Transaction { writes: writes.collect(), idempotency_key };
    let written = call.transact(transaction).await?.results;
    if written.len() != rows.len() {
        return Err(WriteError::UnexpectedReply.into());
    }
    if !written.iter().all(|result| matches!(result, WriteResult::Applied { .. })) {
        return Err(rejection(&txn, &rows, &written).unwrap_or_else(|| WriteError::UnexpectedReply.into()));
    }
    let results = outcomes(&txn, &rows, written)?;
    let changed = txn.ops.iter().zip(&results).filter(|(op, _)| op.kind != OpKind::Get);
    call.audit.set_statuses(changed.map(|(_, outcome)| outcome.status()));
    response::json(&Applied { results })
}

fn check_rights(call: &Call, txn: &Txn) -> Result<(), Problem> {
    for (index, check) in txn.checks.iter().enumerate() {
        let cell = &check.cell;
        access::check_data(&call.caller, DataRight::Read, Some(&cell.table), Some(&cell.row))
            .inspect_err(|_| call.audit.set_subjects([subject("check", cell)]))
            .map_err(|problem| problem.about(Item::new(Clause::If, index)))?;
    }
    for (index, op) in txn.ops.iter().enumerate() {
        op.check_rights(call).map_err(|problem| problem.about(Item::new(Clause::Then, index)))?;
    }
    Ok(())
}

fn by_row(txn: &Txn) -> Rows<'_> {
    let mut rows = Rows::new();
    for (index, check) in txn.checks.iter().enumerate() {
        rows.entry(&check.cell.row).or_default().push(Item::new(Clause::If, index));
    }
    for (index, op) in txn.ops.iter().enumerate() {
        rows.entry(&op.cell.row).or_default().push(Item::new(Clause::Then, index));
    }
    rows
}

/// Returns the outcomes of the operations of a transaction that was applied, in their order.
fn outcomes(txn: &Txn, rows: &Rows<'_>, written: Vec<WriteResult>) -> Result<Vec<Outcome>, WriteError> {
    let mut outcomes = BTreeMap::new();
    for (items, row) in rows.values().zip(written) {
        let WriteResult::Applied { version, results } = row else { return Err(WriteError::UnexpectedReply) };
        if results.len() != items.len() {
            return Err(WriteError::UnexpectedReply);
        }
        for (item, result) in items.iter().zip(results) {
            match (item.clause, result) {
                (Clause::If, OpResult::Checked) => {}
                (Clause::If, _) => return Err(WriteError::UnexpectedReply),
                (Clause::Then, result) => {
                    outcomes.insert(item.index(), Outcome::of(&txn.ops[item.index()].kind, version, result)?);
                }
            }
        }
    }
    Ok(outcomes.into_values().collect())
}

/// Returns why a transaction was not applied: the first condition that failed, else its size, else the first
/// update that was refused, else a quota. `None` if the results give no reason.
fn rejection(txn: &Txn, rows: &Rows<'_>, written: &[WriteResult]) -> Option<Problem> {
    let results = || rows.iter().zip(written);
    let failures = results().filter_map(|((_, items), result)| match result {
        WriteResult::Failed { op, current } => Some((*items.get(*op as usize)?, *current)),
        _ => None,
    });
    if let Some((item, version)) = failures.min() {
        let compares_value = item.clause == Clause::If && txn.checks[item.index()].value.is_some();
        let detail = match version {
            Some(version) if compares_value => {
                format!("the cell has another value, at version {version}").into()
            }
            _ => Problem::precondition_failed(version).detail,
        };
        let problem = Problem::new(Kind::PreconditionFailed, detail).about(item);
        return Some(Problem { failed: Some(Failed { item, version }), ..problem });
    }
    // Such a row may not have had its conditions checked, and a refusal would say that all of them held.
    if written.contains(&WriteResult::TooLarge) {
        return Some(txn_body::too_large());
    }
    let refusals = results().filter_map(|((_, items), result)| match result {
        WriteResult::Refused { op, why } => Some((*items.get(*op as usize)?, *why)),
        _ => None,
    });
    // An idempotency key keeps the results if any refusal is a 409, so that one must be the answer.
    if let Some((item, why)) = refusals.min_by_key(|(item, why)| (why.is_too_large(), *item)) {
        return Some(Problem {
            failed: Some(Failed { item, version: None }),
            ..Problem::from(why).about(item)
        });
    }
    let ((row, _), _) = results().find(|(_, result)| **result == WriteResult::OverQuota)?;
    Some(over_quota().about(format_args!("row {row:?}")))
}
