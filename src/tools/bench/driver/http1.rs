//! A connection to a Quoring node: HTTP/1.1 with keep-alive, one request at a time, directly over a socket.
//! It is cheap, so that the measurement shows the server: a request is built in one buffer and written at
//! once, and unneeded bodies are skipped.
//!
//! It accepts only what Quoring and Consul send: responses of a known length, or chunks without trailers.
//!
//! A server that closes a connection makes the client switch to another one, which does not count as a
//! failure. The server may close it with a response that says `Connection: close`, or between two requests,
//! which is checked before each request. A server that cannot be reached is no failure either, as long as
//! another one can. A request that may have been sent is never sent again.

use std::{fmt::Write as _, io, ops::Range, sync::Arc};

use quoring_api::{command::KV_TABLE, error::Outcome};
use quoring_client::Server;
use quoring_core::auth::Secret;
use rustls::ClientConfig;
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::{
    connection::{Connection, Servers, closed},
    stream::Stream,
};
use crate::tools::bench::{
    data::{Layout, MAX_RESPONSE_BYTES},
    stats::{Cause, Failure, Success, Traffic},
};

/// Maximum size of a response's head, and the size of the read buffer, in bytes.
const MAX_HEAD_BYTES: usize = 64 << 10;

/// Maximum number of header lines in a response.
const MAX_HEADERS: usize = 64;

/// Sends requests to one node and switches to the next when that fails; see the module.
pub(super) struct Http {
    connection: Connection<Stream>,
    tls: Option<Arc<ClientConfig>>,
    token: Option<Secret>,
    pub(super) prefers_timing: bool,
    /// Whether the idempotency keys count as those of a program, which need not be random.
    pub(super) has_own_keys: bool,
    pub(super) layout: Layout,
    request: Vec<u8>,
    /// The body of a batch, built before its length is known.
    payload: Vec<u8>,
    response: Vec<u8>,
    pub(super) traffic: Traffic,
}

/// The head of a response.
#[derive(Debug, PartialEq, Eq)]
struct Head {
    bytes: usize,
    status: u16,
    /// `None` if the body comes in chunks.
    body_bytes: Option<usize>,
    keep_alive: bool,
}

impl Head {
    /// Parses a head; `None` if it is incomplete.
    fn parse(bytes: &[u8]) -> io::Result<Option<Head>> {
        let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
        let mut response = httparse::Response::new(&mut headers);
        let head = match response.parse(bytes).map_err(|error| unexpected(error.to_string()))? {
            httparse::Status::Complete(head) => head,
            httparse::Status::Partial => return Ok(None),
        };
        let status = response.code.unwrap_or_default();
        let mut body_bytes = if status == 204 || status == 304 { Some(0) } else { None };
        let mut keep_alive = response.version == Some(1);
        let mut chunked = false;
        for header in response.headers {
            let value = std::str::from_utf8(header.value).unwrap_or_default();
            if header.name.eq_ignore_ascii_case("content-length") {
                body_bytes = body_bytes.or(value.parse().ok());
            } else if header.name.eq_ignore_ascii_case("transfer-encoding") {
                chunked = value.eq_ignore_ascii_case("chunked");
            } else if header.name.eq_ignore_ascii_case("connection") {
                keep_alive &= !value.eq_ignore_ascii_case("close");
            }
        }
        if body_bytes.is_none() && !chunked {
            return Err(unexpected("the response has no length".to_owned()));
        }
        if let Some(body_bytes) = body_bytes.filter(|bytes| *bytes > MAX_RESPONSE_BYTES) {
            return Err(unexpected(format!(
                "the response has {body_bytes} bytes, more than {MAX_RESPONSE_BYTES}"
            )));
        }
        Ok(Some(Head { bytes: head, status, body_bytes, keep_alive }))
    }
}

fn unexpected(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// The body of Quoring's error responses.
#[derive(Deserialize)]
struct Problem {
    status: u16,
    #[serde(default)]
    detail: String,
    outcome: Option<Outcome>,
}

/// The effect of a request on cells, which determines the outcome if no response arrives.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    Reads,
    Writes,
}

