//! Membership of the coordinator group: how an empty coordinator is admitted, how the group's members follow
//! the map, and how a removed coordinator learns of its removal.
//!
//! To add a coordinator, the leader asks the new one for its identity ([`add`]), commits a number for it to
//! the map ([`quoring_core::coordinator::membership`]), and sends it that number ([`admit`]). The new
//! coordinator then follows the log as a learner, and becomes a voter when it has caught up
//! ([`reconcile_members`]). Removal is a command, followed by the same [`reconcile_members`]. Any leader can
//! repeat every step from the map and the group's membership alone.
//!
//! Invariants:
//! - A store has one number in its life, whether as a worker, as a coordinator, or as both.
//! - A coordinator stops its group only when a leader has said that the committed membership is without it
//!   ([`check_membership`]): until then its vote may be needed.
//! - A removed coordinator never rejoins from its directory, unless it is a worker, too. That one wipes its
//!   replica as it does those of shards ([`wipe_replica`]), and may be added again.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use quoring_api::{
    error::Error,
    ids::{GroupId, Incarnation, NodeId, StoreId},
};
use quoring_core::{
    config::WithOptions,
    coordinator::{
        command::{Command, Reply},
        membership::{self, ChangeDenied, Membership},
    },
    quorum::{fitness::Grade, is_majority},
    ring::map::{self, ClusterMap},
};
use raft_store::types;
use tokio::time::{Instant, timeout, timeout_at};

use super::{
    bootstrap,
    group::{observe_members, propose},
    state::Coordinator,
};
use crate::{
    cluster::{
        consensus::group::Status,
        peer::{ConnectionClass, Peer},
        replica::CoordinatorReplica,
        rpc::{
            Rpc,
            coordinator::{
                Admit, BootstrapState, GetBootstrapState, GetStanding, MembershipChange, Standing,
            },
        },
    },
    node::{
        identity::{self, Member},
        not_ready::NotReady,
        peers::fitness::{self, Knowledge},
        state::{MEMBERSHIP_STEP_TIMEOUT, Node, RECONCILE_INTERVAL},
        worker::wipe::wipe_replica,
    },
    runtime::{distance::FIRST_CALL_TIMEOUT, throttle::Throttle},
};

/// Timeout for handing the leadership to a member that stays.
const COORDINATOR_TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);

/// Time limit for a coordinator's answer.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(700);

/// Time limit for the answer of a coordinator to be added. Without one the addition is refused for good.
const NEWCOMER_TIMEOUT: Duration = FIRST_CALL_TIMEOUT;

/// Time limit for asking a coordinator for its address, and for recording it.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(1);

/// How often a coordinator that does not lead asks whether it is still a member.
const MEMBERSHIP_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Admits this empty coordinator to the group, under the number that the map has for its store. Durable on
/// return.
pub(in crate::node) async fn admit(
    coordinator: &Coordinator,
    request: WithOptions<Admit>,
) -> Result<(), Error> {
    let Admit { node: number, map } = request.value;
    let node = &coordinator.node;
    let _guard = coordinator.admission.lock().await;
    let mine = identity::store_id(node.host.store());
    if map.coordinators.get(&number).is_none_or(|seat| seat.store != mine) {
        return Err(Error::Refused(format!("coordinator {number} is a member with another directory")));
    }
    let member = Member { node: number, cluster: Some(map.cluster) };
    let is_running = coordinator.admission.is_complete() || node.coordinator_group().is_some();
    if node.member() == Some(member) && is_running {
        return Ok(());
    }
    if !bootstrap::may_be_admitted(coordinator).await? {
        return Err(Error::Refused("this coordinator is not empty, or is not waiting to be added".into()));
    }
    let failed = |error: anyhow::Error| Error::Unavailable(format!("{error:#}"));
    let map = WithOptions::new(map, request.options);
    // The map first: a member must know the addresses of the others.
    identity::set_map(node.host.store(), &map).map_err(failed)?;
    adopt_number(node, member).await.map_err(failed)?;
    node.install_committed_map(map).await;
    coordinator.admission.complete(number);
    tracing::info!(%number, "admitted to the coordinator group");
    Ok(())
}

