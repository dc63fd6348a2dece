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
mod credentials;
mod directory;
mod expiry;
mod handshakes;
mod in_use;
mod names;
mod probe;
mod secret;
mod secret_file;
mod socket;
mod stream;
#[cfg(test)]
mod tests;

use std::{io, net::IpAddr, sync::Arc, time::Duration};

use quoring_client::tls::error;
pub use quoring_client::tls::{ClientFiles, Error, client_config, error::explain};
pub(crate) use quoring_client::tls::{error::explain_distrust, pem::read_bundle, provider};
use quoring_core::config::{self, Address, TlsMode};
use rustls::{AlertDescription, CertificateError, HandshakeKind, pki_types::UnixTime, server::Acceptor};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    sync::watch,
    time::timeout,
};
use tokio_rustls::{LazyConfigAcceptor, TlsConnector};

pub use self::{
    certificates::{Authority, Issued},
    handshakes::network_of,
    names::server_name,
    secret::SharedSecret,
    socket::RecordSocket,
    stream::{NodeStream, TlsStream, Trust, common_name, is_http2},
};
use self::{
    credentials::{Credentials, Files},
    handshakes::Handshakes,
    in_use::{Clients, authority_of, fingerprint},
    names::NODE_PROTOCOL,
};
pub(crate) use self::{
    directory::{CertDirectory, Holder, Rotation},
    in_use::AuthoritiesInUse,
    probe::asks_for_certificate,
    secret::SecretDigests,
    stream::certificate_end,
};
use crate::runtime::{phrases::LACKS_TLS, throttle::Throttle};

/// The first byte of a TLS connection: the type of a handshake record (RFC 8446, section 5.1).
const HANDSHAKE_RECORD: u8 = 22;

/// Longest time for a handshake, from the first byte on.
const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

const ADD_TLS: &str = "give that node a certificate, or start this node with --tls-mode permissive";

/// The TLS settings of a node, and the credentials that are in its files.
#[derive(Debug)]
pub struct Tls {
    settings: config::Tls,
    /// The address at which others reach this node.
    own: Address,
    current: watch::Sender<Arc<Credentials>>,
    handshakes: Handshakes,
    refusals: Throttle,
    clients: Clients,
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
    Client(TlsStream, Trust),
    /// Another node.
    Node(NodeStream),
}

impl Tls {
    /// Reads the files. `own` is the address at which others reach this node.
    pub fn open(settings: config::Tls, own: Address) -> Result<Arc<Tls>, Error> {
        let current = Credentials::new(&Files::read(&settings)?, &settings, &own)?;
        let current = watch::Sender::new(Arc::new(current));
        Ok(Arc::new(Tls {
            settings,
            own,
            current,
            handshakes: Handshakes::new(),
            refusals: Throttle::default(),
            clients: Clients::default(),
        }))
    }

    /// Reads the files again, and uses them for new connections if they have changed. Returns whether they
    /// have. After an error the previous credentials stay.
    pub fn reload(&self) -> Result<bool, Error> {
        let files = Files::read(&self.settings)?;
        let is_news = files.digest() != self.current.borrow().digest;
        if is_news {
            self.current.send_replace(Arc::new(Credentials::new(&files, &self.settings, &self.own)?));
        }
        Ok(is_news)
    }

    /// Returns whether connections without TLS are refused.
    pub(crate) fn is_required(&self) -> bool {
        self.settings.mode == TlsMode::Required
    }

    /// Returns whether a file is a pipe or a device, which cannot be read a second time.
    pub(crate) fn has_pipe(&self) -> bool {
        let config::Tls { cert, key, ca, .. } = &self.settings;
        [cert, key, ca].iter().any(|path| path.exists() && !path.is_file())
    }

    /// Returns the CAs that the node and its connected clients depend on.
    pub(crate) fn authorities_in_use(&self) -> AuthoritiesInUse {
        let current = self.current.borrow().clone();
        AuthoritiesInUse {
            trusted: current.authorities.iter().map(fingerprint).collect(),
            issuer: authority_of(&current.chain, &current.authorities),
            clients: self.clients.by_authority(&current.authorities),
        }
    }

    /// Returns a value that changes with the content of the files.
    pub(crate) fn digest(&self) -> [u128; 3] {
        self.current.borrow().digest
    }

    /// Returns the hosts that the node's certificate names.
    pub(crate) fn hosts(&self) -> Vec<String> {
        names::hosts_of(&self.current.borrow().chain[0])
    }

