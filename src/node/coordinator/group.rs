//! The coordinator group as its members use it: start it, propose commands, and observe the cluster as its
//! leader.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use quoring_api::{error::Error, ids::NodeId};
use quoring_core::{
    config::WithOptions,
    coordinator::logged::AnyCommand,
    coordinator::{
        command::{Command, Reply},
        membership::Membership,
        observed::Observed,
        state::State,
    },
    ring::map::ClusterMap,
};
use serde::Serialize;
use tokio::time::Instant;

use super::state::Coordinator;
use crate::{
    cluster::{consensus::group::Status, replica::CoordinatorReplica, rpc},
    node::not_ready::NotReady,
};

/// A member that has not answered the leader for this long, which is many heartbeats, counts as silent.
const SILENT_AFTER: Duration = Duration::from_secs(3);

/// Starts the group on this node under a number.
pub(super) async fn start(
    coordinator: &Arc<Coordinator>,
    number: NodeId,
) -> anyhow::Result<CoordinatorReplica> {
    let group = CoordinatorReplica::start(&coordinator.node.host, number, coordinator.shared.clone()).await?;
    coordinator.tasks.spawn("install maps", monitor_map(coordinator.clone(), group.clone(), number));
    Ok(group)
}

/// Installs every map that the group commits on this node, as long as this replica runs.
async fn monitor_map(coordinator: Arc<Coordinator>, group: CoordinatorReplica, number: NodeId) {
    let (node, shared) = (&coordinator.node, &coordinator.shared);
    let mut applied = shared.epochs();
    while node.runs(&group) {
        if let Ok(committed) = coordinator.with_options(ClusterMap::clone) {
            let map = &committed.value;
            if let Err(error) = node.set_member(number, Some(map.cluster)) {
                node.log_error("store the cluster's identity", &error);
            }
            // A new member's log begins before it was added, and a member may be removed.
            if map.coordinators.contains_key(&number) {
                coordinator.readiness.set(None);
            } else if shared.state().was_removed(number) {
                coordinator.readiness.set(Some(NotReady::BeingRemoved));
            }
            node.install_committed_map(committed).await;
        }
        if applied.changed().await.is_err() {
            return;
        }
    }
}

/// A command as the coordinators' log has it.
pub(super) trait LoggedCommand: Serialize {}

impl LoggedCommand for Command {}

impl LoggedCommand for AnyCommand {}

impl<C: LoggedCommand> LoggedCommand for WithOptions<C> {}

/// Proposes a command to the coordinator group and returns the reply.
pub(super) async fn propose(
    group: &CoordinatorReplica,
    command: &(impl LoggedCommand + Sync),
    deadline: Instant,
) -> Result<Reply, Error> {
    let reply = group.propose(rpc::encode(command), deadline).await?;
    postcard::from_bytes(&reply).map_err(|_| rpc::unreadable())
}

/// Returns the observed state of the cluster, for plans and the status.
pub(super) fn observed(
    coordinator: &Coordinator,
    state: &State,
    map: &ClusterMap,
    group: &CoordinatorReplica,
    now: Instant,
) -> Observed {
    let status = group.status();
    let me = coordinator.node.id().unwrap_or_default();
    let pinged = state.pinged().keys().cloned();
    let observed = coordinator.observations.lock().observed(map, pinged, me, status.term, now);
    let matched = status.learners.iter().map(|id| status.matched.get(id).copied().unwrap_or(0));
    let learner_lag = matched.min().map(|least| status.last.saturating_sub(least));
    Observed { membership: observe_members(coordinator, &status), learner_lag, ..observed }
}

/// Reads the map and the observations, if this coordinator leads.
pub(in crate::node) fn with_observed<T>(
    coordinator: &Coordinator,
    read: impl FnOnce(&ClusterMap, &Observed) -> T,
) -> Option<T> {
    let group = coordinator.led_group().ok()?;
    let state = coordinator.shared.state();
    let map = state.map()?;
    Some(read(map, &observed(coordinator, &state, map, &group, Instant::now())))
}

/// Returns the leader's view of the group, taken from its Raft messages at no extra cost.
pub(super) fn observe_members(coordinator: &Coordinator, status: &Status) -> Membership {
    let answers = |(_, ago): &(&NodeId, &Duration)| **ago < SILENT_AFTER;
    let alive = status.inactive_for.iter().filter(answers).map(|(id, _)| *id).chain(coordinator.node.id());
    let alive: BTreeSet<NodeId> = alive.collect();
    Membership {
        voters: status.voters.clone(),
        learners: status.learners.clone(),
        change_pending: status.joint || !status.members_committed,
        heard: alive.clone(),
        alive,
    }
}
