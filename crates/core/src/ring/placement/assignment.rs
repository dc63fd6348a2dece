//! The assignment of replicas while placement computes the next map: it fills shards up, spreads them over
//! zones and evens out the load. Workers and shards are indices here.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap},
};

use quoring_api::ids::{NodeId, Position};

use super::{
    shares::{self, Share},
    spread::{Need, Spread},
    tokens::{Open, Tokens},
};
use crate::ring::map::ClusterMap;

/// How evenly placement spreads the load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    /// Allowed deviation of a worker's load from its share, in percent. A lower value is more even and
    /// moves more.
    pub slack_percent: u32,
    /// Number of tokens of each worker on the ring.
    pub tokens: u32,
}

impl Default for Policy {
    /// At 64 tokens, the arcs of workers differ by about 1/√64 before the bounds even them out.
    fn default() -> Self {
        Self { slack_percent: 10, tokens: 64 }
    }
}

/// A shard and its replicas.
pub(super) struct Slot {
    start: Position,
    /// The eligible workers that hold it, the primary first.
    pub(super) replicas: Vec<usize>,
    /// Workers that hold it and are not eligible because they are draining.
    pub(super) draining: Vec<NodeId>,
    /// Workers that hold it and are not eligible because they are gone.
    pub(super) gone: Vec<NodeId>,
    /// Whether its replicas must not change.
    pub(super) fixed: bool,
}

/// All shards, and the load of the eligible workers.
pub(super) struct Assignment {
    pub(super) slots: Vec<Slot>,
    pub(super) nodes: Vec<NodeId>,
    spread: Spread,
    tokens: Tokens,
    /// Whether a worker may receive more replicas.
    accepts: Vec<bool>,
    /// The number of replicas that every shard should have.
    pub(super) copies: usize,
    /// The number of replicas that each worker holds; its bounds follow.
    load: Vec<usize>,
    lower: Vec<usize>,
    fair: Vec<usize>,
    upper: Vec<usize>,
}

impl Assignment {
    pub(super) fn new(
        map: &ClusterMap,
        nodes: &[NodeId],
        active: &BTreeSet<NodeId>,
        pinned: &BTreeSet<Position>,
        policy: &Policy,
        home: &[String],
    ) -> Self {
        let index: BTreeMap<NodeId, usize> = nodes.iter().enumerate().map(|(i, node)| (*node, i)).collect();
        let spread = Spread::new(map, nodes, home);
        let copies = nodes.len().min(map.settings.replication as usize);
        let mut load = vec![0; nodes.len()];
        let mut slots = Vec::with_capacity(map.shards.len());
        for (start, shard) in &map.shards {
            let replicas: Vec<usize> =
                shard.replicas.iter().filter_map(|node| index.get(node).copied()).collect();
            for worker in &replicas {
                load[*worker] += 1;
            }
            let is_draining = |node: &NodeId| map.workers.get(node).is_some_and(|worker| worker.draining);
            let (draining, gone) = shard
                .replicas
                .iter()
                .filter(|node| !index.contains_key(node))
                .partition(|node| is_draining(node));
            let fixed = pinned.contains(start) || (!shard.initialized && !shard.replicas.is_empty());
            slots.push(Slot { start: *start, replicas, draining, gone, fixed });
        }
        let shares = shares::shares(&spread.zones, slots.len() as u64, copies as u64);
        let bound = |of: &dyn Fn(Share) -> u64| -> Vec<usize> {
            let whole = |zone: &usize| usize::try_from(of(shares[*zone])).unwrap_or(usize::MAX);
            spread.zone_of.iter().map(whole).collect()
        };
        Self {
            lower: bound(&|share| share.lower(policy.slack_percent)),
            fair: bound(&Share::fair),
            upper: bound(&|share| share.upper(policy.slack_percent)),
            tokens: Tokens::new(nodes, policy.tokens.max(1)),
            accepts: nodes.iter().map(|node| active.contains(node)).collect(),
            nodes: nodes.to_vec(),
            slots,
            spread,
            copies,
            load,
        }
    }

