//! Chooses the next split or merge. The *goal* is one shard for each worker, and at least `shards`.
//!
//! - Hashed rows are spread evenly, so their shards are cut by arcs. With fewer shards than workers, the
//!   longest arcs are cut into equal pieces. If that leaves the ring uneven, and all shards are small, the
//!   ring is cut at the goal's grid instead, and merges then remove the other cuts.
//! - Ordered rows, and the rows of folders, may all be in one arc. Their largest shard is halved by its data,
//!   until each worker can lead a shard that is not small.
//! - Under `folders`, a shard with far more than a worker's share of the load is cut into about such shares.
//! - A cluster that has begun with one shard keeps it while every worker has a copy, and its leader is not
//!   saturated. Further shards would only divide the batches, and cause two-phase commits. The goal stays the
//!   same, so no cluster merges back to one shard.
//! - Small neighbors are merged while there are more shards than the goal, unless one of them is warm.
//!
//! With the same workers, data and load, the steps end, and no merge is undone:
//! - A cut into pieces needs fewer shards than workers, and a merge leaves at least as many.
//! - A cut at the grid adds one of its points, and no merge removes one.
//! - A merged shard has at most a quarter of any size at which a shard splits.
//! - Each piece of a cut for load has at least a third of a worker's share, so a load has room for only three
//!   pieces for each worker. One hot row gives no cut. A load that wanders meets
//!   [`MAX_SMALL_SHARDS_PER_WORKER`].
//! - Shards are merged only after ten minutes in which they were far too cool for a cut.
//!
//! A worker that is silent, failed or draining still belongs to the map, and stops all merges. Only a join or
//! a removal therefore changes the goal, and a restart triggers nothing.

use quoring_api::ids::{GroupId, KeyRange, Position};

use super::{
    arcs::{self, RING},
    heat::MIN_HOT,
    rest::Rest,
};
use crate::{
    coordinator::{
        observed::Observed,
        operations::rules::may_split,
        plan,
        split_size::{self, MAX_AUTO_MERGE_BYTES},
        state::{MAX_SHARDS, State},
    },
    ring::map::{ClusterMap, Shard},
};

/// The least size at which a shard of ordered rows is split for a worker, bytes.
const MIN_ORDERED_SPLIT_BYTES: u64 = 64 << 20;

const _: () = assert!(4 * MAX_AUTO_MERGE_BYTES <= MIN_ORDERED_SPLIT_BYTES);

/// The largest goal for which the ring is cut anew, since that takes a merge for nearly every shard.
const MAX_GRID_SHARDS: usize = 32;

/// A shard is cut for load from this percentage of a worker's share on.
const HOT_PERCENT: u64 = 150;

/// The small shards for each worker, beyond `shards`, from which on no shard is cut for load.
const MAX_SMALL_SHARDS_PER_WORKER: usize = 8;

/// An automatic change of the shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Split a shard at a position, or else in the middle of its data.
    Split { group: GroupId, at: Option<Position> },
    /// Merge a shard with the next one.
    Merge { group: GroupId },
}

/// Returns the next step, if one is due. `rest` must have observed this state.
pub fn next(state: &State, observed: &Observed, rest: &Rest) -> Option<Step> {
    let scaler = Scaler::new(state, observed, rest)?;
    scaler.split().or_else(|| scaler.merge())
}

/// Returns the shards that are to be cut for their load, each with its number of pieces. `rest` must have
/// observed this state and the heats.
pub fn hot_shards(state: &State, observed: &Observed, rest: &Rest) -> Vec<(GroupId, usize)> {
    Scaler::new(state, observed, rest).and_then(|scaler| scaler.hot_shards()).unwrap_or_default()
}

/// A shard, with its size if that is known.
struct Part<'s> {
    arc: KeyRange,
    shard: &'s Shard,
    bytes: Option<u64>,
}

struct Scaler<'s> {
    state: &'s State,
    map: &'s ClusterMap,
    observed: &'s Observed,
    rest: &'s Rest,
    /// The workers that are alive and not draining.
    workers: usize,
    /// The shards, in ring order.
    parts: Vec<Part<'s>>,
}

