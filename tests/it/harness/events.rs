//! Reads the event streams of watches, and insists on the form of every event.

use std::{collections::VecDeque, io, path::Path, sync::Arc};

use bytes::Bytes;
use futures_util::{FutureExt as _, stream};
use http_body_util::{BodyExt, Empty, StreamBody, combinators::BoxBody};
use hyper::{Request, body::Frame, client::conn::http1};
use hyper_util::rt::TokioIo;
use quoring_client::tls::{ClientFiles, client_config};
use serde_json::Value;
use tokio::{
    net::TcpStream,
    time::{Instant, timeout},
};
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

use super::{HEAL, Http, eventually, host_of, http::check_problem, secure};

/// An event of a stream.
#[derive(Debug, Clone)]
pub(crate) struct Event {
    pub(crate) name: String,
    pub(crate) id: Option<String>,
    pub(crate) data: Value,
}

impl Event {
    fn parse(text: &str) -> Self {
        // A browser ends a line at a carriage return, too.
        assert!(!text.contains('\r'), "{text:?}");
        let field = |line: &str, name: &str| match line.strip_prefix(name) {
            Some(rest) => rest.to_owned(),
            None => panic!("no {name:?} in {text:?}"),
        };
        let is_pause = |line: &&str| text.starts_with("event: problem\n") && line.starts_with("retry: ");
        let lines: Vec<_> = text.split('\n').filter(|line| !is_pause(line)).collect();
        let (name, id, data) = match lines[..] {
            [name, data] => (name, None, data),
            [name, id, data] => (name, Some(field(id, "id: ")), data),
            _ => panic!("this is no event: {text:?}"),
        };
        let data = serde_json::from_str(&field(data, "data: ")).unwrap();
        let event = Self { name: field(name, "event: "), id, data };
        match event.name.as_str() {
            "put" | "delete" | "expire" | "progress" => assert_ne!(event.id.as_deref(), Some(""), "{text}"),
            "synced" => assert!(event.id.as_ref().is_some_and(|id| !id.is_empty()), "{text}"),
            "reset" => assert_eq!(event.id.as_deref(), Some(""), "{text}"),
            name => assert_eq!(name, "problem"),
        }
        event
    }

    /// Returns whether the event is about a cell.
    pub(crate) fn is_change(&self) -> bool {
        matches!(self.name.as_str(), "put" | "delete" | "expire")
    }

    #[track_caller]
    pub(crate) fn text(&self, member: &str) -> &str {
        self.data[member].as_str().unwrap_or_else(|| panic!("no {member}: {self:?}"))
    }

    #[track_caller]
    pub(crate) fn version(&self) -> u64 {
        self.data["version"].as_u64().unwrap_or_else(|| panic!("no version: {self:?}"))
    }

    /// Returns the name, and whichever of row, column and value the event has, with spaces between them.
    pub(crate) fn brief(&self) -> String {
        let members = ["row", "column", "value"].into_iter().filter_map(|member| self.data[member].as_str());
        members.fold(self.name.clone(), |text, member| format!("{text} {member}"))
    }
}

/// Returns [`Event::brief`] of each event, by the names of the rows. Those of one row keep their order.
pub(crate) fn by_row(events: &[Event]) -> Vec<String> {
    let mut events: Vec<_> = events.iter().collect();
    events.sort_by_key(|event| event.data["row"].as_str().map(str::to_owned));
    events.into_iter().map(Event::brief).collect()
}

/// An open stream. It is read only on demand, and its connection closes when it is dropped.
#[derive(Debug)]
pub(crate) struct Stream {
    /// The last `id` that was returned.
    pub(crate) position: String,
    body: BoxBody<Bytes, io::Error>,
    partial: Vec<u8>,
    ready: VecDeque<Event>,
    _connection: Option<AbortOnDropHandle<()>>,
}

impl Stream {
    /// Requests a stream once. Only a node that is down, busy or without its shards may refuse it.
    pub(crate) async fn try_open(node: Http, path: &str, headers: &[(&str, &str)]) -> Result<Self, String> {
        let socket = secure::connect(node.port).await.map_err(|error| error.to_string())?;
        let (mut sender, connection) =
            http1::handshake(TokioIo::new(socket)).await.map_err(|error| error.to_string())?;
        let connection = AbortOnDropHandle::new(tokio::spawn(async move {
            // The body shows how the connection has ended.
            let _ = connection.await;
        }));
        let mut request = Request::get(path)
            .header("host", format!("127.0.0.1:{}", node.port))
            .header("accept", "text/event-stream");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let response = timeout(HEAL, sender.send_request(request.body(Empty::<Bytes>::new()).unwrap())).await;
        let (head, body) = response.expect("no answer").map_err(|error| error.to_string())?.into_parts();
        if head.status.as_u16() != 200 {
            let problem = body.collect().await.map_err(|error| error.to_string())?.to_bytes();
            let problem = String::from_utf8_lossy(&problem).into_owned();
            assert!(matches!(head.status.as_u16(), 429 | 503), "{path}: {problem}");
            return Err(problem);
        }
        assert!(head.headers["content-type"].as_bytes().starts_with(b"text/event-stream"), "{head:?}");
        Ok(Self::new(BoxBody::new(body.map_err(io::Error::other)), Some(connection)))
    }

