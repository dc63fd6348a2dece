//! The log has every changed key since each of its marks, and no mark otherwise.

use std::collections::BTreeMap;

use proptest::prelude::*;
use quoring_api::{
    command::{Action, Command, IdempotencyKey, Split, Write},
    ids::Position,
    partitioner::AnyPartitioner,
};

use super::*;
use crate::{
    fixed_bytes::{check, check_variants},
    shard::{
        Effect,
        machine::CommandRun,
        request::Request,
        tests::ring::{Keys, op, put},
        view::Overlay,
    },
};

const SHARD: AnyShard = AnyShard::new(GroupId(1), AnyPartitioner::Xxh3);
const MARKING: Marking = Marking { since: None, epoch: Epoch(5) };

/// Applies one entry, and logs its keys as a replica does.
fn commit(keys: &mut Keys, shard: AnyShard, request: Request, now: u64) {
    let mut run = CommandRun::of(shard);
    let mut state = Overlay::new(&*keys);
    for effect in request.apply(&mut run, &mut state, Timestamp(now).into()).unwrap().1 {
        if let Effect::Fork(fork) = effect {
            fork.write(&mut state, true);
        }
    }
    run.finish(&mut state);
    let mut record = Record::default();
    let writes = state.into_writes().0;
    writes.iter().for_each(|write| record.note(shard.group, &write.0, write.1.is_none()));
    store(keys, writes);
    let mut state = Overlay::new(&*keys);
    record.flush(&mut state, shard.group).unwrap();
    let writes = state.into_writes().0;
    store(keys, writes);
}

fn store(keys: &mut Keys, writes: Vec<(Vec<u8>, Option<Bytes>)>) {
    for write in writes {
        match write.1 {
            Some(value) => keys.insert(write.0, value),
            None => keys.remove(&write.0),
        };
    }
}

fn change(keys: &mut Keys, change: Change) {
    commit(keys, SHARD, Request::ChangedKeys(change), 1);
}

fn write(row: u8, action: Action, key: Option<u128>) -> Request {
    let writes = vec![Write { row: row.to_string(), ops: vec![op("t", action)] }];
    let idempotency_key = key.map(|key| IdempotencyKey { key, fingerprint: 1 });
    Request::Command { command: Command { writes, idempotency_key }, birth: None }
}

fn cuts(keys: &Keys, shard: AnyShard) -> Vec<u64> {
    Summary::read(keys, shard, KeyRange::FULL).unwrap().marks.iter().map(|mark| mark.cut.0).collect()
}

fn listed(keys: &Keys, shard: AnyShard, arc: KeyRange, cut: u64) -> Vec<Bytes> {
    let summary = Summary::read(keys, shard, arc).unwrap();
    let mark = *summary.marks.iter().find(|mark| mark.cut.0 == cut).unwrap();
    let bounds = summary.records_from(shard.group, mark);
    let mut list = Vec::new();
    for record in keys.iter().filter(|pair| bounds.0 < *pair.0 && *pair.0 < bounds.1) {
        read_record(record.1.clone(), shard.group, arc, &mut list).unwrap();
    }
    list
}

fn cells(keys: &Keys) -> BTreeMap<&[u8], &Bytes> {
    keys.iter().filter(|pair| keys::is_cell(pair.0)).map(|pair| (&pair.0[..], pair.1)).collect()
}

proptest! {
    #[test]
    fn the_state_at_a_mark_and_the_listed_keys_give_the_present(steps in prop::collection::vec((0..6_u8, 0..8_u8), 1..60)) {
        let mut keys = Keys::new();
        let mut pinned: BTreeMap<u64, Keys> = BTreeMap::new();
        for (number, step) in (1_u64..).zip(steps) {
            let request = match step.0 {
                0 => write(step.1, put("c", "v", None), None),
                1 => write(step.1, put("c", "w", Some(1_500)), Some(number.into())),
                2 => write(step.1, Action::Delete { column: "c".into() }, None),
                3 => write(step.1, Action::Touch { column: "c".into(), ttl_ms: Some(700) }, None),
                4 => Request::Maintenance,
                _ => {
                    let since = pinned.keys().nth(step.1.into()).copied().map(PinId);
                    Request::ChangedKeys(Change::Mark(PinId(number), Marking { since, ..MARKING }))
                }
            };
            commit(&mut keys, SHARD, request, number * 600);
            pinned.extend((step.0 == 5).then(|| (number, keys.clone())));
        }
        for cut in cuts(&keys, SHARD) {
            let mut rebuilt = pinned[&cut].clone();
            let changes = listed(&keys, SHARD, KeyRange::FULL, cut).into_iter();
            store(&mut rebuilt, changes.map(|key| (key.to_vec(), keys.get(&key[..]).cloned())).collect());
            prop_assert_eq!(cells(&rebuilt), cells(&keys));
        }
    }
}

