//! Brings the shards on this worker in line with the map. It starts the groups that the worker should have,
//! gives a new group its first members, and, where this worker leads, changes the members to those in the
//! map.
//!
//! A group that the map no longer assigns to this worker keeps running until the coordinator says that the
//! group's leader has removed this replica ([`super::wipe`]): until then its vote may be needed.
//!
//! A shard that was split off another one is never given first members, as it has those of its parent. A
//! replica that is not created by the split gets all its data from the others.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use quoring_api::{
    error::Error,
    ids::{Epoch, GroupId, NodeId, Position},
};
use quoring_core::{
    ring::map::{ClusterMap, IndexedMap, Shard},
    shard,
};
use raft_store::types::Node as Member;
use tokio::time::{Instant, sleep, timeout};

use super::{splits, state::Worker};
use crate::{
    cluster::{
        consensus::membership::MembershipProgress,
        replica::{LocalShards, ShardReplica},
    },
    node::state::{MEMBERSHIP_STEP_TIMEOUT, Node, RECONCILE_INTERVAL},
};

/// Interval between comparisons of the running groups with the whole map once all groups run.
const GROUP_RESYNC_INTERVAL: Duration = Duration::from_secs(5);

/// Number of groups on one worker whose members change at the same time; the map's plan limits it further.
const MAX_CONCURRENT_CHANGES: usize = 8;

/// Time limit for the coordinators' confirmation of the map.
const CONFIRM_MAP_TIMEOUT: Duration = Duration::from_secs(2);

/// Time limit for another member to take over the leadership of a group that this worker is to leave.
const LEAVE_TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);

/// Interval between attempts to transfer that leadership. If it came back, the other members were not able to
/// keep it.
const LEAVE_TRANSFER_COOLDOWN: Duration = Duration::from_secs(5);

/// Changes the members of the groups led here to those in the map, as long as the node runs.
pub(super) async fn run(node: Arc<Node>) {
    let mut epochs = node.router.epochs();
    let (cooldowns, confirmed) = (TransferCooldowns::default(), ConfirmedTerms::default());
    loop {
        confirmed.0.lock().retain(|id, _| node.host.get(*id).is_some_and(|group| group.is_leader()));
        if let Some(me) = node.id()
            && !node.is_fenced()
        {
            stream::iter(ShardReplica::all(&node.host))
                .for_each_concurrent(MAX_CONCURRENT_CHANGES, |group| {
                    reconcile_members(&node, group, me, &cooldowns, &confirmed)
                })
                .await;
        }
        // The epoch's sender lives as long as the router; a timeout is the ordinary case.
        let _ = timeout(RECONCILE_INTERVAL, epochs.changed()).await;
    }
}

/// Starts groups, as long as the node runs. This is a task of its own, so a new shard does not wait for slow
/// membership changes of others.
pub(super) async fn run_starts(worker: Arc<Worker>) {
    let node = &worker.node;
    let mut epochs = node.router.epochs();
    // The epoch at which every group was found running and initialized, and when.
    let mut reconciled: Option<(Epoch, Instant)> = None;
    loop {
        if let (Some(map), Some(me)) = (node.router.map(), node.id())
            && !node.is_fenced()
        {
            let is_fresh =
                |(epoch, at): (Epoch, Instant)| epoch == map.epoch && at.elapsed() < GROUP_RESYNC_INTERVAL;
            if !reconciled.is_some_and(is_fresh) {
                let begun = Instant::now();
                reconciled = start_groups(&worker, &map, me).await.then_some((map.epoch, begun));
            }
        }
        let news = async {
            tokio::select! {
                _ = epochs.changed() => false,
                () = LocalShards::of(&node.host).forked() => true,
            }
        };
        if timeout(RECONCILE_INTERVAL, news).await == Ok(true) {
            reconciled = None;
        }
    }
}

/// Starts the groups that this worker should have. Returns whether all of them run now, and none waits for
/// its members or its parent.
async fn start_groups(worker: &Worker, map: &IndexedMap, me: NodeId) -> bool {
    let node = &worker.node;
    let (mut failed, mut must_pause) = (false, false);
    let here: Vec<GroupId> = node.host.store().groups().into_iter().map(GroupId).collect();
    let kept = here.iter().copied().filter(|id| *id != GroupId::COORDINATOR && map.shard(*id).is_some());
    let is_wanted = |(start, shard): &(Position, &Shard)| {
        !here.contains(&shard.group) && !splits::comes_by_split(node, map, &here, *start, shard.parent)
    };
    let wanted = map.shards_of(me).filter(is_wanted).map(|(_, shard)| shard.group);
    // The members of a new half may count on one that was replaced before it had the split. It may begin
    // empty: a majority has had the half since it was initialized, and this member has acknowledged nothing
    // of it, as it has no floor.
    let is_counted_on = |(_, shard): &(Position, &Shard)| {
        shard.initialized
            && shard.parent.is_some()
            && shard.outgoing.contains(&me)
            && node.host.is_missed(shard.group)
            && node.host.store().floor(shard.group.0).is_none()
    };
    let counted_on = map.shards.iter().map(|(start, shard)| (*start, shard)).filter(is_counted_on);
    let counted_on = counted_on.filter(is_wanted).map(|(_, shard)| shard.group);
    // Groups with a state first: whether the others are started depends on them.
    for id in kept.chain(wanted).chain(counted_on) {
        if node.host.get(id).is_some() || node.is_stopping() || node.is_fenced() {
            continue;
        }
        if node.epoch() != map.epoch {
            return false;
        }
        if node.host.store().needs_snapshot(id.0) {
            failed = true;
            continue;
        }
        let shard = shard::AnyShard::new(id, map.partitioner());
        match ShardReplica::open(&node.host, shard, me).await {
            Ok(group) => campaign(node, map, group),
            Err(error) => {
                (failed, must_pause) = (true, true);
                node.log_error(&format!("start shard {id}"), &error);
            }
        }
    }
    if !failed {
        worker.starting.store(false, Ordering::Relaxed);
    }
    for (_, shard) in map.shards_of(me).filter(|(_, shard)| !shard.initialized && shard.parent.is_none()) {
        if shard.replicas.first() == Some(&me)
            && let Err(error) = initialize(node, map, shard).await
        {
            tracing::warn!(group = %shard.group, %error, "initialize shard");
        }
    }
    // Loading the state of a shard that was split signals a fork, even if the start then fails. The caller
    // would take that for news, and try again at once, for ever.
    if must_pause {
        sleep(RECONCILE_INTERVAL).await;
    }
    !failed && map.shards_of(me).all(|(_, shard)| shard.initialized && node.host.get(shard.group).is_some())
}