    /// Removes the surplus replicas that shards have after `replication` was lowered: first doubtful ones,
    /// then those that their zones can spare, those on full disks, and the most loaded. Among equals, the
    /// primary stays. Doubtful workers receive nothing in return.
    pub(super) fn trim(&mut self, doubtful: &BTreeSet<NodeId>) {
        let Assignment { slots, nodes, load, spread, copies, accepts, .. } = self;
        for (accepts, node) in accepts.iter_mut().zip(&*nodes) {
            *accepts &= !doubtful.contains(node);
        }
        for Slot { replicas, fixed, .. } in slots {
            while replicas.len() > *copies {
                let rank = |place: &usize| {
                    let worker = replicas[*place];
                    // A fixed shard loses its surplus later. No replica should move to make room for that
                    // surplus, so its last replicas do not count, whatever the load is.
                    (!*fixed).then_some((
                        doubtful.contains(&nodes[worker]),
                        *copies > 1 && spread.is_excess(replicas, worker),
                        spread.is_spare(replicas, worker),
                        !accepts[worker],
                        *place > 0,
                        load[worker],
                    ))
                };
                let Some(place) = (0..replicas.len()).max_by_key(rank) else { break };
                load[replicas.remove(place)] -= 1;
            }
        }
    }

    /// Adds the missing replicas of every shard, to workers below their bounds first. The bounds of the zones
    /// take precedence over an even load.
    pub(super) fn fill(&mut self) {
        let Assignment { slots, tokens, load, lower, upper, spread, copies, accepts, .. } = self;
        let mut below = Open::new(tokens, |worker| accepts[worker] && load[worker] < lower[worker]);
        let mut room = Open::new(tokens, |worker| accepts[worker] && load[worker] < upper[worker]);
        let mut all = Open::new(tokens, |worker| accepts[worker]);
        for slot in slots.iter_mut().filter(|slot| !slot.fixed) {
            while slot.replicas.len() < *copies {
                let pick = |need: Need| {
                    let suits = |worker: usize| spread.suits(&slot.replicas, worker, need);
                    below
                        .pick(slot.start, suits)
                        .or_else(|| room.pick(slot.start, suits))
                        .or_else(|| all.pick(slot.start, suits))
                };
                let lacking = spread.lacks(&slot.replicas).then_some(Need::Lacking);
                let Some(worker) = lacking.into_iter().chain([Need::Room, Need::Any]).find_map(pick) else {
                    break;
                };
                slot.replicas.push(worker);
                load[worker] += 1;
                if load[worker] >= lower[worker] {
                    below.close(worker);
                }
                if load[worker] >= upper[worker] {
                    room.close(worker);
                }
            }
        }
    }

    /// Moves replicas to other zones until every zone is within its bounds, or no worker there takes one.
    pub(super) fn spread(&mut self) {
        let is_crowded =
            |index: &usize| !self.slots[*index].fixed && !self.spread.is_kept(&self.slots[*index].replicas);
        let crowded: Vec<usize> = (0..self.slots.len()).filter(is_crowded).collect();
        if crowded.is_empty() {
            return;
        }
        let Assignment { tokens, load, upper, spread, accepts, .. } = &*self;
        let mut room = Open::new(tokens, |worker| accepts[worker] && load[worker] < upper[worker]);
        let mut all = Open::new(tokens, |worker| accepts[worker]);
        let mut moves = Vec::new();
        // The load after the moves so far. A worker that gives up a replica has room again only after all
        // moves.
        let mut load = load.clone();
        for index in crowded {
            let slot = &self.slots[index];
            let mut replicas = slot.replicas.clone();
            while let Some(place) = first_to_leave(&replicas, spread, &load) {
                let lacking = spread.lacks(&replicas).then_some(Need::Lacking);
                let excess = spread.is_excess(&replicas, replicas[place]).then_some(Need::Room);
                let pick = |need: Need| {
                    let suits = |worker: usize| spread.suits(&replicas, worker, need);
                    room.pick(slot.start, suits).or_else(|| all.pick(slot.start, suits))
                };
                let Some(worker) = lacking.into_iter().chain(excess).find_map(pick) else { break };
                load[replicas[place]] -= 1;
                load[worker] += 1;
                if load[worker] >= upper[worker] {
                    room.close(worker);
                }
                moves.push((index, place, worker));
                replicas[place] = worker;
            }
        }
        for (slot, place, worker) in moves {
            self.reassign(slot, place, worker);
        }
    }

    /// Moves replicas until every worker is within its bounds, or as close as zones allow.
    ///
    /// Every move lowers the total excess over and shortfall below the bounds, so this terminates. A move
    /// from a worker above its upper bound to one below its lower bound reduces both, so those come first:
    /// without zones, the number of moves is then minimal.
    pub(super) fn even_out(&mut self) {
        loop {
            let mut moved =
                self.shed_load(|assignment, worker| assignment.load[worker] < assignment.lower[worker]);
            for worker in 0..self.nodes.len() {
                if self.accepts[worker] && self.load[worker] < self.lower[worker] {
                    moved |= self.pull_load(worker, |assignment, donor| {
                        assignment.load[donor] > assignment.fair[donor]
                    });
                    moved |= self.pull_load(worker, |assignment, donor| {
                        assignment.load[donor] > assignment.lower[donor]
                    });
                }
            }
            moved |= self.shed_load(|assignment, worker| assignment.load[worker] < assignment.upper[worker]);
            if !moved {
                return;
            }
        }
    }

