//! Keeps a worker a member of its cluster: joins it, and sends heartbeats with the state of its shards.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use quoring_api::{error::Error, ids::GroupId};
use quoring_core::config::WithOptions;
use raft_store::random;
use tokio::time::{Instant, sleep, timeout};

use super::{
    state::Worker,
    wipe::{wipe_replicas, wipe_retired},
};
use crate::{
    cluster::{
        replica::ShardReplica,
        rpc::{
            coordinator::{GetCoordinators, Join, JoinReply},
            heartbeat::{ClockOffset, Heartbeat, HeartbeatAck, LeaderReport, ReplicaReport},
        },
    },
    node::{
        coordinator::membership,
        identity::{self, Member},
        not_ready::NotReady,
        state::{Node, UNFIT_TRANSFER_TIMEOUT},
    },
    runtime::distance::{FIRST_CALL_TIMEOUT, round_trips},
};

/// Time limit for one attempt to reach the coordinators' leader.
const COORDINATOR_CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Time limit for a join at a new address. The leader calls the worker back, between a read barrier and a
/// commit. The router gives the first coordinator only half of the time.
const FIRST_JOIN_TIMEOUT: Duration = FIRST_CALL_TIMEOUT.saturating_add(round_trips(3)).saturating_mul(2);

/// Interval between attempts to join, plus up to the same again at random.
const JOIN_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Interval between attempts to wipe the replicas of a removed worker.
const WIPE_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between checks whether the worker's leaderships, or the members of the shards that it leads, have
/// changed, and the least time between two heartbeats. The coordinator learns of such a change at once and
/// not with the next regular heartbeat.
const LEADERSHIP_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Joins the cluster once coordinators are known, then sends heartbeats, as long as the node runs.
pub(super) async fn run(worker: Arc<Worker>) {
    let node = &worker.node;
    let mut join_targets = worker.join_targets.subscribe();
    match &worker.coordinator {
        Some(coordinator) => membership::wait_until_decided(coordinator).await,
        // Without seeds the worker waits for a request to join.
        None if node.id().is_none() => {
            let _ = join_targets.wait_for(|seeds| !seeds.is_empty()).await;
        }
        None => {}
    }
    let mut refused = None;
    while node.links.rolled_back_from().is_none() && !worker.is_retired() {
        join_targets.mark_unchanged();
        // With a map, the node keeps the addresses that it was started with: there it looks for coordinators
        // that have moved ([`crate::node::peers::discovery`]).
        if node.router.map().is_none() {
            node.router.set_seeds(node.find_coordinators(worker.seeds()).await);
        }
        match join(&worker).await {
            Ok(()) if worker.is_retired() => break,
            Ok(()) => {
                worker.readiness.set(None);
                run_heartbeats(&worker).await;
            }
            Err(error) => {
                let why = error.to_string();
                if refused.as_ref() != Some(&why) {
                    tracing::warn!(%error, "join the cluster");
                }
                refused = Some(why);
                // A member that cannot reach a coordinator keeps serving; a new worker cannot serve.
                if node.id().is_none() || matches!(error, Error::Refused(_)) {
                    worker.readiness.set(Some(NotReady::JoinFailed(error.clone())));
                }
                if matches!(error, Error::Unavailable(_) | Error::Unknown(_)) {
                    node.fetch_newer_map().await;
                }
            }
        }
        let pause = JOIN_RETRY_INTERVAL.mul_f64(1.0 + random::value::<f64>());
        let _ = timeout(pause, join_targets.changed()).await;
    }
    if worker.is_retired() {
        worker.readiness.set(None);
        wipe_all(&worker).await;
    }
}

async fn join(worker: &Worker) -> Result<(), Error> {
    let node = &worker.node;
    let call = Join {
        id: worker.id.clone(),
        store: identity::store_id(node.host.store()),
        addr: node.advertise.to_string(),
        zone: worker.zone.clone(),
        // The number of a coordinator that waits for its group is only its place in a list.
        node: node.id().filter(|_| node.has_joined()),
        incarnation: node.links.identity().incarnation,
    };
    let is_listed = node.router.map().is_some_and(|map| {
        map.workers.values().any(|known| known.store == call.store && known.addr == call.addr)
    });
    let mut limit = COORDINATOR_CALL_TIMEOUT + 2 * node.host.clock().distance();
    if !is_listed {
        // The long limit begins once the leader is found, so that a wrong seed is reported soon.
        node.router.coordinate(GetCoordinators, Instant::now() + limit).await?;
        limit = FIRST_JOIN_TIMEOUT;
    }
    let reply = node.router.coordinate(WithOptions::bare(call), Instant::now() + limit).await?;
    match reply.value {
        JoinReply::Joined { node: number, map } => {
            become_member(worker, Member { node: number, cluster: Some(map.cluster) })
                .await
                .map_err(|error| Error::Unavailable(error.to_string()))?;
            node.install_map(WithOptions::new(*map, reply.options)).await;
            Ok(())
        }
        JoinReply::RolledBack { durable_seq } => {
            node.links.fence(durable_seq);
            Err(Error::Refused("the directory of this worker was rolled back".into()))
        }
        JoinReply::Decommissioned { coordinates: true } => {
            tracing::info!("this worker was removed from the cluster, and stays a coordinator");
            worker.retired.store(true, Ordering::Relaxed);
            Ok(())
        }
        JoinReply::Decommissioned { coordinates: false } => {
            node.fence().await;
            Err(Error::Refused(
                "this worker was removed from the cluster and cannot come back from its directory: \
                 start a new one with an empty directory"
                    .into(),
            ))
        }
    }
}

