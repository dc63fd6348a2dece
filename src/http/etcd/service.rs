//! Serves a call, from its head to its status.
//!
//! No gRPC call is checked for its host: Go's client names its first endpoint to all nodes. The check
//! protects from web pages, and those are refused here by the `Origin` that a browser adds to every `POST`.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::FutureExt as _;
use hyper::{
    HeaderMap,
    header::{AUTHORIZATION, HeaderName, ORIGIN},
};
use prost::Message as _;
use quoring_api::format::ClusterVersion;
use quoring_etcd::{
    ResponseHeader,
    internal::{AuthenticateResponse, NameRequest},
};
use tokio::time::{Instant, sleep};

use super::{
    call::{Call, RAFT_TERM, assigned, keyspace_of},
    inbox::{MAX_ETCD_REQUEST_BYTES, MAX_ETCD_STREAM_REQUEST_BYTES, Source},
    login,
    message::Message,
    method::{METHODS, Method},
    newcomers,
    outbox::Outbox,
    probes, requests,
    share::{Counters, Shares},
    sink::Sink,
    status::{Code, Status},
    streams, unary,
};
use crate::runtime::deadline::{Deadline as _, QUARTER, TENTH};
use crate::{
    cluster::router::reach::Reach,
    http::{
        address_limits,
        audit::record::{Audit, Subject},
        context::Gateway,
        dialed::Dialed,
        limits::MAX_ETCD_CALL_TIME,
        routing::metrics::OperationMetrics,
        server::signals::{ClientConnection, Security},
    },
    runtime::throttle::Throttle,
};

/// The interval at which a held call looks whether its node has started.
const START_POLL_INTERVAL: Duration = Duration::from_millis(20);

const GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

pub(super) struct Service {
    pub(super) gateway: Arc<Gateway>,
    shares: Shares,
    metrics: [OperationMetrics; METHODS.len()],
    /// The counters of the calls that have reached no keyspace.
    strangers: Counters,
    denials: Throttle,
    has_started: AtomicBool,
}

pub(super) fn not_served() -> Status {
    Status::UNIMPLEMENTED.because("Quoring does not serve this call; it lacks etcd's users and roles, hashes, and changes of membership")
}

fn crowded() -> Status {
    Status::UNAVAILABLE.because("this node has too many connections or requests; use another one")
}

/// Returns the method of a call that may be served, and its deadline.
fn check_head(
    client: &ClientConnection,
    method: Option<Method>,
    headers: &HeaderMap,
) -> Result<(Method, Option<Instant>), Status> {
    if client.security == Security::Missing {
        return Err(Status::REFUSED.because("this node answers only over TLS; use https://"));
    }
    if headers.contains_key(ORIGIN) || headers.contains_key(SEC_FETCH_SITE) {
        return Err(Status::DENIED.because("a web page cannot use etcd's API"));
    }
    let method = method.ok_or_else(not_served)?;
    let Some(text) = headers.get(GRPC_TIMEOUT).filter(|_| !method.is_stream()) else {
        return Ok((method, None));
    };
    let time = requests::timeout(text.as_bytes())
        .ok_or_else(|| Status::INVALID.because("the header grpc-timeout is malformed"))?;
    Ok((method, Instant::now().checked_add(time)))
}

impl Service {
    pub(super) fn new(gateway: Arc<Gateway>) -> Self {
        let (shares, strangers, denials, has_started) = Default::default();
        let metrics = METHODS.map(|(_, path)| OperationMetrics::new("POST", path));
        Self { gateway, shares, metrics, strangers, denials, has_started }
    }

