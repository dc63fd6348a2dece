//! Connections to S3: direct or through a proxy, and ended by silence.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures_util::future::BoxFuture;
use http::{Uri, uri::Scheme};
use hyper_util::{
    client::legacy::connect::{self, Connected, HttpConnector, proxy::Tunnel},
    rt::TokioIo,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    time::{Instant, Sleep, sleep, timeout},
};
use tower_service::Service;

use super::settings::Settings;
use crate::runtime::backup::error::Failure;

/// The most bytes that the kernel takes before it has sent them. With more, a slow upload would seem silent
/// while they drain.
#[cfg(target_os = "linux")]
const MAX_UNSENT_BYTES: u32 = 128 << 10;

#[derive(Clone)]
pub(super) struct Connector(pub(super) Arc<Settings>);

impl Connector {
    async fn connect(self, to: Uri) -> Result<TokioIo<Connection>, Failure> {
        let Settings { connect_timeout, silence_timeout, proxies, .. } = &*self.0;
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        tcp.enforce_http(false);
        tcp.set_connect_timeout(Some(*connect_timeout));
        let (proxy, is_secure) = (proxies.intercept(&to), to.scheme() == Some(&Scheme::HTTPS));
        let socket = match &proxy {
            None => tcp.call(to).await?,
            Some(proxy) if proxy.uri().scheme() != Some(&Scheme::HTTP) => {
                return Err(format!(
                    "the proxy {} is not http://, and no other kind is supported",
                    proxy.uri()
                )
                .into());
            }
            Some(proxy) => {
                let connecting = async {
                    if !is_secure {
                        return Ok(tcp.call(proxy.uri().clone()).await?);
                    }
                    let tunnel = Tunnel::new(proxy.uri().clone(), tcp);
                    let mut tunnel = proxy.basic_auth().cloned().into_iter().fold(tunnel, Tunnel::with_auth);
                    anyhow::Ok(timeout(*silence_timeout, tunnel.call(to)).await??)
                };
                connecting.await.map_err(|error| format!("the proxy {}: {error:#}", proxy.uri()))?
            }
        };
        let socket = socket.into_inner();
        #[cfg(target_os = "linux")]
        socket2::SockRef::from(&socket).set_tcp_notsent_lowat(MAX_UNSENT_BYTES)?;
        let (is_to_proxy, silence) = (proxy.is_some() && !is_secure, Box::pin(sleep(*silence_timeout)));
        Ok(TokioIo::new(Connection { socket, is_to_proxy, silence_timeout: *silence_timeout, silence }))
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Connection>;
    type Error = Failure;
    type Future = BoxFuture<'static, Result<Self::Response, Failure>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, to: Uri) -> Self::Future {
        Box::pin(self.clone().connect(to))
    }
}

/// A socket that fails when no byte has moved in either direction for some time.
pub(super) struct Connection {
    socket: TcpStream,
    /// Whether requests go to a proxy, which needs their whole URLs.
    is_to_proxy: bool,
    silence_timeout: Duration,
    silence: Pin<Box<Sleep>>,
}

impl Connection {
    fn watch<T>(&mut self, cx: &mut Context<'_>, step: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if step.is_ready() {
            self.silence.as_mut().reset(Instant::now() + self.silence_timeout);
            return step;
        }
        ready!(self.silence.as_mut().poll(cx));
        Poll::Ready(Err(io::Error::new(
            io::ErrorKind::TimedOut,
            format!("silent for {:?}", self.silence_timeout),
        )))
    }
}

impl connect::Connection for Connection {
    fn connected(&self) -> Connected {
        Connected::new().proxy(self.is_to_proxy)
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let step = Pin::new(&mut self.socket).poll_read(cx, buffer);
        self.watch(cx, step)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let step = Pin::new(&mut self.socket).poll_write(cx, bytes);
        self.watch(cx, step)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
