//! A connection to ZooKeeper, for comparison: its binary protocol, with one session on each connection.
//!
//! Each key is a znode below [`PARENT`]. A write is a `setData`, and a `create` only if the znode is missing.
//! A batch is a `multi`, which applies all of its writes or none.
//!
//! A read is a `sync` followed by a `getData`, sent together: a member alone may return an old value
//! (ZooKeeper Programmer's Guide, "Consistency Guarantees"). This is still weaker than a linearizable read,
//! as the leader answers a `sync` without asking a quorum (`Leader.processSync`).
//!
//! Pings keep an idle session. A session ends with its connection: a new connection begins a new one.

use std::{convert::Infallible, future::pending, io, time::Duration};

use bytes::BufMut as _;
use quoring_api::error::Outcome;
use quoring_client::Server;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
};

use super::{
    connection::{Connection, Servers, Unread, closed, open_tcp, unread},
    zookeeper_messages::{
        CLOSE_SESSION, CREATE, GET_DATA, MULTI, NO_NODE, NODE_EXISTS, OK, PARENT, PING, PING_XID, SET_DATA,
        SYNC, UNIMPLEMENTED, describe, push_connect, push_new, push_path, push_request, push_sized,
        push_write, push_writes, take_header, take_results, take_timeout_ms,
    },
};
use crate::tools::bench::{
    data::MAX_RESPONSE_BYTES,
    stats::{Cause, Failure, Success, Traffic},
};

/// Maximum size of a znode's value, and of all values of a `multi` with more than one, in bytes. Servers
/// accept requests of less than 1 MiB (`jute.maxbuffer`); the rest is for what surrounds the value.
pub(crate) const MAX_ZNODE_BYTES: usize = (1 << 20) - 1024;

/// Maximum size of what surrounds a value in a `multi`, in bytes.
const WRITE_BYTES: usize = 128;

/// The session timeout asked for, in ms. Servers grant 2 to 20 of their ticks: 4 to 40 s by default.
const SESSION_TIMEOUT_MS: i32 = 30_000;

/// Pings per session timeout, as ZooKeeper's own client sends them.
const PINGS_PER_TIMEOUT: u32 = 3;

/// A session of ZooKeeper.
struct Stream {
    socket: BufReader<TcpStream>,
    ping_interval: Duration,
}

/// Sends requests to one member and switches to the next when that fails.
pub(super) struct ZooKeeper {
    connection: Connection<Stream>,
    /// Number of requests so far.
    requests: u32,
    request: Vec<u8>,
    response: Vec<u8>,
    pub(super) traffic: Traffic,
}

impl ZooKeeper {
    /// Creates a client that tries `servers[at]` first.
    pub(super) fn new(servers: Vec<Server>, at: usize) -> Self {
        Self {
            connection: Connection::new(Servers::new(servers, at)),
            requests: 0,
            request: Vec::new(),
            response: Vec::new(),
            traffic: Traffic::default(),
        }
    }

    /// Connects, and creates the parent of all keys if it is missing.
    pub(super) async fn connect(&mut self) -> Result<(), Failure> {
        self.request.clear();
        self.push(CREATE, |to| {
            push_sized(to, |to| to.put_slice(PARENT));
            push_new(to, &[]);
        });
        match self.exchange(1, Outcome::None).await? {
            NODE_EXISTS => Ok(()),
            error => accepted(error),
        }
    }

    /// Reads a value.
    pub(super) async fn get(&mut self, key: u64) -> Result<Success, Failure> {
        self.request.clear();
        self.push(SYNC, |to| push_path(to, key));
        self.push(GET_DATA, |to| {
            push_path(to, key);
            to.put_u8(0); // No watch.
        });
        let error = self.exchange(2, Outcome::None).await?;
        if error != NO_NODE {
            accepted(error)?;
        }
        Ok(Success { absent: error == NO_NODE, cells: 0 })
    }

