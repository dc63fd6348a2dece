//! The client itself: its servers, and the sending of one request.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderValue, Method, StatusCode, Uri, header, uri::PathAndQuery};
use http_body_util::Full;
use quoring_api::error::Outcome;
use serde::de::DeserializeOwned;
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

use super::{
    Consistency, Error, InvalidServer, Request, Response, Server,
    authorization::Authorization,
    births::Births,
    calls::Scope,
    consistency,
    gate::Caller,
    identity::{CLUSTER, CONFIRM_INTERVAL, Identity, REFUSED_INTERVAL},
    leaders::Leaders,
    liveness::{FIRST_PROBE_DELAY, Liveness},
    pool::{Begun, Pool, Pools, Settings},
    slots::Slots,
    tls::{self, ClientFiles},
    turns::Lines,
    types::Secret,
    url::{Path, TOO_LONG_PATH},
    zone::Zone,
};

/// A longer timeout counts as this one, so that a deadline cannot overflow.
pub(super) const ENDLESS_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3_600);

/// The options of [`Client::new`]. Applications use [`Client::builder`].
#[derive(Debug, Clone)]
pub struct Options {
    /// Maximum time of one call, all attempts included.
    pub timeout: Duration,
    /// Maximum time for opening a connection.
    pub connect_timeout: Duration,
    /// Maximum number of idle connections kept open per server.
    pub max_idle_per_server: usize,
    /// For servers that use TLS. By default none of them is trusted.
    pub tls: Option<rustls::ClientConfig>,
}

impl Options {
    /// Default of `timeout`: longer than a node with default settings ever takes (`request_timeout` 5 s +
    /// 1.5 s), so that the client receives the node's own response.
    pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
}

impl Default for Options {
    fn default() -> Self {
        Self {
            timeout: Self::DEFAULT_TIMEOUT,
            connect_timeout: Duration::from_secs(2),
            max_idle_per_server: 1024,
            tls: None,
        }
    }
}

/// A client of one cluster, made by [`Client::builder`]. Cloning is cheap, and clones share their
/// connections.
#[derive(Debug, Clone)]
pub struct Client {
    shared: Arc<Shared>,
    authorization: Option<Arc<Authorization>>,
    timeout: Duration,
    /// Set for a client that retries until its deadline. Any other asks each server at most once.
    attempt_timeout: Option<Duration>,
    /// The time in a call after which a node's 503 or 504 leads to no other server.
    failover_window: Duration,
    /// `None` for the consistency of the session, or else linearizable reads.
    pub(super) consistency: Option<Consistency>,
    pub(super) session: Option<Arc<consistency::State>>,
    /// Set for a client that goes straight to leaders.
    pub(super) leaders: Option<Arc<Leaders>>,
    /// Set for a client that prefers a zone.
    pub(super) zone: Option<Arc<Zone>>,
    /// Set for a client that probes a server which keeps it waiting.
    pub(super) liveness: Option<Arc<Liveness>>,
    /// Set for a client that has discovered addresses.
    pub(super) identity: Option<Arc<Identity>>,
    pub(super) births: Arc<Births>,
    pub(super) lines: Arc<Lines>,
    /// Whether the timeout is one for particular calls, so that a function also counts the wait for a turn.
    pub(super) has_own_timeout: bool,
    /// Set for the client of a function's own transaction, which another task may use.
    pub(super) scope: Option<Arc<Scope>>,
}

#[derive(Debug)]
struct Shared {
    pools: Arc<Pools>,
    servers: Vec<Server>,
    /// The index of the server that responded last.
    current: AtomicUsize,
    /// Notified when a server has renewed a lease, and so has become the current one.
    renewed: Notify,
    slots: Slots,
}

/// # For tools that manage their own retries
impl Client {
    /// Creates a client that asks each of these servers at most once in a call, in this order. It never
    /// pauses, and it waits for a silent server until the deadline. Each concurrent call gets a connection.
    /// Applications use [`Client::builder`].
    ///
    /// # Panics
    /// If `servers` is empty.
    pub fn new(servers: Vec<Server>, options: &Options) -> Self {
        Self::bounded(servers, options, usize::MAX)
    }

