//! Decides from the leader's observations whether a worker may leave. The leader checks this before it
//! proposes a [`super::command::Command::Drain`], a `Remove`, or a `Join` that replaces a worker. The machine
//! checks once more, by the map alone.
//!
//! A removed worker stops at once, before its shards have dropped it from their members. The other members
//! must therefore be a majority of all that vote until then, and they must be *known* to be alive. A worker
//! that this leader has never heard from counts as alive when replicas are reassigned, but as dead here, and
//! so does one that only others ping for. A newly elected leader knows nothing yet, and says so.

use quoring_api::ids::{NodeId, WorkerId};

use super::{
    observed::{Observed, ObservedShard},
    plan::is_moving,
};
use crate::{
    quorum::is_majority,
    ring::map::{ClusterMap, Shard},
};

/// The reason why a worker may not leave.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Denial {
    /// Denied in the present state.
    No(String),
    /// Undecided: a worker was not heard from yet, or a change is under way. Ask again.
    NotYet(String),
}

/// Checks that another worker could take over the replicas of this one.
pub fn may_drain(map: &ClusterMap, observed: &Observed, id: &WorkerId) -> Result<(), Denial> {
    let others = map.workers.iter().filter(|(_, worker)| !worker.draining && worker.id != *id);
    let others: Vec<NodeId> = others.map(|(node, _)| *node).collect();
    if others.iter().any(|node| is_alive(observed, *node)) {
        return Ok(());
    }
    if let Some(node) = others.iter().find(|node| is_unknown(observed, **node)) {
        return Err(not_heard_yet(map, *node));
    }
    Err(Denial::No(format!(
        "no other worker is active, so the data of worker {id} has nowhere to go; start another worker first"
    )))
}

/// Checks that every shard keeps a live majority without this worker.
pub fn may_remove(map: &ClusterMap, observed: &Observed, node: NodeId) -> Result<(), Denial> {
    map.shards.values().try_for_each(|shard| keeps_majority(map, observed, shard, node))
}

/// Checks that a worker whose id returned with another directory may be retired: it is silent, and every
/// shard keeps a live majority without it. Shards whose only copy it had are lost with its directory, and do
/// not prevent that.
pub fn may_replace(map: &ClusterMap, observed: &Observed, node: NodeId) -> Result<(), Denial> {
    let worker = map.workers.get(&node);
    if is_alive(observed, node) {
        return Err(Denial::No(format!(
            "a worker with the id {} is already active at {} with another directory; stop that one, or start this \
             one on an empty directory",
            name(map, node),
            worker.map_or("?", |worker| worker.addr.as_str())
        )));
    }
    if is_unknown(observed, node) {
        return Err(not_heard_yet(map, node));
    }
    let voters = |shard: &Shard| observed.shards.get(&shard.group).map(|report| &report.voters[..]);
    let is_alone =
        |shard: &Shard| shard.replicas == [node] && voters(shard).is_none_or(|voters| voters == [node]);
    for shard in map.shards.values().filter(|shard| !is_alone(shard)) {
        keeps_majority(map, observed, shard, node).map_err(|denial| {
            let told =
                |why| format!("the previous directory of worker {} is still needed: {why}", name(map, node));
            match denial {
                Denial::No(why) => Denial::No(told(why)),
                Denial::NotYet(why) => Denial::NotYet(told(why)),
            }
        })?;
    }
    Ok(())
}

