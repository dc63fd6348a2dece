//! A node's answers to the calls of a recovery.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use quoring_api::{
    error::Error,
    ids::{GroupId, NodeId, StoreId},
};
use quoring_core::{
    config::WithOptions,
    coordinator::recovery::{
        steps::Force,
        survey::{Applied, Replica, ReplicaState, Report},
    },
    ring::partitioner::AnyPartitioner,
    shard::{self, AnyShard},
};
use tokio::time::Instant;

use crate::runtime::deadline::{Deadline as _, HALF};
use crate::{
    cluster::replica::{
        AppliedView, CoordinatorReplica,
        recovery::{self, entry_id},
    },
    node::{identity, state::Node, worker::replicas::any_replica},
    runtime::tasks::spawn_blocking,
};

/// Reports what this node has.
pub(in crate::node) async fn inspect(node: &Node) -> Result<WithOptions<Report>, Error> {
    let map = || {
        let why = "this node is not a member of a cluster; ask one that has survived";
        node.router.map().filter(|_| !node.is_fenced()).ok_or_else(|| Error::Refused(why.into()))
    };
    let (store, before) = (node.host.store(), map()?);
    let partitioner = before.partitioner();
    let mut replicas = BTreeMap::new();
    for group in node.host.all() {
        let mut state =
            recovery::describe_log(&group).await.map_or(ReplicaState::Stopped, ReplicaState::Running);
        if let Some(coordinators) = CoordinatorReplica::of(group.clone()) {
            // Entries beyond the newest map may be cut off, so that map must cover what is committed here.
            match coordinators.committed_state().await {
                Ok(Some(committed)) => {
                    if let Ok(map) = committed.with_options(Clone::clone) {
                        node.install_committed_map(map).await;
                    }
                }
                Ok(None) => state = ReplicaState::Stopped,
                // A damaged state must not block the others. Its maps were installed as they were applied.
                Err(_) => {}
            }
        }
        replicas.insert(group.id(), describe(node, group.id(), state, partitioner));
    }
    // Stored groups and the map are read last, so that they have every split that a replica above has
    // applied.
    let stored = store.groups().into_iter().map(|id| match store.needs_snapshot(id) {
        true => (GroupId(id), ReplicaState::Stateless(store.min_snapshot_index(id))),
        false => (GroupId(id), ReplicaState::Stopped),
    });
    let known = before.shards.values().map(|shard| shard.group).chain([GroupId::COORDINATOR]);
    let wiped = known.filter(|id| store.floor(id.0).is_some()).map(|id| (id, ReplicaState::Wiped));
    for (id, state) in stored.chain(wiped) {
        replicas.entry(id).or_insert_with(|| describe(node, id, state, partitioner));
    }
    let given_up = identity::abandoned(store).map_err(unavailable)?;
    Ok(map()?.with_options().map(|map| Report {
        store: identity::store_id(store),
        map,
        given_up,
        replicas,
        diverged: store.is_diverged(),
    }))
}

fn describe(node: &Node, group: GroupId, state: ReplicaState, partitioner: AnyPartitioner) -> Replica {
    let (store, shard) = (node.host.store(), AnyShard::new(group, partitioner));
    let read = || -> anyhow::Result<Applied> {
        let view = AppliedView::of(&store.reader(group.0))?;
        let (key_range, version) = (shard::key_range(&view, shard)?, shard::last_version(&view, shard)?);
        Ok(Applied { key_range, version, time: shard::last_time(&view, shard)? })
    };
    let (state, applied) = match state {
        ReplicaState::Running(_) | ReplicaState::Stopped if group != GroupId::COORDINATOR => {
            read().map_or((ReplicaState::Stopped, Applied::default()), |applied| (state, applied))
        }
        _ => (state, Applied::default()),
    };
    let term = store.vote(group.0).map_or(0, |vote| vote.leader_id.term);
    Replica { term, floor: store.floor(group.0).map(entry_id), state, applied }
}

/// Returns one of these nodes that answers within half of the time left.
pub(in crate::node) async fn reach(node: &Node, others: Vec<NodeId>, deadline: Instant) -> Option<NodeId> {
    let soon = deadline.keeping(HALF);
    let call = |other| async move { node.router.fetch_clock(other, soon).await.ok().map(|_| other) };
    join_all(others.into_iter().map(call)).await.into_iter().flatten().next()
}

/// Refuses these stores from now on, also after a restart.
pub(in crate::node) async fn abandon(node: &Node, stores: BTreeSet<StoreId>) -> Result<(), Error> {
    // Of two calls, the later one must store the larger set.
    let _guard = node.map_install_lock.lock().await;
    let (store, all) = (node.host.store().clone(), node.links.abandon(&stores));
    spawn_blocking(move || identity::set_abandoned(&store, &all))
        .await
        .map_err(unavailable)?
        .map_err(unavailable)
}

/// Makes this node's replica the only voter of its group.
pub(in crate::node) async fn force(node: &Node, order: Force) -> Result<(), Error> {
    let group = any_replica(node, order.group)?;
    // Every survivor has the newest map before any is forced.
    let map = node.router.map().ok_or_else(|| unavailable("this node has no map"))?;
    recovery::force(&group, &order, node.advertise.to_string(), (**map).clone()).await?;
    tracing::warn!(group = %order.group, kept = ?order.last, "recovery: this replica is now the only voter");
    node.host.campaign(group);
    Ok(())
}

fn unavailable(error: impl std::fmt::Display) -> Error {
    Error::Unavailable(error.to_string())
}
