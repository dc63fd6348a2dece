//! A reader of the change log gets each change once, or learns that it is lost.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use quoring_api::{
    changes::{ChangeQuery, ChangeReply, EventKind, MAX_EVENT_VALUE_BYTES, RowChange, Scope},
    command::{Action, Command, MergeStep, Proposal, Query, QueryResult, Reply, Write, WriteResult},
    ids::{Epoch, GroupId, KeyRange, Position},
    transaction::{Others, Step, StepReply, TxnId},
    update::{Change, Update},
};

use super::*;
use crate::{
    fixed_bytes::check,
    ring::frontier::Frontier,
    shard::{
        keys,
        tests::ring::{Ring, op, position, put},
        time::{GRACE_MS, JUMP_MS},
    },
};

const MINUTE: u64 = 60_000;

fn scope(prefix: &str) -> Scope {
    Scope { table: "t".into(), prefix: prefix.into() }
}

#[derive(Clone)]
struct Reader {
    scope: Scope,
    position: Frontier,
}

impl Reader {
    fn begin(ring: &mut Ring, prefix: &str) -> Self {
        let replies = ring.propose_everywhere(&Proposal::Subscribe(scope(prefix)));
        assert!(replies.iter().all(|reply| *reply == Reply::Subscribed(true)));
        let mut reader = Self { scope: scope(prefix), position: Frontier::default() };
        (0..ring.replicas.len()).for_each(|index| drop(reader.page(ring, index, false, 1).unwrap()));
        reader
    }

    /// Returns `None` if the position is lost.
    fn page(
        &mut self,
        ring: &Ring,
        index: usize,
        has_position: bool,
        max_bytes: u32,
    ) -> Option<Vec<RowChange>> {
        let (replica, scope) = (&ring.replicas[index], self.scope.clone());
        let after = has_position.then(|| self.position.clipped(replica.arc).arcs(usize::MAX));
        let (prefix, key_range) = (scope.prefix.clone(), replica.arc);
        let query = ChangeQuery { scope, prefix, key_range, after, max_bytes, spare_ms: None };
        let QueryResult::Changes(ChangeReply::Page(page)) = replica.ask(&Query::Changes(Box::new(query)))
        else {
            return None;
        };
        self.position.raise(key_range, page.reached);
        Some(page.changes)
    }

    fn all(&mut self, ring: &Ring) -> Option<Vec<RowChange>> {
        let mut all = Vec::new();
        for index in 0..ring.replicas.len() {
            let mut before = None;
            while before.replace(self.position.clone()).as_ref() != Some(&self.position) {
                all.extend(self.page(ring, index, true, 1 << 20)?);
            }
        }
        Some(all)
    }

    fn shown(&mut self, ring: &Ring) -> Vec<String> {
        self.all(ring).unwrap().iter().flat_map(show).collect()
    }
}

fn show(change: &RowChange) -> Vec<String> {
    let Some(events) = &change.events else { return vec![format!("gap {}", change.row)] };
    let shown = events.iter().map(|event| {
        let (name, version) = match &event.kind {
            EventKind::Put(cell) => ("put", cell.version),
            EventKind::PutLarge(cell) => ("large", cell.version + cell.bytes.len() as u64),
            EventKind::Delete(version) => ("delete", *version),
            EventKind::Expire(version) => ("expire", *version),
        };
        format!("{name} {}:{} {version}", change.row, event.column)
    });
    shown.collect()
}

fn write(ring: &mut Ring, row: &str, actions: impl IntoIterator<Item = Action>) -> u64 {
    match ring.write(row, actions.into_iter().map(|action| op("t", action)).collect()) {
        Some(WriteResult::Applied { version, .. }) => version,
        other => panic!("{other:?}"),
    }
}

fn delete(column: &str) -> Action {
    Action::Delete { column: column.into() }
}

/// Writes values of this size under a prefix.
fn fill(ring: &mut Ring, prefix: &str, bytes: u64) {
    let value = bytes::Bytes::from(vec![0; MAX_EVENT_VALUE_BYTES]);
    for n in 0..bytes / MAX_EVENT_VALUE_BYTES as u64 {
        write(ring, &format!("{prefix}{}", n % 8), [put("c", value.clone(), None)]);
    }
}

