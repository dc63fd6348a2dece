//! What the audit log learns about a transaction.

use hyper::StatusCode;
use quoring_core::shard::etcd::{Op, Outcome, Txn, TxnOutcome};

use super::call::Call;
use crate::http::audit::record::Subject;

/// Gives the audit log the writes of a transaction, or, once it is done, which of them have run.
pub(super) fn audit(call: &Call<'_>, txn: &Txn, done: Option<&TxnOutcome>) {
    if call.gateway.audit.is_none() {
        return;
    }
    let mut writes = Vec::new();
    list_writes(&call.share.table, txn, done, &mut writes);
    match done {
        None => call.audit.set_subjects(writes.into_iter().map(|(subject, _)| subject)),
        Some(_) => call.audit.set_statuses(writes.into_iter().map(|(_, status)| status)),
    }
}

fn list_writes(table: &str, txn: &Txn, done: Option<&TxnOutcome>, writes: &mut Vec<(Subject, StatusCode)>) {
    let text =
        |key: &[u8]| str::from_utf8(key).map_or_else(|_| key.escape_ascii().to_string(), str::to_owned);
    for (ops, succeeded) in [(&txn.success, true), (&txn.failure, false)] {
        let done = done.filter(|done| done.succeeded == succeeded);
        let status = if done.is_some() { StatusCode::OK } else { StatusCode::PRECONDITION_FAILED };
        let write = |op, key: &[u8], end: &[u8]| {
            let (table, target) = (Some(table.to_owned()), (!end.is_empty()).then(|| text(end)));
            (Subject { op: Some(op), table, row: Some(text(key)), column: None, target }, status)
        };
        for (index, op) in ops.iter().enumerate() {
            match (op, done.and_then(|done| done.outcomes.get(index))) {
                (Op::Put(put), _) => writes.push(write("put", &put.key, &[])),
                (Op::Delete { span, .. }, _) => writes.push(write("delete", &span.key, &span.end)),
                (Op::Txn(inner), Some((_, Outcome::Txn(done)))) => {
                    list_writes(table, inner, Some(done), writes)
                }
                (Op::Txn(inner), _) => list_writes(table, inner, None, writes),
                _ => {}
            }
        }
    }
}
