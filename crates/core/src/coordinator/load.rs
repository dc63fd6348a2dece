//! The load and the lag of every shard over the last ten minutes, from counters that the replicas keep.
//!
//! A coordinator reads all counters once in a *round*. It takes differences for each replica by its
//! own clock, and then adds them up. So a late answer, a restart or a new leader causes no spike.
//!
//! Nothing here is replicated or stored. Under `folders`, splits and moves follow it ([`super::scaling`]).

use std::collections::{BTreeMap, VecDeque};

use quoring_api::{
    command::Timestamp,
    ids::{GroupId, NodeId},
};
use serde::{Deserialize, Serialize};

use super::status::Cluster;

/// Interval between rounds, milliseconds.
pub const LOAD_INTERVAL_MS: u64 = 5_000;

/// Maximum number of samples of a shard: ten minutes.
pub const MAX_LOAD_SAMPLES: usize = 120;

/// Maximum number of shards with a history, of 4 KiB each. Cooler ones keep only their newest sample.
const MAX_LOAD_HISTORIES: usize = 4_096;

/// The counters of one replica, since it was started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reading {
    /// Time since then, milliseconds.
    pub age_ms: u64,
    /// Queries that it was asked.
    pub reads: u64,
    /// Commands that it has proposed.
    pub writes: u64,
    /// The size of these commands.
    pub written_bytes: u64,
    /// Committed entries that the slowest voter lacks; `None` unless the replica leads.
    pub lag: Option<u64>,
    /// Bytes so far of the slowest snapshot that it is sending.
    pub sent_bytes: Option<u64>,
}

/// The load of a shard in one round. Rates are per second.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Sample {
    /// The rate of [`Reading::reads`].
    pub reads: f32,
    /// The rate of [`Reading::writes`].
    pub writes: f32,
    /// The rate of [`Reading::written_bytes`].
    pub written_bytes: f32,
    /// The leader's [`Reading::lag`].
    pub lag: u64,
}

/// The history of one shard.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ShardLoad {
    /// The shard.
    pub id: GroupId,
    /// One for each round, oldest first; `None` if the load of its leader is unknown.
    pub samples: VecDeque<Option<Sample>>,
    /// The newest [`Reading::sent_bytes`].
    pub sent_bytes: Option<u64>,
}

/// The histories of shards.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Load {
    /// The time of the round that all histories end with; `None` before the first.
    pub at: Option<Timestamp>,
    /// The hottest first.
    pub shards: Vec<ShardLoad>,
}

/// The readings of one round.
pub type Readings = BTreeMap<(GroupId, NodeId), Reading>;

/// Turns rounds of readings into a [`Load`].
#[derive(Debug, Default)]
pub struct LoadHistory {
    load: Load,
    round: u64,
    previous: Readings,
}

impl LoadHistory {
    /// Adds a round for the shards that exist, and forgets the others. Rounds that were left out become gaps.
    pub fn record(&mut self, round: u64, at: Timestamp, shards: &[GroupId], readings: Readings) {
        let missed = round.saturating_sub(self.round + 1).min(MAX_LOAD_SAMPLES as u64);
        let mut known: BTreeMap<_, _> =
            self.load.shards.drain(..).map(|shard| (shard.id, shard.samples)).collect();
        for &id in shards {
            let replicas = readings.range((id, NodeId(0))..=(id, NodeId(u64::MAX)));
            let mut samples = known.remove(&id).unwrap_or_default();
            if !samples.is_empty() {
                samples.extend((0..missed).map(|_| None));
            }
            samples.push_back(sample(replicas.clone().map(|(key, now)| (self.previous.get(key), now))));
            let sent_bytes = replicas.filter_map(|(_, now)| now.sent_bytes).min();
            self.load.shards.push(ShardLoad { id, samples, sent_bytes });
        }
        self.load.shards.sort_by(|a, b| b.heat().total_cmp(&a.heat()));
        for (rank, ShardLoad { samples, .. }) in self.load.shards.iter_mut().enumerate() {
            let most = if rank < MAX_LOAD_HISTORIES { MAX_LOAD_SAMPLES } else { 1 };
            samples.drain(..samples.len().saturating_sub(most));
            samples.shrink_to(most + 1);
        }
        (self.round, self.load.at, self.previous) = (round, Some(at), readings);
    }

    /// Returns at most the newest `samples` of the hottest `shards`.
    pub fn load(&self, shards: usize, samples: usize) -> Load {
        let newest = |shard: &ShardLoad| ShardLoad {
            samples: shard.samples.range(shard.samples.len().saturating_sub(samples)..).copied().collect(),
            ..*shard
        };
        Load { at: self.load.at, shards: self.load.shards.iter().take(shards).map(newest).collect() }
    }
}

/// Adds up the rates of a shard's replicas, from the previous and the present reading of each.
fn sample<'r>(replicas: impl Iterator<Item = (Option<&'r Reading>, &'r Reading)>) -> Option<Sample> {
    let (mut sum, mut lag) = (Sample::default(), None);
    for (before, now) in replicas {
        let (before, ms) = match before {
            Some(before) if now.continues(before) => (*before, now.age_ms - before.age_ms),
            // It was started about a round ago, at zero.
            _ if now.age_ms < 2 * LOAD_INTERVAL_MS => (Reading::default(), now.age_ms.max(LOAD_INTERVAL_MS)),
            _ => continue,
        };
        let rate = |count: u64| count as f32 * 1000.0 / ms as f32;
        sum.reads += rate(now.reads - before.reads);
        sum.writes += rate(now.writes - before.writes);
        sum.written_bytes += rate(now.written_bytes - before.written_bytes);
        lag = lag.max(now.lag);
    }
    Some(Sample { lag: lag?, ..sum })
}