async fn become_member(worker: &Worker, member: Member) -> anyhow::Result<()> {
    let node = &worker.node;
    if let Some(coordinator) = &worker.coordinator {
        return membership::join_as_worker(coordinator, member).await;
    }
    // Without a cluster, a number is only a place in a list of coordinators that never bootstrapped one.
    if let Some(Member { node: old, cluster: Some(_) }) = node.member() {
        let number = member.node;
        anyhow::ensure!(old == number, "this store is node {old}, but the coordinators call it {number}");
    }
    node.set_member(member.node, member.cluster)
}

/// Wipes the replicas of a worker that was removed, one after the other, as their shards let go of them.
async fn wipe_all(worker: &Worker) {
    let node = &worker.node;
    while let (Some(me), false) = (node.id(), node.is_stopping() || node.is_fenced()) {
        if let Some(coordinator) = &worker.coordinator {
            wipe_retired(node, &coordinator.retired_replicas(), node.epoch()).await;
        }
        let shards: Vec<GroupId> = ShardReplica::all(&node.host).iter().map(|shard| shard.id()).collect();
        if shards.is_empty() {
            return;
        }
        wipe_replicas(node, me, shards).await;
        sleep(WIPE_INTERVAL).await;
    }
}

/// The facts of the last heartbeat whose change makes the next heartbeat due at once.
#[derive(Default, PartialEq)]
struct LastReport {
    led_shards: Vec<(GroupId, (u64, u64))>,
    is_unfit_to_lead: bool,
    coordinates: bool,
}

/// Sends heartbeats until the coordinators no longer know this worker, or its directory was rolled back.
async fn run_heartbeats(worker: &Worker) {
    let node = &worker.node;
    let mut reported = LastReport::default();
    let mut last: Option<Instant> = None;
    let (mut clock, mut clock_is_off) = (None, false);
    while node.links.rolled_back_from().is_none() {
        // Only these cheap signs of a change are checked this often: a full report asks the store for the
        // size of every shard.
        let current = LastReport {
            led_shards: led_shards(node),
            is_unfit_to_lead: is_unfit_to_lead(node),
            coordinates: coordinates(node),
        };
        let newer_epoch = node.router.newer_epoch();
        // A shorter interval holds at once: the coordinators already judge by it.
        let interval =
            Duration::from_millis(node.router.map().map_or(0, |map| map.settings.ping_interval_ms));
        if last.is_some_and(|last| last.elapsed() < interval) && current == reported && newer_epoch.is_none()
        {
            sleep(LEADERSHIP_CHECK_INTERVAL).await;
            continue;
        }
        let Some(heartbeat) = current_heartbeat(node, clock) else {
            return;
        };
        let (number, sent_epoch, sent_ms) = (heartbeat.node, heartbeat.epoch, node.host.clock().elapsed_ms());
        let request = WithOptions::bare(heartbeat);
        match node.router.coordinate(request, Instant::now() + COORDINATOR_CALL_TIMEOUT).await {
            Ok(reply) => {
                let HeartbeatAck { map: newer, wipe, clock_off_ms, by, at } = reply.value;
                reported = current;
                let ahead_ms = node.host.clock().ahead_of(at, sent_ms);
                clock = ahead_ms.map(|ahead_ms| ClockOffset { of: by, ahead_ms }).or(clock);
                handle_clock_skew(worker, &mut clock_is_off, clock_off_ms).await;
                last = Some(Instant::now());
                let judged = newer.as_ref().map_or(sent_epoch, |map| map.epoch);
                match (newer, newer_epoch) {
                    (Some(newer), _) => node.install_map(WithOptions::new(newer, reply.options)).await,
                    (None, Some(suggested)) => node.router.dismiss_newer_epoch(suggested),
                    (None, None) => {}
                }
                wipe_retired(node, &wipe, judged).await;
                wipe_replicas(node, number, wipe).await;
                sleep(LEADERSHIP_CHECK_INTERVAL).await;
            }
            // The coordinator does not know this worker. Either it was removed, or the answer to a join will
            // say why.
            Err(Error::NotFound(_) | Error::Refused(_)) => return,
            Err(error) => {
                tracing::debug!(%error, "heartbeat");
                node.fetch_newer_map().await;
                sleep(JOIN_RETRY_INTERVAL).await;
            }
        }
    }
}

