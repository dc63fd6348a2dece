//! Sends the messages of a call, and its status. Small messages share a piece, and a large one takes many. A
//! call fills one piece while h2 has another, so a client that does not read holds two pieces and one
//! message.

use std::{future::poll_fn, time::Duration};

use bytes::Bytes;
use h2::{Reason, SendStream, server::SendResponse};
use hyper::{
    HeaderMap, Response,
    header::{CONTENT_TYPE, HeaderValue},
};
use quoring_core::shard::etcd::{Answer, Question};
use tokio::{
    sync::{OwnedSemaphorePermit, oneshot},
    time::{Instant, timeout},
};

use super::{
    inbox::PREFIX_BYTES,
    message::{Message, Slot},
    share::{Memory, Part, Share},
    status::Status,
};
use crate::{
    cluster::router::{Consistency, etcd::Notice},
    http::{
        limits::{MAX_ETCD_CALL_TIME, WRITE_STALL_TIMEOUT},
        server::piece::Piece,
    },
};

/// The size of an answer that needs no reservation. The number of calls limits such answers.
pub(super) const FREE_ANSWER_BYTES: usize = 32 << 10;
/// The same for the messages of a stream.
const FREE_STREAM_BYTES: usize = 8 << 10;
/// The size of a piece of an answer. A client has [`WRITE_STALL_TIMEOUT`] for each.
const ANSWER_PIECE_BYTES: usize = 256 << 10;
/// The same on a stream, of which a hundred may share a connection.
const STREAM_PIECE_BYTES: usize = 32 << 10;
/// The time for a piece of an answer while other calls lack memory.
const PRESSED_ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// The same on a stream, whose client loses nothing by resuming.
const PRESSED_STREAM_TIMEOUT: Duration = Duration::from_secs(1);
/// The missing values that are fetched at once, in bytes. The largest value fits.
const VALUE_BATCH_BYTES: usize = 1_536 << 10;
/// The most values of such a batch.
const MAX_BATCH_VALUES: usize = 4_096;
/// The memory for sending a message, beside that of the message.
pub(super) const SENDING_BYTES: usize = VALUE_BATCH_BYTES + 2 * ANSWER_PIECE_BYTES;

/// Ends a call that has sent nothing.
pub(super) fn refuse(respond: &mut SendResponse<Piece>, status: &Status) {
    // This fails only if the client has left.
    let _ = respond.send_response(head(status.to_headers()), true);
}

fn head(mut headers: HeaderMap) -> Response<()> {
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    let mut head = Response::new(());
    *head.headers_mut() = headers;
    head
}

/// The sending side of a call.
pub(super) struct Outbox<'c> {
    share: &'c Share,
    is_stream: bool,
    respond: SendResponse<Piece>,
    sending: Option<SendStream<Piece>>,
    piece: Vec<u8>,
    /// It is ready once h2 has let go of the last piece.
    released: Option<oneshot::Receiver<()>>,
    /// Whether no status can follow what has been sent.
    is_torn: bool,
    /// The call's place in its share.
    pub(super) permit: Option<OwnedSemaphorePermit>,
    /// The memory for the current message and for sending it.
    pub(super) memory: Option<Memory>,
    /// Whether a replica that does not lead may be asked for missing values.
    pub(super) consistency: Consistency,
}

impl<'c> Outbox<'c> {
    pub(super) fn new(share: &'c Share, is_stream: bool, respond: SendResponse<Piece>) -> Self {
        let (sending, piece, released, is_torn, permit, memory) = Default::default();
        let consistency = Consistency::Linearizable;
        Self { share, is_stream, respond, sending, piece, released, is_torn, permit, memory, consistency }
    }