/// Waits until it is decided whether this coordinator bootstraps a cluster or may join one.
pub(in crate::node) async fn wait_until_decided(coordinator: &Coordinator) {
    let mut epochs = coordinator.node.router.epochs();
    while !coordinator.node.has_joined() && !coordinator.admission.is_open() {
        tokio::select! {
            // The sender lives as long as the router.
            _ = epochs.changed() => {}
            () = coordinator.admission.opened() => {}
        }
    }
}

/// Makes this node a member of the cluster that it has joined as a worker.
pub(in crate::node) async fn join_as_worker(coordinator: &Coordinator, member: Member) -> anyhow::Result<()> {
    // As for a founder's request, and for admission: a store is promised to a founder, or a member.
    let _guard = coordinator.admission.lock().await;
    anyhow::ensure!(
        coordinator.node.has_joined() || bootstrap::may_be_admitted(coordinator).await?,
        "this node has promised to bootstrap another cluster"
    );
    adopt_number(&coordinator.node, member).await
}

/// Gives this node its number, for good.
async fn adopt_number(node: &Node, member: Member) -> anyhow::Result<()> {
    match node.member() {
        Some(known) if known.cluster.is_some() => anyhow::ensure!(
            known == member,
            "this node is node {}, but the cluster calls it {}",
            known.node,
            member.node
        ),
        // If this coordinator has tried to bootstrap, a group waits here under a void number, under which
        // another store may have votes.
        _ => node.host.stop(GroupId::COORDINATOR).await,
    }
    node.set_member(member.node, member.cluster)
}

/// Adds the coordinator that answers at `addr`. Runs on the leader.
pub(super) async fn add(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    addr: String,
    deadline: Instant,
) -> Result<MembershipChange, Error> {
    group.read_barrier(deadline).await?;
    let (addr, store) = newcomer(coordinator, &addr).await?;
    let members_seen = probe(coordinator, group).await;
    let (judged, expected_members) = coordinator.with_map(|map| {
        (membership::may_add(map, &members_seen, &addr, store), map.coordinators.keys().copied().collect())
    })?;
    let replaces = judged.map_err(|denied| refusal(&denied, &members_seen))?;
    let command = Command::AddCoordinator { addr: addr.clone(), store, expected_members };
    match propose(group, &command, deadline).await? {
        Reply::Joined { node, .. } => Ok(MembershipChange { node, addr, replaces }),
        Reply::Refused(why) => Err(Error::Refused(why)),
        other => Err(Error::Unknown(format!("unexpected reply from the coordinators: {other:?}"))),
    }
}

/// Returns the own address and the store of the coordinator at `addr`, if it waits to be added.
pub(super) async fn newcomer(coordinator: &Coordinator, addr: &str) -> Result<(String, StoreId), Error> {
    let cluster = coordinator.with_map(|map| map.cluster)?;
    let asked = coordinator.node.router.call_new_node(
        addr.to_owned(),
        &GetBootstrapState,
        Instant::now() + NEWCOMER_TIMEOUT,
    );
    // The store of a removed worker has a number that is used up, and must not get another one.
    let works = |store| coordinator.with_map(|map| map.workers.values().any(|worker| worker.store == store));
    match asked.await {
        Ok(BootstrapState { cluster: Some(other), .. }) if other != cluster => Err(Error::Refused(format!(
            "the coordinator at {addr} belongs to another cluster, {other}; start it on an empty directory"
        ))),
        Ok(BootstrapState { addr, store, cluster, free: true, .. }) if cluster.is_none() || works(store)? => {
            Ok((addr, store))
        }
        Ok(BootstrapState { addr, store, initialized, cluster, .. }) => {
            // A current member gets a message that says so; a former member gets the remedy.
            let is_member =
                coordinator.with_map(|map| map.coordinators.values().any(|c| c.store == store))?;
            Err(Error::Refused(match (is_member, initialized || cluster.is_some()) {
                (true, _) => format!("{addr} is already a member of the coordinator group"),
                (false, true) => format!(
                    "the coordinator at {addr} is not empty: it was a member before; start it on an empty directory"
                ),
                (false, false) => format!(
                    "the coordinator at {addr} is bootstrapping a cluster with its own --peers; start it \
                     with --join"
                ),
            }))
        }
        Err(error @ Error::Refused(_)) => Err(error),
        Err(error) => Err(Error::Refused(format!(
            "no coordinator responds there: {error}; start one, on an empty directory, with --join"
        ))),
    }
}

