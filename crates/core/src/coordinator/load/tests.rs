//! Rates across failures, and the bounds of the history.

use super::*;

#[test]
fn failures_leave_gaps_and_no_spikes() {
    let leader =
        |seconds: u64, reads| Reading { age_ms: seconds * 1000, reads, lag: Some(0), ..Reading::default() };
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
        history.load(1, samples).shards[0].samples.iter().map(|sample| Some(sample.as_ref()?.reads)).collect()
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
        let readings = shards.iter().map(|id| ((*id, NodeId(1)), Reading { writes: id.0 * round, ..idle }));
        history.record(round, Timestamp(round), &shards, readings.collect());
    }
    let load = history.load(usize::MAX, usize::MAX);
    let coolest = load.shards.iter().rev().take(2).map(|shard| (shard.id.0, shard.samples.len()));
    assert_eq!(coolest.collect::<Vec<_>>(), [(0, 1), (1, MAX_LOAD_SAMPLES)]);

    history.record(1_001, Timestamp(0), &shards[1..3], Readings::new());
    let left: Vec<_> = history.load(9, 1).shards.iter().map(|shard| shard.id.0).collect();
    assert_eq!(left, [2, 1], "a gap changes no rank");
}
