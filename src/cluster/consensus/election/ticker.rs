//! The task that checks all groups of a node at each tick: it sends the heartbeats, pauses the members on
//! full disks, and campaigns where the failure detector decides so.
//!
//! While no election is due, a tick touches plain memory only, and a heartbeat without claims is a few bytes
//! for any number of groups.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use openraft::ServerState;
use quoring_api::ids::{GroupId, NodeId};
use tokio::time::{MissedTickBehavior, interval};

use super::{
    TICK_INTERVAL,
    campaign::campaign,
    detector::{Heartbeat, NO_TERM, ReplicaState},
    heartbeat::{Heartbeats, voted_for},
};
use crate::{
    cluster::{
        consensus::group::{Group, Groups, Liveness as _},
        peer::Links,
    },
    runtime::tasks::spawn,
};

/// Interval between the Raft heartbeats that a leader sends to its followers. These deliver whatever was lost
/// without either side noticing, such as a commit notice that found a full queue.
const RAFT_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(60);

/// Returns the state of a group's replica for the failure detector, and counts changes of its leader.
fn replica_state(group: &Group) -> ReplicaState {
    let appended = group.follower.has_appended();
    let (voted_for, leads) = group.metrics(|metrics| {
        group.counters.observe_vote(&metrics.vote);
        let is_leader = metrics.state == ServerState::Leader;
        (voted_for(&metrics.vote), is_leader && metrics.running_state.is_ok())
    });
    ReplicaState {
        group: group.id,
        voted_for,
        leads: leads && group.transfer_term() != Some(voted_for.term),
        append_term: group.follower.append_term(),
        appended,
    }
}

/// Runs the task until the groups are dropped.
pub(crate) async fn run(groups: Weak<Groups>, links: Arc<Links>, heartbeats: Arc<Heartbeats>) {
    let mut ticker = interval(TICK_INTERVAL);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut led = Vec::new();
    let ticks_per_raft_heartbeat = (RAFT_HEARTBEAT_INTERVAL.as_millis() / TICK_INTERVAL.as_millis()) as u64;
    let mut ticks = 0u64;
    loop {
        ticker.tick().await;
        let Some(running) = groups.upgrade() else { return };
        let all: Vec<Arc<Group>> = running.read().values().cloned().collect();
        let Some(is_corrupted) = all.first().map(|group| group.store.is_corrupted()) else { continue };
        heartbeats.set_distance(all[0].clock.distance());
        let get = |id: &GroupId| running.read().get(id).cloned();
        let replicas: Vec<ReplicaState> = all.iter().map(|group| replica_state(group)).collect();
        let changed_claims = claims(&all, &replicas, &heartbeats, &mut led);
        let voters = |id| get(&id).map(|group| group.voters()).unwrap_or_default();
        let (campaigns, outgoing) = heartbeats.tick(is_corrupted, &replicas, changed_claims, voters);
        for heartbeat in outgoing {
            spawn(send(groups.clone(), links.clone(), heartbeats.clone(), heartbeat));
        }
        ticks += 1;
        let due = |group: &Group, replica: &ReplicaState| {
            // A member whose pause ends may lack only the commit index, which no append would bring.
            let has_resumed = group.update_pauses();
            replica.leads
                && (has_resumed || (replica.group.0 + ticks).is_multiple_of(ticks_per_raft_heartbeat))
        };
        for (group, replica) in all.iter().zip(&replicas) {
            if !due(group, replica) {
                continue;
            }
            // In its own task: a stalled group must not delay the heartbeats. Fails only if the group has
            // stopped.
            let raft = group.raft.clone();
            spawn(async move { raft.trigger().heartbeat().await });
        }
        for group in campaigns.iter().filter_map(get) {
            spawn(campaign(group));
        }
    }
}

/// Returns the claims for each other node, if any have changed since the last call. A leader that has lost
/// its majority claims [`NO_TERM`]: the members that still hear it may be needed to elect another one.
fn claims(
    groups: &[Arc<Group>],
    replicas: &[ReplicaState],
    heartbeats: &Heartbeats,
    last: &mut Vec<(GroupId, u64, Option<u64>)>,
) -> Option<BTreeMap<NodeId, Vec<(GroupId, u64)>>> {
    let term = |group: &Group, replica: &ReplicaState| match heartbeats.lost_quorum(group) {
        true => NO_TERM,
        false => replica.voted_for.term,
    };
    let led: Vec<(&Arc<Group>, u64)> = groups
        .iter()
        .zip(replicas)
        .filter(|(_, replica)| replica.leads)
        .map(|(group, replica)| (group, term(group, replica)))
        .collect();
    let membership = |group: &Group| {
        group.metrics(|metrics| metrics.membership_config.log_id().as_ref().map(|id| id.index))
    };
    let mut now: Vec<_> = led.iter().map(|(group, term)| (group.id, *term, membership(group))).collect();
    now.sort_unstable();
    if now == *last {
        return None;
    }
    *last = now;
    let mut claims: BTreeMap<NodeId, Vec<(GroupId, u64)>> = BTreeMap::new();
    for (group, term) in led {
        for member in group.members().into_keys().filter(|id| *id != group.me) {
            claims.entry(member).or_default().push((group.id, term));
        }
    }
    claims.values_mut().for_each(|claims| claims.sort_unstable());
    Some(claims)
}

async fn send(groups: Weak<Groups>, links: Arc<Links>, heartbeats: Arc<Heartbeats>, heartbeat: Heartbeat) {
    for id in heartbeats.send(&links, heartbeat).await {
        let group = groups.upgrade().and_then(|groups| groups.read().get(&id).cloned());
        if let Some(group) = group.filter(|group| group.is_leader()) {
            // Fails only if the group has stopped.
            let _ = group.raft.trigger().heartbeat().await;
        }
    }
}
