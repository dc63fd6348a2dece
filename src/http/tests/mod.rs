//! Tests of the gateway over real sockets, in front of a model of the cluster.

mod after;
mod auth;
mod batch;
mod by_name;
mod cells;
mod cluster;
mod cors;
mod hostile;
mod http2;
mod json;
mod lists;
mod memory;
mod mistakes;
pub(crate) mod model;
mod routes;
mod rows;
mod server;
mod sessions;
mod txn;
mod txn_ranges;
mod updates;
mod watches;

use std::{net::SocketAddr, sync::Arc};

use futures_util::{StreamExt as _, future::BoxFuture, stream};
use quoring_api::error::Error;
use quoring_core::{
    config::Partitioner,
    coordinator::{
        backups::{BackupRequest, Job},
        recovery::plan,
    },
};
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::{mpsc, oneshot},
    task::JoinHandle,
    time::Instant,
};

use self::model::Model;
use super::{
    Download, Identity, JoinFuture, NodeInfo, PeerStream, ROUTES, Role,
    backend::{Backend, Link},
    context::{Context, Gateway},
    routing::app::app,
    server::accept::{self, ConnectionLimits},
};
use crate::runtime::{authenticator::Authenticator, clock::Clock};

/// A node that is only a gateway in front of a model.
struct Node {
    ready: Result<(), String>,
    authenticator: Authenticator,
    upgrades: mpsc::UnboundedSender<PeerStream>,
}

impl NodeInfo for Node {
    fn ready(&self) -> Result<(), String> {
        self.ready.clone()
    }

    fn caught_up(&self) -> Result<(), String> {
        Ok(())
    }

    fn safe_to_stop(&self) -> Result<(), String> {
        Ok(())
    }

    fn public_url(&self) -> Option<&str> {
        None
    }

    fn public_urls(&self) -> std::collections::BTreeMap<String, String> {
        [].into()
    }

    fn identity(&self) -> Identity {
        Identity { role: Role::Worker, id: "abcde".into(), addr: "127.0.0.1:1".into(), version: "0.0.0" }
    }

    fn authenticator(&self) -> &Authenticator {
        &self.authenticator
    }

    fn update_metrics(&self) {}

    fn warning(&self) -> Option<String> {
        None
    }

    fn begin_backup(&self, request: BackupRequest, _: Instant) -> BoxFuture<'_, Result<Job, Error>> {
        Box::pin(async { Ok(Job { to: request.to, ..Job::default() }) })
    }

    fn stream_backup(&self, _: Instant) -> BoxFuture<'_, Result<Download, Error>> {
        Box::pin(async { Ok(stream::iter([Ok("backup".into())]).boxed()) })
    }

    fn upgrade(&self, stream: PeerStream) {
        self.upgrades.send(stream).unwrap();
    }

    fn recover(&self, _: plan::Request) -> BoxFuture<'_, Result<plan::RecoveryPlan, Error>> {
        Box::pin(async { Ok(plan::RecoveryPlan::default()) })
    }

    fn join(&self, addr: String, _: Instant) -> JoinFuture<'_> {
        Box::pin(async move {
            match addr.as_str() {
                "127.0.0.1:9" => Err(Error::Refused("it belongs to another cluster".into())),
                _ => Ok(()),
            }
        })
    }
}

/// A running server and the model behind it.
pub(crate) struct Server {
    pub(crate) addr: SocketAddr,
    pub(crate) model: Arc<Model>,
    pub(crate) gateway: Arc<Gateway>,
    pub(crate) upgrades: mpsc::UnboundedReceiver<PeerStream>,
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

/// Four shards of equal size.
pub(crate) const QUARTERS: [u64; 4] = [0, 1 << 62, 2 << 62, 3 << 62];

impl Server {
    pub(crate) async fn start() -> Self {
        Self::over(Model::new(Partitioner::Xxh3, &QUARTERS)).await
    }

    pub(crate) async fn over(model: Arc<Model>) -> Self {
        Self::with(model, Ok(()), (1_000, 100)).await
    }

    /// Starts a server with these numbers of connections: for all clients, and additional ones for nodes
    /// and probes.
    pub(crate) async fn with(
        model: Arc<Model>,
        ready: Result<(), String>,
        connections: (usize, usize),
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let (upgrades_sender, upgrades) = mpsc::unbounded_channel();
        let authenticator = Authenticator::new(Clock::system(), model.requires_tokens() == Some(true));
        // No node renews the TTL of the tokens here.
        authenticator.confirm(u64::MAX / 2);
        let node = Arc::new(Node { ready, authenticator, upgrades: upgrades_sender });
        let prometheus = crate::runtime::metrics::install().unwrap();
        let context = Context::with_backend(
            Backend::new(Link::Model(Arc::clone(&model))),
            node,
            prometheus,
            None,
            Default::default(),
        );
        let gateway = Arc::clone(&context.0);
        let limits = ConnectionLimits { data: connections.0, reserved: connections.1, descriptors: u32::MAX };
        let (grpc, json) = crate::http::etcd::service(Arc::clone(&gateway));
        let app = app(ROUTES, crate::http::consul::ROUTES, json, Arc::clone(&gateway));
        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(async move {
            accept::serve(limits, listener, None, context, (app, grpc), async {
                // A test that ends drops its sender, which means to stop as well.
                let _ = stopped.await;
            })
            .await;
        });
        Self { addr, model, gateway, upgrades, stop, task }
    }

