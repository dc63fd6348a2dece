//! Rolled-back directories: restored from an older copy, or on a disk that lost data which it had reported as
//! written. A node stores the sequence numbers that others have reported (`peer::rollback`) across its own
//! restarts, and asks the others about itself before its groups take part. When it learns that its own
//! directory was rolled back, it stops its groups for good. It removes nothing; that is for the operator.
//!
//! A node that a recovery has abandoned learns of that, and stops, in the same way. So does a
//! [clone](super::clones).

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use quoring_api::ids::{Incarnation, NodeId};
use quoring_core::ring::map::ClusterMap;
use raft_store::random;
use tokio::time::{Instant, sleep};

use super::clones;
use crate::{
    cluster::peer::{ConnectionClass, Peer},
    node::{identity, roles::Roles, state::Node},
    runtime::tasks::spawn_blocking,
};

/// Interval between writes of the reported sequence numbers, if they have changed. A crash may lose the
/// reports of one interval.
const PERSIST_INTERVAL: Duration = Duration::from_secs(60);

/// Time limit for asking the others before the groups start.
const PEER_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// Number of those checks at a new address. A peer takes longer to accept it, as it looks for the original.
const GREETINGS_AFTER_MOVE: usize = 2;

/// Interval at which the coordinators' leader greets the workers that have no connection to it.
const GREET_INTERVAL: Duration = Duration::from_secs(2);

/// Returns the incarnation of a store that was just opened.
pub(in crate::node) fn incarnation(store: &raft_store::Store) -> Incarnation {
    Incarnation { id: random::value(), durable_seq: store.durable_seq_at_open() }
}

/// Restores what this node knew before its restart. Must run before any other node can connect.
pub(in crate::node) fn restore(node: &Node) -> anyhow::Result<()> {
    let store = node.host.store();
    node.links.restore_reported_seqs(identity::reported_seqs(store)?);
    node.links.abandon(&identity::abandoned(store)?);
    if let Some(reported) = identity::rolled_back(store)? {
        node.links.fence(reported);
    }
    clones::hold_if_moved(node);
    Ok(())
}

/// Stores the reported sequence numbers periodically, as long as the node runs.
pub(in crate::node) async fn persist(node: Arc<Node>) {
    let mut kept = node.links.reported_seqs();
    while !node.is_stopping() {
        sleep(PERSIST_INTERVAL).await;
        let heard = node.links.reported_seqs();
        if heard != kept {
            let (store, now) = (node.host.store().clone(), heard.clone());
            let saved = spawn_blocking(move || identity::set_reported_seqs(&store, &now)).await;
            if let Ok(Err(error)) = saved {
                node.log_error("store the reported sequence numbers", &error);
            }
            kept = heard;
        }
    }
}

/// Connects to all nodes that rely on this node's votes and acknowledgements, and to `seeds`, before its
/// groups give more of them.
pub(in crate::node) async fn check_with_peers(node: &Arc<Node>, seeds: Vec<Peer>) {
    let has_moved = node.links.is_held();
    if !has_moved {
        tokio::join!(clones::check_former_address(node), greet(node, &seeds));
        return;
    }
    clones::check_former_address(node).await;
    for _ in 0..GREETINGS_AFTER_MOVE {
        greet(node, &seeds).await;
    }
}

async fn greet(node: &Arc<Node>, seeds: &[Peer]) {
    let others = match (node.id(), node.router.map()) {
        (Some(me), Some(map)) => group_peers(&map, me),
        _ => BTreeSet::new(),
    };
    // Nodes that are known by their numbers are not greeted twice.
    let directory = node.links.directory();
    let is_known =
        |peer: &Peer| matches!(peer, Peer::Addr(addr) if directory.values().any(|(known, _)| known == addr));
    let seeds = seeds.iter().filter(|peer| !is_known(peer)).cloned();
    let peers: Vec<Peer> = others.into_iter().map(Peer::Node).chain(seeds).collect();
    node.links.handshake_all(peers, ConnectionClass::Main, Instant::now() + PEER_CHECK_TIMEOUT).await;
}

/// Greets the workers while this node leads the coordinators. If all coordinators were abandoned, they have
/// no other way to learn of it: no worker calls them any more.
pub(in crate::node) async fn greet_workers(node: Arc<Node>) {
    while !node.is_stopping() {
        sleep(GREET_INTERVAL).await;
        let leads = node.coordinator_group().is_some_and(|group| group.is_leader());
        if let Some(map) = node.router.map().filter(|_| leads) {
            let workers = map.workers.keys().filter(|id| Some(**id) != node.id());
            let workers = workers.copied().map(Peer::Node).collect();
            node.links
                .handshake_all(workers, ConnectionClass::Main, Instant::now() + PEER_CHECK_TIMEOUT)
                .await;
        }
    }
}

/// Returns the coordinators, and the workers that share a shard with this node; for a coordinator, all
/// workers.
fn group_peers(map: &ClusterMap, me: NodeId) -> BTreeSet<NodeId> {
    let replicas = map.shards_of(me).flat_map(|(_, shard)| &shard.replicas);
    let mut all: BTreeSet<_> = map.coordinators.keys().chain(replicas).copied().collect();
    if map.coordinators.contains_key(&me) {
        all.extend(map.workers.keys());
    }
    all.remove(&me);
    all
}

/// Waits until this node learns that its directory was rolled back, then fences it.
pub(in crate::node) async fn fence_on_rollback(roles: Arc<Roles>) {
    let node = &roles.node;
    let mut rollback = node.links.watch_rollback();
    let reported = match rollback.wait_for(Option::is_some).await.map(|reported| *reported) {
        Ok(Some(reported)) => reported,
        // The sender lives as long as the links.
        _ => return,
    };
    tracing::error!("{}", roles.rolled_back(reported));
    node.fence().await;
    let store = node.host.store().clone();
    let noted = spawn_blocking(move || {
        // Recorded, because the other nodes may report it only once, and the next start must not depend on
        // them.
        match identity::rolled_back(&store)? {
            Some(_) => Ok(()),
            None => identity::set_rolled_back(&store, reported),
        }
    });
    if let Ok(Err(error)) = noted.await {
        tracing::error!(%error, "record the rollback of the directory");
    }
}