    /// Requests a stream over HTTP/2, from a node with a certificate of this authority.
    pub(crate) async fn over_http2(node: Http, ca: &Path, path: &str, headers: &[(&str, &str)]) -> Self {
        let host = host_of(node.port);
        let (mut sender, connection) = connect_http2(node, ca).await;
        let mut connection = Box::pin(connection.fuse());
        let mut request =
            Request::get(format!("https://{host}:{}{path}", node.port)).header("accept", "text/event-stream");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let (response, _) = sender.send_request(request.body(()).unwrap(), true).unwrap();
        let response = tokio::select! {
            response = timeout(HEAL, response) => response.expect("no answer").unwrap(),
            ended = &mut connection => panic!("the connection has ended: {ended:?}"),
        };
        let (head, mut body) = response.into_parts();
        assert_eq!(head.status.as_u16(), 200, "{head:?}");
        assert!(head.headers["content-type"].as_bytes().starts_with(b"text/event-stream"), "{head:?}");
        // No task drives the connection, so its socket is read only when the stream is.
        let frames = stream::poll_fn(move |cx| {
            let _ = connection.poll_unpin(cx);
            body.poll_data(cx).map_ok(Frame::data).map_err(io::Error::other)
        });
        Self::new(BoxBody::new(StreamBody::new(frames)), None)
    }

    fn new(body: BoxBody<Bytes, io::Error>, connection: Option<AbortOnDropHandle<()>>) -> Self {
        let (position, partial, ready) = (String::new(), Vec::new(), VecDeque::new());
        Self { position, body, partial, ready, _connection: connection }
    }

    /// Opens a stream, and returns it with the events before its `synced`. It begins anew if the stream ends
    /// before that.
    pub(crate) async fn open(node: Http, path: &str, headers: &[(&str, &str)]) -> (Self, Vec<Event>) {
        Box::pin(eventually("a stream is synced", HEAL, async || {
            let mut stream = Self::try_open(node, path, headers).await?;
            let events = stream.until_synced().await?;
            Ok((stream, events))
        }))
        .await
    }

    /// Opens a stream of the changes from now on.
    pub(crate) async fn from_now(node: Http, path: &str) -> Self {
        let (stream, events) = Self::open(node, path, &[]).await;
        assert!(events.is_empty(), "{path}: {events:?}");
        stream
    }

    /// Returns the events between a position and now.
    pub(crate) async fn since(node: Http, path: &str, position: &str) -> Vec<Event> {
        Self::open(node, path, &[("last-event-id", position)]).await.1
    }

    /// Returns the next event of any kind, or `None` if the stream has ended or its connection has broken.
    pub(crate) async fn next(&mut self) -> Option<Event> {
        while self.ready.is_empty() {
            let frame = timeout(HEAL, self.body.frame()).await.expect("a stream is silent")?.ok()?;
            for byte in frame.into_data().unwrap_or_default() {
                if byte == b'\n' && self.partial.last() == Some(&b'\n') {
                    self.partial.pop();
                    self.ready.push_back(Event::parse(std::str::from_utf8(&self.partial).unwrap()));
                    self.partial.clear();
                } else {
                    self.partial.push(byte);
                }
            }
        }
        let event = self.ready.pop_front()?;
        if let Some(id) = &event.id {
            self.position.clone_from(id);
        }
        Some(event)
    }

    /// Returns the next event other than `progress`.
    pub(crate) async fn news(&mut self) -> Event {
        let read = async {
            loop {
                let event = self.next().await.expect("a stream has ended");
                if event.name != "progress" {
                    return event;
                }
                assert!(event.id.is_some(), "a synced stream has no position");
            }
        };
        timeout(HEAL, read).await.expect("a stream has nothing but progress")
    }

    /// Returns the next `count` events, and asserts that each is about a cell.
    pub(crate) async fn changes(&mut self, count: usize) -> Vec<Event> {
        let mut events = Vec::new();
        while events.len() < count {
            let event = self.news().await;
            assert!(event.is_change(), "{event:?} after {:?}", by_row(&events));
            events.push(event);
        }
        events
    }

    /// Returns the events before the next `synced`, or the reason why the stream has ended without one.
    pub(crate) async fn until_synced(&mut self) -> Result<Vec<Event>, String> {
        let mut events = Vec::new();
        let mut deadline = Instant::now() + HEAL;
        loop {
            let event = self.next().await.ok_or("the stream has ended")?;
            match event.name.as_str() {
                "synced" => return Ok(events),
                "problem" => return Err(event.data.to_string()),
                // A replay that takes long has heartbeats too.
                "progress" => assert!(Instant::now() < deadline, "a stream has nothing but progress"),
                _ => {
                    events.push(event);
                    deadline = Instant::now() + HEAL;
                }
            }
        }
    }

    /// Asserts that the stream has nothing more than a problem with this status, and then ends.
    pub(crate) async fn ends_with(&mut self, status: u16) {
        let event = self.news().await;
        assert_eq!(event.name, "problem", "{event:?}");
        check_problem(&event.data, status);
        let after = self.next().await;
        assert!(after.is_none(), "{after:?}");
    }
}

/// Opens an HTTP/2 connection to a node with a certificate of this authority. Its windows are so large that
/// only TCP holds the node back. The future drives the connection, and ends with it.
async fn connect_http2(
    node: Http,
    ca: &Path,
) -> (h2::client::SendRequest<Bytes>, impl Future<Output = Result<(), h2::Error>> + Send + Sync + Unpin + use<>)
{
    let mut config = client_config(ClientFiles { ca: Some(ca), identity: None }).unwrap();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let host = host_of(node.port);
    let socket = TcpStream::connect((host, node.port)).await.unwrap();
    let socket = Box::pin(TlsConnector::from(Arc::new(config)).connect(host.into(), socket)).await.unwrap();
    let handshake = h2::client::Builder::new()
        .initial_window_size(1 << 30)
        .initial_connection_window_size(1 << 30)
        .handshake::<_, Bytes>(Box::new(socket));
    let (sender, connection) = Box::pin(handshake).await.unwrap();
    (sender, Box::pin(connection))
}
