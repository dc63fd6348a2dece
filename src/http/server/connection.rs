//! The byte stream of a connection, between the socket and hyper. It exists for five reasons:
//!
//! - hyper answers a head that it cannot parse by itself, with an empty 400, 414 or 431. The stream
//!   replaces that response with a problem like every other.
//! - The kernel resets a connection that is closed with unread bytes, which destroys the response on its
//!   way to the client. The stream reads on for a while before it closes (RFC 9112, section 9.6).
//! - A client that does not read its response is disconnected after a while.
//! - hyper does not read while a request runs. The stream does so for one that waits, to see its client
//!   leave.
//! - During shutdown, a connection ends once it has been idle for a while. hyper's own shutdown would end
//!   it at once, and destroy a request that is just arriving.
//!
//! Invariant: bytes are replaced only while the connection is *quiet*: every response of ours has been handed
//! to the socket whole and no request has arrived since. Anything that hyper writes then can only be its own.

use std::{
    future::Future as _,
    io::{self, IoSlice},
    pin::Pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll, ready},
};

use bytes::{Buf as _, Bytes};
use quoring_api::units::display_size_bytes;
use rustix::net::{RecvFlags, recv};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    time::{Instant, Sleep, sleep_until},
};

use super::{
    framing::{Fault, Framing, LocatedFault},
    signals::Signals,
};
use crate::{
    cluster::peer::network::limit_unsent,
    http::{
        error::{Kind, Problem},
        limits::{
            LINGER_BYTES, LINGER_TIMEOUT, MAX_HEADER_BYTES, MAX_HEADERS, MAX_URL_BYTES,
            MIN_READ_WINDOW_BYTES, PRESSED_STALL_TIMEOUT, SHUTDOWN_IDLE_TIMEOUT, WRITE_STALL_TIMEOUT,
        },
        observer::REQUEST_ID,
    },
    runtime::{clock, tls::TlsStream, trace::RequestId},
};

/// A stream whose unread bytes can be seen at this end, and bounded towards the other.
pub(crate) trait Unread {
    /// Returns whether bytes have arrived that were not read yet.
    fn has_unread(&self) -> bool;

    /// Has the kernel accept few bytes that it cannot send yet.
    fn limit_unsent(&self) {}
}

impl Unread for TcpStream {
    fn has_unread(&self) -> bool {
        // Ask the kernel: the runtime may not have been notified of them yet.
        let peeked = recv(self, &mut [0_u8; 1], RecvFlags::PEEK | RecvFlags::DONTWAIT);
        peeked.is_ok_and(|(bytes, _)| bytes > 0)
    }

    fn limit_unsent(&self) {
        limit_unsent(self);
    }
}

impl Unread for TlsStream {
    fn has_unread(&self) -> bool {
        self.get_ref().0.tcp().has_unread()
    }

    fn limit_unsent(&self) {
        limit_unsent(self.get_ref().0.tcp());
    }
}

/// The socket that hyper reads from and writes to.
pub(crate) struct HttpStream<S> {
    socket: S,
    signals: Arc<Signals>,
    /// The unwritten rest of the response that replaces hyper's own.
    own_response: Bytes,
    framing: Framing,
    /// The fault in the head that hyper is about to refuse.
    fault: Option<LocatedFault>,
    /// Length of the request line so far, in bytes, while quiet; `None` once its end has arrived.
    request_line_bytes: Option<usize>,
    /// Set while the client is slow to read.
    stalled: Option<Stall>,
    /// When to close a connection that waits for a request; set only during shutdown.
    idle: Option<Pin<Box<Sleep>>>,
    lingering: Option<Linger>,
    /// The first byte of the next request, if it has arrived during a wait.
    ahead: Option<u8>,
    has_waited: bool,
}

/// The deadline of a client that is slow to read, and the number of bytes it has read meanwhile.
struct Stall {
    since: Instant,
    until: Pin<Box<Sleep>>,
    read_bytes: usize,
}

