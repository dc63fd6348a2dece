//! Reads the messages of a call. In gRPC's framing, a message follows a flag and four bytes of length.

use bytes::Bytes;
use h2::RecvStream;

use super::{
    share::{Memory, Part},
    status::Status,
};
use crate::http::limits::SMALL_BODY_BYTES;

/// The bytes before a message.
pub(super) const PREFIX_BYTES: usize = 5;
/// The largest request of a unary call, in bytes.
const MAX_ETCD_REQUEST_BYTES: usize = 1_536 << 10;
/// The largest request on a stream, in bytes. It has at most two keys, and needs no reservation.
const MAX_ETCD_STREAM_REQUEST_BYTES: usize = 16 << 10;

/// Cuts bytes into messages, however they arrive.
#[derive(Default)]
pub(super) struct Framing {
    /// The newest bytes. They are replaced only after [`Self::take`] has returned nothing.
    pub(super) arrived: Bytes,
    /// The beginning of a prefix or of a message.
    partial: Vec<u8>,
    /// The length of the message whose prefix has been read.
    length: Option<usize>,
}

impl Framing {
    /// Returns the next message, if all of it has arrived.
    pub(super) fn take(&mut self, most_bytes: usize) -> Result<Option<Bytes>, Status> {
        if self.length.is_none() {
            self.length = match self.take_bytes(PREFIX_BYTES).as_deref() {
                None => None,
                Some(&[0, a, b, c, d]) => Some(u32::from_be_bytes([a, b, c, d]) as usize),
                Some([1, ..]) => {
                    return Err(Status::UNIMPLEMENTED.because("send messages without compression"));
                }
                Some(_) => return Err(Status::INVALID.because("the body is no gRPC message")),
            };
        }
        match self.length {
            Some(length) if length > most_bytes => {
                Err(Status::TOO_LARGE.because(format!("the limit is {most_bytes} bytes")))
            }
            length => Ok(length.and_then(|length| self.take_bytes(length)).inspect(|_| self.length = None)),
        }
    }

    fn take_bytes(&mut self, count: usize) -> Option<Bytes> {
        let missing = count - self.partial.len();
        let bytes = self.arrived.split_to(missing.min(self.arrived.len()));
        if bytes.len() == count {
            return Some(bytes);
        }
        if !bytes.is_empty() {
            self.partial.reserve_exact(missing);
            self.partial.extend_from_slice(&bytes);
        }
        // Even an empty slice may keep the connection's buffer.
        if self.arrived.is_empty() {
            self.arrived = Bytes::new();
        }
        (bytes.len() == missing).then(|| std::mem::take(&mut self.partial).into())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.length.is_none() && self.partial.is_empty() && self.arrived.is_empty()
    }
}

/// The receiving side of a call.
pub(super) struct Inbox<'c> {
    body: &'c mut RecvStream,
    framing: Framing,
}

impl<'c> Inbox<'c> {
    pub(super) fn new(body: &'c mut RecvStream) -> Self {
        Self { body, framing: Framing::default() }
    }

    /// Waits for more bytes. Returns false once the client has closed its side.
    async fn receive(&mut self) -> Result<bool, Status> {
        match self.body.data().await.transpose()? {
            Some(bytes) => {
                self.body.flow_control().release_capacity(bytes.len())?;
                self.framing.arrived = bytes;
                Ok(true)
            }
            None if self.framing.is_empty() => Ok(false),
            None => Err(Status::INVALID.because("the request ends within a message")),
        }
    }

    /// Returns the next message of a stream. The future may be dropped.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            let message = self.framing.take(MAX_ETCD_STREAM_REQUEST_BYTES)?;
            if message.is_some() || !self.receive().await? {
                return Ok(message);
            }
        }
    }

    /// Returns the message of a unary call. It does not wait for memory: its unread bytes would close the
    /// connection's window to the calls that hold the memory.
    pub(super) async fn only(mut self, bodies: &Part) -> Result<(Bytes, Option<Memory>), Status> {
        let not_one = || Status::INVALID.because("this call takes exactly one message");
        let (mut message, mut memory) = (None, None);
        while self.receive().await? {
            if message.is_none() {
                message = self.framing.take(MAX_ETCD_REQUEST_BYTES)?;
            }
            if !self.framing.arrived.is_empty() {
                return Err(not_one());
            }
            let bytes = self.framing.length.or(message.as_ref().map(Bytes::len)).unwrap_or(0);
            if bytes > SMALL_BODY_BYTES && memory.is_none() {
                memory = Some(bodies.take(bytes)?);
            }
        }
        Ok((message.ok_or_else(not_one)?, memory))
    }

    /// Reads a request to its end. Some clients read a status only when they have sent everything.
    pub(super) async fn discard(mut self) {
        while matches!(self.receive().await, Ok(true)) {}
    }
}
