//! One connection, and the calls on it that wait for their answers. Its `tasks` move the frames.

use std::{
    collections::BTreeMap,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, mpsc, oneshot, watch},
    time::{Instant, timeout_at},
};

mod reply;
mod tasks;

use super::{
    fragments::OrderingKey,
    frame::Frame,
    hello::Identity,
    limits::{MAX_FRAME_BYTES, MAX_QUEUED_BYTES},
    process::PeerProcess,
};
use crate::runtime::memory::{MemoryBudget, Reservation};

/// Reason for a call without an answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// There was no connection to send the call on. The other side has not seen it.
    #[error("{0}")]
    NotSent(String),
    /// The other side refuses this node, and says why. It has not seen the call.
    #[error("{0}")]
    Refused(String),
    /// Too many calls or bytes are waiting, here or there. The call had no effect.
    #[error("the send queue to the peer is full")]
    Busy,
    /// The call was sent, and the connection broke or the other side gave the call up.
    #[error("the connection broke before the reply arrived")]
    Broken,
    /// The call was sent, and the answer did not come in time.
    #[error("the peer did not reply in time")]
    Timeout,
}

/// Handles the calls of other nodes.
pub trait Handler: Send + Sync + 'static {
    /// Handles one call. Runs on the task that reads the connection, in the order of arrival: must not block.
    fn dispatch(&self, from: &Arc<Conn>, method: u8, body: Bytes, reply: Reply);

    /// Returns whether a process that is new to this node has the store of another one that still runs.
    /// `is_at_home` says that this node has reached it at the store's address in the directory.
    fn is_clone(&self, _peer: &Identity, _is_at_home: bool) -> BoxFuture<'static, bool> {
        Box::pin(async { false })
    }
}

/// Delivers the answer to a call.
struct Waiter {
    answer: oneshot::Sender<Result<Bytes, CallError>>,
    method: u8,
    /// Whether the first fragment of a large call is on its way.
    has_begun: bool,
}

/// An established connection.
pub struct Conn {
    id: u64,
    peer: Identity,
    /// The process at the other end.
    process: Arc<PeerProcess>,
    out: mpsc::UnboundedSender<(OrderingKey, Frame)>,
    queued_bytes: AtomicUsize,
    reply_memory: MemoryBudget,
    inbound_calls: AtomicUsize,
    next_id: AtomicU64,
    /// `None` once the connection is closed.
    waiting: Mutex<Option<BTreeMap<u64, Waiter>>>,
    /// Rises whenever the other side shows, on this connection, that it receives what is sent to it.
    answered: AtomicU64,
    /// `process.answered()` when the peer was last found unresponsive, plus one; 0 if it never was.
    unresponsive_at: AtomicU64,
    started: Instant,
    /// When fragments of a large frame last arrived, here or there: ms since `started`.
    progress_ms: AtomicU64,
    /// The other side accepts no more calls on this connection.
    received_go_away: AtomicBool,
    go_away_arrived: Notify,
    /// The other side will send no more calls.
    go_away_acked: AtomicBool,
    /// This side has closed the connection, because the other side went silent.
    went_silent: AtomicBool,
    closed: watch::Sender<bool>,
}

impl Conn {
    /// Returns a number that no other connection of this process has.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Returns the identity of the node at the other end.
    pub fn peer(&self) -> &Identity {
        &self.peer
    }

    /// Returns the process at the other end, shared by all connections to it.
    pub fn process(&self) -> &Arc<PeerProcess> {
        &self.process
    }

    /// Returns whether calls wait and the peer has answered nothing for a while, on any connection. It may be
    /// stalled, or partitioned from this node.
    pub fn is_unresponsive(&self) -> bool {
        self.unresponsive_at.load(Ordering::Relaxed) == self.process.answered() + 1
    }

    /// Returns when a large frame on this connection, in either direction, last made progress.
    pub fn last_progress(&self) -> Instant {
        self.started + Duration::from_millis(self.progress_ms.load(Ordering::Relaxed))
    }

    fn note_progress(&self) {
        let ms = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.progress_ms.store(ms, Ordering::Relaxed);
    }

    /// Returns whether the connection is closed.
    pub fn is_closed(&self) -> bool {
        *self.closed.borrow()
    }

    /// Returns whether the connection was closed for its silence, and not by the other side.
    pub(super) fn went_silent(&self) -> bool {
        self.went_silent.load(Ordering::Relaxed)
    }

    /// Waits until the connection is closed.
    pub async fn wait_closed(&self) {
        let mut closed = self.closed.subscribe();
        // An error would mean that the sender is gone, but `self` holds it.
        let _ = closed.wait_for(|closed| *closed).await;
    }

    /// Asks the other side to send no more calls; those on their way are still answered.
    pub fn send_go_away(&self) {
        self.enqueue(Frame::GoAway);
    }

    fn ack_go_away(&self) {
        let _calls = self.waiting.lock();
        self.received_go_away.store(true, Ordering::Relaxed);
        self.enqueue(Frame::GoAwayAck);
        self.go_away_arrived.notify_one();
    }

    /// Waits until the other side has asked for no more calls. Only one task may wait.
    pub(super) async fn wait_go_away(&self) {
        self.go_away_arrived.notified().await;
    }

    /// Returns whether no more calls will come, all that came are answered, and the answers are written.
    pub fn is_drained(&self) -> bool {
        self.go_away_acked.load(Ordering::Relaxed)
            && self.inbound_calls.load(Ordering::Relaxed) == 0
            && self.queued_bytes.load(Ordering::Relaxed) == 0
    }

    /// Returns whether a call of this node waits for its answer.
    pub(super) fn has_calls(&self) -> bool {
        self.waiting.lock().as_ref().is_some_and(|calls| !calls.is_empty())
    }

