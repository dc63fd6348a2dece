//! Connections that use TLS.

use std::{
    future::pending,
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use futures_util::future::BoxFuture;
use rustls::{client::danger::ServerCertVerifier as _, pki_types::UnixTime};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::watch,
};

use super::{
    credentials::Credentials,
    in_use::Chain,
    names::{HTTP2, server_name},
    socket::RecordSocket,
};

/// A connection after its handshake, from either side.
pub type TlsStream = tokio_rustls::TlsStream<RecordSocket>;

/// Returns the common name in the subject of the other side's certificate, if there is exactly one.
pub fn common_name(stream: &TlsStream) -> Option<Arc<str>> {
    let certificate = stream.get_ref().1.peer_certificates()?.first()?;
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let mut names = certificate.subject().iter_common_name();
    names.next().filter(|_| names.next().is_none())?.as_str().ok().map(Arc::from)
}

/// Returns when the other side's certificate expires, in seconds since 1970.
pub(crate) fn certificate_end(stream: &TlsStream) -> Option<i64> {
    Some(super::expiry::end_of(stream.get_ref().1.peer_certificates()?.first()?)?.at)
}

/// Returns whether a client has chosen HTTP/2.
pub fn is_http2(stream: &TlsStream) -> bool {
    stream.get_ref().1.alpn_protocol() == Some(HTTP2)
}

/// The credentials by which a handshake was judged, and those that replace them.
#[derive(Debug, Clone)]
pub struct Trust {
    credentials: Arc<Credentials>,
    later: watch::Receiver<Arc<Credentials>>,
    /// Keeps a client in the list of those that are connected.
    pub(super) listed: Option<Arc<Chain>>,
}

impl Trust {
    pub(super) fn now(current: &watch::Sender<Arc<Credentials>>) -> Self {
        let later = current.subscribe();
        let credentials = later.borrow().clone();
        Self { credentials, later, listed: None }
    }

    pub(super) fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// Returns a future that is ready once the authority of the other side's certificate is removed from the
    /// node's files. The connection should then be closed. A certificate that only expires keeps it.
    /// Returns `None` if the other side has no certificate.
    pub fn revoked(self, stream: &TlsStream) -> Option<BoxFuture<'static, ()>> {
        let chain = stream.get_ref().1.peer_certificates()?;
        let (chain, connected_at, mut later) = (chain.to_vec(), UnixTime::now(), self.later);
        let listed = self.listed;
        Some(Box::pin(async move {
            let _listed = listed;
            while later.changed().await.is_ok() {
                if later.borrow().verify(&chain, connected_at).is_err() {
                    return;
                }
            }
            pending().await
        }))
    }
}

/// A connection with another node, whose certificate comes from the cluster's authorities.
#[derive(Debug)]
pub struct NodeStream {
    stream: TlsStream,
    trust: Trust,
}

impl NodeStream {
    pub(super) fn new(stream: TlsStream, trust: Trust) -> Self {
        Self { stream, trust }
    }

    /// Checks that the other side's certificate names the host in `host:port`. The error says why it does
    /// not.
    pub fn check_host(&self, addr: &str) -> Result<(), String> {
        let name = server_name(addr).map_err(|error| error.to_string())?;
        let (_, session) = self.stream.get_ref();
        let [certificate, others @ ..] = session.peer_certificates().unwrap_or_default() else {
            return Err("the caller has shown no certificate".into());
        };
        self.trust
            .credentials
            .verifier
            .verify_server_cert(certificate, others, &name, &[], UnixTime::now())
            .map(drop)
            .map_err(|error| format!("the caller's certificate is none for {}: {error}", name.to_str()))
    }

    /// See [`Trust::revoked`].
    pub fn revoked(&self) -> Option<BoxFuture<'static, ()>> {
        self.trust.clone().revoked(&self.stream)
    }

    /// Returns the stream below.
    pub fn into_stream(self) -> TlsStream {
        self.stream
    }
}

impl AsyncRead for NodeStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, to)
    }
}

impl AsyncWrite for NodeStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, from)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        from: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, from)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