fn log_bytes(ring: &Ring) -> u64 {
    ring.replicas.iter().map(|replica| usage(&replica.keys, replica.shard).unwrap().bytes).sum()
}

#[test]
fn a_write_logs_its_net_effect_on_watched_rows() {
    let mut ring = Ring::new();
    write(&mut ring, "a/old", [put("c", "0", None)]);
    let mut reader = Reader::begin(&mut ring, "a/");
    write(&mut ring, "b", [put("c", "1", None)]);
    ring.write("a/1", vec![op("other", put("c", "1", None))]);
    assert_eq!(log_bytes(&ring), 0);
    write(
        &mut ring,
        "a/1",
        [put("c", "1", None), put("c", "2", None), put("d", "3", None), put("e", "", None), delete("e")],
    );
    write(&mut ring, "a/1", [Action::Touch { column: "c".into(), ttl_ms: Some(MINUTE) }, delete("absent")]);
    write(&mut ring, "a/1", [Action::DeleteRow]);
    write(&mut ring, "a/old", [put("c", "1", None), delete("c")]);
    write(&mut ring, "a/2", [put("c", vec![0; MAX_EVENT_VALUE_BYTES + 1], None)]);
    let expected = [
        "put a/1:c 5",
        "put a/1:d 5",
        "delete a/1:c 6",
        "delete a/1:d 6",
        "delete a/old:c 7",
        "large a/2:c 8",
    ];
    assert_eq!(reader.shown(&ring), expected);
    assert_eq!(reader.shown(&ring), [""; 0]);
}

#[test]
fn the_changes_of_an_entry_share_one_record_with_fixed_bytes() {
    let mut ring = Ring::new();
    Reader::begin(&mut ring, "");
    let command = |action| {
        let writes = vec![Write { row: "r".into(), ops: vec![op("t", action)] }];
        Proposal::Command(Command { writes, idempotency_key: None })
    };
    let replica = &mut ring.replicas[0];
    replica.apply(vec![command(put("c", "v", None)), command(delete("c"))], 1 << 20);
    let (record, subscriptions) = (keys::change_record(GroupId(1), 3), keys::subscriptions(GroupId(1), "t"));
    check(&record, "0a | 0000000000000001 | 0000000000000003");
    check(&subscriptions, "0b | 0000000000000001 | 't'");
    let hex = |value| {
        postcard::to_stdvec(&value).unwrap().iter().map(|byte| format!("{byte:02x}")).collect::<String>()
    };
    assert_eq!(scope_class("t", ""), 15, "the classes of scopes are stored");
    let (class, at) = (hex(1_u64 << scope_class("t", "")), hex(position("r").0));
    let put = format!("02 {at} 01 't' 01 'r' 0e | 00 01 01 01 'c' 00 | 02 808040 00 00 01 'v'");
    let delete = format!("03 {at} 01 't' 01 'r' 07 | 00 01 01 01 'c' 02 03");
    check(&replica.keys[&record], &format!("01 | {class} e0d403 | {put} | {delete}"));
    check(&replica.keys[&subscriptions], "01 | 01 | 00 | 01 00 01 | 03 | 80cc3a");
    assert_eq!(replica.keys.keys().filter(|key| keys::is_change_record(key)).count(), 1);
}

#[test]
fn a_write_with_too_many_events_leaves_a_gap_in_its_row_alone() {
    let mut ring = Ring::new();
    let mut reader = Reader::begin(&mut ring, "");
    let columns = MAX_WRITE_EVENTS_BYTES / MAX_EVENT_VALUE_BYTES;
    write(&mut ring, "wide", (0..columns).map(|n| put(&n.to_string(), vec![0; MAX_EVENT_VALUE_BYTES], None)));
    write(&mut ring, "next", [put("c", "", None)]);
    assert_eq!(reader.shown(&ring), ["gap wide", "put next:c 3"]);
}

