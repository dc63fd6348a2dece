//! The connections of a client, and the permits that bound them.
//!
//! Each process and each runtime has a pool of its own. A child that used its parent's connection would read
//! the parent's responses, and a runtime that stands still neither drives its connections nor returns its
//! permits.
//!
//! A request opens a connection only if none is idle, and the connection closes if the request is abandoned.
//! The permits and the bound on idle connections thus bound the descriptors. hyper's own pool does not: it
//! opens spare connections in the background, and counts idle ones for each server alone.
//!
//! Watches and waits take no permit, or else the waiters for a lock could keep its holder from releasing it.
//! Probes and questions for leaders take none either, since a server gets one of each at a time.

use std::{
    collections::VecDeque,
    error::Error as StdError,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderValue, header::HOST};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{body::Incoming, client::conn::http1};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::connect::HttpConnector;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};
use tower_service::Service as _;

use super::{
    Error, Response, Server,
    gate::{Caller, Gate, Ticket},
    home::Home,
    resolver::Resolver,
};

/// Time after which an idle connection is closed; shorter than the default `idle_timeout` of nodes.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum size of a response, in bytes: well above the largest page of a scan.
const MAX_RESPONSE_BYTES: usize = 256 << 20;

/// The idle connections of all servers together, for each permit of a call. With one, a client that goes to
/// leaders would close and open connections whenever its load shifts between them.
const IDLE_PER_PERMIT: usize = 2;

/// The permits that only renewals take.
const RENEWAL_PERMITS: usize = 32;

/// A renewal goes without a permit after this time. Renewals that hang at one server or shard must not cost
/// the other leases.
const RENEWAL_PATIENCE: Duration = Duration::from_millis(250);

/// What the pools of a client are made from.
#[derive(Debug)]
pub(super) struct Settings {
    pub(super) tls: rustls::ClientConfig,
    pub(super) connect_timeout: Duration,
    pub(super) max_calls: usize,
    pub(super) max_idle_per_server: usize,
}

#[derive(Debug)]
pub(super) struct Pools {
    settings: Settings,
    pools: Mutex<Vec<Arc<Pool>>>,
}

#[derive(Debug)]
pub(super) struct Pool {
    home: Home,
    connector: HttpsConnector<HttpConnector<Resolver>>,
    pub(super) calls: Gate,
    renewals: Semaphore,
    /// The idle connections of each server, the oldest first.
    idle: Mutex<Vec<(Server, VecDeque<Connection>)>>,
    max_idle: usize,
    max_idle_per_server: usize,
    /// Closes old connections. It ends with the runtime.
    sweeper: JoinHandle<()>,
}

#[derive(Debug)]
struct Connection {
    sender: http1::SendRequest<Full<Bytes>>,
    host: HeaderValue,
    used: Instant,
}

/// Lets a request be sent.
pub(super) struct Permit<'a> {
    ticket: Option<Ticket<'a>>,
    _renewal: Option<SemaphorePermit<'a>>,
}

impl Permit<'_> {
    /// Gives the permit back after the cluster has answered.
    pub(super) fn served(mut self) {
        if let Some(ticket) = &mut self.ticket {
            ticket.is_served = true;
        }
    }
}

/// A response whose body is still to be read.
pub(super) struct Begun<'a> {
    pub(super) response: http::Response<Incoming>,
    connection: Connection,
    pool: &'a Pool,
}

impl Pools {
    pub(super) fn new(settings: Settings) -> Self {
        Self { settings, pools: Mutex::default() }
    }

    /// Returns the pool of the caller's process and runtime.
    pub(super) fn here(&self) -> Arc<Pool> {
        let home = Home::here();
        let mut pools = self.pools.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(pool) = pools.iter().find(|pool| pool.home == home) {
            return Arc::clone(pool);
        }
        pools.retain(|pool| !pool.sweeper.is_finished());
        let pool = Pool::new(home, &self.settings);
        pools.push(Arc::clone(&pool));
        pool
    }
}

impl Pool {
    fn new(home: Home, settings: &Settings) -> Arc<Self> {
        let mut connector = HttpConnector::new_with_resolver(Resolver::default());
        connector.set_nodelay(true);
        connector.enforce_http(false);
        connector.set_connect_timeout(Some(settings.connect_timeout));
        let secure = HttpsConnectorBuilder::new().with_tls_config(settings.tls.clone());
        Arc::new_cyclic(|pool| Self {
            home,
            connector: secure.https_or_http().enable_http1().wrap_connector(connector),
            calls: Gate::new(settings.max_calls),
            renewals: Semaphore::new(RENEWAL_PERMITS),
            idle: Mutex::default(),
            max_idle: settings.max_calls.saturating_mul(IDLE_PER_PERMIT),
            max_idle_per_server: settings.max_idle_per_server,
            sweeper: tokio::spawn(Self::sweep(Weak::clone(pool))),
        })
    }

