//! Keeps traffic near: stale reads go to a replica in this node's zone, and large frames to other zones are
//! compressed.
//!
//! The choice of a replica carries no guarantee. A replica without data refuses the read, and each answer
//! says how old it may be. Bounded and session reads check that (`across::session`). For example, a near
//! replica that lacks a session's last write answers with an earlier version, and the leader is asked next.

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use futures_util::future::{Either, select};
use quoring_api::{
    error::Error,
    format::ClusterVersion,
    ids::{GroupId, KeyRange, NodeId, StoreId},
};
use quoring_core::ring::map::{ClusterMap, IndexedMap};
use tokio::time::{Instant, timeout_at};

use super::{
    replica_selector::ReplicaSelector,
    requests::{ShardReply, ShardRequest},
    shard_ref::ShardRef,
    state::Router,
    unresponsive::Callee,
};
use crate::runtime::{
    deadline::{Deadline as _, HALF},
    trace,
};

/// Time for which only the near replica has a read. A round trip within a zone takes a few milliseconds.
const NEAR_PATIENCE: Duration = Duration::from_millis(100);

/// The other nodes, as seen from this node's zone. A node without a zone is neither near nor far.
#[derive(Debug, Default, PartialEq, Eq)]
struct Surroundings {
    near: BTreeSet<NodeId>,
    /// The nodes that get compressed frames. There are none before [`ClusterVersion::ZONES`], because any
    /// node may run an older binary until then, or return to one.
    compressed: BTreeSet<StoreId>,
}

impl Surroundings {
    /// Finds this node by its store, because a map may arrive before the node's number does.
    fn of(me: StoreId, map: &ClusterMap, coordinator_zones: &BTreeMap<NodeId, String>) -> Self {
        let workers = map.workers.iter().map(|(id, worker)| (*id, worker.store, worker.zone.as_ref()));
        let coordinators = map.coordinators.iter().filter(|(id, _)| !map.workers.contains_key(id));
        let nodes = workers.chain(coordinators.map(|(id, it)| (*id, it.store, coordinator_zones.get(id))));
        let nodes: Vec<_> = nodes.filter_map(|(id, store, zone)| Some((id, store, zone?))).collect();
        let mut surroundings = Self::default();
        let Some((_, _, own_zone)) = nodes.iter().find(|(_, store, _)| *store == me) else {
            return surroundings;
        };
        for (id, store, zone) in nodes.iter().filter(|(_, store, _)| *store != me) {
            if zone == own_zone {
                surroundings.near.insert(*id);
            } else if map.settings.version >= ClusterVersion::ZONES {
                surroundings.compressed.insert(*store);
            }
        }
        surroundings
    }
}

impl Router {
    /// Notes which nodes are near under a new map, and which get compressed frames.
    pub(super) fn follow_zones(&self, map: &IndexedMap) {
        let me = self.0.links.identity().store;
        let Surroundings { near, compressed } = Surroundings::of(me, map, &map.options().coordinator_zones());
        self.0.near_nodes.store(Arc::new(near));
        self.0.links.set_compressed_peers(compressed);
    }

    /// Returns another node of this zone that has a replica of the shard, unless that replica is the only
    /// one.
    pub(super) fn near_replica(&self, group: GroupId, replicas: &[NodeId]) -> Option<NodeId> {
        let near = self.0.near_nodes.load();
        // The leader has the newest data, so bounded and session reads need no second attempt there.
        let rank = |node: &NodeId| (self.is_avoided(*node), Some(*node) != self.leader_of(group));
        replicas.iter().copied().filter(|node| replicas.len() > 1 && near.contains(node)).min_by_key(rank)
    }

    pub(super) fn is_avoided(&self, node: NodeId) -> bool {
        self.0.unresponsive.contains(Callee::Node(node))
    }

    /// Sends a stale read to a near replica, and to the other replicas if that one fails or is slow.
    ///
    /// A slow replica keeps the read, and the first answer wins. It may only be reading a long page, or be
    /// the last replica that this node can reach.
    pub(super) async fn attempt_near(
        &self,
        shard_ref: ShardRef<'_>,
        (group, key_range, node): (GroupId, KeyRange, NodeId),
        request: &ShardRequest,
        deadline: Instant,
    ) -> Result<ShardReply, Error> {
        let others = pin!(self.attempt_with(ReplicaSelector::after(node), shard_ref, request, deadline));
        if self.is_avoided(node) {
            return others.await;
        }
        let mut near = pin!(async {
            let _quota_permit = self.0.quotas.acquire(group)?;
            let epoch = *self.0.epoch.borrow();
            trace::attempt(group, node, false);
            self.send(node, group, key_range, epoch, request, deadline).await
        });
        match timeout_at(deadline.keeping(HALF).min(Instant::now() + NEAR_PATIENCE), &mut near).await {
            Ok(Ok(reply)) => return Ok(reply),
            Ok(Err(error)) => {
                // The other errors concern one shard or one read, and not the node.
                if matches!(error, Error::Unavailable(_)) {
                    self.0.unresponsive.insert(Callee::Node(node));
                }
                return others.await;
            }
            Err(_) => {}
        }
        match select(near, others).await {
            Either::Left((Ok(reply), _)) => Ok(reply),
            Either::Left((Err(_), others)) => {
                self.0.unresponsive.insert(Callee::Node(node));
                others.await
            }
            Either::Right((Ok(reply), _)) => {
                self.0.unresponsive.insert(Callee::Node(node));
                Ok(reply)
            }
            Either::Right((Err(error), near)) => near.await.or(Err(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use quoring_core::{
        config::Settings,
        ring::map::{
            Coordinator,
            sample::{MapBuilder, worker},
        },
    };

    use super::*;

    fn store(node: u64) -> StoreId {
        worker("w", node).store
    }

    /// Workers 1 and 2 are in the east, 3 is in the west, and 4 has no zone. Coordinator 5 is in the west.
    fn seen_from(me: u64, version: ClusterVersion) -> Surroundings {
        let mut map = MapBuilder::new(Settings::default()).workers("w", 1..=4).build();
        map.settings.version = version;
        for (worker, zone) in map.workers.values_mut().zip(["east", "east", "west"]) {
            worker.zone = Some(zone.into());
        }
        map.coordinators.insert(NodeId(5), Coordinator { addr: "c:1".into(), store: store(5) });
        Surroundings::of(store(me), &map, &[(NodeId(5), "west".into())].into())
    }

    fn surroundings(near: &[u64], compressed: &[u64]) -> Surroundings {
        let near = near.iter().copied();
        let compressed = compressed.iter().copied();
        Surroundings { near: near.map(NodeId).collect(), compressed: compressed.map(store).collect() }
    }

    #[test]
    fn only_nodes_with_zones_are_near_or_far() {
        assert_eq!(seen_from(1, ClusterVersion::ZONES), surroundings(&[2], &[3, 5]));
        assert_eq!(seen_from(5, ClusterVersion::ZONES), surroundings(&[3], &[1, 2]));
        for me in [4, 9] {
            assert_eq!(seen_from(me, ClusterVersion::ZONES), Surroundings::default());
        }
    }

    #[test]
    fn nothing_is_compressed_before_the_upgrade_is_finalized() {
        assert_eq!(seen_from(1, ClusterVersion(ClusterVersion::ZONES.0 - 1)), surroundings(&[2], &[]));
    }
}
