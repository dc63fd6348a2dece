//! Requests that show what is wrong and what has happened. None of them needs a majority.

use quoring_api::error::Error;
use schemars::{Schema, SchemaGenerator, json_schema};

use crate::{
    cluster::{
        diagnosis::kinds::SHARDS_UNAVAILABLE,
        events::{self, Kind as EventKind},
        peer::Peer,
        rpc::monitoring::{ListEvents, ReadDebugReport},
    },
    http::{
        error::{Kind, Problem},
        input::params::host_and_port,
        routing::{
            request::Call,
            response::{self, Response},
        },
    },
};

/// The events in a response without `limit`.
const DEFAULT_EVENTS: u32 = 100;

/// `GET /cluster/diagnosis`.
pub(crate) async fn diagnosis(call: Call) -> Result<Response, Problem> {
    response::json(&*call.gateway.diagnose().await?)
}

/// `GET /cluster/events`.
pub(crate) async fn events(call: Call) -> Result<Response, Problem> {
    let params = call.params()?;
    let kind = params.get("kind")?;
    if kind.is_some_and(|kind| !EventKind::NAMES.contains(&kind)) {
        return Err(Problem::invalid(format!("'kind' must be one of: {}", EventKind::NAMES.join(", "))));
    }
    let limit = params.limit_with_default(DEFAULT_EVENTS)?.unwrap_or(DEFAULT_EVENTS) as usize;
    let request = ListEvents { limit, kind: kind.map(str::to_owned) };
    response::json(&events::list(&call.gateway.inspection()?.router, &request).await)
}

/// `GET /cluster/history`.
pub(crate) async fn history(call: Call) -> Result<Response, Problem> {
    response::json(&*call.gateway.inspection()?.historian.history().await?)
}

/// `GET /cluster/zones`.
pub(crate) async fn zones(call: Call) -> Result<Response, Problem> {
    response::json(&*call.gateway.inspection()?.rangefinder.round_trips().await?)
}

/// `GET /cluster/debug`. Only members are asked, so the parameter leads to no other host.
pub(crate) async fn debug(call: Call) -> Result<Response, Problem> {
    let (params, router) = (call.params()?, &call.gateway.inspection()?.router);
    let node = match params.get("addr")?.filter(|addr| *addr != call.gateway.node.identity().addr) {
        None => router.me(),
        Some(addr) => {
            let addr = host_and_port(addr)?;
            let members = router.map().map(|map| map.members()).unwrap_or_default();
            // A node that has replaced another at its address has the higher number.
            let member = members.into_iter().rfind(|(_, known)| *known == addr);
            let unknown = "no node of the cluster has this 'addr'; GET /cluster/diagnosis lists them";
            member.ok_or_else(|| Problem::new(Kind::NotFound, unknown))?.0
        }
    };
    let report = router.call_node(&Peer::Node(node), &ReadDebugReport, call.deadline).await;
    let report = report.map_err(|error| match error {
        Error::NotLeader { .. } | Error::Invalid(_) => {
            "that node's binary makes no such report; upgrade it".into()
        }
        error => error.to_string(),
    });
    Ok(response::with_content_type("application/json", report.map_err(Error::Unavailable)?))
}

/// Describes the response of [`debug`].
pub(crate) fn debug_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "object", "description": "A report for people. Its fields may change." })
}

/// Checks that no other node would serve a client better. For example, only the link between this node's
/// zone and the home is cut. The node still hears a majority through a third zone, but its writes fail.
pub(super) async fn check_connected(call: &Call) -> Result<(), String> {
    match call.gateway.diagnose().await.map_err(|error| error.to_string())?.is_cut_off {
        true => Err("this node cannot reach the shards' leaders; for the cause, run `quoring status`".into()),
        false => Ok(()),
    }
}

/// Checks that every shard serves this node's linearizable requests. Anybody may ask, so a cluster that
/// requires tokens names no node.
pub(super) async fn check_linearizable(call: &Call) -> Result<(), String> {
    let diagnosis = call.gateway.diagnose().await.map_err(|error| error.to_string())?;
    if diagnosis.linearizable {
        return Ok(());
    }
    let is_open = call.backend().requires_tokens() == Some(false);
    let cause = diagnosis.findings.iter().find(|finding| is_open && SHARDS_UNAVAILABLE.is(finding));
    let unnamed =
        || "some shards have no leader with a majority; for the cause, run `quoring status`".to_owned();
    Err(format!(
        "this node cannot serve all linearizable requests: {}",
        cause.map_or_else(unnamed, ToString::to_string)
    ))
}
