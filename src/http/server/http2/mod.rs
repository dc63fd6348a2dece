//! HTTP/2 (RFC 9113), for clients that choose it in their TLS handshake, or begin with it in plain text. The
//! same app responds as over HTTP/1.1, within the same limits.
//!
//! A gRPC call has a service and limits of its own. It runs in its connection's task, so that all answers
//! which are ready leave in one write.
//!
//! This module uses h2 without hyper, which takes an upload that is reset with `NO_ERROR` for a whole one,
//! and cannot give up on a response that is not read.
//!
//! Invariant: a request counts against the limits until its work has ended, even if the client has reset its
//! stream or closed the connection. Resets therefore start no additional work (CVE-2023-44487).
//! A request that waits counts against the limits on waiters instead, and ends with its stream.

mod authority;
mod cork;
mod exchange;
mod frames;
pub(in crate::http) mod guard;

use std::{future::poll_fn, pin::pin, sync::Arc};

use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use h2::{Ping, PingPong, Reason, server::Connection};
use tokio::{
    io::{self, AsyncReadExt as _},
    task::{JoinSet, coop::unconstrained},
    time::{Instant, sleep, timeout},
};

use self::{
    authority::is_grpc,
    cork::{Cork, Socket},
    frames::Frames,
    guard::{Findings, Guard},
};
use super::{
    piece::Piece,
    shared::Server,
    signals::{ClientConnection, Security},
};
use crate::cluster::router::reach::Reach;
use crate::http::limits::{
    GRPC_PING_INTERVAL, HTTP2_SMALL_FRAMES_BYTES, HTTP2_WINDOW_BYTES, LINGER_BYTES, LINGER_TIMEOUT,
    MAX_CONNECTION_BUFFER_BYTES, MAX_GRPC_STREAMS, MAX_HTTP2_HEAD_BYTES, MAX_HTTP2_RUNNING,
    MAX_HTTP2_STREAMS, MAX_HTTP2_UNANSWERED, SHUTDOWN_IDLE_TIMEOUT,
};

/// The work of a connection.
#[derive(Default)]
struct Running {
    /// A task returns whether its request has waited.
    requests: JoinSet<bool>,
    calls: FuturesUnordered<BoxFuture<'static, ()>>,
}

impl Running {
    fn count(&self) -> usize {
        self.requests.len() + self.calls.len()
    }

    /// Runs the calls until one has ended, or a request has. They do not use up the task's turn, because the
    /// socket could then not be written.
    async fn next_end(&mut self) -> Option<bool> {
        tokio::select! {
            biased;
            Some(()) = unconstrained(self.calls.next()) => Some(false),
            Some(has_waited) = self.requests.join_next() => Some(has_waited.unwrap_or(false)),
            else => None,
        }
    }
}

/// Serves a connection until it has ended, and all its requests have.
pub(in crate::http) async fn serve(server: Server, socket: Box<dyn Socket>, client: ClientConnection) {
    let (socket, client) = (Cork::new(socket), Arc::new(client));
    let (findings, mut running) = (Findings::default(), Running::default());
    let frames = Frames::new(&socket);
    // gRPC's clients wait for the server's first frame. Without it they take the node for dead, and call the
    // other nodes. Probes, browsers and curl do not wait.
    if server.gateway.reach() == Reach::CutOff
        && timeout(LINGER_TIMEOUT, frames.has_request()).await != Ok(true)
    {
        return;
    }
    let preface = h2::server::Builder::new()
        .max_concurrent_streams(MAX_GRPC_STREAMS as u32)
        .max_pending_accept_reset_streams(MAX_HTTP2_STREAMS)
        .max_header_list_size(MAX_HTTP2_HEAD_BYTES as u32)
        .initial_window_size(MAX_CONNECTION_BUFFER_BYTES as u32)
        .initial_connection_window_size(HTTP2_WINDOW_BYTES)
        .data_frame_budget(HTTP2_SMALL_FRAMES_BYTES)
        .handshake(Guard::new(&frames, &findings));
    let served = match server.unless_idle(client.reserved, Box::pin(preface)).await {
        Some(Ok(mut connection)) => {
            accept(&server, &client, &mut connection, &frames, &findings, &mut running).await
        }
        Some(Err(error)) => Err(error),
        None => return,
    };
    if let Err(error) = served {
        tracing::debug!(addr = %client.addr, %error, "serve an HTTP/2 connection");
    }
    let linger = async move {
        // Closing with unread bytes would reset the connection, and destroy the last responses on their way.
        let mut rest = (&socket).take(LINGER_BYTES as u64);
        let _ = timeout(LINGER_TIMEOUT, io::copy(&mut rest, &mut io::sink())).await;
    };
    tokio::join!(linger, async { while running.next_end().await.is_some() {} });
}

