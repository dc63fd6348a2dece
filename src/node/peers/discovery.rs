//! Finds the coordinators when the map's addresses are wrong. After a restart they may all have new
//! addresses, and then no node is left that could announce them.
//!
//! An address is a hint and never an identity. A node connects to the addresses that it was started with
//! (`--peers`, a worker's coordinators). The node that answers there counts as the coordinator that the map
//! lists with the store in its greeting, and every connection to it names that store again (`peer::hello`). A
//! node of another cluster, or one with a new directory, is therefore never taken for a member. Once the
//! group has a leader, it commits the new addresses to the map.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures_util::future::join_all;
use quoring_api::ids::NodeId;
use quoring_core::ring::map::ClusterMap;
use tokio::{
    task::JoinHandle,
    time::{Instant, timeout},
};

use super::dns;
use crate::runtime::phrases::{NO_MAJORITY, NO_MAJORITY_OR_REPLICA};
use crate::{
    cluster::peer::{ConnectionClass, Peer},
    node::{coordinator::membership::AddressRecorder, not_ready::NotReady, roles::Roles, state::Node},
    runtime::throttle::Throttle,
};

/// Interval between searches.
const DISCOVERY_INTERVAL: Duration = Duration::from_millis(500);

/// Time limit for connecting to all missing coordinators.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Isolation is logged after this long; shorter silence is normal while all nodes start together.
const ISOLATION_LOG_DELAY: Duration = Duration::from_secs(3);

/// Searches for missing coordinators and records their new addresses, as long as the node runs.
pub(in crate::node) async fn run(roles: Arc<Roles>) {
    let node = &roles.node;
    let (mut was_connected, mut isolated_since, log_throttle) = (false, None, Throttle::default());
    let mut recorder = AddressRecorder::default();
    let mut survey: Option<JoinHandle<Option<()>>> = None;
    let mut epochs = node.router.epochs();
    while !node.is_stopping() && node.links.rolled_back_from().is_none() {
        if let Some(map) = node.router.map() {
            let missing = locate_coordinators(node, &map).await;
            if let Some(dns) = &roles.dns
                && !missing.is_empty()
                && survey.as_ref().is_none_or(JoinHandle::is_finished)
            {
                survey =
                    Some(node.tasks.spawn("refresh seeds", dns::refresh_seeds(node.clone(), dns.clone())));
            }
            let isolated =
                is_isolated(&roles, &map, &missing).then(|| isolation_message(&roles, &map, &missing));
            was_connected |= isolated.is_none();
            match &isolated {
                None => isolated_since = None,
                Some(why) => {
                    if isolated_since.get_or_insert_with(Instant::now).elapsed() >= ISOLATION_LOG_DELAY
                        && let Some(omitted) = log_throttle.pass()
                    {
                        tracing::warn!(omitted, "{why}");
                    }
                }
            }
            // A node that loses the others later keeps forwarding requests, and serves what it can.
            *node.isolation.lock() = isolated.filter(|_| !was_connected).map(NotReady::Isolated);
            if let Some(coordinator) = &roles.coordinator {
                recorder.record(coordinator, &map).await;
            }
        }
        // The sender lives as long as the router; a timeout is the ordinary case.
        let _ = timeout(DISCOVERY_INTERVAL, epochs.changed()).await;
    }
}

/// Searches for the coordinators that do not answer at their known addresses. Returns those that were not
/// found.
async fn locate_coordinators(node: &Arc<Node>, map: &ClusterMap) -> Vec<NodeId> {
    // A coordinator whose address is wrong here may have made one of the connections itself. Without the
    // others, the group elects no leader, who would record the address.
    let classes: &[ConnectionClass] = match node.is_listed_coordinator() {
        true => &[ConnectionClass::Main, ConnectionClass::Control],
        false => &[ConnectionClass::Main],
    };
    let lacks = |id: NodeId| classes.iter().any(|class| !node.links.is_connected(id, *class));
    let is_missing = |id: &NodeId| Some(*id) != node.id() && lacks(*id);
    let missing = || map.coordinators.keys().copied().filter(is_missing).collect::<Vec<_>>();
    let greet = async || {
        let deadline = Instant::now() + CONNECT_TIMEOUT;
        let greet = |class: &ConnectionClass| {
            node.links.handshake_all(missing().into_iter().map(Peer::Node).collect(), *class, deadline)
        };
        join_all(classes.iter().map(greet)).await;
    };
    greet().await;
    let lost = missing();
    if lost.is_empty() {
        return lost;
    }
    let deadline = Instant::now() + CONNECT_TIMEOUT;
    let visit = async |seed: Peer| {
        let conn = node.links.connection(&seed, ConnectionClass::Main, deadline).await.ok()?;
        let Peer::Addr(addr) = seed else { return None };
        Some((conn.peer().store, addr))
    };
    let there = join_all(node.router.seeds().into_iter().map(&visit)).await.into_iter().flatten().collect();
    if node.relocated.note(map, &lost, &there) {
        node.refresh_directory().await;
        greet().await;
    }
    missing()
}

/// Returns whether this node can do nothing because it reaches too few nodes: a coordinator that reaches no
/// majority of its group, or a worker that also reaches no other replica of its shards.
fn is_isolated(roles: &Roles, map: &ClusterMap, missing: &[NodeId]) -> bool {
    if missing.len() * 2 < map.coordinators.len() {
        return false;
    }
    let node = &roles.node;
    let Some(me) = node.id().filter(|_| roles.worker.is_some()) else { return true };
    let replicas = map.shards_of(me).flat_map(|(_, shard)| &shard.replicas);
    let others: BTreeSet<_> = replicas.filter(|id| **id != me).collect();
    !others.is_empty() && !others.iter().any(|id| node.links.is_connected(**id, ConnectionClass::Main))
}

/// Returns a message that names the coordinators that do not answer, their addresses, and the remedy.
fn isolation_message(roles: &Roles, map: &ClusterMap, missing: &[NodeId]) -> String {
    let place = |id: &NodeId| Some(format!("coordinator {id} at {}", map.coordinators.get(id)?.addr));
    let places: Vec<_> = missing.iter().filter_map(place).collect();
    let what = match roles.worker {
        None => format!("this coordinator {NO_MAJORITY}"),
        Some(_) => {
            format!("this worker can reach {NO_MAJORITY_OR_REPLICA} nor another replica of its shards")
        }
    };
    format!(
        "{what}: no answer from {}. Bring them back, as `quoring status` says; if their addresses have changed, \
         restart every node on its existing directory with the new ones: coordinators with --peers, workers \
         with the coordinators' addresses",
        places.join(", ")
    )
}
