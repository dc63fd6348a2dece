//! A table of up to 1,000,000 rows, read as one stream by a slow client while leaders change. The stream is
//! complete, has no row twice, and needs memory that does not depend on the number of rows, at both ends.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, future::join_all, stream};
use http_body_util::{BodyExt, Empty};
use hyper::{Request, body::Incoming, client::conn::http1};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    net::TcpSocket,
};

use crate::harness::{Cluster, HEAL, Http, Node, Spec, eventually, own_memory, spawn_quoring};

/// The batches that fill the table. With a million rows, each has the maximum number of operations.
const BATCHES: usize = 100;

/// Batches in flight at once.
const AT_ONCE: usize = 4;

/// Receive buffer of the client's socket, bytes: small, so that the node cannot send ahead.
const RECEIVE_BUFFER: u32 = 16 << 10;

/// The most that a process may grow by while it sends or receives the whole table, bytes. A page takes a few
/// MiB, RocksDB's caches as much as [`ARGS`] say, and the allocator keeps some of what was freed.
const GROWTH: u64 = 32 << 20;

/// The maximum number of streams that a node sends at once.
const STREAMS: usize = 64;

/// Small caches and memtables, so that they are full before memory is first measured.
const ARGS: &[&str] = &["--cache=8MiB", "--memtables=12MiB"];

/// A generous `request_timeout`: a busy machine may be slow with a batch or a page, and a page that is late
/// ends the stream.
const SETTINGS: &str = "ping_interval = \"500ms\"\nrequest_timeout = \"15s\"";

/// Rows by number, each at most once.
struct Seen {
    bits: Vec<u64>,
    count: usize,
    bytes: u64,
    /// Set by the line that ends the stream.
    ended: bool,
}

impl Seen {
    fn new(rows: usize) -> Self {
        Self { bits: vec![0; rows.div_ceil(64)], count: 0, bytes: 0, ended: false }
    }

