//! Answers the calls for the coordinators' leader: from workers, coordinators and clients.

use std::sync::Arc;

use bytes::Bytes;
use quoring_api::{
    error::Error,
    ids::{NodeId, WorkerId},
};
use quoring_core::{
    config::WithOptions,
    coordinator::{
        command::{Command, RepairMap},
        state::{MAX_PINGED, TOO_MANY_PINGED},
        status::{self, Cluster, Coordinators},
    },
};
use tokio::time::Instant;

use super::{
    backups,
    group::{observed, propose},
    indexes, joining, leave, membership, merges,
    observations::WorkerReport,
    plans, restore, schedule,
    settings::{self, tokens, version},
    splits::{self, SplitPosition},
    standby,
    state::{Coordinator, not_bootstrapped},
    verifier, zone,
};
use crate::cluster::{
    replica::CoordinatorReplica,
    rpc::{
        self, EncodedCall,
        auth::{ChangeAuth, ConfirmMap, GetTokens, ReportUses},
        backup::{
            ChangeBackup, ChangeSchedule, DetailedStatus, ForgetBackup, GetBackups, GetSchedule,
            GetScheduleDetails, PreviewSchedule, SetSchedule,
        },
        coordinator::{
            ActiveWorker, AddCoordinator, DrainWorker, GetCluster, GetCoordinators, GetStanding, Join,
            ListWorkers, Ping, RemoveCoordinator, RemoveWorker, SplitShard,
        },
        deltas::{GetStandby, OrderStandby},
        heartbeat::{Heartbeat, HeartbeatAck},
        load::GetLoad,
        merge::MergeShards,
        names::{GetIndexes, PrepareSplit},
        plans::{ApplyPlan, DryRun, MakePlan},
        restore::{AdoptSettings, AdvanceRestore},
        settings::{ChangeSettings, GetSettings, GetVersions, RaiseVersion, SetCoordinatorZone},
        verify::{GetVerification, StartVerification},
    },
};

/// Maximum number of ping-only ids to forget at once when there is no room for another one. Finding them
/// costs more than forgetting some too early.
const MAX_FORGOTTEN: usize = 100;

