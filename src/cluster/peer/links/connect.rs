//! Makes connections, from either side.

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use quoring_api::ids::{Incarnation, NodeId, StoreId};
use tokio::{
    net::TcpStream,
    sync::OwnedMutexGuard,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{
    super::{
        CallError, Conn, PROTOCOL, Socket, Transport,
        hello::{self, ConnectionClass, HandshakeError, Hello, Identity, Refusal, Welcome},
        limits::{CONNECT_TIMEOUT, HANDSHAKE_TIMEOUT},
        network::with_connect_timeout,
        process::PeerProcess,
        tcp,
    },
    Failed, HELD, Links, Peer, revocation,
};
use crate::runtime::{
    phrases::{SAME_SECRET, TLS_FAILED},
    tasks::spawn,
    tls,
};

/// Number of attempts to reach a node whose connection has just broken, and the pause after each.
const PROBES: u32 = 20;
const PROBE_PAUSE: Duration = Duration::from_millis(15);

/// The node that a connection is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Callee {
    /// This member.
    Member(NodeId, StoreId),
    /// The one at the address.
    Any,
    /// The same, only to learn which one it is.
    Probed,
}

/// Reason for a failed attempt to connect.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectError {
    #[error("node {0} is not known here")]
    UnknownNode(NodeId),
    #[error("cannot connect to {addr}: {}", describe(source))]
    Io { addr: String, source: io::Error },
    #[error("cannot connect to {addr}: no handshake within {} ms", HANDSHAKE_TIMEOUT.as_millis())]
    Timeout { addr: String },
    #[error("{addr} does not speak {PROTOCOL}; check the address")]
    Protocol { addr: String },
    #[error("{addr} has no secret; {SAME_SECRET} (--secret-file)")]
    NoSecret { addr: String },
    #[error("the node at {addr} was given up by quoring recover")]
    GivenUp { addr: String },
    #[error("{addr} refuses this node: {reason}")]
    Refused { addr: String, reason: String },
}

impl ConnectError {
    /// Returns whether the other machine had accepted the connection.
    fn was_accepted(&self) -> bool {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        match self {
            Self::UnknownNode(_) => false,
            Self::Io { source, .. } => matches!(source.kind(), BrokenPipe | ConnectionReset | UnexpectedEof),
            _ => true,
        }
    }
}

fn describe(error: &io::Error) -> String {
    tls::explain(error).map_or_else(|| error.to_string(), |why| format!("{TLS_FAILED}: {why}"))
}

impl Links {
    /// Connects on behalf of all callers that wait for this connection.
    pub(super) async fn attempt(
        self: Arc<Self>,
        to: Peer,
        class: ConnectionClass,
        mut failed: OwnedMutexGuard<Failed>,
    ) -> Result<Arc<Conn>, CallError> {
        let error = match self.connect(&to, class).await {
            Ok(conn) => {
                *failed = None;
                self.register(to, class, &conn);
                return Ok(conn);
            }
            Err(error) => error,
        };
        if class == ConnectionClass::Main
            && let Some(omitted) = self.slot(&to, class).failures.pass()
        {
            tracing::info!(%to, %error, omitted, "cannot connect to a peer");
        }
        if let Peer::Node(node) = to
            && error.was_accepted()
        {
            self.silenced.lock().remove(&node);
        }
        if let Peer::Node(node) = to
            && let ConnectError::Io { source, addr } = &error
            && source.kind() == io::ErrorKind::ConnectionRefused
            && !self.has_moved_from(node, addr)
        {
            self.report_down(node);
        }
        let why = match error {
            ConnectError::Refused { .. } => CallError::Refused(error.to_string()),
            _ => CallError::NotSent(error.to_string()),
        };
        *failed = Some((Instant::now(), why.clone()));
        Err(why)
    }

    /// Makes a separate connection to the node that listens at an address now, to find out which one it is.
    /// The caller closes the connection. [`CallError::Timeout`] means that the handshake was still under way.
    pub async fn dial(
        self: &Arc<Self>,
        addr: &str,
        class: ConnectionClass,
        deadline: Instant,
    ) -> Result<Arc<Conn>, CallError> {
        match timeout_at(deadline, self.connect(&Peer::Addr(addr.to_owned()), class)).await {
            Ok(Ok(conn)) => Ok(conn),
            Ok(Err(error @ ConnectError::Refused { .. })) => Err(CallError::Refused(error.to_string())),
            Ok(Err(error)) => Err(CallError::NotSent(error.to_string())),
            Err(_) if self.resolver.is_waiting(addr) => {
                Err(CallError::NotSent(format!("DNS has not answered for {addr}")))
            }
            Err(_) => Err(CallError::Timeout),
        }
    }