struct Linger {
    until: Pin<Box<Sleep>>,
    bytes_left: usize,
}

impl<S> HttpStream<S> {
    pub(crate) fn new(socket: S, signals: Arc<Signals>) -> Self {
        Self {
            socket,
            signals,
            own_response: Bytes::new(),
            framing: Framing::new(),
            fault: None,
            request_line_bytes: Some(0),
            stalled: None,
            idle: None,
            lingering: None,
            ahead: None,
            has_waited: false,
        }
    }

    /// Returns the socket, for a connection that continues in another protocol.
    pub(crate) fn into_socket(self) -> S {
        self.socket
    }

    fn is_quiet(&self) -> bool {
        !self.signals.in_request.load(Relaxed)
    }

    /// Records that hyper has nothing left to write: if the response had ended, all of it has been sent.
    fn all_written(&mut self) {
        if self.own_response.is_empty() {
            self.stalled = None;
        }
        self.signals.response_holds_memory.store(false, Relaxed);
        if self.signals.response_written.swap(false, Relaxed) {
            self.signals.in_request.store(false, Relaxed);
            self.request_line_bytes = Some(0);
        }
    }

    fn count_request_line(&mut self, read: &[u8]) {
        if let Some(bytes) = &mut self.request_line_bytes {
            match read.iter().position(|byte| *byte == b'\n') {
                Some(at) => {
                    *bytes += at;
                    if *bytes <= MAX_URL_BYTES {
                        self.request_line_bytes = None;
                    }
                }
                None => *bytes += read.len(),
            }
        }
    }

    /// Returns the problem to send in place of a response that hyper wrote by itself.
    fn replacement(&self, head: &[u8]) -> Option<Problem> {
        let status = head.strip_prefix(b"HTTP/1.1 ")?.get(..3)?;
        let line_too_long = self.request_line_bytes.is_some_and(|bytes| bytes > MAX_URL_BYTES);
        let next = self.signals.requests.load(Relaxed) + 1;
        let fault = self.fault.filter(|found| found.request == next).map(|found| found.fault);
        Some(match status {
            b"400" | b"431" if fault == Some(Fault::Length) => {
                Problem::new(Kind::TooLarge, "the Content-Length is over the limit of all requests")
            }
            b"400" if fault == Some(Fault::Http2) => {
                Problem::invalid("HTTP/2 needs a new connection, and with TLS h2 in the handshake (ALPN)")
            }
            b"414" => uri_too_long(),
            b"431" if line_too_long => uri_too_long(),
            b"431" => headers_too_large(),
            b"400" => Problem::invalid("this is not an HTTP/1.1 request"),
            _ => return None,
        })
    }

    /// Follows the framing of the bytes just read. If the client begins to speak HTTP/2, hyper is shown
    /// only the first line, because it does not answer a whole preface.
    fn follow(&mut self, buffer: &mut ReadBuf<'_>, before: usize) {
        let Some(found) = self.framing.read(&buffer.filled()[before..]) else { return };
        if found.fault == Fault::Http2 {
            buffer.set_filled(before + found.line_end);
        }
        self.signals.fragment.store(found.fault == Fault::Fragment, Relaxed);
        self.signals.last_request.store(found.request, Relaxed);
        self.fault = Some(found);
    }

    fn replace(&mut self, head: &[u8]) -> bool {
        if !self.is_quiet() || !self.own_response.is_empty() {
            return false;
        }
        let Some(problem) = self.replacement(head) else { return false };
        self.own_response = render(&problem);
        self.signals.set_body_unread(true);
        true
    }
}

/// Returns the problem of a request target over its limit.
pub(crate) fn uri_too_long() -> Problem {
    Problem::new(
        Kind::UriTooLong,
        format!("the URL is too long: the limit is {}", display_size_bytes(MAX_URL_BYTES as u64)),
    )
}

