//! Serves a call, from its head to its status.
//!
//! No call is checked for its host: Go's client names its first endpoint to all nodes. The check protects
//! from web pages, and those are refused here by the `Origin` that a browser adds to every `POST`.

use std::{sync::Arc, time::Duration};

use futures_util::FutureExt as _;
use h2::{RecvStream, server::SendResponse};
use hyper::{
    HeaderMap,
    header::{AUTHORIZATION, HeaderName, ORIGIN},
};
use quoring_api::format::ClusterVersion;
use tokio::time::{Instant, timeout};

use super::{
    call::{Call, assigned, keyspace_of},
    inbox::Inbox,
    method::{METHODS, Method},
    newcomers,
    outbox::{self, Outbox},
    requests,
    share::{Counters, Shares},
    status::{Code, Status},
    streams, unary,
};
use crate::{
    http::{
        audit::record::{Audit, Subject},
        context::Gateway,
        limits::{LINGER_TIMEOUT, MAX_ETCD_CALL_TIME},
        routing::{access, metrics::OperationMetrics, route::Needs},
        server::{
            piece::Piece,
            shared::Grpc,
            signals::{ClientConnection, Security},
        },
    },
    runtime::throttle::Throttle,
};

const GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

struct Service {
    gateway: Arc<Gateway>,
    shares: Shares,
    metrics: [OperationMetrics; METHODS.len()],
    /// The counters of the calls that have reached no keyspace.
    strangers: Counters,
    denials: Throttle,
}

/// Returns what serves the gRPC calls of all connections.
pub(crate) fn service(gateway: Arc<Gateway>) -> Grpc {
    let (shares, strangers, denials) = Default::default();
    let metrics = METHODS.map(|(_, path)| OperationMetrics::new("POST", path));
    let service = Arc::new(Service { gateway, shares, metrics, strangers, denials });
    Arc::new(move |client, request, respond| {
        let (head, body) = request.into_parts();
        service.clone().serve(client, Method::at(head.uri.path()), head.headers, body, respond).boxed()
    })
}

impl Service {
    async fn serve(
        self: Arc<Self>,
        client: Arc<ClientConnection>,
        method: Option<Method>,
        headers: HeaderMap,
        mut body: RecvStream,
        mut respond: SendResponse<Piece>,
    ) {
        let began = Instant::now();
        let audit = self.gateway.audit.clone().map_or_else(Audit::default, |log| {
            let route = method.map(Method::path);
            Audit::new(Some(log), None, client.addr, hyper::Method::POST, route, false, Subject::default())
        });
        match self.admit(&client, method, headers, &audit).await {
            Ok(call) => {
                let mut outbox = Outbox::new(&call.share, call.method.is_stream(), respond);
                let status = run(&call, Inbox::new(&mut body), &mut outbox).await;
                self.count(&client, call.method, &call.share.counters, &status, began);
                audit.finish(status.http()).await;
                outbox.finish(&status).await;
            }
            Err(status) => {
                if let Some(method) = method {
                    self.count(&client, method, &self.strangers, &status, began);
                }
                audit.finish(status.http()).await;
                outbox::refuse(&mut respond, &status);
            }
        }
        if !body.is_end_stream() {
            let _ = Box::pin(timeout(LINGER_TIMEOUT, Inbox::new(&mut body).discard())).await;
        }
    }

