//! All connections of this node: made when first needed, shared, and replaced when they break.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fmt,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;
use quoring_api::{
    format::{ClusterVersion, SUPPORTED, Unsupported},
    ids::{Incarnation, NodeId, StoreId},
};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep, timeout_at},
};

use super::{
    CallError, Conn, Handler, Transport,
    compression::CompressedPeers,
    conn::Call,
    hello::{ConnectionClass, Identity},
    limits::MAX_CONNECT_WAIT,
    resolver::Resolver,
    rollback::{OwnDurableSeq, RollbackDetector},
};
use crate::runtime::distance::CONNECTION_ROUND_TRIPS;
use crate::runtime::{tasks::spawn, throttle::Throttle};

mod clones;
mod connect;
mod revocation;
#[cfg(test)]
mod tests;
mod trust;

/// Why a node that [keeps to itself](Links::set_held) makes and accepts no connection.
const HELD: &str = "this node has a new address, and is checking that the old one is vacant";

/// After a failed attempt, calls to the same node fail at once for this long.
const RECONNECT_BACKOFF: Duration = Duration::from_millis(10);

/// Poll interval while waiting for calls in flight.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// How long a removed node may answer the calls that wait for it. A leader that removes itself sends the new
/// map on another connection than its answer, so the map can arrive first.
const REMOVAL_GRACE: Duration = Duration::from_secs(1);

/// Limit on queued reports of dead nodes. More at once mean that this node is the one cut off.
const MAX_DOWN_REPORTS: usize = 1024;

/// The node to call.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Peer {
    /// A member of the cluster, at its address in the directory.
    Node(NodeId),
    /// The node that listens at `host:port`, whichever it is.
    Addr(String),
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Peer::Node(node) => write!(f, "node {node}"),
            Peer::Addr(addr) => f.write_str(addr),
        }
    }
}

/// The address and the store of each node of the cluster.
pub type Directory = HashMap<NodeId, (String, StoreId)>;

/// The connections of this node.
pub struct Links {
    me: ArcSwap<Identity>,
    directory: ArcSwap<Directory>,
    slots: Mutex<BTreeMap<(Peer, ConnectionClass), Arc<Slot>>>,
    /// Connections that other nodes have made, or that only finish their calls; calls may come on any.
    accepted: Mutex<Vec<Weak<Conn>>>,
    down: Mutex<BTreeSet<NodeId>>,
    /// The nodes whose connection went silent, and whose machine has accepted no connection since.
    silenced: Mutex<BTreeSet<NodeId>>,
    /// The address that each node has named in its last call here, and the connection of that call.
    announced: Mutex<BTreeMap<NodeId, (String, Weak<Conn>)>>,
    down_reports: mpsc::Sender<NodeId>,
    closed: AtomicBool,
    /// See [`Links::set_held`].
    held: AtomicBool,
    refusals: Throttle,
    /// See [`Links::set_distance`].
    distance: Mutex<Duration>,
    /// The active cluster version; 0 while it is not known.
    cluster_version: AtomicU32,
    /// Set once this binary is known not to support its cluster's version.
    unsupported: watch::Sender<Option<Unsupported>>,
    compressed_peers: CompressedPeers,
    handler: Arc<dyn Handler>,
    transport: Transport,
    resolver: Resolver,
    /// The `host:port` at which others reach this node.
    own_addr: String,
    own_durable_seq: OwnDurableSeq,
    pub(super) rollback_detector: RollbackDetector,
    /// The durable sequence number that this node's store had before it was rolled back.
    pub(super) rolled_back_from: watch::Sender<Option<u64>>,
    /// The stores that a recovery has abandoned.
    abandoned: Mutex<BTreeSet<StoreId>>,
}

/// One entry in the table of connections. With the async lock, all callers of a node that is not connected
/// share one attempt.
#[derive(Default)]
struct Slot {
    current: Mutex<Option<Arc<Conn>>>,
    connecting: Arc<tokio::sync::Mutex<Failed>>,
    failures: Throttle,
}

/// When and why the last attempt failed; `None` if it did not.
type Failed = Option<(Instant, CallError)>;

impl Slot {
    fn alive(&self) -> Option<Arc<Conn>> {
        self.current.lock().clone().filter(|conn| !conn.is_closed())
    }
}

impl Links {
    /// What [`Links::rolled_back_from`] returns on a node that a recovery has abandoned. Its store is behind
    /// the cluster for ever, and is fenced like one that was rolled back.
    pub const ABANDONED: u64 = u64::MAX;

