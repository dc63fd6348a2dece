//! HTTP/2 frame by frame, over a pipe and with a paused clock.

use std::{future::poll_fn, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::StreamExt as _;
use h2::{
    Codec, Reason,
    frame::{BytesStr, Data, Frame, Headers, Ping, Pseudo, Reset, Settings, WindowUpdate},
};
use hyper::header::HeaderMap;
use tokio::{
    io::{AsyncWriteExt as _, DuplexStream, duplex},
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

use super::{ROUTES, Response, Server, app};
use crate::http::{
    limits::*,
    server::{
        http2, shared,
        signals::{ClientConnection, Security},
    },
};

const LARGE_WINDOW: u32 = 1 << 30;

/// Returns once no task has anything to do: only then does the paused clock advance.
async fn settle() {
    sleep(Duration::from_millis(1)).await;
}

struct Client {
    codec: Codec<DuplexStream, Bytes>,
    /// The newest stream.
    stream: u32,
    served: JoinHandle<()>,
}

impl Client {
    async fn connect(server: &Server) -> Self {
        Self::with(server, false, 64 << 10).await
    }

    async fn with(server: &Server, reserved: bool, pipe_bytes: usize) -> Self {
        let (near, far) = duplex(pipe_bytes);
        let gateway = Arc::clone(&server.gateway);
        let (grpc, json) = crate::http::etcd::service(Arc::clone(&gateway));
        let shared = shared::Server {
            app: app(ROUTES, crate::http::consul::ROUTES, json, Arc::clone(&gateway)),
            grpc,
            gateway,
            tls: None,
            tenants: Arc::default(),
        };
        let connection = ClientConnection {
            addr: server.addr,
            reserved,
            keep_alive: "timeout=75".parse().unwrap(),
            security: Security::Tls,
            subject: None,
            certificate_ends_at: None,
            signals: Arc::default(),
        };
        let served = tokio::spawn(http2::serve(shared, Box::new(far), connection));
        let mut client = Self { codec: Codec::new(near), stream: 1, served };
        assert!(matches!(client.next().await, Some(Frame::Settings(_))));
        client.codec.get_mut().write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
        client.set_window(LARGE_WINDOW).await;
        client.send(Settings::ack()).await;
        client.send(WindowUpdate::new(0.into(), LARGE_WINDOW)).await;
        client
    }

    async fn send(&mut self, frame: impl Into<Frame>) {
        self.codec.buffer(frame.into()).unwrap();
        poll_fn(|cx| self.codec.flush(cx)).await.unwrap();
    }

    async fn next(&mut self) -> Option<Frame> {
        self.codec.next().await?.ok()
    }

    /// Sends a frame of the newest stream, as it is.
    async fn raw(&mut self, kind: u8, flags: u8, payload: &[u8]) {
        let length = (payload.len() as u32).to_be_bytes();
        let frame = [&length[1..], &[kind, flags], &self.stream.to_be_bytes(), payload].concat();
        for piece in frame.chunks(1 + payload.len() / 100) {
            self.codec.get_mut().write_all(piece).await.unwrap();
            tokio::task::yield_now().await;
        }
    }

    async fn set_window(&mut self, bytes: u32) {
        let mut settings = Settings::default();
        settings.set_initial_window_size(Some(bytes));
        self.send(settings).await;
    }

    /// Begins a request. Only a PUT, a PATCH and a POST have a body.
    async fn begin(&mut self, method: &str, path: &str, headers: &[(&str, &str)]) {
        self.stream += 2;
        let mut pseudo =
            Pseudo::request(method.parse().unwrap(), "https://localhost/".parse().unwrap(), None);
        pseudo.path = Some(BytesStr::try_from(Bytes::from(path.to_owned())).unwrap());
        let fields = headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
        let mut head = Headers::new(self.stream.into(), pseudo, fields.collect());
        if !matches!(method, "PUT" | "PATCH" | "POST") {
            head.set_end_stream();
        }
        self.send(head).await;
    }

    async fn data(&mut self, bytes: &[u8], is_last: bool) {
        let mut data = Data::new(self.stream.into(), Bytes::copy_from_slice(bytes));
        data.set_end_stream(is_last);
        self.send(data).await;
    }

    async fn reset(&mut self, reason: Reason) {
        self.send(Reset::new(self.stream.into(), reason)).await;
    }

    /// Returns the response on the newest stream, or the reason of its reset, or that of a `GOAWAY`.
    async fn response(&mut self) -> Result<Response, Reason> {
        let mut response = Response { status: 0, headers: Vec::new(), body: Vec::new() };
        loop {
            let has_ended = match self.next().await.expect("the connection is open") {
                Frame::Headers(head) if head.stream_id() == self.stream => {
                    let (has_ended, (pseudo, fields)) = (head.is_end_stream(), head.into_parts());
                    response.status = pseudo.status.unwrap().as_u16();
                    let fields =
                        fields.iter().map(|(name, value)| (name.to_string(), value.to_str().unwrap().into()));
                    response.headers = fields.collect();
                    has_ended || response.status == 100
                }
                Frame::Data(data) if data.stream_id() == self.stream => {
                    response.body.extend_from_slice(data.payload());
                    data.is_end_stream()
                }
                Frame::Reset(reset) if reset.stream_id() == self.stream => return Err(reset.reason()),
                Frame::GoAway(go_away) => return Err(go_away.reason()),
                _ => false,
            };
            if has_ended {
                return Ok(response);
            }
        }
    }

    async fn ask(&mut self, method: &str, path: &str, headers: &[(&str, &str)]) -> Response {
        self.begin(method, path, headers).await;
        self.response().await.unwrap()
    }

    async fn put(&mut self, path: &str, value: &[u8]) -> Response {
        self.begin("PUT", path, &[]).await;
        for piece in value.chunks(16 << 10) {
            self.data(piece, false).await;
            settle().await;
        }
        self.data(b"", true).await;
        self.response().await.unwrap()
    }

    async fn ends_within(&mut self, time: Duration) {
        timeout(time + 2 * LINGER_TIMEOUT, &mut self.served).await.expect("it is closed").unwrap();
    }
}

async fn start() -> (Server, Client) {
    let server = Server::start().await;
    server.model.set(|settings| settings.max_value_bytes = DEFAULT_MAX_VALUE_BYTES);
    let client = Client::connect(&server).await;
    (server, client)
}

fn running(server: &Server) -> usize {
    server.gateway.http2_requests.taken()
}

#[tokio::test(start_paused = true)]
async fn responses_are_those_of_http_1() {
    let (_server, mut client) = start().await;
    let value: Vec<_> = (0..2_000_000).map(|at| (at % 251) as u8).collect();
    let put = client.put("/kv/a", &value).await.ok();
    assert!(client.ask("GET", "/kv/a", &[]).await.ok().body == value);
    let head = client.ask("HEAD", "/kv/a", &[]).await.ok();
    assert_eq!((head.header("content-length"), head.body.len()), (Some("2000000"), 0));
    assert!(head.header("date").is_some());
    assert!(client.ask("HEAD", "/kv/a", &[("prefer", "timing")]).await.header("server-timing").is_some());
    let same = client.ask("GET", "/kv/a", &[("if-none-match", put.header("etag").unwrap())]).await;
    assert_eq!((same.status, same.header("content-length")), (304, None));

    let headers = [("expect", "100-continue"), ("content-type", " a/b ")];
    assert_eq!(client.ask("PUT", "/kv/b", &headers).await.status, 100);
    client.data(b"b", true).await;
    client.response().await.unwrap().ok();
    assert_eq!(client.ask("GET", "/kv/b", &[]).await.header("content-type"), Some("a/b"));
    let rows = client.ask("GET", "/data/kv", &[("accept", "application/x-ndjson")]).await.ok();
    assert_eq!(rows.text().lines().count(), 3, "two rows, and the end mark");
}

#[tokio::test(start_paused = true)]
async fn limits_are_those_of_http_1() {
    let (server, mut client) = start().await;
    server.model.set(|settings| settings.max_value_bytes = 10);
    client.put("/kv/a", &vec![0; 2 << 20]).await.problem(413);
    client.ask("PUT", "/kv/a", &[("content-length", "11"), ("expect", "100-continue")]).await.problem(413);
    client.ask("PUT", "/kv/a", &[]).await.problem(408);
    client.ask("GET", &format!("/{}", "a".repeat(MAX_URL_BYTES)), &[]).await.problem(414);
    client.ask("GET", "/healthz", &[("a", &"a".repeat(MAX_HEADER_BYTES))]).await.problem(431);
    client.ask("GET", "/healthz", &[("a", "a"); MAX_HEADERS]).await.problem(431);
    client.ask("GET", "/healthz", &[("host", "127.0.0.1")]).await.problem(400);
    client.ask("GET", "/kv/a", &[("origin", "https://example.com")]).await.problem(403);
    for path in ["*", "?a", "#", "/kv/a{b"] {
        assert_eq!(client.ask("DELETE", path, &[]).await.status / 100, 4, "{path}");
    }
    // Neither a path nor a host.
    client.stream += 2;
    client.raw(1, 5, b"\x82\x87").await;
    client.response().await.unwrap().problem(400);
    assert_eq!(server.model.proposals(), 0);

    // Pings do not keep an idle connection.
    sleep(Duration::from_millis(DEFAULT_IDLE_TIMEOUT_MS)).await;
    client.send(Ping::new([0; 8])).await;
    client.ends_within(IDLE_GRACE + LINGER_TIMEOUT).await;
    assert_eq!(client.response().await.unwrap_err(), Reason::NO_ERROR);
}

#[tokio::test(start_paused = true)]
async fn a_path_with_a_fragment_is_refused_however_it_is_encoded() {
    let (server, mut client) = start().await;
    client.put("/data/t/r/c", b"#").await.ok();
    let check = |response: Response| assert!(response.problem(400)["detail"].to_string().contains("%23"));
    // In Huffman code, after an error of another stream.
    client.stream += 2;
    client.raw(1, 5, b"\x82\x82").await;
    assert_eq!(client.response().await.unwrap_err(), Reason::PROTOCOL_ERROR);
    check(client.ask("DELETE", "/data/t/r#2/c", &[]).await);

    // Padded, with a priority, and continued in the middle of the path, which enters the dynamic table.
    let (mut raw, delete) = (Client::connect(&server).await, &b"\x02\x06DELETE\x87\x01\x09localhost"[..]);
    raw.raw(1, 0x29, &[b"\x02\0\0\0\0\x10", delete, b"\x44\x0d/data/t/r\0\0"].concat()).await;
    raw.raw(9, 4, b"#2/c").await;
    check(raw.response().await.unwrap());
    // By its index in that table; and with only the name from there.
    for path in [&b"\xbe"[..], b"\x7e\x0a/data/t/r#"] {
        raw.stream += 2;
        raw.raw(1, 5, &[delete, path].concat()).await;
        check(raw.response().await.unwrap());
    }
    assert_eq!(client.ask("GET", "/data/t/r/c", &[("a", "#")]).await.ok().text(), "#");
}

#[tokio::test(start_paused = true)]
async fn an_aborted_upload_is_not_stored() {
    let (server, mut client) = start().await;
    for headers in [&[][..], &[("content-length", "8")]] {
        for (reason, waits) in [(Reason::NO_ERROR, true), (Reason::NO_ERROR, false), (Reason::CANCEL, true)] {
            client.begin("PUT", "/kv/a", headers).await;
            client.data(b"half", false).await;
            if waits {
                settle().await;
            }
            client.reset(reason).await;
        }
    }
    client.begin("PUT", "/kv/a", &[("content-length", "8")]).await;
    client.data(b"half", true).await;
    client.begin("PUT", "/kv/a", &[("content-length", "8")]).await;
    client.data(b"half", false).await;
    client.send(Headers::trailers(client.stream.into(), HeaderMap::new())).await;
    client.begin("PUT", "/kv/a", &[]).await;
    client.data(b"half", false).await;
    settle().await;
    assert_eq!(running(&server), 1);
    drop(client.codec);
    client.served.await.unwrap();
    assert_eq!(server.model.proposals(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_does_not_read_loses_its_response() {
    let (server, mut client) = start().await;
    let held =
        || crate::runtime::memory::budgets::RESPONSE_BUDGET.bytes() - server.gateway.response_memory.free();
    // Its window opens byte by byte, while the connection is busy with other requests.
    for bytes in [100 << 10, 1 << 20] {
        client.put("/kv/a", &vec![0; bytes]).await.ok();
        client.set_window(100).await;
        client.begin("GET", "/kv/a", &[]).await;
        let (slow, deadline) = (client.stream, Instant::now() + WRITE_STALL_TIMEOUT);
        while Instant::now() < deadline {
            client.send(WindowUpdate::new(slow.into(), 1)).await;
            client.ask("GET", "/healthz", &[]).await.ok();
            assert_eq!(held(), bytes);
            sleep(Duration::from_secs(7)).await;
        }
        assert_eq!((held(), running(&server)), (0, 0));
    }
    // Its window is open, but it does not read from its socket.
    client.set_window(LARGE_WINDOW).await;
    client.begin("GET", "/kv/a", &[]).await;
    settle().await;
    assert_eq!(held(), 1 << 20);
    client.ends_within(WRITE_STALL_TIMEOUT).await;
    assert_eq!(held(), 0);
}

#[tokio::test(start_paused = true)]
async fn rapid_resets_start_a_bounded_amount_of_work() {
    let (server, mut client) = start().await;
    server.model.fall_silent();
    for _ in 0..2 * MAX_HTTP2_RUNNING {
        client.begin("DELETE", "/kv/a", &[]).await;
        settle().await;
        client.reset(Reason::CANCEL).await;
    }
    assert_eq!(running(&server), MAX_HTTP2_RUNNING);
    client.begin("GET", "/healthz", &[]).await;
    assert_eq!(client.response().await.unwrap_err(), Reason::REFUSED_STREAM);

    // At its address's limit, a connection still has one request at a time.
    let _held = server.gateway.http2_requests.take_all(server.addr.ip());
    let mut other = Client::connect(&server).await;
    other.ask("GET", "/healthz", &[]).await.ok();
    settle().await;
    other.begin("DELETE", "/kv/a", &[]).await;
    other.begin("GET", "/healthz", &[]).await;
    assert_eq!(other.response().await.unwrap_err(), Reason::REFUSED_STREAM);
}

#[tokio::test(start_paused = true)]
async fn floods_of_heads_end_the_connection() {
    let (server, mut endless) = start().await;
    endless.raw(1, 1, b"\x82").await;
    for _ in 0..100 {
        endless.raw(9, 0, b"").await;
    }
    assert_eq!(endless.response().await.unwrap_err(), Reason::ENHANCE_YOUR_CALM);

    // A header of 126 bytes, and then 16,000 times its index.
    let mut bomb = Client::connect(&server).await;
    bomb.raw(1, 5, &[&b"\x82\x87\x84\x40\x01a\x7e"[..], &[b'a'; 126], &[0xbe; 16_000]].concat()).await;
    assert_eq!(bomb.response().await.unwrap_err(), Reason::ENHANCE_YOUR_CALM);

    let mut deaf = Client::with(&server, false, 256).await;
    for _ in 0..MAX_HTTP2_UNANSWERED + 100 {
        deaf.begin("GET", "/healthz", &[]).await;
        settle().await;
        deaf.reset(Reason::CANCEL).await;
    }
    deaf.ends_within(Duration::ZERO).await;
}

#[tokio::test(start_paused = true)]
async fn a_stopping_server_answers_what_was_sent() {
    let (server, mut busy) = start().await;
    let mut idle = Client::connect(&server).await;
    busy.begin("PUT", "/kv/a", &[]).await;
    settle().await;
    server.gateway.shutting_down.send_replace(true);
    assert_eq!(busy.response().await.unwrap_err(), Reason::NO_ERROR);

    let mut new = Client::connect(&server).await;
    new.begin("GET", "/healthz", &[]).await;
    assert_eq!(new.response().await.unwrap_err(), Reason::NO_ERROR);
    new.response().await.unwrap().ok();
    // This one crosses the GOAWAY.
    new.put("/kv/b", b"b").await.ok();

    idle.ends_within(SHUTDOWN_IDLE_TIMEOUT).await;
    busy.data(b"a", true).await;
    busy.response().await.unwrap().ok();
    busy.ends_within(SHUTDOWN_IDLE_TIMEOUT).await;
}

#[tokio::test(start_paused = true)]
async fn a_connection_beyond_the_limit_gets_no_data_and_ends() {
    let server = Server::start().await;
    let mut client = Client::with(&server, true, 64 << 10).await;
    client.begin("GET", "/kv/a", &[]).await;
    assert_eq!(client.response().await.unwrap_err(), Reason::NO_ERROR);
    client.response().await.unwrap().problem(429);
    for is_served in [true, false] {
        sleep(SHUTDOWN_IDLE_TIMEOUT * 2 / 3).await;
        client.begin("GET", "/healthz", &[]).await;
        assert_eq!(client.response().await.is_ok(), is_served);
    }
    client.ends_within(Duration::ZERO).await;
}

/// Node's client ends the stream of a PATCH by an empty frame of data.
#[tokio::test(start_paused = true)]
async fn a_touch_may_end_with_an_empty_frame() {
    let server = Server::start().await;
    let mut client = Client::connect(&server).await;
    client.put("/kv/k", b"v").await.ok();
    for (body, status) in [(&b""[..], 200), (b"x", 400)] {
        client.begin("PATCH", "/kv/k?ttl=1m", &[]).await;
        settle().await;
        client.data(body, true).await;
        assert_eq!(client.response().await.unwrap().status, status);
    }
}

#[tokio::test(start_paused = true)]
async fn a_poll_ends_its_connection_only_on_a_crowded_node() {
    let server = Server::start().await;
    let mut client = Client::connect(&server).await;
    for (is_crowded, path) in [(false, "/watch/kv"), (true, "/kv"), (true, "/watch/kv")] {
        server.gateway.wait_limits.set_crowded(is_crowded);
        client.begin("GET", path, &[]).await;
        assert_eq!(client.response().await.unwrap().status, 200);
        settle().await;
    }
    client.ends_within(SHUTDOWN_IDLE_TIMEOUT).await;
}

#[tokio::test(start_paused = true)]
async fn a_grpc_connection_reaches_no_route_and_lasts_while_it_answers_pings() {
    let (server, mut client) = start().await;
    let grpc = ("content-type", "application/grpc");
    let unserved = client.ask("POST", "/etcdserverpb.Auth/AuthEnable", &[grpc]).await;
    let of_page = client.ask("POST", "/etcdserverpb.KV/Put", &[grpc, ("origin", "https://localhost")]).await;
    assert_eq!((unserved.header("grpc-status"), of_page.header("grpc-status")), (Some("12"), Some("7")));
    client.ask("GET", "/etcdserverpb.KV/Range", &[]).await.problem(501);
    client.ask("DELETE", "/data/t/r#2/c", &[]).await.problem(421);
    assert_eq!(server.model.proposals(), 0);

    let until = Instant::now() + 4 * Duration::from_millis(DEFAULT_IDLE_TIMEOUT_MS);
    while Instant::now() < until {
        if let Frame::Ping(ping) = client.next().await.expect("the connection is open") {
            client.send(Ping::pong(ping.into_payload())).await;
        }
    }
    client.ends_within(2 * GRPC_PING_INTERVAL).await;
}

#[tokio::test(start_paused = true)]
async fn only_a_grpc_call_may_name_a_list_of_hosts() {
    let server = Server::start().await;
    for (kind, authority) in
        [("application/grpc", "a:1,b:2"), ("application/grpc", "#initially=[a:1]"), ("text/plain", "a:1,b:2")]
    {
        let mut client = Client::connect(&server).await;
        // The second head refers to the fields of the first.
        for _ in 0..2 {
            client.stream += 2;
            let mut pseudo =
                Pseudo::request(hyper::Method::POST, "https://localhost/batch".parse().unwrap(), None);
            pseudo.authority = Some(BytesStr::try_from(Bytes::from(authority)).unwrap());
            let fields = [(hyper::header::CONTENT_TYPE, kind.parse().unwrap())].into_iter().collect();
            let mut head = Headers::new(client.stream.into(), pseudo, fields);
            head.set_end_stream();
            client.send(head).await;
            let is_answered = client.response().await.map(|it| it.header("grpc-status") == Some("12"));
            assert_eq!(
                is_answered,
                if kind == "text/plain" { Err(Reason::PROTOCOL_ERROR) } else { Ok(true) }
            );
        }
    }
}
