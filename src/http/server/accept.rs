//! The accept loop: takes a bounded number of connections, each served until it ends, is handed to the node,
//! or the server stops.
//!
//! A stopping server fails no request of a client that can go elsewhere. Requests that still arrive are
//! answered, with `Connection: close`. An idle connection is closed after `SHUTDOWN_IDLE_TIMEOUT`, not at
//! once, because its client may just be sending. Connections that the kernel has accepted are served before
//! the listener closes. One case cannot be ruled out: a request sent at the very moment at which its idle
//! connection is closed (RFC 9112, section 9.3.1 tells clients to be prepared for that); with TLS, while its
//! first record is still arriving.

use std::{future::Future, io, net::SocketAddr, os::fd::AsRawFd as _, pin::pin, sync::Arc, time::Duration};

use axum::Router;
use tokio::{
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::timeout,
};

use super::{
    protocols::serve_connection,
    shared::{Grpc, Server},
};
use crate::{
    http::{address_limits::AddressLimit, context::Context, limits::DRAIN_TIMEOUT},
    runtime::{
        metrics::{HTTP_CONNECTIONS_OPEN, HTTP_CONNECTIONS_REFUSED_TOTAL},
        throttle::Throttle,
        tls::Tls,
    },
};

/// Pause after the system refuses a connection for lack of a resource, such as file descriptors: it does
/// not notify the server when the resource is available again.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The limits on a server's connections.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ConnectionLimits {
    /// Connections that may request data.
    pub(crate) data: usize,
    /// Additional connections, for nodes and probes.
    pub(crate) reserved: usize,
    /// Only connections with a file descriptor below this are accepted; the highest eighth is reserved, too.
    pub(crate) descriptors: u32,
}

/// Serves connections within these limits until `stop` is ready; `app` and `grpc` answer them. Then it
/// accepts no more connections, and lets the open ones end as [`Context::begin_shutdown`] describes; those
/// still open after [`DRAIN_TIMEOUT`] are cut.
pub(crate) async fn serve(
    limits: ConnectionLimits,
    listener: TcpListener,
    tls: Option<Arc<Tls>>,
    context: Context,
    (app, grpc): (Router, Grpc),
    stop: impl Future<Output = ()>,
) {
    let mut stop = pin!(stop);
    let server = Server { gateway: Arc::clone(&context.0), tls, app, grpc, tenants: Arc::default() };
    server.gateway.wait_limits.set_descriptors((limits.descriptors - limits.descriptors / 8) as usize);
    let reserve = AddressLimit::new(limits.reserved.min(limits.descriptors as usize / 8));
    let mut connections =
        Connections { server, limits, reserve, open: JoinSet::new(), refusals: Throttle::default() };
    let failures = Throttle::default();
    let open = metrics::gauge!(HTTP_CONNECTIONS_OPEN);
    loop {
        tokio::select! {
            () = stop.as_mut() => break,
            Some(_) = connections.open.join_next() => open.set(connections.open.len() as f64),
            accepted = listener.accept() => match accepted {
                Ok((socket, addr)) => {
                    connections.serve(socket, addr);
                    open.set(connections.open.len() as f64);
                }
                Err(error) if is_connection_error(&error) => {}
                Err(error) => {
                    if let Some(omitted) = failures.pass() {
                        tracing::warn!(%error, omitted, "accept connections");
                    }
                    tokio::select! {
                        () = stop.as_mut() => break,
                        () = tokio::time::sleep(ACCEPT_BACKOFF) => {}
                    }
                }
            }
        }
    }
    context.begin_shutdown();
    let _eviction = context.0.wait_limits.evict_slow_readers();
    match close_and_drain(listener, limits.data + limits.reserved) {
        Ok(waiting) => waiting.into_iter().for_each(|(socket, addr)| connections.serve(socket, addr)),
        Err(error) => tracing::warn!(%error, "accept the last connections"),
    }
    let mut connections = connections.open;
    let all_ended = async { while connections.join_next().await.is_some() {} };
    if timeout(DRAIN_TIMEOUT, all_ended).await.is_err() {
        tracing::warn!(connections = connections.len(), "cut connections that did not end in time");
        connections.shutdown().await;
    }
    open.set(0.0);
}

/// The open connections of a server, and what is needed to serve more.
struct Connections {
    server: Server,
    limits: ConnectionLimits,
    reserve: AddressLimit,
    open: JoinSet<()>,
    refusals: Throttle,
}

impl Connections {
    /// Serves a connection, if there is room for it.
    fn serve(&mut self, socket: TcpStream, addr: SocketAddr) {
        // Connections that have ended no longer count.
        while self.open.try_join_next().is_some() {}
        let ConnectionLimits { data, reserved, descriptors } = self.limits;
        let descriptor = u32::try_from(socket.as_raw_fd()).unwrap_or(u32::MAX);
        self.server.gateway.wait_limits.set_crowded(self.open.len() >= data);
        let working = self.open.len().saturating_sub(self.server.gateway.wait_limits.connections());
        // The kernel hands out the lowest free descriptor, so all lower ones are in use. A higher one may be
        // in use too, which only the number of connections shows.
        let free_descriptors = match (descriptors - descriptors / 8) as usize {
            most if descriptor as usize >= most => 0,
            most => most.saturating_sub(self.open.len().max(descriptor as usize)).max(1),
        };
        let room = data.saturating_sub(working).min(free_descriptors);
        let share = (room == 0).then(|| self.reserve.take(addr.ip()));
        if working >= data + reserved || descriptor >= descriptors || matches!(share, Some(None)) {
            metrics::counter!(HTTP_CONNECTIONS_REFUSED_TOTAL).increment(1);
            if let Some(omitted) = self.refusals.pass() {
                let open = self.open.len();
                tracing::warn!(%addr, open, omitted, "refuse a connection: too many are open");
            }
            return;
        }
        let server = self.server.clone();
        self.open.spawn(async move {
            serve_connection(server, socket, addr, room).await;
            drop(share);
        });
    }
}

/// Closes a listener and returns the connections that the kernel had already accepted for it. Otherwise
/// the kernel would reset them, and the requests sent over them would be lost.
fn close_and_drain(listener: TcpListener, most: usize) -> io::Result<Vec<(TcpStream, SocketAddr)>> {
    let listener = listener.into_std()?;
    let mut waiting = Vec::new();
    // Nothing runs between the last `accept` and the end of the listener: a connection that arrives in
    // between is reset.
    while waiting.len() < most {
        match listener.accept() {
            Ok(accepted) => waiting.push(accepted),
            Err(error) if is_connection_error(&error) => {}
            Err(_) => break,
        }
    }
    drop(listener);
    let served = |(socket, addr): (std::net::TcpStream, SocketAddr)| {
        socket.set_nonblocking(true)?;
        Ok((TcpStream::from_std(socket)?, addr))
    };
    waiting.into_iter().map(served).collect()
}

/// Returns whether an error of `accept` is about a connection that came and went, not about the server.
fn is_connection_error(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionReset
    )
}
