//! A connection to etcd, for comparison: its gRPC API (v3) over HTTP/2.
//!
//! Reads are linearizable, as is etcd's default without `serializable`.
//! Like etcd's own client (clientv3), it switches to another member at once when a connection breaks, a
//! member reports that it cannot serve, or a response times out. A request that a member reports as not
//! started is sent to another member.

use std::sync::Arc;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use h2::client::SendRequest;
use http::{HeaderMap, Method, Request, Uri, Version, header};
use prost::Message;
use quoring_api::error::Outcome;
use quoring_client::Server;
use quoring_etcd::{
    self as etcd, Compare, Operand, PutRequest, RangeRequest, RangeResponse, RequestOp, ResponseOp,
    TxnRequest, TxnResponse,
};
use tokio::sync::Mutex;

use super::{
    connection::{Servers, open_tcp},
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

/// Length of the header before a message: a flag for compression (0: none) and the message's length.
const FRAME_BYTES: usize = 5;

/// The target of a comparison that is the revision of a key's last change.
const TARGET_MOD: i32 = 2;
/// The result of a comparison whose target must be below the given value.
const RESULT_LESS: i32 = 2;

/// Maximum number of operations in a transaction (etcd's default of `--max-txn-ops`).
const MAX_TXN_OPS: usize = 128;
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
    reply: BytesMut,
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
            reply: BytesMut::new(),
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
        Ok(Success { absent: self.range(self.one(key)).await?.kvs.is_empty(), cells: 0 })
    }

    /// Reads consecutive keys, starting with `from`, with their values.
    pub(super) async fn scan(&mut self, from: u64, rows: u32) -> Result<Success, Failure> {
        // A zero byte means "all keys from there on".
        let request = RangeRequest { range_end: "\0".into(), limit: rows.into(), ..self.one(from) };
        Ok(counted(self.range(request).await?.kvs.len()))
    }

    /// Writes a value.
    pub(super) async fn put(&mut self, key: u64, value: &[u8]) -> Result<Success, Failure> {
        self.call(|channel| &channel.put, frame(&self.put_request(key, value)), Outcome::Unknown).await?;
        Ok(Success::default())
    }

    /// Writes the values of several distinct keys in one transaction, or in several if etcd's limits
    /// require it.
    pub(super) async fn batch<'v>(
        &mut self,
        cells: impl Iterator<Item = (u64, &'v str)>,
    ) -> Result<Success, Failure> {
        let (mut written, mut bytes, mut ops) = (0, 0, Vec::new());
        for (key, value) in cells {
            if ops.len() == MAX_TXN_OPS || (!ops.is_empty() && bytes + value.len() > TXN_BYTES) {
                written += self.apply(std::mem::take(&mut ops), Outcome::Unknown).await?.len();
                bytes = 0;
            }
            ops.push(self.put_op(key, value));
            bytes += value.len();
        }
        if !ops.is_empty() {
            written += self.apply(ops, Outcome::Unknown).await?.len();
        }
        Ok(counted(written))
    }

    /// Lists the keys that share a prefix with `key`, without their values.
    pub(super) async fn list(&mut self, key: u64) -> Result<Success, Failure> {
        Ok(counted(self.range(RangeRequest { keys_only: true, ..self.siblings(key) }).await?.kvs.len()))
    }

    /// Reads the keys that share a prefix with `key` and writes that key, in one call.
    pub(super) async fn list_and_put(&mut self, key: u64, value: &str) -> Result<Success, Failure> {
        let ops = vec![range_op(self.siblings(key)), self.put_op(key, value)];
        Ok(counted(self.apply(ops, Outcome::Unknown).await?.iter().flat_map(found).count()))
    }

    /// Runs a function once; `None` after a conflict.
    pub(super) async fn attempt(&mut self, function: Function<'_>) -> Result<Option<Success>, Failure> {
        let (request, cells) = match function {
            Function::Transfer(changes) => {
                let read = self.apply(self.gets(changes.iter().map(|(key, _)| *key)), Outcome::None).await?;
                (self.sums(&changes, &read)?, 0)
            }
            Function::ListAndPut(key, value) => {
                let read = self.range(self.siblings(key)).await?;
                let next = read.header.unwrap_or_default().revision.saturating_add(1);
                // Unlike Quoring's digest, this condition does not notice a delete.
                let compare = vec![Compare { result: RESULT_LESS, ..changed_at(self.siblings(key), next) }];
                let success = vec![self.put_op(key, value)];
                (TxnRequest { compare, success, failure: Vec::new() }, read.kvs.len())
            }
        };
        Ok(self.txn(request, Outcome::Unknown).await?.succeeded.then_some(counted(cells)))
    }

    /// Writes two values in one transaction, whatever their size.
    pub(super) async fn put_all(&mut self, cells: &[(u64, &str)]) -> Result<Success, Failure> {
        let ops = cells.iter().map(|(key, value)| self.put_op(*key, value)).collect();
        Ok(counted(self.apply(ops, Outcome::Unknown).await?.len()))
    }

    /// Adds amounts to keys: reads them, and writes the sums if no key has changed meanwhile. A transaction
    /// whose comparison fails reads the keys again, so that each further attempt is only one call.
    pub(super) async fn add(&mut self, changes: &[(u64, i64)]) -> Result<Success, Failure> {
        let gets = self.gets(changes.iter().map(|(key, _)| *key));
        let mut read = self.apply(gets.clone(), Outcome::None).await?;
        loop {
            let request = TxnRequest { failure: gets.clone(), ..self.sums(changes, &read)? };
            let response = self.txn(request, Outcome::Unknown).await?;
            if response.succeeded {
                return Ok(Success::default());
            }
            read = response.responses;
        }
    }

    /// Returns a transaction that adds amounts to the numbers read, unless their keys have changed.
    fn sums(&self, changes: &[(u64, i64)], read: &[ResponseOp]) -> Result<TxnRequest, Failure> {
        let mut request = TxnRequest::default();
        for (&(key, by), (number, revision)) in changes.iter().zip(numbers(read)?) {
            request.compare.push(changed_at(self.one(key), revision));
            request.success.push(self.put_op(key, &number.saturating_add(by).to_string()));
        }
        Ok(request)
    }

    /// Reads numbers in one transaction.
    pub(super) async fn balances(&mut self, keys: &[u64]) -> Result<Vec<i64>, Failure> {
        let read = self.apply(self.gets(keys.iter().copied()), Outcome::None).await?;
        Ok(numbers(&read)?.into_iter().map(|(number, _)| number).collect())
    }

    fn one(&self, key: u64) -> RangeRequest {
        let mut name = Vec::new();
        self.layout.push_key(&mut name, key);
        RangeRequest { key: name.into(), ..Default::default() }
    }

    /// Returns the request for the keys that share a prefix with `key`.
    fn siblings(&self, key: u64) -> RangeRequest {
        let mut prefix = Vec::new();
        self.layout.push_prefix(&mut prefix, key);
        // Only digits follow the prefix, and the colon follows the digits.
        let range_end = [&prefix[..], b":"].concat().into();
        RangeRequest { key: prefix.into(), range_end, ..Default::default() }
    }

    fn gets(&self, keys: impl Iterator<Item = u64>) -> Vec<RequestOp> {
        keys.map(|key| range_op(self.one(key))).collect()
    }

    fn put_request(&self, key: u64, value: &[u8]) -> PutRequest {
        PutRequest { key: self.one(key).key, value: Bytes::copy_from_slice(value), ..Default::default() }
    }

    fn put_op(&self, key: u64, value: &str) -> RequestOp {
        RequestOp { request: Some(etcd::Request::Put(self.put_request(key, value.as_bytes()))) }
    }

    /// Sends a transaction without comparisons. If it only reads, etcd serves it without its log.
    async fn apply(&mut self, ops: Vec<RequestOp>, outcome: Outcome) -> Result<Vec<ResponseOp>, Failure> {
        Ok(self.txn(TxnRequest { success: ops, ..Default::default() }, outcome).await?.responses)
    }

    async fn txn(&mut self, request: TxnRequest, outcome: Outcome) -> Result<TxnResponse, Failure> {
        self.call(|channel| &channel.txn, frame(&request), outcome).await?;
        let response: TxnResponse = self.decode(outcome)?;
        let ops = if response.succeeded { request.success.len() } else { request.failure.len() };
        if response.responses.len() != ops || (request.compare.is_empty() && !response.succeeded) {
            let detail = "the response does not match the transaction".to_owned();
            return Err(Failure { cause: Cause::Broken, outcome, detail });
        }
        Ok(response)
    }

    async fn range(&mut self, request: RangeRequest) -> Result<RangeResponse, Failure> {
        self.call(|channel| &channel.range, frame(&request), Outcome::None).await?;
        self.decode(Outcome::None)
    }

    /// Decodes the last response. The message shares its buffer, so no value is copied.
    fn decode<M: Message + Default>(&mut self, outcome: Outcome) -> Result<M, Failure> {
        self.reply.advance(FRAME_BYTES.min(self.reply.len()));
        M::decode(self.reply.split().freeze()).map_err(|error| Failure {
            cause: Cause::Broken,
            outcome,
            detail: error.to_string(),
        })
    }

    /// Sends a request and reads the response. `outcome_without_response` is the outcome if no response
    /// arrives.
    async fn call(
        &mut self,
        method: fn(&Channel) -> &Uri,
        body: Bytes,
        outcome_without_response: Outcome,
    ) -> Result<(), Failure> {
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

fn frame(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut frame = Vec::with_capacity(FRAME_BYTES + length);
    frame.put_u8(0);
    frame.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    // Writing to a Vec does not fail.
    let _ = message.encode(&mut frame);
    frame.into()
}

fn range_op(range: RangeRequest) -> RequestOp {
    RequestOp { request: Some(etcd::Request::Range(range)) }
}

/// Returns the condition that the keys of a range were last changed at a revision.
fn changed_at(RangeRequest { key, range_end, .. }: RangeRequest, revision: i64) -> Compare {
    Compare { result: 0, target: TARGET_MOD, key, range_end, operand: Some(Operand::ModRevision(revision)) }
}

fn found(op: &ResponseOp) -> &[etcd::KeyValue] {
    if let Some(etcd::Response::Range(range)) = &op.response { &range.kvs } else { &[] }
}

/// Returns the number that each operation has read, with its revision.
fn numbers(read: &[ResponseOp]) -> Result<Vec<(i64, i64)>, Failure> {
    let number = |op| found(op).first().and_then(|it| Some((parse_balance(&it.value)?, it.mod_revision)));
    read.iter().map(|op| number(op).ok_or_else(Failure::no_balance)).collect()
}

fn counted(cells: usize) -> Success {
    Success { absent: false, cells: cells as u64 }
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
    reply: &mut BytesMut,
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
                        let kvs = vec![etcd::KeyValue::default(); usize::from(reply != turn)];
                        stream.send_data(frame(&RangeResponse { kvs, ..Default::default() }), false).unwrap();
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
