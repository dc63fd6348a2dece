//! Connects to another node over TCP: an HTTP request to its front-end, which is then upgraded.

use std::{io, net::SocketAddr, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use http_body_util::Empty;
use hyper::{
    Request, Response, StatusCode,
    body::Incoming,
    header::{CONNECTION, HOST, UPGRADE},
    upgrade::Upgraded,
};
use hyper_util::rt::TokioIo;
use tokio::{net::TcpStream, time::timeout};

use super::{PATH, PROTOCOL, network::with_connect_timeout};
use crate::runtime::{phrases::REQUIRES_TLS, tasks::spawn};

/// Time after which the last of a name's addresses is tried at the latest: half of the time for connecting.
const LAST_ADDRESS_AFTER: Duration = Duration::from_millis(500);

/// Connects to one of the addresses of a node.
pub(super) async fn open(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let tcp = with_connect_timeout(first_connection(addresses)).await?;
    tcp.set_nodelay(true)?;
    Ok(tcp)
}

/// Tries the addresses in turn, without waiting for one that is silent (RFC 8305).
async fn first_connection(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let pause = LAST_ADDRESS_AFTER / u32::try_from(addresses.len().max(1)).unwrap_or(u32::MAX);
    let (mut untried, mut attempts) = (addresses.iter(), FuturesUnordered::new());
    let mut failure = io::Error::from(io::ErrorKind::AddrNotAvailable);
    loop {
        attempts.extend(untried.next().map(|address| TcpStream::connect(*address)));
        match timeout(pause, attempts.next()).await {
            Ok(Some(Ok(tcp))) => return Ok(tcp),
            // A refusal says that the process is gone. That IPv6 has no route says nothing.
            Ok(Some(Err(error))) if failure.kind() != io::ErrorKind::ConnectionRefused => failure = error,
            Ok(None) => return Err(failure),
            Ok(Some(Err(_))) | Err(_) => {}
        }
    }
}

/// Connects to the node `host:port`, up to the upgrade. Returns `None` if the other side does not speak the
/// protocol.
pub(super) async fn connect(addresses: &[SocketAddr], addr: &str) -> io::Result<Option<TcpStream>> {
    let Some(response) = request_upgrade(open(addresses).await?, addr).await else { return Ok(None) };
    match response.status() {
        StatusCode::SWITCHING_PROTOCOLS => hyper::upgrade::on(response).await.ok().map(raw).transpose(),
        // The request is well-formed, so a node has only this reason to call it bad.
        StatusCode::BAD_REQUEST if response.headers().contains_key("quoring-request-id") => {
            Err(io::Error::other(format!(
                "{REQUIRES_TLS}; start this node with --tls-cert, --tls-key and --tls-ca"
            )))
        }
        _ => Ok(None),
    }
}

async fn request_upgrade(tcp: TcpStream, addr: &str) -> Option<Response<Incoming>> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(tcp)).await.ok()?;
    spawn(connection.with_upgrades());
    let request = Request::get(PATH)
        .header(HOST, addr)
        .header(CONNECTION, "Upgrade")
        .header(UPGRADE, PROTOCOL)
        .body(Empty::<Bytes>::new())
        .ok()?;
    sender.send_request(request).await.ok()
}

/// Returns the socket under an upgraded connection.
fn raw(upgraded: Upgraded) -> Result<TcpStream, io::Error> {
    let parts = upgraded
        .downcast::<TokioIo<TcpStream>>()
        .map_err(|_| io::Error::other("the upgraded connection is not a plain TCP stream"))?;
    // The other side waits for our hello, so nothing can follow its 101.
    if !parts.read_buf.is_empty() {
        return Err(io::Error::other("the other side sent data before the handshake"));
    }
    Ok(parts.io.into_inner())
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;

    #[tokio::test]
    async fn an_address_that_refuses_or_is_silent_does_not_hide_the_next() {
        let refusing = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        assert_eq!(open(&[refusing; 2]).await.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        // A listener with a full backlog drops further attempts.
        let full = tokio::net::TcpSocket::new_v4().unwrap();
        full.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let full = full.listen(0).unwrap();
        let (silent, good) = (full.local_addr().unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let _waiting = TcpStream::connect(silent).await.unwrap();
        let good = good.local_addr().unwrap();
        assert_eq!(first_connection(&[refusing, silent, good]).await.unwrap().peer_addr().unwrap(), good);
    }

    #[tokio::test]
    async fn the_upgrade_has_fixed_bytes() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let addresses = [listener.local_addr().unwrap()];
        let answer = async {
            let (mut socket, _) = listener.accept().await.unwrap();
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                assert_ne!(socket.read_buf(&mut request).await.unwrap(), 0, "{request:?}");
            }
            let answer = "HTTP/1.1 101 Switching Protocols\r\n\
                          connection: upgrade\r\nupgrade: quoring-peer/1\r\n\r\n";
            socket.write_all(answer.as_bytes()).await.unwrap();
            (String::from_utf8(request).unwrap(), socket)
        };
        let (connected, (request, _socket)) = tokio::join!(connect(&addresses, &addr), answer);
        let head = "connection: Upgrade\r\nupgrade: quoring-peer/1";
        assert_eq!(request, format!("GET /peer HTTP/1.1\r\nhost: {addr}\r\n{head}\r\n\r\n"));
        assert!(connected.unwrap().is_some());
    }
}
