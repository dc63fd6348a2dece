//! The two checks of a rolling restart: whether this node may stop, and whether it has caught up since its
//! start. Anybody may ask for them, so an answer takes no call to another node.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use quoring_api::ids::{GroupId, NodeId};
use quoring_core::{
    coordinator::status::single_points::{self, Voters, Warning},
    quorum::has_quorum,
    ring::map::Shard,
};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::{not_ready::NotReady, state::Node};

/// Interval between attempts to prove that the replicas have caught up.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(250);

/// A replica has caught up if it applies its leader's commit index within this time.
const MAX_CAUGHT_UP_LAG: Duration = Duration::from_secs(2);

/// A voter counts as away after this silence, milliseconds: three exchanges of clocks.
pub(super) const VOTER_AWAY_AFTER_MS: u64 = 3_000;

/// Returns why the node has not caught up, as that changes. Once it has, the value stays `Ok`: a later loss
/// of one shard's majority must not take every node out of a load balancer.
pub(super) fn monitor_catch_up(node: Arc<Node>) -> watch::Receiver<Result<(), NotReady>> {
    let (state, receiver) = watch::channel(Err(NotReady::CatchingUp));
    let tasks = node.tasks.clone();
    tasks.spawn("check the catch-up", async move {
        let mut proven = BTreeSet::new();
        while !node.is_stopping() && state.borrow().is_err() {
            sleep(CATCH_UP_INTERVAL).await;
            drop(state.send_replace(catch_up(&node, &mut proven).await));
        }
    });
    receiver
}

/// Checks every replica that the map wants on this node, except those that are `proven` already.
async fn catch_up(node: &Node, proven: &mut BTreeSet<GroupId>) -> Result<(), NotReady> {
    let (me, map) = node.id().zip(node.router.map()).ok_or(NotReady::CatchingUp)?;
    let coordinates = map.coordinators.contains_key(&me);
    if !coordinates && map.coordinators.values().any(|member| member.addr == node.advertise.as_str()) {
        return Err(NotReady::LostCoordinator(node.advertise.clone()));
    }
    // A worker on an empty directory has no replicas until the coordinators have placed them.
    let has_vacancy = |shard: &Shard| {
        shard.replicas.len() < map.settings.replication as usize && !shard.replicas.contains(&me)
    };
    if map.workers.get(&me).is_some_and(|worker| !worker.draining)
        && (map.shards.is_empty() || map.shards.values().any(has_vacancy))
    {
        return Err(NotReady::CatchingUp);
    }
    let mut groups: BTreeSet<_> = map.shards_of(me).map(|(_, shard)| shard.group).collect();
    groups.extend(coordinates.then_some(GroupId::COORDINATOR));
    for id in &groups - proven {
        let group = node.host.get(id).ok_or(NotReady::CatchingUp)?;
        if !group.catches_up(Instant::now() + MAX_CAUGHT_UP_LAG).await {
            return Err(NotReady::CatchingUp);
        }
        proven.insert(id);
    }
    // A newer map may want more.
    if node.epoch() == map.epoch { Ok(()) } else { Err(NotReady::CatchingUp) }
}

/// Checks that no group would lose its majority with this node.
pub(super) fn safe_to_stop(node: &Node) -> Result<(), NotReady> {
    let Some(me) = node.id() else { return Ok(()) };
    let answers = answering(node);
    let is_needed = node.host.all().iter().any(|group| is_needed(me, &group.voter_sets(), &answers));
    if is_needed { Err(NotReady::NeededForMajority) } else { Ok(()) }
}

/// Returns the groups that would stop with this node although it is [`safe_to_stop`]: those of one
/// or two voters. A restart of their nodes cannot wait for a better moment, so the check passes, and warns.
pub(super) fn stop_warnings(node: &Node) -> Vec<Warning> {
    let Some((me, map)) = node.id().zip(node.router.map()) else { return Vec::new() };
    let answers = answering(node);
    let mut groups = Vec::new();
    for group in node.host.all() {
        let voters: BTreeSet<NodeId> = group.voter_sets().iter().flatten().copied().collect();
        if voters.contains(&me) {
            groups.push(Voters::new(group.id(), voters, |voter| *voter == me || answers(voter)));
        }
    }
    single_points::warnings(&map, &groups)
}

/// Returns the test of whether another voter answers this node.
fn answering(node: &Node) -> impl Fn(&NodeId) -> bool {
    let silent_ms = node.contacts.lock().silent_ms();
    move |voter| {
        // A voter on a full disk takes no entries, so it cannot stand in for this one.
        !node.host.is_disk_full(*voter)
            && !node.links.is_down(*voter)
            && silent_ms.get(voter).is_some_and(|ms| *ms < VOTER_AWAY_AFTER_MS)
    }
}

/// Returns whether waiting helps: the group has a majority only with this voter, and would have one without
/// it if the others were back.
fn is_needed(me: NodeId, voters: &[BTreeSet<NodeId>], answers: impl Fn(&NodeId) -> bool) -> bool {
    has_quorum(voters, |voter| *voter == me || answers(voter))
        && !has_quorum(voters, |voter| *voter != me && answers(voter))
        && has_quorum(voters, |voter| *voter != me)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_voter_is_needed_only_while_waiting_helps() {
        for (size, up, needed) in [
            (3, 3, false),
            (3, 2, true),
            (3, 1, false),
            (5, 4, false),
            (5, 3, true),
            (2, 2, false),
            (1, 1, false),
        ] {
            let voters = [(1..=size).map(NodeId).collect()];
            assert_eq!(is_needed(NodeId(1), &voters, |voter| voter.0 <= up), needed, "{up} of {size}");
        }
    }
}
