//! Transport of the bytes between two nodes: TCP, TLS over it, or what a simulation puts in their place. Each
//! keeps its own types throughout; only the simulated transport is behind a pointer.

use std::{io, sync::Arc};

use futures_util::future::BoxFuture;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadHalf, WriteHalf, split},
    net::{
        TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    time::timeout,
};

use super::limits::CONNECT_TIMEOUT;
use crate::runtime::tls::{NodeStream, SharedSecret, Tls, TlsStream};

/// How a node connects to others.
pub enum Transport {
    /// Over TCP.
    Tcp {
        /// The node's certificate. Without one on either side, a connection begins as an HTTP request.
        tls: Option<Arc<Tls>>,
        /// The secret that both sides prove after that request.
        secret: Option<SharedSecret>,
    },
    /// Over a network that replaces TCP.
    Simulated(Arc<dyn Network>),
}

impl Transport {
    pub(super) fn secret(&self) -> Option<&SharedSecret> {
        match self {
            Transport::Tcp { secret, .. } => secret.as_ref(),
            Transport::Simulated(_) => None,
        }
    }
}

/// A new connection, before the handshake.
pub trait Socket: AsyncRead + AsyncWrite + Unpin + Send + 'static {
    /// The receiving half.
    type Read: AsyncRead + Unpin + Send + 'static;
    /// The sending half.
    type Write: AsyncWrite + Unpin + Send + 'static;

    /// Splits the connection into its two directions, each for a task of its own.
    fn into_halves(self) -> (Self::Read, Self::Write);

    /// Checks that the other side may be a node at `host:port`. The error says why it may not.
    fn check_host(&self, _addr: &str) -> Result<(), String> {
        Ok(())
    }

    /// Returns a future that is ready once the other side's proof no longer counts, if that can happen.
    fn revoked(&self) -> Option<BoxFuture<'static, ()>> {
        None
    }
}

/// Limit on the bytes that the kernel has accepted and not sent yet, because later frames cannot overtake
/// them. Without it, a link that was fast before would have megabytes of them.
#[cfg(target_os = "linux")]
const MAX_UNSENT_BYTES: u32 = 128 << 10;

impl Socket for TcpStream {
    type Read = OwnedReadHalf;
    type Write = OwnedWriteHalf;

    fn into_halves(self) -> (OwnedReadHalf, OwnedWriteHalf) {
        limit_unsent(&self);
        self.into_split()
    }
}

/// Has the kernel accept few bytes that it cannot send yet.
pub(crate) fn limit_unsent(_socket: &TcpStream) {
    #[cfg(target_os = "linux")]
    if let Err(error) = socket2::SockRef::from(_socket).set_tcp_notsent_lowat(MAX_UNSENT_BYTES) {
        tracing::debug!(%error, "limit unsent data");
    }
}

impl Socket for TlsStream {
    type Read = ReadHalf<TlsStream>;
    type Write = WriteHalf<TlsStream>;

    fn into_halves(mut self) -> (ReadHalf<TlsStream>, WriteHalf<TlsStream>) {
        let (socket, _) = self.get_mut();
        limit_unsent(socket.tcp());
        socket.read_ahead();
        split(self)
    }
}

impl Socket for NodeStream {
    type Read = ReadHalf<TlsStream>;
    type Write = WriteHalf<TlsStream>;

    fn into_halves(self) -> (ReadHalf<TlsStream>, WriteHalf<TlsStream>) {
        self.into_stream().into_halves()
    }

    fn check_host(&self, addr: &str) -> Result<(), String> {
        NodeStream::check_host(self, addr)
    }

    fn revoked(&self) -> Option<BoxFuture<'static, ()>> {
        NodeStream::revoked(self)
    }
}

/// Both directions of a connection that is not TCP.
pub trait Duplex: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Duplex for T {}

/// A connection that is not TCP.
pub type Boxed = Box<dyn Duplex>;

impl Socket for Boxed {
    type Read = ReadHalf<Boxed>;
    type Write = WriteHalf<Boxed>;

    fn into_halves(self) -> (ReadHalf<Boxed>, WriteHalf<Boxed>) {
        split(self)
    }
}

/// A transport that replaces TCP. As with TCP, a refused connection means that the process which listened at
/// the address is gone.
pub trait Network: Send + Sync + 'static {
    /// Connects to `host:port`.
    fn connect(&self, addr: &str) -> BoxFuture<'static, io::Result<Boxed>>;
}

/// Waits for the first step of a connection, at most [`CONNECT_TIMEOUT`].
pub(super) async fn with_connect_timeout<T>(
    connecting: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let late = |_| io::Error::new(io::ErrorKind::TimedOut, format!("no response within {CONNECT_TIMEOUT:?}"));
    timeout(CONNECT_TIMEOUT, connecting).await.map_err(late)?
}
