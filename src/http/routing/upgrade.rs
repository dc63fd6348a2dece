//! Upgrades a connection of another node from HTTP to the peer protocol: `GET /peer` (or `/`) with
//! `Upgrade: quoring-peer/1` (RFC 9110, section 7.8). With TLS, nodes name the protocol in the handshake
//! instead. The protocol itself is in [`crate::cluster::peer`].

use std::sync::Arc;

use hyper::{
    HeaderMap, Method, Request, StatusCode, Version,
    header::{CONNECTION, HeaderName, HeaderValue, UPGRADE},
    upgrade::Upgraded,
};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

use super::response::{self, Response};
use crate::{
    cluster::peer,
    http::{
        context::{Gateway, PeerSocket, PeerStream},
        error::{Kind, Problem},
        server::{connection::HttpStream, signals::ClientConnection},
    },
    runtime::tasks::spawn,
};

/// Returns whether a request asks for the peer protocol.
pub(crate) fn is_peer_upgrade<B>(request: &Request<B>) -> bool {
    request.method() == Method::GET
        && matches!(request.uri().path(), "/" | "/peer")
        && has_token(request.headers(), &UPGRADE, peer::PROTOCOL)
}

/// Answers 101, and hands the connection to the node once the response has been sent.
pub(crate) fn accept<B>(
    gateway: &Arc<Gateway>,
    client: &ClientConnection,
    request: &mut Request<B>,
) -> Result<Response, Problem> {
    if request.version() != Version::HTTP_11 || !has_token(request.headers(), &CONNECTION, "upgrade") {
        return Err(Problem::invalid("an Upgrade needs HTTP/1.1 and 'Connection: upgrade'"));
    }
    let share = gateway.upgrades.take(client.addr.ip());
    if share.is_none() {
        return Err(Problem::new(Kind::Busy, "too many handshakes of nodes are in progress"));
    }
    let upgrade = hyper::upgrade::on(request);
    let (gateway, addr) = (Arc::clone(gateway), client.addr);
    spawn(async move {
        match upgrade.await {
            Ok(upgraded) => match into_tcp_stream(upgraded) {
                Some(socket) => {
                    gateway.node.upgrade(PeerStream { socket: PeerSocket::Tcp(socket), addr, share })
                }
                None => tracing::debug!(%addr, "upgrade a peer's connection: data before the handshake"),
            },
            Err(error) => tracing::debug!(%addr, %error, "upgrade a peer's connection"),
        }
    });
    let mut response = response::with_body(StatusCode::SWITCHING_PROTOCOLS, "");
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("upgrade"));
    response.headers_mut().insert(UPGRADE, HeaderValue::from_static(peer::PROTOCOL));
    Ok(response)
}

/// Returns whether the client wants to keep the connection after the response.
pub(crate) fn keeps_alive<B>(request: &Request<B>) -> bool {
    match request.version() {
        Version::HTTP_11 => !has_token(request.headers(), &CONNECTION, "close"),
        _ => has_token(request.headers(), &CONNECTION, "keep-alive"),
    }
}

fn has_token(headers: &HeaderMap, name: &HeaderName, token: &str) -> bool {
    let lines = headers.get_all(name).iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).any(|part| part.trim().eq_ignore_ascii_case(token))
}

/// Removes the HTTP layers from a connection, so that frames go straight to the socket. The peer has to
/// wait for our response before it speaks its protocol; if it did not wait, it is disconnected.
fn into_tcp_stream(upgraded: Upgraded) -> Option<TcpStream> {
    let parts = upgraded.downcast::<TokioIo<HttpStream<TcpStream>>>().ok()?;
    parts.read_buf.is_empty().then(|| parts.io.into_inner().into_socket())
}