    /// The released name of [`Self::ABANDONED`].
    #[doc(hidden)]
    pub const GIVEN_UP: u64 = Self::ABANDONED;

    /// Creates a table without connections. Other nodes reach this node at `own_addr`. `own_durable_seq`
    /// reads the durable sequence number of this node's store. The receiver gets the nodes whose process has
    /// ended (see [`Links::is_down`]).
    pub fn over(
        transport: Transport,
        own_addr: String,
        me: Identity,
        handler: Arc<dyn Handler>,
        own_durable_seq: OwnDurableSeq,
    ) -> (Arc<Self>, mpsc::Receiver<NodeId>) {
        let (down_reports, reports) = mpsc::channel(MAX_DOWN_REPORTS);
        let links = Self {
            me: ArcSwap::from_pointee(me),
            directory: ArcSwap::default(),
            slots: Mutex::default(),
            accepted: Mutex::default(),
            down: Mutex::default(),
            silenced: Mutex::default(),
            announced: Mutex::default(),
            down_reports,
            closed: AtomicBool::new(false),
            held: AtomicBool::new(false),
            refusals: Throttle::default(),
            distance: Mutex::default(),
            cluster_version: AtomicU32::new(0),
            unsupported: watch::Sender::new(None),
            compressed_peers: CompressedPeers::default(),
            handler,
            transport,
            resolver: Resolver::default(),
            own_addr,
            own_durable_seq,
            rollback_detector: RollbackDetector::default(),
            rolled_back_from: watch::Sender::new(None),
            abandoned: Mutex::default(),
        };
        (Arc::new(links), reports)
    }

    /// Replaces the identity that this node states in new handshakes.
    pub fn set_identity(&self, me: Identity) {
        self.me.store(Arc::new(me));
    }

    /// Returns the identity that this node states.
    pub fn identity(&self) -> Arc<Identity> {
        self.me.load_full()
    }

    pub(crate) fn is_simulated(&self) -> bool {
        matches!(self.transport, Transport::Simulated(_))
    }

    /// Returns the active cluster version, as far as this node knows.
    pub fn cluster_version(&self) -> Option<ClusterVersion> {
        Some(self.cluster_version.load(Ordering::Relaxed)).filter(|known| *known > 0).map(ClusterVersion)
    }

    /// Records the active cluster version. Returns whether this binary supports it.
    pub fn set_cluster_version(&self, active: ClusterVersion) -> bool {
        let active = self.cluster_version().map_or(active, |known| known.max(active));
        if let Err(why) = SUPPORTED.check(active) {
            self.unsupported.send_replace(Some(why));
            return false;
        }
        self.cluster_version.fetch_max(active.0, Ordering::Relaxed);
        true
    }

    /// Replaces the nodes whose large frames are compressed, also on the connections that exist. Each of them
    /// must be able to read such frames.
    pub(crate) fn set_compressed_peers(&self, stores: BTreeSet<StoreId>) {
        self.compressed_peers.store(Arc::new(stores));
    }

    /// Waits until this binary is known not to support its cluster's version.
    pub async fn unsupported(&self) -> Unsupported {
        let mut known = self.unsupported.subscribe();
        let why = known.wait_for(Option::is_some).await.ok().and_then(|why| *why);
        why.expect("the links have the sender")
    }

    /// Replaces the directory. Closes all connections with a node that has another store now: nothing showed
    /// the mismatch when they were made. A connection to a node with another address stays while it works, as
    /// it was made with the same store, and calls are waiting on it.
    pub fn set_directory(&self, directory: Directory) {
        self.rollback_detector.set_members(&directory.values().map(|(_, store)| *store).collect());
        let old = self.directory.swap(Arc::new(directory));
        let new = self.directory.load();
        let mut slots = self.slots.lock();
        slots.retain(|(peer, _), slot| {
            let Peer::Node(node) = peer else { return true };
            let alive = slot.alive();
            let stays = match (old.get(node), new.get(node)) {
                (Some((was_at, was)), Some((is_at, is))) => was == is && (was_at == is_at || alive.is_some()),
                (was, _) => was.is_none(),
            };
            match alive.filter(|_| !stays) {
                Some(conn) if new.contains_key(node) || !conn.has_calls() => conn.close(),
                Some(conn) => {
                    self.accepted.lock().push(Arc::downgrade(&conn));
                    spawn(async move {
                        sleep(REMOVAL_GRACE).await;
                        conn.close();
                    });
                }
                None => {}
            }
            stays
        });
        drop(slots);
        self.close_mismatched();
    }

