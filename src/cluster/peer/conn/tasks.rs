//! Starts the tasks of a connection: two move frames, and one watches for silence.

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::{Buf, BytesMut};
use metrics::Gauge;
use parking_lot::Mutex;
use quoring_api::ids::StoreId;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    sync::{
        Notify,
        mpsc::{self, UnboundedReceiver},
        watch,
    },
    task::yield_now,
    time::{Instant, sleep},
};

use super::{
    super::{
        compression::{CompressedPeers, Compressor, Decompressor},
        fragments::{OrderingKey, Reassembler, SendQueue},
        frame::Frame,
        hello::Identity,
        limits::{
            CLOSE_AFTER, CLOSE_ALONE_AFTER, KEEPALIVE_INTERVAL, MAX_READ_REPLY_BYTES, UNRESPONSIVE_AFTER,
        },
        process::PeerProcess,
        rollback::OwnDurableSeq,
    },
    CallError, Conn, Handler, Reply,
};
use crate::runtime::{memory::MemoryBudget, tasks::spawn};

/// Limit on the other side's calls in progress; further ones are answered `Busy`.
const MAX_INBOUND_CALLS: usize = 32_768;

/// Maximum number of frames joined in one write to the socket.
const MAX_FRAMES_PER_WRITE: usize = 512;

/// Size from which bodies are written in place, bytes. Smaller ones are copied into one buffer.
const WRITE_IN_PLACE_BYTES: usize = 16 << 10;

/// Buffer space for one read, bytes.
const READ_BYTES: usize = 64 << 10;

/// A task lets others run after it has compressed or read this many bytes of frames. One write may join 32
/// MiB, and one read may expand to more.
const YIELD_AFTER_BYTES: usize = 256 << 10;

/// Interval at which the other side is informed that fragments of a large frame are arriving.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the number of checks within a time.
const fn checks(time: Duration) -> u128 {
    time.as_millis() / KEEPALIVE_INTERVAL.as_millis()
}

impl Conn {
    /// Starts the tasks of a connection whose handshake is done. They report this node's durable sequence
    /// number, which `own` reads, and record in `process` the one that the other side reports.
    pub fn start<R, W>(
        peer: Identity,
        halves: (R, W),
        handler: Arc<dyn Handler>,
        own: OwnDurableSeq,
        process: Arc<PeerProcess>,
    ) -> Arc<Self>
    where
        R: AsyncRead + Unpin + Send + 'static,
        W: AsyncWrite + Unpin + Send + 'static,
    {
        Self::start_compressing(peer, halves, handler, own, process, CompressedPeers::default())
    }

    /// Works as [`Self::start`], and compresses large frames whenever the peer is among `compressed_peers`.
    pub(in crate::cluster::peer) fn start_compressing<R, W>(
        peer: Identity,
        (read, write): (R, W),
        handler: Arc<dyn Handler>,
        own: OwnDurableSeq,
        process: Arc<PeerProcess>,
        compressed_peers: CompressedPeers,
    ) -> Arc<Self>
    where
        R: AsyncRead + Unpin + Send + 'static,
        W: AsyncWrite + Unpin + Send + 'static,
    {
        static NEXT_ID: AtomicU64 = AtomicU64::new(1);
        let (out, frames) = mpsc::unbounded_channel();
        let conn = Arc::new(Self {
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
            peer,
            process,
            out,
            queued_bytes: AtomicUsize::new(0),
            reply_memory: MemoryBudget::new(MAX_READ_REPLY_BYTES, "replies to one other node", Gauge::noop()),
            inbound_calls: AtomicUsize::new(0),
            next_id: AtomicU64::new(1),
            waiting: Mutex::new(Some(BTreeMap::new())),
            answered: AtomicU64::new(0),
            unresponsive_at: AtomicU64::new(0),
            started: Instant::now(),
            progress_ms: AtomicU64::new(0),
            received_go_away: AtomicBool::new(false),
            go_away_arrived: Notify::new(),
            go_away_acked: AtomicBool::new(false),
            went_silent: AtomicBool::new(false),
            closed: watch::Sender::new(false),
        });
        let writer = FrameWriter {
            socket: write,
            buffer: BytesMut::with_capacity(64 << 10),
            peer: conn.peer.store,
            compressed_peers,
            compressor: Compressor::default(),
            work: Work::default(),
        };
        // When one of these tasks ends, it ends the others.
        spawn(until_closed(conn.clone(), read_frames(conn.clone(), read, handler)));
        spawn(until_closed(conn.clone(), write_frames(conn.clone(), writer, frames, own)));
        spawn(until_closed(conn.clone(), keep_alive(conn.clone())));
        conn
    }
}