impl Effect {
    /// Returns the outcome of a request without a response.
    fn outcome_without_response(self) -> Outcome {
        match self {
            Effect::Reads => Outcome::None,
            Effect::Writes => Outcome::Unknown,
        }
    }
}

impl Http {
    /// Creates a client that tries `servers[at]` first. `tls` is for those that use it.
    pub(super) fn new(
        servers: Vec<Server>,
        at: usize,
        tls: Option<Arc<ClientConfig>>,
        token: Option<Secret>,
    ) -> Self {
        Self {
            connection: Connection::new(Servers::new(servers, at)),
            tls,
            token,
            prefers_timing: false,
            has_own_keys: false,
            layout: Layout::Flat,
            request: Vec::with_capacity(1024),
            payload: Vec::new(),
            response: vec![0; MAX_HEAD_BYTES],
            traffic: Traffic::default(),
        }
    }

    /// Connects if there is no connection.
    pub(super) async fn connect(&mut self) -> Result<(), Failure> {
        let stream = self.take().await?;
        self.connection.put_back(stream);
        Ok(())
    }

    async fn take(&mut self) -> Result<Stream, Failure> {
        let open = async |server: &Server| Stream::open(server, self.tls.as_ref()).await;
        self.connection.take(Stream::is_usable, open).await
    }

    /// Reads a value.
    pub(super) async fn get(&mut self, key: u64) -> Result<Success, Failure> {
        self.get_at(b"GET /kv/", key, b"").await
    }

    /// Reads a value by a request line that has the key between `start` and `query`.
    pub(super) async fn get_at(&mut self, start: &[u8], key: u64, query: &[u8]) -> Result<Success, Failure> {
        self.begin(start);
        self.layout.push_key(&mut self.request, key);
        self.request.extend_from_slice(query);
        self.end_bodyless();
        match self.exchange(Effect::Reads, false).await? {
            (200, _) => Ok(Success::default()),
            (404, _) => Ok(Success { absent: true, cells: 0 }),
            (status, body) => Err(self.failed(status, body, Effect::Reads)),
        }
    }

    /// Writes a value.
    pub(super) async fn put(&mut self, key: u64, value: &[u8]) -> Result<Success, Failure> {
        self.put_at(b"PUT /kv/", key, value).await
    }

    /// Writes a value by a request line that has the key after `start`.
    pub(super) async fn put_at(&mut self, start: &[u8], key: u64, value: &[u8]) -> Result<Success, Failure> {
        self.begin(start);
        self.layout.push_key(&mut self.request, key);
        self.end_with(value.len());
        self.request.extend_from_slice(value);
        match self.exchange(Effect::Writes, false).await? {
            (200, _) => Ok(Success::default()),
            (status, body) => Err(self.failed(status, body, Effect::Writes)),
        }
    }

    /// Reads consecutive rows, starting with a key, with their values.
    pub(super) async fn scan(&mut self, from: u64, rows: u32) -> Result<Success, Failure> {
        self.begin(b"GET /data/");
        self.request.extend_from_slice(KV_TABLE.as_bytes());
        self.request.extend_from_slice(b"?from=");
        self.layout.push_key(&mut self.request, from);
        self.request.extend_from_slice(b"&limit=");
        self.request.extend_from_slice(rows.to_string().as_bytes());
        self.end_bodyless();
        #[derive(Deserialize)]
        struct Page {
            rows: Vec<IgnoredAny>,
        }
        match self.exchange(Effect::Reads, true).await? {
            (200, body) => {
                let page: Page = serde_json::from_slice(&self.response[body])
                    .map_err(|error| broken(&error, Effect::Reads))?;
                Ok(Success { absent: false, cells: page.rows.len() as u64 })
            }
            // The table does not exist until it has a row.
            (404, _) => Ok(Success { absent: true, cells: 0 }),
            (status, body) => Err(self.failed(status, body, Effect::Reads)),
        }
    }