/// Returns whether this node has a replica of the coordinator group.
fn coordinates(node: &Node) -> bool {
    node.host.store().groups().contains(&GroupId::COORDINATOR.0)
}

/// Returns whether another worker should lead: the disk is slow or full, a part of the state cannot be read,
/// or the node is about to stop.
fn is_unfit_to_lead(node: &Node) -> bool {
    node.slow_disk.load(Ordering::Relaxed)
        || node.host.store().is_corrupted()
        || node.host.store().available_bytes() == 0
        || node.is_stopping()
}

/// Returns the heartbeat to send, or `None` if the node is not a member yet.
fn current_heartbeat(node: &Node, clock: Option<ClockOffset>) -> Option<Heartbeat> {
    let (number, map) = (node.id()?, node.router.map()?);
    let mut contacts = node.contacts.lock().silent_ms();
    contacts.retain(|peer, _| map.workers.contains_key(peer));
    let store = node.host.store();
    // It is being started, or waits for a state from the others.
    let is_down = |group: GroupId| map.shard(group).is_some() && node.host.get(group).is_none();
    Some(Heartbeat {
        node: number,
        epoch: map.epoch,
        replicas: replica_reports(node),
        clock,
        unfit_to_lead: is_unfit_to_lead(node),
        incomplete: store.is_corrupted() || store.groups().into_iter().map(GroupId).any(is_down),
        room_bytes: store.available_bytes(),
        contacts,
    })
}

/// Sends a heartbeat at once.
pub(in crate::node) async fn send_heartbeat(node: &Node) {
    if let Some(heartbeat) = current_heartbeat(node, None)
        && let Err(error) = node.router.coordinate(heartbeat, Instant::now() + COORDINATOR_CALL_TIMEOUT).await
    {
        tracing::debug!(%error, "heartbeat");
    }
}

/// Reacts to a wrong clock. Such a worker keeps serving its data, but must not timestamp writes: it hands
/// over its leaderships and reports that it is not ready, until its clock is right.
async fn handle_clock_skew(worker: &Worker, was_off: &mut bool, off_ms: Option<i64>) {
    if let Some(off) = off_ms {
        worker.readiness.set(Some(NotReady::WrongClock(off)));
        worker.node.host.transfer_leaderships(Instant::now() + UNFIT_TRANSFER_TIMEOUT).await;
    } else if *was_off {
        worker.readiness.set(None);
    }
    *was_off = off_ms.is_some();
}

/// Returns the shards that this worker leads, each with its term and membership, in order. If this changes,
/// so does the result of [`replica_reports`].
fn led_shards(node: &Node) -> Vec<(GroupId, (u64, u64))> {
    let led = |group: &ShardReplica| Some((group.id(), group.term_and_membership()?));
    let mut leads: Vec<_> = ShardReplica::all(&node.host).iter().filter_map(led).collect();
    leads.sort_unstable();
    leads
}

/// Returns a report of every replica on this worker, running or not, for the coordinator.
fn replica_reports(node: &Node) -> Vec<ReplicaReport> {
    let stored = node.host.store().groups().into_iter().map(GroupId);
    let running = node.host.all().into_iter().map(|group| (group.id(), ShardReplica::of(group)));
    let groups: BTreeMap<GroupId, Option<ShardReplica>> =
        stored.map(|id| (id, None)).chain(running).collect();
    let report = |group: ShardReplica| {
        let status = group.status();
        // A leader without a majority behind it yet may never have one.
        status.committed_in_current_term.then(|| {
            let size = group.size();
            let slowest = status.matched.values().min().copied().unwrap_or(status.last);
            LeaderReport {
                term: status.term,
                commit: status.commit,
                applied: status.applied,
                bytes: size.bytes,
                key_range: size.key_range,
                behind: status.last.saturating_sub(slowest),
                voters: &status.voters | &status.committed_voters,
                learners: status.learners,
                changing: status.joint || !status.members_committed,
            }
        })
    };
    groups
        .into_iter()
        .map(|(id, group)| ReplicaReport { group: id, leader: group.and_then(report) })
        .collect()
}