    pub(super) async fn serve(
        self: Arc<Self>,
        client: Arc<ClientConnection>,
        method: Option<Method>,
        headers: HeaderMap,
        dialed: Option<Box<Dialed>>,
        mut source: Source,
        mut sink: Sink,
    ) {
        let began = Instant::now();
        let audit = self.gateway.audit.clone().map_or_else(Audit::default, |log| {
            let route = method.map(Method::path);
            Audit::new(Some(log), None, client.addr, hyper::Method::POST, route, false, Subject::default())
        });
        let admitted = match check_head(&client, method, &headers) {
            Ok(head @ (Method::Authenticate | Method::HealthCheck | Method::HealthWatch, _)) => {
                let ended = self.serve_stranger(&client, head, &audit, &mut source, &mut sink).boxed().await;
                Err(ended.err().unwrap_or(Status::OK))
            }
            Ok(head) => self.admit(&client, head, headers, dialed, &audit, sink.is_json()).await,
            Err(status) => Err(status),
        };
        match admitted {
            Ok(call) => {
                let mut outbox = Outbox::new(&call.share, call.method.is_stream(), sink);
                let status = run(&call, &mut source, &mut outbox).await;
                self.count(&client, call.method, &call.share.counters, &status, began);
                audit.finish(status.http()).await;
                outbox.finish(&status).await;
            }
            Err(status) => {
                if let Some(method) = method {
                    self.count(&client, method, &self.strangers, &status, began);
                }
                audit.finish(status.http()).await;
                sink.end(&status);
            }
        }
        source.discard(&self.gateway, &client).await;
    }

    /// Takes a place for a call that no share limits yet.
    fn place(&self, client: &ClientConnection) -> Result<address_limits::Share, Status> {
        self.gateway.http2_requests.take(client.addr.ip()).ok_or_else(crowded)
    }

    /// Holds a call until this node knows the cluster and its tokens. etcd's client repeats no write that has
    /// got an answer, so each planned restart would otherwise fail some.
    async fn await_start(&self, client: &ClientConnection, deadline: Option<Instant>) -> Result<(), Status> {
        let (gateway, mut _place, now) = (&self.gateway, None, Instant::now());
        let until = deadline.map_or(now + MAX_ETCD_CALL_TIME, |end| end.keeping(QUARTER));
        let knows_tokens = || {
            gateway.backend.requires_tokens() == Some(false)
                || gateway.node.authenticator().check_token_ttl().is_ok()
        };
        while !self.has_started.load(Relaxed) {
            if gateway.backend.require_map().is_ok() && knows_tokens() {
                self.has_started.store(true, Relaxed);
            } else if Instant::now() >= until.min(now + 6 * MAX_ETCD_CALL_TIME)
                || gateway.reach() == Reach::CutOff
                || *gateway.shutting_down.borrow()
            {
                break;
            } else {
                _place = Some(_place.map_or_else(|| self.place(client), Ok)?);
                Box::pin(sleep(START_POLL_INTERVAL)).await;
            }
        }
        Ok(())
    }

    /// Serves a call that needs no token.
    async fn serve_stranger(
        &self,
        client: &ClientConnection,
        (method, deadline): (Method, Option<Instant>),
        audit: &Audit,
        source: &mut Source,
        sink: &mut Sink,
    ) -> Result<(), Status> {
        let (gateway, place) = (&*self.gateway, self.place(client)?);
        let request = source.open(gateway, client, MAX_ETCD_STREAM_REQUEST_BYTES).await?.first().await?;
        if method == Method::HealthCheck {
            return probes::check(gateway, &NameRequest::decode(request)?.name, sink).await;
        } else if method == Method::HealthWatch {
            drop(place);
            return probes::watch(gateway, client, &NameRequest::decode(request)?.name, sink).await;
        }
        self.await_start(client, deadline).await?;
        let (caller, token) = login::log_in(gateway, client, request).await?;
        audit.set_caller(&caller);
        let (name, router) =
            (keyspace_of(caller.token().map(|token| &token.rights), None), &gateway.inspection()?.router);
        let cluster_id =
            name.and_then(|name| self.shares.of(gateway, router, name)).map_or(0, |it| it.cluster_id);
        let header =
            ResponseHeader { cluster_id, member_id: router.me().0, revision: 0, raft_term: RAFT_TERM };
        sink.send_small(Message::plain(&AuthenticateResponse { header: Some(header), token })).await
    }

