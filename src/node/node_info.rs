//! The node as its HTTP gateway sees it. Its Raft and store figures for `/metrics` are read on request, from
//! counters that exist anyway.

use std::{collections::BTreeMap, sync::Arc};

use futures_util::future::BoxFuture;
use metrics::{counter, gauge};
use tokio::{sync::watch, time::Instant};

use super::{
    auth::STILL_OPEN, backup, certificates, coordinator::verifier, not_ready::NotReady, recovery, restart,
    roles::Roles,
};
use crate::{
    authenticator::Authenticator,
    coordinator::backups::{Job, Order},
    coordinator::recovery::plan::{Plan, Request},
    error::Error,
    http::{Download, Identity, JoinFuture, NodeInfo, PeerSocket, PeerStream, Role},
    metrics as name,
    rpc::node::RequestJoin,
    tls::Tls,
};

/// Implements the gateway's [`NodeInfo`] for a node.
pub(super) struct LocalNode {
    pub(super) roles: Arc<Roles>,
    /// The worker's id; for a coordinator, another name.
    pub(super) name: String,
    pub(super) tls: Option<Arc<Tls>>,
    pub(super) public_url: Option<String>,
    pub(super) caught_up: watch::Receiver<Result<(), NotReady>>,
    /// Its file says `auth = true`.
    pub(super) wants_auth: bool,
}

impl NodeInfo for LocalNode {
    fn ready(&self) -> Result<(), String> {
        self.roles.ready().map_err(|reason| reason.to_string())
    }

    fn caught_up(&self) -> Result<(), String> {
        self.caught_up.borrow().clone().map_err(|reason| reason.to_string())
    }

    fn safe_to_stop(&self) -> Result<(), String> {
        restart::safe_to_stop(&self.roles.node).map_err(|reason| reason.to_string())
    }

    fn public_url(&self) -> Option<&str> {
        self.public_url.as_deref()
    }

    fn public_urls(&self) -> BTreeMap<String, String> {
        self.roles.node.public_urls.current()
    }

    fn warning(&self) -> Option<String> {
        let is_open = self.wants_auth && self.roles.node.router.requires_tokens() == Some(false);
        let expiry = self.tls.as_deref().and_then(certificates::warning);
        is_open
            .then(|| STILL_OPEN.to_owned())
            .into_iter()
            .chain(expiry)
            .reduce(|one, other| one + "; " + &other)
    }

    fn identity(&self) -> Identity {
        Identity {
            role: match (&self.roles.coordinator, &self.roles.worker) {
                (Some(_), Some(_)) => Role::Both,
                (Some(_), None) => Role::Coordinator,
                (None, _) => Role::Worker,
            },
            id: self.name.clone(),
            addr: self.roles.node.advertise.to_string(),
            version: env!("CARGO_PKG_VERSION"),
        }
    }

    fn authenticator(&self) -> &Authenticator {
        &self.roles.node.authenticator
    }

    fn update_metrics(&self) {
        update_gauges(&self.roles);
        if let Some(tls) = &self.tls {
            gauge!(name::TLS_CERTIFICATE_DAYS_LEFT).set(certificates::days_left(tls) as f64);
        }
    }

    fn begin_backup(&self, order: Order, deadline: Instant) -> BoxFuture<'_, Result<Job, Error>> {
        Box::pin(backup::job::begin(&self.roles.node, order, deadline))
    }

    fn stream_backup(&self, deadline: Instant) -> BoxFuture<'_, Result<Download, Error>> {
        Box::pin(backup::stream::open(&self.roles.node.router, deadline))
    }

    fn upgrade(&self, stream: PeerStream) {
        let links = self.roles.node.links.clone();
        tokio::spawn(async move {
            match stream.socket {
                PeerSocket::Tcp(socket) => links.accept_upgraded(socket).await,
                PeerSocket::Tls(socket) => links.accept(*socket).await,
            }
            drop(stream.share);
        });
    }

    fn recover(&self, request: Request) -> BoxFuture<'_, Result<Plan, Error>> {
        Box::pin(recovery::run(&self.roles.node, request))
    }

    fn join(&self, addr: String, deadline: Instant) -> JoinFuture<'_> {
        Box::pin(async move {
            let router = &self.roles.node.router;
            let map = router.map();
            let map = map.ok_or_else(|| {
                Error::Unavailable(
                    "this node has not joined a cluster yet, so no \
                other node can join through it"
                        .into(),
                )
            })?;
            let coordinators = map.coordinators.values().map(|c| c.addr.clone()).collect();
            let call = RequestJoin { coordinators };
            router.call_new_node(addr, &call, deadline).await
        })
    }
}

