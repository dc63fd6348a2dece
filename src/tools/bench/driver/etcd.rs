//! A connection to etcd, for comparison: its gRPC API (v3) over HTTP/2.
//!
//! This implements only the part of gRPC and protobuf that a few messages need (github.com/grpc/grpc,
//! doc/PROTOCOL-HTTP2.md; etcd's api/etcdserverpb/rpc.proto): the frame header of five bytes, and
//! a few fields each of `PutRequest`, `TxnRequest`, `RangeRequest` and their responses. That avoids a
//! second HTTP server, a code generator and its compiler in this program, and the load client costs no more
//! for etcd than for Quoring. Reads are linearizable, as is etcd's default without `serializable`.
//! Like etcd's own client (clientv3), it switches to another member at once when a connection breaks, a
//! member reports that it cannot serve, or a response times out. A request that a member reports as not
//! started is sent to another member.

use std::sync::Arc;

use bytes::{BufMut as _, Bytes, BytesMut};
use h2::client::SendRequest;
use http::{HeaderMap, Method, Request, Uri, Version, header};
use quoring_api::error::Outcome;
use quoring_client::Server;
use tokio::sync::Mutex;

use super::{
    connection::{Servers, open_tcp},
    etcd_messages::{
        FRAME_BYTES, KEY, PUT_VALUE, RANGE_END, RANGE_KEYS_ONLY, RANGE_LIMIT, RANGE_RESPONSE_KVS,
        TXN_FAILURE, TXN_RESPONSE_RESPONSES, TXN_RESPONSE_SUCCEEDED, TXN_SUCCESS, begin, count_fields, field,
        finish, keys_listed, push_bytes, push_comparison, push_get_op, push_put_op, push_range_comparison,
        push_range_op, push_varint, revision, values_read,
    },
    function::Function,
};
use crate::{
    runtime::tasks::spawn,
    tools::bench::{
        data::{Layout, MAX_RESPONSE_BYTES, parse_balance},
        stats::{Cause, Failure, Success, Traffic},
    },
};

/// HTTP/2 flow-control window of a stream, in bytes.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// HTTP/2 flow-control window of a connection, in bytes.
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;

/// Maximum number of operations in a transaction (etcd's default of `--max-txn-ops`).
const MAX_TXN_OPS: u64 = 128;
/// Maximum size of a transaction with more than one operation, in bytes; etcd accepts up to 1.5 MiB
/// (`--max-request-bytes`).
const TXN_BYTES: usize = 1 << 20;

/// The gRPC statuses of a server that cannot serve now: DEADLINE_EXCEEDED and UNAVAILABLE. etcd also
/// returns the latter if it has no leader, or if the leader changed or did not respond in time.
const UNAVAILABLE_STATUSES: [u16; 2] = [4, 14];

/// A connection that several sessions share.
pub(super) struct Shared {
    members: usize,
    state: Mutex<State>,
}

struct State {
    servers: Servers,
    channel: Option<Channel>,
    made: u64,
}

#[derive(Clone)]
struct Channel {
    /// The sequence number of the connection. A session that abandoned this one asks for a later one.
    number: u64,
    sender: SendRequest<Bytes>,
    put: Uri,
    range: Uri,
    txn: Uri,
}

impl Shared {
    /// Creates a connection that tries `servers[at]` first.
    pub(super) fn new(servers: Vec<Server>, at: usize) -> Self {
        let servers = Servers::new(servers, at);
        Self { members: servers.count(), state: Mutex::new(State { servers, channel: None, made: 0 }) }
    }

    /// Returns the connection. If the caller has `abandoned` the current one, connects to the next server
    /// that can be reached.
    async fn channel(&self, abandoned: Option<u64>) -> Result<Channel, Failure> {
        let mut state = self.state.lock().await;
        if let Some(channel) = &state.channel {
            if abandoned.is_none_or(|number| number < channel.number) {
                return Ok(channel.clone());
            }
            state.servers.advance();
        }
        state.channel = None;
        let number = state.made + 1;
        let channel = state.servers.connect(async |server: &Server| open(server, number).await).await?;
        (state.made, state.channel) = (number, Some(channel.clone()));
        Ok(channel)
    }
}

async fn open(server: &Server, number: u64) -> Result<Channel, Box<dyn std::error::Error>> {
    let stream = open_tcp(server).await?;
    let (sender, connection) = h2::client::Builder::new()
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .handshake::<_, Bytes>(stream)
        .await?;
    // This task ends with the connection; its users see the error themselves.
    spawn(async move {
        let _ = connection.await;
    });
    let uri = |method: &str| format!("{server}/etcdserverpb.KV/{method}").parse();
    Ok(Channel { number, sender, put: uri("Put")?, range: uri("Range")?, txn: uri("Txn")? })
}

