//! Joins the writes of an HTTP/2 connection. h2 flushes after every frame of more than 256 bytes, so a
//! hundred answers would take a hundred system calls. An idle connection has no buffer here.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf as _, BytesMut};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The most bytes that are held back.
const MAX_CORKED_BYTES: usize = 64 << 10;

/// A socket with or without TLS. As a trait object, it has h2 compiled only once.
pub(crate) trait Socket: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Socket for S {}

/// A socket that h2 and the loop around h2 share, within one task.
pub(super) struct Cork(Mutex<Corked>);

struct Corked {
    socket: Box<dyn Socket>,
    unsent: BytesMut,
    defers_flushes: bool,
    /// Whether the socket has not taken all that it was offered.
    is_blocked: bool,
}

impl Cork {
    pub(super) fn new(socket: Box<dyn Socket>) -> Self {
        Self(Mutex::new(Corked { socket, unsent: BytesMut::new(), defers_flushes: false, is_blocked: false }))
    }

    /// Adds a frame that h2 knows nothing of. h2 must be between two frames.
    pub(super) fn append(&self, frame: &[u8]) {
        self.0.lock().unsent.extend_from_slice(frame);
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.0.lock().is_blocked
    }

    /// Polls h2, and flushes only once h2 has nothing more to do. After a result, the caller polls again.
    pub(super) fn gather<T>(
        &self,
        cx: &mut Context<'_>,
        poll: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        self.0.lock().defers_flushes = true;
        let polled = poll(cx);
        let mut corked = self.0.lock();
        corked.defers_flushes = false;
        if polled.is_pending() && !corked.is_blocked && !matches!(corked.poll_flush(cx), Poll::Ready(Ok(())))
        {
            // The next flush of h2 meets the same stall or error, and handles it.
            cx.waker().wake_by_ref();
        }
        polled
    }
}

impl Corked {
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_blocked = true;
        while !self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.socket).poll_write(cx, &self.unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.unsent.advance(written),
            }
        }
        ready!(Pin::new(&mut self.socket).poll_flush(cx))?;
        self.is_blocked = false;
        Poll::Ready(Ok(()))
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.defers_flushes && !self.is_blocked {
            return Poll::Ready(Ok(()));
        }
        self.poll_send(cx).map_ok(|()| self.unsent = BytesMut::new())
    }
}

impl AsyncRead for &Cork {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().socket).poll_read(cx, to)
    }
}

impl AsyncWrite for &Cork {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(from)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        from: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut corked = self.0.lock();
        if corked.is_blocked || corked.unsent.len() >= MAX_CORKED_BYTES {
            ready!(corked.poll_send(cx))?;
        }
        let before = corked.unsent.len();
        for slice in from {
            let room = MAX_CORKED_BYTES - corked.unsent.len();
            corked.unsent.extend_from_slice(&slice[..slice.len().min(room)]);
        }
        Poll::Ready(Ok(corked.unsent.len() - before))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.lock().poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut corked = self.0.lock();
        ready!(corked.poll_send(cx))?;
        Pin::new(&mut corked.socket).poll_shutdown(cx)
    }
}