    /// Adds nodes that the directory lacks. Existing entries win: they came from the map, and this call may
    /// come late.
    pub fn add_to_directory(&self, nodes: &Directory) {
        self.rollback_detector.add_members(nodes.values().map(|(_, store)| *store));
        self.directory.rcu(|known| {
            let mut directory = Directory::clone(known);
            for (node, place) in nodes {
                directory.entry(*node).or_insert_with(|| place.clone());
            }
            directory
        });
        self.close_mismatched();
    }

    /// Closes every connection with a node that has another store in the directory.
    fn close_mismatched(&self) {
        let mut conns: Vec<_> = self.accepted.lock().iter().filter_map(Weak::upgrade).collect();
        // Connections to an address are left out: the node there may belong to no cluster yet, so that its
        // number means nothing.
        let to_nodes = |(peer, _): &(&(Peer, ConnectionClass), &Arc<Slot>)| matches!(peer.0, Peer::Node(_));
        conns.extend(self.slots.lock().iter().filter(to_nodes).filter_map(|(_, slot)| slot.alive()));
        conns.iter().filter(|conn| self.is_store_mismatched(conn)).for_each(|conn| conn.close());
    }

    fn is_store_mismatched(&self, conn: &Conn) -> bool {
        let (peer, directory) = (conn.peer(), self.directory.load());
        let known = peer.node.and_then(|node| directory.get(&node));
        known.is_some_and(|(_, store)| *store != peer.store)
    }

    /// Refuses these stores from now on, and closes the connections with them. Returns all that are refused.
    pub fn abandon(&self, stores: &BTreeSet<StoreId>) -> BTreeSet<StoreId> {
        self.abandoned.lock().extend(stores);
        self.conns().iter().filter(|conn| stores.contains(&conn.peer().store)).for_each(|conn| conn.close());
        self.abandoned.lock().clone()
    }

    fn is_abandoned(&self, store: StoreId) -> bool {
        self.abandoned.lock().contains(&store)
    }

    /// Returns the current directory.
    pub fn directory(&self) -> Arc<Directory> {
        self.directory.load_full()
    }

    /// Returns whether the process of a node is known to have ended: its connection was reset, a new one was
    /// refused, and none has been made since. Says nothing about a silent network.
    pub fn is_down(&self, node: NodeId) -> bool {
        self.down.lock().contains(&node)
    }

    /// Works as [`Self::is_down`], but returns false for a node that may still run behind a firewall.
    ///
    /// A firewall that rejects packets refuses new connections, as a machine does whose process has ended.
    /// But a process that ends closes its connections at once, whereas the firewall only silences them. A
    /// process that hangs before its end is silent too, but its machine accepts connections meanwhile.
    pub(crate) fn has_ended(&self, node: NodeId) -> bool {
        self.is_down(node)
            && !self.is_connected(node, ConnectionClass::Control)
            && !self.silenced.lock().contains(&node)
    }

    /// Returns whether there is a connection of this class to a node now.
    pub fn is_connected(&self, node: NodeId, class: ConnectionClass) -> bool {
        self.slot(&Peer::Node(node), class).alive().is_some()
    }

    /// Returns the incarnation that a node stated in its handshake, while there is a connection to it.
    pub fn incarnation_of(&self, node: NodeId) -> Option<Incarnation> {
        self.slot(&Peer::Node(node), ConnectionClass::Main).alive().map(|conn| conn.peer().incarnation)
    }

    /// Calls a node and waits for the answer. Connects first if needed.
    pub async fn call(
        self: &Arc<Self>,
        to: &Peer,
        class: ConnectionClass,
        method: u8,
        body: Bytes,
        deadline: Instant,
    ) -> Result<Bytes, CallError> {
        self.start_call(to, class, method, body, deadline).await?.answer(deadline).await
    }

    /// Sends a call. Connects first if needed.
    pub async fn start_call(
        self: &Arc<Self>,
        to: &Peer,
        class: ConnectionClass,
        method: u8,
        body: Bytes,
        deadline: Instant,
    ) -> Result<Call, CallError> {
        self.connection(to, class, deadline).await?.call(method, body)
    }

    /// Sets the time that callers wait for each round trip of a new connection.
    pub(crate) fn set_distance(&self, distance: Duration) {
        *self.distance.lock() = distance;
    }