    /// Takes a line of the stream: `{"row":"r0000017",…}`.
    fn take(&mut self, line: &[u8]) {
        assert!(!self.ended, "more behind the end: {}", String::from_utf8_lossy(line));
        if line.starts_with(b"{\"end\"") {
            assert_eq!(line, format!(r#"{{"end":{{"count":{},"next":null}}}}"#, self.count).as_bytes());
            self.ended = true;
            return;
        }
        let digits = line.strip_prefix(br#"{"row":"r"#).and_then(|rest| rest.get(..7));
        let row = digits.and_then(|digits| str::from_utf8(digits).ok()?.parse::<usize>().ok());
        let row = row.unwrap_or_else(|| panic!("no row: {}", String::from_utf8_lossy(line)));
        assert!(line.ends_with(b"}}}"), "{}", String::from_utf8_lossy(line));
        let (word, bit) = (row / 64, 1 << (row % 64));
        assert_eq!(self.bits[word] & bit, 0, "row {row} came twice");
        self.bits[word] |= bit;
        self.count += 1;
        self.bytes += line.len() as u64 + 1;
    }
}

/// Returns the batch that writes these rows.
fn batch(rows: Range<usize>, value_bytes: usize) -> String {
    let ops = rows.map(|row| {
        format!(
            r#"{{"op":"put","table":"million","row":"r{row:07}","column":"c","value":"{row:.<value_bytes$}"}}"#
        )
    });
    format!("[{}]", ops.collect::<Vec<_>>().join(","))
}

async fn fill(cluster: &Cluster, rows: usize, value_bytes: usize) {
    let size = rows / BATCHES;
    let nodes: Vec<Http> = cluster.workers().map(Node::http).collect();
    let batches = (0..BATCHES).map(|number| {
        let node = nodes[number % nodes.len()];
        async move {
            let batch = batch(number * size..(number + 1) * size, value_bytes);
            // A shard may change its leader on a busy machine; repeating the batch does no harm.
            eventually("the batch is written", HEAL, async || {
                let response = node.call("POST", "/batch").body(batch.clone()).await.is(200);
                let done = response.text().matches(r#"{"status":200,"#).count();
                if done == size { Ok(()) } else { Err(response.text()[..1_000].to_owned()) }
            })
            .await;
        }
    });
    stream::iter(batches).buffer_unordered(AT_ONCE).collect::<Vec<()>>().await;
}

/// The whole table as a stream, over a connection that buffers little of it.
struct Streamed {
    body: Incoming,
    rest: BytesMut,
}

impl Streamed {
    async fn open(node: Http) -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(RECEIVE_BUFFER).unwrap();
        let socket = socket.connect(([127, 0, 0, 1], node.port).into()).await.unwrap();
        let mut http = http1::Builder::new();
        let (mut sender, connection) =
            http.max_buf_size(RECEIVE_BUFFER as usize).handshake(TokioIo::new(socket)).await.unwrap();
        tokio::spawn(connection);
        let request = Request::get("/data/million").header("host", "localhost");
        let request = request.header("accept", "application/x-ndjson").body(Empty::<Bytes>::new()).unwrap();
        let response = sender.send_request(request).await.unwrap();
        assert_eq!(response.status(), 200);
        Self { body: response.into_body(), rest: BytesMut::new() }
    }

    /// Reads until `upto` rows have arrived, or the stream ends.
    async fn read(&mut self, seen: &mut Seen, upto: usize) {
        while seen.count < upto {
            if let Some(end) = self.rest.iter().position(|byte| *byte == b'\n') {
                seen.take(&self.rest.split_to(end + 1)[..end]);
                continue;
            }
            let Some(frame) = self.body.frame().await else {
                assert!(self.rest.is_empty(), "half a line: {:?}", self.rest);
                return;
            };
            self.rest.extend_from_slice(&frame.unwrap().into_data().unwrap_or_default());
        }
    }
}

/// Waits until every replica has applied all writes: a follower may be far behind, and grows until it has
/// caught up.
async fn until_applied(cluster: &Cluster) {
    eventually("all is applied", HEAL, async || {
        for node in cluster.workers() {
            let text = node.http().get("/metrics").attempt().await.map_err(|why| format!("{why:?}"))?.text();
            let entries = text.lines().find_map(|line| line.strip_prefix("quoring_raft_unapplied_entries "));
            if entries != Some("0") {
                return Err(format!("{} has {entries:?} entries to apply", node.port));
            }
        }
        Ok(())
    })
    .await;
}

fn memory(nodes: &[&Node]) -> Vec<u64> {
    nodes.iter().map(|node| node.own_memory()).collect()
}

/// Asserts that no process has grown by more than [`GROWTH`].
#[track_caller]
fn check_growth(before: &[u64], after: &[u64]) {
    for (before, after) in before.iter().zip(after) {
        assert!(after.saturating_sub(*before) < GROWTH, "grown from {before:?} to {after:?}");
    }
}

/// Checks the limit on streams: unread streams hold their places, and one more is refused until a place is
/// free.
async fn check_bound(node: Http) {
    let streams = join_all((0..STREAMS).map(|_| Streamed::open(node))).await;
    let more = node.get("/data/million?limit=1").header("accept", "application/x-ndjson");
    more.clone().await.problem(429);
    drop(streams);
    eventually("there is a place for a stream", HEAL, async || {
        let response = more.clone().await;
        if response.status == 200 { Ok(()) } else { Err(response.text()) }
    })
    .await;
}

#[tokio::test]
async fn a_stream_takes_no_more_memory_than_a_page() {
    stream_a_table(100_000, 640).await;
}

#[tokio::test]
#[ignore = "has the full size: .ci/test release"]
async fn a_stream_of_a_million_rows_takes_no_more_memory_than_a_page() {
    stream_a_table(1_000_000, 19).await;
}

async fn stream_a_table(rows: usize, value_bytes: usize) {
    let spec = Spec { coordinators: 1, shards: 6, args: ARGS, settings: SETTINGS, ..Spec::default() };
    let cluster = Cluster::start("million", spec).await;
    fill(&cluster, rows, value_bytes).await;
    until_applied(&cluster).await;

    let front = cluster.coordinators().next().unwrap();
    let mut stream = Streamed::open(front.http()).await;
    let mut seen = Seen::new(rows);

    // After a quarter of the rows, everything that grows with use has grown.
    stream.read(&mut seen, rows / 4).await;
    let (leader, others) = cluster.leader_and_followers("r0000000").await;
    let watched: Vec<_> = others.into_iter().chain([front]).collect();
    let before = memory(&watched);

    // The client and the stream wait until other workers lead the killed worker's shards.
    let id = leader.id();
    leader.kill();
    eventually("every shard has another leader", HEAL, async || {
        let status = cluster.status().await?;
        let led = status["shards"]
            .as_array()
            .unwrap()
            .iter()
            .all(|shard| shard["leader"].as_str().is_some_and(|leader| leader != id));
        if led { Ok(()) } else { Err(status["shards"].to_string()) }
    })
    .await;
    for part in 2..=4 {
        stream.read(&mut seen, rows / 4 * part).await;
        check_growth(&before, &memory(&watched));
    }
    stream.read(&mut seen, usize::MAX).await;
    assert_eq!((seen.count, seen.ended), (rows, true));
    assert!(seen.bytes > 2 * GROWTH, "the bound would prove nothing of {} bytes", seen.bytes);

    check_bound(front.http()).await;

    // The command line at the other end, with a pipe that is read slowly.
    let server = format!("http://127.0.0.1:{}", front.port);
    let mut list = spawn_quoring(cluster.dir.path(), &["list", "million", "--server", &server]);
    let pid = list.id().unwrap();
    let mut lines = BufReader::new(list.stdout.take().unwrap());
    let mut seen = Seen::new(rows);
    let mut line = Vec::new();
    let mut before = 0;
    while lines.read_until(b'\n', &mut line).await.unwrap() > 0 {
        seen.take(line.strip_suffix(b"\n").unwrap());
        line.clear();
        if seen.count == rows / 10 {
            before = own_memory(pid);
        } else if seen.count == rows / 10 * 9 {
            check_growth(&[before], &[own_memory(pid)]);
        }
    }
    assert_eq!(seen.count, rows);
    assert!(list.wait().await.unwrap().success());
}
