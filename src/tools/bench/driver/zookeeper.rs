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

    /// Fails an operation that this driver lacks, such as reading a range of keys.
    pub(super) fn unsupported() -> Result<Success, Failure> {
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

#[cfg(test)]
mod tests {
    //! The ZooKeeper driver against a small server over real sockets: znodes are created when they are
    //! missing, errors keep the session, and a lost connection moves the client to the next server.

    use std::collections::BTreeMap;

    use bytes::{Buf as _, BufMut as _};
    use quoring_api::error::Outcome;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::{TcpListener, TcpStream},
    };

    use super::{
        super::zookeeper_messages::{
            CLOSE_SESSION, CREATE, GET_DATA, MULTI, NO_NODE, NODE_EXISTS, OK, PING, PING_XID, SET_DATA, SYNC,
            push_sized,
        },
        ZooKeeper,
    };
    use crate::tools::bench::{
        data::key_name,
        stats::{Cause, Success},
    };

    /// The session timeout that the server grants, in ms.
    const TIMEOUT_MS: i32 = 30;

    async fn listen() -> (TcpListener, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        (listener, address)
    }

    /// Reads a frame; `None` at the end of the connection.
    async fn read_frame(stream: &mut TcpStream) -> Option<Vec<u8>> {
        let length = stream.read_u32().await.ok()?;
        let mut frame = vec![0; length as usize];
        stream.read_exact(&mut frame).await.unwrap();
        Some(frame)
    }

    async fn write_frame(stream: &mut TcpStream, write: impl FnOnce(&mut Vec<u8>)) {
        let mut frame = Vec::new();
        push_sized(&mut frame, write);
        stream.write_all(&frame).await.unwrap();
    }

    /// Accepts a connection and its session.
    async fn accept(listener: &TcpListener) -> TcpStream {
        let (mut stream, _) = listener.accept().await.unwrap();
        assert_eq!(read_frame(&mut stream).await.unwrap().len(), 45);
        write_frame(&mut stream, |to| {
            to.put_i32(0);
            to.put_i32(TIMEOUT_MS);
            to.put_i64(1);
            push_sized(to, |to| to.put_bytes(0, 16));
            to.put_u8(0);
        })
        .await;
        stream
    }

    fn take_text(from: &mut &[u8]) -> String {
        let length = from.get_u32() as usize;
        String::from_utf8(from.copy_to_bytes(length).to_vec()).unwrap()
    }

    type Znodes = BTreeMap<String, String>;

    /// Applies a write whose code was taken from `from`, and returns its error code.
    fn write(znodes: &mut Znodes, code: i32, from: &mut &[u8]) -> i32 {
        let (path, value) = (take_text(from), take_text(from));
        let rest = if code == CREATE { 4 + 4 + 9 + 10 + 4 } else { 4 };
        from.advance(rest);
        match (code, znodes.contains_key(&path)) {
            (CREATE, true) => NODE_EXISTS,
            (SET_DATA, false) => NO_NODE,
            _ => {
                znodes.insert(path, value);
                OK
            }
        }
    }

    /// Applies all writes of a `multi` or none, and returns the body of its response.
    fn write_all(znodes: &mut Znodes, mut from: &[u8]) -> Vec<u8> {
        let (mut changed, mut results) = (znodes.clone(), Vec::new());
        loop {
            let (code, is_end, _) = (from.get_i32(), from.get_u8(), from.get_i32());
            if is_end == 1 {
                break;
            }
            results.push((code, write(&mut changed, code, &mut from)));
        }
        let is_applied = results.iter().all(|(_, error)| *error == OK);
        let mut body = Vec::new();
        for (code, error) in results {
            body.put_i32(if is_applied { code } else { -1 });
            body.put_u8(0);
            body.put_i32(error);
            match code {
                _ if !is_applied => body.put_i32(error),
                CREATE => push_sized(&mut body, |to| to.put_slice(b"/path")),
                _ => body.put_bytes(0, 68),
            }
        }
        body.put_slice(&[0xFF, 0xFF, 0xFF, 0xFF, 1, 0xFF, 0xFF, 0xFF, 0xFF]);
        if is_applied {
            *znodes = changed;
        }
        body
    }

    /// Serves a session until it ends or until a write of "lost". Returns the codes of its requests.
    async fn serve(mut stream: TcpStream, znodes: &mut Znodes) -> Vec<i32> {
        let mut codes = Vec::new();
        while let Some(frame) = read_frame(&mut stream).await {
            let mut from = frame.as_slice();
            let (xid, code) = (from.get_i32(), from.get_i32());
            codes.push(code);
            let (mut error, mut body) = (OK, Vec::new());
            match code {
                CREATE | SET_DATA => error = write(znodes, code, &mut from),
                MULTI => body = write_all(znodes, from),
                GET_DATA if !znodes.contains_key(&take_text(&mut from)) => error = NO_NODE,
                PING => assert_eq!(xid, PING_XID),
                CLOSE_SESSION => break,
                _ => {}
            }
            if znodes.values().any(|value| value == "lost") {
                break;
            }
            write_frame(&mut stream, |to| {
                to.put_i32(xid);
                to.put_i64(9);
                to.put_i32(error);
                to.put_slice(&body);
            })
            .await;
        }
        codes
    }

    #[tokio::test]
    async fn znodes_are_created_once_and_then_written() {
        let (listener, address) = listen().await;
        let mut znodes = Znodes::new();
        let served = async { serve(accept(&listener).await, &mut znodes).await };
        let asked = async {
            let mut zookeeper = ZooKeeper::new(vec![address.parse().unwrap()], 0);
            zookeeper.connect().await.unwrap();
            assert_eq!(zookeeper.get(1).await, Ok(Success { absent: true, cells: 0 }));
            assert_eq!(zookeeper.put(1, b"a").await, Ok(Success::default()));
            assert_eq!(zookeeper.put(1, b"b").await, Ok(Success::default()));
            assert_eq!(zookeeper.get(1).await, Ok(Success::default()));
            // None exists, then all, then some.
            for cells in [[(2, "c"), (3, "c")], [(2, "d"), (3, "d")], [(3, "e"), (4, "e")]] {
                let written = zookeeper.batch(cells.into_iter()).await;
                assert_eq!(written, Ok(Success { absent: false, cells: 2 }));
            }
            assert!(zookeeper.traffic.sent_bytes > 500 && zookeeper.traffic.received_bytes > 200);
        };
        let (codes, ()) = tokio::join!(served, asked);
        let expected = [
            &[CREATE, SYNC, GET_DATA, SET_DATA, CREATE, SET_DATA, SYNC, GET_DATA][..],
            &[MULTI, MULTI, MULTI, MULTI, MULTI, SET_DATA, SET_DATA, CREATE, CLOSE_SESSION],
        ];
        assert_eq!(codes, expected.concat());
        let found: Vec<_> = znodes.values().map(String::as_str).collect();
        assert_eq!(found, ["", "b", "d", "e", "e"]);
        assert!(znodes.contains_key(&format!("/bench/{}", key_name(4))));
    }

    #[tokio::test]
    async fn idle_session_is_kept_by_pings() {
        let (listener, address) = listen().await;
        let mut znodes = Znodes::new();
        let served = async {
            let mut stream = accept(&listener).await;
            let mut pings = 0;
            while pings < 3 {
                let frame = read_frame(&mut stream).await.unwrap();
                let is_ping = frame.ends_with(&PING.to_be_bytes());
                pings += i32::from(is_ping);
                write_frame(&mut stream, |to| {
                    to.put_slice(&frame[..4]);
                    to.put_bytes(0, 12);
                })
                .await;
            }
            stream
        };
        let mut zookeeper = ZooKeeper::new(vec![address.parse().unwrap()], 0);
        let connected = async {
            zookeeper.connect().await.unwrap();
            match zookeeper.keep_alive().await {}
        };
        let stream = tokio::select! {
            stream = served => stream,
            never = connected => never,
        };
        // The responses to the pings are skipped.
        let (codes, done) = tokio::join!(serve(stream, &mut znodes), async {
            let done = zookeeper.put(1, b"a").await;
            drop(zookeeper);
            done
        });
        assert_eq!(done, Ok(Success::default()));
        assert_eq!(codes, [SET_DATA, CREATE, CLOSE_SESSION]);
    }

    #[tokio::test]
    async fn lost_connection_moves_the_client_to_the_next_server() {
        let ((one, first), (other, second)) = (listen().await, listen().await);
        let mut zookeeper = ZooKeeper::new(vec![first.parse().unwrap(), second.parse().unwrap()], 0);
        let (mut znodes, mut others) = (Znodes::new(), Znodes::new());
        let served = async {
            serve(accept(&one).await, &mut znodes).await;
            serve(accept(&other).await, &mut others).await
        };
        let asked = async {
            let failure = zookeeper.put(1, b"lost").await.unwrap_err();
            assert_eq!((failure.cause, failure.outcome), (Cause::Broken, Outcome::Unknown));
            assert_eq!(failure.detail, "the server closed the connection");
            assert_eq!(zookeeper.get(1).await, Ok(Success { absent: true, cells: 0 }));
            drop(zookeeper);
        };
        let (codes, ()) = tokio::join!(served, asked);
        assert_eq!(codes, [SYNC, GET_DATA, CLOSE_SESSION]);
    }

    #[tokio::test]
    async fn server_without_a_session_is_one_sentence() {
        for (said, part) in [
            ("", "the server closed the connection: it has no quorum, or too many clients (maxClientCnxns)"),
            ("HTTP/1.1 400 Bad Request\r\n\r\n", "the server does not speak ZooKeeper's protocol"),
        ] {
            let (listener, address) = listen().await;
            let served = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                read_frame(&mut stream).await.unwrap();
                stream.write_all(said.as_bytes()).await.unwrap();
            };
            let mut zookeeper = ZooKeeper::new(vec![address.parse().unwrap()], 0);
            let (connected, ()) = tokio::join!(zookeeper.connect(), served);
            let failure = connected.unwrap_err();
            assert_eq!((failure.cause, failure.outcome), (Cause::Connect, Outcome::None));
            assert!(failure.detail.contains(part), "{}", failure.detail);
        }
    }
}