    /// Checks the head of a call, and finds its caller and its keyspace.
    async fn admit<'c>(
        &'c self,
        client: &'c ClientConnection,
        method: Option<Method>,
        headers: HeaderMap,
        audit: &'c Audit,
    ) -> Result<Call<'c>, Status> {
        let gateway = &*self.gateway;
        if client.security == Security::Missing {
            return Err(Status::REFUSED.because("this node answers only over TLS; use https://"));
        }
        if headers.contains_key(ORIGIN) || headers.contains_key(SEC_FETCH_SITE) {
            return Err(Status::DENIED.because("a web page cannot use etcd's API"));
        }
        let Some(method) = method else {
            return Err(Status::UNIMPLEMENTED.because(
                "Quoring does not serve this call; it has etcd's keys, watches, leases and status, but no Auth \
                 API, snapshots or changes of membership",
            ));
        };
        // The check of a secret can take long, and no share limits the call yet.
        let place =
            headers.contains_key(AUTHORIZATION).then(|| gateway.http2_requests.take(client.addr.ip()));
        if client.reserved || matches!(place, Some(None)) {
            return Err(Status::UNAVAILABLE
                .because("this node has too many connections or requests; use another one"));
        }
        let has_secret = headers.contains_key(AUTHORIZATION);
        let map = client.subject.as_ref().and_then(|_| gateway.backend.map());
        let map = map.filter(|map| !(map.auth.enabled && has_secret));
        let assigned = map.as_deref().and_then(|map| assigned(map, client));
        let renamed = assigned.map(|name| ClientConnection { subject: Some(name.into()), ..client.clone() });
        let holder = renamed.as_ref().unwrap_or(client);
        let caller = access::authenticate(gateway, holder, &headers, Needs::Token).await?;
        audit.set_caller(&caller);
        let name = keyspace_of(caller.token().map(|token| &token.rights), holder.subject.as_deref())?;
        gateway.backend.require_version(ClusterVersion::ETCD)?;
        let router = &gateway.inspection()?.router;
        let share = self.shares.of(gateway, router, name)?;
        audit.set_subjects(std::iter::once_with(|| Subject {
            table: Some(share.table.clone()),
            ..Subject::default()
        }));
        let mut timeout = Duration::from_millis(gateway.backend.settings().0);
        if let Some(text) = headers.get(GRPC_TIMEOUT).filter(|_| !method.is_stream()) {
            let wanted = requests::timeout(text.as_bytes());
            let wanted =
                wanted.ok_or_else(|| Status::INVALID.because("the header grpc-timeout is malformed"))?;
            // The client still waits when it is told whether its write may have been applied.
            timeout = (wanted - wanted / 10).min(timeout.max(MAX_ETCD_CALL_TIME));
        }
        let needs_leader =
            method.is_stream() && headers.get("hasleader").is_some_and(|value| value == "true");
        if let Some(map) = map.as_ref().filter(|_| assigned.is_none() && caller.token().is_none()) {
            newcomers::admit(&self.gateway, map.all_settings(), &share, method, timeout).await?;
        }
        if let Some((name, ends_at)) = client.subject.as_ref().zip(client.certificate_ends_at) {
            gateway.node.authenticator().expiring.note_use(name, ends_at);
        }
        let follows_rules = client.subject.is_some() && (assigned.is_some() || caller.token().is_none());
        Ok(Call {
            gateway,
            client,
            audit,
            method,
            caller,
            share,
            follows_rules,
            node: router.me(),
            timeout,
            needs_leader,
        })
    }

    fn count(
        &self,
        client: &ClientConnection,
        method: Method,
        counters: &Counters,
        status: &Status,
        began: Instant,
    ) {
        counters.count(method, status.code);
        if !method.is_stream() && status.code != Code::Cancelled {
            self.metrics[method as usize].record(status.http(), began.elapsed());
        }
        // Clients show only the text, which names no cause.
        if status.code == Code::PermissionDenied
            && let Some(omitted) = self.denials.pass()
        {
            let (addr, certificate) = (client.addr, client.subject.as_deref());
            tracing::warn!(%addr, certificate, cause = &*status.cause, omitted, "refuse a call of etcd's API");
        }
    }
}

/// Runs a call within its token's rate. Each kind is boxed, so that an idle stream has no room for the other.
async fn run(call: &Call<'_>, inbox: Inbox<'_>, outbox: &mut Outbox<'_>) -> Status {
    let account = call.gateway.accounts.of(&call.caller, &call.gateway.backend);
    let ended = match account.and_then(|account| account.admit().err()).map(Status::from) {
        Some(refused) => Err(refused),
        None if call.method.is_stream() => streams::serve(call, inbox, outbox).boxed().await,
        None => unary::serve(call, inbox, outbox).boxed().await,
    };
    match ended {
        // A client would give its watches up, and Kubernetes would list everything again.
        Err(status) if call.method.is_stream() && status.code == Code::ResourceExhausted => {
            Status::UNAVAILABLE.because(status.cause)
        }
        ended => ended.err().unwrap_or(Status::OK),
    }
}