    /// Fails, as no request reads a range of znodes.
    pub(super) fn scan() -> Result<Success, Failure> {
        accepted(UNIMPLEMENTED).map(|()| Success::default())
    }

    /// Writes a value.
    pub(super) async fn put(&mut self, key: u64, value: &[u8]) -> Result<Success, Failure> {
        let mut error = OK;
        // Another session may create the znode in between.
        for code in [SET_DATA, CREATE, SET_DATA] {
            self.request.clear();
            self.push(code, |to| push_write(to, code, key, value));
            error = self.exchange(1, Outcome::Unknown).await?;
            if !is_about_existence(error) {
                break;
            }
        }
        accepted(error)?;
        Ok(Success::default())
    }

    /// Writes the values of several distinct keys in one transaction, or in several if ZooKeeper's limit
    /// requires it.
    pub(super) async fn batch<'v>(
        &mut self,
        cells: impl Iterator<Item = (u64, &'v str)>,
    ) -> Result<Success, Failure> {
        let cells: Vec<_> = cells.collect();
        let mut left = cells.as_slice();
        while !left.is_empty() {
            let (now, later) = left.split_at(count_fitting(left));
            self.write_all(now).await?;
            left = later;
        }
        Ok(Success { absent: false, cells: cells.len() as u64 })
    }

    async fn write_all(&mut self, cells: &[(u64, &str)]) -> Result<(), Failure> {
        for code in [SET_DATA, CREATE] {
            self.request.clear();
            self.push(MULTI, |to| push_writes(to, code, cells));
            accepted(self.exchange(1, Outcome::Unknown).await?)?;
            let mut results = self.response.as_slice();
            let results = take_header(&mut results).and_then(|_| take_results(results));
            match results {
                Some(Ok(applied)) if applied == cells.len() => return Ok(()),
                Some(Err(error)) if is_about_existence(error) => {}
                Some(Err(error)) => return accepted(error),
                _ => {
                    let detail = format!("the response is not a MultiResponse to {} writes", cells.len());
                    return Err(Failure { cause: Cause::Broken, outcome: Outcome::Unknown, detail });
                }
            }
        }
        // Some of the znodes exist, and some do not.
        for (key, value) in cells {
            self.put(*key, value.as_bytes()).await?;
        }
        Ok(())
    }

    /// Pings while there is nothing else to do, and does not return. This may be cancelled at any time.
    pub(super) async fn keep_alive(&mut self) -> Infallible {
        let mut ping = Vec::new();
        push_request(&mut ping, PING_XID, PING, |_| {});
        while let Some(stream) = self.connection.idle() {
            tokio::time::sleep(stream.ping_interval).await;
            // A socket that does not take these few bytes at once is broken. The next exchange finds out.
            let _ = stream.socket.get_ref().try_write(&ping);
        }
        pending().await
    }

    /// Appends a request to those that the next exchange sends.
    fn push(&mut self, code: i32, body: impl FnOnce(&mut Vec<u8>)) {
        self.requests = self.requests.wrapping_add(1);
        push_request(&mut self.request, xid(self.requests), code, body);
    }

    /// Sends the requests together, `count` in all, and reads their responses. Returns the first error code,
    /// or [`OK`]; the last response is in `self.response`. `outcome_without_response` is the outcome if one
    /// is missing.
    async fn exchange(&mut self, count: u32, outcome_without_response: Outcome) -> Result<i32, Failure> {
        let is_usable = |stream: &Stream| unread(stream.socket.get_ref()) != Unread::End;
        let mut stream = self.connection.take(is_usable, open).await?;
        let error = self.exchange_over(&mut stream, count).await.map_err(|error| Failure {
            cause: Cause::Broken,
            outcome: outcome_without_response,
            detail: error.to_string(),
        })?;
        self.connection.put_back(stream);
        Ok(error)
    }