#[test]
fn trimming_loses_only_the_readers_that_miss_something() {
    let mut ring = Ring::new();
    let (mut bulk, mut quiet) = (Reader::begin(&mut ring, "bulk/"), Reader::begin(&mut ring, "quiet/"));
    fill(&mut ring, "bulk/", MAX_CHANGE_LOG_BYTES - (1 << 20));
    let mut follower = bulk.clone();
    assert_eq!(follower.all(&ring).unwrap().len(), 124);
    fill(&mut ring, "bulk/", 2 << 20);
    assert!((MAX_CHANGE_LOG_BYTES..MAX_CHANGE_LOG_BYTES + (1 << 20)).contains(&log_bytes(&ring)));
    assert!(bulk.all(&ring).is_none());
    assert_eq!((follower.all(&ring).unwrap().len(), quiet.all(&ring).unwrap().len()), (8, 0));
}

#[test]
fn subscriptions_and_records_end_on_an_idle_shard() {
    let mut ring = Ring::new();
    let reader = Reader::begin(&mut ring, "");
    write(&mut ring, "r", [put("c", "", None)]);
    ring.pass(SUBSCRIPTION_MS - MINUTE);
    assert_eq!(reader.clone().shown(&ring).len(), 1);
    let mut latest = reader.clone();
    latest.all(&ring);
    ring.pass(2 * MINUTE);
    assert!(latest.clone().all(&ring).is_none());
    // Nothing has taken a version in between, but an expiry may have gone unlogged.
    Reader::begin(&mut ring, "");
    assert!(latest.all(&ring).is_none());
    ring.pass(20 * MINUTE);
    assert!(ring.replicas[0].keys.keys().all(|key| key[0] < 0x0a) && log_bytes(&ring) == 0);
}

#[test]
fn subscriptions_are_bounded() {
    let mut ring = Ring::new();
    let mut subscribe = |table: &str, prefix: &str| {
        ring.propose("", Proposal::Subscribe(Scope { table: table.into(), prefix: prefix.into() }))
            == Reply::Subscribed(true)
    };
    assert!((0..MAX_WATCHED_TABLES).all(|n| subscribe(&n.to_string(), "p")));
    assert!(!subscribe("more", "") && subscribe("", "") && subscribe("7", "p"));
    assert!((1..MAX_WATCHED_PREFIXES).all(|n| subscribe("7", &n.to_string())));
    assert!(!subscribe("7", "more") && subscribe("7", "") && !subscribe("8", &"p".repeat(129)));
}

#[test]
fn whatever_may_undo_history_loses_every_position() {
    let thaw = |version| Proposal::Merge(MergeStep::Thaw { epoch: Epoch(1), version });
    let cases = [
        (Proposal::Recover { version: 1 << 40, key_range: KeyRange::FULL }, true),
        (Proposal::ResetTime, true),
        (thaw(1 << 40), true),
        (thaw(0), false),
    ];
    for (proposal, is_lost) in cases {
        let mut ring = Ring::new();
        let mut reader = Reader::begin(&mut ring, "");
        if matches!(proposal, Proposal::Merge(_)) {
            ring.propose_everywhere(&Proposal::Merge(MergeStep::Freeze(Epoch(1))));
        }
        ring.now -= 1;
        ring.propose_everywhere(&proposal);
        Reader::begin(&mut ring, "");
        assert_eq!(reader.all(&ring).is_none(), is_lost, "{proposal:?}");
    }
    let mut ring = Ring::new();
    let mut ahead = Reader::begin(&mut ring, "");
    ahead.position.raise(KeyRange { start: Position(5), end: Position(6) }, 2);
    assert!(ahead.all(&ring).is_none(), "no shard has given out that number");
}

