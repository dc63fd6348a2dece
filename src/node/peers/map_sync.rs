//! The node's current cluster map and the peer addresses derived from it. Both change together, and only to a
//! newer map. Maps arrive by several paths at once (answers to a join and to heartbeats, orders of the
//! coordinators), so an older one may arrive later. If it replaced the addresses, the node could not find the
//! nodes that the old map does not name.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use quoring_api::{
    error::Error,
    ids::{NodeId, StoreId},
};
use quoring_core::{
    config::WithOptions,
    ring::map::{ClusterMap, Coordinator, IndexedMap},
};
use raft_store::random;
use rand::seq::IteratorRandom;
use tokio::time::Instant;

use crate::{
    cluster::{
        peer::Peer,
        replica::CoordinatorReplica,
        rpc::{auth::ConfirmMap, node::GetMap},
    },
    node::{identity, state::Node},
    runtime::tasks::spawn_blocking,
};

/// Time limit for a node's answer with its map.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(700);

/// Number of nodes to ask for their map at a time.
const MAX_MAP_PEERS: usize = 3;

impl Node {
    /// Restores the map that this node had before its restart. Must run before other nodes can send theirs.
    pub(in crate::node) fn restore_map(&self) -> anyhow::Result<()> {
        if let Some(map) = identity::map(self.host.store())? {
            self.adopt(map);
        }
        Ok(())
    }

    /// Installs a map from another node if it is newer, and stores it on disk, so that a restarted worker
    /// serves before it has found a coordinator.
    pub(in crate::node) async fn install_map(&self, map: WithOptions<ClusterMap>) {
        let _guard = self.map_install_lock.lock().await;
        if self.adopt(map.clone().into()) {
            self.persist(map).await;
        }
    }

    /// Installs a map that this coordinator's own group has committed, if it is newer. The group's state
    /// contains the map. A separate copy is stored with each change of the coordinators, for a start without
    /// that state, which only the other coordinators can supply. It is stored with each change of the tokens,
    /// too: a start replays older maps, which may ask for none. The same goes for the workers, which a start
    /// greets, for the settings, and for the stores that it refuses. A worker stores every map.
    pub(in crate::node) async fn install_committed_map(&self, committed: WithOptions<ClusterMap>) {
        let map = IndexedMap::from(committed.clone());
        let _guard = self.map_install_lock.lock().await;
        let works = self.id().is_some_and(|me| map.workers.contains_key(&me));
        let is_news = works
            || self.router.map().is_none_or(|known| {
                known.coordinators != map.coordinators
                    || known.auth != map.auth
                    || !known.workers.keys().eq(map.workers.keys())
                    || known.given_up != map.given_up
                    || known.all_settings() != map.all_settings()
            });
        if self.adopt(map) && is_news {
            self.persist(committed).await;
        }
    }

    /// Asks the coordinators for a newer map. The node then has all that was committed before the call.
    pub(in crate::node) async fn confirm_map(&self, deadline: Instant) -> Result<(), Error> {
        let request = WithOptions::bare(ConfirmMap { epoch: self.epoch() });
        if let Some(newer) = self.router.coordinate(request, deadline).await?.transpose() {
            self.install_map(newer).await;
        }
        Ok(())
    }

    /// Asks other nodes for a newer map, which may name other coordinators. Used when no coordinator answers.
    pub(in crate::node) async fn fetch_newer_map(&self) {
        let Some(map) = self.router.map() else { return };
        let me = self.id();
        let others = map.workers.keys().chain(map.coordinators.keys()).filter(|id| Some(**id) != me).copied();
        let chosen = random::with(|rng| others.sample(rng, MAX_MAP_PEERS));
        let fetch = async |id: NodeId| {
            let deadline = Instant::now() + ANSWER_TIMEOUT;
            self.router
                .call_node(&Peer::Node(id), &WithOptions::bare(GetMap), deadline)
                .await
                .ok()?
                .transpose()
        };
        let answers = join_all(chosen.into_iter().map(&fetch)).await;
        let newest = answers.into_iter().flatten().max_by_key(|newer| newer.value.epoch);
        if let Some(newer) =
            newest.filter(|newer| newer.value.cluster == map.cluster && newer.value.epoch > map.epoch)
        {
            tracing::info!(epoch = %newer.value.epoch, "install a newer map from another node");
            self.install_map(newer).await;
        }
    }

