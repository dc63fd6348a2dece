//! The coordinator's role: starts or joins the coordinator group, and leads it when elected.

mod admission;
mod backup_report;
mod backups;
pub(super) mod bootstrap;
pub(super) mod chronicle;
mod delta_report;
pub(super) mod group;
mod home;
mod hot_shards;
mod indexes;
mod joining;
mod leader;
mod leave;
pub(super) mod membership;
mod merges;
mod observations;
mod plans;
mod restore;
mod scaling;
pub(super) mod schedule;
pub(super) mod service;
mod settings;
mod size_splits;
pub(super) mod split_attempts;
mod splits;
pub(super) mod standby;
pub(super) mod state;
mod unsteady_zones;
pub(super) mod verifier;
pub(super) mod zone;

use std::{future::pending, sync::Arc};

use quoring_api::ids::GroupId;

use self::state::Coordinator;
use super::{not_ready::NotReady, storage::corruption};
use crate::cluster::replica::CoordinatorReplica;

/// Starts the coordinator group on this node, whenever the node is a member, and runs the leader's loop as
/// long as the node runs. The store's membership record takes precedence over `--peers`.
pub(super) async fn run(coordinator: Arc<Coordinator>) -> anyhow::Result<()> {
    let (node, tasks) = (&coordinator.node, &coordinator.tasks);
    // A worker that is removed from the group stays, and may be added again.
    while !node.is_stopping() && !node.is_fenced() {
        let group = match resume(&coordinator).await? {
            Some(group) => group,
            None => bootstrap::bootstrap_or_join(&coordinator).await?,
        };
        node.add_members(&group);
        tasks.spawn("compare replicas", verifier::run(coordinator.clone(), group.clone()));
        tasks.spawn("restore lost splits", splits::restore_lost(coordinator.clone(), group.clone()));
        tasks.spawn("lead from home", home::run(coordinator.clone(), group.clone()));
        tasks.spawn("scale shards", scaling::run(coordinator.clone(), group.clone()));
        tasks.spawn("schedule backups", schedule::run(coordinator.clone(), group.clone()));
        tasks.spawn("write deltas", schedule::write_deltas(coordinator.clone(), group.clone()));
        tasks.spawn("scrub backups", schedule::scrub(coordinator.clone(), group.clone()));
        let membership = tasks.spawn("change members", membership::run(coordinator.clone(), group.clone()));
        leader::run(coordinator.clone(), group).await;
        // A panic in it has ended the process.
        let _ = membership.await;
    }
    Ok(())
}

/// Restarts the group if this node was a member before its restart.
async fn resume(coordinator: &Arc<Coordinator>) -> anyhow::Result<Option<CoordinatorReplica>> {
    let node = &coordinator.node;
    let Some(member) = node.member() else { return Ok(None) };
    let has_replica = node.host.store().groups().contains(&GroupId::COORDINATOR.0);
    if node.has_joined() && !has_replica && !node.is_listed_coordinator() {
        // It has joined as a worker.
        return Ok(None);
    }
    corruption::wait_until_rebuilt(node, member.node, &coordinator.other_peers()).await;
    let group = match group::start(coordinator, member.node).await {
        Err(error) if node.host.store().is_corrupted() => {
            // The other members lead. `corruption::wait_until_discarded` has the state rebuilt, for which the
            // process restarts.
            tracing::error!(%error, "start the coordinator group");
            return pending().await;
        }
        // The worker has just learned that this node is shut out, and `/readyz` says why.
        Err(_) if node.is_fenced() => return pending().await,
        started => started?,
    };
    let initialized = group.is_initialized().await?;
    if member.cluster.is_some() || initialized {
        if !initialized {
            coordinator.readiness.set(Some(NotReady::BeingAdded));
        } else if member.cluster.is_none() {
            // It may have no more than a founder's vote.
            bootstrap::wait_for_bootstrap(coordinator, &group).await;
        }
        return Ok(Some(group));
    }
    // It waited for a bootstrap that never took place; the answers of its peers now decide.
    node.host.stop(GroupId::COORDINATOR).await;
    Ok(None)
}