    /// Returns the connection to a node. Makes one if there is none.
    pub async fn connection(
        self: &Arc<Self>,
        to: &Peer,
        class: ConnectionClass,
        deadline: Instant,
    ) -> Result<Arc<Conn>, CallError> {
        if let Some(conn) = self.slot(to, class).alive() {
            return Ok(conn);
        }
        let wait = MAX_CONNECT_WAIT + *self.distance.lock() * CONNECTION_ROUND_TRIPS;
        Box::pin(self.await_connection(to, class, deadline.min(Instant::now() + wait))).await
    }

    /// Works as [`Links::connection`], but waits until the deadline. The peer's distance may be unknown.
    pub(crate) async fn await_connection(
        self: &Arc<Self>,
        to: &Peer,
        class: ConnectionClass,
        deadline: Instant,
    ) -> Result<Arc<Conn>, CallError> {
        let slot = self.slot(to, class);
        if let Some(conn) = slot.alive() {
            return Ok(conn);
        }
        if self.rolled_back_from().is_some() {
            return Err(CallError::NotSent("this node's directory was rolled back or given up".into()));
        }
        if self.is_held() {
            return Err(CallError::NotSent(HELD.into()));
        }
        if self.closed.load(Ordering::Relaxed) {
            return Err(CallError::NotSent("this node is stopping".into()));
        }
        let connect = async {
            let failed = slot.connecting.clone().lock_owned().await;
            if let Some(conn) = slot.alive() {
                return Ok(conn);
            }
            if let Some((at, why)) = &*failed
                && at.elapsed() < RECONNECT_BACKOFF
            {
                return Err(why.clone());
            }
            // In a task of its own: it continues for later callers if this one cannot wait that long.
            let attempt = spawn(self.clone().attempt(to.clone(), class, failed));
            attempt.await.unwrap_or_else(|_| Err(CallError::NotSent("this node is stopping".into())))
        };
        match timeout_at(deadline, connect).await {
            Ok(result) => result,
            Err(_) => Err(CallError::NotSent(self.why_late(to))),
        }
    }

    fn why_late(&self, to: &Peer) -> String {
        let addr = match to {
            Peer::Node(node) => self.directory.load().get(node).map(|(addr, _)| addr.clone()),
            Peer::Addr(addr) => Some(addr.clone()),
        };
        let waiting = addr.filter(|addr| self.resolver.is_waiting(addr));
        let cause = waiting.map(|addr| format!(": DNS has not answered for {addr}")).unwrap_or_default();
        format!("no connection to {to} in time{cause}")
    }

    /// Asks all peers to send no more calls, and waits until every call that came has its answer on the wire,
    /// at most until the deadline. A call that is cut off was therefore never begun.
    pub async fn drain(&self, deadline: Instant) {
        let conns = self.conns();
        conns.iter().for_each(|conn| conn.send_go_away());
        let is_drained = |conn: &Arc<Conn>| conn.is_closed() || conn.is_drained();
        while !conns.iter().all(is_drained) && Instant::now() < deadline {
            sleep(DRAIN_POLL_INTERVAL).await;
        }
    }

    /// Closes every connection and makes no more.
    pub fn close(&self) {
        self.closed.store(true, Ordering::Relaxed);
        self.conns().iter().for_each(|conn| conn.close());
    }

    /// Returns all connections, accepted ones and those in the table; one may be both.
    fn conns(&self) -> Vec<Arc<Conn>> {
        let mut conns: Vec<_> = self.slots.lock().values().filter_map(|slot| slot.alive()).collect();
        // Second, as a removal moves connections here.
        conns.extend(self.accepted.lock().iter().filter_map(Weak::upgrade));
        conns
    }

    fn slot(&self, to: &Peer, class: ConnectionClass) -> Arc<Slot> {
        self.slots.lock().entry((to.clone(), class)).or_default().clone()
    }

    /// Returns whether a node is connected from another address than this one. A refusal at the old address
    /// of a node that has moved would otherwise mark it as down for as long as its connection lasts.
    fn has_moved_from(&self, node: NodeId, addr: &str) -> bool {
        let is_open = |conn: &Weak<Conn>| conn.upgrade().is_some_and(|conn| !conn.is_closed());
        self.announced.lock().get(&node).is_some_and(|(named, conn)| named != addr && is_open(conn))
    }

    fn report_down(&self, node: NodeId) {
        if self.down.lock().insert(node) {
            tracing::info!(%node, "the process of a peer is gone");
            // A full queue only means that elections wait for their ordinary timeout.
            let _ = self.down_reports.try_send(node);
        }
    }
}
