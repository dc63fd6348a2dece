//! Places the warm shards of a cluster under `folders` by their heat. Placement by number goes around them.
//!
//! Leaders are balanced first, and then followers. A step gives one place of a shard to a worker that is then
//! still a tenth below the giver's load. That lowers the sum of the squares of the loads, and no step of a
//! follower changes a leader. With the same heats, the steps therefore end, and noise causes none.

use std::collections::{BTreeMap, BTreeSet};

use quoring_api::ids::{NodeId, Position};

use super::Heats;
use crate::ring::{
    map::{ClusterMap, Shard},
    placement::{Workers, spread::Spread},
    zones::worker_rank,
};

/// After a step, the taker has at most this percentage of the giver's load before it.
const TAKER_PERCENT: u64 = 90;

/// The most steps of each kind in one plan. The next plan goes on.
const MAX_BALANCE_STEPS: usize = 256;

/// What placement demands of a shard's replicas. A step that ignored it would be undone by placement.
pub(in crate::coordinator) struct Rules {
    /// The workers that may keep replicas, sorted.
    eligible: Vec<NodeId>,
    spread: Spread,
    /// The eligible workers in the best zone of `home_zones`, or all of them.
    leading: BTreeSet<NodeId>,
}

impl Rules {
    pub(in crate::coordinator) fn new(map: &ClusterMap, home: &[String], workers: &Workers) -> Self {
        let eligible: Vec<NodeId> = workers.active.union(&workers.silent).copied().collect();
        let rank = |node: &NodeId| worker_rank(map, home, *node);
        let best = eligible.iter().map(rank).min();
        let leading = eligible.iter().copied().filter(|node| Some(rank(node)) == best).collect();
        Self { spread: Spread::new(map, &eligible, home), leading, eligible }
    }

    fn allow(&self, replicas: &[NodeId]) -> bool {
        let workers: Result<Vec<usize>, _> =
            replicas.iter().map(|node| self.eligible.binary_search(node)).collect();
        workers.is_ok_and(|workers| self.spread.is_kept(&workers))
            && replicas.first().is_some_and(|primary| self.leading.contains(primary))
    }
}

/// Returns the warm shards that need no repair: all their replicas may stay, and keep the rules.
pub(in crate::coordinator) fn placed_by_load(
    map: &ClusterMap,
    heats: &Heats,
    rules: &Rules,
) -> BTreeSet<Position> {
    if !map.settings.scales() || !heats.has_warm() {
        return BTreeSet::new();
    }
    let copies = rules.eligible.len().min(map.settings.replication as usize);
    let is_placed = |(_, shard): &(&Position, &Shard)| {
        heats.is_warm(shard) && shard.replicas.len() == copies && rules.allow(&shard.replicas)
    };
    map.shards.iter().filter(is_placed).map(|(start, _)| *start).collect()
}

/// Changes the replicas of the `movable` shards, so that the load is even. Only `takers` get more.
pub(in crate::coordinator) fn balance(
    map: &mut ClusterMap,
    heats: &Heats,
    movable: &BTreeSet<Position>,
    takers: &[NodeId],
    rules: &Rules,
) {
    let Some(levels) = heats.levels(map) else { return };
    let heats: BTreeMap<Position, u64> = map.shards.keys().copied().zip(levels).collect();
    for role in [Role::Leader, Role::Follower] {
        for _ in 0..MAX_BALANCE_STEPS {
            let Some((start, replicas)) = Loads::of(map, &heats, takers, rules).step(role, movable) else {
                break;
            };
            map.shards.entry(start).and_modify(|shard| shard.replicas = replicas);
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Leader,
    Follower,
}

struct Loads<'m> {
    map: &'m ClusterMap,
    heats: &'m BTreeMap<Position, u64>,
    takers: &'m [NodeId],
    rules: &'m Rules,
    /// The heat of the shards that each worker leads, and of all that it holds.
    workers: BTreeMap<NodeId, [u64; 2]>,
}

impl<'m> Loads<'m> {
    fn of(
        map: &'m ClusterMap,
        heats: &'m BTreeMap<Position, u64>,
        takers: &'m [NodeId],
        rules: &'m Rules,
    ) -> Self {
        let mut workers: BTreeMap<NodeId, [u64; 2]> = BTreeMap::new();
        for (shard, heat) in map.shards.values().zip(heats.values()) {
            for (place, node) in shard.replicas.iter().enumerate() {
                let [led, held] = workers.entry(*node).or_default();
                (*led, *held) = (*led + if place == 0 { *heat } else { 0 }, *held + heat);
            }
        }
        Self { map, heats, takers, rules, workers }
    }

    fn load(&self, node: NodeId, role: Role) -> u64 {
        self.workers.get(&node).map_or(0, |loads| loads[role as usize])
    }

    /// Returns a shard and its new replicas. The busiest workers give first, and their hottest shards.
    fn step(&self, role: Role, movable: &BTreeSet<Position>) -> Option<(Position, Vec<NodeId>)> {
        let lightest = self.takers.iter().map(|node| self.load(*node, role)).min()?;
        let mut places = Vec::new();
        for start in movable {
            let (replicas, heat) = (&self.map.shards[start].replicas, self.heats[start]);
            let own = (0..replicas.len()).filter(|place| (*place == 0) == (role == Role::Leader));
            let own = own.map(|place| (self.load(replicas[place], role), heat, *start, place));
            // A shard that is a small part of its giver's load is not worth a move.
            places.extend(own.filter(|(load, ..)| heat * 100 >= *load && has_room(lightest + heat, *load)));
        }
        places.sort_unstable();
        places.into_iter().rev().find_map(|(load, heat, start, place)| {
            let replicas = &self.map.shards[&start].replicas;
            let mut takers: Vec<NodeId> = self
                .takers
                .iter()
                .copied()
                .filter(|node| has_room(self.load(*node, role) + heat, load))
                .collect();
            // Among about equal takers, one that has the shard needs no copy.
            takers.sort_by_key(|node| {
                (
                    self.load(*node, role) / heat.div_ceil(4),
                    !replicas.contains(node),
                    self.load(*node, Role::Follower),
                )
            });
            Some((start, takers.into_iter().find_map(|taker| self.given(replicas, place, taker))?))
        })
    }

    /// Returns the replicas after a worker has taken a place; `None` if it cannot.
    fn given(&self, replicas: &[NodeId], place: usize, taker: NodeId) -> Option<Vec<NodeId>> {
        let leaving = match replicas.iter().position(|node| *node == taker) {
            Some(own) if place == 0 => own..own + 1,
            Some(_) => return None,
            // A new leader takes the copy of any worker, best that of the busiest.
            None if place == 0 => 0..replicas.len(),
            None => place..place + 1,
        };
        let without = |leaving: usize| {
            let mut after = replicas.to_vec();
            after[leaving] = taker;
            after.swap(place, leaving);
            after
        };
        let allowed = leaving.filter(|leaving| self.rules.allow(&without(*leaving)));
        allowed.max_by_key(|leaving| self.load(replicas[*leaving], Role::Follower)).map(without)
    }
}

fn has_room(after_taking: u64, of_giver: u64) -> bool {
    of_giver > 0 && after_taking * 100 <= of_giver * TAKER_PERCENT
}