const MICROS_PER_SECOND: f64 = 1e6;

#[allow(clippy::cast_precision_loss)]
fn update_gauges(roles: &Roles) {
    let node = &roles.node;
    let groups = node.host.all();
    let mut behind = 0;
    for group in &groups {
        let status = group.status();
        behind += status.commit.saturating_sub(status.applied);
    }
    gauge!(name::RAFT_GROUPS).set(groups.len() as f64);
    gauge!(name::RAFT_GROUPS_LED).set(groups.iter().filter(|group| group.is_leader()).count() as f64);
    gauge!(name::RAFT_UNAPPLIED_ENTRIES).set(behind as f64);
    let ahead = groups.iter().filter(|group| group.is_leader() && group.time_ahead_ms() > 0);
    gauge!(name::SHARDS_AHEAD).set(ahead.count() as f64);
    if let Some(map) = node.router.map() {
        let split = || map.shards.values().filter(|shard| shard.parent.is_some());
        gauge!(name::SHARDS_SPLIT).set(split().count() as f64);
        gauge!(name::SHARDS_SPLITTING).set(split().filter(|shard| !shard.initialized).count() as f64);
    }
    gauge!(name::PINS).set(node.host.pins().count() as f64);
    if let Some(coordinator) = &roles.coordinator {
        verifier::update_gauges(coordinator);
    }
    gauge!(name::MAP_EPOCH).set(node.epoch().0 as f64);
    gauge!(name::READY).set(if roles.ready().is_ok() { 1.0 } else { 0.0 });

    let stats = node.host.store().stats();
    counter!(name::STORE_APPENDS_TOTAL).absolute(stats.appends_total);
    counter!(name::STORE_ENTRIES_TOTAL).absolute(stats.entries_total);
    counter!(name::STORE_LOG_BYTES_TOTAL).absolute(stats.log_bytes_total);
    counter!(name::STORE_SYNCS_TOTAL).absolute(stats.syncs_total);
    counter!(name::STORE_SYNC_MICROS_TOTAL).absolute(stats.sync_us_total);
    gauge!(name::STORE_SYNC_MAX_SECONDS).set(stats.sync_us_max as f64 / MICROS_PER_SECOND);
    counter!(name::STORE_APPLIES_TOTAL).absolute(stats.applies_total);
    counter!(name::STORE_SNAPSHOTS_INSTALLED_TOTAL).absolute(stats.installs_total);
    counter!(name::STORE_FORKS_TOTAL).absolute(stats.forks_total);
    gauge!(name::STORE_BLOCK_CACHE_BYTES).set(stats.block_cache_bytes as f64);
    counter!(name::STORE_MEMTABLE_HITS_TOTAL).absolute(stats.memtable_hits_total);
    counter!(name::STORE_MEMTABLE_MISSES_TOTAL).absolute(stats.memtable_misses_total);
    let (hits, misses) = (stats.block_cache_hits_total, stats.block_cache_misses_total);
    counter!(name::STORE_BLOCK_CACHE_HITS_TOTAL).absolute(hits);
    counter!(name::STORE_BLOCK_CACHE_MISSES_TOTAL).absolute(misses);
    // Before the first read nothing has missed.
    let ratio = if hits + misses == 0 { 1.0 } else { hits as f64 / (hits + misses) as f64 };
    gauge!(name::STORE_BLOCK_CACHE_HIT_RATIO).set(ratio);
    gauge!(name::STORE_MEMTABLE_BYTES).set((stats.log_memtable_bytes + stats.data_memtable_bytes) as f64);
    gauge!(name::STORE_LOG_TAIL_BYTES).set(stats.log_tail_bytes as f64);
    gauge!(name::STORE_LOG_HELD_BYTES).set(stats.log_held_bytes as f64);
    gauge!(name::STORE_LOG_FILE_BYTES).set(stats.log_file_bytes as f64);
    gauge!(name::STORE_ROTTEN).set(if node.host.store().is_corrupted() { 1.0 } else { 0.0 });
    gauge!(name::STORE_BARE_GROUPS).set(node.host.store().groups_needing_snapshot().len() as f64);
    gauge!(name::STORE_ROOM_BYTES).set(node.host.store().available_bytes() as f64);
    gauge!(name::STORE_DATA_FILE_BYTES).set(stats.data_file_bytes as f64);
}
