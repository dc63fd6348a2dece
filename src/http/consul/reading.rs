//! Reads of keys and sessions, which may block until their index is higher than the client's.
//!
//! Every answer is that of an ordinary linearizable read, so a blocking read fails when its shard is
//! unavailable. That is how a client learns that its lock is in doubt.

use std::{pin::pin, sync::Arc, time::Duration};

use hyper::{
    StatusCode,
    header::{CONTENT_SECURITY_POLICY, HeaderValue},
};
use quoring_api::{changes::END_OF_ROW, command::Version, format, lease::LEASE_TABLE};
use quoring_core::{
    auth::Caller,
    shard::consul::{self, Access, Answer, Limit, Part, Question, Read},
};
use tokio::time::Instant;

use super::{
    answers::{self, Array},
    datacenter::Datacenter,
    duration,
    long_lists::{self, LongList},
    room::{self, FREE_ROOM_BYTES},
};
use crate::{
    cluster::router::watch::Waker,
    http::{
        consul_reads::{Fetched, Rendered},
        error::{Kind, Problem},
        input::params::Params,
        limits::MAX_WAIT,
        routing::{
            request::Call,
            response::{self, Body, Response},
            text::Text,
            waiting::Wait,
        },
    },
    runtime::memory::Reservation,
};

/// The wait of a blocking read that names none.
const DEFAULT_WAIT: Duration = Duration::from_secs(300);

/// The form of a read's body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// An array, or 404 in place of an empty one.
    Found,
    /// An array, which may be empty.
    All,
    /// The value of the only entry.
    Raw,
}

/// Returns a parameter that is a number of 64 bits.
pub(super) fn number(params: &Params<'_>, name: &str) -> Result<Option<u64>, Problem> {
    let parse = |text: &str| text.parse().ok().filter(|_| !text.starts_with('+'));
    let invalid = || Problem::invalid(format!("'{name}' must be a whole number of 64 bits"));
    params.get(name)?.map(|text| parse(text).ok_or_else(invalid)).transpose()
}

/// Returns the index that the client knows, and for how long it waits for a higher one.
pub(super) fn blocking(params: &Params<'_>) -> Result<(Version, Duration), Problem> {
    if params.get("stale")?.is_some() && params.get("consistent")?.is_some() {
        return Err(Problem::invalid("'stale' and 'consistent' exclude each other"));
    }
    let wait_ns = params.get("wait")?.filter(|wait| !wait.is_empty()).map_or(Some(0), duration::parse_ns);
    let wait = match wait_ns.ok_or_else(|| Problem::invalid("'wait' must be a duration such as 30s"))? {
        ..=0 => DEFAULT_WAIT,
        ns => Duration::from_nanos(ns.unsigned_abs()).min(MAX_WAIT),
    };
    let index = if params.get("index")? == Some("") { 0 } else { number(params, "index")?.unwrap_or(0) };
    Ok((index, wait))
}

/// Answers a read. `access` checks the caller's rights, which may change during a wait.
pub(super) async fn respond(
    mut call: Call,
    (question, form): (Question, Form),
    access: impl Fn(&Datacenter, &Caller) -> Result<Access, Problem>,
) -> Result<Response, Problem> {
    let (index, wait) = blocking(&call.params()?)?;
    let (mut wait, mut waker) = (Wait::lasting(wait), None);
    loop {
        let datacenter = Datacenter::of(&call)?;
        let list = long_lists::list_of(&call, &question);
        let asked = list.clone().map_or_else(|| question.clone(), |list| Question::List(list, Part::Whole));
        let read = Read::new(&datacenter.name, access(&datacenter, &call.caller)?, asked, 0);
        let known_index = if wait.is_over() { 0 } else { index };
        match fetch(&call, &read, form, known_index).await? {
            Fetched::Unchanged => {}
            Fetched::Answer(Rendered { index, body, memory }) => {
                let mut response = response(index, body.map(Body::from), form);
                response.body_mut().set_memory(memory);
                return Ok(response);
            }
            Fetched::TooLong => {
                let list = list.ok_or_else(|| answers::problem(&Answer::Exceeds(Limit::Answer)))?;
                let list = Box::pin(LongList::open(&mut call, datacenter.clone(), read.access.clone(), list))
                    .await?;
                if list.index > known_index {
                    return Ok(response(list.index, Box::pin(list.into_body(call)).await?, form));
                }
            }
        }
        let (backend, named) = (call.watching(), call.params()?.get("dc")?.map(str::to_owned));
        let waker = waker.get_or_insert_with(|| {
            Waker::new(backend.clone(), LEASE_TABLE, &datacenter.table, &columns(&question))
        });
        // The client's index says nothing about another datacenter, or about other visible keys.
        let asks_the_same = |caller: &Caller| {
            let meant = Datacenter::named(&backend, named.as_deref())?;
            let is_same = meant.name == read.datacenter && access(&meant, caller)? == read.access;
            if is_same { Ok(()) } else { Err(Problem::new(Kind::Gone, "")) }
        };
        match wait.on_cell(&mut call, asks_the_same, waker, None).await {
            Err(Problem { kind: Kind::Gone, .. }) => {
                (wait, call.deadline) = (Wait::lasting(Duration::ZERO), Instant::now() + call.timeout);
            }
            // The request may have a valid token that nobody has looked at. After a 403, its client would
            // give up its lock.
            Err(Problem { kind: Kind::Unauthorized, .. }) if call.caller.token().is_none() => {
                return Err(Problem::new(
                    Kind::Unavailable,
                    "the cluster has begun to ask for tokens; ask again",
                ));
            }
            waited => waited?,
        }
    }
}