/// Runs one of the tasks until it ends, or the connection is closed.
async fn until_closed(conn: Arc<Conn>, task: impl Future<Output = io::Result<()>>) {
    tokio::select! {
        result = task => {
            if let Err(error) = result {
                tracing::debug!(peer = ?conn.peer.node, %error, "peer connection ended");
            }
        }
        () = conn.wait_closed() => {}
    }
    conn.close();
}

async fn read_frames(
    conn: Arc<Conn>,
    mut read: impl AsyncRead + Unpin,
    handler: Arc<dyn Handler>,
) -> io::Result<()> {
    let mut input = BytesMut::with_capacity(READ_BYTES);
    let mut incoming = Reassembler::default();
    let mut decompressor = Decompressor::default();
    let mut told = conn.started;
    loop {
        let (mut answers, mut work) = (false, Work::default());
        while let Some(frame) = decompressor.take(&mut input).map_err(io::Error::other)? {
            work.add(frame.len()).await;
            answers |= frame.is_answer();
            let frame = match frame {
                Frame::Fragment(fragment) => match incoming.take(fragment).map_err(io::Error::other)? {
                    Some(frame) => frame,
                    None => continue,
                },
                frame => frame,
            };
            match frame {
                Frame::Request { id, method, body } => {
                    if conn.inbound_calls.fetch_add(1, Ordering::Relaxed) < MAX_INBOUND_CALLS {
                        handler.dispatch(&conn, method, body, Reply::new(conn.clone(), id));
                    } else {
                        conn.inbound_calls.fetch_sub(1, Ordering::Relaxed);
                        conn.enqueue(Frame::Busy { id });
                    }
                }
                Frame::Response { id, body } => conn.complete(id, Ok(body)),
                Frame::Busy { id } => conn.complete(id, Err(CallError::Busy)),
                Frame::Dropped { id } => conn.complete(id, Err(CallError::Broken)),
                Frame::Ping => conn.enqueue(Frame::Pong),
                Frame::Progress => conn.note_progress(),
                Frame::GoAway => conn.ack_go_away(),
                Frame::GoAwayAck => conn.go_away_acked.store(true, Ordering::Relaxed),
                Frame::DurableSeq(durable_seq) => {
                    conn.process.durable_seq.fetch_max(durable_seq, Ordering::Relaxed);
                }
                Frame::Pong | Frame::Fragment(_) => {}
            }
        }
        conn.process.note(!incoming.is_empty(), answers);
        if answers {
            conn.answered.fetch_add(1, Ordering::Relaxed);
        }
        if !incoming.is_empty() && told.elapsed() >= PROGRESS_INTERVAL {
            told = Instant::now();
            conn.note_progress();
            conn.enqueue(Frame::Progress);
        }
        if input.capacity() == input.len() {
            input.reserve(READ_BYTES);
        }
        if read.read_buf(&mut input).await? == 0 {
            return Ok(());
        }
    }
}

