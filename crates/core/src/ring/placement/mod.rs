//! Placement: map + workers → next map. Consistent hashing with bounded loads (Karger et al. 1997;
//! Mirrokni, Thorup, Zadimoghaddam 2016, arXiv:1608.01350): a clockwise walk from a shard's start over the
//! workers' tokens selects its replicas, on distinct workers, in distinct zones first, skipping workers
//! that have their share.
//!
//! Goals, in this order:
//! 1. every shard has min(replication, eligible workers) replicas on eligible workers;
//! 2. its replicas are spread over the zones, and over those of `home_zones` first (`spread.rs`);
//! 3. no worker holds more than ceil((1 + slack) · share) replicas, or fewer than
//!    floor((1 − slack) · share); a share is the average, as far as unequal zones allow it (`shares.rs`);
//! 4. no worker is the primary of more than ceil((1 + slack) · average) shards, or of fewer than
//!    floor((1 − slack) · average). As far as the replicas allow it, these bounds are rounded the other
//!    way: with one shard per worker, each worker leads one. With `home_zones`, only the workers of the first
//!    listed zone that has any are primaries.
//!
//! A replica moves only if one of these goals requires it. The lower bounds give a new worker its part:
//! about K/N of the data, and not more. [`next`] applied to its own result changes nothing.
//!
//! Not here: whether a change is safe now and how many may happen at once (`coordinator::plan`).

mod assignment;
mod primaries;
mod shares;
pub(crate) mod spread;
mod tokens;

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use quoring_api::ids::{NodeId, Position};

pub use self::assignment::Policy;
use self::{
    assignment::{Assignment, Slot},
    primaries::{Bounds, Choice},
    shares::Share,
};
use crate::ring::{
    map::{ClusterMap, Shard, equal_ranges},
    zones::worker_rank,
};

/// The workers that are eligible to hold replicas. All others lose theirs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Workers {
    /// Workers that keep their replicas and may receive more.
    pub active: BTreeSet<NodeId>,
    /// Workers that keep their replicas and receive none: silent ones that may soon be back.
    pub silent: BTreeSet<NodeId>,
    /// Workers whose copies are the first to go when a shard has too many: they may be dead, or corrupt.
    pub doubtful: BTreeSet<NodeId>,
}

impl Workers {
    /// Returns a set in which all workers are active.
    pub fn active(active: BTreeSet<NodeId>) -> Self {
        Self { active, ..Self::default() }
    }
}

/// Returns the map that the cluster should move to, with the same epoch. Replicas on ineligible workers
/// move to eligible ones. If there is no eligible worker left, a worker that is merely gone keeps its
/// place, since it may come back; a draining one loses it if min(replication, eligible workers) copies
/// remain.
///
/// A shard that is not initialized is left alone. If there are no shards yet, `settings.shards` equal arcs
/// are created, each [`Shard::UNASSIGNED`]. Without active workers, only surplus replicas go.
pub fn next(map: &ClusterMap, workers: &Workers, policy: &Policy) -> ClusterMap {
    next_with_pinned(map, workers, &BTreeSet::new(), policy)
}

/// Like [`next`], but leaves the shards that begin at `pinned` alone, as it does those that are not
/// initialized. Their replicas still count towards the load, so the other shards even it out, and a caller
/// that applies only the changes it can make now reaches a stable map.
pub fn next_with_pinned(
    map: &ClusterMap,
    workers: &Workers,
    pinned: &BTreeSet<Position>,
    policy: &Policy,
) -> ClusterMap {
    next_at_home(map, &[], workers, pinned, policy)
}

/// Like [`next_with_pinned`], for a cluster with the setting `home_zones`.
#[doc(hidden)]
pub fn next_at_home(
    map: &ClusterMap,
    home: &[String],
    workers: &Workers,
    pinned: &BTreeSet<Position>,
    policy: &Policy,
) -> ClusterMap {
    let mut next = map.clone();
    let is_known = |node: &NodeId| map.workers.contains_key(node);
    let full = map.settings.replication as usize;
    let has_surplus = map.shards.values().any(|shard| shard.replicas.len() > full);
    let can_trim = has_surplus && workers.silent.iter().any(is_known);
    if !can_trim && !workers.active.iter().any(is_known) {
        return next;
    }
    if next.shards.is_empty() {
        let empty = Shard::unassigned(Vec::new());
        next.shards = equal_ranges(map.settings.shards).map(|start| (start, empty.clone())).collect();
    }
    let eligible: Vec<NodeId> = workers.active.union(&workers.silent).copied().filter(is_known).collect();
    let mut assignment = Assignment::new(&next, &eligible, &workers.active, pinned, policy, home);
    if has_surplus {
        assignment.trim(&workers.doubtful);
    }
    assignment.fill();
    assignment.spread();
    assignment.even_out();
    let ranks: Vec<usize> = eligible.iter().map(|node| worker_rank(map, home, *node)).collect();
    choose_primaries(&mut assignment, &ranks, policy);
    for (shard, slot) in next.shards.values_mut().zip(&assignment.slots).filter(|(_, slot)| !slot.fixed) {
        let mut replicas: Vec<NodeId> =
            slot.replicas.iter().map(|worker| assignment.nodes[*worker]).collect();
        let draining = assignment.copies.saturating_sub(replicas.len());
        replicas.extend(slot.draining.iter().take(draining));
        let gone = full.saturating_sub(replicas.len());
        replicas.extend(slot.gone.iter().take(gone));
        shard.replicas = replicas;
    }
    next
}

/// Makes a replica of the best rank the primary of each shard. `ranks` has the rank of each worker.
fn choose_primaries(assignment: &mut Assignment, ranks: &[usize], policy: &Policy) {
    let workers = ranks.len();
    let best = ranks.iter().min();
    let leading: Vec<usize> = (0..workers).filter(|worker| Some(&ranks[*worker]) == best).collect();
    let share = Share { replicas: assignment.slots.len() as u64, divisor: leading.len() as u64 };
    let whole = |value: u64| usize::try_from(value).unwrap_or(usize::MAX);
    let bounds =
        |(lower, upper)| Bounds { lower: whole(lower), fair: whole(share.fair()), upper: whole(upper) };
    let slack = policy.slack_percent;
    let mut choices: Vec<Choice<'_>> = assignment
        .slots
        .iter_mut()
        .map(|Slot { replicas, fixed, .. }| {
            if !*fixed {
                replicas.sort_by_key(|worker| ranks[*worker]);
            }
            let eligible = replicas.iter().take_while(|worker| ranks[**worker] == ranks[replicas[0]]).count();
            Choice { fixed: *fixed, eligible, replicas }
        })
        .collect();
    primaries::balance(&mut choices, workers, &leading, bounds((share.lower(slack), share.upper(slack))));
    primaries::balance(&mut choices, workers, &leading, bounds(share.inner(slack)));
}
