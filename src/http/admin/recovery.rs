//! The request to recover from a lost majority.

use std::{collections::BTreeSet, fmt::Display};

use quoring_api::{bodies::recovery::Request, ids::NodeId};
use quoring_core::config::Address;

use crate::http::{
    audit::record::Subject,
    error::Problem,
    input::json::{self, Object},
    routing::{
        request::Call,
        response::{self, Response},
    },
};

/// The most shards, and the most nodes, that a line of the audit log names.
const MAX_AUDITED_NUMBERS: usize = 1_000;

/// `POST /cluster/recover`. It has a time limit of its own, as it must wait for nodes that never answer.
pub(crate) async fn post(call: Call) -> Result<Response, Problem> {
    let Object::<Request>(mut request) = json::parse(&call.body, "a request to recover")?;
    if let Some(Err(error)) = request.to.as_deref().map(str::parse::<Address>) {
        return Err(Problem::invalid(format!("'to': {error}")));
    }
    if request.coordinators && !request.shards.is_empty() {
        return Err(Problem::invalid("recover the coordinators first, and shards by another request"));
    }
    if call.is_dry_run {
        request.give_up = None;
    }
    // Without nodes to abandon, it is only planned.
    if let Some(dead) = &request.give_up {
        call.audit.set_subjects([Subject { target: Some(describe(&request, dead)), ..Subject::default() }]);
        call.audit.announce(call.deadline).await?;
    }
    response::json(&call.gateway.node.recover(request).await?)
}

/// Says what an operator has agreed to lose.
fn describe(request: &Request, dead: &BTreeSet<NodeId>) -> String {
    let groups = match (request.coordinators, request.shards.is_empty()) {
        (true, _) => "the coordinators".to_owned(),
        (false, true) => "all lost shards".to_owned(),
        (false, false) => format!("shards {}", list(&request.shards)),
    };
    let empty = if request.allow_empty { ", allow empty" } else { "" };
    format!("recover {groups}, give up nodes {}{empty}", list(dead))
}

fn list(numbers: &BTreeSet<impl Display>) -> String {
    let mut text: Vec<_> = numbers.iter().take(MAX_AUDITED_NUMBERS).map(ToString::to_string).collect();
    text.extend((numbers.len() > MAX_AUDITED_NUMBERS).then(|| "…".to_owned()));
    format!("[{}]", text.join(","))
}
