//! Serves one connection, from its first byte on, with or without TLS. A connection of another node, which
//! says so in its TLS handshake, goes to the node.

use std::{net::SocketAddr, pin::pin, sync::Arc};

use hyper::{Request, body::Incoming, header::HeaderValue, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tower_service::Service as _;

use super::{
    connection::{HttpStream, Unread},
    http2,
    shared::Server,
    signals::{ClientConnection, Security},
};
use crate::{
    http::{
        context::{PeerSocket, PeerStream},
        limits::{MAX_CONNECTION_BUFFER_BYTES, MAX_HEAD_BYTES},
    },
    tls::{Accepted, TlsStream, common_name, first_byte, is_http2},
};

/// Serves a connection until it ends. With `reserved`, it is one beyond the limit for clients.
pub(super) async fn serve_connection(server: Server, socket: TcpStream, addr: SocketAddr, reserved: bool) {
    // A response is written whole: waiting for more data to send with it would only delay it.
    if let Err(error) = socket.set_nodelay(true) {
        tracing::debug!(%addr, %error, "set TCP_NODELAY");
    }
    let idle_timeout = server.gateway.backend.idle_timeout();
    let keep_alive = format!("timeout={}", idle_timeout.as_secs());
    let keep_alive = HeaderValue::from_str(&keep_alive).unwrap_or(HeaderValue::from_static(""));
    let client = ClientConnection {
        addr,
        reserved,
        keep_alive,
        security: Security::None,
        subject: None,
        signals: Arc::default(),
    };
    let Some(tls) = &server.tls else { return serve_http1(server, socket, client).await };
    let secure = ClientConnection { security: Security::Tls, ..client.clone() };
    let Some(Ok(first)) = server.unless_idle(reserved, first_byte(&socket)).await else { return };
    match Box::pin(tls.accept(first, socket)).await {
        Ok(Accepted::Plain(socket)) => serve_http1(server, socket, client).await,
        Ok(Accepted::Refused(socket)) => {
            serve_http1(server, socket, ClientConnection { security: Security::Missing, ..client }).await;
        }
        Ok(Accepted::Client(stream, trust)) => {
            let revoked = trust.revoked(&stream);
            tokio::select! {
                () = serve_tls(server, stream, secure) => {}
                () = revoked => tracing::debug!(%addr, "close a connection: its authority was removed"),
            }
        }
        Ok(Accepted::Node(stream)) => {
            server.gateway.node.upgrade(PeerStream {
                socket: PeerSocket::Tls(Box::new(stream)),
                addr,
                share: None,
            });
        }
        Err(error) => tracing::debug!(%addr, %error, "accept a TLS connection"),
    }
}

/// Serves a client by the protocol that it has chosen in its handshake.
async fn serve_tls(server: Server, stream: TlsStream, client: ClientConnection) {
    let client = ClientConnection { subject: common_name(&stream), ..client };
    if is_http2(&stream) {
        Box::pin(http2::serve(server, stream, client)).await;
    } else {
        Box::pin(serve_http1(server, stream, client)).await;
    }
}

async fn serve_http1<S>(server: Server, socket: S, client: ClientConnection)
where
    S: AsyncRead + AsyncWrite + Unread + Unpin + Send + 'static,
{
    let (addr, signals) = (client.addr, Arc::clone(&client.signals));
    let idle_timeout = server.idle_limit(client.reserved);
    let app = server.app.clone();
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(client.clone());
        app.clone().call(request)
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