/// Returns the error for a change that is denied. A member that was heard a moment ago and has not answered
/// in time may only be slow, or be catching up: then another attempt may succeed.
fn refusal(denied: &ChangeDenied, members_seen: &Membership) -> Error {
    match members_seen.heard == members_seen.alive {
        true => Error::Refused(denied.to_string()),
        false => Error::Unavailable(format!("{denied}; a coordinator counts only while it has its state")),
    }
}

/// Removes a coordinator from the map; [`reconcile_members`] does the rest. Runs on the leader.
pub(super) async fn remove(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    which: &str,
    deadline: Instant,
) -> Result<MembershipChange, Error> {
    group.read_barrier(deadline).await?;
    let number = coordinator.shared.state().require_coordinator(which)?;
    let members_seen = probe(coordinator, group).await;
    let (judged, addr, expected_members) = coordinator.with_map(|map| {
        let addr = map.coordinators.get(&number).map(|seat| seat.addr.clone()).unwrap_or_default();
        (membership::may_remove(map, &members_seen, number), addr, map.coordinators.keys().copied().collect())
    })?;
    judged.map_err(|denied| refusal(&denied, &members_seen))?;
    match propose(group, &Command::RemoveCoordinator { node: number, expected_members }, deadline).await? {
        Reply::Done { .. } => Ok(MembershipChange { node: number, addr, replaces: None }),
        Reply::Refused(why) => Err(Error::Refused(why)),
        Reply::NotFound(why) => Err(Error::NotFound(why)),
        other => Err(Error::Unknown(format!("unexpected reply from the coordinators: {other:?}"))),
    }
}

/// Returns whether a coordinator still belongs to the group: it is in the map, or the membership without it
/// is not committed yet. If it does not, it may still be a worker.
pub(super) async fn standing(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    number: NodeId,
    deadline: Instant,
) -> Result<Standing, Error> {
    let was_removed = || {
        let status = group.status();
        let is_in_group = status.voters.contains(&number) || status.learners.contains(&number);
        status.members_committed
            && !status.joint
            && !is_in_group
            && coordinator.shared.state().was_removed(number)
    };
    if was_removed() {
        // A worker may have been added again, which an outdated leader or state does not show.
        group.read_barrier(deadline).await?;
    }
    if !was_removed() {
        return Ok(Standing::Coordinator);
    }
    let works = coordinator.with_map(|map| map.workers.contains_key(&number))?;
    Ok(if works { Standing::Worker } else { Standing::Removed })
}

async fn call_peer<R: Rpc>(coordinator: &Coordinator, peer: &Peer, request: R) -> Result<R::Reply, Error> {
    coordinator.node.router.call_node(peer, &request, Instant::now() + ANSWER_TIMEOUT).await
}