    /// Waits until a request may be sent, or returns `None` once its caller has spent `limit`.
    pub(super) async fn permit(
        &self,
        is_renewal: bool,
        caller: &mut Caller<'_>,
        limit: Duration,
    ) -> Option<Permit<'_>> {
        if is_renewal {
            return Some(Permit { ticket: None, _renewal: self.renewal_permit().await });
        }
        Some(Permit { ticket: Some(self.calls.enter(caller, limit).await?), _renewal: None })
    }

    /// Waits until a renewal may be sent, which it then may even without a permit.
    pub(super) async fn renewal_permit(&self) -> Option<SemaphorePermit<'_>> {
        timeout(RENEWAL_PATIENCE, self.renewals.acquire()).await.ok()?.ok()
    }

    /// Sends a request, and returns as soon as the head of its response has come.
    pub(super) async fn send(
        &self,
        server: &Server,
        mut request: http::Request<Full<Bytes>>,
        is_write: bool,
    ) -> Result<Begun<'_>, Error> {
        loop {
            let (mut connection, is_reused) = match self.take(server) {
                Some(connection) => (connection, true),
                None => (
                    Box::pin(self.open(server)).await.map_err(|error| Error::not_sent(server, &*error))?,
                    false,
                ),
            };
            request.headers_mut().entry(HOST).or_insert_with(|| connection.host.clone());
            match connection.sender.try_send_request(request).await {
                Ok(response) => return Ok(Begun { response, connection, pool: self }),
                // hyper returns a request only if it has sent nothing of it.
                Err(mut error) => match error.take_message() {
                    Some(unsent) if is_reused => request = unsent,
                    _ => return Err(Error::broken(server, &error.into_error(), is_write)),
                },
            }
        }
    }

    async fn open(&self, server: &Server) -> Result<Connection, Box<dyn StdError + Send + Sync>> {
        let default_port = if server.is_secure() { ":443" } else { ":80" };
        let host = server.host_port().trim_end_matches(default_port).parse()?;
        let stream = self.connector.clone().call(server.to_string().parse()?).await?;
        let (sender, driver) = http1::handshake(stream).await?;
        tokio::spawn(driver);
        Ok(Connection { sender, host, used: Instant::now() })
    }

    fn idle(&self) -> MutexGuard<'_, Vec<(Server, VecDeque<Connection>)>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take(&self, server: &Server) -> Option<Connection> {
        let mut idle = self.idle();
        let (_, list) = idle.iter_mut().find(|(other, _)| other == server)?;
        // A connection may still be sending a body that its server has refused early.
        list.remove(list.iter().rposition(|idle| idle.sender.is_ready())?).filter(Connection::is_usable)
    }

    fn put_back(&self, server: &Server, mut connection: Connection) {
        connection.used = Instant::now();
        if connection.sender.is_closed() {
            return;
        }
        let mut idle = self.idle();
        match idle.iter_mut().find(|(other, _)| other == server) {
            Some((_, list)) => list.push_back(connection),
            None => idle.push((server.clone(), [connection].into())),
        }
        let count: usize = idle.iter().map(|(_, list)| list.len()).sum();
        if let Some((_, longest)) = idle.iter_mut().max_by_key(|(_, list)| list.len())
            && (count > self.max_idle || longest.len() > self.max_idle_per_server)
        {
            longest.pop_front();
        }
    }

    async fn sweep(pool: Weak<Self>) {
        loop {
            sleep(IDLE_TIMEOUT).await;
            let Some(pool) = pool.upgrade() else { return };
            pool.idle().retain_mut(|(_, list)| {
                list.retain(Connection::is_usable);
                !list.is_empty()
            });
        }
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.sweeper.abort();
    }
}

impl Connection {
    fn is_usable(&self) -> bool {
        !self.sender.is_closed() && self.used.elapsed() < IDLE_TIMEOUT
    }
}

impl Begun<'_> {
    /// Reads the rest of the response, and frees the connection for another request.
    pub(super) async fn collect(self, server: &Server, is_write: bool) -> Result<Response, Error> {
        let (head, body) = self.response.into_parts();
        let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await;
        let body = body.map_err(|error| Error::broken(server, error.as_ref(), is_write))?.to_bytes();
        self.pool.put_back(server, self.connection);
        Ok(Response { status: head.status, headers: head.headers, body })
    }
}