    pub(super) fn bounded(servers: Vec<Server>, options: &Options, max_calls: usize) -> Self {
        assert!(!servers.is_empty(), "a client needs at least one server");
        let no_files = || tls::client_config(ClientFiles::default()).expect("there is no file to fail");
        let settings = Settings {
            tls: options.tls.clone().unwrap_or_else(no_files),
            connect_timeout: options.connect_timeout,
            max_calls,
            max_idle_per_server: options.max_idle_per_server,
        };
        let shared = Shared {
            pools: Arc::new(Pools::new(settings)),
            servers,
            current: AtomicUsize::new(0),
            renewed: Notify::new(),
            slots: Slots::default(),
        };
        Self {
            shared: Arc::new(shared),
            authorization: None,
            timeout: options.timeout,
            lines: Arc::default(),
            has_own_timeout: false,
            scope: None,
            attempt_timeout: None,
            failover_window: Duration::MAX,
            consistency: None,
            session: None,
            leaders: None,
            zone: None,
            liveness: None,
            identity: None,
            births: Arc::default(),
        }
    }

    /// Returns a client that retries until its timeout, as one from [`Client::builder`] does. It leaves a
    /// silent server after `attempt_timeout`.
    pub fn with_retries(self, attempt_timeout: Duration) -> Self {
        Self { attempt_timeout: Some(attempt_timeout), ..self }
    }

    /// Returns a client whose calls and functions have another [timeout](super::Builder::timeout). It shares
    /// its connections and its turns with this one. A function counts its wait for a turn against this
    /// timeout.
    pub fn with_timeout(&self, timeout: Duration) -> Client {
        let timeout = timeout.min(ENDLESS_TIMEOUT);
        let attempt_timeout = self.attempt_timeout.map(|attempt| attempt.min(timeout / 2));
        Self { timeout, attempt_timeout, has_own_timeout: true, ..self.clone() }
    }

    /// Returns a client that, unless it has retries, takes a 503 or 504 as final once a call has lasted for
    /// `window`. This suits servers on one machine: each would wait as long for the same shard, and the
    /// timeout would then hide their explanation.
    pub fn with_failover_window(self, window: Duration) -> Self {
        Self { failover_window: window, ..self }
    }

    /// Works as [`Builder::straight_to_leaders`](super::Builder::straight_to_leaders), for a client
    /// [with retries](Client::with_retries).
    pub fn straight_to_leaders(self) -> Self {
        Self { leaders: Some(Arc::new(Leaders::new(self.servers().len()))), ..self }
    }

    /// Returns a client that sends this token with every request.
    pub fn with_token(self, token: Option<&Secret>) -> Self {
        Self { authorization: token.map(|token| Arc::new(Authorization::new(token, None))), ..self }
    }

    /// Works as [`Client::with_token`], for a token that may be rotated. After a 401 the client calls
    /// `source`, which may read a file, and repeats the request if it gets another secret.
    pub fn with_rotating_token(
        self,
        token: &Secret,
        source: impl Fn() -> Option<Secret> + Send + Sync + 'static,
    ) -> Self {
        Self { authorization: Some(Arc::new(Authorization::new(token, Some(Box::new(source))))), ..self }
    }

    pub(super) fn has_rotating_token(&self) -> bool {
        self.authorization.as_ref().is_some_and(|token| token.is_renewable())
    }

    /// Works as [`Client::new`] for one server, with the default options.
    pub fn to(server: &str) -> Result<Self, InvalidServer> {
        Ok(Self::new(vec![server.parse()?], &Options::default()))
    }

    /// Returns a client of each server, which tries no other.
    pub fn each_server(&self) -> impl Iterator<Item = Client> {
        self.shared.servers.iter().map(|server| self.at(server.clone(), self.timeout))
    }

    /// Returns a client of one server, with the token, the TLS settings and the retries of this one. The
    /// token also goes to a server without TLS.
    pub fn at(&self, server: Server, timeout: Duration) -> Client {
        self.among(vec![server], timeout)
    }

    /// Returns a client of other servers, which neither goes to leaders, nor prefers a zone, nor probes.
    pub(super) fn among(&self, servers: Vec<Server>, timeout: Duration) -> Client {
        let shared = Shared {
            pools: Arc::clone(&self.shared.pools),
            servers,
            current: 0.into(),
            renewed: Notify::new(),
            slots: Slots::default(),
        };
        Self { shared: Arc::new(shared), timeout, leaders: None, zone: None, liveness: None, ..self.clone() }
    }

    /// Returns a client that prefers the servers of a zone.
    pub(super) fn in_zone(self, name: &str) -> Self {
        Self { zone: Zone::new(name, self.servers().len()), ..self }
    }

    /// Returns a client that leaves a server as soon as it fails a probe.
    pub(super) fn with_probes(self) -> Self {
        Self { liveness: Some(Arc::new(Liveness::new(self.servers().len()))), ..self }
    }

    /// Returns the server that is tried first.
    pub fn server(&self) -> &Server {
        &self.shared.servers[self.current()]
    }

