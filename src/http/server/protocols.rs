//! Serves one connection, from its first byte on, with or without TLS. A connection of another node, which
//! says so in its TLS handshake, goes to the node.

use std::{net::SocketAddr, pin::pin, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, TryFutureExt as _, future::BoxFuture};
use hyper::{
    Request, StatusCode,
    body::Incoming,
    header::{CONTENT_LENGTH, HeaderValue},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{
    io::{AsyncRead, AsyncWrite, Interest},
    net::TcpStream,
    time::sleep,
};
use tower_service::Service as _;

use super::{
    connection::{HttpStream, Unread},
    framing::HTTP2_PREFACE,
    http2,
    shared::Server,
    signals::{ClientConnection, Security},
    tenants,
};
use crate::{
    http::{
        context::{PeerSocket, PeerStream},
        limits::{MAX_CONNECTION_BUFFER_BYTES, MAX_HEAD_BYTES},
    },
    runtime::tls::{Accepted, TlsStream, Trust, certificate_end, common_name, first_byte, is_http2},
};

type Serving = BoxFuture<'static, ()>;

/// Serves a connection until it ends. `room` is the number of places that were free for clients when it
/// arrived. If there was none, the connection is a reserved one.
pub(super) async fn serve_connection(server: Server, socket: TcpStream, addr: SocketAddr, room: usize) {
    // Boxed, so that the state of the handshake is freed, and requests do not pass through it.
    let serving = Box::pin(negotiate(server, socket, addr, room)).await;
    if let Some(serving) = serving {
        serving.await;
    }
}

/// Finds the protocol of a connection. Returns the future that serves it, if it is a client's.
async fn negotiate(server: Server, socket: TcpStream, addr: SocketAddr, room: usize) -> Option<Serving> {
    // A response is written whole: waiting for more data to send with it would only delay it.
    if let Err(error) = socket.set_nodelay(true) {
        tracing::debug!(%addr, %error, "set TCP_NODELAY");
    }
    let (reserved, idle_timeout) = (room == 0, server.gateway.backend.idle_timeout());
    let keep_alive = format!("timeout={}", idle_timeout.as_secs());
    let keep_alive = HeaderValue::from_str(&keep_alive).unwrap_or(HeaderValue::from_static(""));
    let client = ClientConnection {
        addr,
        reserved,
        keep_alive,
        security: Security::None,
        subject: None,
        certificate_ends_at: None,
        signals: Arc::default(),
    };
    let Some(tls) = &server.tls else { return serve_plain(server, socket, client).await };
    let first = server.unless_idle(reserved, first_byte(&socket)).await?.ok()?;
    let accepted = Box::pin(tls.accept(first, socket)).await;
    match accepted.inspect_err(|error| tracing::debug!(%addr, %error, "accept a TLS connection")).ok()? {
        Accepted::Plain(socket) => serve_plain(server, socket, client).await,
        Accepted::Refused(socket) => {
            let client = ClientConnection { security: Security::Missing, ..client };
            serve_plain(server, socket, client).await
        }
        Accepted::Client(stream, trust) => Some(serve_tls(server, stream, trust, client, room)),
        Accepted::Node(stream) => {
            let socket = PeerSocket::Tls(Box::new(stream));
            server.gateway.node.upgrade(PeerStream { socket, addr, share: None });
            None
        }
    }
}

/// Serves a client without TLS by the protocol that it begins to speak.
async fn serve_plain(server: Server, socket: TcpStream, client: ClientConnection) -> Option<Serving> {
    if !server.unless_idle(client.reserved, begins_http2(&socket)).await?.ok()? {
        return Some(serve_http1(server, socket, client).boxed());
    }
    socket.limit_unsent();
    Some(http2::serve(server, Box::new(socket), client).boxed())
}

/// Returns whether the first line of a connection is that of HTTP/2, and leaves it unread.
async fn begins_http2(socket: &TcpStream) -> std::io::Result<bool> {
    let (mut line, mut pause) = ([0; HTTP2_PREFACE.len()], Duration::from_millis(1));
    loop {
        let length = socket.peek(&mut line).await?;
        let is_undecided = (1..line.len()).contains(&length) && HTTP2_PREFACE.starts_with(&line[..length]);
        if !is_undecided || socket.ready(Interest::READABLE).await?.is_read_closed() {
            return Ok(line == HTTP2_PREFACE);
        }
        // A socket with unread bytes is always ready, so only time can be waited for.
        sleep(pause).await;
        pause += pause / 4;
    }
}

/// Serves a client by the protocol that it has chosen in its handshake, as long as its certificate counts.
fn serve_tls(
    server: Server,
    stream: TlsStream,
    trust: Trust,
    client: ClientConnection,
    room: usize,
) -> Serving {
    let (addr, revoked) = (client.addr, trust.revoked(&stream));
    // A certificate without a name must not get the keyspace of the clients without a certificate.
    let subject = stream.get_ref().1.peer_certificates().map(|_| common_name(&stream).unwrap_or_default());
    let certificate_ends_at = certificate_end(&stream);
    if let Some((name, ends_at)) = subject.as_ref().zip(certificate_ends_at) {
        server.gateway.node.authenticator().expiring.note_connection(name, ends_at);
    }
    let client = ClientConnection { security: Security::Tls, subject, certificate_ends_at, ..client };
    let (name, tenants) = (client.subject.clone(), server.tenants.clone());
    let is_tenant = name.as_ref().and_then(|name| tenants::is_tenant(&server.gateway, name));
    let serving = if is_http2(&stream) {
        // A steady reader of an event stream must not seem to have stalled.
        stream.limit_unsent();
        http2::serve(server, Box::new(stream), client).boxed()
    } else {
        serve_http1(server, stream, client).boxed()
    };
    let Some((revoked, name)) = revoked.zip(name) else { return serving };
    Box::pin(async move {
        tokio::select! {
            // A client of gRPC backs off only if its connection ends before the server's first frame.
            biased;
            () = tenants.until_surplus(&name, is_tenant, room) => {}
            () = revoked => tracing::debug!(%addr, "close a connection: its authority was removed"),
            () = serving => {}
        }
    })
}

async fn serve_http1<S>(server: Server, socket: S, client: ClientConnection)
where
    S: AsyncRead + AsyncWrite + Unread + Unpin + Send + 'static,
{
    let (addr, signals) = (client.addr, Arc::clone(&client.signals));
    // The first request has arrived already, and may be answered before the stop is awaited.
    if *server.gateway.shutting_down.borrow() {
        signals.begin_shutdown();
    }
    let idle_timeout = server.idle_limit(client.reserved);
    let app = server.app.clone();
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(client.clone());
        app.clone().call(request).map_ok(|mut response| {
            // axum gives every answer to a `HEAD` a length. A cache would take that of a 304 for the value's.
            if response.status() == StatusCode::NOT_MODIFIED {
                response.headers_mut().remove(CONTENT_LENGTH);
            }
            response
        })
    });
    let serving = http1::Builder::new()
        // A client may close its side after it has sent its request, and still wants the response.
        .half_close(true)
        .max_header_size(MAX_HEAD_BYTES)
        .max_buf_size(MAX_CONNECTION_BUFFER_BYTES)
        .timer(TokioTimer::new())
        .header_read_timeout(idle_timeout)
        .serve_connection(TokioIo::new(HttpStream::new(socket, Arc::clone(&signals))), service)
        .with_upgrades();
    let mut serving = pin!(serving);
    let ended = tokio::select! {
        ended = serving.as_mut() => ended,
        () = server.shutdown_requested() => {
            signals.begin_shutdown();
            serving.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%addr, %error, "serve a connection");
    }
}
