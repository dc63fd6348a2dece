//! The risks of a change that the cluster would accept.
//!
//! A plan is applied only if the operator has seen each of its sentences. A sentence therefore has no number
//! that changes by itself, such as a size.

use std::{collections::BTreeSet, fmt::Display};

use quoring_api::ids::{KeyRange, NodeId};

use super::model::Model;
use crate::{
    quorum::{
        fitness::{Grade, Lack, Lacks},
        is_majority,
    },
    ring::{
        map::{ClusterMap, Shard},
        zones::zone_of,
    },
};

/// The most shards or workers that a sentence names.
const MAX_NAMED: usize = 8;

/// Returns the risks of going from one state of the cluster to another, the worst first.
pub(super) fn risks(before: &Model, after: &Model, lacks: &Lacks) -> Vec<String> {
    let (old_map, map) = (before.map(), after.map());
    let concerned = concerned(before, after);
    let shards = |test: &dyn Fn(&Shard, &Shard) -> bool| {
        list("shard", concerned.iter().filter(|(old, new)| test(old, new)).map(|(_, new)| new.group))
    };
    let holders: BTreeSet<NodeId> = concerned.iter().flat_map(|(_, new)| &new.replicas).copied().collect();
    let workers = |test: &dyn Fn(NodeId) -> bool| {
        list("worker", map.workers.iter().filter(|(node, _)| test(**node)).map(|(_, worker)| &worker.id))
    };
    let receivers: BTreeSet<NodeId> =
        after.changes.iter().flat_map(|change| &change.added).copied().collect();
    let largest = map.shards.values().filter_map(|shard| after.report(shard.group).bytes).max().unwrap_or(0);
    let is_full = |node| {
        after.observed.workers.get(&node).and_then(|seen| seen.room_bytes).is_some_and(|room| room <= largest)
    };
    let is_cut = |node: &NodeId| before.is_alive(*node) && !map.workers.contains_key(node);
    let replication = old_map.settings.replication as usize;

    let lost = shards(&|_, new| !after.has_majority(&after.report(new.group).voters));
    let voters = |old: &Shard| &before.report(old.group).voters;
    let lack = |old: &Shard, node: NodeId| lacks.of(old.group, node).filter(|_| before.is_alive(node));
    // Finds the shards that have too few fit voters, and a voter with such a reason.
    let stalled = |is_reason: fn(Lack) -> bool| {
        shards(&|old, _| {
            let voters = voters(old);
            let is_fit =
                |node: &&NodeId| lacks.grade(old.group, **node, before.is_alive(**node)) == Grade::Fit;
            // The successor of a dead replica cannot vote before the old majority has admitted it.
            let has_lost_one = voters.iter().chain(&old.outgoing).any(|node| !before.is_alive(*node));
            let fresh = usize::from(has_lost_one && voters.iter().all(|node| before.is_alive(*node)));
            voters.iter().any(|node| lack(old, *node).is_some_and(is_reason))
                && !is_majority(voters.iter().filter(is_fit).count().saturating_sub(fresh), voters.len())
        })
    };
    // The forecast has its own sentences for full disks.
    let unfit = workers(&|node| {
        concerned.iter().any(|(old, new)| {
            lack(old, node).is_some_and(|lack| lack != Lack::Full)
                && voters(old).contains(&node)
                && new.replicas.contains(&node)
        })
    });
    let dead = workers(&|node| holders.contains(&node) && !after.is_alive(node));
    let thinned = shards(&|old, new| new.replicas.len() < old.replicas.len().min(replication));
    let cut = shards(&|old, _| old.replicas.iter().any(is_cut));
    let stuck = workers(&|node| holders.contains(&node) && map.workers[&node].draining);
    // A full worker that gets nothing may be the reason why a drain does not finish.
    let is_needed = |node| receivers.contains(&node) || stuck.is_some() && !map.workers[&node].draining;
    let full = workers(&|node| is_full(node) && is_needed(node));
    let crowded = shards(&|old, new| !map.is_spread(new) && zones(map, new) < zones(old_map, old));
    let exposed = shards(&|old, new| {
        survives_any_zone(old_map, old)
            && !survives_any_zone(map, new)
            && !map.is_spread(new)
            && zones(map, new) >= zones(old_map, old)
    });
    let is_merging = before.state.merge().is_some() && map.epoch != old_map.epoch;
    let all = [
        lost.map(|it| format!("{it} cannot change without a live majority; start the workers that are down")),
        stalled(|lack| lack == Lack::Full).map(|it| {
            format!("{it} would need a full disk for a majority, so the change may stall; free space first")
        }),
        stalled(|lack| lack != Lack::Full).map(|it| {
            format!("{it} would need a replica that lacks its state for a majority, so the change may stall")
        }),
        unfit.map(|it| {
            format!("shards that change rely on {it}, whose replicas cannot all vote and acknowledge")
        }),
        dead.map(|it| format!("shards that change rely on {it}, which cannot be reached")),
        thinned.map(|it| format!("{it} would be left with fewer than {replication} copies")),
        cut.map(|it| format!("{it} would lose a live copy before a new one exists; drain first")),
        full.map(|it| format!("{it} would have no disk room for another shard; add disks or workers")),
        stuck.map(|it| format!("the drain of {it} would not finish, as some replicas cannot move")),
        crowded.map(|it| format!("{it} would be in fewer zones, with several copies in one")),
        exposed.map(|it| format!("{it} would no longer survive the loss of any one zone")),
        coordinators(before, after),
        is_merging.then(|| "the merge that is under way would be called off".to_owned()),
    ];
    all.into_iter().flatten().collect()
}

