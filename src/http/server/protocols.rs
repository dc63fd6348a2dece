//! Serves one connection, from its first byte on, with or without TLS. A connection of another node, which
//! says so in its TLS handshake, goes to the node.

use std::{net::SocketAddr, pin::pin, sync::Arc};

use hyper::{Request, body::Incoming, header::HeaderValue, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time::{sleep, timeout},
};
use tower_service::Service as _;

use super::{
    connection::{HttpStream, Unread},
    shared::Server,
    signals::{ClientConnection, Security},
};
use crate::{
    http::{
        context::{PeerSocket, PeerStream},
        limits::{IDLE_GRACE, MAX_CONNECTION_BUFFER_BYTES, MAX_HEAD_BYTES, SHUTDOWN_IDLE_TIMEOUT},
    },
    tls::{Accepted, common_name, first_byte},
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
    let idle_at_shutdown = async {
        server.shutdown_requested().await;
        sleep(SHUTDOWN_IDLE_TIMEOUT).await;
    };
    let first = tokio::select! {
        first = timeout(idle_timeout + IDLE_GRACE, first_byte(&socket)) => first,
        // A client that has sent nothing for a while waits for no response.
        () = idle_at_shutdown => return,
    };
    let Ok(Ok(first)) = first else { return };
    match tls.accept(first, socket).await {
        Ok(Accepted::Plain(socket)) => serve_http1(server, socket, client).await,
        Ok(Accepted::Refused(socket)) => {
            serve_http1(server, socket, ClientConnection { security: Security::Missing, ..client }).await;
        }
        Ok(Accepted::Client(stream)) => {
            let subject = common_name(&stream);
            serve_http1(server, stream, ClientConnection { subject, ..secure }).await;
        }
        Ok(Accepted::Node(stream)) => {
            server.gateway.node.upgrade(PeerStream { socket: PeerSocket::Tls(Box::new(stream)), addr });
        }
        Err(error) => tracing::debug!(%addr, %error, "accept a TLS connection"),
    }
}

async fn serve_http1<S>(server: Server, socket: S, client: ClientConnection)
where
    S: AsyncRead + AsyncWrite + Unread + Unpin + Send + 'static,
{
    let (addr, signals) = (client.addr, Arc::clone(&client.signals));
    let idle_timeout = server.gateway.backend.idle_timeout();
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
        .header_read_timeout(idle_timeout + IDLE_GRACE)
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
