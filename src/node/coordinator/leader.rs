//! The control loop of the coordinator group's leader: observe, plan, act. Plans are committed before
//! anything moves, and are made from the committed map alone, so a new leader continues where the old one
//! stopped.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures_util::{StreamExt, stream};
use quoring_api::{
    error::Error,
    ids::{ClusterId, Epoch, GroupId, NodeId, StoreId},
};
use quoring_core::{
    config::WithOptions,
    coordinator::{
        command::Command,
        plan::{self, Step},
    },
    ring::map,
};
use raft_store::random;
use tokio::time::{Instant, timeout};

use super::{
    backups::Runners,
    group::{observed, propose},
    home, merges,
    observations::PlanDigest,
    schedule,
    size_splits::{self, SPLIT_COOLDOWN},
    state::Coordinator,
};
use crate::cluster::{
    peer::Peer,
    replica::CoordinatorReplica,
    rpc::{node::InstallMap, shard::TransferLeadership},
};

/// Interval between rounds while no change is signalled.
const PLAN_INTERVAL: Duration = Duration::from_millis(250);

/// A new plan is made at least this often, even if none of its known inputs has changed.
const PLAN_RESYNC_INTERVAL: Duration = Duration::from_secs(10);

/// The same while shards are placed by their load.
const LOAD_PLAN_INTERVAL: Duration = Duration::from_secs(2);

/// Number of workers that are sent a map at the same time.
const MAX_CONCURRENT_PUSHES: usize = 16;

/// Minimum interval between orders to transfer one shard's leadership.
const TRANSFER_ORDER_COOLDOWN: Duration = Duration::from_secs(3);

/// Time limit for one step of a round, and for sending the map to the workers.
const PLAN_STEP_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs the control loop whenever this node leads the group, as long as it is a member.
pub(super) async fn run(coordinator: Arc<Coordinator>, group: CoordinatorReplica) {
    let node = &coordinator.node;
    let mut epochs = coordinator.shared.epochs();
    let mut pushed = None;
    let mut idle_plan = None;
    let mut runners = Runners::default();
    while !node.is_stopping() && node.runs(&group) {
        if group.is_leader() {
            track_workers(&coordinator);
            merges::abort_orphan(&coordinator, &group, Instant::now() + PLAN_STEP_TIMEOUT).await;
            // Frozen shards wait for the map, so it does not wait for the next plan.
            push_map(&coordinator, &mut pushed);
            if let Err(error) = round(&coordinator, &group, &mut idle_plan).await {
                tracing::debug!(%error, "coordinate");
            }
            push_map(&coordinator, &mut pushed);
            runners.replace_silent(&coordinator, &group, Instant::now() + PLAN_STEP_TIMEOUT).await;
        } else {
            coordinator.observations.lock().become_follower();
            coordinator.split_attempts.lock().clear();
            (pushed, idle_plan) = (None, None);
            runners = Runners::default();
        }
        // The sender lives as long as the group; a timeout is the ordinary case.
        let _ = timeout(PLAN_INTERVAL, epochs.changed()).await;
    }
}

fn track_workers(coordinator: &Coordinator) {
    let (state, now) = (coordinator.shared.state(), Instant::now());
    coordinator.observations.lock().become_leader(now);
    coordinator.observations.lock().tick(state.map(), now);
    home::track_zones(coordinator, &state, now);
}

/// The inputs of a plan: the map's epoch, the leader's term, its observations, and the unsteady zones.
type PlanInputs = (Epoch, u64, PlanDigest, BTreeSet<String>);

/// The inputs and the time of the last plan, if that plan had no steps.
type IdlePlan = Option<(PlanInputs, Instant)>;

/// Runs one round: bootstraps the cluster if that was not done, else plans and acts. After a plan without
/// steps, unchanged inputs would give no steps again, so such a round costs nothing per shard.
async fn round(
    coordinator: &Arc<Coordinator>,
    group: &CoordinatorReplica,
    idle_plan: &mut IdlePlan,
) -> Result<(), Error> {
    let inputs = plan_inputs(coordinator, group);
    if let Some((last, at)) = &*idle_plan
        && inputs.as_ref() == Some(last)
        && at.elapsed()
            < if coordinator.heats.lock().has_warm() { LOAD_PLAN_INTERVAL } else { PLAN_RESYNC_INTERVAL }
    {
        return Ok(());
    }
    *idle_plan = None;
    let deadline = Instant::now() + PLAN_STEP_TIMEOUT;
    // Everything below reads the state. Before the barrier that may be the state of an earlier run of this
    // node.
    group.read_barrier(deadline).await?;
    let steps = next_steps(coordinator, group);
    if steps.is_empty() {
        // The inputs were read before the plan was made, so a change in between only costs another plan.
        *idle_plan = inputs.map(|inputs| (inputs, Instant::now()));
    }
    for step in steps {
        match step {
            Step::Propose(command) => {
                let command = match command {
                    Command::Bootstrap { .. } => {
                        WithOptions::new(command, schedule::first_options(coordinator))
                    }
                    _ => WithOptions::bare(command),
                };
                let reply = propose(group, &command, Instant::now() + PLAN_STEP_TIMEOUT).await?;
                tracing::info!(?reply, command = command.value.name(), "plan committed");
            }
            Step::Split { group: shard } => size_splits::start(coordinator, group, shard),
            Step::TransferLeader { group, to } => transfer_leader(coordinator, group, to),
        }
    }
    Ok(())
}