/// Starts the work of each request, until the connection ends or has been idle for too long.
async fn accept(
    server: &Server,
    client: &Arc<ClientConnection>,
    connection: &mut Connection<Guard<'_, &Frames<'_>>, Piece>,
    frames: &Frames<'_>,
    findings: &Findings,
    running: &mut Running,
) -> Result<(), h2::Error> {
    let (mut idle_timeout, mut idle_since) = (server.idle_limit(client.reserved), Instant::now());
    let (mut shutdown, mut timer) = (pin!(server.shutdown_requested()), pin!(sleep(idle_timeout)));
    let (mut is_shutting_down, mut was_used, mut crowds_others) = (false, false, false);
    // A client of gRPC connects to all nodes long before it calls them, and again whenever one closes.
    let mut is_for_grpc = client.security == Security::None || client.subject.is_some();
    let (mut cut_off, mut is_cut_off) = (pin!(server.gateway.cut_off()), false);
    let mut pings = connection.ping_pong();
    let mut go_away_at: Option<Instant> = None;
    loop {
        // A new connection gets to send a request, as over HTTP/1.1.
        let is_sent_away = is_cut_off && (is_for_grpc || !was_used);
        let has_to_go = is_shutting_down || client.reserved || crowds_others || is_sent_away;
        if has_to_go && was_used && go_away_at.is_none() {
            connection.graceful_shutdown();
            (go_away_at, idle_timeout) = (Some(Instant::now()), SHUTDOWN_IDLE_TIMEOUT);
        }
        let (is_kept, is_idle) = (is_for_grpc && !has_to_go, running.count() == 0);
        if is_idle && !is_kept {
            timer
                .as_mut()
                .reset(idle_since + if is_sent_away { SHUTDOWN_IDLE_TIMEOUT } else { idle_timeout });
        }
        // The guard counts the unanswered requests of other connections.
        let most_streams =
            if is_for_grpc && was_used { running.count() + MAX_HTTP2_UNANSWERED } else { usize::MAX };
        let next_request = poll_fn(|cx| {
            let accepted = frames.socket.gather(cx, |cx| connection.poll_accept(cx));
            if accepted.is_pending()
                && !(frames.socket.is_blocked() && connection.num_wired_streams() > most_streams)
            {
                frames.resume(cx);
            }
            accepted
        });
        let (request, mut respond) = tokio::select! {
            biased;
            Some(has_waited) = running.next_end() => {
                // After its wait, the connection would take the place of one that works.
                crowds_others |= has_waited && server.gateway.wait_limits.is_crowded();
                if running.count() == 0 {
                    idle_since = Instant::now();
                }
                continue;
            }
            () = shutdown.as_mut(), if !is_shutting_down => {
                (is_shutting_down, idle_timeout, idle_since) = (true, SHUTDOWN_IDLE_TIMEOUT, Instant::now());
                continue;
            }
            () = cut_off.as_mut(), if !is_cut_off => {
                is_cut_off = true;
                continue;
            }
            accepted = next_request => match accepted {
                Some(accepted) => accepted?,
                None => return Ok(()),
            },
            () = timer.as_mut(), if is_idle || is_kept => {
                let gives_way = is_idle && idle_since.elapsed() >= idle_timeout && server.gateway.wait_limits.is_crowded();
                if !is_kept || gives_way || !pings.as_mut().is_some_and(ping_again) {
                    break;
                }
                timer.as_mut().reset(Instant::now() + GRPC_PING_INTERVAL);
                continue;
            }
        };
        let is_call = is_grpc(request.method(), request.headers());
        if !std::mem::replace(&mut was_used, true) {
            is_for_grpc = is_call;
            if is_for_grpc {
                findings.dismiss();
                frames.widen();
                client.subject.iter().for_each(|name| server.tenants.note_call(name));
            }
        }
        let has_fragment = findings.has_fragment(respond.stream_id());
        let permit = if is_call { None } else { server.gateway.http2_requests.take(client.addr.ip()) };
        let most_running = if is_call && is_for_grpc { MAX_GRPC_STREAMS } else { MAX_HTTP2_RUNNING };
        // Each connection may have one request, so that probes get through.
        let has_room = is_idle || ((is_call || permit.is_some()) && running.count() < most_running);
        let ignores_go_away = go_away_at.is_some_and(|at| at.elapsed() > SHUTDOWN_IDLE_TIMEOUT);
        if !has_room || ignores_go_away || (has_fragment.is_none() && !is_for_grpc) {
            respond.send_reset(Reason::REFUSED_STREAM);
        } else if is_call {
            running.calls.push((server.grpc)(client.clone(), request, respond));
        } else {
            let signals = client.signals.of_stream(has_fragment);
            *signals.share.lock() = permit;
            let client = ClientConnection { signals: signals.clone(), ..ClientConnection::clone(client) };
            let serving = exchange::serve(server.app.clone(), client, request, respond);
            running.requests.spawn(async move {
                serving.await;
                signals.share.lock().take();
                signals.has_waited()
            });
        }
        if running.count() == 0 {
            break;
        }
    }
    // This names the last request that was seen, so the client can repeat one that is just arriving.
    connection.abrupt_shutdown(Reason::NO_ERROR);
    timeout(LINGER_TIMEOUT, poll_fn(|cx| connection.poll_closed(cx))).await.unwrap_or(Ok(()))
}

/// Sends a ping. Returns false if the client has not answered the last one.
fn ping_again(pings: &mut PingPong) -> bool {
    let _pong = poll_fn(|cx| pings.poll_pong(cx)).now_or_never();
    pings.send_ping(Ping::opaque()).is_ok()
}