impl Reading {
    fn continues(&self, before: &Self) -> bool {
        self.age_ms > before.age_ms
            && self.reads >= before.reads
            && self.writes >= before.writes
            && self.written_bytes >= before.written_bytes
    }
}

impl ShardLoad {
    /// Returns the last known load: a hot shard keeps its rank during an election.
    fn heat(&self) -> f32 {
        self.samples.iter().flatten().next_back().map_or(0.0, Sample::heat)
    }
}

impl Sample {
    /// Returns the requests per second. A written KiB counts as a request, as one command may be a large
    /// batch.
    pub(super) fn heat(&self) -> f32 {
        self.reads + self.writes + self.written_bytes / 1024.0
    }
}

impl Load {
    /// Returns the heat of each shard that has a sample of the newest round.
    pub fn newest_heats(&self) -> BTreeMap<GroupId, u64> {
        let newest = |shard: &ShardLoad| Some((shard.id, (*shard.samples.back()?)?.heat() as u64));
        self.shards.iter().filter_map(newest).collect()
    }

    /// Writes the newest samples into the status of the cluster.
    pub fn add_to(&self, cluster: &mut Cluster) {
        let loads: BTreeMap<_, _> = self.shards.iter().map(|shard| (shard.id, shard)).collect();
        for shard in &mut cluster.shards {
            let Some(Some(sample)) = loads.get(&shard.id).and_then(|load| load.samples.back()) else {
                continue;
            };
            shard.reads_per_second = Some(rounded(sample.reads));
            shard.writes_per_second = Some(rounded(sample.writes));
            shard.written_bytes_per_second = Some(rounded(sample.written_bytes));
            shard.lag = Some(sample.lag);
        }
        for moving in cluster.moves.iter_mut().filter(|moving| !moving.adding.is_empty()) {
            moving.sent_bytes = loads.get(&moving.shard).and_then(|load| load.sent_bytes);
        }
    }
}

/// Rounds a rate to tenths, which still show a single request in a round.
pub fn rounded(rate: f32) -> f64 {
    (f64::from(rate) * 10.0).round() / 10.0
}

#[cfg(test)]
mod tests {
    //! Rates across failures, and the bounds of the history.

    use super::*;

    #[test]
    fn failures_leave_gaps_and_no_spikes() {
        let leader = |seconds: u64, reads| Reading {
            age_ms: seconds * 1000,
            reads,
            lag: Some(0),
            ..Reading::default()
        };
        let follower = |seconds, reads| Reading { lag: None, ..leader(seconds, reads) };
        let rounds: [(u64, &[Reading]); 6] = [
            // Old counters say nothing about the present.
            (7, &[follower(100, 0), leader(100, 9_000)]),
            // The leader answers a second late.
            (8, &[follower(105, 5), leader(106, 9_060)]),
            // It is dead.
            (9, &[follower(110, 10)]),
            // It is back, as a follower.
            (10, &[leader(115, 60), follower(4, 10)]),
            // It has restarted between two rounds.
            (11, &[leader(120, 110), follower(1, 15)]),
            // The coordinator was paused.
            (14, &[leader(135, 320)]),
        ];
        let mut history = LoadHistory::default();
        for (round, readings) in rounds {
            let readings = (1..).zip(readings).map(|(node, reading)| ((GroupId(1), NodeId(node)), *reading));
            history.record(round, Timestamp(round), &[GroupId(1)], readings.collect());
        }
        let reads = |samples| -> Vec<_> {
            history.load(1, samples).shards[0]
                .samples
                .iter()
                .map(|sample| Some(sample.as_ref()?.reads))
                .collect()
        };
        assert_eq!(reads(100), [None, Some(11.0), None, Some(12.0), Some(13.0), None, None, Some(14.0)]);
        assert_eq!(reads(1), [Some(14.0)]);
    }

    #[test]
    fn only_the_hottest_shards_keep_ten_minutes() {
        let shards: Vec<_> = (0..=MAX_LOAD_HISTORIES as u64).map(GroupId).collect();
        let mut history = LoadHistory::default();
        for round in [1, 2, 1_000] {
            let idle = Reading { age_ms: round * LOAD_INTERVAL_MS, lag: Some(0), ..Reading::default() };
            let readings =
                shards.iter().map(|id| ((*id, NodeId(1)), Reading { writes: id.0 * round, ..idle }));
            history.record(round, Timestamp(round), &shards, readings.collect());
        }
        let load = history.load(usize::MAX, usize::MAX);
        let coolest = load.shards.iter().rev().take(2).map(|shard| (shard.id.0, shard.samples.len()));
        assert_eq!(coolest.collect::<Vec<_>>(), [(0, 1), (1, MAX_LOAD_SAMPLES)]);

        history.record(1_001, Timestamp(0), &shards[1..3], Readings::new());
        let left: Vec<_> = history.load(9, 1).shards.iter().map(|shard| shard.id.0).collect();
        assert_eq!(left, [2, 1], "a gap changes no rank");
    }
}