/// Returns the problem of headers over their limit.
pub(crate) fn headers_too_large() -> Problem {
    let most = display_size_bytes(MAX_HEADER_BYTES as u64);
    Problem::new(
        Kind::HeadersTooLarge,
        format!("the headers are too large: the limit is {MAX_HEADERS} headers and {most} in total"),
    )
}

/// Renders a problem as a whole HTTP/1.1 message, the last of its connection.
fn render(problem: &Problem) -> Bytes {
    let status = problem.kind.problem_type().status;
    let id = RequestId::random();
    let body = serde_json::to_string(&problem.to_json(Some(id))).unwrap_or_default();
    let reason = status.canonical_reason().unwrap_or("");
    let date = httpdate::fmt_http_date(clock::machine_time());
    let head = format!(
        "HTTP/1.1 {code} {reason}\r\ncontent-type: application/problem+json\r\ncontent-length: {length}\r\n\
         cache-control: no-store\r\nconnection: close\r\ndate: {date}\r\n{REQUEST_ID}: {id}\r\n\r\n",
        code = status.as_u16(),
        length = body.len(),
    );
    Bytes::from(head + &body)
}

impl<S: AsyncWrite + Unpin> HttpStream<S> {
    fn poll_own_response(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.own_response.is_empty() {
            let written = ready!(Pin::new(&mut self.socket).poll_write(cx, &self.own_response))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.own_response.advance(written);
        }
        Poll::Ready(Ok(()))
    }