fn next_steps(coordinator: &Coordinator, group: &CoordinatorReplica) -> Vec<Step> {
    let state = coordinator.shared.state();
    match state.map() {
        None => vec![Step::Propose(bootstrap_command(coordinator, group))],
        // Any step would abort the merge. It ends within seconds, and with a new epoch.
        Some(_) if state.merge().is_some() => Vec::new(),
        Some(map) => {
            coordinator.observations.lock().shards.forget(|group| state.is_retired(group));
            coordinator.observations.lock().retain(map, |id| state.pinged().contains_key(id));
            let observed = observed(coordinator, &state, map, group, Instant::now());
            let stays_full = |node: &NodeId| coordinator.observations.lock().stays_full(map, *node);
            let mut setbacks = plan::Setbacks::default();
            setbacks.full = map.workers.keys().copied().filter(stays_full).collect();
            setbacks.ended =
                map.workers.keys().copied().filter(|node| coordinator.node.links.has_ended(*node)).collect();
            setbacks.failed_splits =
                coordinator.observations.lock().shards.failed_splits(SPLIT_COOLDOWN, Instant::now());
            setbacks.unsteady_zones = coordinator.unsteady_zones.lock().paused(Instant::now());
            let (home, policy) = (state.home_zones(), plan::Policy::default());
            plan::next_steps_at_home(map, &home, &policy, &observed, &coordinator.heats.lock(), &setbacks)
        }
    }
}

/// Orders a shard's leader to transfer its leadership, in the background.
fn transfer_leader(coordinator: &Coordinator, group: GroupId, to: NodeId) {
    let leader = coordinator.observations.lock().shards.start_transfer(
        group,
        to,
        TRANSFER_ORDER_COOLDOWN,
        Instant::now(),
    );
    let Some(leader) = leader else { return };
    let router = coordinator.node.router.clone();
    coordinator.tasks.spawn("transfer a leadership", async move {
        let (call, deadline) = (TransferLeadership { group, to }, Instant::now() + PLAN_STEP_TIMEOUT);
        if let Err(error) = router.call_worker(leader, &call, deadline).await {
            tracing::debug!(%group, %to, %error, "request a leadership transfer");
        }
    });
}

/// Returns the inputs that a plan depends on, or `None` while the passing of time alone may produce a step.
fn plan_inputs(coordinator: &Coordinator, group: &CoordinatorReplica) -> Option<PlanInputs> {
    let state = coordinator.shared.state();
    let map = state.map().filter(|map| !map.shards.is_empty())?;
    let term = group.leader_term()?;
    let digest = coordinator.observations.lock().plan_digest(map, Instant::now());
    Some((map.epoch, term, digest, coordinator.unsteady_zones.lock().paused(Instant::now())))
}

fn bootstrap_command(coordinator: &Coordinator, group: &CoordinatorReplica) -> Command {
    let known = |(id, member): (NodeId, raft_store::types::Node)| {
        (id, map::Coordinator { addr: member.addr, store: StoreId(member.store) })
    };
    Command::Bootstrap {
        cluster: ClusterId(random::uuid()),
        settings: coordinator.settings.fixed_part(),
        coordinators: group.members().into_iter().map(known).collect(),
        restore: coordinator.awaits_restore,
    }
}

/// Sends the map to every worker if it is newer than the one sent last. A worker that misses it gets it with
/// its next heartbeat.
fn push_map(coordinator: &Coordinator, pushed: &mut Option<Epoch>) {
    let newer =
        coordinator.with_options(|map| (*pushed != Some(map.epoch)).then(|| InstallMap { map: map.clone() }));
    let Some(call) = newer.ok().and_then(WithOptions::transpose) else { return };
    *pushed = Some(call.value.map.epoch);
    let router = coordinator.node.router.clone();
    coordinator.tasks.spawn("push the map", async move {
        let deadline = Instant::now() + PLAN_STEP_TIMEOUT;
        let send = async |worker: NodeId| {
            if let Err(error) = router.call_node(&Peer::Node(worker), &call, deadline).await {
                tracing::debug!(%worker, %error, "push the map");
            }
        };
        stream::iter(call.value.map.workers.keys().copied())
            .for_each_concurrent(MAX_CONCURRENT_PUSHES, send)
            .await;
    });
}