    /// Writes several values; fails if one of the writes fails. Values are text that JSON need not escape.
    pub(super) async fn batch<'v>(
        &mut self,
        cells: impl Iterator<Item = (u64, &'v str)>,
    ) -> Result<Success, Failure> {
        self.payload.clear();
        self.payload.push(b'[');
        let mut count = 0;
        for (key, value) in cells {
            let comma = if count == 0 { "" } else { "," };
            for part in [comma, r#"{"op":"put","key":""#] {
                self.payload.extend_from_slice(part.as_bytes());
            }
            self.layout.push_key(&mut self.payload, key);
            for part in [r#"","value":""#, value, r#""}"#] {
                self.payload.extend_from_slice(part.as_bytes());
            }
            count += 1;
        }
        self.payload.push(b']');
        self.begin(b"POST /batch");
        self.end_with(self.payload.len());
        self.request.extend_from_slice(&self.payload);
        match self.exchange(Effect::Writes, true).await? {
            (200, body) => {
                let results: Vec<Problem> = serde_json::from_slice(&self.response[body])
                    .map_err(|error| broken(&error, Effect::Writes))?;
                let mut failed = results.iter().filter(|result| result.status != 200);
                let Some(first) = failed.next() else { return Ok(Success { absent: false, cells: count }) };
                let unknown = failed.any(|result| result.outcome == Some(Outcome::Unknown))
                    || first.outcome == Some(Outcome::Unknown);
                let outcome = if unknown { Outcome::Unknown } else { Outcome::None };
                let detail = format!("an operation of a batch: {}", first.detail);
                Err(Failure { cause: Cause::Status(first.status), outcome, detail })
            }
            (status, body) => Err(self.failed(status, body, Effect::Writes)),
        }
    }

    /// Lists the keys that share a prefix with `key`.
    pub(super) async fn list(&mut self, key: u64, order: &str) -> Result<Success, Failure> {
        self.begin(b"GET /kv?prefix=");
        self.layout.push_prefix(&mut self.request, key);
        self.request.extend_from_slice(b"&order=");
        self.request.extend_from_slice(order.as_bytes());
        self.end_bodyless();
        #[derive(Deserialize)]
        struct Page {
            keys: Vec<IgnoredAny>,
        }
        let body = self.body_of_success(Effect::Reads).await?;
        let page: Page = serde_json::from_slice(body).map_err(|error| broken(&error, Effect::Reads))?;
        Ok(Success { absent: false, cells: page.keys.len() as u64 })
    }

    /// Builds the request of a transaction with the headers of Quoring's clients, which give a random
    /// idempotency key to one that writes.
    pub(super) fn set_txn(&mut self, body: &str, effect: Effect) {
        let mut head = format!(
            "POST /txn HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\nprefer: handling=strict",
            body.len()
        );
        if effect == Effect::Writes {
            let random = if self.has_own_keys { "" } else { ", random-key" };
            // Writing to a String does not fail.
            let _ = write!(head, "{random}\r\nidempotency-key: {}", rand::random::<u128>());
        }
        head.push_str("\r\n");
        self.begin(head.as_bytes());
        self.end_head();
        self.request.extend_from_slice(body.as_bytes());
    }

    /// Builds a request from its method and target, and its body.
    pub(super) fn set_request(&mut self, start: &[u8], body: &[u8]) {
        self.begin(start);
        self.end_with(body.len());
        self.request.extend_from_slice(body);
    }

    /// Sends the request, and returns the body of its response if the status is 200.
    pub(super) async fn body_of_success(&mut self, effect: Effect) -> Result<&[u8], Failure> {
        match self.exchange(effect, true).await? {
            (200, body) => Ok(&self.response[body]),
            (status, body) => Err(self.failed(status, body, effect)),
        }
    }

    fn begin(&mut self, start: &[u8]) {
        self.request.clear();
        self.request.extend_from_slice(start);
    }

    fn end_bodyless(&mut self) {
        self.request.extend_from_slice(b" HTTP/1.1\r\nhost: localhost\r\n");
        self.end_head();
    }

    fn end_with(&mut self, body_bytes: usize) {
        let mut length = String::with_capacity(80);
        // Writing to a String does not fail.
        let _ = write!(length, " HTTP/1.1\r\nhost: localhost\r\ncontent-length: {body_bytes}\r\n");
        self.request.extend_from_slice(length.as_bytes());
        self.end_head();
    }

