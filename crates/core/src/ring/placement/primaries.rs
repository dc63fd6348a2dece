//! Chooses the primary of each shard: the same number of shards for each worker, with as few changes as
//! possible.
//!
//! The primary is one of the shard's replicas, so this is a matching with capacities. A worker with too
//! many shards hands one to another replica of that shard, which may hand on another one, and so on, until
//! a worker has room. This is a shortest augmenting path, found breadth first.

use std::collections::VecDeque;

/// Bounds on the number of shards that a worker is the primary of.
#[derive(Debug, Clone, Copy)]
pub(super) struct Bounds {
    pub(super) lower: usize,
    pub(super) fair: usize,
    pub(super) upper: usize,
}

/// A shard whose primary is to be chosen.
pub(super) struct Choice<'a> {
    /// The replicas, the primary first. Only the first `eligible` ones may become the primary.
    pub(super) replicas: &'a mut Vec<usize>,
    /// See `replicas`.
    pub(super) eligible: usize,
    /// Whether the primary must not change.
    pub(super) fixed: bool,
}

/// Reorders replicas until each of the `leading` workers is within the bounds, or as close as possible.
pub(super) fn balance(shards: &mut [Choice<'_>], workers: usize, leading: &[usize], bounds: Bounds) {
    let mut primaries = Primaries::new(shards, workers);
    let Bounds { lower, fair, upper } = bounds;
    // Moves from workers above the bounds to workers below them come first, as each corrects both.
    primaries.shift(leading, |count| count > upper, |count| count < lower);
    primaries.shift(leading, |count| count > fair, |count| count < lower);
    primaries.shift(leading, |count| count > lower, |count| count < lower);
    primaries.shift(leading, |count| count > upper, |count| count < upper);
}

struct Primaries<'s, 'a> {
    shards: &'s mut [Choice<'a>],
    /// The shards that each worker is the primary of and may hand on.
    led: Vec<Vec<usize>>,
    /// The number of shards that each worker is the primary of.
    count: Vec<usize>,
}

impl<'s, 'a> Primaries<'s, 'a> {
    fn new(shards: &'s mut [Choice<'a>], workers: usize) -> Self {
        let (mut led, mut count) = (vec![Vec::new(); workers], vec![0; workers]);
        for (index, shard) in shards.iter().enumerate() {
            if shard.eligible == 0 {
                continue;
            }
            let Some(primary) = shard.replicas.first() else { continue };
            count[*primary] += 1;
            if !shard.fixed {
                led[*primary].push(index);
            }
        }
        Self { shards, led, count }
    }

    /// Moves primaries from workers that are `over` to workers that are `under`, while there is a path.
    fn shift(&mut self, leading: &[usize], over: impl Fn(usize) -> bool, under: impl Fn(usize) -> bool) {
        for &worker in leading {
            while over(self.count[worker]) && leading.iter().any(|other| under(self.count[*other])) {
                let Some(path) = self.path(worker, &under) else { break };
                for (shard, to) in path {
                    self.reassign(shard, to);
                }
            }
        }
    }

    /// Returns the shortest path from `source` to a worker that is `under`: shards, each with its new
    /// primary.
    fn path(&self, source: usize, under: &impl Fn(usize) -> bool) -> Option<Vec<(usize, usize)>> {
        // The shard and the worker through which each worker was reached.
        let mut reached: Vec<Option<(usize, usize)>> = vec![None; self.count.len()];
        let mut queue = VecDeque::from([source]);
        while let Some(from) = queue.pop_front() {
            for index in &self.led[from] {
                let shard = &self.shards[*index];
                for to in &shard.replicas[1..shard.eligible] {
                    if *to == source || reached[*to].is_some() {
                        continue;
                    }
                    reached[*to] = Some((*index, from));
                    if under(self.count[*to]) {
                        return Some(trace(&reached, source, *to));
                    }
                    queue.push_back(*to);
                }
            }
        }
        None
    }

    fn reassign(&mut self, index: usize, to: usize) {
        let shard = &mut self.shards[index];
        let Some(place) = shard.replicas.iter().position(|replica| *replica == to) else { return };
        let from = shard.replicas[0];
        shard.replicas.swap(0, place);
        self.led[from].retain(|led| *led != index);
        self.led[to].push(index);
        self.count[from] -= 1;
        self.count[to] += 1;
    }
}

fn trace(reached: &[Option<(usize, usize)>], source: usize, end: usize) -> Vec<(usize, usize)> {
    let mut path = Vec::new();
    let mut to = end;
    while to != source {
        let Some((shard, from)) = reached[to] else { break };
        path.push((shard, to));
        to = from;
    }
    path
}
