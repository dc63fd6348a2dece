//! A connection to a node, with TLS or without.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use quoring_client::Server;
use rustls::ClientConfig;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

use super::connection::{Unread, open_tcp, unread};
use crate::runtime::tls::{RecordSocket, server_name};

/// The connection.
pub(super) enum Stream {
    Tcp(TcpStream),
    Tls(Box<TlsStream<RecordSocket>>),
}

impl Stream {
    /// Connects to a server.
    pub(super) async fn open(server: &Server, tls: Option<&Arc<ClientConfig>>) -> io::Result<Self> {
        let socket = open_tcp(server).await?;
        let Some(tls) = tls.filter(|_| server.is_secure()) else { return Ok(Self::Tcp(socket)) };
        let name = server_name(server.host_port())?;
        let stream = TlsConnector::from(Arc::clone(tls)).connect(name, RecordSocket::new(socket)).await?;
        Ok(Self::Tls(Box::new(stream)))
    }

    /// Returns whether an idle connection can carry the next request.
    pub(super) fn is_usable(&self) -> bool {
        match self {
            Self::Tcp(socket) => unread(socket) == Unread::Nothing,
            // What has arrived may be a ticket for the next handshake.
            Self::Tls(stream) => unread(stream.get_ref().0.tcp()) != Unread::End,
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(socket) => Pin::new(socket).poll_read(cx, to),
            Self::Tls(stream) => Pin::new(stream).poll_read(cx, to),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tcp(socket) => Pin::new(socket).poll_write(cx, from),
            Self::Tls(stream) => Pin::new(stream).poll_write(cx, from),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(socket) => Pin::new(socket).poll_flush(cx),
            Self::Tls(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(socket) => Pin::new(socket).poll_shutdown(cx),
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}