/// One session's view of a shared connection.
pub(super) struct Etcd {
    shared: Arc<Shared>,
    channel: Option<Channel>,
    abandoned: Option<u64>,
    message: BytesMut,
    reply: Vec<u8>,
    name: Vec<u8>,
    pub(super) layout: Layout,
    /// The size of the messages, without the overhead of HTTP/2.
    pub(super) traffic: Traffic,
}

impl Etcd {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self {
            shared,
            channel: None,
            abandoned: None,
            message: BytesMut::new(),
            reply: Vec::new(),
            name: Vec::new(),
            layout: Layout::Flat,
            traffic: Traffic::default(),
        }
    }

    /// Connects if there is no connection.
    pub(super) async fn connect(&mut self) -> Result<(), Failure> {
        if self.channel.is_none() {
            self.channel = Some(self.shared.channel(self.abandoned).await?);
        }
        Ok(())
    }

    /// Reads a value.
    pub(super) async fn get(&mut self, key: u64) -> Result<Success, Failure> {
        self.name(key);
        begin(&mut self.message);
        push_bytes(&mut self.message, KEY, &self.name);
        let found = self.range().await?;
        Ok(Success { absent: found == 0, cells: 0 })
    }

    /// Reads consecutive keys, starting with `from`, with their values.
    pub(super) async fn scan(&mut self, from: u64, rows: u32) -> Result<Success, Failure> {
        self.name(from);
        begin(&mut self.message);
        push_bytes(&mut self.message, KEY, &self.name);
        // A zero byte means "all keys from there on".
        push_bytes(&mut self.message, RANGE_END, &[0]);
        self.message.put_u8(RANGE_LIMIT);
        push_varint(&mut self.message, rows.into());
        Ok(Success { absent: false, cells: self.range().await? })
    }

    /// Writes a value.
    pub(super) async fn put(&mut self, key: u64, value: &[u8]) -> Result<Success, Failure> {
        self.name(key);
        begin(&mut self.message);
        push_bytes(&mut self.message, KEY, &self.name);
        push_bytes(&mut self.message, PUT_VALUE, value);
        self.call(|channel| &channel.put, Outcome::Unknown).await?;
        Ok(Success::default())
    }

    /// Writes the values of several distinct keys in one transaction, or in several if etcd's limits
    /// require it.
    pub(super) async fn batch<'v>(
        &mut self,
        cells: impl Iterator<Item = (u64, &'v str)>,
    ) -> Result<Success, Failure> {
        let (mut written, mut waiting) = (0, 0);
        begin(&mut self.message);
        for (key, value) in cells {
            self.name(key);
            if waiting == MAX_TXN_OPS || (waiting > 0 && self.message.len() + value.len() > TXN_BYTES) {
                written += self.txn(std::mem::take(&mut waiting)).await?;
                begin(&mut self.message);
            }
            push_put_op(&mut self.message, &self.name, value.as_bytes());
            waiting += 1;
        }
        if waiting > 0 {
            written += self.txn(waiting).await?;
        }
        Ok(Success { absent: false, cells: written })
    }

    /// Lists the keys that share a prefix with `key`, without their values.
    pub(super) async fn list(&mut self, key: u64) -> Result<Success, Failure> {
        self.begin_list(key);
        self.message.put_slice(&[RANGE_KEYS_ONLY, 1]);
        Ok(Success { absent: false, cells: self.range().await? })
    }

    /// Begins a `RangeRequest` for the keys that share a prefix with `key`.
    fn begin_list(&mut self, key: u64) {
        let (from, to) = bounds(&mut self.name, self.layout, key);
        begin(&mut self.message);
        push_bytes(&mut self.message, KEY, from);
        push_bytes(&mut self.message, RANGE_END, to);
    }

    /// Reads the keys that share a prefix with `key` and writes that key, in one call.
    pub(super) async fn list_and_put(&mut self, key: u64, value: &str) -> Result<Success, Failure> {
        let (from, to) = bounds(&mut self.name, self.layout, key);
        begin(&mut self.message);
        push_range_op(&mut self.message, from, to);
        self.name(key);
        push_put_op(&mut self.message, &self.name, value.as_bytes());
        self.txn(2).await?;
        Ok(Success { absent: false, cells: self.reply.get(FRAME_BYTES..).and_then(keys_listed).unwrap_or(0) })
    }

    /// Runs a function once; `None` after a conflict.
    pub(super) async fn attempt(&mut self, function: Function<'_>) -> Result<Option<Success>, Failure> {
        let mut cells = 0;
        match function {
            Function::Transfer(changes) => {
                self.read_all(changes.iter().map(|(key, _)| *key)).await?;
                self.begin_sums(&changes)?;
            }
            Function::ListAndPut(key, value) => {
                self.begin_list(key);
                cells = self.range().await?;
                let read_at = self.reply.get(FRAME_BYTES..).and_then(revision).unwrap_or(0);
                let (from, to) = bounds(&mut self.name, self.layout, key);
                begin(&mut self.message);
                push_range_comparison(&mut self.message, from, to, read_at);
                self.name(key);
                push_put_op(&mut self.message, &self.name, value.as_bytes());
            }
        }
        Ok(self.commit().await?.then_some(Success { absent: false, cells }))
    }

    /// Writes two values in one transaction, whatever their size.
    pub(super) async fn put_both(&mut self, cells: [(u64, &str); 2]) -> Result<Success, Failure> {
        begin(&mut self.message);
        for (key, value) in cells {
            self.name(key);
            push_put_op(&mut self.message, &self.name, value.as_bytes());
        }
        Ok(Success { absent: false, cells: self.txn(2).await? })
    }

    /// Adds amounts to keys: reads them, and writes the sums if no key has changed meanwhile. A transaction
    /// whose comparison fails reads the keys again, so that each further attempt is only one call.
    pub(super) async fn add(&mut self, changes: &[(u64, i64)]) -> Result<Success, Failure> {
        self.read_all(changes.iter().map(|(key, _)| *key)).await?;
        loop {
            self.begin_sums(changes)?;
            for (key, _) in changes {
                self.name(*key);
                push_get_op(&mut self.message, TXN_FAILURE, &self.name);
            }
            if self.commit().await? {
                return Ok(Success::default());
            }
        }
    }

    /// Begins a transaction that adds amounts to the numbers just read, unless their keys have changed.
    fn begin_sums(&mut self, changes: &[(u64, i64)]) -> Result<(), Failure> {
        let read = self.numbers_read(changes.len())?;
        begin(&mut self.message);
        for ((key, by), (number, revision)) in changes.iter().zip(read) {
            self.name(*key);
            push_comparison(&mut self.message, &self.name, revision);
            push_put_op(&mut self.message, &self.name, number.saturating_add(*by).to_string().as_bytes());
        }
        Ok(())
    }

    /// Sends a transaction, and returns whether its comparisons held.
    async fn commit(&mut self) -> Result<bool, Failure> {
        self.call(|channel| &channel.txn, Outcome::Unknown).await?;
        let message = self.reply.get(FRAME_BYTES..).unwrap_or_default();
        Ok(field(message, TXN_RESPONSE_SUCCEEDED).is_some_and(|flag| flag == [1]))
    }

    /// Reads numbers in one transaction.
    pub(super) async fn balances(&mut self, keys: &[u64]) -> Result<Vec<i64>, Failure> {
        self.read_all(keys.iter().copied()).await?;
        Ok(self.numbers_read(keys.len())?.into_iter().map(|(number, _)| number).collect())
    }

    /// Sends a transaction that only reads, which etcd serves without its log.
    async fn read_all(&mut self, keys: impl Iterator<Item = u64>) -> Result<(), Failure> {
        begin(&mut self.message);
        for key in keys {
            self.name(key);
            push_get_op(&mut self.message, TXN_SUCCESS, &self.name);
        }
        self.call(|channel| &channel.txn, Outcome::None).await
    }

    /// Returns the `count` numbers that the last transaction has read, each with its revision.
    fn numbers_read(&self, count: usize) -> Result<Vec<(i64, u64)>, Failure> {
        let values = self.reply.get(FRAME_BYTES..).and_then(values_read).unwrap_or_default();
        let numbers: Vec<_> = values
            .into_iter()
            .filter_map(|(text, revision)| Some((parse_balance(text)?, revision)))
            .collect();
        if numbers.len() == count { Ok(numbers) } else { Err(Failure::no_balance()) }
    }

    /// Sends a transaction of `ops` operations.
    async fn txn(&mut self, ops: u64) -> Result<u64, Failure> {
        self.call(|channel| &channel.txn, Outcome::Unknown).await?;
        let message = self.reply.get(FRAME_BYTES..).unwrap_or_default();
        match count_fields(message, TXN_RESPONSE_RESPONSES) {
            Some(done) if done == ops => Ok(done),
            _ => Err(Failure {
                cause: Cause::Broken,
                outcome: Outcome::Unknown,
                detail: format!("the response is not a TxnResponse to {ops} operations"),
            }),
        }
    }

    fn name(&mut self, key: u64) {
        self.name.clear();
        self.layout.push_key(&mut self.name, key);
    }

    /// Sends a range request and returns the number of keys found.
    async fn range(&mut self) -> Result<u64, Failure> {
        self.call(|channel| &channel.range, Outcome::None).await?;
        let message = self.reply.get(FRAME_BYTES..).unwrap_or_default();
        count_fields(message, RANGE_RESPONSE_KVS).ok_or_else(|| Failure {
            cause: Cause::Broken,
            outcome: Outcome::None,
            detail: "the response is not a RangeResponse".to_owned(),
        })
    }

    /// Sends the message and reads the response. `outcome_without_response` is the outcome if no response
    /// arrives.
    async fn call(
        &mut self,
        method: fn(&Channel) -> &Uri,
        outcome_without_response: Outcome,
    ) -> Result<(), Failure> {
        let body = finish(&mut self.message);
        let mut tries = self.shared.members;
        let (status, message) = loop {
            self.connect().await?;
            // The channel is put back only after a complete exchange, so a session that abandons one
            // switches to another server.
            let Some(channel) = self.channel.take() else { return Ok(()) };
            self.abandoned = Some(channel.number);
            self.traffic.sent_bytes += body.len() as u64;
            let uri = method(&channel).clone();
            match call(channel.sender.clone(), uri, body.clone(), &mut self.reply).await {
                Ok(reply) => {
                    if !UNAVAILABLE_STATUSES.contains(&reply.0) {
                        self.channel = Some(channel);
                    }
                    break reply;
                }
                Err(CallError::NotProcessed(_)) if tries > 0 => tries -= 1,
                Err(CallError::NotProcessed(error)) => {
                    let detail = error.to_string();
                    return Err(Failure { cause: Cause::Broken, outcome: Outcome::None, detail });
                }
                Err(CallError::Broken(error)) => {
                    let detail = error.to_string();
                    return Err(Failure { cause: Cause::Broken, outcome: outcome_without_response, detail });
                }
            }
        };
        self.traffic.received_bytes += self.reply.len() as u64;
        if status == 0 {
            return Ok(());
        }
        let outcome = if is_rejection(status) { Outcome::None } else { outcome_without_response };
        Err(Failure { cause: Cause::Grpc(status), outcome, detail: message })
    }
}

