//! The byte stream of an HTTP/2 connection, between the socket and h2.
//!
//! h2 cuts a path off at a `#` and does not report it, so that `DELETE /data/t/row#2/c` would remove the
//! whole row. The guard therefore decodes a copy of the frames first. It uses h2's own decoder with the same
//! settings, so the two cannot read a head differently. A connection that begins with a gRPC call does
//! without that decoder, which would nearly double its memory, and therefore reaches no route.
//!
//! The guard also ends a connection whose client does not read.

use std::{
    collections::BTreeSet,
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf as _, Bytes, BytesMut};
use futures_util::{FutureExt as _, StreamExt as _};
use h2::{Codec, StreamId, frame::Frame, proto};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, Join, ReadBuf, Sink, join, sink},
    time::{Sleep, sleep},
};

use crate::http::limits::{MAX_HTTP2_HEAD_BYTES, MAX_HTTP2_UNANSWERED, WRITE_STALL_TIMEOUT};

/// Bytes before a client's first frame (RFC 9113, section 3.4); h2 checks them.
pub(super) const PREFACE_BYTES: usize = 24;

/// What the guard has found.
pub(crate) struct Findings {
    /// The streams whose path has a `#`; `None` once the frames cannot be followed any more.
    fragments: Mutex<Option<BTreeSet<u32>>>,
    /// `None` once it has been dismissed.
    decoder: Mutex<Option<Box<Decoder>>>,
}

type Decoder = Codec<Join<Copied, Sink>, Bytes>;

impl Default for Findings {
    fn default() -> Self {
        let mut decoder = Box::new(Codec::new(join(Copied::default(), sink())));
        decoder.set_max_recv_header_list_size(MAX_HTTP2_HEAD_BYTES);
        Self { fragments: Mutex::new(Some(BTreeSet::new())), decoder: Mutex::new(Some(decoder)) }
    }
}

impl Findings {
    /// Returns whether the path of a new stream has a `#`, if that is known.
    pub(crate) fn has_fragment(&self, stream: StreamId) -> Option<bool> {
        Some(self.fragments.lock().as_mut()?.remove(&stream.as_u32()))
    }

    /// Stops following the frames.
    pub(super) fn dismiss(&self) {
        (*self.fragments.lock(), *self.decoder.lock()) = (None, None);
    }
}

/// The socket that h2 reads from and writes to.
pub(crate) struct Guard<'f, S> {
    socket: S,
    findings: &'f Findings,
    preface_left: usize,
    /// Heads since everything was last written. h2 keeps a stream until its last frame is, even a reset one.
    unanswered: usize,
    /// Set while bytes wait for the client.
    stalled: Option<Pin<Box<Sleep>>>,
}

impl<'f, S> Guard<'f, S> {
    pub(crate) fn new(socket: S, findings: &'f Findings) -> Self {
        Self { socket, findings, preface_left: PREFACE_BYTES, unanswered: 0, stalled: None }
    }

    /// Decodes the bytes that h2 is about to get.
    fn inspect(&mut self, bytes: &[u8]) -> io::Result<()> {
        let mut decoder = self.findings.decoder.lock();
        let Some(decoder) = decoder.as_mut() else { return Ok(()) };
        let mut findings = self.findings.fragments.lock();
        let fragments = findings.as_mut().ok_or(io::ErrorKind::InvalidData)?;
        let preface = self.preface_left.min(bytes.len());
        self.preface_left -= preface;
        decoder.get_mut().reader_mut().0.extend_from_slice(&bytes[preface..]);
        while let Some(frame) = decoder.next().now_or_never() {
            match frame {
                Some(Ok(Frame::Headers(mut head))) => {
                    if head.pseudo_mut().path.as_ref().is_some_and(|path| path.contains('#')) {
                        fragments.insert(head.stream_id().into());
                    }
                    self.unanswered += 1;
                    if self.unanswered.max(fragments.len()) > MAX_HTTP2_UNANSWERED {
                        return Err(io::Error::other("too many requests without a response"));
                    }
                }
                Some(Ok(_) | Err(proto::Error::Reset(..))) => {}
                // h2 finds the same error, and tells the client.
                Some(Err(_)) | None => {
                    *findings = None;
                    break;
                }
            }
        }
        Ok(())
    }

    /// Gives up on a client that does not take the buffered bytes within [`WRITE_STALL_TIMEOUT`].
    fn limit_stall<T>(&mut self, cx: &mut Context<'_>, write: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if write.is_ready() {
            return write;
        }
        ready!(self.stalled.get_or_insert_with(|| Box::pin(sleep(WRITE_STALL_TIMEOUT))).poll_unpin(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Guard<'_, S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = to.filled().len();
        ready!(Pin::new(&mut self.socket).poll_read(cx, to))?;
        Poll::Ready(self.inspect(&to.filled()[before..]).inspect_err(|_| to.set_filled(before)))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Guard<'_, S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(from)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        from: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let write = Pin::new(&mut self.socket).poll_write_vectored(cx, from);
        self.limit_stall(cx, write)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flush = Pin::new(&mut self.socket).poll_flush(cx);
        if flush.is_ready() {
            (self.stalled, self.unanswered) = (None, 0);
        }
        self.limit_stall(cx, flush)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let shutdown = Pin::new(&mut self.socket).poll_shutdown(cx);
        self.limit_stall(cx, shutdown)
    }
}

/// The copied bytes that the decoder has not read. It needs no waking: it is polled after each addition.
#[derive(Default)]
pub(super) struct Copied(pub(super) BytesMut);

impl AsyncRead for Copied {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.0.is_empty() {
            return Poll::Pending;
        }
        let length = self.0.len().min(to.remaining());
        to.put_slice(&self.0[..length]);
        self.0.advance(length);
        Poll::Ready(Ok(()))
    }
}