    /// Makes a separate connection to one of the addresses of `name`, which is `host:port`. With TLS, the
    /// node there must have a certificate for that host. The caller closes the connection.
    pub async fn dial_resolved(
        self: &Arc<Self>,
        name: &str,
        at: SocketAddr,
        deadline: Instant,
    ) -> Result<Arc<Conn>, CallError> {
        match timeout_at(
            deadline,
            self.connect_to(&at.to_string(), &[at], name, Callee::Any, ConnectionClass::Main),
        )
        .await
        {
            Ok(result) => result.map_err(|error| CallError::NotSent(error.to_string())),
            Err(_) => Err(CallError::NotSent(format!("no reply from {at} in time"))),
        }
    }

    /// Accepts a connection that needs no further proof: one with a certificate, or a simulated one.
    pub async fn accept(self: &Arc<Self>, socket: impl Socket) {
        finish_handshake(Box::pin(self.receive_hello(socket))).await;
    }

    /// Accepts a connection that another node has made to this one, after the HTTP upgrade.
    pub async fn accept_upgraded(self: &Arc<Self>, socket: TcpStream) {
        finish_handshake(Box::pin(self.check_secret(socket))).await;
    }

    /// Has a caller prove the secret, if this node has one, and then answers its hello.
    async fn check_secret(self: &Arc<Self>, mut socket: TcpStream) -> Result<(), HandshakeError> {
        let from = socket.peer_addr()?;
        let log = |reason: &str| {
            if let Some(omitted) = self.refusals.pass() {
                tracing::warn!(%from, %reason, omitted, "refuse peer");
            }
        };
        match (hello::receive_first(&mut socket).await?, self.transport.secret()) {
            (Some(_), Some(secret)) if secret.is_required() => {
                let reason = format!("the caller has no secret; {SAME_SECRET} (--secret-file)");
                log(&reason);
                hello::send(&mut socket, &Welcome::Err(Refusal::Other(reason))).await
            }
            (Some(hello), _) => self.answer_hello(socket, hello).await,
            (None, None) => {
                hello::send(&mut socket, &false).await?;
                self.receive_hello(socket).await
            }
            (None, Some(secret)) => {
                hello::send(&mut socket, &true).await?;
                let proven = secret.accept(socket).await.inspect_err(|error| log(&error.to_string()))?;
                self.receive_hello(proven).await
            }
        }
    }

    async fn receive_hello(self: &Arc<Self>, mut socket: impl Socket) -> Result<(), HandshakeError> {
        let hello = hello::receive_first(&mut socket).await?.ok_or(HandshakeError::Malformed)?;
        self.answer_hello(socket, hello).await
    }

    /// Answers the hello of a node that has connected.
    async fn answer_hello(
        self: &Arc<Self>,
        mut socket: impl Socket,
        hello: Hello,
    ) -> Result<(), HandshakeError> {
        let me = self.identity();
        let known =
            hello.from.node.and_then(|node| self.directory.load().get(&node).map(|(_, store)| *store));
        let refusal = socket.check_host(&hello.addr).err().or_else(|| hello.refusal(&me, known));
        let judged = match refusal {
            _ if self.is_abandoned(hello.from.store) => Err(Refusal::GivenUp(me.store)),
            Some(reason) => Err(Refusal::Other(reason)),
            None if self.is_held() => Err(Refusal::Other(HELD.into())),
            None => self.admit(&hello, &me).await,
        };
        let process = match judged {
            Ok(process) => process,
            Err(refusal) => {
                if me.node.is_none() {
                    // Other nodes may learn of a new member before it does.
                    tracing::debug!(from = ?hello.from.node, reason = %refusal, "refuse peer");
                } else if let Some(omitted) = self.refusals.pass() {
                    tracing::warn!(from = ?hello.from.node, reason = %refusal, omitted, "refuse peer");
                }
                return hello::send(&mut socket, &Welcome::Err(refusal)).await;
            }
        };
        hello::send(&mut socket, &Welcome::Ok((*me).clone())).await?;
        let conn = self.start(hello.from.clone(), hello.class, socket, process);
        let mut accepted = self.accepted.lock();
        accepted.retain(|conn| conn.upgrade().is_some_and(|conn| !conn.is_closed()));
        accepted.push(Arc::downgrade(&conn));
        drop(accepted);
        self.close_late(&conn);
        // The directory may have changed since the check above; a change from now on finds the connection
        // listed.
        if self.is_store_mismatched(&conn) {
            conn.close();
            return Ok(());
        }
        // Answering on the caller's connection saves making one of our own. Not before this node has a
        // number: the caller was not given it, and would reject this node's appends on that connection.
        if me.node.is_some()
            && let Some(node) = hello.from.node.filter(|node| me.node != Some(*node))
            && self.slot(&Peer::Node(node), hello.class).alive().is_none()
        {
            self.announced.lock().insert(node, (hello.addr.clone(), Arc::downgrade(&conn)));
            self.register(Peer::Node(node), hello.class, &conn);
        }
        Ok(())
    }

