//! `/v1/session/`: makes, renews, ends and shows sessions.

use hyper::StatusCode;
use quoring_api::names::NameRange;
use quoring_core::{
    auth::DataRight,
    shard::consul::{Access, Answer, Change, Question, Session, Write},
};
use raft_store::random;
use serde_json::json;

use super::{
    answers::{self, Array},
    bodies,
    datacenter::{Datacenter, NODE},
    owners,
    reading::{self, Form},
};
use crate::http::{
    audit::record::Subject,
    error::Problem,
    routing::{
        request::Call,
        response::{self, Response},
    },
};

/// Returns the datacenter of a request that changes a session, if the caller may have sessions there.
fn writable(call: &Call) -> Result<Datacenter, Problem> {
    let datacenter = Datacenter::of(call)?;
    datacenter.check(&call.caller, DataRight::Write, None)?;
    Ok(datacenter)
}

/// Returns the session that was changed, if it existed.
async fn change(call: &Call, datacenter: Datacenter, change: Change) -> Result<Vec<Session>, Problem> {
    let write = |access| {
        call.backend().write_consul(Write::new(&datacenter.name, access, change.clone()), call.deadline)
    };
    let mut answer = write(datacenter.session_access(&call.caller)).await?;
    if let (Answer::Forbidden, Change::Renew(id) | Change::Destroy(id)) = (&answer, &change)
        && Box::pin(owners::take_over(call, &datacenter, id)).await?
    {
        answer = write(Access::default()).await?;
    }
    match answer {
        Answer::Sessions(_, changed) => Ok(changed),
        other => Err(answers::problem(&other)),
    }
}

fn take_id(call: &mut Call) -> Result<String, Problem> {
    call.take_names().map(|[id]| id.to_ascii_lowercase())
}

/// `PUT /v1/session/create`
pub(super) async fn create(call: Call) -> Result<Response, Problem> {
    let datacenter = writable(&call)?;
    let mut spec = bodies::session(&call.body)?;
    spec.owner = call.caller.id();
    let id = random::uuid().to_string();
    let table = Some(datacenter.table.clone());
    call.audit.set_subjects([Subject { table, target: Some(id.clone()), ..Subject::default() }]);
    call.audit.announce(call.deadline).await?;
    change(&call, datacenter, Change::Create(id.clone(), Box::new(spec))).await?;
    response::json(&json!({ "ID": id }))
}

/// `PUT /v1/session/renew/{id}`
pub(super) async fn renew(mut call: Call) -> Result<Response, Problem> {
    let id = take_id(&mut call)?;
    let renewed = change(&call, writable(&call)?, Change::Renew(id)).await?;
    if renewed.is_empty() {
        let mut response = response::text("the session has ended, or never existed");
        *response.status_mut() = StatusCode::NOT_FOUND;
        return Ok(response);
    }
    response::json(&Array(&renewed, answers::session))
}

/// `PUT /v1/session/destroy/{id}`
pub(super) async fn destroy(mut call: Call) -> Result<Response, Problem> {
    let id = take_id(&mut call)?;
    change(&call, writable(&call)?, Change::Destroy(id)).await?;
    Ok(answers::verdict(true))
}

/// `GET /v1/session/info/{id}`
pub(super) async fn info(mut call: Call) -> Result<Response, Problem> {
    let id = take_id(&mut call)?;
    let datacenter = Datacenter::of(&call)?;
    let is_limited = datacenter.session_access(&call.caller).sessions_of.is_some();
    let is_shared = is_limited && owners::may_use(&call, &datacenter, &id).await?;
    show(call, NameRange::of_name(&id), is_shared).await
}

/// `GET /v1/session/list`
pub(super) async fn list(call: Call) -> Result<Response, Problem> {
    show(call, NameRange::of_prefix(""), false).await
}

/// `GET /v1/session/node/{name}`
pub(super) async fn of_node(mut call: Call) -> Result<Response, Problem> {
    let [node] = call.take_names()?;
    // No session has an empty id.
    show(call, if node == NODE { NameRange::of_prefix("") } else { NameRange::of_name("") }, false).await
}

/// Shows the caller's sessions in a range or, if `is_shared`, those of any token.
async fn show(call: Call, ids: NameRange, is_shared: bool) -> Result<Response, Problem> {
    reading::respond(call, (Question::Sessions(ids), Form::All), |datacenter, caller| {
        let may = |right| datacenter.check(caller, right, None);
        may(DataRight::Write).or_else(|_| may(DataRight::Read))?;
        Ok(if is_shared { Access::default() } else { datacenter.session_access(caller) })
    })
    .await
}