/// Returns the selection of the columns that change with the answer to a question.
fn columns(question: &Question) -> String {
    match question {
        Question::Key(key) => consul::key_column(key),
        Question::Tree(prefix) | Question::Names { prefix, .. } => {
            format!("{}{END_OF_ROW}", consul::key_column(prefix))
        }
        _ => consul::SESSIONS_COLUMN.into(),
    }
}

/// Reads once. Readers that have waited all wake at once, and a prefix or a large value costs much, so those
/// share their read and its JSON.
async fn fetch(call: &Call, read: &Read, form: Form, known_index: Version) -> Result<Fetched, Problem> {
    let (reads, name) = (&call.gateway.consul_reads, format::encode_plain(read, &[form as u8]));
    let size = reads.size_of(&name);
    let own = pin!(async {
        let ask = |room| {
            let read =
                Read::new(&read.datacenter, read.access.with_room(room), read.question.clone(), known_index);
            call.backend().read_consul(read, call.deadline)
        };
        // The read before the first wait probably finds no change, and needs no memory for that.
        let expects_answer = known_index == 0 || call.wait_context.is_none();
        let answered = room::ask(call, if expects_answer { size.get() } else { 0 }, ask).await?;
        if answered.answer == Answer::Unchanged {
            return Ok(Fetched::Unchanged);
        }
        size.set(Some(answered.answer.room()).filter(|room| *room > FREE_ROOM_BYTES).unwrap_or(0));
        if answered.answer == Answer::Exceeds(Limit::Answer) {
            return Ok(Fetched::TooLong);
        }
        answered.render(move |answer, memory| render(answer, form, memory)).await.map(Fetched::Answer)
    });
    if known_index == 0 && matches!(read.question, Question::Key(_)) && size.get() == 0 {
        return own.await;
    }
    reads.shared.read((name, known_index), own, call.deadline).await
}

fn render(answer: &Answer, form: Form, memory: &mut Reservation) -> Result<Rendered, Problem> {
    let (index, is_empty) = match answer {
        Answer::Entries(index, entries) => (*index, entries.is_empty()),
        Answer::Names(index, names) => (*index, names.is_empty()),
        Answer::Sessions(index, sessions) => (*index, sessions.is_empty()),
        other => return Err(answers::problem(other)),
    };
    if is_empty {
        return Ok(Rendered { index, body: None, memory: None });
    }
    let (body, memory): room::Json = match answer {
        Answer::Entries(_, entries) if form == Form::Raw => {
            memory.grow_to(entries[0].value.len())?;
            memory.shrink_to(entries[0].value.len());
            (entries[0].value.clone(), Some(memory.hand_over()))
        }
        Answer::Entries(_, entries) => {
            Text::of_read(memory).into_json_bytes(&Array(entries, answers::entry))?
        }
        Answer::Sessions(_, all) => Text::of_read(memory).into_json_bytes(&Array(all, answers::session))?,
        Answer::Names(_, names) => Text::of_read(memory).into_json_bytes(names)?,
        other => return Err(answers::problem(other)),
    };
    Ok(Rendered { index, body: Some(body), memory: memory.map(Arc::new) })
}

/// Returns the response to a read. It has no body if nothing was found.
fn response(index: Version, body: Option<Body>, form: Form) -> Response {
    let content_type = if form == Form::Raw { "text/plain" } else { "application/json" };
    let mut response = response::with_content_type(content_type, if form == Form::All { "[]" } else { "" });
    match body {
        Some(body) => *response.body_mut() = body,
        None if form == Form::All => {}
        None => *response.status_mut() = StatusCode::NOT_FOUND,
    }
    if form == Form::Raw {
        // A stored value must not run as a page of the node.
        response.headers_mut().insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
    }
    response.headers_mut().insert("x-consul-index", index.into());
    add_leader(&mut response);
    response
}

/// Adds the headers which say that a leader has answered.
pub(super) fn add_leader(response: &mut Response) {
    response.headers_mut().insert("x-consul-knownleader", HeaderValue::from_static("true"));
    response.headers_mut().insert("x-consul-lastcontact", HeaderValue::from_static("0"));
}