    /// Returns all servers.
    pub fn servers(&self) -> &[Server] {
        &self.shared.servers
    }

    /// Sends the write of one cell, whose `Idempotency-Key` the client has made up.
    pub(super) async fn send_in_slot(&self, mut request: Request) -> Result<Response, Error> {
        let slot = self.shared.slots.take(&mut request.headers);
        let result = self.send(request).await;
        self.shared.slots.ended(slot, result.as_ref().map(|response| &response.headers));
        result
    }

    pub(super) fn pool(&self) -> Arc<Pool> {
        self.shared.pools.here()
    }

    /// Returns the most time that a call spends in queues. It gives up a little before its deadline, because
    /// an attempt that the deadline cuts off would turn "not applied" into "unknown".
    pub(super) fn queue_limit(&self) -> Duration {
        self.timeout - self.timeout / 20
    }

    pub(super) fn queued(&self) -> Error {
        Error::queued(self.server(), self.queue_limit())
    }

    pub(super) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Returns the time after which a silent server is left.
    pub(super) fn patience(&self) -> Duration {
        self.attempt_timeout.unwrap_or(self.timeout / 2)
    }

    /// Returns a client with linearizable reads and no session. A request that waits would hold up all others
    /// of a session, and a renewal must not be held up.
    pub(super) fn detached(&self) -> Client {
        Self { consistency: None, session: None, ..self.clone() }
    }

    /// Returns the index of the server that is tried first.
    pub(super) fn current(&self) -> usize {
        let last = self.shared.current.load(Relaxed);
        self.zone.as_ref().and_then(|zone| zone.fit_from(last)).unwrap_or(last)
    }

    pub(super) fn set_current(&self, index: usize) {
        self.shared.current.store(index, Relaxed);
    }

    /// Notes that a server has renewed a lease.
    pub(super) fn note_renewal(&self, index: usize) {
        self.set_current(index);
        self.shared.renewed.notify_waiters();
    }

    /// Waits until another server than this one has renewed a lease. A server that hangs looks like one that
    /// holds a request back, but a renewal leaves it soon.
    pub(super) async fn renewed_elsewhere(&self, index: usize) {
        loop {
            self.shared.renewed.notified().await;
            if self.current() != index {
                return;
            }
        }
    }

    /// Makes the server after this one the one that is tried first.
    pub(super) fn pass_over(&self, server: &Server) {
        let Shared { servers, current, .. } = &*self.shared;
        if let Some(index) = servers.iter().position(|other| other == server) {
            current.store((index + 1) % servers.len(), Relaxed);
        }
    }

    /// Sends a request. An unsuccessful response, or one that is not Quoring's, is an [`Error`].
    pub async fn send(&self, request: Request) -> Result<Response, Error> {
        let is_write = !request.method.is_safe();
        self.send_judged(request, is_write, |_, result| result).await
    }

