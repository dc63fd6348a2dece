//! Verdicts, the schedule, and their bytes.

use quoring_api::{
    command::Timestamp,
    ids::{NodeId, Position},
};

use super::runs::{
    Event, Evidence,
    Outcome::{Conflict, Consistent, Damaged, Incomplete},
    Verdict, Verification,
};
use crate::{
    config::Settings,
    coordinator::{
        command::{Command, Reply, SettingsChange},
        state::{Record, State},
    },
    fixed_bytes::check_variants,
    ring::map::sample,
    shard::digest::Digest,
};

/// Judges voters 0, 1, …: a letter is a digest, `!` a corrupt store, and `-` silence.
fn judge(run: u64, voters: &str) -> Verdict {
    let evidence = voters.bytes().map(|voter| match voter {
        b'!' => Evidence::Corrupt,
        b'-' => Evidence::Missing,
        letter => Evidence::Digest(Digest { sum: letter.into(), bytes: 5 }),
    });
    Verdict::of(run, 9, &(0..).map(NodeId).zip(evidence).collect())
}

#[test]
fn only_a_majority_of_all_voters_condemns_a_digest() {
    for (voters, outcome, damaged) in [
        ("a", Consistent, vec![]),
        ("aaa", Consistent, vec![]),
        ("", Incomplete, vec![]),
        ("aa-", Incomplete, vec![]),
        ("a--", Incomplete, vec![]),
        ("baa", Damaged, vec![0]),
        ("a!-", Damaged, vec![1]),
        ("abaca", Damaged, vec![1, 3]),
        ("ab", Conflict, vec![]),
        ("abc", Conflict, vec![]),
        ("ab!", Conflict, vec![2]),
        ("aabb", Conflict, vec![]),
        ("aab--", Conflict, vec![]),
    ] {
        let (verdict, damaged) = (judge(1, voters), damaged.into_iter().map(NodeId).collect());
        assert_eq!((verdict.outcome, verdict.damaged), (outcome, damaged), "{voters}");
    }
}

#[test]
fn silence_ends_no_alarm_and_a_repair_shows_until_the_next_run() {
    let mut state = Verification::default();
    for (run, voters, expected) in [
        (1, "ab-", (Conflict, 0)),
        (2, "a--", (Conflict, 0)),
        (2, "aba", (Conflict, 0)),
        (2, "aaa", (Consistent, 0)),
        (2, "aba", (Damaged, 1)),
        (2, "a-a", (Damaged, 1)),
        (2, "aaa", (Consistent, 1)),
        (3, "aaa", (Consistent, 0)),
    ] {
        state.apply(&Event::Judge(Position(0), judge(run, voters)), Timestamp(0));
        let verdict = &state.verdicts[&Position(0)];
        assert_eq!((verdict.outcome, verdict.damaged.len()), expected, "{voters}");
    }
}

#[test]
fn runs_follow_the_interval_and_count_only_their_own_verdicts() {
    let (mut state, mut map) = (Verification::default(), sample::map());
    map.settings.verify_interval_ms = 100;
    let judged = |run| Event::Judge(Position(0), judge(run, "aaa"));
    for (event, now, due) in [
        (Event::Schedule, 1_000, None),
        (Event::Schedule, 1_099, None),
        (Event::Schedule, 1_100, Some(Event::Start)),
        (Event::Start, 1_100, None),
        (Event::Start, 9_000, None),
        (judged(1), 9_000, None),
        (Event::Finish(1), 9_000, None),
        (judged(2), 9_000, Some(Event::Finish(2))),
        // The clock was ahead.
        (Event::Finish(2), 1_200, Some(Event::Start)),
    ] {
        state.apply(&event, Timestamp(now));
        assert_eq!(state.due_event(&map, Timestamp(now)), due, "{event:?} at {now}");
    }
    map.settings.verify_interval_ms = 0;
    assert_eq!(state.due_event(&map, Timestamp(u64::MAX)), None);
}

#[test]
fn replication_does_not_decide_between_replicas_that_differ() {
    for (voters, allowed) in [("aa-", 1..=5), ("baa", 3..=5), ("ab-", 3..=3)] {
        for replication in 1..=5 {
            let mut state = State { map: Some(sample::map()), ..State::default() };
            state.verification.apply(&Event::Judge(Position(0), judge(1, voters)), Timestamp(0));
            let settings = Settings { replication, ..sample::settings() };
            let change = SettingsChange { revision: sample::map().settings_revision, settings, auth: None };
            let (reply, _) = state.apply(&Command::ChangeSettings(change.into()), Timestamp(0));
            assert_eq!(matches!(reply, Reply::Done { .. }), allowed.contains(&replication), "{voters}");
        }
    }
}

#[test]
fn both_parts_of_a_split_keep_its_conflict() {
    for (voters, conflicts) in [("aaa", 0), ("ab-", 2)] {
        let (mut map, at) = (sample::map(), Position(8));
        let shard = map.shards.get_mut(&Position(0)).unwrap();
        shard.initialized = true;
        let (group, epoch, mut state) = (shard.group, map.epoch, State::default());
        state.by_group.insert(group, Position(0));
        (state.map, state.next_group) = (Some(map), group.0 + 1);
        state.verification.apply(&Event::Judge(Position(0), judge(1, voters)), Timestamp(0));
        let (reply, changed) = state.apply(&Command::Split { epoch, group, at }, Timestamp(0));
        assert!(matches!(reply, Reply::Split { .. }), "{reply:?}");
        assert_eq!(state.verification.unsettled().count(), conflicts);
        assert_eq!(changed.iter().any(|record| matches!(record, Record::Verdict(_))), conflicts > 0);
    }
}

#[test]
fn events_have_fixed_bytes() {
    check_variants(&[
        (Event::Schedule, "00"),
        (Event::Start, "01"),
        (Event::Judge(Position(7), judge(8, "aaab-")), "02 | 07 | 08 09 02 05 | 01 03 | 01 04"),
        (Event::Finish(8), "03 | 08"),
    ]);
    check_variants(&[(Consistent, "00"), (Incomplete, "01"), (Damaged, "02"), (Conflict, "03")]);
}
