//! What a router knows: the map, the nodes believed to lead, and the ways to the coordinators.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use arc_swap::{ArcSwap, ArcSwapOption};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use quoring_api::{
    command::Timestamp,
    error::Error,
    format::ClusterVersion,
    ids::{Epoch, GroupId, NodeId, Position},
};
use quoring_core::ring::map::IndexedMap;
use tokio::{
    sync::{Semaphore, watch},
    time::{Instant, timeout_at},
};

use super::{
    etcd_cache::{counts::Counts, feed::KeyspaceFeeds},
    quotas::ShardQuotas,
    reach::Reach,
    transactions::Transactions,
    unresponsive::Unresponsive,
    watch::feeds::Feeds,
};
use crate::{
    cluster::{
        consensus::host::Host,
        peer::{Links, Peer},
        replica::{ShardReplica, local},
        rpc::EncodedCall,
    },
    runtime::{clock::Clock, tasks::Tasks},
};

/// Where a row is stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowLocation {
    /// Its position on the ring.
    pub position: Position,
    /// The shard that has the row.
    pub group: GroupId,
    /// The worker believed to lead it.
    pub leader: Option<NodeId>,
    /// The workers with a replica, the primary first.
    pub replicas: Vec<NodeId>,
}

/// Answers calls to this node itself, without the network.
pub trait LocalService: Send + Sync {
    /// Handles a call and returns the encoded reply. A call for the coordinators' leader fails with
    /// [`Error::NotLeader`] and the leader, if known.
    fn handle<'a>(&'a self, call: &'a EncodedCall, deadline: Instant) -> BoxFuture<'a, Result<Bytes, Error>>;
}

/// The way to a leading coordinator that this node cannot reach directly.
#[derive(Debug, Clone)]
pub(super) struct RelayRoute {
    pub(super) via: Peer,
    pub(super) to: NodeId,
    pub(super) until: Instant,
}

/// Routes requests; cheap to clone.
#[derive(Clone)]
pub struct Router(pub(super) Arc<Inner>, pub(super) Terms);

/// What goes with the writes of one request.
#[derive(Clone, Copy, Default)]
pub(super) struct Terms {
    birth: Option<Timestamp>,
    /// The time at which the cells that a command puts expire at the latest.
    pub(super) expires_at: Option<Timestamp>,
}

pub(super) struct Inner {
    pub(super) host: Arc<Host>,
    pub(super) links: Arc<Links>,
    pub(super) me: AtomicU64,
    pub(super) local_service: Arc<dyn LocalService>,
    pub(super) map: ArcSwapOption<IndexedMap>,
    /// The other nodes of this node's zone.
    pub(super) near_nodes: ArcSwap<BTreeSet<NodeId>>,
    pub(super) epoch: watch::Sender<Epoch>,
    /// The newest epoch that another node has reported, or that its answer suggests.
    pub(super) newest_epoch_seen: AtomicU64,
    /// See [`Router::set_merge_target`].
    merge_target: AtomicU64,
    pub(super) leaders: RwLock<BTreeMap<GroupId, NodeId>>,
    pub(super) quotas: ShardQuotas,
    pub(super) unresponsive: Unresponsive,
    /// Shards whose new leader is being searched for.
    pub(super) leader_searches: Mutex<BTreeSet<GroupId>>,
    /// Coordinators to ask before there is a map.
    pub(super) seeds: RwLock<Vec<Peer>>,
    /// The coordinator that answered last.
    pub(super) coordinator: RwLock<Option<Peer>>,
    pub(super) relay_route: RwLock<Option<RelayRoute>>,
    pub(super) transactions: Transactions,
    pub(super) feeds: Feeds,
    pub(super) keyspace_feeds: KeyspaceFeeds,
    pub(super) list_counts: Counts,
    reach: watch::Sender<Reach>,
    tasks: Tasks,
}

impl Router {
    /// Creates a router without a map.
    pub fn new(host: Arc<Host>, links: Arc<Links>, local_service: Arc<dyn LocalService>) -> Self {
        let inner = Inner {
            host,
            links,
            me: AtomicU64::new(0),
            local_service,
            map: ArcSwapOption::empty(),
            near_nodes: ArcSwap::default(),
            epoch: watch::Sender::new(Epoch(0)),
            newest_epoch_seen: AtomicU64::new(0),
            merge_target: AtomicU64::new(0),
            leaders: RwLock::default(),
            quotas: ShardQuotas::new(),
            unresponsive: Unresponsive::default(),
            leader_searches: Mutex::default(),
            seeds: RwLock::default(),
            coordinator: RwLock::default(),
            relay_route: RwLock::default(),
            transactions: Transactions::new(),
            feeds: Feeds::default(),
            keyspace_feeds: KeyspaceFeeds::default(),
            list_counts: Counts::default(),
            reach: watch::Sender::default(),
            tasks: Tasks::new("router"),
        };
        Self(Arc::new(inner), Terms::default())
    }