    /// Finds the caller of a call, and its keyspace.
    async fn admit<'c>(
        &'c self,
        client: &'c ClientConnection,
        (method, deadline): (Method, Option<Instant>),
        mut headers: HeaderMap,
        dialed: Option<Box<Dialed>>,
        audit: &'c Audit,
        is_json: bool,
    ) -> Result<Call<'c>, Status> {
        let gateway = &*self.gateway;
        if client.reserved {
            return Err(crowded());
        }
        self.await_start(client, deadline).await?;
        // Patroni reads serializably, and would not notice that this node's replica has fallen behind. A
        // firewall that rejects connections makes the other nodes seem to have ended.
        let reach = gateway.reach();
        if let Some(why) = reach.fault().filter(|_| reach == Reach::CutOff || is_json) {
            return Err(if method.is_stream() { Status::UNAVAILABLE } else { Status::NO_LEADER }.because(why));
        }
        let if_unknown = login::adopt_token(&mut headers, client);
        let has_secret = headers.contains_key(AUTHORIZATION);
        // The check of a secret can take long.
        let _place = has_secret.then(|| self.place(client)).transpose()?;
        let map = client.subject.as_ref().and_then(|_| gateway.backend.map());
        let map = map.filter(|map| !(map.auth.enabled && has_secret));
        let assigned = map.as_deref().and_then(|map| assigned(map, client));
        let renamed = assigned.map(|name| ClientConnection { subject: Some(name.into()), ..client.clone() });
        let holder = renamed.as_ref().unwrap_or(client);
        let caller = login::recognize(gateway, holder, &headers, &if_unknown).await?;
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
        if let Some(deadline) = deadline {
            timeout = (deadline.keeping(TENTH) - Instant::now()).min(timeout.max(MAX_ETCD_CALL_TIME));
        }
        let needs_leader = method.waits() && headers.get("hasleader").is_some_and(|value| value == "true");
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
            dialed,
            audit,
            method,
            caller,
            has_login: if_unknown.code == Code::Unauthenticated,
            share,
            follows_rules,
            node: router.me(),
            timeout,
            deadline,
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
        if !method.waits() && status.code != Code::Cancelled {
            self.metrics[method as usize].record(status.http(), began.elapsed());
        }
        // Clients show only the text, which names no cause.
        if matches!(status.http().as_u16(), 401 | 403)
            && let Some(omitted) = self.denials.pass()
        {
            let (addr, certificate) = (client.addr, client.subject.as_deref());
            tracing::warn!(%addr, certificate, cause = &*status.cause, omitted, "refuse a call of etcd's API");
        }
    }
}

/// Runs a call within its token's rate. Each kind is boxed, so that an idle stream has no room for the other.
async fn run(call: &Call<'_>, source: &mut Source, outbox: &mut Outbox<'_>) -> Status {
    let account = call.gateway.accounts.of(&call.caller, &call.gateway.backend);
    let inbox = match account.and_then(|account| account.admit().err()).map(Status::from) {
        Some(refused) => Err(refused),
        None => source.open(call.gateway, call.client, MAX_ETCD_REQUEST_BYTES).await,
    };
    let ended = match inbox {
        Err(refused) => Err(refused),
        Ok(inbox) if call.method.is_stream() => streams::serve(call, inbox, outbox).boxed().await,
        Ok(inbox) => unary::serve(call, inbox, outbox).boxed().await,
    };
    match ended {
        // A client would give its watches up, and Kubernetes would list everything again.
        Err(status) if call.method.is_stream() && status.code == Code::ResourceExhausted => {
            Status::UNAVAILABLE.because(status.cause)
        }
        ended => ended.err().unwrap_or(Status::OK),
    }
}