    /// Checks the process of a caller that has the right cluster and number.
    async fn admit(&self, hello: &Hello, me: &Identity) -> Result<Arc<PeerProcess>, Refusal> {
        hello.check_versions(self.cluster_version())?;
        let is_twin = hello.from.store == me.store && hello.from.incarnation.id != me.incarnation.id;
        if is_twin {
            return Err(Refusal::Other("the caller and this node have copies of one directory".into()));
        }
        if self.is_clone(&hello.from, None).await {
            return Err(Refusal::RolledBack(Self::CLONE));
        }
        self.check_rollback(hello, me)
    }

    async fn connect(self: &Arc<Self>, to: &Peer, class: ConnectionClass) -> Result<Arc<Conn>, ConnectError> {
        let (addr, meant) = match to {
            Peer::Addr(addr) => (addr.clone(), Callee::Any),
            Peer::Node(node) => match self.directory.load().get(node) {
                Some((addr, store)) => (addr.clone(), Callee::Member(*node, *store)),
                None => return Err(ConnectError::UnknownNode(*node)),
            },
        };
        let addresses = self.resolve(&addr).await?;
        match timeout(HANDSHAKE_TIMEOUT, self.connect_to(&addr, &addresses, &addr, meant, class)).await {
            Ok(result) => result,
            Err(_) => Err(ConnectError::Timeout { addr }),
        }
    }

    /// Returns the addresses of `host:port`. This may take long, so it precedes all time limits.
    pub(super) async fn resolve(&self, addr: &str) -> Result<Vec<SocketAddr>, ConnectError> {
        if matches!(self.transport, Transport::Simulated(_)) {
            return Ok(Vec::new());
        }
        self.resolver.resolve(addr).await.map_err(|source| ConnectError::Io { addr: addr.into(), source })
    }

    pub(super) async fn connect_to(
        self: &Arc<Self>,
        addr: &str,
        addresses: &[SocketAddr],
        tls_name: &str,
        meant: Callee,
        class: ConnectionClass,
    ) -> Result<Arc<Conn>, ConnectError> {
        let io_error = |source| ConnectError::Io { addr: addr.into(), source };
        if self.is_held() && !matches!(meant, Callee::Probed) {
            return Err(io_error(std::io::Error::other(HELD)));
        }
        match &self.transport {
            Transport::Tcp { tls: None, .. } => {}
            Transport::Tcp { tls: Some(tls), .. } => {
                let socket = tcp::open(addresses).await.map_err(io_error)?;
                if let Some(socket) = tls.connect(tls_name, socket).await.map_err(io_error)? {
                    return self.handshake(socket, addr, meant, class).await;
                }
            }
            Transport::Simulated(network) => {
                let socket = with_connect_timeout(network.connect(addr)).await.map_err(io_error)?;
                return self.handshake(socket, addr, meant, class).await;
            }
        }
        let socket = tcp::connect(addresses, addr).await.map_err(io_error)?;
        let mut socket = socket.ok_or_else(|| ConnectError::Protocol { addr: addr.into() })?;
        if let Some(secret) = self.transport.secret() {
            match hello::offer_secret(&mut socket).await {
                Ok(true) => {
                    let proven = secret.connect(socket).await.map_err(io_error)?;
                    return self.handshake(proven, addr, meant, class).await;
                }
                Ok(false) if secret.is_required() => {
                    return Err(ConnectError::NoSecret { addr: addr.into() });
                }
                Ok(false) => {}
                Err(HandshakeError::Io(source)) => return Err(io_error(source)),
                Err(_) => return Err(ConnectError::Protocol { addr: addr.into() }),
            }
        }
        self.handshake(socket, addr, meant, class).await
    }

