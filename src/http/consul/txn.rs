//! Transactions: `PUT /v1/txn`, and the way of every write of keys, which is a transaction of one operation.

use std::{sync::Arc, time::Duration};

use hyper::StatusCode;
use quoring_api::{command::MAX_NAME_BYTES, format::ClusterVersion};
use quoring_core::shard::consul::{Access, Answer, Change, Failure, Limit, Op, Question, Read, Verb, Write};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::{
    answers::{self, Array, EntryJson},
    bodies,
    datacenter::Datacenter,
    owners, reading,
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

/// The longest time for which a delete waits for its sweep. Proxies commonly give up after 30 s or 60 s.
const MAX_SWEEP_WAIT: Duration = Duration::from_secs(20);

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
    let mut access = datacenter.authorize(&call.caller, ops)?;
    // A node of an earlier release could list a longer key, but neither read nor delete it.
    if ops.iter().any(|op| op.key.len() > MAX_NAME_BYTES && op.verb.content().is_some()) {
        call.require_version(ClusterVersion::SERVED_TIME)?;
    }
    if ops.iter().any(|op| op.verb.writes()) {
        call.audit.announce(call.deadline).await?;
    }
    let answered = run(call, &datacenter, &access, ops).await?;
    match (&answered.answer, ops) {
        (Answer::Forbidden, _) if Box::pin(owners::may_use_all(call, &datacenter, ops)).await? => {
            access.sessions_of = None;
            run(call, &datacenter, &access, ops).await
        }
        (Answer::Exceeds(Limit::Trees), [Op { key, verb: Verb::DeleteTree, .. }])
            if call.require_version(ClusterVersion::SERVED_TIME).is_ok() =>
        {
            Box::pin(delete_large_tree(call, &datacenter, key)).await
        }
        _ => Ok(answered),
    }
}

async fn run(call: &Call, datacenter: &Datacenter, access: &Access, ops: &[Op]) -> Result<Answered, Problem> {
    if !ops.iter().any(|op| op.verb.writes()) {
        return room::read(call, datacenter, access, &Question::Transact(ops.to_vec()), 0).await;
    }
    let write = |room| {
        let write = Write::new(&datacenter.name, access.with_room(room), Change::Transact(ops.to_vec()));
        call.backend().write_consul(write, call.deadline)
    };
    room::ask(call, 0, write).await
}

/// Deletes a tree of any size. It answers after the sweep, so that the client can write to the prefix at
/// once.
async fn delete_large_tree(call: &Call, datacenter: &Datacenter, prefix: &str) -> Result<Answered, Problem> {
    let write = Write::new(&datacenter.name, Access::default(), Change::DeleteLargeTree(prefix.to_owned()));
    let deleted = room::ask(call, 0, |_| call.backend().write_consul(write.clone(), call.deadline)).await?;
    let probe = Question::Transact(vec![Op::new(prefix, Verb::CheckNotExists)]);
    let (probe, until) =
        (Read::new(&datacenter.name, Access::default(), probe, 0), Instant::now() + MAX_SWEEP_WAIT);
    // The tree is deleted whatever becomes of these reads.
    while deleted.answer != Answer::Sweeping
        && Instant::now() < until
        && call.backend().read_consul(probe.clone(), Instant::now() + call.timeout).await
            == Ok(Answer::Sweeping)
    {
        sleep(room::SWEEP_POLL_INTERVAL).await;
    }
    Ok(deleted)
}
