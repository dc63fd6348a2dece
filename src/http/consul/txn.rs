//! Transactions: `PUT /v1/txn`, and the way of every write of keys, which is a transaction of one operation.

use std::sync::Arc;

use hyper::StatusCode;
use quoring_core::shard::consul::{Answer, Change, Failure, Op, Question, Read, Write};
use serde::Serialize;

use super::{
    answers::{self, Array, EntryJson},
    bodies,
    datacenter::Datacenter,
    reading,
    room::{self, Answered},
};
use crate::http::{
    audit::record::Subject,
    error::Problem,
    routing::{
        request::Call,
        response::{self, Response},
        text::Text,
    },
};

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Outcome<R, E> {
    results: R,
    errors: E,
}

#[derive(Serialize)]
struct OpResult<'a> {
    #[serde(rename = "KV")]
    entry: EntryJson<'a>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct OpError {
    op_index: u32,
    what: String,
}

/// `PUT /v1/txn`
pub(super) async fn put(call: Call) -> Result<Response, Problem> {
    let ops = bodies::transaction(&call.body, call.max_value_bytes)?;
    let is_read = !ops.iter().any(|op| op.verb.writes());
    let answered = transact(&call, &ops).await?;
    let keys: Vec<String> = ops.into_iter().map(|op| op.key).collect();
    let mut response = answered
        .render(move |answer, memory| {
            let (status, (body, memory)) = match answer {
                Answer::Entries(_, entries) => {
                    let results = Array(entries, |entry| OpResult { entry: answers::entry(entry) });
                    (
                        StatusCode::OK,
                        Text::new(memory, is_read).into_json_bytes(&Outcome { results, errors: () })?,
                    )
                }
                Answer::Failed(failures) => {
                    let explain = |(at, why): &(u32, Failure)| OpError {
                        op_index: *at,
                        what: why.explain(keys.get(*at as usize).map_or("", String::as_str)),
                    };
                    let errors: Vec<_> = failures.iter().map(explain).collect();
                    (
                        StatusCode::CONFLICT,
                        Text::of_read(memory).into_json_bytes(&Outcome { results: (), errors })?,
                    )
                }
                other => return Err(answers::problem(other)),
            };
            let mut response = response::with_content_type("application/json", body);
            *response.status_mut() = status;
            response.body_mut().set_memory(memory.map(Arc::new));
            Ok(response)
        })
        .await?;
    reading::add_leader(&mut response);
    Ok(response)
}

/// Checks the rights to some operations, and runs them. They are a query if none of them writes.
pub(super) async fn transact(call: &Call, ops: &[Op]) -> Result<Answered, Problem> {
    let datacenter = Datacenter::of(call)?;
    call.audit.set_subjects(ops.iter().map(|Op { key, verb, .. }| Subject {
        op: Some(verb.name()),
        table: Some(datacenter.table.clone()),
        row: Some(key.clone()),
        ..Subject::default()
    }));
    let access = datacenter.authorize(&call.caller, ops)?;
    if !ops.iter().any(|op| op.verb.writes()) {
        let read = |room| {
            let read =
                Read::new(&datacenter.name, access.with_room(room), Question::Transact(ops.to_vec()), 0);
            call.backend().read_consul(read, call.deadline)
        };
        return room::ask(call, 0, read).await;
    }
    call.audit.announce(call.deadline).await?;
    let write = |room| {
        let write = Write::new(&datacenter.name, access.with_room(room), Change::Transact(ops.to_vec()));
        call.backend().write_consul(write, call.deadline)
    };
    room::ask(call, 0, write).await
}