    fn part(&self) -> &'c Part {
        if self.is_stream { &self.share.events } else { &self.share.responses }
    }

    fn piece_bytes(&self) -> usize {
        if self.is_stream { STREAM_PIECE_BYTES } else { ANSWER_PIECE_BYTES }
    }

    /// Sends the head of the response, unless that has been done.
    pub(super) fn open(&mut self) -> Result<&mut SendStream<Piece>, Status> {
        let sending = match self.sending.take() {
            Some(sending) => sending,
            None => self.respond.send_response(head(HeaderMap::new()), false)?,
        };
        Ok(self.sending.insert(sending))
    }

    /// Waits until the client has reset the stream, or closed the connection.
    pub(super) async fn client_gone(&mut self) {
        let reset = poll_fn(|cx| match &mut self.sending {
            Some(sending) => sending.poll_reset(cx),
            None => self.respond.poll_reset(cx),
        });
        let _ = reset.await;
    }

    /// Adds a message. Its end leaves with [`Self::flush`].
    pub(super) async fn add(&mut self, message: Message) -> Result<(), Status> {
        let length = i32::try_from(message.length());
        let length = length.map_err(|_| Status::EXCEEDED.because("the answer exceeds 2 GiB; set a limit"))?;
        let ([a, b, c, d], bytes) = (length.to_be_bytes(), PREFIX_BYTES + message.length());
        let room = match self.memory {
            _ if !self.is_stream => FREE_ANSWER_BYTES,
            Some(_) => STREAM_PIECE_BYTES,
            None => FREE_STREAM_BYTES,
        };
        if self.piece.len() + bytes > room || message.slots.iter().any(|slot| slot.value.is_none()) {
            return Box::pin(self.add_in_pieces([0, a, b, c, d], message)).await;
        }
        if !self.is_stream {
            self.memory = None;
        }
        self.piece.reserve(bytes);
        self.piece.extend_from_slice(&[0, a, b, c, d]);
        let mut from = 0;
        for Slot { at, value, .. } in &message.slots {
            self.piece.extend_from_slice(&message.skeleton[from..*at]);
            self.piece.extend_from_slice(value.as_deref().unwrap_or_default());
            from = *at;
        }
        self.piece.extend_from_slice(&message.skeleton[from..]);
        Ok(())
    }

    async fn add_in_pieces(
        &mut self,
        prefix: [u8; PREFIX_BYTES],
        mut message: Message,
    ) -> Result<(), Status> {
        self.reserve(&message).await?;
        let (mut from, mut left) = (0, PREFIX_BYTES + message.length());
        self.write(&prefix, &mut left).await?;
        for index in 0..message.slots.len() {
            if message.slots[index].value.is_none() {
                fetch(self.share, &mut message.slots[index..], self.consistency).await?;
            }
            let slot = &mut message.slots[index];
            self.write(&message.skeleton[from..slot.at], &mut left).await?;
            self.write(&slot.value.take().unwrap_or_default(), &mut left).await?;
            from = slot.at;
        }
        self.write(&message.skeleton[from..], &mut left).await
    }

    async fn reserve(&mut self, message: &Message) -> Result<(), Status> {
        let missing: usize =
            message.slots.iter().filter(|slot| slot.value.is_none()).map(|slot| slot.length).sum();
        let held = message.length() - missing + size_of_val(&message.slots[..]);
        let pieces = if self.is_stream {
            2 * STREAM_PIECE_BYTES
        } else {
            message.length().min(2 * ANSWER_PIECE_BYTES)
        };
        self.hold(held + missing.min(VALUE_BATCH_BYTES) + pieces).await
    }

    /// Reserves the memory of a notice that is not encoded yet, beside that of the round's backlog. Streams
    /// share their events, but each encoding is a copy of all keys.
    pub(super) async fn prepare(&mut self, notice: &Notice, backlog_bytes: usize) -> Result<(), Status> {
        let (held, missing) = Message::estimate(notice);
        if held <= FREE_STREAM_BYTES {
            return Ok(());
        }
        let bytes = backlog_bytes + held + missing.min(VALUE_BATCH_BYTES) + 2 * STREAM_PIECE_BYTES;
        Box::pin(self.hold(bytes)).await
    }

    async fn hold(&mut self, bytes: usize) -> Result<(), Status> {
        match self.memory.as_mut().filter(|memory| memory.bytes() >= bytes) {
            // A stream keeps its memory for the whole round.
            Some(_) if self.is_stream => {}
            Some(memory) => memory.shrink_to(bytes),
            None => {
                // Calls that held memory while they waited for more would wait for each other.
                self.memory = None;
                self.memory = Some(self.part().wait(bytes, Instant::now() + WRITE_STALL_TIMEOUT).await?);
            }
        }
        Ok(())
    }

    /// Writes a part of a message, of which `left` bytes are not written yet.
    async fn write(&mut self, mut bytes: &[u8], left: &mut usize) -> Result<(), Status> {
        while !bytes.is_empty() {
            if self.piece.len() == self.piece_bytes() {
                self.is_torn = true;
                self.send_piece().await?;
            }
            let room = self.piece_bytes() - self.piece.len();
            let (now, later) = bytes.split_at(bytes.len().min(room));
            self.piece.reserve_exact(if self.is_stream { room } else { room.min(*left) });
            self.piece.extend_from_slice(now);
            (bytes, *left) = (later, *left - now.len());
        }
        Ok(())
    }

    async fn send_piece(&mut self) -> Result<(), Status> {
        self.settle().await?;
        let bytes = Bytes::from(std::mem::take(&mut self.piece));
        // A small answer leaves together with its head and its status, and its call does not wait for that.
        let is_small_answer = !self.is_stream && self.memory.is_none();
        let piece = match self.permit.take_if(|_| is_small_answer) {
            Some(permit) => Piece::counted(bytes, permit),
            None => {
                let (piece, released) = Piece::watched(bytes);
                self.released = Some(released);
                piece
            }
        };
        Ok(self.open()?.send_data(piece, false)?)
    }

    /// Sends all that was added, and releases its memory.
    pub(super) async fn flush(&mut self) -> Result<(), Status> {
        if !self.piece.is_empty() {
            self.send_piece().await?;
        }
        self.is_torn = false;
        if self.is_stream && self.memory.is_some() {
            self.settle().await?;
            self.memory = None;
        }
        Ok(())
    }

    /// Waits until h2 has let go of the last piece, or gives up on the client.
    pub(super) async fn settle(&mut self) -> Result<(), Status> {
        let (part, mut waited) = (self.part(), Duration::ZERO);
        let patience = if self.is_stream { PRESSED_STREAM_TIMEOUT } else { PRESSED_ANSWER_TIMEOUT };
        while let Some(released) = &mut self.released
            && released.try_recv() == Err(oneshot::error::TryRecvError::Empty)
            && Box::pin(timeout(patience, released)).await.is_err()
        {
            waited += patience;
            if waited >= WRITE_STALL_TIMEOUT || part.evicts_slow_readers() {
                self.is_torn = true;
                return Err(Status::UNAVAILABLE.because("the client does not read"));
            }
        }
        self.released = None;
        Ok(())
    }

    /// Ends the call. What was added since the last flush is dropped.
    pub(super) async fn finish(&mut self, status: &Status) {
        let Some(sending) = &mut self.sending else { return refuse(&mut self.respond, status) };
        if !self.is_torn && sending.send_trailers(status.to_headers()).is_ok() && self.settle().await.is_ok()
        {
            return;
        }
        // Clients take the first reason for UNAVAILABLE, and resume. They would also repeat a write after it.
        self.respond.send_reset(if self.is_stream { Reason::REFUSED_STREAM } else { Reason::INTERNAL_ERROR });
    }
}