/// Campaigns at once in a shard that was split off one that this node leads.
fn campaign(node: &Node, map: &ClusterMap, group: ShardReplica) {
    let Some((_, shard)) = map.shard(group.id()) else { return };
    let parent = shard.parent.filter(|_| !shard.initialized).and_then(|parent| node.host.get(parent));
    if parent.is_some_and(|parent| parent.is_leader()) {
        node.host.campaign(group.group().clone());
    }
}

/// Gives a new shard its first members. Only the shard's primary does this, and only while the map says that
/// the shard is not initialized. The primary's log shows whether it already did so before a restart.
async fn initialize(node: &Node, map: &ClusterMap, shard: &Shard) -> Result<(), Error> {
    let Some(group) = node.host.get(shard.group) else { return Ok(()) };
    if group.is_initialized().await? {
        return Ok(());
    }
    group.initialize(members(map, &shard.replicas)).await
}

/// When this worker last tried to transfer the leadership of each group that it is to leave.
#[derive(Default)]
struct TransferCooldowns(Mutex<BTreeMap<GroupId, Instant>>);

impl TransferCooldowns {
    /// Returns whether an attempt is due, and records it if so.
    fn is_due(&self, group: GroupId) -> bool {
        let mut tried = self.0.lock();
        tried.retain(|_, at| at.elapsed() < LEAVE_TRANSFER_COOLDOWN);
        !tried.contains_key(&group) && tried.insert(group, Instant::now()).is_none()
    }
}

/// For each group led here, the term in which the coordinators have confirmed this node's map.
///
/// An earlier leader may have changed the members by a newer map than this node has. To follow the older map
/// would bring back a worker that was removed. Once an entry of this node's term is committed, no earlier
/// leader commits anything. A map that is confirmed after that is therefore as new as every map that has
/// changed the members, and this node's map never goes back.
#[derive(Default)]
struct ConfirmedTerms(Mutex<BTreeMap<GroupId, u64>>);

impl ConfirmedTerms {
    /// Returns whether this leader may change the members by its map.
    async fn confirm(&self, node: &Node, group: &ShardReplica) -> bool {
        let Some((term, _)) = group.term_and_membership() else { return false };
        if self.0.lock().get(&group.id()) != Some(&term) {
            if node.confirm_map(Instant::now() + CONFIRM_MAP_TIMEOUT).await.is_err() {
                return false;
            }
            self.0.lock().insert(group.id(), term);
        }
        group.leader_term() == Some(term)
    }
}

/// Takes the next steps towards the map's members in a group that this node leads.
async fn reconcile_members(
    node: &Node,
    group: ShardReplica,
    me: NodeId,
    cooldowns: &TransferCooldowns,
    confirmed: &ConfirmedTerms,
) {
    // The map may have changed while other groups took their steps.
    let wanted = || {
        let map = node.router.map().filter(|_| group.is_leader())?;
        let (_, shard) = map.shard(group.id()).filter(|(_, shard)| shard.initialized)?;
        Some(members(&map, &shard.replicas))
    };
    let differs = |wanted: BTreeMap<NodeId, Member>| {
        let status = group.status();
        !status.voters.iter().eq(wanted.keys()) || !status.learners.is_empty() || status.joint
    };
    if !wanted().is_some_and(differs) || !confirmed.confirm(node, &group).await {
        return;
    }
    let Some(wanted) = wanted() else { return };
    let deadline = Instant::now() + MEMBERSHIP_STEP_TIMEOUT;
    // Another member must lead the change that removes this one (`Group::change_members`).
    let may_lead = |id: NodeId| wanted.contains_key(&id) && !node.links.is_down(id);
    if !wanted.contains_key(&me)
        && group.status().voters.iter().any(|id| may_lead(*id))
        && cooldowns.is_due(group.id())
    {
        group.transfer_leadership(may_lead, Instant::now() + LEAVE_TRANSFER_TIMEOUT).await;
        // If it still leads, that is in a new term, and perhaps after another leader.
        return;
    }
    match tokio::time::timeout_at(deadline, group.change_members(&wanted)).await {
        Ok(Ok(MembershipProgress::Done | MembershipProgress::InProgress)) => {}
        Ok(Err(error)) => tracing::debug!(group = %group.id(), %me, %error, "change members"),
        Err(_) => tracing::debug!(group = %group.id(), %me, "change members: no reply yet"),
    }
}

pub(super) fn members(map: &ClusterMap, replicas: &[NodeId]) -> BTreeMap<NodeId, Member> {
    let member = |id: &NodeId| {
        let worker = map.workers.get(id)?;
        Some((*id, Member { addr: worker.addr.clone(), store: worker.store.0 }))
    };
    replicas.iter().filter_map(member).collect()
}