/// Like [`observe_members`], but asks every member anew. Used before a change that relies on the others,
/// so a voter counts as alive only if it can vote and acknowledge.
pub(super) async fn probe(coordinator: &Coordinator, group: &CoordinatorReplica) -> Membership {
    let mut membership = observe_members(coordinator, &group.status());
    let members =
        coordinator.with_map(|map| map.coordinators.keys().copied().collect::<Vec<_>>()).unwrap_or_default();
    let me = coordinator.node.id();
    let asked = members.into_iter().map(|member| async move {
        let answers = async {
            Some(member) == me || call_peer(coordinator, &Peer::Node(member), GetBootstrapState).await.is_ok()
        };
        let (lives, ()) = tokio::join!(
            answers,
            fitness::refresh(&coordinator.node, member, Instant::now() + ANSWER_TIMEOUT)
        );
        lives.then_some(member)
    });
    membership.alive = join_all(asked).await.into_iter().flatten().collect();
    membership.heard.extend(&membership.alive);
    let lacks = Knowledge::of(&coordinator.node).lacks;
    let grade = |voter: &NodeId| lacks.grade(GroupId::COORDINATOR, *voter, membership.alive.contains(voter));
    let grades: BTreeMap<NodeId, Grade> = membership.voters.iter().map(|it| (*it, grade(it))).collect();
    // For example, two voters have damaged stores, and the third is dead. The two can rebuild their states
    // only beside a successor of the third, so they must count for its admission.
    let fit = grades.values().filter(|grade| **grade == Grade::Fit).count();
    let needs_successor = grades.values().any(|it| *it == Grade::Away) && !is_majority(fit, grades.len());
    let least = if needs_successor { Grade::Impaired } else { Grade::Fit };
    membership.alive.retain(|member| grades.get(member).is_none_or(|grade| *grade >= least));
    membership
}

/// Keeps the membership up to date on a member of the group, until the node stops or leaves the group.
pub(super) async fn run(coordinator: Arc<Coordinator>, group: CoordinatorReplica) {
    let node = &coordinator.node;
    let mut epochs = coordinator.shared.epochs();
    let mut asked = Instant::now();
    while !node.is_stopping() && node.runs(&group) {
        if group.is_leader() {
            let deadline = Instant::now() + MEMBERSHIP_STEP_TIMEOUT;
            match timeout_at(deadline, reconcile_members(&coordinator, &group, deadline)).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::debug!(%error, "change the coordinators"),
                Err(_) => tracing::debug!("change the coordinators: no reply yet"),
            }
        } else if asked.elapsed() >= MEMBERSHIP_CHECK_INTERVAL {
            check_membership(&coordinator).await;
            asked = Instant::now();
        }
        // The sender lives as long as the group; a timeout is the ordinary case.
        let _ = timeout(RECONCILE_INTERVAL, epochs.changed()).await;
    }
}

/// Takes the next step towards the map's coordinators. Runs on the leader.
async fn reconcile_members(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    deadline: Instant,
) -> Result<(), Error> {
    let node = &coordinator.node;
    let wanted = || -> Result<BTreeMap<NodeId, types::Node>, Error> {
        coordinator.with_map(|map| {
            let member = |c: &map::Coordinator| types::Node { addr: c.addr.clone(), store: c.store.0 };
            map.coordinators.iter().map(|(id, c)| (*id, member(c))).collect()
        })
    };
    let is_settled = |wanted: &BTreeMap<NodeId, types::Node>, status: &Status| {
        status.voters.iter().eq(wanted.keys()) && status.learners.is_empty() && !status.joint
    };
    match wanted() {
        // Not bootstrapped yet, or nothing to do.
        Err(_) => return Ok(()),
        Ok(wanted) if is_settled(&wanted, &group.status()) => return Ok(()),
        Ok(_) => {}
    }
    // The membership may be newer than the state of a leader that was just elected.
    group.read_barrier(deadline).await?;
    let (wanted, status) = (wanted()?, group.status());
    if node.id().is_some_and(|me| !wanted.contains_key(&me)) {
        // Another member must lead the change that removes this one. If no voter that stays is up, this one
        // leads the change that lets others vote (`Group::change_members` keeps it until then).
        let stays = |id: NodeId| wanted.contains_key(&id) && !node.links.is_down(id);
        if status.voters.iter().any(|id| stays(*id)) {
            group.transfer_leadership(stays, Instant::now() + COORDINATOR_TRANSFER_TIMEOUT).await;
        }
        if !group.is_leader() {
            return Ok(());
        }
    }
    for (id, member) in wanted.iter().filter(|(id, _)| !status.voters.contains(id)) {
        // The new member must be alive and know of its admission before the group relies on it.
        let state = call_peer(coordinator, &Peer::Node(*id), GetBootstrapState).await;
        if !state.is_ok_and(|state| !state.free) {
            let admit = coordinator.with_options(|map| Admit { node: *id, map: map.clone() })?;
            call_peer(coordinator, &Peer::Addr(member.addr.clone()), admit).await?;
        }
    }
    group.change_members(&wanted).await.map(|_| ())
}