#[test]
fn each_half_of_a_split_and_the_target_of_their_merge_know_the_keys() {
    let mut keys = Keys::new();
    change(&mut keys, Change::Mark(PinId(1), MARKING));
    (0..20).for_each(|row| {
        commit(&mut keys, SHARD, write(row, put("c", "v", None), (row == 0).then_some(9)), 1)
    });
    let at = KeyRange::FULL.middle();
    let child = AnyShard { group: GroupId(2), ..SHARD };
    commit(&mut keys, SHARD, Request::Split(Split { child: child.group, at, key_range: KeyRange::FULL }), 1);
    change(&mut keys, Change::Mark(PinId(2), MARKING));
    let lower = listed(&keys, SHARD, KeyRange { start: Position(0), end: at }, 1);
    let upper = listed(&keys, child, KeyRange { start: at, end: Position(0) }, 1);
    assert_eq!(lower.len() + upper.len(), 22, "each cell once, and the idempotency record in both");
    assert!(upper.contains(&keys::idempotency_record(child.group, 9).into()));

    let sources = [SHARD, child].map(|shard| Inheritance::read(&keys, shard).unwrap());
    let mut target = Keys::new();
    sources[0].clone().changes(sources[1].clone()).into_iter().for_each(|it| change(&mut target, it));
    assert_eq!(cuts(&target, SHARD), [1]);
    let merged = listed(&target, SHARD, KeyRange::FULL, 1);
    assert!(cells(&keys).keys().all(|key| merged.iter().any(|own| own == key)));
    assert_eq!(sources[0].clone().changes(Inheritance::default()), []);
}

#[test]
fn whatever_the_log_cannot_follow_removes_its_marks_and_then_its_records() {
    let huge = Change::Append(vec![0; MAX_CHANGED_KEYS_BYTES as usize].into());
    let recovery = Request::Recover { version: 1 << 40, key_range: KeyRange::FULL };
    let enders = [huge, Change::End(Epoch(6))].map(Request::ChangedKeys);
    for ender in enders.into_iter().chain([recovery, Request::ResetTime]) {
        let mut keys = Keys::new();
        change(&mut keys, Change::Mark(PinId(1), MARKING));
        for _ in 0..TRIM_MAX_RECORDS + 1 {
            commit(&mut keys, SHARD, write(1, put("c", "v", None), None), 9);
        }
        change(&mut keys, Change::End(MARKING.epoch));
        assert_eq!(cuts(&keys, SHARD), [1], "a map from before the schedule ends nothing");
        commit(&mut keys, SHARD, ender, 2);
        assert!(cuts(&keys, SHARD).is_empty() && !is_on(&keys, SHARD).unwrap());
        assert!(has_needless_records(&keys, SHARD).unwrap());
        (0..2).for_each(|_| change(&mut keys, Change::Trim));
        assert_eq!(
            keys.keys().filter(|key| key.starts_with(&keys::changed_counters(SHARD.group))).count(),
            2
        );
    }
}

#[test]
fn later_writes_remove_needless_records_one_by_one_and_the_next_mark_removes_the_rest() {
    let mut keys = Keys::new();
    let records = |keys: &Keys| {
        keys.keys().filter(|key| key.starts_with(&keys::changed_counters(SHARD.group))).count() - 2
    };
    let mark = |cut| Change::Mark(PinId(cut), Marking { since: Some(PinId(cut - 1)), ..MARKING });
    change(&mut keys, mark(1));
    (0..10).for_each(|row| commit(&mut keys, SHARD, write(row, put("c", "v", None), None), 1));
    (2..=3).for_each(|cut| change(&mut keys, mark(cut)));
    assert_eq!(records(&keys), 10);
    (0..4).for_each(|row| commit(&mut keys, SHARD, write(row, put("c", "w", None), None), 1));
    assert_eq!((records(&keys), listed(&keys, SHARD, KeyRange::FULL, 2).len()), (10, 4));
    change(&mut keys, mark(4));
    assert_eq!(records(&keys), 4);
}

#[test]
fn failed_backups_never_displace_the_mark_of_the_last_good_one() {
    let mut keys = Keys::new();
    for cut in 0..2 * MAX_MARKS as u64 {
        change(&mut keys, Change::Mark(PinId(cut), Marking { since: Some(PinId(0)), ..MARKING }));
    }
    let cuts = cuts(&keys, SHARD);
    assert_eq!((cuts.len(), cuts[0]), (MAX_MARKS, 0));
}

#[test]
fn requests_and_keys_have_fixed_bytes() {
    check_variants(&[
        (Change::Mark(PinId(2), MARKING), "00 | 02 | 00 05"),
        (Change::Trim, "01"),
        (Change::End(Epoch(3)), "02 | 03"),
        (Change::Inherit(Epoch(3), vec![PinId(2)]), "03 | 03 | 01 02"),
        (Change::Append("k".into()), "04 | 01 'k'"),
    ]);
    check(&Request::ChangedKeys(Change::Trim).encode(), "7f 0d | 01");
    let mut keys = Keys::new();
    change(&mut keys, Change::Mark(PinId(2), MARKING));
    change(&mut keys, Change::Append("k".into()));
    let stored: Vec<_> = keys.range(vec![0x0f]..).flat_map(|pair| [&pair.0[..], pair.1].concat()).collect();
    check(
        &stored,
        "0f 00*7 01 | 01 00 01 01 01 02 00 00 | 0f 00*7 01 00 | 01 05 01 02 00 00 | 0f 00*7 01 01 00*8 | 'k'",
    );
}