    /// Performs the handshake on a connection that this node has made.
    async fn handshake(
        self: &Arc<Self>,
        mut socket: impl Socket,
        addr: &str,
        meant: Callee,
        class: ConnectionClass,
    ) -> Result<Arc<Conn>, ConnectError> {
        let mut from = (*self.identity()).clone();
        let is_probe = meant == Callee::Probed;
        let meant = if let Callee::Member(node, store) = meant { Some((node, store)) } else { None };
        if is_probe {
            let (store, incarnation) =
                (StoreId(raft_store::random::uuid()), Incarnation { id: 0, durable_seq: 1 });
            from = Identity { cluster: None, node: None, store, incarnation };
        }
        if meant.is_none() && from.cluster.is_none() {
            // A number means something only within a cluster. The other side may know another store under it,
            // and must still be able to say so.
            from.node = None;
        }
        let reported = meant.and_then(|(_, store)| self.rollback_detector.reported(store));
        let mut hello = Hello::new(from, self.own_addr.clone(), meant, class, reported);
        hello.active = self.cluster_version().filter(|_| !is_probe);
        let exchange = async {
            hello::send(&mut socket, &hello).await?;
            hello::receive::<Welcome>(&mut socket).await?.map_err(HandshakeError::Refused)
        };
        let peer = exchange.await.map_err(|error| match error {
            HandshakeError::Io(source) => ConnectError::Io { addr: addr.into(), source },
            HandshakeError::Malformed => ConnectError::Protocol { addr: addr.into() },
            HandshakeError::Refused(refusal) => {
                match refusal {
                    _ if is_probe => {}
                    Refusal::RolledBack(durable_seq) => self.fence(durable_seq),
                    Refusal::Unsupported(active) => _ = self.set_cluster_version(active),
                    // A node that was abandoned has no say: it may have begun a recovery of its own.
                    Refusal::GivenUp(by) if !self.is_abandoned(by) => self.fence(Self::ABANDONED),
                    _ => {}
                }
                ConnectError::Refused { addr: addr.into(), reason: refusal.to_string() }
            }
        })?;
        if is_probe {
            return Ok(self.start(peer, class, socket, Arc::default()));
        }
        if self.is_abandoned(peer.store) {
            return Err(ConnectError::GivenUp { addr: addr.into() });
        }
        if self.is_clone(&peer, Some(addr)).await {
            let reason = "its directory is a copy of that of a node which still runs".into();
            return Err(ConnectError::Refused { addr: addr.into(), reason });
        }
        match self.observe(&peer) {
            Ok(process) => Ok(self.start(peer, class, socket, process)),
            Err(durable_seq) => Err(ConnectError::Refused {
                addr: addr.into(),
                reason: format!(
                    "its directory was rolled back: it was at durable sequence number \
                    {durable_seq} before"
                ),
            }),
        }
    }

    fn start(
        self: &Arc<Self>,
        peer: Identity,
        class: ConnectionClass,
        socket: impl Socket,
        process: Arc<PeerProcess>,
    ) -> Arc<Conn> {
        if class == ConnectionClass::Main {
            process.connected();
        }
        let revoked = socket.revoked();
        let conn = Conn::start_compressing(
            peer,
            socket.into_halves(),
            self.handler.clone(),
            self.own_durable_seq.clone(),
            process,
            self.compressed_peers.clone(),
        );
        if let Some(revoked) = revoked {
            spawn(revocation::watch(Arc::downgrade(self), conn.clone(), revoked));
        }
        conn
    }

    /// Closes a connection that was made while all were being closed, or while its peer was abandoned. Of two
    /// processes with one store, only the later one keeps its connections.
    fn close_late(&self, conn: &Conn) {
        self.close_replaced(conn.peer().store);
        if self.closed.load(Ordering::Relaxed) || self.is_abandoned(conn.peer().store) {
            conn.close();
        }
    }

    fn register(self: &Arc<Self>, peer: Peer, class: ConnectionClass, conn: &Arc<Conn>) {
        if let Some(node) = conn.peer().node {
            self.down.lock().remove(&node);
            self.silenced.lock().remove(&node);
        }
        *self.slot(&peer, class).current.lock() = Some(conn.clone());
        self.close_late(conn);
        if matches!(peer, Peer::Node(_)) && self.is_store_mismatched(conn) {
            conn.close();
        }
        if let (Peer::Node(node), ConnectionClass::Main | ConnectionClass::Control) = (peer, class) {
            spawn(probe_when_closed(self.clone(), node, class, conn.clone()));
        }
    }
}

/// Runs the handshake of an accepted connection within its time limit.
async fn finish_handshake(handshake: impl Future<Output = Result<(), HandshakeError>>) {
    match timeout(HANDSHAKE_TIMEOUT, handshake).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!(%error, "handshake with a peer"),
        Err(_) => tracing::debug!("handshake with a peer: timed out"),
    }
}

/// When a connection breaks, finds out at once whether the process behind it is gone: a new connection is
/// then refused. The first attempt may still succeed: Linux may close a killed process's connections before
/// its listener, which accepts new ones meanwhile.
async fn probe_when_closed(links: Arc<Links>, node: NodeId, class: ConnectionClass, conn: Arc<Conn>) {
    conn.wait_closed().await;
    if conn.went_silent() {
        links.silenced.lock().insert(node);
    }
    for _ in 0..PROBES {
        let deadline = Instant::now() + CONNECT_TIMEOUT;
        let is_connected = links.connection(&Peer::Node(node), class, deadline).await.is_ok();
        // That connection may have been registered before the old one was noted.
        if is_connected {
            links.silenced.lock().remove(&node);
        }
        if is_connected || links.is_down(node) {
            break;
        }
        sleep(PROBE_PAUSE).await;
    }
}