#[test]
fn an_expiry_is_logged_once_while_its_cell_is_held_back() {
    let mut ring = Ring::new();
    let mut reader = Reader::begin(&mut ring, "");
    for row in ["kept", "rewritten"] {
        write(&mut ring, row, [put("c", "", Some(1_000))]);
    }
    reader.all(&ring);
    ring.now += JUMP_MS + 1;
    ring.maintain();
    assert_eq!(
        reader.shown(&ring).into_iter().collect::<BTreeSet<_>>(),
        ["expire kept:c 2".into(), "expire rewritten:c 3".into()].into()
    );
    ring.split(0);
    ring.merge(0);
    let version = write(&mut ring, "rewritten", [put("c", "", None)]);
    let cell = keys::cell("t", position("kept"), "kept", "c");
    assert!(ring.replicas[0].keys.contains_key(&cell));
    let mut shown = Vec::new();
    for _ in 0..GRACE_MS / (10 * MINUTE) + 1 {
        ring.propose_everywhere(&Proposal::Subscribe(scope("")));
        ring.pass(10 * MINUTE);
        shown.extend(reader.shown(&ring));
    }
    assert!(!ring.replicas[0].keys.contains_key(&cell));
    assert_eq!(shown, [format!("put rewritten:c {version}")]);
}

#[test]
fn a_cell_that_lives_again_expires_again() {
    let mut ring = Ring::new();
    Reader::begin(&mut ring, "");
    write(&mut ring, "r", [put("c", "", Some(10_000))]);
    ring.now += 2 * JUMP_MS;
    ring.maintain();
    ring.now -= 2 * JUMP_MS;
    ring.propose_everywhere(&Proposal::ResetTime);
    let mut reader = Reader::begin(&mut ring, "");
    ring.pass(14_000);
    assert_eq!(reader.shown(&ring), ["expire r:c 2"]);
}

#[test]
fn a_merge_keeps_since_for_each_arc() {
    let mut ring = Ring::new();
    ring.split(0);
    let rows: Vec<_> =
        (0..64).map(|n| n.to_string()).filter(|row| ring.replicas[1].arc.contains(position(row))).collect();
    for row in &rows {
        write(&mut ring, row, [put("c", "", None)]);
    }
    let mut reader = Reader::begin(&mut ring, "");
    let mut stale = reader.clone();
    stale.position = Frontier::from_arcs(&[(Position(0), 1)]).unwrap();
    ring.merge(0);
    // The lower arc's number is far below the upper arc's since.
    assert!(reader.all(&ring).is_some() && stale.all(&ring).is_none());
}

#[test]
fn a_merge_loses_the_positions_whose_changes_it_lacks() {
    let mut ring = Ring::new();
    ring.split(0);
    let mut lapsed = Reader::begin(&mut ring, "");
    let now = ring.now;
    ring.replicas[1].apply(vec![Proposal::Recover { version: 0, key_range: KeyRange::FULL }], now);
    ring.merge(0);
    assert!(lapsed.all(&ring).is_none(), "one source had no subscription");

    let mut old = Reader::begin(&mut ring, "");
    ring.split(0);
    fill(&mut ring, "r", 3 * MAX_MERGED_LOG_BYTES as u64);
    let mut recent = old.clone();
    recent.all(&ring).unwrap();
    fill(&mut ring, "r", MAX_MERGED_LOG_BYTES as u64);
    ring.merge(0);
    assert!(old.all(&ring).is_none());
    assert_eq!(recent.all(&ring).unwrap().len(), 32);
}

#[derive(Debug, Clone)]
enum Event {
    /// The row, the operation, and how it is applied: by a command, a commit, or an intent.
    Write(u8, u8, u8),
    Resolve,
    Pass(u64),
    Jump,
    Split(usize),
    Merge(usize),
    Read(usize),
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        8 => (0..6_u8, 0..7_u8, 0..4_u8).prop_map(|(row, op, way)| Event::Write(row, op, way)),
        2 => Just(Event::Resolve),
        3 => (1..3_000_u64).prop_map(Event::Pass),
        1 => prop_oneof![5 => Just(Event::Pass(1)), 1 => Just(Event::Jump)],
        1 => any::<usize>().prop_map(Event::Split),
        1 => any::<usize>().prop_map(Event::Merge),
        2 => any::<usize>().prop_map(Event::Read),
    ]
}

