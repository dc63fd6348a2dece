//! A version for each position on the ring: what a session has seen, or how far a watcher has read.
//!
//! At any position, versions only rise: a split's child inherits the counter, and a merge takes the higher
//! one. A frontier therefore names no shard, and holds across all their changes.

use std::{cmp::Reverse, collections::BTreeMap, ops::Bound};

use quoring_api::{
    command::Version,
    ids::{KeyRange, Position},
};
use serde::{Deserialize, Serialize};

/// A version for each position. Each entry holds from its position up to the next entry, and differs from
/// the one before it. Before the first entry the version is 0.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Frontier(BTreeMap<Position, Version>);

impl Frontier {
    /// Returns the frontier of some [`Frontier::arcs`]; `None` if no frontier has just these.
    pub fn from_arcs(arcs: &[(Position, Version)]) -> Option<Self> {
        let is_step = |pair: &[(Position, Version)]| pair[0].0 < pair[1].0 && pair[0].1 != pair[1].1;
        let is_valid = arcs.first().is_none_or(|(_, version)| *version > 0) && arcs.windows(2).all(is_step);
        is_valid.then(|| Self(arcs.iter().copied().collect()))
    }

    /// Returns the start and the version of each arc, in ring order. If there are more than `most`, which is
    /// at least 1, the neighbors that differ least are joined under the higher version. That only sends more
    /// reads to leaders.
    pub fn arcs(&self, most: usize) -> Vec<(Position, Version)> {
        let all: Vec<_> = self.0.iter().map(|(start, version)| (*start, *version)).collect();
        if all.len() <= most {
            return all;
        }
        let mut borders: Vec<usize> = (1..all.len()).collect();
        borders.sort_by_key(|at| Reverse(all[*at].1.abs_diff(all[*at - 1].1)));
        borders.truncate(most.saturating_sub(1));
        borders.extend([0, all.len()]);
        borders.sort_unstable();
        let join = |run: &[(Position, Version)]| (run[0].0, run.iter().fold(0, |max, arc| arc.1.max(max)));
        let mut joined: Vec<_> = borders.windows(2).map(|pair| join(&all[pair[0]..pair[1]])).collect();
        joined.dedup_by_key(|(_, version)| *version);
        joined
    }

    /// Returns the version of a position.
    pub fn at(&self, position: Position) -> Version {
        self.0.range(..=position).next_back().map_or(0, |(_, version)| *version)
    }

    /// Returns the highest version in an arc.
    pub fn within(&self, key_range: KeyRange) -> Version {
        let inside = self.0.range(key_range.start..).take_while(|(at, _)| key_range.is_before_end(**at));
        inside.fold(self.at(key_range.start), |max, (_, version)| max.max(*version))
    }

    /// Returns the lowest version in an arc.
    pub fn lowest(&self, key_range: KeyRange) -> Version {
        self.steps(key_range).map(|(_, version)| version).min().unwrap_or(0)
    }

    /// Divides an arc into the parts that have one version each, in ring order.
    pub fn steps(&self, key_range: KeyRange) -> impl Iterator<Item = (KeyRange, Version)> {
        let inside = self.0.range((Bound::Excluded(key_range.start), Bound::Unbounded));
        let mut inside = inside.take_while(move |(at, _)| key_range.is_before_end(**at));
        let mut step = Some((key_range.start, self.at(key_range.start)));
        std::iter::from_fn(move || {
            let (start, version) = step?;
            step = inside.next().map(|(at, version)| (*at, *version));
            Some((KeyRange { start, end: step.map_or(key_range.end, |(at, _)| at) }, version))
        })
    }

    /// Returns whether no position in an arc has a lower version than in `other`.
    pub fn covers(&self, other: &Self, key_range: KeyRange) -> bool {
        other.steps(key_range).all(|(part, version)| self.lowest(part) >= version)
    }

    /// Raises an arc to at least the versions of `other`.
    pub fn join(&mut self, other: &Self, key_range: KeyRange) {
        other.steps(key_range).for_each(|(part, version)| self.raise(part, version));
    }

    /// Returns the frontier that has these versions in an arc, and 0 elsewhere.
    pub fn clipped(&self, key_range: KeyRange) -> Self {
        let mut clipped = Self::default();
        clipped.join(self, key_range);
        clipped
    }

    /// Raises all of an arc to at least `version`.
    pub fn raise(&mut self, key_range: KeyRange, version: Version) {
        let KeyRange { start, end } = key_range;
        let ends_ring = end == Position(0);
        let mut before = start.0.checked_sub(1).map_or(0, |last| self.at(Position(last)));
        if !ends_ring {
            self.0.insert(end, self.at(end));
        }
        self.0.insert(start, self.at(start));
        let mut repeated = Vec::new();
        for (at, own) in self.0.range_mut(start..).take_while(|(at, _)| ends_ring || **at <= end) {
            if key_range.is_before_end(*at) {
                *own = version.max(*own);
            }
            if *own == before {
                repeated.push(*at);
            }
            before = *own;
        }
        for at in repeated {
            self.0.remove(&at);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The ring has this many places at which an arc may begin.
    const PLACES: usize = 16;

    fn position(place: usize) -> Position {
        Position(((place % PLACES) as u64) << 60)
    }

    proptest! {
        #[test]
        fn a_frontier_equals_a_table_and_joining_lowers_nothing(
            raises in prop::collection::vec((0..PLACES, 0..PLACES, 0..6_u64), 0..24),
            most in 1..PLACES,
        ) {
            let (mut frontier, mut table) = (Frontier::default(), [0; PLACES]);
            for (one, other, version) in raises {
                let (first, last) = (one.min(other), one.max(other));
                let key_range = KeyRange { start: position(first), end: position(last + 1) };
                prop_assert_eq!(Some(&frontier.within(key_range)), table[first..=last].iter().max());
                frontier.raise(key_range, version);
                table[first..=last].iter_mut().for_each(|own| *own = version.max(*own));
            }
            prop_assert_eq!(Frontier::from_arcs(&frontier.arcs(PLACES)), Some(frontier.clone()));
            let arcs = frontier.arcs(most);
            prop_assert!(arcs.len() <= most);
            let joined = Frontier::from_arcs(&arcs).unwrap();
            for (place, version) in table.into_iter().enumerate() {
                prop_assert_eq!(frontier.at(position(place)), version);
                prop_assert_eq!(frontier.at(Position(position(place + 1).0.wrapping_sub(1))), version);
                prop_assert!(joined.at(position(place)) >= version);
            }
        }
    }

    #[test]
    fn a_frontier_has_one_list_of_arcs() {
        for arcs in [&[(1, 0)][..], &[(1, 5), (2, 5)], &[(2, 5), (1, 6)], &[(1, 5), (1, 6)]] {
            let arcs: Vec<_> = arcs.iter().map(|(start, version)| (Position(*start), *version)).collect();
            assert_eq!(Frontier::from_arcs(&arcs), None, "{arcs:?}");
        }
    }
}
