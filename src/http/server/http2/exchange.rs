//! One request of an HTTP/2 connection, and its response. The app sees the request as an intermediary would
//! pass it on over HTTP/1.1 (RFC 9113, section 8), so the same rules judge both.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll, ready},
};

use axum::{Router, response::Response};
use bytes::Bytes;
use h2::{Reason, RecvStream, SendStream, server::SendResponse};
use http_body_util::BodyExt as _;
use hyper::{
    Request, StatusCode,
    body::{Body, Frame, SizeHint},
    header::{CONNECTION, CONTENT_LENGTH, DATE, EXPECT, HOST, HeaderValue, TRANSFER_ENCODING},
    http::request::Parts,
};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use tower_service::Service as _;

use crate::{
    http::{
        limits::{
            LINGER_TIMEOUT, MIN_HTTP2_STREAMED_BYTES, MIN_READ_WINDOW_BYTES, PRESSED_STALL_TIMEOUT,
            WRITE_STALL_TIMEOUT,
        },
        server::{
            piece::Piece,
            signals::{ClientConnection, Signals},
        },
    },
    runtime::clock,
};

/// Serves a request until its response is written, or given up.
pub(super) async fn serve(
    mut app: Router,
    client: ClientConnection,
    request: Request<RecvStream>,
    respond: SendResponse<Piece>,
) {
    let (addr, (mut head, body)) = (client.addr, request.into_parts());
    translate(&mut head, !body.is_end_stream());
    let signals = Arc::clone(&client.signals);
    head.extensions.insert(client);
    let stream = Arc::new(Mutex::new(Stream { body, respond }));
    let upload = Upload {
        stream: Arc::clone(&stream),
        bytes_left: head.headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok()),
        expects_continue: head
            .headers
            .get(EXPECT)
            .is_some_and(|what| what.as_bytes().eq_ignore_ascii_case(b"100-continue")),
    };
    let mut answering = pin!(app.call(Request::from_parts(head, upload)));
    let answer = poll_fn(|cx| {
        let answer = answering.as_mut().poll(cx);
        if signals.is_waiting.load(Relaxed)
            && !signals.is_gone.load(Relaxed)
            && stream.lock().respond.poll_reset(cx).is_ready()
        {
            signals.set_gone();
        }
        answer
    });
    let Ok(response) = answer.await;
    // Some clients read a response only when they have sent all of their body.
    let discard = async { while let Some(Ok(_)) = poll_fn(|cx| stream.lock().poll_data(cx)).await {} };
    if let (Err(error), _) = tokio::join!(send(&stream, response, &signals), timeout(LINGER_TIMEOUT, discard))
    {
        tracing::debug!(%addr, %error, "send an HTTP/2 response");
    }
}

/// Gives a head the headers that it would have in HTTP/1.1.
fn translate(head: &mut Parts, has_body: bool) {
    for value in head.headers.values_mut() {
        let trimmed = value.as_bytes().trim_ascii();
        if trimmed.len() < value.len()
            && let Ok(trimmed) = HeaderValue::from_bytes(trimmed)
        {
            *value = trimmed;
        }
    }
    if let Some(Ok(host)) = head.uri.authority().map(|authority| authority.as_str().try_into()) {
        head.headers.entry(HOST).or_insert(host);
    }
    if has_body && !head.headers.contains_key(CONTENT_LENGTH) {
        head.headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    }
}

async fn send(stream: &Mutex<Stream>, response: Response, signals: &Signals) -> Result<(), h2::Error> {
    let (mut head, mut body) = response.into_parts();
    head.headers.remove(CONNECTION);
    if matches!(head.status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED) {
        head.headers.remove(CONTENT_LENGTH);
    }
    if let Ok(date) = httpdate::fmt_http_date(clock::machine_time()).try_into() {
        head.headers.insert(DATE, date);
    }
    let is_whole = body.size_hint().exact().is_some();
    let piece_bytes = if is_whole { MIN_READ_WINDOW_BYTES } else { MIN_HTTP2_STREAMED_BYTES };
    let mut has_ended = body.is_end_stream();
    let mut sending = stream.lock().respond.send_response(Response::from_parts(head, ()), has_ended)?;
    while !has_ended {
        let frame = tokio::select! {
            biased;
            frame = body.frame() => frame,
            reset = poll_fn(|cx| sending.poll_reset(cx)), if signals.is_waiting.load(Relaxed) => {
                return Err(reset?.into());
            }
        };
        let Some(frame) = frame else { return write(&mut sending, Bytes::new(), true, signals).await };
        let mut bytes = frame.map_err(|_| Reason::INTERNAL_ERROR)?.into_data().unwrap_or_default();
        while !bytes.is_empty() {
            let piece = bytes.split_to(bytes.len().min(piece_bytes));
            has_ended = bytes.is_empty() && body.is_end_stream();
            write(&mut sending, piece, has_ended, signals).await?;
        }
    }
    Ok(())
}

/// Sends bytes, and waits until h2 has let go of them. Waiting for the client's window would not do: a client
/// can take it back, and h2 would then keep the bytes for ever.
async fn write(
    sending: &mut SendStream<Piece>,
    bytes: Bytes,
    is_last: bool,
    signals: &Signals,
) -> Result<(), h2::Error> {
    let (piece, mut released) = Piece::watched(bytes);
    sending.send_data(piece, is_last)?;
    let since = Instant::now();
    let patience = if signals.is_waiting.load(Relaxed) { PRESSED_STALL_TIMEOUT } else { WRITE_STALL_TIMEOUT };
    while timeout(patience, &mut released).await.is_err() {
        if since.elapsed() >= WRITE_STALL_TIMEOUT || signals.evicts_slow_readers() {
            sending.send_reset(Reason::CANCEL);
            return Err(Reason::CANCEL.into());
        }
    }
    Ok(())
}

/// Both directions of a stream.
struct Stream {
    body: RecvStream,
    respond: SendResponse<Piece>,
}

impl Stream {
    /// Returns the next bytes of the body. It ends only with `END_STREAM`; every earlier reset is an error.
    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, h2::Error>>> {
        let Some(bytes) = ready!(self.body.poll_data(cx)?) else { return Poll::Ready(None) };
        self.body.flow_control().release_capacity(bytes.len())?;
        Poll::Ready(Some(Ok(bytes)))
    }
}

/// The body of a request.
struct Upload {
    stream: Arc<Mutex<Stream>>,
    /// By the `Content-Length`, which h2 enforces.
    bytes_left: Option<u64>,
    expects_continue: bool,
}

impl Body for Upload {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        let this = self.get_mut();
        let mut stream = this.stream.lock();
        if std::mem::take(&mut this.expects_continue) {
            let mut go_on = Response::new(());
            *go_on.status_mut() = StatusCode::CONTINUE;
            stream.respond.send_informational(go_on)?;
        }
        stream.poll_data(cx).map_ok(|bytes| {
            this.bytes_left = this.bytes_left.map(|left| left.saturating_sub(bytes.len() as u64));
            Frame::data(bytes)
        })
    }

    fn is_end_stream(&self) -> bool {
        self.stream.lock().body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.bytes_left.map(SizeHint::with_exact).unwrap_or_default()
    }
}
