//! What installers and load balancers ask without a token: `/version`, `/health`, `/livez`, and gRPC's health
//! service.

use std::time::Duration;

use hyper::{StatusCode, Uri};
use quoring_core::auth::Caller;
use quoring_etcd::internal::HealthCheckResponse;
use serde_json::json;
use tokio::time::sleep;

use super::{call::ETCD_VERSION, message::Message, sink::Sink, status::Status};
use crate::http::{
    context::Gateway,
    routing::{
        response::{self, Response},
        waiting::{Interruption, Waiting},
    },
    server::signals::ClientConnection,
    wait_limits::WaitKind,
};

/// The interval at which a watch of the health looks at it.
const HEALTH_INTERVAL: Duration = Duration::from_millis(500);

/// Returns why the node is not healthy, if so.
fn fault(gateway: &Gateway) -> Option<String> {
    let has_shards = || gateway.backend.require_map().map(drop).map_err(|error| error.to_string());
    gateway
        .node
        .ready()
        .and_then(|()| has_shards())
        .err()
        .or_else(|| gateway.reach().fault().map(str::to_owned))
}

pub(super) fn respond(gateway: &Gateway, uri: &Uri) -> Response {
    let json = |body: serde_json::Value| response::with_content_type("application/json", body.to_string());
    match uri.path() {
        "/version" => json(json!({ "etcdserver": ETCD_VERSION, "etcdcluster": "3.5.0" })),
        "/health" => {
            // Liveness probes ask so, and a restart would not bring a majority back.
            let is_local =
                uri.query().is_some_and(|query| query.split('&').any(|it| it == "serializable=true"));
            let fault = fault(gateway).filter(|_| !is_local);
            let (health, reason) = (fault.is_none().to_string(), fault.as_deref().unwrap_or_default());
            let mut response = json(json!({ "health": health, "reason": reason }));
            *response.status_mut() = fault.map_or(StatusCode::OK, |_| StatusCode::SERVICE_UNAVAILABLE);
            response
        }
        _ => response::text("ok\n"),
    }
}

/// As in etcd, only the whole server has a health, under the empty name.
fn health_of(gateway: &Gateway, service: &[u8]) -> HealthCheckResponse {
    HealthCheckResponse { status: if service.is_empty() { fault(gateway).map_or(1, |_| 2) } else { 3 } }
}

pub(super) async fn check(gateway: &Gateway, service: &[u8], sink: &mut Sink) -> Result<(), Status> {
    if !service.is_empty() {
        return Err(Status::NOT_FOUND.because("unknown service"));
    }
    sink.send_small(Message::plain(&health_of(gateway, service))).await
}

pub(super) async fn watch(
    gateway: &Gateway,
    client: &ClientConnection,
    service: &[u8],
    sink: &mut Sink,
) -> Result<(), Status> {
    let mut waiting =
        Waiting::enter(gateway, &Caller::default(), client.signals.of_stream(None), WaitKind::Stream)?;
    let mut sent = None;
    loop {
        let health = health_of(gateway, service);
        if sent.replace(health.status) != Some(health.status) {
            sink.send_small(Message::plain(&health)).await?;
        }
        tokio::select! {
            () = sleep(HEALTH_INTERVAL) => {}
            () = sink.client_gone() => return Err(Status::GONE),
            interruption = waiting.interrupted() => if interruption != Interruption::NewMap {
                return Err(Status::UNAVAILABLE.because("this node is stopping, or has too many streams"));
            },
        }
    }
}