    /// Closes the connection: every waiting call fails as [`CallError::Broken`].
    pub fn close(&self) {
        let waiting = self.waiting.lock().take();
        for (_, call) in waiting.into_iter().flatten() {
            // The caller may have given up.
            let _ = call.answer.send(Err(CallError::Broken));
        }
        self.closed.send_replace(true);
    }

    /// Sends a call and returns at once.
    pub fn call(self: &Arc<Self>, method: u8, body: Bytes) -> Result<Call, CallError> {
        self.send(None, method, body)
    }

    /// Sends a call that arrives behind all earlier ones with the same ordering key.
    pub fn call_in_order(self: &Arc<Self>, order: u64, method: u8, body: Bytes) -> Result<Call, CallError> {
        self.send(Some(order), method, body)
    }

    fn send(self: &Arc<Self>, order: OrderingKey, method: u8, body: Bytes) -> Result<Call, CallError> {
        let frame = Frame::Request { id: self.next_id.fetch_add(1, Ordering::Relaxed), method, body };
        let Frame::Request { id, .. } = frame else { unreachable!("created in the line above") };
        let length = frame.len();
        if length > MAX_FRAME_BYTES || self.queued_bytes.load(Ordering::Relaxed) + length > MAX_QUEUED_BYTES {
            return Err(CallError::Busy);
        }
        let (sender, answer) = oneshot::channel();
        // Queued under the lock, so that no call follows `Frame::GoAwayAck`.
        let mut waiting = self.waiting.lock();
        match &mut *waiting {
            Some(_) if self.received_go_away.load(Ordering::Relaxed) => {
                return Err(CallError::NotSent("the peer is stopping".into()));
            }
            Some(waiting) => waiting.insert(id, Waiter { answer: sender, method, has_begun: false }),
            None => return Err(CallError::NotSent("the connection to the peer is closed".into())),
        };
        self.enqueue_in(order, frame);
        drop(waiting);
        Ok(Call { conn: self.clone(), id, answer })
    }

    fn enqueue(&self, frame: Frame) {
        self.enqueue_in(None, frame);
    }

    fn enqueue_in(&self, order: OrderingKey, frame: Frame) {
        self.queued_bytes.fetch_add(frame.len(), Ordering::Relaxed);
        // Fails only when the writer has ended, which closes the connection and fails all calls.
        let _ = self.out.send((order, frame));
    }

    /// Notes that a frame's turn has come, and returns whether the frame is still needed. A request is not
    /// once its caller has given up.
    fn begin(&self, frame: &Frame) -> bool {
        let Frame::Request { id, .. } = frame else { return true };
        let mut waiting = self.waiting.lock();
        let Some(call) = waiting.as_mut().and_then(|waiting| waiting.get_mut(id)) else { return false };
        call.has_begun = true;
        true
    }

    /// Answers a call of this node in the place of the other side, unless that side was faster. `answer` gets
    /// the call's method. Returns whether the call has taken the answer.
    pub(crate) fn answer_here(&self, id: u64, answer: impl FnOnce(u8) -> Option<Bytes>) -> bool {
        let method = self.waiting.lock().as_ref().and_then(|calls| Some(calls.get(&id)?.method));
        let Some(answer) = method.and_then(answer) else { return false };
        let call = self.waiting.lock().as_mut().and_then(|calls| calls.remove(&id));
        call.is_some_and(|call| call.answer.send(Ok(answer)).is_ok())
    }

    fn complete(&self, id: u64, result: Result<Bytes, CallError>) {
        let call = self.waiting.lock().as_mut().and_then(|waiting| waiting.remove(&id));
        if let Some(call) = call {
            // The caller may have given up.
            let _ = call.answer.send(result);
        }
    }
}

/// A call that was sent. Resolves to its answer.
pub struct Call {
    conn: Arc<Conn>,
    id: u64,
    answer: oneshot::Receiver<Result<Bytes, CallError>>,
}

impl Call {
    /// Returns whether a large call still waits behind others. If it is dropped now, it is never sent.
    pub(crate) fn is_queued(&self) -> bool {
        let waiting = self.conn.waiting.lock();
        waiting.as_ref().and_then(|waiting| waiting.get(&self.id)).is_some_and(|call| !call.has_begun)
    }

    /// Waits for the answer until the deadline.
    pub async fn answer(self, deadline: Instant) -> Result<Bytes, CallError> {
        timeout_at(deadline, self).await.unwrap_or(Err(CallError::Timeout))
    }

    /// Waits for the answer until nothing has made progress for this long, so that a call or an answer may be
    /// large and the link slow.
    pub async fn answer_within(mut self, idle: Duration) -> Result<Bytes, CallError> {
        let mut deadline = Instant::now() + idle;
        loop {
            if let Ok(answer) = timeout_at(deadline, &mut self).await {
                return answer;
            }
            let later = self.conn.last_progress() + idle;
            if later <= deadline {
                return Err(CallError::Timeout);
            }
            deadline = later;
        }
    }
}

impl Future for Call {
    type Output = Result<Bytes, CallError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.answer).poll(cx).map(|answer| answer.unwrap_or(Err(CallError::Broken)))
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if let Some(waiting) = self.conn.waiting.lock().as_mut() {
            waiting.remove(&self.id);
        }
    }
}

/// The obligation to answer a call. If it is dropped without an answer, the caller gets
/// [`CallError::Broken`].
pub struct Reply {
    conn: Arc<Conn>,
    id: u64,
    answered: bool,
    /// The memory for the answer: of the connection, and of the node.
    memory: Option<Box<[Reservation; 2]>>,
}