    /// Returns the subject of the authority that expires before the node's own certificate, if one does.
    pub fn expiring_authority(&self) -> Option<String> {
        self.current.borrow().expiring_authority.clone()
    }

    /// Returns how long the node's certificate and all above it are still valid, in seconds; negative once
    /// one has expired.
    pub fn expires_in_seconds(&self, now: Duration) -> i64 {
        self.current.borrow().expires_at - i64::try_from(now.as_secs()).unwrap_or(i64::MAX)
    }

    /// Performs the handshake of a connection that was accepted. `first` is its [`first_byte`].
    pub async fn accept(&self, first: u8, socket: TcpStream) -> io::Result<Accepted> {
        if first != HANDSHAKE_RECORD {
            return Ok(match self.settings.mode {
                TlsMode::Permissive => Accepted::Plain(socket),
                TlsMode::Required => Accepted::Refused(socket),
            });
        }
        let from = socket.peer_addr()?;
        timeout(TLS_HANDSHAKE_TIMEOUT, self.handshake(socket, from.ip())).await?.inspect_err(|error| {
            if let Some(error @ rustls::Error::InvalidCertificate(_)) = error::cause(error)
                && let Some(omitted) = self.refusals.pass()
            {
                tracing::warn!(%from, reason = error::describe(error), omitted, "refuse a certificate");
            }
        })
    }

    async fn handshake(&self, socket: TcpStream, from: IpAddr) -> io::Result<Accepted> {
        // Until its first message is whole, a client has cost no more than an unfinished head does.
        let begun = LazyConfigAcceptor::new(Acceptor::default(), RecordSocket::new(socket)).await?;
        let is_node =
            begun.client_hello().alpn().is_some_and(|mut names| names.any(|name| name == NODE_PROTOCOL));
        let mut trust = Trust::now(&self.current);
        let current = trust.credentials();
        let config = if is_node { &current.for_nodes } else { &current.for_clients };
        let stream = TlsStream::from(self.handshakes.run(from, || begun.into_stream(config.clone())).await?);
        // Each resumed session gets new tickets, with which a caller could outlast its certificate for ever.
        let (_, session) = stream.get_ref();
        if let (Some(HandshakeKind::Resumed), Some(chain)) =
            (session.handshake_kind(), session.peer_certificates())
        {
            current.verify(chain, UnixTime::now()).map_err(io::Error::other)?;
        }
        Ok(if is_node {
            Accepted::Node(NodeStream::new(stream, trust))
        } else {
            trust.listed = session.peer_certificates().and_then(|chain| self.clients.add(chain));
            Accepted::Client(stream, trust)
        })
    }

    /// Performs the handshake of a connection that was made to the node at `host:port`. Returns `None` if the
    /// other side does not use TLS and the mode allows that.
    pub async fn connect(&self, addr: &str, socket: TcpStream) -> io::Result<Option<NodeStream>> {
        let trust = Trust::now(&self.current);
        let connector = TlsConnector::from(trust.credentials().to_nodes.clone());
        match connector.connect(server_name(addr)?, RecordSocket::new(socket)).await {
            Ok(stream) => Ok(Some(NodeStream::new(stream.into(), trust))),
            Err(error) if error::is_plain(&error) => match self.settings.mode {
                TlsMode::Permissive => Ok(None),
                TlsMode::Required => Err(io::Error::new(error.kind(), format!("{LACKS_TLS}; {ADD_TLS}"))),
            },
            Err(error) => Err(error),
        }
    }

    /// Performs a handshake with a node, only to learn whether each side trusts the other's CA. Returns
    /// `None` if that stays unknown.
    pub(crate) async fn try_trust(&self, addr: &str, socket: TcpStream) -> Option<Result<(), String>> {
        use rustls::Error::{AlertReceived, InvalidCertificate};

        let error = match self.connect(addr, socket).await {
            Err(error) => error,
            Ok(stream) => {
                // In TLS 1.3, the other side's refusal arrives after this side's handshake has ended.
                let mut stream = stream?;
                let _ = stream.shutdown().await;
                match stream.read_u8().await {
                    Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => error,
                    _ => return Some(Ok(())),
                }
            }
        };
        let (cert, ca) = (self.settings.cert.display(), self.settings.ca.display());
        // The signature is bad if two CAs have the same name.
        match error::cause(&error)? {
            InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
                Some(Err(format!("{ca}: lacks the CA of the node at {addr}")))
            }
            AlertReceived(AlertDescription::UnknownCA | AlertDescription::DecryptError) => {
                Some(Err(format!("{cert}: its CA is not in the CA file of the node at {addr}")))
            }
            _ => None,
        }
    }
}