    fn end_head(&mut self) {
        if self.prefers_timing {
            self.request.extend_from_slice(b"prefer: timing\r\n");
        }
        if let Some(token) = &self.token {
            for part in ["authorization: Bearer ", token.expose(), "\r\n"] {
                self.request.extend_from_slice(part.as_bytes());
            }
        }
        self.request.extend_from_slice(b"\r\n");
    }

    /// Sends the request and reads the response. Returns the status and the range of the body in
    /// `self.response`; the body of a success is kept only if `keep` is set.
    async fn exchange(&mut self, effect: Effect, keep: bool) -> Result<(u16, Range<usize>), Failure> {
        let mut stream = self.take().await?;
        match self.exchange_over(&mut stream, keep).await {
            Ok((head, body)) => {
                if head.keep_alive {
                    self.connection.put_back(stream);
                }
                Ok((head.status, body))
            }
            Err(error) => Err(broken(&error, effect)),
        }
    }

    async fn exchange_over(
        &mut self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
        keep: bool,
    ) -> io::Result<(Head, Range<usize>)> {
        stream.write_all(&self.request).await?;
        // TLS keeps what a full socket has not taken.
        stream.flush().await?;
        self.traffic.sent_bytes += self.request.len() as u64;
        let mut filled = 0;
        let head = loop {
            if filled == self.response.len() {
                return Err(unexpected(format!("the response head is longer than {filled} bytes")));
            }
            filled += read_some(stream, &mut self.response[filled..]).await?;
            if let Some(head) = Head::parse(&self.response[..filled])? {
                break head;
            }
        };
        let Some(body_bytes) = head.body_bytes else {
            let body = self.read_chunks(stream, head.bytes, filled).await?;
            return Ok((head, body));
        };
        let end = head.bytes + body_bytes;
        let missing = end
            .checked_sub(filled)
            .ok_or_else(|| unexpected("there is data after the end of the response".to_owned()))?;
        self.traffic.received_bytes += end as u64;
        let body = if keep || head.status >= 400 {
            if self.response.len() < end {
                self.response.resize(end, 0);
            }
            stream.read_exact(&mut self.response[filled..end]).await?;
            head.bytes..end
        } else {
            let mut left = missing;
            while left > 0 {
                let most = left.min(self.response.len());
                left -= read_some(stream, &mut self.response[..most]).await?;
            }
            0..0
        };
        Ok((head, body))
    }

    /// Reads a body that comes in chunks and begins at `start`, of which the buffer holds all up to `filled`.
    /// Returns the range of the joined chunks.
    async fn read_chunks(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
        start: usize,
        mut filled: usize,
    ) -> io::Result<Range<usize>> {
        let (mut end, mut next) = (start, start);
        loop {
            let size = httparse::parse_chunk_size(&self.response[next..filled]);
            match size.map_err(|error| unexpected(error.to_string()))? {
                // A line break follows each chunk.
                httparse::Status::Complete((line, size))
                    if size.saturating_add(2) <= (filled - next - line) as u64 =>
                {
                    let chunk = next + line..next + line + size as usize;
                    next = chunk.end + 2;
                    if chunk.is_empty() {
                        self.traffic.received_bytes += next as u64;
                        return Ok(start..end);
                    }
                    self.response.copy_within(chunk.clone(), end);
                    end += chunk.len();
                }
                _ if filled >= MAX_RESPONSE_BYTES => {
                    return Err(unexpected(format!("the response has more than {MAX_RESPONSE_BYTES} bytes")));
                }
                _ => {
                    if filled == self.response.len() {
                        self.response.resize(filled * 2, 0);
                    }
                    filled += read_some(stream, &mut self.response[filled..]).await?;
                }
            }
        }
    }

    fn failed(&self, status: u16, body: Range<usize>, effect: Effect) -> Failure {
        let body = &self.response[body];
        let (detail, outcome) = match serde_json::from_slice::<Problem>(body) {
            Ok(Problem { detail, outcome, .. }) => (detail, outcome),
            Err(_) => (String::from_utf8_lossy(body).into_owned(), None),
        };
        Failure {
            cause: Cause::Status(status),
            outcome: outcome.unwrap_or(effect.outcome_without_response()),
            detail,
        }
    }
}