fn keeps_majority(map: &ClusterMap, observed: &Observed, shard: &Shard, node: NodeId) -> Result<(), Denial> {
    let group = shard.group;
    if !shard.initialized {
        // The machine lets none of its replicas go. A shard that is split off has the members that its parent
        // has then, and after a move that was taken back these may be outgoing ones.
        return match shard.outgoing.contains(&node) {
            true => Err(Denial::NotYet(format!(
                "shard {group} is still being created, maybe on worker {}; try again when it has a leader",
                name(map, node)
            ))),
            false => Ok(()),
        };
    }
    let report = match observed.shards.get(&group) {
        Some(report) if report.leader.is_some() && !report.voters.is_empty() => report,
        // The voters may differ from the map's replicas, and include this worker.
        last => {
            let voted = last.is_some_and(|report| report.voters.contains(&node));
            let is_outgoing_voter = shard.outgoing.contains(&node) && observed.may_vote(shard, node);
            if !voted && !shard.replicas.contains(&node) && !is_outgoing_voter {
                // A shard that is lost for good must not prevent the removal of every other worker.
                return Ok(());
            }
            let is_possible = |other: &NodeId| {
                *other != node && (is_alive(observed, *other) || is_unknown(observed, *other))
            };
            let told = format!("shard {group} has no leader to report its members");
            return Err(match shard.replicas.iter().chain(&shard.outgoing).any(is_possible) {
                true => Denial::NotYet(format!("{told}; try again in a moment")),
                false => Denial::No(format!("{told}, and none of its workers are active; start them first")),
            });
        }
    };
    // Checks the present voters, and those after the change that is under way.
    for members in [&report.voters, &shard.replicas] {
        if members.contains(&node) {
            majority_without(map, observed, shard, members, node)?;
            whole_without(map, observed, shard, report, members, node)?;
        }
    }
    let is_involved =
        [&shard.replicas, &shard.outgoing, &report.voters].iter().any(|nodes| nodes.contains(&node));
    // The report may be from before the last change: an outgoing worker may vote without being named there.
    let may_differ = is_moving(shard, report) && report.voters.contains(&node)
        || shard.outgoing.iter().any(|outgoing| observed.may_vote(shard, *outgoing));
    if is_involved && may_differ {
        return Err(Denial::NotYet(format!(
            "shard {group} is changing its members, and worker {} is one of them; try again when GET \
             /cluster shows no moves of that shard",
            name(map, node)
        )));
    }
    Ok(())
}

fn majority_without(
    map: &ClusterMap,
    observed: &Observed,
    shard: &Shard,
    members: &[NodeId],
    node: NodeId,
) -> Result<(), Denial> {
    let others = || members.iter().copied().filter(|member| *member != node);
    let alive = others().filter(|member| is_alive(observed, *member)).count();
    if is_majority(alive, members.len()) {
        return Ok(());
    }
    let unknown = || others().filter(|member| is_unknown(observed, *member));
    if let Some(first) = unknown().next()
        && is_majority(alive + unknown().count(), members.len())
    {
        return Err(not_heard_yet(map, first));
    }
    Err(Denial::No(format!(
        "removing worker {} would lose the majority of shard {}: {alive} of {} copies would be alive; drain \
         it first, or bring other workers back",
        name(map, node),
        shard.group,
        members.len()
    )))
}

/// Checks that the others need no data of this worker. A corrupt state is rebuilt from a majority of whole
/// ones. A dead worker only stands in the way of that, as long as the leader has everything.
fn whole_without(
    map: &ClusterMap,
    observed: &Observed,
    shard: &Shard,
    report: &ObservedShard,
    members: &[NodeId],
    node: NodeId,
) -> Result<(), Denial> {
    let is_incomplete =
        |member: &NodeId| observed.workers.get(member).is_some_and(|worker| worker.incomplete);
    let others = || members.iter().copied().filter(|member| *member != node);
    let Some(incomplete) = others().find(is_incomplete) else { return Ok(()) };
    let whole = others().filter(|member| is_alive(observed, *member) && !is_incomplete(member)).count();
    let is_dead = !is_alive(observed, node) && !is_unknown(observed, node);
    let leads_whole = report.leader.is_some_and(|leader| leader != node && !is_incomplete(&leader));
    if is_majority(whole, members.len()) || (is_dead && leads_whole) {
        return Ok(());
    }
    Err(Denial::NotYet(format!(
        "worker {} may not have all data of shard {}, as its state is corrupt or being rebuilt; try again when its \
         /readyz answers 200, or drain worker {} first",
        name(map, incomplete),
        shard.group,
        name(map, node)
    )))
}

/// Returns whether a worker's own process was heard from within `inactive_after`; false if it never was.
fn is_alive(observed: &Observed, node: NodeId) -> bool {
    observed.workers.get(&node).is_some_and(|worker| worker.alive)
}

/// Returns whether the worker may still prove to be alive.
fn is_unknown(observed: &Observed, node: NodeId) -> bool {
    observed.workers.get(&node).is_some_and(|worker| worker.unknown)
}

fn not_heard_yet(map: &ClusterMap, node: NodeId) -> Denial {
    Denial::NotYet(format!(
        "the new leader of the coordinators has not heard from worker {} yet; try again in a moment",
        name(map, node)
    ))
}

fn name(map: &ClusterMap, node: NodeId) -> &str {
    map.workers.get(&node).map_or("?", |worker| worker.id.as_str())
}
