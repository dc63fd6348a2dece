//! `PATCH` of a cell with `?op=`: its shard computes the new value from the present one, so no client needs a
//! loop of compare-and-swap.

use hyper::header::ETAG;
use quoring_api::{
    command::{Action, OpResult, Write},
    format::ClusterVersion,
    update::Refusal,
};
use quoring_core::auth::DataRight;

use super::cells::{content_type, in_slot, lease_in_query, offer_slots, touch, write_leased, write_row};
use crate::{
    cluster::router::across::batch::WriteError,
    http::{
        error::{Kind, Problem},
        input::{
            conditions::Preconditions,
            idempotency::idempotency_key,
            operand::{self, Operand, Verb},
        },
        routing::{
            access,
            request::{Call, CellName},
            response::{self, Response},
        },
    },
};

/// Updates a cell or sets its TTL, for `PATCH`.
pub(crate) async fn patch(call: Call) -> Result<Response, Problem> {
    let params = call.params()?;
    // Some clients give every `PATCH` the type of a merge patch, also one that has only a TTL.
    let is_touch = call.body.is_empty() && params.get("op")?.is_none() && params.get("ttl")?.is_some();
    if let Some(verb) = operand::requested(&params, &call.parts.headers)?.filter(|_| !is_touch) {
        return update(call, verb).await;
    }
    touch(call).await
}

/// Updates the cell in the path by the operand in the body.
async fn update(mut call: Call, verb: Verb) -> Result<Response, Problem> {
    let CellName { table, row, column } = call.take_cell()?;
    // The result, and also a refusal, tells something about the value.
    access::check_data(&call.caller, DataRight::Read, Some(&table), Some(&row))?;
    let body = std::mem::take(&mut call.body);
    let (params, headers) = (call.params()?, &call.parts.headers);
    let operand = Operand {
        change: operand::change(verb, &params, body.clone())?,
        content_type: if verb == Verb::Append { content_type(headers)? } else { None },
        ttl_ms: params.ttl_ms()?,
    };
    operand.check(call.max_value_bytes)?;
    let lease = lease_in_query(&call, operand.ttl_ms.is_some())?;
    let conditions = Preconditions::of_write(headers)?;
    let parts =
        [Some(verb.as_str()), params.get("min")?, params.get("max")?, operand.content_type.as_deref()];
    let idempotency_key = idempotency_key(
        call.caller.key_owner(),
        headers,
        &call.parts.method,
        &[&table, &row, &column],
        |fingerprint| {
            let fingerprint = fingerprint.conditions(headers, operand.ttl_ms).part(&body);
            let fingerprint = lease
                .iter()
                .fold(fingerprint, |fingerprint, lease| fingerprint.part(lease.as_str().as_bytes()));
            parts
                .iter()
                .fold(fingerprint, |fingerprint, part| fingerprint.part(part.unwrap_or("").as_bytes()))
        },
    )?;
    call.require_version(ClusterVersion::TRANSACTIONS)?;
    let action = Action::Update { column: column.clone(), update: operand.into_update(call.max_value_bytes) };
    let (version, result) = match lease {
        Some(lease) => {
            let write = (CellName { table, row, column }, action);
            Box::pin(write_leased(&call, write, conditions, &lease, idempotency_key)).await?
        }
        None => {
            let write = Write { row, ops: conditions.guard(table, column, action) };
            write_row(&call, write, in_slot(&call, idempotency_key)?).await?
        }
    };
    match (verb, result) {
        (Verb::Add, OpResult::Added(number)) => {
            let mut response = response::text(number.to_string());
            response.headers_mut().insert(ETAG, response::etag(version));
            Ok(offer_slots(&call, response))
        }
        (Verb::Append | Verb::Merge, OpResult::Put) => {
            Ok(offer_slots(&call, response::ok_with_etag(version)))
        }
        _ => Err(WriteError::UnexpectedReply.into()),
    }
}

impl From<Refusal> for Problem {
    fn from(why: Refusal) -> Self {
        let kind = if why.is_too_large() { Kind::TooLarge } else { Kind::Refused };
        Problem { is_refused_update: true, ..Problem::new(kind, why.to_string()) }
    }
}