    /// Returns these nodes and the coordinators that they know, for a node that has no map yet. Any node may
    /// name them.
    pub(in crate::node) async fn find_coordinators(&self, seeds: Vec<Peer>) -> Vec<Peer> {
        let deadline = Instant::now() + ANSWER_TIMEOUT;
        let ask = async |peer: &Peer| self.router.call_node(peer, &GetMap, deadline).await.ok().flatten();
        let maps = join_all(seeds.iter().map(&ask)).await;
        let known = maps.into_iter().flatten().flat_map(|map| map.coordinators.into_values());
        let mut found: Vec<Peer> = known.map(|coordinator| Peer::Addr(coordinator.addr)).collect();
        found.retain(|peer| !seeds.contains(peer));
        seeds.into_iter().chain(found).collect()
    }

    async fn persist(&self, map: WithOptions<ClusterMap>) {
        let store = self.host.store().clone();
        let saved = spawn_blocking(move || identity::set_map(&store, &map)).await;
        if let Ok(Err(error)) = saved {
            self.log_error("store the map", &error);
        }
    }

    /// Adopts a map if it is newer, and returns whether it was. The peer addresses are set first, because the
    /// users of the new map need them.
    fn adopt(&self, map: IndexedMap) -> bool {
        if self.router.map().is_some_and(|known| map.epoch <= known.epoch) {
            return false;
        }
        self.links.abandon(&map.given_up);
        if !self.links.set_cluster_version(map.settings.version) {
            return false;
        }
        self.set_directory(&map);
        self.host.throttle.set_rate(map.all_settings().transfer_bytes_per_second);
        let ttl_ms = map.all_settings().token_cache_ttl_ms;
        let is_newer = self.router.install_map(map);
        // A longer TTL must not revive the tokens of the older map.
        self.authenticator.set_token_ttl(ttl_ms);
        is_newer
    }

    /// Updates the addresses of coordinators that were found elsewhere than in the map.
    pub(in crate::node) async fn refresh_directory(&self) {
        let _guard = self.map_install_lock.lock().await;
        if let Some(map) = self.router.map() {
            self.set_directory(&map);
        }
    }

    fn set_directory(&self, map: &ClusterMap) {
        let workers = map.workers.iter().map(|(id, worker)| (*id, (worker.addr.clone(), worker.store)));
        let coordinators =
            map.coordinators.iter().map(|(id, c)| (*id, (self.relocated.address_of(c), c.store)));
        // A coordinator that is no longer in the map may still have a vote in the change that removes it.
        let members = self.coordinator_group().map(|group| group.members()).unwrap_or_default();
        let members = members.into_iter().map(|(id, node)| (id, (node.addr, StoreId(node.store))));
        // If a node has two entries, the later one wins.
        self.links.set_directory(members.chain(workers).chain(coordinators).collect());
    }

    pub(in crate::node) fn add_coordinators(&self, coordinators: &BTreeMap<NodeId, Coordinator>) {
        let coordinators = coordinators.iter().map(|(id, c)| (*id, (c.addr.clone(), c.store)));
        self.links.add_to_directory(&coordinators.collect());
    }

    /// Adds the addresses of the coordinator group's members, for the time before there is a map.
    pub(in crate::node) fn add_members(&self, group: &CoordinatorReplica) {
        let members = group.members().into_iter().map(|(id, node)| (id, (node.addr, StoreId(node.store))));
        self.links.add_to_directory(&members.collect());
    }
}
