//! Follows the frames of a connection below h2, to give gRPC more streams than other clients.
//!
//! h2 fixes the number of streams before the first request shows the protocol. So h2 has gRPC's number, and
//! the client is first told the lower one. After a gRPC call it gets a further `SETTINGS`, whose
//! acknowledgement is kept from h2.
//!
//! h2 reads all that has arrived before it hands a request over. It therefore gets only a few heads at a
//! time.

use std::{
    future::poll_fn,
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf as _, BytesMut};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{authority::Mender, cork::Cork, guard::PREFACE_BYTES};
use crate::http::limits::{MAX_GRPC_STREAMS, MAX_HTTP2_STREAMS};

// These are from RFC 9113, sections 4 and 6.
const FRAME_HEADER_BYTES: usize = 9;
const FRAME_PAYLOAD_BYTES: usize = 16 << 10;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const SETTINGS_ACK: [u8; FRAME_HEADER_BYTES] = [0, 0, 0, SETTINGS, 1, 0, 0, 0, 0];
const CONCURRENT_STREAMS: [u8; 2] = [0, 3];

pub(super) struct Frames<'c> {
    pub(super) socket: &'c Cork,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    arrived: BytesMut,
    /// The bytes for h2.
    passed: BytesMut,
    /// The bytes before the next frame.
    left: usize,
    /// The heads that h2 may not have handed over yet.
    heads: usize,
    is_paused: bool,
    mender: Mender,
    has_greeted: bool,
    is_acknowledged: bool,
    owes_settings: bool,
    awaits_own_ack: bool,
}

impl<'c> Frames<'c> {
    pub(super) fn new(socket: &'c Cork) -> Self {
        Self { socket, state: Mutex::new(State { left: PREFACE_BYTES, ..State::default() }) }
    }

    /// Tells the client gRPC's number of streams.
    pub(super) fn widen(&self) {
        self.state.lock().owes_settings = true;
    }

    /// Lets further heads pass. Call it when h2 has no request left.
    pub(super) fn resume(&self, cx: &Context<'_>) {
        let mut state = self.state.lock();
        state.heads = 0;
        if std::mem::take(&mut state.is_paused) {
            cx.waker().wake_by_ref();
        }
    }

    /// Returns whether the client sends a request before it has heard from the server.
    pub(super) async fn has_request(&self) -> bool {
        poll_fn(|cx| {
            let (mut state, mut scratch) = (self.state.lock(), [0; 1_024]);
            while state.heads == 0
                && state.passed.len() < FRAME_PAYLOAD_BYTES
                && matches!(
                    ready!(state.poll_more(self.socket, cx, &mut ReadBuf::new(&mut scratch))),
                    Ok(true)
                )
            {}
            Poll::Ready(state.heads > 0)
        })
        .await
    }
}

impl State {
    /// Reads from the socket, and returns false at its end.
    fn poll_more(
        &mut self,
        mut socket: &Cork,
        cx: &mut Context<'_>,
        scratch: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<bool>> {
        let before = scratch.filled().len();
        ready!(Pin::new(&mut socket).poll_read(cx, scratch))?;
        let has_more = scratch.filled().len() > before;
        self.arrived.extend_from_slice(&scratch.filled()[before..]);
        scratch.set_filled(before);
        Poll::Ready(self.pass().map(|()| has_more))
    }

    /// Passes on as much of what has arrived as it can.
    fn pass(&mut self) -> io::Result<()> {
        loop {
            let rest = self.arrived.split_to(self.left.min(self.arrived.len()));
            self.left -= rest.len();
            self.passed.unsplit(rest);
            let Some(&header @ [a, b, c, kind, ..]) = self.arrived.first_chunk::<FRAME_HEADER_BYTES>() else {
                return Ok(());
            };
            let payload = u32::from_be_bytes([0, a, b, c]) as usize;
            if kind == HEADERS && self.heads >= MAX_HTTP2_STREAMS / 2 {
                self.is_paused = true;
                return Ok(());
            }
            // h2 ends a connection with a larger frame.
            if self.mender.wants(kind == HEADERS) && payload <= FRAME_PAYLOAD_BYTES {
                if self.arrived.len() < FRAME_HEADER_BYTES + payload {
                    return Ok(());
                }
                self.mender.take(&self.arrived.split_to(FRAME_HEADER_BYTES + payload), &mut self.passed)?;
            } else if header == SETTINGS_ACK
                && std::mem::replace(&mut self.is_acknowledged, true)
                && std::mem::take(&mut self.awaits_own_ack)
            {
                self.arrived.advance(FRAME_HEADER_BYTES);
            } else {
                self.left = FRAME_HEADER_BYTES + payload;
            }
            self.heads += usize::from(kind == HEADERS);
        }
    }
}

impl AsyncRead for &Frames<'_> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut state = self.state.lock();
        if !state.arrived.is_empty() {
            state.pass()?;
        }
        while state.passed.is_empty() {
            if state.is_paused {
                return Poll::Pending;
            }
            // An idle connection keeps no buffer.
            if state.arrived.is_empty() {
                (state.arrived, state.passed) = Default::default();
            }
            if !ready!(state.poll_more(self.socket, cx, to))? {
                break;
            }
        }
        let length = state.passed.len().min(to.remaining());
        to.put_slice(&state.passed[..length]);
        state.passed.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for &Frames<'_> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(from)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        from: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if std::mem::replace(&mut self.state.lock().has_greeted, true) {
            return Pin::new(&mut { self.socket }).poll_write_vectored(cx, from);
        }
        // The first write of h2 is its settings.
        let mut frame: Vec<u8> = from.iter().flat_map(|slice| slice.iter().copied()).collect();
        for setting in frame[FRAME_HEADER_BYTES..].as_chunks_mut::<6>().0 {
            if setting.starts_with(&CONCURRENT_STREAMS) {
                setting[2..].copy_from_slice(&(MAX_HTTP2_STREAMS as u32).to_be_bytes());
            }
        }
        self.socket.append(&frame);
        Poll::Ready(Ok(frame.len()))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.state.lock();
        // h2 flushes only between two frames.
        if std::mem::take(&mut state.owes_settings) {
            let (header, streams) = ([0, 0, 6, SETTINGS, 0, 0, 0, 0, 0], MAX_GRPC_STREAMS as u32);
            self.socket.append(&[&header[..], &CONCURRENT_STREAMS, &streams.to_be_bytes()].concat());
            state.awaits_own_ack = true;
        }
        Pin::new(&mut { self.socket }).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut { self.socket }).poll_shutdown(cx)
    }
}
