//! Which jumps of a shard's time hold back the removal of expired cells.

use std::collections::BTreeMap;

use quoring_api::{
    command::{Action, Command, Condition, MergeStep, Proposal, RowOp, Value, Write},
    ids::{GroupId, KeyRange, Position},
};

use super::*;
use crate::{
    config::Partitioner,
    shard::{machine, merge, view::Overlay},
};

const SHARD: Shard = Shard { group: GroupId(1), partitioner: Partitioner::Xxh3 };
const DAY_MS: u64 = 24 * 3_600_000;

/// Applies an entry that resumes the shard, and puts a row.
fn put(state: &mut impl State, at: u64, row: &str, ttl_ms: Option<u64>) {
    let value = Value { bytes: "x".into(), content_type: None, ttl_ms };
    let op = RowOp {
        table: "t".into(),
        action: Action::Put { column: "c".into(), value },
        condition: Condition::Always,
    };
    let command: Command =
        Command { writes: vec![Write { row: row.into(), ops: vec![op] }], idempotency_key: None };
    resume(state, SHARD, Timestamp(at).into()).unwrap();
    let mut run = machine::CommandRun::new(SHARD);
    run.apply(state, &command, Timestamp(at).into()).unwrap();
    run.finish(state);
}

#[test]
fn a_jump_holds_back_only_a_shard_that_has_a_ttl() {
    for (ttl_ms, expiring_cells_left) in [(None, 0), (Some(DAY_MS / 2), 2)] {
        let empty = BTreeMap::new();
        let mut state = Overlay::new(&empty);
        put(&mut state, 1, "before", ttl_ms);
        put(&mut state, DAY_MS, "after", Some(1_000));
        put(&mut state, DAY_MS + 5_000, "later", None);
        assert_eq!(Meta::read(&state, SHARD).unwrap().expiry_entries, expiring_cells_left);
    }
}

#[test]
fn a_shard_that_was_never_written_resumes_too() {
    let empty = BTreeMap::new();
    let mut state = Overlay::new(&empty);
    merge::apply(
        &mut state,
        SHARD,
        MergeStep::Inherit { time_ms: 1, reclaim_held_ms: 0 },
        Timestamp(1).into(),
    )
    .unwrap();
    put(&mut state, DAY_MS, "first", Some(1_000));
    assert!(!Meta::read(&state, SHARD).unwrap().is_reclaim_held());
}

#[test]
fn a_merge_of_shards_whose_times_are_far_apart_is_a_jump() {
    let contents = |time_ms| merge::Contents { time_ms, ..merge::Contents::default() };
    let all = KeyRange { start: Position(0), end: Position(0) };
    for (apart_ms, held_ms) in [(JUMP_MS, 15_000), (DAY_MS, GRACE_MS)] {
        let inherit = MergeStep::Inherit { time_ms: 1 + apart_ms, reclaim_held_ms: held_ms };
        assert_eq!(merge::proposals([contents(1), contents(1 + apart_ms)], all)[0], Proposal::Merge(inherit));
    }
}

#[test]
fn a_jump_between_the_freeze_and_the_copy_holds_the_cells_of_a_merge() {
    let empty = BTreeMap::new();
    let mut state = Overlay::new(&empty);
    let contents = || merge::Contents { time_ms: 2, ..merge::Contents::default() };
    let inherit = merge::proposals([contents(), contents()], KeyRange::FULL).remove(0);
    for (proposal, at) in [(merge::first_proposal(), 1), (inherit, DAY_MS)] {
        let Proposal::Merge(step) = proposal else { panic!("{proposal:?}") };
        resume(&mut state, SHARD, Timestamp(at).into()).unwrap();
        merge::apply(&mut state, SHARD, step, Timestamp(at).into()).unwrap();
    }
    let meta = Meta::read(&state, SHARD).unwrap();
    assert_eq!(meta.reclaim_held_until_ms - meta.elapsed_ms, GRACE_MS);
}