    /// Returns the router for a request with this birth. It is not for programs.
    #[doc(hidden)]
    pub fn with_birth(&self, birth: Timestamp) -> Self {
        Self(Arc::clone(&self.0), Terms { birth: Some(birth), ..self.1 })
    }

    /// Returns the router for a request whose puts expire at this time at the latest. It is not for programs.
    #[doc(hidden)]
    pub fn with_expiry(&self, expires_at: Timestamp) -> Self {
        Self(Arc::clone(&self.0), Terms { expires_at: Some(expires_at), ..self.1 })
    }

    /// Returns the birth that goes with the proposals that have an idempotency key.
    ///
    /// A node that is joining waits for the cluster version, because either guess would be wrong somewhere. A
    /// leader below [`ClusterVersion::BIRTHS`] refuses a birth, and a later one could apply a write twice
    /// without it.
    pub(super) async fn birth(&self, deadline: Instant) -> Result<Option<Timestamp>, Error> {
        let Some(birth) = self.1.birth else { return Ok(None) };
        let version = match self.0.links.cluster_version() {
            Some(version) => version,
            None => Box::pin(self.first_cluster_version(deadline)).await?,
        };
        Ok((version >= ClusterVersion::BIRTHS).then_some(birth))
    }

    /// Waits for this node's first map, whose version is recorded before the map is installed.
    async fn first_cluster_version(&self, deadline: Instant) -> Result<ClusterVersion, Error> {
        let mut epochs = self.epochs();
        let _ = timeout_at(deadline, epochs.wait_for(|_| self.0.links.cluster_version().is_some())).await;
        self.0.links.cluster_version().ok_or_else(|| self.no_shards())
    }

    /// Sets the request permits that limit each shard's share (`quotas`).
    pub fn set_request_permits(&self, permits: Arc<Semaphore>) {
        self.0.quotas.set_permits(permits);
    }

    /// Sets the number of this node, once it has one.
    pub fn set_me(&self, me: NodeId) {
        self.0.me.store(me.0, Ordering::Relaxed);
    }

    /// Returns the number of this node, or 0, which no node has.
    pub(crate) fn me(&self) -> NodeId {
        NodeId(self.0.me.load(Ordering::Relaxed))
    }

    /// Sets the coordinators to ask while there is no map.
    pub fn set_seeds(&self, seeds: Vec<Peer>) {
        *self.0.seeds.write() = seeds;
    }

    /// Installs a map if it is newer than the current one, and returns whether it was.
    pub(crate) fn install_map(&self, map: IndexedMap) -> bool {
        let epoch = map.epoch;
        self.0.epoch.send_if_modified(|current| {
            if self.0.map.load().is_some() && epoch <= *current {
                return false;
            }
            self.follow_zones(&map);
            self.0.map.store(Some(Arc::new(map)));
            *current = epoch;
            true
        })
    }

    pub(crate) fn reach(&self) -> &watch::Sender<Reach> {
        &self.0.reach
    }

    /// Subscribes to the epoch of this node's map.
    pub fn epochs(&self) -> watch::Receiver<Epoch> {
        self.0.epoch.subscribe()
    }

    /// Returns the newer epoch that another node has reported, or that its answer suggests.
    pub fn newer_epoch(&self) -> Option<Epoch> {
        let newest = Epoch(self.0.newest_epoch_seen.load(Ordering::Relaxed));
        (newest > *self.0.epoch.borrow()).then_some(newest)
    }

