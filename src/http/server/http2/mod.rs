//! HTTP/2 (RFC 9113), for clients that choose it in their TLS handshake. The same app responds as over
//! HTTP/1.1, within the same limits.
//!
//! This module uses h2 without hyper, which takes an upload that is reset with `NO_ERROR` for a whole one,
//! and cannot give up on a response that is not read.
//!
//! Invariant: a request counts against the limits until its work has ended, even if the client has reset its
//! stream or closed the connection. Resets therefore start no additional work (CVE-2023-44487).
//! A request that waits counts against the limits on waiters instead, and ends with its stream.

mod exchange;
pub(in crate::http) mod guard;

use std::{future::poll_fn, pin::pin};

use h2::{Reason, server::Connection};
use tokio::{
    io::{self, AsyncRead, AsyncReadExt as _, AsyncWrite},
    task::JoinSet,
    time::{Instant, sleep_until, timeout},
};

use self::{
    exchange::Piece,
    guard::{Findings, Guard},
};
use super::{shared::Server, signals::ClientConnection};
use crate::http::limits::{
    HTTP2_WINDOW_BYTES, LINGER_BYTES, LINGER_TIMEOUT, MAX_CONNECTION_BUFFER_BYTES, MAX_HTTP2_HEAD_BYTES,
    MAX_HTTP2_RUNNING, MAX_HTTP2_STREAMS, SHUTDOWN_IDLE_TIMEOUT,
};

/// Serves a connection until it has ended, and all its requests have.
pub(in crate::http) async fn serve<S>(server: Server, mut socket: S, client: ClientConnection)
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let (findings, mut running) = (Findings::default(), JoinSet::new());
    let preface = h2::server::Builder::new()
        .max_concurrent_streams(MAX_HTTP2_STREAMS as u32)
        .max_pending_accept_reset_streams(MAX_HTTP2_STREAMS)
        .max_header_list_size(MAX_HTTP2_HEAD_BYTES as u32)
        .initial_window_size(MAX_CONNECTION_BUFFER_BYTES as u32)
        .initial_connection_window_size(HTTP2_WINDOW_BYTES)
        .handshake(Guard::new(&mut socket, &findings));
    let served = match server.unless_idle(client.reserved, Box::pin(preface)).await {
        Some(Ok(connection)) => Box::pin(accept(&server, &client, connection, &findings, &mut running)).await,
        Some(Err(error)) => Err(error),
        None => return,
    };
    if let Err(error) = served {
        tracing::debug!(addr = %client.addr, %error, "serve an HTTP/2 connection");
    }
    // Closing with unread bytes would reset the connection, and destroy the last responses on their way.
    let _ = timeout(LINGER_TIMEOUT, io::copy(&mut socket.take(LINGER_BYTES as u64), &mut io::sink())).await;
    while running.join_next().await.is_some() {}
}

/// Starts a task for each request, until the connection ends or has been idle for too long. A task returns
/// whether its request has waited.
async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
    server: &Server,
    client: &ClientConnection,
    mut connection: Connection<S, Piece>,
    findings: &Findings,
    running: &mut JoinSet<bool>,
) -> Result<(), h2::Error> {
    let mut idle_timeout = server.idle_limit(client.reserved);
    let mut shutdown = pin!(server.shutdown_requested());
    let (mut is_shutting_down, mut was_used, mut crowds_others) = (false, false, false);
    let mut go_away_at: Option<Instant> = None;
    loop {
        // A new connection gets to send a request, as over HTTP/1.1.
        if (is_shutting_down || client.reserved || crowds_others) && was_used && go_away_at.is_none() {
            connection.graceful_shutdown();
            (go_away_at, idle_timeout) = (Some(Instant::now()), SHUTDOWN_IDLE_TIMEOUT);
        }
        let (request, mut respond) = tokio::select! {
            biased;
            () = shutdown.as_mut(), if !is_shutting_down => {
                (is_shutting_down, idle_timeout) = (true, SHUTDOWN_IDLE_TIMEOUT);
                continue;
            }
            Some(has_waited) = running.join_next() => {
                // After its wait, the connection would take the place of one that works.
                crowds_others |= has_waited.unwrap_or(false) && server.gateway.wait_limits.is_crowded();
                continue;
            }
            () = sleep_until(Instant::now() + idle_timeout), if running.is_empty() => break,
            accepted = connection.accept() => match accepted {
                Some(accepted) => accepted?,
                None => return Ok(()),
            },
        };
        was_used = true;
        let ignores_go_away = go_away_at.is_some_and(|at| at.elapsed() > SHUTDOWN_IDLE_TIMEOUT);
        let permit = server.gateway.http2_requests.take(client.addr.ip());
        // Each connection may have one request, so that probes get through.
        let has_room = running.is_empty() || (permit.is_some() && running.len() < MAX_HTTP2_RUNNING);
        match findings.has_fragment(respond.stream_id()) {
            Some(has_fragment) if has_room && !ignores_go_away => {
                let signals = client.signals.of_stream(has_fragment);
                *signals.share.lock() = permit;
                let client = ClientConnection { signals: signals.clone(), ..client.clone() };
                let serving = exchange::serve(server.app.clone(), client, request, respond);
                running.spawn(async move {
                    serving.await;
                    signals.share.lock().take();
                    signals.has_waited()
                });
            }
            _ => respond.send_reset(Reason::REFUSED_STREAM),
        }
        if running.is_empty() {
            break;
        }
    }
    // This names the last request that was seen, so the client can repeat one that is just arriving.
    connection.abrupt_shutdown(Reason::NO_ERROR);
    timeout(LINGER_TIMEOUT, poll_fn(|cx| connection.poll_closed(cx))).await.unwrap_or(Ok(()))
}