    /// Gives up on a client that reads nothing for [`WRITE_STALL_TIMEOUT`], or less than
    /// [`MIN_READ_WINDOW_BYTES`] in that time while its response holds memory. An event stream has less time
    /// while its node needs it gone.
    fn limit_stall<T>(
        &mut self,
        cx: &mut Context<'_>,
        write: Poll<io::Result<T>>,
        bytes: impl Fn(&T) -> usize,
    ) -> Poll<io::Result<T>> {
        if let Poll::Ready(written) = &write {
            if let Some(stalled) = &mut self.stalled {
                stalled.read_bytes += written.as_ref().map_or(0, bytes);
                if !self.signals.response_holds_memory.load(Relaxed)
                    || stalled.read_bytes >= MIN_READ_WINDOW_BYTES
                {
                    self.stalled = None;
                }
            }
            return write;
        }
        let signals = &self.signals;
        let stalled = self.stalled.get_or_insert_with(|| {
            let since = Instant::now();
            let patience =
                if signals.is_waiting.load(Relaxed) { PRESSED_STALL_TIMEOUT } else { WRITE_STALL_TIMEOUT };
            Stall { since, until: Box::pin(sleep_until(since + patience)), read_bytes: 0 }
        });
        while stalled.until.as_mut().poll(cx).is_ready() {
            if stalled.since.elapsed() >= WRITE_STALL_TIMEOUT || signals.evicts_slow_readers() {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            stalled.until.as_mut().reset(Instant::now() + PRESSED_STALL_TIMEOUT);
        }
        Poll::Pending
    }
}

impl<S: Unread> HttpStream<S> {
    /// Handles a read that found nothing. Between two requests during shutdown, it reports the end of the
    /// stream after [`SHUTDOWN_IDLE_TIMEOUT`]; hyper takes that for the client's end, and closes.
    fn poll_idle(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let between_requests = self.is_quiet() && self.request_line_bytes == Some(0);
        if !between_requests || !self.signals.is_shutting_down() {
            self.idle = None;
            return Poll::Pending;
        }
        let idle =
            self.idle.get_or_insert_with(|| Box::pin(sleep_until(Instant::now() + SHUTDOWN_IDLE_TIMEOUT)));
        ready!(idle.as_mut().poll(cx));
        // A request that has just arrived wakes the task like any other.
        if self.socket.has_unread() { Poll::Pending } else { Poll::Ready(Ok(())) }
    }
}

impl<S: AsyncRead + Unpin> HttpStream<S> {
    /// Tells a waiting request when its client has closed its side. A client that sends more is still there.
    fn notice_leaving(&mut self, cx: &mut Context<'_>) {
        let signals = &self.signals;
        if !signals.is_waiting.load(Relaxed) || signals.is_gone.load(Relaxed) || self.ahead.is_some() {
            return;
        }
        let mut byte = [0];
        let mut buffer = ReadBuf::new(&mut byte);
        if let Poll::Ready(read) = Pin::new(&mut self.socket).poll_read(cx, &mut buffer) {
            self.ahead = read.ok().and(buffer.filled().first().copied());
            if self.ahead.is_none() {
                signals.set_gone();
            }
        }
    }
}

impl<S: AsyncRead + Unread + Unpin> AsyncRead for HttpStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buffer.filled().len();
        let ahead = this.ahead.take_if(|_| buffer.remaining() > 0);
        buffer.put_slice(ahead.as_slice());
        match Pin::new(&mut this.socket).poll_read(cx, buffer) {
            Poll::Ready(read) => read?,
            Poll::Pending if ahead.is_some() => {}
            Poll::Pending => return this.poll_idle(cx),
        }
        this.idle = None;
        this.follow(buffer, before);
        if this.is_quiet() {
            this.count_request_line(&buffer.filled()[before..]);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unread + Unpin> AsyncWrite for HttpStream<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if this.replace(bytes) {
            return Poll::Ready(Ok(bytes.len()));
        }
        let write = Pin::new(&mut this.socket).poll_write(cx, bytes);
        this.limit_stall(cx, write, |written| *written)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        // hyper's own responses have no body: the first slice is all of it.
        if let Some(head) = slices.first()
            && this.replace(head)
        {
            return Poll::Ready(Ok(slices.iter().map(|slice| slice.len()).sum()));
        }
        let write = Pin::new(&mut this.socket).poll_write_vectored(cx, slices);
        this.limit_stall(cx, write, |written| *written)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        // hyper flushes whenever it has polled the request.
        this.notice_leaving(cx);
        if !this.has_waited && this.signals.is_waiting.load(Relaxed) {
            // The kernel otherwise takes more only after megabytes have left, and a steady reader of a stream
            // would seem to have stalled.
            this.socket.limit_unsent();
            this.has_waited = true;
        }
        let flush = match this.poll_own_response(cx) {
            Poll::Ready(Ok(())) => Pin::new(&mut this.socket).poll_flush(cx),
            other => other,
        };
        // TLS buffers what a slow client does not read.
        if flush.is_ready() {
            this.all_written();
        }
        this.limit_stall(cx, flush, |()| 0)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.lingering.is_none() {
            let response = this.poll_own_response(cx);
            ready!(this.limit_stall(cx, response, |()| 0))?;
            // TLS has a last message to write.
            let shutdown = Pin::new(&mut this.socket).poll_shutdown(cx);
            ready!(this.limit_stall(cx, shutdown, |()| 0))?;
            if !this.signals.linger.load(Relaxed) {
                return Poll::Ready(Ok(()));
            }
        }
        let linger = this.lingering.get_or_insert_with(|| Linger {
            until: Box::pin(sleep_until(Instant::now() + LINGER_TIMEOUT)),
            bytes_left: LINGER_BYTES,
        });
        let mut scratch = [0; 8 << 10];
        loop {
            if linger.bytes_left == 0 || linger.until.as_mut().poll(cx).is_ready() {
                return Poll::Ready(Ok(()));
            }
            let mut buffer = ReadBuf::new(&mut scratch);
            match ready!(Pin::new(&mut this.socket).poll_read(cx, &mut buffer)) {
                Ok(()) if buffer.filled().is_empty() => return Poll::Ready(Ok(())),
                // The client is gone: there is nothing left to wait for.
                Err(_) => return Poll::Ready(Ok(())),
                Ok(()) => linger.bytes_left = linger.bytes_left.saturating_sub(buffer.filled().len()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    //! Tests of the stream under a connection, over in-memory sockets.

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};

    use super::*;

    /// A response that hyper writes by itself.
    const OWN: &[u8] = b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n";

    impl Unread for DuplexStream {
        fn has_unread(&self) -> bool {
            false
        }
    }

    fn stream() -> (HttpStream<DuplexStream>, DuplexStream, Arc<Signals>) {
        let (socket, other_end) = duplex(1 << 20);
        let signals = Arc::new(Signals::default());
        (HttpStream::new(socket, Arc::clone(&signals)), other_end, signals)
    }

    async fn all(stream: HttpStream<DuplexStream>, mut other_end: DuplexStream) -> Vec<u8> {
        drop(stream);
        let mut received = Vec::new();
        other_end.read_to_end(&mut received).await.unwrap();
        received
    }

    #[tokio::test]
    async fn parser_error_becomes_a_problem() {
        let (mut stream, other_end, _) = stream();
        stream.write_all(OWN).await.unwrap();
        stream.flush().await.unwrap();
        let received = String::from_utf8(all(stream, other_end).await).unwrap();
        assert!(received.starts_with("HTTP/1.1 400 Bad Request\r\ncontent-type: application/problem+json"));
        assert!(received.ends_with("}"), "{received}");
    }

    #[tokio::test]
    async fn value_that_looks_like_a_parser_error_is_unchanged() {
        for vectored in [false, true] {
            let (mut stream, other_end, signals) = stream();
            let head = b"HTTP/1.1 200 OK\r\n\r\n";
            signals.request_began();
            stream.write_all(head).await.unwrap();
            // The body, and with it the end of the response, has been handed over, but is not sent yet.
            signals.response_written();
            if vectored {
                let written = stream.write_vectored(&[IoSlice::new(OWN)]).await.unwrap();
                assert_eq!(written, OWN.len());
            } else {
                stream.write_all(OWN).await.unwrap();
            }
            stream.flush().await.unwrap();
            assert_eq!(all(stream, other_end).await, [head, OWN].concat());
        }
    }

    #[tokio::test]
    async fn response_ends_only_once_flushed() {
        let (mut stream, other_end, signals) = stream();
        signals.request_began();
        stream.flush().await.unwrap();
        stream.write_all(OWN).await.unwrap();
        signals.response_written();
        stream.flush().await.unwrap();
        stream.write_all(OWN).await.unwrap();
        stream.flush().await.unwrap();
        let received = all(stream, other_end).await;
        assert!(received.starts_with(OWN) && received.ends_with(b"}"));
        assert!(received.len() > 2 * OWN.len());
    }

    #[tokio::test]
    async fn long_request_line_differs_from_long_headers() {
        let own = b"HTTP/1.1 431 Request Header Fields Too Large\r\ncontent-length: 0\r\n\r\n";
        let line = vec![b'x'; MAX_URL_BYTES + 1];
        for (sent, status) in [(line.clone(), 414), ([b"GET / HTTP/1.1\n", line.as_slice()].concat(), 431)] {
            let (mut stream, mut other_end, _) = stream();
            other_end.write_all(&sent).await.unwrap();
            let mut read = vec![0; sent.len()];
            stream.read_exact(&mut read).await.unwrap();
            stream.write_all(own).await.unwrap();
            stream.flush().await.unwrap();
            let received = String::from_utf8(all(stream, other_end).await).unwrap();
            assert!(received.starts_with(&format!("HTTP/1.1 {status} ")), "{received}");
        }
    }

    #[tokio::test]
    async fn a_connection_that_lingers_reads_to_the_end() {
        let (mut stream, mut other_end, signals) = stream();
        signals.set_body_unread(true);
        let closing = tokio::spawn(async move {
            stream.shutdown().await.unwrap();
            stream
        });
        // More than the stream holds: writing it succeeds only if the stream is read.
        other_end.write_all(&vec![0; 4 << 20]).await.unwrap();
        other_end.shutdown().await.unwrap();
        closing.await.unwrap();
    }
}