/// Asks whether this coordinator is still a member of the group, and stops its groups if not. Runs on
/// followers.
async fn check_membership(coordinator: &Coordinator) {
    let node = &coordinator.node;
    let Some(number) = node.id() else { return };
    let deadline = Instant::now() + ANSWER_TIMEOUT + 2 * node.host.clock().distance();
    match node.router.coordinate(GetStanding { node: number }, deadline).await {
        Ok(Standing::Worker) => {
            wipe_replica(node, number, GroupId::COORDINATOR).await;
            if node.coordinator_group().is_none() {
                coordinator.admission.reopen();
            }
        }
        Ok(Standing::Removed) => {
            node.fence().await;
            coordinator.readiness.set(Some(NotReady::Removed));
        }
        Ok(Standing::Coordinator) => {}
        Err(_) => node.fetch_newer_map().await,
    }
}

/// Commits new addresses of coordinators, on the coordinators' leader. The advertised address is fixed for
/// the lifetime of a process, so each process is asked once.
#[derive(Default)]
pub(in crate::node) struct AddressRecorder {
    checked: BTreeMap<NodeId, Incarnation>,
    log_throttle: Throttle,
}

impl AddressRecorder {
    pub(in crate::node) async fn record(&mut self, coordinator: &Coordinator, map: &ClusterMap) {
        let node = &coordinator.node;
        let Ok(group) = coordinator.led_group() else {
            self.checked.clear();
            return;
        };
        for (id, known) in &map.coordinators {
            let incarnation = match Some(*id) == node.id() {
                true => Some(node.links.identity().incarnation),
                false => node.links.incarnation_of(*id),
            };
            let Some(incarnation) =
                incarnation.filter(|incarnation| self.checked.get(id) != Some(incarnation))
            else {
                continue;
            };
            match update_address(coordinator, &group, *id, known).await {
                Ok(()) => {
                    self.checked.insert(*id, incarnation);
                }
                Err(error) => {
                    if let Some(omitted) = self.log_throttle.pass() {
                        tracing::warn!(coordinator = %id, %error, omitted, "the address of a coordinator");
                    }
                }
            }
        }
    }
}

/// Commits the address that a coordinator advertises, if the map has another one.
async fn update_address(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    id: NodeId,
    known: &map::Coordinator,
) -> Result<(), Error> {
    let (node, deadline) = (&coordinator.node, Instant::now() + ADDRESS_TIMEOUT);
    let addr = if Some(id) == node.id() {
        node.advertise.to_string()
    } else {
        node.router.call_node(&Peer::Node(id), &GetBootstrapState, deadline).await?.addr
    };
    if addr == known.addr {
        return Ok(());
    }
    // All nodes will connect to this address, so check it first.
    let conn = node.links.dial(&addr, ConnectionClass::Main, Instant::now() + FIRST_CALL_TIMEOUT).await;
    let conn = conn.map_err(|error| {
        Error::Refused(format!("it advertises {addr}, but does not respond there: {error}"))
    })?;
    let there = conn.peer().store;
    conn.close();
    if there != known.store {
        return Err(Error::Refused(format!("it advertises {addr}, but another node responds there")));
    }
    let command = Command::MoveCoordinator { node: id, store: known.store, addr };
    propose(group, &command, Instant::now() + ADDRESS_TIMEOUT).await?.into_result()
}