/// Handles a call if this coordinator leads.
pub(in crate::node) async fn handle(
    coordinator: &Coordinator,
    call: &EncodedCall,
    deadline: Instant,
) -> Result<Bytes, Error> {
    let group = coordinator.led_group()?;
    rpc::dispatch!(call, {
        WithOptions<Join>(request) => joining::join(coordinator, &group, request.value, deadline).await,
        WithOptions<Heartbeat>(request) => handle_heartbeat(coordinator, &group, request.value),
        Ping(Ping { id, addr }) => ping(coordinator, &group, id, addr, deadline).await,
        ListWorkers(_) => {
            let workers = cluster_status(coordinator, &group, deadline).await?.workers.into_iter();
            let active = workers.filter(|worker| worker.active);
            Ok(active.map(|worker| ActiveWorker { id: worker.id, addr: worker.addr }).collect())
        },
        GetCluster(_) => cluster_status(coordinator, &group, deadline).await,
        DrainWorker(DrainWorker { id, draining }) => {
            leave::drain(coordinator, &group, id, draining, deadline).await
        },
        RemoveWorker(RemoveWorker { id }) => leave::remove(coordinator, &group, id, deadline).await,
        MakePlan(request) => Box::pin(plans::make(coordinator, &group, request, deadline)).await,
        ApplyPlan(request) => Box::pin(plans::apply(coordinator, &group, request, deadline)).await,
        WithOptions<DryRun>(operation) => {
            Box::pin(plans::dry_run(coordinator, &group, operation, deadline)).await.map(WithOptions::bare)
        },
        GetCoordinators(_) => coordinators_status(coordinator, &group, deadline).await,
        AddCoordinator(AddCoordinator { addr }) => membership::add(coordinator, &group, addr, deadline).await,
        RemoveCoordinator(RemoveCoordinator { which }) => {
            membership::remove(coordinator, &group, &which, deadline).await
        },
        GetStanding(GetStanding { node: number }) => {
            membership::standing(coordinator, &group, number, deadline).await
        },
        SplitShard(SplitShard { group: shard, at }) => {
            let place = at.map_or(SplitPosition::Middle, SplitPosition::At);
            group.read_barrier(deadline).await?;
            splits::split_shard(coordinator, &group, shard, place, deadline).await
        },
        PrepareSplit(PrepareSplit { group: shard, at }) => {
            let place = at.map_or(SplitPosition::Middle, SplitPosition::At);
            group.read_barrier(deadline).await?;
            splits::check_is_led(coordinator, &group, shard)?;
            let (_, at) = splits::position(coordinator, &group, shard, place, deadline).await?;
            Ok((at, splits::prepare(coordinator, &group, shard, at, deadline).await?))
        },
        MergeShards(operation) => merges::merge(coordinator, &group, operation, deadline).await,
        ChangeBackup(ChangeBackup(change)) => backups::change(coordinator, &group, change, deadline).await,
        ForgetBackup(ForgetBackup(id)) => backups::forget(coordinator, &group, id, deadline).await,
        GetBackups(_) => group.read_barrier(deadline).await.map(|_| schedule::jobs(coordinator)),
        GetSchedule(_) => group.read_barrier(deadline).await.map(|_| schedule::status(coordinator)),
        GetScheduleDetails(_) => {
            group.read_barrier(deadline).await.map(|_| DetailedStatus(schedule::status(coordinator)))
        },
        SetSchedule(SetSchedule(policy)) => {
            let change = ChangeSchedule { policy, ..ChangeSchedule::default() };
            Box::pin(schedule::set(coordinator, &group, change, deadline)).await
        },
        ChangeSchedule(change) => {
            Box::pin(schedule::set(coordinator, &group, change, deadline)).await.map(DetailedStatus)
        },
        PreviewSchedule(PreviewSchedule(change)) => {
            group.read_barrier(deadline).await?;
            Box::pin(schedule::preview(coordinator, change, deadline)).await
        },
        RepairMap(repair_map) => propose(&group, &Command::Mend(repair_map), deadline).await?.into_result(),
        AdvanceRestore(request) => restore::advance(coordinator, &group, request, deadline).await,
        OrderStandby(OrderStandby(order)) => Box::pin(standby::order(coordinator, &group, order, deadline)).await,
        GetStandby(_) => group.read_barrier(deadline).await.map(|_| standby::state(coordinator)),
        AdoptSettings(offer) => restore::adopt_settings(coordinator, &group, offer, deadline).await,
        WithOptions<GetSettings>(_) => {
            group.read_barrier(deadline).await?;
            coordinator.with_options(|map| (map.settings_revision, map.settings_in_force()))
        },
        WithOptions<ChangeSettings>(WithOptions { value: ChangeSettings(change), options, .. }) => {
            settings::change(coordinator, &group, change, options, deadline).await.map(WithOptions::bare)
        },
        GetLoad(GetLoad { shards, samples }) => Ok(coordinator.load_history.lock().load(shards, samples)),
        GetIndexes(_) => Ok(indexes::survey(coordinator).await),
        GetVersions(_) => version::survey(coordinator, &group, deadline).await,
        RaiseVersion(RaiseVersion { to }) => version::raise(coordinator, &group, to, deadline).await,
        SetCoordinatorZone(request) => zone::record(coordinator, &group, request, deadline).await,
        StartVerification(_) => verifier::start(coordinator, &group, deadline).await,
        GetVerification(_) => {
            group.read_barrier(deadline).await?;
            verifier::report(coordinator)
        },
        ChangeAuth(request) => tokens::change(coordinator, &group, request, deadline).await,
        GetTokens(GetTokens { name }) => {
            group.read_barrier(deadline).await?;
            Ok(tokens::list(coordinator, name.as_deref()))
        },
        WithOptions<ConfirmMap>(request) => {
            group.read_barrier(deadline).await?;
            coordinator.with_options(|map| (map.epoch > request.value.epoch).then(|| map.clone()))
        },
        ReportUses(report) => tokens::record_uses(coordinator, &group, report, deadline).await,
        _ => Err(Error::Invalid("no such call; do all nodes run the same version?".into())),
    })
}