async fn write_frames(
    conn: Arc<Conn>,
    mut writer: FrameWriter<impl AsyncWrite + Unpin>,
    mut frames: UnboundedReceiver<(OrderingKey, Frame)>,
    own: OwnDurableSeq,
) -> io::Result<()> {
    let mut told = 0;
    let mut joined = Vec::with_capacity(MAX_FRAMES_PER_WRITE);
    let mut outgoing = SendQueue::default();
    loop {
        // Tasks that are ready to run now usually have frames for this peer: letting them run first turns
        // about ten writes into one.
        let mut yields = 1;
        if outgoing.is_empty() {
            if frames.recv_many(&mut joined, MAX_FRAMES_PER_WRITE).await == 0 {
                return Ok(());
            }
            yields = 2;
        }
        for _ in 0..yields {
            yield_now().await;
            while joined.len() < MAX_FRAMES_PER_WRITE
                && let Ok(frame) = frames.try_recv()
            {
                joined.push(frame);
            }
        }
        // Precedes all of the frames: what they say was true at this durable sequence number.
        let durable_seq = own();
        if durable_seq > told {
            Frame::DurableSeq(durable_seq).put_header(&mut writer.buffer);
            told = durable_seq;
        }
        let mut written = 0;
        for (order, frame) in joined.drain(..) {
            if let Some(frame) = outgoing.admit(order, frame) {
                written += frame.len();
                writer.put(&frame).await?;
            }
        }
        if !outgoing.is_empty() {
            let (next, done) = outgoing.next(|frame| conn.begin(frame));
            written += done;
            if let Some(frame) = next {
                writer.put(&frame).await?;
            }
        }
        writer.flush().await?;
        conn.queued_bytes.fetch_sub(written, Ordering::Relaxed);
    }
}

/// Joins frames into writes to the socket.
struct FrameWriter<W> {
    socket: W,
    buffer: BytesMut,
    peer: StoreId,
    compressed_peers: CompressedPeers,
    compressor: Compressor,
    work: Work,
}

impl<W: AsyncWrite + Unpin> FrameWriter<W> {
    /// Writes a frame, or appends it to the buffer if it is small.
    async fn put(&mut self, frame: &Frame) -> io::Result<()> {
        if Compressor::takes(frame) && self.compressed_peers.load().contains(&self.peer) {
            self.work.add(frame.len()).await;
            if let Some(compressed) = self.compressor.compress(frame)? {
                return self.put_bytes(&compressed).await;
            }
        }
        frame.put_header(&mut self.buffer);
        self.put_bytes(frame.body()).await
    }

    async fn put_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        if bytes.len() < WRITE_IN_PLACE_BYTES {
            self.buffer.extend_from_slice(bytes);
            return Ok(());
        }
        self.socket.write_all_buf(&mut Buf::chain(&self.buffer[..], bytes)).await?;
        self.buffer.clear();
        Ok(())
    }

    async fn flush(&mut self) -> io::Result<()> {
        self.socket.write_all(&self.buffer).await?;
        self.buffer.clear();
        self.work = Work::default();
        self.socket.flush().await
    }
}

/// The bytes that a task has handled since it last let others run.
#[derive(Default)]
struct Work(usize);

impl Work {
    async fn add(&mut self, bytes: usize) {
        self.0 += bytes;
        if self.0 > YIELD_AFTER_BYTES {
            self.0 = 0;
            yield_now().await;
        }
    }
}

/// Closes the connection if calls wait and the other side answers nothing, not even a ping.
async fn keep_alive(conn: Arc<Conn>) -> io::Result<()> {
    let mut seen = (0, 0);
    // Consecutive checks without an answer: on this connection, and from the peer on any connection.
    let (mut here, mut anywhere) = (0, 0);
    loop {
        sleep(KEEPALIVE_INTERVAL).await;
        let now = (conn.answered.load(Ordering::Relaxed), conn.process.answered());
        // An unresponsive peer is probed even when no call waits any more, to notice when it is back.
        let idle = !conn.is_unresponsive() && !conn.has_calls();
        here = if idle || now.0 != seen.0 { 0 } else { here + 1 };
        anywhere = if idle || now.1 != seen.1 { 0 } else { anywhere + 1 };
        seen = now;
        if here > 0 {
            conn.enqueue(Frame::Ping);
        }
        if anywhere == checks(UNRESPONSIVE_AFTER) {
            conn.unresponsive_at.store(now.1 + 1, Ordering::Relaxed);
        }
        if anywhere >= checks(CLOSE_AFTER) || here >= checks(CLOSE_ALONE_AFTER) {
            conn.went_silent.store(true, Ordering::Relaxed);
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the peer went silent"));
        }
    }
}
