//! The *heat* of shards: their requests per second, as far as splits and moves by load go by it.

use std::collections::BTreeMap;

use quoring_api::ids::{GroupId, KeyRange};

use crate::ring::map::{ClusterMap, Shard};

/// Below this heat, a shard is not cut, and a cluster is not balanced. Any worker can serve that much.
pub(super) const MIN_HOT: u64 = 100;

/// The heat from which a shard of a cluster under load is *warm*.
const MIN_WARM: u64 = 10;

/// The rounds for which a shard stays warm: ten minutes.
const WARM_ROUNDS: usize = 120;

/// The rounds for which all decisions wait for the heat of a new shard.
const PATIENCE_ROUNDS: u32 = 6;

/// The heat of all shards. A new coordinator begins without any, so it only delays a step.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Heats(BTreeMap<GroupId, Heat>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Heat {
    /// The arc that the samples are of.
    arc: KeyRange,
    /// The rounds since the shard has got that arc.
    rounds: u32,
    /// The last two samples, the newest first.
    last: [Option<u64>; 2],
    /// A moving average, which is kept while the shard has no leader.
    level: Option<u64>,
    /// The rounds until the shard is no longer warm.
    warm_rounds: usize,
}

impl Heats {
    /// Adds a round, with the heat of each shard whose load is known.
    pub fn record(&mut self, map: &ClusterMap, samples: &BTreeMap<GroupId, u64>) {
        let is_loaded = samples.values().sum::<u64>() >= MIN_HOT;
        let next = |(arc, shard): (KeyRange, &Shard)| {
            let sample = samples.get(&shard.group).copied();
            let warm_rounds = match sample {
                Some(MIN_WARM..) if is_loaded => WARM_ROUNDS,
                _ => self.own_or_parents(shard).map_or(0, |heat| heat.warm_rounds.saturating_sub(1)),
            };
            let heat = match self.0.get(&shard.group).filter(|heat| heat.arc == arc) {
                // This round's sample may include rows that have left.
                None => Heat { arc, rounds: 0, last: [None; 2], level: None, warm_rounds },
                Some(before) => {
                    let level = sample.map(|sample| (before.level.unwrap_or(sample) * 3 + sample) / 4);
                    let (rounds, last) = (before.rounds.saturating_add(1), [sample, before.last[0]]);
                    Heat { arc, rounds, last, level: level.or(before.level), warm_rounds }
                }
            };
            (shard.group, heat)
        };
        self.0 = map.arcs().map(next).collect();
    }

    fn own_or_parents(&self, shard: &Shard) -> Option<&Heat> {
        self.0.get(&shard.group).or_else(|| self.0.get(&shard.parent?))
    }

    /// Returns whether a shard has had load lately. The halves of a warm shard begin warm.
    pub(in crate::coordinator) fn is_warm(&self, shard: &Shard) -> bool {
        self.own_or_parents(shard).is_some_and(|heat| heat.warm_rounds > 0)
    }

    /// Returns whether any shard has had load lately.
    pub fn has_warm(&self) -> bool {
        self.0.values().any(|heat| heat.warm_rounds > 0)
    }

    /// Returns the average heat of each shard in ring order; `None` without load, or while some heat is
    /// missing.
    pub(super) fn levels(&self, map: &ClusterMap) -> Option<Vec<u64>> {
        self.of_all(map, |heat| heat.level)
    }

    /// Works as [`Self::levels`], for the heat that each shard has kept up for two rounds.
    pub(super) fn sustained(&self, map: &ClusterMap) -> Option<Vec<u64>> {
        self.of_all(map, |heat| heat.last[0].min(heat.last[1]))
    }

    fn of_all(&self, map: &ClusterMap, measure: fn(&Heat) -> Option<u64>) -> Option<Vec<u64>> {
        let of = |(arc, shard): (KeyRange, &Shard)| {
            let heat = self.0.get(&shard.group).filter(|heat| heat.arc == arc)?;
            measure(heat).or((heat.rounds >= PATIENCE_ROUNDS).then_some(0))
        };
        map.arcs().map(of).collect::<Option<Vec<u64>>>().filter(|all| all.iter().sum::<u64>() >= MIN_HOT)
    }
}