/// Returns the shards that change, or would have to: each as it was, and as it will be.
fn concerned<'m>(before: &'m Model, after: &'m Model) -> Vec<(&'m Shard, &'m Shard)> {
    let moved: BTreeSet<_> = after.changes.iter().map(|change| change.group).collect();
    let pair = |(arc, new): (KeyRange, &'m Shard)| {
        let (start, old) = before.map().shard_at(arc.start)?;
        let is_concerned = moved.contains(&new.group)
            || before.map().key_range(start) != arc
            || before.map().settings.replication != after.map().settings.replication
            || new.replicas.iter().any(|node| after.map().workers[node].draining);
        is_concerned.then_some((old, new))
    };
    after.map().arcs().filter_map(pair).collect()
}

/// Counts the zones of a shard. A worker without a zone shares none.
fn zones(map: &ClusterMap, shard: &Shard) -> usize {
    let zones = shard.replicas.iter().map(|node| map.workers[node].zone.as_ref().ok_or(node));
    zones.collect::<BTreeSet<_>>().len()
}

/// Returns whether a shard keeps a majority without its largest zone.
fn survives_any_zone(map: &ClusterMap, shard: &Shard) -> bool {
    let zone = |node: &NodeId| zone_of(map, *node).ok_or(*node);
    let outside = |lost: &NodeId| shard.replicas.iter().filter(|node| zone(node) != zone(lost)).count();
    shard.replicas.iter().all(|lost| is_majority(outside(lost), shard.replicas.len()))
}

/// Returns the risk of a changed coordinator group that needs all its live members.
fn coordinators(before: &Model, after: &Model) -> Option<String> {
    let (old, new) = (&before.map().coordinators, &after.map().coordinators);
    let lives = |node: &&NodeId| !old.contains_key(node) || before.observed.membership.alive.contains(node);
    let (alive, count) = (new.keys().filter(lives).count(), new.len());
    (old != new && !is_majority(alive.saturating_sub(1), count)).then(|| {
        format!(
            "with {alive} of {count} coordinators alive, one failure would cost their majority; add another"
        )
    })
}

/// Returns a text such as `shards 1, 2`; `None` without items.
fn list(noun: &str, mut items: impl Iterator<Item = impl Display>) -> Option<String> {
    let named: Vec<_> = items.by_ref().take(MAX_NAMED).map(|item| item.to_string()).collect();
    match (&named[..], items.count()) {
        ([], _) => None,
        ([one], _) => Some(format!("{noun} {one}")),
        (_, 0) => Some(format!("{noun}s {}", named.join(", "))),
        (_, more) => Some(format!("{noun}s {} and {more} more", named.join(", "))),
    }
}