    /// Moves replicas from workers above their upper bound to workers that have room. The load of the
    /// latter only grows here.
    fn shed_load(&mut self, has_room: impl Fn(&Self, usize) -> bool) -> bool {
        let above: Vec<bool> = (0..self.nodes.len()).map(|w| self.load[w] > self.upper[w]).collect();
        if !above.contains(&true) {
            return false;
        }
        let tokens = std::mem::replace(&mut self.tokens, Tokens::new(&[], 1));
        let mut takers = Open::new(&tokens, |worker| self.accepts[worker] && has_room(self, worker));
        let mut moved = false;
        for index in 0..self.slots.len() {
            for place in 0..self.slots[index].replicas.len() {
                let slot = &self.slots[index];
                let donor = slot.replicas[place];
                if slot.fixed || !above[donor] || self.load[donor] <= self.upper[donor] {
                    continue;
                }
                let suits = |worker: usize| self.may_replace(index, place, worker);
                let Some(worker) = takers.pick(slot.start, suits) else { continue };
                self.reassign(index, place, worker);
                moved = true;
                if !has_room(self, worker) {
                    takers.close(worker);
                }
            }
        }
        self.tokens = tokens;
        moved
    }

    /// Moves replicas to a worker below its lower bound, from donors that can spare them. Shards that lie
    /// closest before one of the worker's tokens move first.
    fn pull_load(&mut self, taker: usize, spares: impl Fn(&Self, usize) -> bool) -> bool {
        let tokens: Vec<u64> = self.tokens.of(taker).collect();
        let before = |token: u64| self.slots.partition_point(|slot| slot.start.0 <= token);
        // A lane runs backwards from each token to the previous one, as shards beyond that are closer to
        // the previous token. The lane of the first token wraps around the end of the ring.
        let mut lanes = BinaryHeap::new();
        let count = self.slots.len();
        for (index, token) in tokens.iter().enumerate() {
            let end = before(*token);
            let begin = match index.checked_sub(1) {
                Some(previous) => before(tokens[previous]),
                None => 0,
            };
            push_lane(&mut lanes, &self.slots, *token, begin, end);
            if index == 0 {
                let last = tokens.last().copied().unwrap_or_default();
                push_lane(&mut lanes, &self.slots, *token, before(last), count);
            }
        }
        let mut moved = false;
        while let Some(Reverse((_, token, begin, end))) = lanes.pop() {
            if self.load[taker] >= self.lower[taker] {
                break;
            }
            let index = end - 1;
            let slot = &self.slots[index];
            if !slot.fixed {
                let place = (0..slot.replicas.len())
                    .filter(|place| spares(self, slot.replicas[*place]))
                    .filter(|place| self.may_replace(index, *place, taker))
                    .max_by_key(|place| (self.load[slot.replicas[*place]], *place));
                if let Some(place) = place {
                    self.reassign(index, place, taker);
                    moved = true;
                }
            }
            push_lane(&mut lanes, &self.slots, token, begin, end - 1);
        }
        moved
    }

    fn may_replace(&self, slot: usize, place: usize, worker: usize) -> bool {
        let replicas = &self.slots[slot].replicas;
        self.spread.may_replace(replicas, replicas[place], worker)
    }

    fn reassign(&mut self, slot: usize, place: usize, worker: usize) {
        let replica = &mut self.slots[slot].replicas[place];
        self.load[*replica] -= 1;
        self.load[worker] += 1;
        *replica = worker;
    }
}

/// Adds the slots `[begin, end)` before a token, ordered by the distance of the last slot.
fn push_lane(
    lanes: &mut BinaryHeap<Reverse<(u64, u64, usize, usize)>>,
    slots: &[Slot],
    token: u64,
    begin: usize,
    end: usize,
) {
    if begin < end {
        let distance = token.wrapping_sub(slots[end - 1].start.0);
        lanes.push(Reverse((distance, token, begin, end)));
    }
}

/// Returns the place of the replica that its zone can spare best: one above the cap, and then the most
/// loaded. The primary is chosen only if its load is strictly the highest.
fn first_to_leave(replicas: &[usize], spread: &Spread, load: &[usize]) -> Option<usize> {
    let spare = (0..replicas.len()).filter(|place| spread.is_spare(replicas, replicas[*place]));
    spare.max_by_key(|place| (spread.is_excess(replicas, replicas[*place]), load[replicas[*place]], *place))
}