impl<'s> Scaler<'s> {
    /// Returns `None` if no step may be taken now.
    fn new(state: &'s State, observed: &'s Observed, rest: &'s Rest) -> Option<Self> {
        let map = state.map().filter(|map| map.settings.scales() && !map.is_restoring())?;
        // Any change of the map would abort a merge.
        if state.merge().is_some() {
            return None;
        }
        let workers = rest.settled_workers(map, observed)?;
        let parents = split_size::parents(map);
        let sized = map.arcs().map(|(arc, shard)| {
            let report = observed.shards.get(&shard.group);
            Part {
                arc,
                shard,
                bytes: report.and_then(|report| split_size::of_arc(arc, shard, report, &parents)),
            }
        });
        Some(Self { state, map, observed, rest, workers, parts: sized.collect() })
    }

    fn goal(&self) -> usize {
        self.workers.max(self.map.settings.shards as usize)
    }

    /// Returns whether the length of an arc says nothing about its data.
    fn is_uneven(&self) -> bool {
        !self.map.partitioner().spreads_evenly()
    }

    /// Returns the size up to which a shard is small.
    fn small_bytes(&self) -> u64 {
        split_size::small_bytes(self.map)
    }

    fn manual_splits(&self) -> usize {
        self.state.manual.splits.iter().filter(|at| self.map.shards.contains_key(*at)).count()
    }

    /// Returns whether a manual backup is running. A merge voids the cut of one that is beginning. Scheduled
    /// backups may run without a break, so they take another cut instead.
    fn runs_backup(&self) -> bool {
        self.state.backups().running().any(|job| !job.is_scheduled())
    }

    fn may_split_any(&self) -> bool {
        let splitting = self.parts.iter().filter(|part| !part.shard.initialized).count();
        splitting < plan::Policy::default().splits_max
            && self.parts.len() < MAX_SHARDS
            && !self.keeps_one_shard()
    }

    fn keeps_one_shard(&self) -> bool {
        let has_spare_workers =
            self.rest.steady_workers(self.map, self.observed) > self.map.settings.replication as usize;
        split_size::has_one_shard(self.map) && !has_spare_workers && !self.rest.saturation.is_reached()
    }

    fn hot_shards(&self) -> Option<Vec<(GroupId, usize)>> {
        let small = self.parts.iter().filter(|part| part.bytes < Some(MIN_ORDERED_SPLIT_BYTES)).count();
        let most_small = self.map.settings.shards as usize + MAX_SMALL_SHARDS_PER_WORKER * self.workers;
        let heats =
            self.rest.heats.sustained(self.map).filter(|_| self.may_split_any() && small < most_small)?;
        let share = heats.iter().sum::<u64>().div_ceil(self.workers as u64);
        let hot = self.parts.iter().zip(heats).filter(|(part, heat)| {
            *heat >= MIN_HOT && heat * 100 >= share * HOT_PERCENT && self.can_split(part)
        });
        Some(
            hot.map(|(part, heat)| (part.shard.group, ((heat + share / 2) / share).max(2) as usize))
                .collect(),
        )
    }

    fn split(&self) -> Option<Step> {
        // An operator who has merged shards does not want more of them for these workers. That says nothing
        // about a later load.
        let is_overruled =
            self.state.manual.merged_at_workers.is_some_and(|then| self.workers as u64 <= then);
        if is_overruled || !self.may_split_any() {
            return None;
        }
        if self.is_uneven() { self.split_by_data() } else { self.split_by_arcs() }
    }

    fn split_by_arcs(&self) -> Option<Step> {
        let arcs: Vec<KeyRange> = self.parts.iter().map(|part| part.arc).collect();
        let (pieces, goal) = (arcs::pieces(&arcs, self.workers), self.goal());
        let by_grid = self.may_cut_anew() && !arcs::are_even(&arcs, &pieces, goal) && self.is_small_ring()?;
        self.parts.iter().zip(pieces).find_map(|(part, pieces)| {
            let at = if by_grid {
                arcs::grid_cut(part.arc, goal)
            } else {
                arcs::piece_cut(part.arc, pieces, goal)
            };
            (at.is_some() && self.can_split(part)).then_some(Step::Split { group: part.shard.group, at })
        })
    }

