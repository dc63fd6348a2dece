//! TLS on a node's one port, for clients and between nodes, with rustls.
//!
//! A connection that begins with a TLS record uses TLS. A node names the protocol between nodes in its first
//! message, and has to show a certificate of the cluster's authorities. All others are clients, whatever
//! certificate they have. Both nodes check that the other's certificate names the host at which others reach
//! it: the caller by the address that it calls, the called one by the address that the caller states
//! ([`NodeStream::check_host`]). Nodes without certificates prove themselves by a [`SharedSecret`].
//!
//! Not here: which rights a client has, and the protocols above.

mod certificates;
mod client;
mod credentials;
mod error;
mod names;
mod secret;
mod stream;
#[cfg(test)]
mod tests;

use std::{io, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use rustls::server::Acceptor;
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::{LazyConfigAcceptor, TlsConnector};

pub use self::{
    certificates::{Authority, Issued},
    client::{ClientFiles, client_config},
    error::Error,
    names::server_name,
    secret::SharedSecret,
    stream::{NodeStream, TlsStream, common_name, is_http2},
};
use self::{
    credentials::{Credentials, Files},
    names::NODE_PROTOCOL,
};
use crate::config::{self, Address, TlsMode};

/// The first byte of a TLS connection: the type of a handshake record (RFC 8446, section 5.1).
const HANDSHAKE_RECORD: u8 = 22;

/// Longest time for a handshake, from the first byte on.
const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The TLS settings of a node, and the credentials that are in its files.
#[derive(Debug)]
pub struct Tls {
    settings: config::Tls,
    /// The address at which others reach this node.
    own: Address,
    current: ArcSwap<Credentials>,
}

/// Waits for the first byte of a connection, and leaves it unread.
pub async fn first_byte(socket: &TcpStream) -> io::Result<u8> {
    let mut first = [0];
    match socket.peek(&mut first).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(first[0]),
    }
}

/// An accepted connection.
pub enum Accepted {
    /// A connection without TLS, which the mode allows.
    Plain(TcpStream),
    /// A connection without TLS, which the mode does not allow.
    Refused(TcpStream),
    /// A client.
    Client(TlsStream),
    /// Another node.
    Node(NodeStream),
}

impl Tls {
    /// Reads the files. `own` is the address at which others reach this node.
    pub fn open(settings: config::Tls, own: Address) -> Result<Arc<Tls>, Error> {
        let current = Credentials::new(&Files::read(&settings)?, &settings, &own)?;
        let current = ArcSwap::from_pointee(current);
        Ok(Arc::new(Tls { settings, own, current }))
    }

    /// Reads the files again, and uses them for new connections if they have changed. Returns whether they
    /// have. After an error the previous credentials stay.
    pub fn reload(&self) -> Result<bool, Error> {
        let files = Files::read(&self.settings)?;
        let is_news = files.digest() != self.current.load().digest;
        if is_news {
            self.current.store(Arc::new(Credentials::new(&files, &self.settings, &self.own)?));
        }
        Ok(is_news)
    }

    /// Returns how long the node's certificate is still valid, in seconds; negative once it has expired.
    pub fn expires_in_seconds(&self, now: Duration) -> i64 {
        self.current.load().expires_at - i64::try_from(now.as_secs()).unwrap_or(i64::MAX)
    }

    /// Performs the handshake of a connection that was accepted. `first` is its [`first_byte`].
    pub async fn accept(&self, first: u8, socket: TcpStream) -> io::Result<Accepted> {
        if first != HANDSHAKE_RECORD {
            return Ok(match self.settings.mode {
                TlsMode::Permissive => Accepted::Plain(socket),
                TlsMode::Required => Accepted::Refused(socket),
            });
        }
        timeout(TLS_HANDSHAKE_TIMEOUT, self.handshake(socket))
            .await
            .unwrap_or(Err(io::ErrorKind::TimedOut.into()))
    }

    async fn handshake(&self, socket: TcpStream) -> io::Result<Accepted> {
        let begun = LazyConfigAcceptor::new(Acceptor::default(), socket).await?;
        let current = self.current.load_full();
        let is_node =
            begun.client_hello().alpn().is_some_and(|mut names| names.any(|name| name == NODE_PROTOCOL));
        if is_node {
            let stream = begun.into_stream(current.for_nodes.clone()).await?;
            return Ok(Accepted::Node(NodeStream::new(stream.into(), &current)));
        }
        Ok(Accepted::Client(begun.into_stream(current.for_clients.clone()).await?.into()))
    }

    /// Performs the handshake of a connection that was made to the node at `host:port`. Returns `None` if the
    /// other side does not use TLS and the mode allows that.
    pub async fn connect(&self, addr: &str, socket: TcpStream) -> io::Result<Option<NodeStream>> {
        let current = self.current.load_full();
        let connector = TlsConnector::from(current.to_nodes.clone());
        match connector.connect(server_name(addr)?, socket).await {
            Ok(stream) => Ok(Some(NodeStream::new(stream.into(), &current))),
            Err(error) if self.settings.mode == TlsMode::Permissive && error::is_plain(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }
}