    async fn exchange_over(&mut self, stream: &mut Stream, count: u32) -> io::Result<i32> {
        stream.socket.write_all(&self.request).await?;
        self.traffic.sent_bytes += self.request.len() as u64;
        let mut first_error = OK;
        for later in (0..count).rev() {
            let expected = xid(self.requests.wrapping_sub(later));
            let error = loop {
                read_frame(&mut stream.socket, &mut self.response).await?;
                self.traffic.received_bytes += self.response.len() as u64;
                match take_header(&mut self.response.as_slice()) {
                    Some((PING_XID, _)) => {}
                    Some((xid, error)) if xid == expected => break error,
                    Some((xid, _)) => {
                        let text = format!("the response is to request {xid} instead of {expected}");
                        return Err(io::Error::other(text));
                    }
                    None => return Err(io::Error::other("the response has no header")),
                }
            };
            if first_error == OK {
                first_error = error;
            }
        }
        Ok(first_error)
    }
}

impl Drop for ZooKeeper {
    /// Ends the session. Otherwise the servers would expire it later, perhaps during another measurement.
    fn drop(&mut self) {
        if let Some(stream) = self.connection.idle() {
            self.request.clear();
            push_request(&mut self.request, xid(self.requests.wrapping_add(1)), CLOSE_SESSION, |_| {});
            // If it cannot be sent, the session expires.
            let _ = stream.socket.get_ref().try_write(&self.request);
        }
    }
}

/// Connects to a server and begins a session.
async fn open(server: &Server) -> io::Result<Stream> {
    let mut socket = BufReader::new(open_tcp(server).await?);
    let mut message = Vec::new();
    push_connect(&mut message, SESSION_TIMEOUT_MS);
    socket.write_all(&message).await?;
    read_frame(&mut socket, &mut message).await.map_err(|error| match error.kind() {
        // Servers give no reason.
        io::ErrorKind::UnexpectedEof => {
            io::Error::other(format!("{error}: it has no quorum, or too many clients (maxClientCnxns)"))
        }
        _ => error,
    })?;
    match take_timeout_ms(&message) {
        Some(timeout_ms @ 1..) => {
            let ping_interval = Duration::from_millis(timeout_ms.into()) / PINGS_PER_TIMEOUT;
            Ok(Stream { socket, ping_interval })
        }
        _ => Err(io::Error::other("the server has begun no session")),
    }
}

/// Reads a frame without its length.
async fn read_frame(socket: &mut BufReader<TcpStream>, frame: &mut Vec<u8>) -> io::Result<()> {
    let is_end =
        |error: io::Error| if error.kind() == io::ErrorKind::UnexpectedEof { closed() } else { error };
    let length = socket.read_u32().await.map_err(is_end)? as usize;
    if length > MAX_RESPONSE_BYTES {
        let text = format!("the server does not speak ZooKeeper's protocol: a frame of {length} bytes");
        return Err(io::Error::other(text));
    }
    frame.resize(length, 0);
    socket.read_exact(frame).await.map_err(is_end)?;
    Ok(())
}

/// Returns the request number that belongs to a count of requests. ZooKeeper uses negative ones itself.
fn xid(requests: u32) -> i32 {
    requests.cast_signed() & i32::MAX
}

/// Returns the number of cells that fit into a `multi`, at least one.
fn count_fitting(cells: &[(u64, &str)]) -> usize {
    let mut bytes = 0;
    let fits = |(_, value): &&(u64, &str)| {
        bytes += WRITE_BYTES + value.len();
        bytes <= MAX_ZNODE_BYTES
    };
    cells.iter().take_while(fits).count().max(1)
}

fn is_about_existence(error: i32) -> bool {
    matches!(error, NO_NODE | NODE_EXISTS)
}

/// Returns the failure that an error code means. Servers answer with one only if they have applied nothing.
fn accepted(error: i32) -> Result<(), Failure> {
    if error == OK {
        return Ok(());
    }
    Err(Failure { cause: Cause::ZooKeeper(error), outcome: Outcome::None, detail: describe(error) })
}