    /// Returns whether merges could follow cuts at the grid, and no operator has chosen other arcs.
    fn may_cut_anew(&self) -> bool {
        self.goal() <= MAX_GRID_SHARDS
            && self.workers == self.map.workers.len()
            && self.parts.len().max(self.workers) >= self.goal()
            && self.manual_splits() == 0
            && !self.runs_backup()
            && !self.rest.has_heavy_shards()
    }

    /// Returns whether the goal's arcs would be small, even with twice their data; `None` until the sizes of
    /// half of the ring are known.
    fn is_small_ring(&self) -> Option<bool> {
        let known = || self.parts.iter().filter_map(|part| Some((arcs::length(part.arc), part.bytes?)));
        let length: u128 = known().map(|(length, _)| length).sum();
        let bytes = known().map(|(_, bytes)| bytes).fold(0, u64::saturating_add);
        let in_all = || u128::from(bytes) * RING / length;
        (length >= RING / 2).then(|| 2 * in_all() <= u128::from(self.small_bytes()) * self.goal() as u128)
    }

    fn split_by_data(&self) -> Option<Step> {
        // The halves of a recent split have no sizes yet.
        let is_filled = |part: &&Part<'_>| part.bytes.is_none_or(|bytes| bytes > MAX_AUTO_MERGE_BYTES);
        if self.parts.iter().filter(is_filled).count() >= self.workers {
            return None;
        }
        let large = self.parts.iter().filter(|part| part.bytes >= Some(MIN_ORDERED_SPLIT_BYTES));
        let splittable = large.filter(|part| part.arc.start != part.arc.last() && self.can_split(part));
        let largest = splittable.max_by_key(|part| part.bytes)?;
        Some(Step::Split { group: largest.shard.group, at: None })
    }

    fn can_split(&self, Part { arc, shard, .. }: &Part<'_>) -> bool {
        self.rest.is_in_place(shard, self.observed)
            && !self.rest.is_postponed(shard.group)
            && self.map.pending_split(arc.start).is_none()
            && may_split(self.map, self.observed, shard.group).is_ok()
    }

    fn merge(&self) -> Option<Step> {
        // An operator's split adds to the goal, or another merge would take its effect away.
        if self.parts.len() <= self.goal() + self.manual_splits()
            || self.runs_backup()
            || !self.rest.allows_merge(self.map, self.observed)
        {
            return None;
        }
        let candidate = |(lower, upper): (&Part<'_>, &Part<'_>)| {
            let (bytes, cut) = (lower.bytes?.saturating_add(upper.bytes?), upper.arc.start);
            // The halves of an operator's split keep their arcs.
            let stays =
                [lower.arc.start, cut, upper.arc.end].iter().any(|at| self.state.manual.splits.contains(at))
                    || [lower, upper].iter().any(|part| self.rest.heats.is_warm(part.shard))
                    || (!self.is_uneven() && arcs::is_on_grid(cut, self.goal()));
            let weight = if self.is_uneven() {
                bytes.into()
            } else {
                arcs::length(lower.arc) + arcs::length(upper.arc)
            };
            (bytes <= self.small_bytes() && !stays && !self.rest.is_postponed(lower.shard.group))
                .then_some((weight, lower.shard.group))
        };
        let mut pairs: Vec<(u128, GroupId)> =
            self.parts.iter().zip(self.parts.iter().skip(1)).filter_map(candidate).collect();
        pairs.sort_unstable();
        let mut groups = pairs.into_iter().map(|(_, group)| group);
        groups
            .find(|group| self.state.mergeable(*group, self.observed).is_ok())
            .map(|group| Step::Merge { group })
    }
}