    /// Sends a request. `judge` sees the result of each attempt, and may turn a response into an error.
    pub(super) async fn send_judged(
        &self,
        request: Request,
        is_write: bool,
        judge: impl FnMut(&Server, Result<Response, Error>) -> Result<Response, Error>,
    ) -> Result<Response, Error> {
        let around = self.scope.is_none().then(Scope::current).flatten();
        let scope = self.scope.as_deref().or(around.as_ref());
        let (mut spoiled, is_batch) = (Vec::new(), request.path == "/batch");
        if let Some(scope) = scope.filter(|_| is_write) {
            for run in &scope.runs {
                let number = run.note(&request, self.servers(), scope.is_transaction)?;
                spoiled.extend(number.map(|number| (run, number)));
            }
        }
        let _requesting = self.scope.as_ref().map(|scope| scope.call.requesting());
        let mut caller = Caller::new(scope.map(|scope| &*scope.call));
        let result = 'sent: {
            let mut ticket = None;
            if let Some(session) = &self.session {
                ticket = session.gate.enter(&mut caller, self.queue_limit()).await;
                if ticket.is_none() {
                    break 'sent Err(self.queued());
                }
            }
            let birth = self.births.begin(&request);
            let result = match self.attempt_timeout {
                Some(limit) => self.persist(request, is_write, caller, limit, judge).await,
                None => self.send_in_one_round(request, is_write, caller.began, judge).await,
            };
            if let Some(birth) = birth {
                self.births.end(birth, &result);
            }
            if let Some(ticket) = &mut ticket {
                ticket.is_served = !result.as_ref().is_err_and(Error::is_passing);
            }
            result
        };
        if let Err(error) = &result {
            // A batch fails as a whole if one of its rows does.
            if !error.may_have_been_applied() && !is_batch {
                spoiled.into_iter().for_each(|(run, number)| run.retract(number));
            }
            if let Some(scope) = self.scope.as_ref().filter(|_| error.is_passing()) {
                scope.call.note_overdue(Some(Instant::now()));
            }
        }
        result
    }

    /// Tries the next server only if the request was certainly not applied, or may be repeated.
    async fn send_in_one_round(
        &self,
        mut request: Request,
        is_write: bool,
        began: Instant,
        mut judge: impl FnMut(&Server, Result<Response, Error>) -> Result<Response, Error>,
    ) -> Result<Response, Error> {
        let (servers, timeout) = (self.servers(), self.timeout);
        let (pool, deadline) = (self.pool(), began + timeout);
        let count = servers.len();
        let first = self.current();
        let mut outcome = Outcome::None;
        let mut tried = 0;
        // A later server must not hide an error that a smaller request mends, and one that is down must not
        // hide what a node has said.
        let weight = |error: &Error| (error.is_too_large(), error.status().is_some());
        let mut reported: Option<Error> = None;
        loop {
            let index = (first + tried) % count;
            tried += 1;
            let result =
                self.next_attempt(&pool, &servers[index], &mut request, is_write, deadline, timeout).await;
            let error = match judge(&servers[index], result) {
                Ok(response) => {
                    if tried > 1 {
                        self.set_current(index);
                    }
                    return Ok(response);
                }
                Err(error) => error,
            };
            if error.outcome() == Outcome::Unknown {
                outcome = Outcome::Unknown;
            }
            let safe = error.should_try_next_server()
                && (error.outcome() == Outcome::None || request.is_idempotent());
            let is_final = error.status().is_some() && began.elapsed() >= self.failover_window;
            let error =
                reported.take().filter(|earlier| safe && weight(earlier) > weight(&error)).unwrap_or(error);
            if !safe || is_final || tried == count || Instant::now() >= deadline {
                return Err(error.with_outcome(outcome));
            }
            reported = Some(error);
        }
    }

    /// Works as [`Self::attempt`], for a request that may need further attempts.
    pub(super) async fn next_attempt(
        &self,
        pool: &Pool,
        server: &Server,
        request: &mut Request,
        is_write: bool,
        deadline: Instant,
        limit: Duration,
    ) -> Result<Response, Error> {
        let probe = || async {
            let request = Request::new(Method::GET, PathAndQuery::from_static("/healthz"));
            self.begin_as(pool, None, server, request, false).await?.collect(server, false).await
        };
        self.births.give_birth(request, deadline, probe).await?;
        // Path and body are shared, so a copy costs no more than its headers.
        self.attempt(pool, server, request.clone(), is_write, deadline, limit).await
    }

    /// Sends a request to one server. `limit` is the time that the error names if the deadline passes.
    pub(super) async fn attempt(
        &self,
        pool: &Pool,
        server: &Server,
        request: Request,
        is_write: bool,
        deadline: Instant,
        limit: Duration,
    ) -> Result<Response, Error> {
        // A request that may not be repeated gains nothing by leaving, and its answer may still come. A
        // lock's wait is repeated although it has no key.
        let may_leave = !is_write || request.is_idempotent() || request.path.path().starts_with("/locks/");
        let exchange =
            async { self.begin(pool, server, request, is_write).await?.collect(server, is_write).await };
        let response = tokio::select! {
            biased;
            response = timeout_at(deadline, exchange) => {
                response.map_err(|_| Error::timed_out(server, limit, is_write))??
            }
            () = self.until_silent(server, FIRST_PROBE_DELAY), if may_leave => {
                return Err(Error::silent(server, is_write));
            }
        };
        // A 404 or a 412 has shown something, too, behind which no later read may fall.
        if let Some(session) = &self.session {
            session.receive(&response.headers);
        }
        if response.status.is_success() || response.status == StatusCode::NOT_MODIFIED {
            Ok(response)
        } else {
            self.births.note(&response.headers);
            Err(Error::from_response(server, &response, is_write))
        }
    }

    /// Sends a request to one server, and returns as soon as the head of its response has come.
    pub(super) async fn begin<'p>(
        &self,
        pool: &'p Pool,
        server: &Server,
        request: Request,
        is_write: bool,
    ) -> Result<Begun<'p>, Error> {
        let Some(token) = self.authorization.as_ref().filter(|token| token.is_renewable()) else {
            let header = self.authorization.as_ref().map(|token| token.header());
            return self.begin_as(pool, header, server, request, is_write).await;
        };
        let header = token.header();
        let begun =
            Box::pin(self.begin_as(pool, Some(header.clone()), server, request.clone(), is_write)).await?;
        match (begun.response.status() == StatusCode::UNAUTHORIZED).then(|| token.renew(&header)).flatten() {
            Some(renewed) => Box::pin(self.begin_as(pool, Some(renewed), server, request, is_write)).await,
            None => Ok(begun),
        }
    }

    /// Waits until a server has failed a probe, of which the first follows after `delay`. For a client that
    /// does not probe, that is never.
    pub(super) async fn until_silent(&self, server: &Server, delay: Duration) {
        let index = self.servers().iter().position(|other| other == server);
        let Some((liveness, index)) = self.liveness.as_ref().zip(index) else {
            return std::future::pending().await;
        };
        let probe = || async {
            let request = Request::new(Method::GET, PathAndQuery::from_static("/healthz"));
            self.begin_as(&self.pool(), None, server, request, false).await?.collect(server, false).await
        };
        liveness.until_silent(index, delay, probe).await;
    }

    pub(super) async fn begin_as<'p>(
        &self,
        pool: &'p Pool,
        authorization: Option<HeaderValue>,
        server: &Server,
        request: Request,
        is_write: bool,
    ) -> Result<Begun<'p>, Error> {
        if request.path == TOO_LONG_PATH {
            return Err(Error::path_too_long(server));
        }
        let needs_length = !request.method.is_safe() && request.body.is_empty();
        let mut sent = http::Request::new(Full::new(request.body));
        *sent.method_mut() = request.method;
        *sent.uri_mut() = Uri::from(request.path);
        *sent.headers_mut() = request.headers;
        sent.headers_mut().extend(authorization.map(|value| (header::AUTHORIZATION, value)));
        if let Some(session) = &self.session {
            session.send(sent.headers_mut());
        }
        if needs_length {
            // hyper omits the length of an empty body, and a node expects it, to know that the body is
            // meant to be empty.
            sent.headers_mut().insert(header::CONTENT_LENGTH, HeaderValue::from_static("0"));
        }
        let identity = self.identity.as_ref().filter(|identity| identity.discovered.contains(server));
        if let Some(id) = identity.and_then(|identity| identity.id().clone()) {
            sent.headers_mut().insert(CLUSTER, id);
        }
        let begun = pool.send(server, sent, is_write).await?;
        if let Some(identity) = identity {
            let is_refused = begun.response.status() == StatusCode::MISDIRECTED_REQUEST;
            if identity.take_due(if is_refused { REFUSED_INTERVAL } else { CONFIRM_INTERVAL }) {
                self.confirm(Arc::clone(identity));
            }
        }
        Ok(begun)
    }

    /// Sends a request and parses the JSON response.
    pub(super) async fn json<T: DeserializeOwned>(&self, method: Method, path: Path) -> Result<T, Error> {
        self.exchange_json(method, path, Bytes::new()).await
    }

    /// Sends a request with a body and parses the JSON response.
    pub(super) async fn exchange_json<T: DeserializeOwned>(
        &self,
        method: Method,
        path: Path,
        body: Bytes,
    ) -> Result<T, Error> {
        let outcome = if method.is_safe() { Outcome::None } else { Outcome::Unknown };
        let response = self.send(Request { body, ..Request::strict(method, path.finish()) }).await?;
        self.parse(&response, outcome)
    }

    /// Parses a JSON response. `outcome` is what any other response may mean for a write.
    pub(super) fn parse<T: DeserializeOwned>(
        &self,
        response: &Response,
        outcome: Outcome,
    ) -> Result<T, Error> {
        serde_json::from_slice(&response.body)
            .map_err(|error| Error::unexpected_response(self.server(), error, outcome))
    }

    /// Sends a request and expects the response `OK`.
    pub(super) async fn expect_ok(&self, method: Method, path: PathAndQuery) -> Result<(), Error> {
        self.send_for_ok(Request::strict(method, path)).await
    }

    pub(super) async fn send_for_ok(&self, request: Request) -> Result<(), Error> {
        let outcome = if request.method.is_safe() { Outcome::None } else { Outcome::Unknown };
        self.ok_in(&self.send(request).await?, outcome)
    }

    /// Expects the response `OK`. `outcome` is what any other response may mean for a write.
    pub(super) fn ok_in(&self, response: &Response, outcome: Outcome) -> Result<(), Error> {
        match &response.body[..] {
            b"OK" => Ok(()),
            _ => Err(Error::unexpected_response(self.server(), "a success without its OK", outcome)),
        }
    }
}