pub(super) fn broken(error: &dyn std::error::Error, effect: Effect) -> Failure {
    Failure { cause: Cause::Broken, outcome: effect.outcome_without_response(), detail: error.to_string() }
}

async fn read_some(stream: &mut (impl AsyncRead + Unpin), buffer: &mut [u8]) -> io::Result<usize> {
    match stream.read(buffer).await? {
        0 => Err(closed()),
        read => Ok(read),
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::tools::bench::{
        data::key_name,
        driver::function::{Function, until_committed},
    };

    #[test]
    fn heads_are_read_as_they_come() {
        let text = b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\nETag: \"1\"\r\n\r\nhello";
        let head = Head { bytes: text.len() - 5, status: 200, body_bytes: Some(5), keep_alive: true };
        assert_eq!(Head::parse(text).unwrap(), Some(head));
        for end in 0..text.len() - 5 {
            assert_eq!(Head::parse(&text[..end]).unwrap(), None, "{end}");
        }
        let closing = b"HTTP/1.1 503 X\r\ncontent-length: 0\r\nConnection: Close\r\n\r\n";
        assert!(!Head::parse(closing).unwrap().unwrap().keep_alive);
        for bad in [
            "SSH-2.0\r\n\r\n",
            "HTTP/1.1 200 OK\r\n\r\n",
            "HTTP/1.1 200 OK\r\ntransfer-encoding: gzip\r\n\r\n",
            "HTTP/1.1 200 OK\r\ncontent-length: 99999999999\r\n\r\n",
        ] {
            assert!(Head::parse(bad.as_bytes()).is_err(), "{bad}");
        }
    }

    /// Starts a server that sends the given responses in pieces of a few bytes and returns what it
    /// received. It ends with the connection.
    async fn serve(responses: Vec<String>) -> (Http, tokio::task::JoinHandle<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let served = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut asked = Vec::new();
            for response in responses {
                let mut buffer = [0; 4096];
                let read = stream.read(&mut buffer).await.unwrap();
                asked.extend_from_slice(&buffer[..read]);
                for piece in response.as_bytes().chunks(7) {
                    stream.write_all(piece).await.unwrap();
                    stream.flush().await.unwrap();
                    tokio::task::yield_now().await;
                }
            }
            String::from_utf8(asked).unwrap()
        });
        (Http::new(vec![address.to_string().parse().unwrap()], 0, None, None), served)
    }

    fn response(status: &str, body: &str) -> String {
        format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len())
    }

    #[tokio::test]
    async fn one_connection_carries_all_kinds() {
        let rows = r#"{"rows":[{"row":"a","columns":{}},{"row":"b","columns":{}}],"next":null}"#;
        let problem = |status, outcome: &str| {
            format!(r#"{{"type":"t","title":"T","status":{status},"detail":"D","outcome":"{outcome}"}}"#)
        };
        let (mut http, served) = serve(vec![
            response("200 OK", "OK"),
            response("200 OK", &"x".repeat(100_000)),
            response("404 Not Found", &problem(404, "none")),
            response("200 OK", rows),
            response("200 OK", r#"[{"status":200,"version":1},{"status":200,"version":1}]"#),
            response("200 OK", &format!(r#"[{{"status":200}},{}]"#, problem(504, "unknown"))),
            response("503 Service Unavailable", &problem(503, "none")),
            response("504 Gateway Timeout", "no JSON"),
        ])
        .await;
        assert_eq!(http.put(7, b"value").await, Ok(Success::default()));
        assert_eq!(http.get(8).await, Ok(Success::default()));
        assert_eq!(http.get(9).await, Ok(Success { absent: true, cells: 0 }));
        assert_eq!(http.scan(3, 50).await, Ok(Success { absent: false, cells: 2 }));
        let cells = || [(1, "a"), (2, "b")].into_iter();
        assert_eq!(http.batch(cells()).await, Ok(Success { absent: false, cells: 2 }));
        let failure = http.batch(cells()).await.unwrap_err();
        assert_eq!((failure.cause, failure.outcome), (Cause::Status(504), Outcome::Unknown));
        let failure = http.put(7, b"v").await.unwrap_err();
        assert_eq!((failure.cause, failure.outcome), (Cause::Status(503), Outcome::None));
        assert_eq!(failure.detail, "D");
        let failure = http.put(7, b"v").await.unwrap_err();
        assert_eq!((failure.cause, failure.outcome), (Cause::Status(504), Outcome::Unknown));
        assert_eq!(failure.detail, "no JSON");

        let asked = served.await.unwrap();
        assert_eq!(http.traffic.sent_bytes, asked.len() as u64);
        assert!(http.traffic.received_bytes > 100_000);
        let key = key_name(7);
        let put = format!("PUT /kv/{key} HTTP/1.1\r\nhost: localhost\r\ncontent-length: 5\r\n\r\nvalue");
        assert!(asked.starts_with(&put), "{asked}");
        let batch = format!(
            r#"[{{"op":"put","key":"{}","value":"a"}},{{"op":"put","key":"{}","value":"b"}}]"#,
            key_name(1),
            key_name(2)
        );
        assert!(asked.contains(&batch), "{asked}");
        assert!(asked.contains(&format!("GET /data/kv?from={}&limit=50 HTTP/1.1\r\n", key_name(3))));
    }

    #[tokio::test]
    async fn requests_name_keys_by_the_layout() {
        let (mut http, served) = serve(vec![response("200 OK", r#"{"keys":[]}"#); 3]).await;
        http.layout = Layout::Folders;
        http.put(17, b"v").await.unwrap();
        http.list(17, "name").await.unwrap();
        http.put_all(&[(17, "a"), (18, "b")]).await.unwrap();
        let asked = served.await.unwrap();
        for part in ["PUT /kv/k00000000001/7 ", "?prefix=k00000000001/&", r#""key":"k00000000001/8""#] {
            assert!(asked.contains(part), "{part}: {asked}");
        }
    }

    #[tokio::test]
    async fn a_function_reads_again_after_a_conflict_and_each_commit_has_its_own_key() {
        let (mut http, served) = serve(vec![
            response("200 OK", r#"{"results":[{"value":"5","version":1},{"value":"5","version":2}]}"#),
            response("412 Precondition Failed", "{}"),
            response("200 OK", r#"{"results":[{"value":"9","version":3},{"value":"5","version":2}]}"#),
            response("200 OK", "{}"),
        ])
        .await;
        until_committed(async || http.attempt(Function::Transfer([(0, -1), (1, 1)])).await).await.unwrap();
        let asked = served.await.unwrap();
        let keys: Vec<_> = asked.lines().filter(|line| line.starts_with("idempotency-key: ")).collect();
        assert!(keys.len() == 2 && keys[0] != keys[1], "{asked}");
        let commit = asked.rsplit("POST /txn").next().unwrap();
        for part in ["random-key", r#""if":[{"version":3,"#, r#""value":"8","ttl":"keep","lease":"keep""#] {
            assert!(commit.contains(part), "{part}: {commit}");
        }
    }

    #[tokio::test]
    async fn chunks_are_joined() {
        let head = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
        let long = "x".repeat(MAX_HEAD_BYTES);
        let chunked = format!("{head}2\r\nab\r\n{:x}\r\n{long}\r\n0\r\n\r\n", long.len());
        let (mut http, served) = serve(vec![chunked.clone(), format!("{head}no size\r\n")]).await;
        http.set_request(b"PUT /", b"");
        assert_eq!(http.body_of_success(Effect::Writes).await.unwrap(), format!("ab{long}").as_bytes());
        assert_eq!(http.traffic.received_bytes, chunked.len() as u64);
        assert_eq!(http.get(1).await.unwrap_err().cause, Cause::Broken);
        // The client may close the connection while the server still writes.
        served.abort();
    }

    #[tokio::test]
    async fn broken_connection_leaves_a_write_unknown_and_a_read_without_effect() {
        for (response, puts) in [("HTTP/1.1 200 OK\r\ncontent-le", true), ("garbage\r\n\r\n", false)] {
            let (mut http, served) = serve(vec![response.to_owned()]).await;
            let failure = if puts { http.put(1, b"v").await } else { http.get(1).await }.unwrap_err();
            let outcome = if puts { Outcome::Unknown } else { Outcome::None };
            assert_eq!((failure.cause, failure.outcome), (Cause::Broken, outcome));
            served.await.unwrap();
            // The listener is gone: nothing was sent, so nothing can have been applied.
            let failure = http.put(1, b"v").await.unwrap_err();
            assert_eq!((failure.cause, failure.outcome), (Cause::Connect, Outcome::None));
        }
    }

    #[tokio::test]
    async fn a_request_does_not_stay_in_a_buffer() {
        let (near, mut far) = tokio::io::duplex(1 << 10);
        far.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.unwrap();
        let mut http = Http::new(vec!["h:1".parse().unwrap()], 0, None, None);
        http.begin(b"GET /");
        http.exchange_over(&mut tokio::io::BufWriter::new(near), false).await.unwrap();
        let mut sent = Vec::new();
        far.read_to_end(&mut sent).await.unwrap();
        assert_eq!(sent, b"GET /");
    }
}

#[cfg(test)]
mod socket_tests {
    //! Servers that close connections: clients switch to another server and send nothing twice.

    use quoring_api::error::Outcome;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::{TcpListener, TcpStream},
    };

    use super::Http;
    use crate::tools::bench::stats::{Cause, Success};

    async fn listen() -> (TcpListener, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        (listener, address)
    }

    /// Reads one request, which has a body of one byte, and returns that byte.
    async fn read_request(stream: &mut TcpStream) -> u8 {
        let mut asked = Vec::new();
        loop {
            assert!(stream.read_buf(&mut asked).await.unwrap() > 0, "no request: {asked:?}");
            if let Some(end) = asked.windows(4).position(|four| four == b"\r\n\r\n")
                && asked.len() == end + 5
            {
                return asked[end + 4];
            }
        }
    }

    async fn respond(stream: &mut TcpStream, header: &str) {
        stream
            .write_all(format!("HTTP/1.1 200 OK\r\n{header}content-length: 0\r\n\r\n").as_bytes())
            .await
            .unwrap();
    }

    #[tokio::test]
    async fn closed_connection_moves_the_client_to_the_next_server() {
        let ((one, first), (other, second)) = (listen().await, listen().await);
        let mut http = Http::new(vec![first.parse().unwrap(), second.parse().unwrap()], 0, None, None);
        let served = async {
            let (mut stream, _) = one.accept().await.unwrap();
            assert_eq!(read_request(&mut stream).await, b'1');
            respond(&mut stream, "connection: close\r\n").await;
            // The first server gets no further request, and then cannot be reached.
            drop(one);
            let (mut stream, _) = other.accept().await.unwrap();
            assert_eq!(read_request(&mut stream).await, b'2');
            respond(&mut stream, "").await;
            stream
        };
        let asked = async {
            assert_eq!(http.put(1, b"1").await, Ok(Success::default()));
            assert_eq!(http.put(1, b"2").await, Ok(Success::default()));
        };
        let (kept, ()) = tokio::join!(served, asked);
        // Closed between two requests: the client notices before it sends the next one.
        drop(kept);
        let served = async {
            let (mut stream, _) = other.accept().await.unwrap();
            assert_eq!(read_request(&mut stream).await, b'3');
            respond(&mut stream, "").await;
            // Closed after the next request arrived, without a response: it may have been applied, and is not
            // sent again.
            assert_eq!(read_request(&mut stream).await, b'4');
            drop(stream);
            let (mut stream, _) = other.accept().await.unwrap();
            assert_eq!(read_request(&mut stream).await, b'5');
            respond(&mut stream, "").await;
        };
        let asked = async {
            assert_eq!(http.put(1, b"3").await, Ok(Success::default()));
            let failure = http.put(1, b"4").await.unwrap_err();
            assert_eq!((failure.cause, failure.outcome), (Cause::Broken, Outcome::Unknown));
            assert_eq!(http.put(1, b"5").await, Ok(Success::default()));
        };
        tokio::join!(served, asked);
    }
}