    /// Forgets a suggested epoch, as the coordinators have no newer map.
    pub fn dismiss_newer_epoch(&self, suggested: Epoch) {
        let (seen, mine) = (&self.0.newest_epoch_seen, self.0.epoch.borrow().0);
        // An exchange that fails means that another one was reported since.
        let _ = seen.compare_exchange(suggested.0, mine, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Returns this node's copy of the map; `None` before it has one.
    pub fn map(&self) -> Option<Arc<IndexedMap>> {
        self.0.map.load_full()
    }

    /// Returns whether this node's map requires tokens; `None` before it has one.
    pub fn requires_tokens(&self) -> Option<bool> {
        self.0.map.load().as_ref().map(|map| map.auth.enabled)
    }

    /// Returns where a row is stored, by this node's map; `None` before the cluster has shards.
    pub fn locate(&self, row: &str) -> Option<RowLocation> {
        let map = self.map()?;
        let position = map.partitioner().position(row);
        let (_, shard) = map.shard_at(position)?;
        Some(RowLocation {
            position,
            group: shard.group,
            leader: self.leader_of(shard.group),
            replicas: shard.replicas.clone(),
        })
    }

    /// Returns the map if it has shards. A map without any says nothing about data: a coordinator that has
    /// just started replays the cluster's first maps.
    pub fn require_map(&self) -> Result<Arc<IndexedMap>, Error> {
        self.map().filter(|map| !map.shards.is_empty()).ok_or_else(|| self.no_shards())
    }

    /// Like [`Router::require_map`], but fails until the cluster's restore is done.
    pub fn require_data(&self) -> Result<Arc<IndexedMap>, Error> {
        let map = self.require_map()?;
        map.why_closed().map_or(Ok(map), |why| Err(Error::Unavailable(why.into())))
    }

    /// Returns the set for work that a request leaves behind, such as a backup.
    pub(crate) fn tasks(&self) -> &Tasks {
        &self.0.tasks
    }

    pub(crate) fn store(&self) -> &raft_store::Store {
        self.0.host.store()
    }

    /// Returns the connections to other nodes.
    pub(crate) fn links(&self) -> &Arc<Links> {
        &self.0.links
    }

    /// Returns the clock of this node.
    pub fn clock(&self) -> &Clock {
        self.0.host.clock()
    }

    /// Returns the node that this node believes to lead a shard.
    pub fn leader_of(&self, group: GroupId) -> Option<NodeId> {
        self.heard_leader(group).or_else(|| self.0.host.get(group)?.leader())
    }

    /// Works as [`Self::leader_of`], but ignores a replica that has left its shard. Such a replica may stay
    /// for minutes, until the other copies are verified. It learns of no election meanwhile, and would name
    /// its last leader all that time.
    pub(super) fn heard_leader(&self, group: GroupId) -> Option<NodeId> {
        let (replica, hint) = (self.0.host.get(group), self.0.leaders.read().get(&group).copied());
        let local = replica.as_ref().and_then(|replica| replica.leader());
        // The map drops a replica when its move begins, but the replica is a member until the move ends.
        let is_member = || !self.is_unlisted(group) || replica.is_some_and(|replica| replica.hears_leader());
        if local == hint || local.is_some() && is_member() {
            return local;
        }
        // Only its replica knows whether this node leads.
        hint.filter(|leader| *leader != self.me())
    }

    /// Returns whether the map wants a shard on other nodes only.
    fn is_unlisted(&self, group: GroupId) -> bool {
        let map = self.0.map.load();
        let shard = map.as_ref().and_then(|map| map.shard(group));
        shard.is_some_and(|(_, shard)| !shard.replicas.contains(&self.me()))
    }

    /// Returns whether this node believes that it leads a group, and can reach its majority.
    pub(crate) fn leads(&self, group: GroupId) -> bool {
        self.0.host.get(group).is_some_and(|group| group.is_leader() && !group.has_lost_quorum())
    }

    /// The coordinator addresses that this node was started with.
    pub fn seeds(&self) -> Vec<Peer> {
        self.0.seeds.read().clone()
    }

    /// Returns this node's replica of a shard, if it may serve.
    pub(crate) fn replica(&self, group: GroupId, epoch: Epoch) -> Result<(ShardReplica, Epoch), Error> {
        let map = self.0.map.load();
        // The next merge may begin before this node has the map of the last one.
        if (1..=self.0.merge_target.load(Ordering::Relaxed)).contains(&group.0)
            && map.as_ref().is_some_and(|map| map.shard(group).is_none())
        {
            return Err(Error::WrongShard { epoch });
        }
        local::local_replica(&self.0.host, map.as_deref(), group, epoch)
    }

    /// Keeps the target of a merge from serving until this node's own map lists it. The commit of a merge
    /// that has served thus outlives the coordinators.
    pub(crate) fn set_merge_target(&self, group: GroupId) {
        self.0.merge_target.fetch_max(group.0, Ordering::Relaxed);
    }

    /// Returns whether the map lists this worker.
    pub(super) fn has_worker(&self, worker: NodeId) -> bool {
        self.0.map.load().as_ref().is_some_and(|map| map.workers.contains_key(&worker))
    }

    /// Forgets a hint that names this node. The late failures of requests to a lost leader must not erase
    /// the hint to its successor, which the other requests are waiting for.
    pub(super) fn doubt_leader(&self, group: GroupId, node: NodeId) {
        let mut leaders = self.0.leaders.write();
        if leaders.get(&group) == Some(&node) {
            leaders.remove(&group);
        }
    }

    pub(super) fn set_leader_hint(&self, group: GroupId, leader: Option<NodeId>) {
        if self.0.leaders.read().get(&group).copied() == leader {
            return;
        }
        let mut leaders = self.0.leaders.write();
        match leader {
            Some(leader) => leaders.insert(group, leader),
            None => leaders.remove(&group),
        };
    }

    /// Returns the reason why this node's map has no shard to ask.
    pub(crate) fn no_shards(&self) -> Error {
        no_shards(self.map().is_some())
    }
}

/// Returns the error for a map without shards, or no map. Maps survive a restart: a node without one has
/// never been in a cluster.
pub(crate) fn no_shards(has_map: bool) -> Error {
    let why = if has_map {
        "the cluster has no shards yet: it needs a coordinator and a worker"
    } else {
        "this node has not joined a cluster yet; use another node, or see /readyz of this one"
    };
    Error::Unavailable(why.into())
}