/// Records a worker's heartbeat and its reports.
fn handle_heartbeat(
    coordinator: &Coordinator,
    coordinators: &CoordinatorReplica,
    heartbeat: Heartbeat,
) -> Result<WithOptions<HeartbeatAck>, Error> {
    let node = &coordinator.node;
    let Heartbeat {
        node: number,
        epoch,
        replicas: held,
        clock,
        unfit_to_lead,
        incomplete,
        room_bytes,
        contacts,
    } = heartbeat;
    // A recovery may still take back what the entries of earlier leaders say about a merge.
    let is_settled = coordinators.leads_with_whole_state();
    let state = coordinator.shared.state();
    if !state.map().is_some_and(|map| map.workers.contains_key(&number)) {
        return Err(Error::NotFound(format!("node {number} is not a member")));
    }
    let mut observations = coordinator.observations.lock();
    let (me, now) = (node.id().unwrap_or_default(), node.host.clock().wall());
    // An offset from the clock of an earlier leader says little about this one.
    let offset_ms = clock.filter(|clock| clock.of == me).map(|clock| clock.ahead_ms);
    let replicas = Arc::new(held.iter().map(|held| held.group).collect());
    let room_bytes = Some(room_bytes);
    let report = WorkerReport { epoch, replicas, offset_ms, unfit_to_lead, incomplete, room_bytes, contacts };
    observations.record_heartbeat(number, &held, report, Instant::now(), now);
    let wipe = held.iter().map(|held| held.group).filter(|group| {
        let Some((_, shard)) = state.shard(*group) else { return is_settled && state.is_retired(*group) };
        // Only a report of the shard's leader, made under a map that does not want the replica here, says
        // that the shard no longer needs it.
        let wanted = shard.replicas.contains(&number);
        let let_go = observations.shards.get(*group).is_some_and(|shard| {
            shard.leader.is_some_and(|leader| leader != number)
                && !shard.voters.contains(&number)
                && !shard.learners.contains(&number)
        });
        !wanted && let_go
    });
    let wipe = wipe.collect();
    state.with_options(|map| HeartbeatAck {
        map: (map.epoch > epoch).then(|| map.clone()),
        wipe,
        clock_off_ms: observations.worker_clock_skew(number),
        by: me,
        at: now,
    })
}

/// Renews an id that only pings. Only a new id, or one with a new address, costs a Raft write.
async fn ping(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    id: WorkerId,
    addr: String,
    deadline: Instant,
) -> Result<(), Error> {
    let (node, shared) = (&coordinator.node, &coordinator.shared);
    enum Known {
        Member(NodeId),
        Pinged,
        Not,
    }
    let known = {
        let state = shared.state();
        match (state.worker(&id), state.pinged().get(&id)) {
            (Some((number, worker)), _) if worker.addr == addr => Known::Member(number),
            (_, Some(pinged)) if pinged.addr == addr => Known::Pinged,
            _ => Known::Not,
        }
    };
    match known {
        // A ping from the worker's address shows it as active. Only its own heartbeats tell what it stores,
        // and whether it can be relied on.
        Known::Member(number) => {
            coordinator.observations.lock().record_ping_for(number, Instant::now(), node.host.clock().wall());
        }
        Known::Pinged => {
            group.read_barrier(deadline).await?;
            coordinator.observations.lock().record_ping(id, Instant::now(), node.host.clock().wall());
        }
        Known::Not => {
            let mut forget = Vec::new();
            let is_full = shared.state().pinged().len() >= MAX_PINGED;
            if is_full {
                // The barrier makes sure that this leader knows the ids that ping.
                group.read_barrier(deadline).await?;
                let state = shared.state();
                forget =
                    coordinator.observations.lock().inactive_pingers(&state, MAX_FORGOTTEN, Instant::now());
                if forget.is_empty() {
                    return Err(Error::Refused(TOO_MANY_PINGED.into()));
                }
            }
            let command = Command::Ping { id: id.clone(), addr, forget };
            propose(group, &command, deadline).await?.into_result()?;
            coordinator.observations.lock().record_ping(id, Instant::now(), node.host.clock().wall());
        }
    }
    Ok(())
}

/// Returns the status of the whole cluster, from the map and the observations.
async fn cluster_status(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    deadline: Instant,
) -> Result<Cluster, Error> {
    group.read_barrier(deadline).await?;
    let state = coordinator.shared.state();
    let map = state.map().ok_or_else(not_bootstrapped)?;
    let observed = observed(coordinator, &state, map, group, Instant::now());
    status::cluster(&state, &observed).ok_or_else(not_bootstrapped)
}

/// Returns the status of the coordinator group alone.
async fn coordinators_status(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    deadline: Instant,
) -> Result<Coordinators, Error> {
    group.read_barrier(deadline).await?;
    let state = coordinator.shared.state();
    let map = state.map().ok_or_else(not_bootstrapped)?;
    Ok(status::coordinators(map, &observed(coordinator, &state, map, group, Instant::now())))
}