/// Returns the bounds of the keys that share a prefix with `key`.
fn bounds(buffer: &mut Vec<u8>, layout: Layout, key: u64) -> (&[u8], &[u8]) {
    buffer.clear();
    layout.push_prefix(buffer, key);
    // Only digits follow the prefix.
    buffer.push(b'9' + 1);
    (&buffer[..buffer.len() - 1], buffer)
}

/// The reason why a call has no status.
enum CallError {
    /// The server has processed none of the request, so another server can be tried.
    NotProcessed(h2::Error),
    /// The connection broke.
    Broken(h2::Error),
}

impl From<h2::Error> for CallError {
    fn from(error: h2::Error) -> Self {
        // RFC 9113, section 8.7: a stream is not processed if it was refused, or if it is beyond the last
        // one that a closing connection still serves.
        let is_unprocessed = error.is_go_away() && error.reason() == Some(h2::Reason::NO_ERROR);
        let is_refused = error.is_reset() && error.reason() == Some(h2::Reason::REFUSED_STREAM);
        if error.is_remote() && (is_unprocessed || is_refused) {
            CallError::NotProcessed(error)
        } else {
            CallError::Broken(error)
        }
    }
}

/// Makes a unary call and returns its status and message.
async fn call(
    sender: SendRequest<Bytes>,
    uri: Uri,
    body: Bytes,
    reply: &mut Vec<u8>,
) -> Result<(u16, String), CallError> {
    reply.clear();
    let mut request = Request::new(());
    *request.method_mut() = Method::POST;
    *request.uri_mut() = uri;
    *request.version_mut() = Version::HTTP_2;
    let headers = request.headers_mut();
    headers.insert(header::CONTENT_TYPE, header::HeaderValue::from_static("application/grpc"));
    headers.insert(header::TE, header::HeaderValue::from_static("trailers"));
    let mut sender = sender.ready().await.map_err(CallError::NotProcessed)?;
    let (response, mut stream) = sender.send_request(request, false).map_err(CallError::NotProcessed)?;
    stream.send_data(body, true)?;
    let (head, mut body) = response.await?.into_parts();
    // A response without a message has its status in the head.
    if let Some(status) = grpc_status(&head.headers) {
        return Ok(status);
    }
    while let Some(data) = body.data().await {
        let data = data?;
        if reply.len() + data.len() > MAX_RESPONSE_BYTES {
            return Ok((UNKNOWN, format!("the response is longer than {MAX_RESPONSE_BYTES} bytes")));
        }
        reply.extend_from_slice(&data);
        body.flow_control().release_capacity(data.len())?;
    }
    let trailers = body.trailers().await?.unwrap_or_default();
    let missing = || (UNKNOWN, format!("HTTP status {} without a gRPC status", head.status));
    Ok(grpc_status(&trailers).unwrap_or_else(missing))
}