/// Fetches the value of the first slot, and further missing ones up to the size of a batch.
async fn fetch(share: &Share, slots: &mut [Slot], consistency: Consistency) -> Result<(), Status> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    for slot in slots.iter_mut().take(MAX_BATCH_VALUES) {
        if slot.value.is_none() {
            bytes += slot.length;
            if bytes > VALUE_BATCH_BYTES && !batch.is_empty() {
                break;
            }
            batch.push(slot);
        }
    }
    let _turn = share.value_reads.wait(1, Instant::now() + WRITE_STALL_TIMEOUT).await?;
    let question = Question::Values(batch.iter().map(|slot| slot.place).collect());
    let deadline = Instant::now() + MAX_ETCD_CALL_TIME;
    let read = |consistency| {
        Box::pin(share.keyspace.read(question.clone(), VALUE_BATCH_BYTES, consistency, deadline))
    };
    let answer = match read(consistency).await {
        // This replica may be behind the one that has given the records.
        Err(_) if consistency == Consistency::Stale => read(Consistency::Linearizable).await,
        answer => answer,
    };
    let Answer::Values(values) = answer? else { return Err(Status::unexpected()) };
    if values.is_empty() || batch.iter().zip(&values).any(|(slot, value)| slot.length != value.len()) {
        return Err(Status::unexpected());
    }
    batch.into_iter().zip(values).for_each(|(slot, value)| slot.value = Some(value));
    Ok(())
}
