//! What the audit log takes from the head of a request.

use axum::{body::HttpBody as _, extract::Request};
use hyper::header::AUTHORIZATION;
use quoring_api::{
    command::{KV_TABLE, MAX_NAME_BYTES},
    lease::LOCKS_TABLE,
};
use quoring_core::{
    auth::Token,
    shard::{consul, etcd},
};

use super::route::{About, BodyRule, Operation, Param, Quota, Route};
use crate::cluster::events;
use crate::http::{
    audit::{
        order::Order,
        record::{Audit, Subject},
    },
    context::Gateway,
    input::{names::decode_name, operand, params::Params},
    server::signals::ClientConnection,
};

/// Begins the record of a request. Unknown paths and invalid names are left out: they may hold anything.
pub(super) fn begin(
    gateway: &Gateway,
    client: &ClientConnection,
    route: Option<&Route>,
    request: &Request,
) -> Audit {
    let order = route.and_then(|route| order(gateway, client, route, request));
    let is_stranger = || client.subject.is_none() && !request.headers().contains_key(AUTHORIZATION);
    if (gateway.audit.is_none() && order.is_none())
        || (route.is_some_and(|route| route.about == About::Diagnosis) && is_stranger())
    {
        return Audit::default();
    }
    let subject = route.map(|route| subject(gateway, route, request)).unwrap_or_default();
    let is_probe = route.is_some_and(|route| route.about == About::Readiness);
    let template = route.map(|route| route.template);
    Audit::new(
        gateway.audit.clone(),
        order,
        client.addr,
        request.method().clone(),
        template,
        is_probe,
        subject,
    )
}

/// Returns the order that a request gives. The orders are the changes that have a dry run.
fn order(gateway: &Gateway, client: &ClientConnection, route: &Route, request: &Request) -> Option<Order> {
    if route.quota == Quota::Data {
        return None;
    }
    let operation = route.operations.iter().find(|it| request.method() == it.verb.as_str());
    let operation = operation.filter(|it| it.changes() && it.params.contains(&Param::DryRun))?;
    let kind = if route.about == About::Token { events::Kind::Token } else { events::Kind::Order };
    let router = gateway.inspection().ok()?.router.clone();
    Some(Order::new(router, kind, operation.summary, client.addr.ip(), gateway.node.identity().addr))
}

fn subject(gateway: &Gateway, route: &Route, request: &Request) -> Subject {
    let mut names = route.names(request.uri().path());
    let mut name = || decode_name(names.next()?, route.max_name_bytes()).ok();
    let param = |key| {
        let params = Params::parse(request.uri().query()).ok()?;
        params.get(key).ok()?.filter(|text| text.len() <= MAX_NAME_BYTES).map(str::to_owned)
    };
    let update = || {
        let takes_operand = |operation: &Operation| matches!(operation.body_rule, BodyRule::Operand);
        route.operations.iter().find(|it| takes_operand(it) && request.method() == it.verb.as_str())?;
        let params = Params::parse(request.uri().query()).ok()?;
        // A Content-Type alone, without a body, makes no update.
        let is_update = params.get("op").ok()?.is_some() || !request.body().is_end_stream();
        operand::requested(&params, request.headers()).ok()?.filter(|_| is_update)
    };
    let none = Subject { op: update().map(operand::Verb::as_str), ..Subject::default() };
    let datacenter = || {
        let named = param("dc").filter(|name| !name.is_empty());
        let map = gateway.backend.map()?;
        Some(consul::row(
            named.as_deref().or(map.all_settings().consul_datacenters.first().map(String::as_str))?,
        ))
    };
    match route.about {
        About::ConsulKey => Subject { table: datacenter(), row: name(), ..none },
        About::ConsulSession => Subject { table: datacenter(), target: name(), ..none },
        About::Key => Subject { table: Some(KV_TABLE.into()), row: name(), ..none },
        About::Table => Subject { table: name(), row: name(), column: name(), ..none },
        // A secret that was sent in place of its name is too long to be one.
        About::Token => Subject { target: name().filter(|name| Token::is_name(name)), ..none },
        About::Keyspace => Subject { target: name().filter(|name| etcd::is_name(name)), ..none },
        About::Lock => Subject { table: Some(LOCKS_TABLE.into()), row: name(), ..none },
        About::Backup | About::Lease => Subject { target: name(), ..none },
        About::Pinger => Subject { target: param("id"), ..none },
        About::Worker | About::Coordinator | About::Shard | About::Cluster => {
            Subject { target: name().or_else(|| param("addr")), ..none }
        }
        About::Plan
        | About::Readiness
        | About::Diagnosis
        | About::Console
        | About::ConsoleFile
        | About::Nothing => none,
    }
}