/// Applies a write, and returns the `Resolve` that it still needs.
fn apply_write(ring: &mut Ring, (row, kind, way): (u8, u8, u8), number: u64) -> Option<(String, Step)> {
    let (row, column) = (row.to_string(), (number % 2).to_string());
    let update = Update {
        change: Change::Append("x".into()),
        content_type: None,
        ttl_ms: Some(900),
        max_value_bytes: 999,
    };
    let actions = match kind {
        0 => vec![put(&column, number.to_string(), None)],
        1 => vec![put(&column, number.to_string(), Some(1_500))],
        2 => vec![delete(&column)],
        3 => vec![Action::Touch { column, ttl_ms: Some(2_500) }],
        4 => vec![Action::Update { column, update }],
        5 if way < 2 => vec![Action::DeleteRow],
        _ => vec![put("0", "both", Some(10)), delete("1")],
    };
    let writes =
        vec![Write { row: row.clone(), ops: actions.into_iter().map(|action| op("t", action)).collect() }];
    let id = TxnId { home: position(&row), stamp: number + 1, nonce: 0 };
    let proposal = match way {
        0 | 1 => Proposal::Command(Command { writes, idempotency_key: None }),
        2 => Proposal::Step(Step::Commit { id, writes, others: Others::default(), idempotency_key: None }),
        _ => Proposal::Step(Step::Prepare { id, writes, age_ms: None }),
    };
    let is_prepared = matches!(ring.propose(&row, proposal), Reply::Step(StepReply::Prepared(_)));
    is_prepared.then(|| {
        (row.clone(), Step::Resolve { id, rows: vec![row], is_committed: !number.is_multiple_of(5) })
    })
}

proptest! {
    /// Each event fits the copy that it meets, so none is missing, repeated or out of order.
    #[test]
    fn a_copy_made_of_changes_equals_the_cells(events in prop::collection::vec(event(), 1..80)) {
        let (mut ring, mut open, mut changes) = (Ring::new(), Vec::new(), Vec::new());
        let mut reader = Reader::begin(&mut ring, "");
        for (number, event) in events.into_iter().enumerate() {
            let shards = ring.replicas.len();
            match event {
                Event::Write(row, kind, way) => open.extend(apply_write(&mut ring, (row, kind, way), number as u64)),
                Event::Resolve => drop(open.pop().map(|(row, step)| ring.propose(&row, Proposal::Step(step)))),
                Event::Pass(ms) => ring.pass(ms),
                Event::Jump => ring.now += JUMP_MS + 1,
                Event::Split(index) => ring.split(index % shards),
                Event::Merge(index) if shards > 1 => ring.merge(index % (shards - 1)),
                Event::Merge(_) => {}
                Event::Read(index) => changes.extend(reader.page(&ring, index % shards, true, 1).unwrap()),
            }
        }
        open.into_iter().for_each(|(row, step)| drop(ring.propose(&row, Proposal::Step(step))));
        ring.pass(6_000);
        changes.extend(reader.all(&ring).unwrap());
        let (mut copy, mut last) = (BTreeMap::new(), BTreeMap::new());
        for RowChange { row, events, .. } in changes {
            let before = last.get(&row).copied().unwrap_or(0);
            for event in events.unwrap() {
                let name = (row.clone(), event.column);
                match event.kind {
                    EventKind::Put(cell) | EventKind::PutLarge(cell) => {
                        prop_assert!(cell.version > before);
                        last.insert(row.clone(), cell.version);
                        copy.insert(name, (cell.version, cell.bytes));
                    }
                    EventKind::Delete(version) => {
                        prop_assert!(version > before && copy.remove(&name).is_some());
                        last.insert(row.clone(), version);
                    }
                    EventKind::Expire(version) => prop_assert_eq!(copy.remove(&name).map(|cell| cell.0), Some(version)),
                }
            }
        }
        let mut cells = BTreeMap::new();
        for row in (0..6).map(|row| row.to_string()) {
            if let QueryResult::Row(columns) = ring.of(&row).ask(&Query::Row { table: "t".into(), row: row.clone() }) {
                cells.extend(columns.into_iter().map(|(column, cell)| ((row.clone(), column), (cell.version, cell.bytes))));
            }
        }
        prop_assert_eq!(copy, cells);
    }
}