    pub(crate) async fn stop(self) {
        self.stop.send(()).unwrap();
        self.task.await.unwrap();
    }

    /// Sends a request with a body and headers, on a connection of its own.
    pub(crate) async fn send(
        &self,
        method: &str,
        target: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Response {
        let mut head = format!("{method} {target} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n");
        for (name, value) in headers {
            head += &format!("{name}: {value}\r\n");
        }
        if !body.is_empty() || matches!(method, "PUT" | "POST" | "PATCH") {
            head += &format!("content-length: {}\r\n", body.len());
        }
        head += "\r\n";
        self.raw(&[head.as_bytes(), body].concat()).await
    }

    pub(crate) async fn get(&self, target: &str) -> Response {
        self.send("GET", target, &[], b"").await
    }

    pub(crate) async fn put(&self, target: &str, body: &[u8]) -> Response {
        self.send("PUT", target, &[], body).await
    }

    pub(crate) async fn delete(&self, target: &str) -> Response {
        self.send("DELETE", target, &[], b"").await
    }

    pub(crate) async fn post(&self, target: &str, json: &str) -> Response {
        self.send("POST", target, &[], json.as_bytes()).await
    }

    /// Sends bytes, ends its side, and reads the response.
    pub(crate) async fn raw(&self, bytes: &[u8]) -> Response {
        let mut socket = TcpStream::connect(self.addr).await.unwrap();
        // The server may close before everything is sent: what counts is its response.
        let _ = socket.write_all(bytes).await;
        let _ = socket.shutdown().await;
        let mut received = Vec::new();
        let _ = socket.read_to_end(&mut received).await;
        Response::parse(&received, bytes.starts_with(b"HEAD "))
    }
}

/// A response as it was received.
#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    headers: Vec<(String, String)>,
    pub(crate) body: Vec<u8>,
}

impl Response {
    pub(crate) fn parse(received: &[u8], is_head: bool) -> Self {
        let end = received.windows(4).position(|four| four == b"\r\n\r\n");
        let Some(end) = end else { panic!("no answer: {:?}", String::from_utf8_lossy(received)) };
        let mut lines = str::from_utf8(&received[..end]).unwrap().split("\r\n");
        let status = lines.next().unwrap().strip_prefix("HTTP/1.").unwrap()[2..5].parse().unwrap();
        let field = |line: &str| {
            let (name, value) = line.split_once(": ").unwrap();
            (name.to_ascii_lowercase(), value.to_owned())
        };
        let headers = lines.map(field).collect();
        let mut response = Self { status, headers, body: received[end + 4..].to_vec() };
        if response.header("transfer-encoding") == Some("chunked") {
            response.body = dechunk(&response.body);
        } else if !is_head && !matches!(response.status, 101 | 204 | 304) {
            let declared: usize = response.header("content-length").unwrap().parse().unwrap();
            assert_eq!(response.body.len(), declared);
        }
        response
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(given, _)| given == name).map(|(_, value)| value.as_str())
    }

    /// Asserts that the response gives an age, which is no less than the model's.
    #[track_caller]
    pub(crate) fn tells_its_age(&self) {
        let age: Option<u64> = self.header("quoring-staleness-ms").map(|age| age.parse().unwrap());
        assert!(age.is_some_and(|age| age >= model::STALENESS_MS), "{self:?}");
    }

    pub(crate) fn text(&self) -> &str {
        str::from_utf8(&self.body).unwrap()
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// Returns the body as a problem with the response's status.
    #[track_caller]
    pub(crate) fn problem(&self, status: u16) -> Value {
        assert_eq!(self.status, status, "{self:?}");
        assert_eq!(self.header("content-type"), Some("application/problem+json"), "{self:?}");
        let problem = self.json();
        assert_eq!(problem["status"], status);
        assert_eq!(problem["outcome"], if status == 504 { "unknown" } else { "none" });
        let id = self.header("quoring-request-id").unwrap();
        assert!(
            problem.get("request_id").map_or(matches!(status, 404 | 409 | 412), |own| own == id),
            "{self:?}"
        );
        problem
    }

    #[track_caller]
    pub(crate) fn ok(self) -> Self {
        assert_eq!(self.status, 200, "{self:?}");
        assert_eq!(self.header("quoring-request-id").map(str::len), Some(16), "{self:?}");
        self
    }
}

fn dechunk(mut rest: &[u8]) -> Vec<u8> {
    let mut whole = Vec::new();
    loop {
        let end = rest.windows(2).position(|pair| pair == b"\r\n").unwrap();
        let length = usize::from_str_radix(str::from_utf8(&rest[..end]).unwrap(), 16).unwrap();
        rest = &rest[end + 2..];
        if length == 0 {
            return whole;
        }
        whole.extend_from_slice(&rest[..length]);
        rest = &rest[length + 2..];
    }
}