/// The gRPC status UNKNOWN.
const UNKNOWN: u16 = 2;

fn grpc_status(headers: &HeaderMap) -> Option<(u16, String)> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let status = text("grpc-status")?.parse().unwrap_or(UNKNOWN);
    Some((status, text("grpc-message").unwrap_or_default().to_owned()))
}

/// Returns whether a status guarantees that nothing was applied: INVALID_ARGUMENT, NOT_FOUND,
/// PERMISSION_DENIED, RESOURCE_EXHAUSTED, FAILED_PRECONDITION, OUT_OF_RANGE, UNIMPLEMENTED,
/// UNAUTHENTICATED. etcd returns UNAVAILABLE both before and after it has proposed a write.
fn is_rejection(status: u16) -> bool {
    matches!(status, 3 | 5 | 7 | 8 | 9 | 11 | 12 | 16)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A KV service with a few scripted responses over real HTTP/2, to test how sessions handle statuses
    /// and broken connections.
    #[tokio::test]
    async fn calls_share_a_connection_and_survive_its_end() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server: Server = listener.local_addr().unwrap().to_string().parse().unwrap();
        let served = tokio::spawn(async move {
            let mut paths = Vec::new();
            for (turn, replies) in [3, 2].into_iter().enumerate() {
                let (stream, _) = listener.accept().await.unwrap();
                let mut connection = h2::server::handshake(stream).await.unwrap();
                for reply in 0..replies {
                    let (request, mut respond) = connection.accept().await.unwrap().unwrap();
                    paths.push(request.uri().path().to_owned());
                    let mut stream = respond.send_response(http::Response::new(()), false).unwrap();
                    let mut trailers = HeaderMap::new();
                    if reply == 2 && turn == 0 {
                        trailers.insert("grpc-status", "14".parse().unwrap());
                        trailers.insert("grpc-message", "no leader".parse().unwrap());
                    } else {
                        let found: &[u8] = if reply == turn { &[] } else { &[0x12, 0] };
                        let mut message = BytesMut::new();
                        begin(&mut message);
                        message.put_slice(found);
                        stream.send_data(finish(&mut message), false).unwrap();
                        trailers.insert("grpc-status", "0".parse().unwrap());
                    }
                    stream.send_trailers(trailers).unwrap();
                }
                connection.graceful_shutdown();
                // Requests that still arrive are refused.
                while let Some(Ok((_, mut respond))) = connection.accept().await {
                    respond.send_reset(h2::Reason::REFUSED_STREAM);
                }
            }
            paths
        });
        let shared = Arc::new(Shared::new(vec![server], 0));
        let (mut one, mut other) = (Etcd::new(shared.clone()), Etcd::new(shared));
        assert_eq!(one.get(1).await, Ok(Success { absent: true, cells: 0 }));
        assert_eq!(other.get(1).await, Ok(Success { absent: false, cells: 0 }));
        let failure = one.put(1, b"v").await.unwrap_err();
        assert_eq!((failure.cause, failure.outcome), (Cause::Grpc(14), Outcome::Unknown));
        assert_eq!(failure.detail, "no leader");
        // Both switch to the other server: one because its request was refused, the other because the
        // connection accepts no more.
        assert_eq!(other.put(2, b"v").await, Ok(Success::default()));
        assert_eq!(one.get(3).await, Ok(Success { absent: true, cells: 0 }));
        drop((one, other));
        let (range, put) = ("/etcdserverpb.KV/Range", "/etcdserverpb.KV/Put");
        assert_eq!(served.await.unwrap(), [range, range, put, put, range]);
    }
}
