//! The rule of indexes against a model, the limits, and the bytes. `tests/scripts/consul` has the rest.

use std::{cell::Cell, collections::BTreeMap, ops::ControlFlow};

use bytes::Bytes;
use proptest::prelude::*;
use quoring_api::{
    command::{Reply, Timestamp, Version},
    ids::PinId,
    names::NameRange,
};

use super::{draft::MAX_TOMBSTONES, *};
use crate::{
    additions::{AddedProposal, AddedReply, AnyProposal, AnyReply},
    auth::TokenId,
    fixed_bytes::check_variants,
    shard::{
        cell, keys, leases,
        tests::ring::{Keys, Ring, op, position, put},
        view::{Fatal, View, Visit, try_scan},
    },
};

const DATACENTER: &str = "dc1";

fn access() -> Access {
    Access { room: u64::MAX, ..Access::default() }
}

fn proposal(access: Access, change: Change) -> AnyProposal {
    AnyProposal::Added(AddedProposal::Consul(Write { datacenter: DATACENTER.into(), access, change }))
}

fn change(ring: &mut Ring, change: Change) -> Answer {
    let now = ring.now;
    match ring.of(&row(DATACENTER)).apply_added(vec![proposal(access(), change)], now).remove(0) {
        AnyReply::Added(AddedReply::Consul(answer)) => answer,
        other => panic!("{other:?}"),
    }
}

fn transact(ring: &mut Ring, ops: impl IntoIterator<Item = (impl ToString, Verb)>) -> Answer {
    change(
        ring,
        Change::Transact(ops.into_iter().map(|(key, verb)| Op { key: key.to_string(), verb }).collect()),
    )
}

fn ask_with(ring: &mut Ring, access: Access, question: Question) -> Answer {
    let (replica, datacenter) = (ring.of(&row(DATACENTER)), DATACENTER.into());
    let read = Read { datacenter, access, question, known_index: 0 };
    answer(&replica.keys, replica.shard, &read).unwrap().unwrap().0
}

fn ask(ring: &mut Ring, question: Question) -> Answer {
    ask_with(ring, access(), question)
}

fn content(value: impl Into<Bytes>) -> Content {
    Content { value: value.into(), flags: 0 }
}

fn many(prefix: &str, count: usize, verb: &Verb) -> Vec<(String, Verb)> {
    (0..count).map(|number| (format!("{prefix}{number}"), verb.clone())).collect()
}

/// Returns the keys that a restore would find in a backup of this moment.
fn copied_keys(ring: &mut Ring) -> Vec<String> {
    let ((from, to), mut copy, mut cells) = (keys::cells(), CopiedDatacenter::default(), Vec::new());
    try_scan(&ring.of(&row(DATACENTER)).keys, (&from, &to), false, |key, bytes| {
        let (column, value) = (keys::read_cell(key)?.column, cell::read(bytes)?.1);
        cells.push((column.to_owned(), value.to_vec()));
        copy.note(column, value).map(ControlFlow::Continue)
    })
    .unwrap();
    cells
        .iter()
        .filter_map(|(column, value)| Some(copy.key(column, value).unwrap()?.name.to_owned()))
        .collect()
}

const KEYS: [&str; 5] = ["a", "a/x", "a/y/1", "a/y/2", "b"];
const PREFIXES: [&str; 4] = ["", "a", "a/y/", "c"];

#[derive(Debug, Clone)]
enum Event {
    Transact(Vec<(&'static str, Verb)>),
    /// Makes a session that is not there, and ends one that is.
    Toggle(&'static str),
    /// Deletes other keys. Two such events remove the tombstones.
    Churn,
    Foreign,
    Split,
    Merge,
}

fn event() -> impl Strategy<Value = Event> {
    let (key, session) =
        (|| prop::sample::select(&KEYS[..]), || prop::sample::select(&["keeps", "deletes"][..]));
    let value = || prop::sample::select(&["", "1", "2"][..]).prop_map(content);
    let op = prop_oneof![
        3 => (key(), value().prop_map(Verb::Set)),
        2 => (key(), (value(), session()).prop_map(|(value, id)| Verb::Lock(value, id.into()))),
        1 => (key(), (value(), session()).prop_map(|(value, id)| Verb::Unlock(value, id.into()))),
        3 => (key(), Just(Verb::Delete)),
        1 => (prop::sample::select(&PREFIXES[..]), Just(Verb::DeleteTree)),
    ];
    prop_oneof![
        20 => prop::collection::vec(op, 1..4).prop_map(Event::Transact),
        5 => session().prop_map(Event::Toggle),
        2 => Just(Event::Churn),
        2 => Just(Event::Foreign),
        2 => Just(Event::Split),
        2 => Just(Event::Merge),
    ]
}

/// The values and holders of the keys, and the sessions.
#[derive(Debug, Clone, Default, PartialEq)]
struct Model(BTreeMap<String, (Bytes, Option<String>)>, Vec<String>);

impl Model {
    fn operate(&mut self, key: &str, verb: &Verb) -> bool {
        let holder = self.0.get(key).and_then(|(_, holder)| holder.clone());
        let (content, holder) = match verb {
            Verb::Set(content) => (content, holder),
            Verb::Lock(content, id) if self.1.contains(id) && holder.as_ref().is_none_or(|it| it == id) => {
                (content, Some(id.clone()))
            }
            Verb::Unlock(content, id) if holder.as_ref() == Some(id) => (content, None),
            Verb::Delete | Verb::DeleteTree => {
                self.0
                    .retain(|own, _| if *verb == Verb::Delete { own != key } else { !own.starts_with(key) });
                return true;
            }
            _ => return false,
        };
        self.0.insert(key.into(), (content.value.clone(), holder));
        true
    }

    fn play(&mut self, ring: &mut Ring, step: usize, event: Event) {
        let at = ring.replicas.iter().position(|it| it.arc.contains(position(&row(DATACENTER))));
        match event {
            Event::Transact(ops) => {
                let mut next = self.clone();
                let is_done = ops.iter().all(|(key, verb)| next.operate(key, verb));
                assert_eq!(matches!(transact(ring, ops), Answer::Entries(..)), is_done);
                if is_done {
                    *self = next;
                }
            }
            Event::Toggle(id) if self.1.iter().any(|own| own == id) => {
                change(ring, Change::Destroy(id.into()));
                self.1.retain(|own| own != id);
                self.0.retain(|_, (_, holder)| holder.take_if(|own| own == id).is_none() || id == "keeps");
            }
            Event::Toggle(id) => {
                let spec = SessionSpec { deletes: id == "deletes", ..SessionSpec::default() };
                change(ring, Change::Create(id.into(), spec.into()));
                self.1.push(id.into());
            }
            Event::Churn => {
                transact(
                    ring,
                    many(&format!("z{step}/"), MAX_TOMBSTONES as usize / 2 + 1, &Verb::Set(content(""))),
                );
                transact(ring, [("z", Verb::DeleteTree)]);
            }
            Event::Foreign => drop(ring.write(&row(DATACENTER), vec![op("t", put("K", "v", None))])),
            Event::Split => ring.split(at.unwrap()),
            Event::Merge if ring.replicas.len() > 1 => ring.merge(at.unwrap().saturating_sub(1)),
            Event::Merge => {}
        }
    }
}

/// Returns the answer to every question, without its index, and that index.
fn answers(ring: &mut Ring) -> Vec<(Answer, Version)> {
    let names = |prefix: &str| Question::Names { prefix: prefix.into(), separator: "/".into() };
    let questions = (KEYS.map(|key| Question::Key(key.into())).into_iter())
        .chain(PREFIXES.into_iter().flat_map(|prefix| [Question::Tree(prefix.into()), names(prefix)]))
        .chain([Question::Sessions(NameRange::of_prefix(""))]);
    let narrow =
        Access { visible: Some(vec![NameRange::of_name("a"), NameRange::of_prefix("a/y")]), ..access() };
    let both = questions.flat_map(|question| [(access(), question.clone()), (narrow.clone(), question)]);
    both.map(|(access, question)| {
        let mut answer = ask_with(ring, access, question);
        let (Answer::Entries(index, _) | Answer::Names(index, _) | Answer::Sessions(index, _)) = &mut answer
        else {
            panic!("{answer:?}")
        };
        let index = std::mem::take(index);
        (answer, index)
    })
    .collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// Each case begins with a new shard, whose first write must raise an index too.
    #[test]
    fn an_index_never_falls_and_rises_with_every_change(events in prop::collection::vec(event(), 1..40)) {
        let (mut ring, mut model) = (Ring::new(), Model::default());
        let mut before = answers(&mut ring);
        for (step, event) in events.into_iter().enumerate() {
            let is_foreign = matches!(event, Event::Foreign | Event::Split | Event::Merge);
            model.play(&mut ring, step, event);
            let after = answers(&mut ring);
            for ((old, old_index), (new, new_index)) in before.iter().zip(&after) {
                prop_assert!(0 < *old_index && old_index <= new_index, "{old_index} fell to {new_index}");
                prop_assert!(old == new || old_index < new_index, "{old:?} became {new:?} at {new_index}");
            }
            prop_assert!(!is_foreign || before == after);
            let Answer::Entries(_, all) = ask(&mut ring, Question::Tree(String::new())) else { panic!() };
            let stored: BTreeMap<_, _> = all.into_iter().map(|it| (it.key, (it.value, it.session))).collect();
            prop_assert_eq!(&stored, &model.0);
            before = after;
        }
    }
}

#[test]
fn deleted_keys_and_ended_sessions_leave_a_bounded_number_of_cells() {
    let mut ring = Ring::new();
    let spec =
        SessionSpec { ttl_ms: 1_000, lock_delay_ns: u64::MAX, deletes: true, ..SessionSpec::default() };
    for round in 0..5 {
        change(&mut ring, Change::Create("s".into(), spec.clone().into()));
        transact(&mut ring, many(&format!("{round}/"), 600, &Verb::Lock(content("v"), "s".into())));
        change(&mut ring, Change::Destroy("s".into()));
    }
    ring.pass(62_000);
    // The shard's counters, the floor, the number of sessions, and the tombstones of the last round.
    assert_eq!(ring.replicas[0].keys.len(), 3 + 600);
}

#[test]
fn a_write_beyond_a_limit_applies_nothing() {
    let mut ring = Ring::new();
    for number in 0..MAX_CONSUL_SESSIONS {
        change(&mut ring, Change::Create(number.to_string(), Box::default()));
    }
    let lock = Verb::Lock(content(""), "0".into());
    transact(&mut ring, many("held/", MAX_SESSION_KEYS as usize, &lock));
    transact(&mut ring, many("tree/", MAX_WRITE_TREE_KEYS, &Verb::Set(content(""))));
    let before = ring.replicas[0].keys.clone();
    let refused = change(&mut ring, Change::Create("more".into(), Box::default()));
    assert_eq!(refused, Answer::Exceeds(Limit::Sessions));
    assert_eq!(transact(&mut ring, [("more", lock.clone())]), Answer::Exceeds(Limit::SessionKeys));
    assert_eq!(transact(&mut ring, [("", Verb::DeleteTree)]), Answer::Exceeds(Limit::Trees));
    let twice = [("tree/", Verb::DeleteTree), ("tree/", Verb::GetTree)];
    assert_eq!(transact(&mut ring, twice), Answer::Exceeds(Limit::Trees));
    assert!(before == ring.replicas[0].keys);
    assert_eq!(transact(&mut ring, [("tree/", Verb::DeleteTree)]), Answer::Entries(0, Vec::new()));
    assert!(matches!(transact(&mut ring, [("held/0", Verb::Delete), ("more", lock)]), Answer::Entries(..)));
}

/// Counts the bytes of the values that are read.
struct Counting<'k>(&'k Keys, Cell<usize>);

impl View for Counting<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Fatal> {
        View::get(self.0, key)
            .inspect(|found| self.1.update(|sum| sum + found.as_ref().map_or(0, Bytes::len)))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), Fatal> {
        self.0.scan(from, to, &mut |key, value| -> ControlFlow<()> {
            self.1.update(|sum| sum + value.len());
            visit(key, value)
        })
    }
}

#[test]
fn a_read_that_does_not_fit_touches_no_value() {
    let mut ring = Ring::new();
    transact(&mut ring, many("big/", 65, &Verb::Set(content(vec![7; 1 << 20]))));
    let replica = &ring.replicas[0];
    let read = |prefix: &str, room| {
        let (view, access) = (Counting(&replica.keys, Cell::new(0)), Access { room, ..access() });
        let read = Read {
            datacenter: DATACENTER.into(),
            access,
            question: Question::Tree(prefix.into()),
            known_index: 0,
        };
        (answer(&view, replica.shard, &read).unwrap().unwrap().0, view.1.get() >> 20)
    };
    assert_eq!(read("big/", u64::MAX), (Answer::Exceeds(Limit::Answer), 0));
    let (Answer::NeedsRoom(room), 0) = read("big/1", 5 << 20) else { panic!("it fits") };
    assert_eq!(read("big/1", room - 1), (Answer::NeedsRoom(room), 0));
    let (whole, mebibytes) = read("big/1", room);
    assert_eq!((whole.room(), mebibytes), (room, 11));
}

#[test]
fn the_walks_of_leases_seek_past_a_datacenter() {
    let mut ring = Ring::new();
    transact(&mut ring, many("", 2_000, &Verb::Set(content("v"))));
    let (view, shard) = (Counting(&ring.replicas[0].keys, Cell::new(0)), ring.replicas[0].shard);
    assert_eq!(leases::has_any(&view, shard), Ok(false));
    assert_eq!(leases::census(&view, shard, Vec::new()), Ok(leases::Census::default()));
    assert_eq!(leases::ended(&view, shard, Timestamp(0), Vec::new()).unwrap().next, None);
    assert!(view.1.get() < 1_000, "{} bytes were read", view.1.get());
}

#[test]
fn only_the_shard_of_the_row_serves_a_datacenter() {
    let mut ring = Ring::new();
    change(&mut ring, Change::Create("s".into(), SessionSpec { ttl_ms: 5, ..SessionSpec::default() }.into()));
    ring.split(0);
    let own = ring.of(&row(DATACENTER)).shard;
    for replica in &mut ring.replicas {
        let is_own = replica.shard == own;
        assert_eq!(renewals(&replica.keys, replica.shard, DATACENTER).unwrap().len(), usize::from(is_own));
        let reply = replica.apply_added(vec![proposal(access(), Change::Renew("s".into()))], ring.now);
        assert_eq!(reply == [AnyReply::Released(Reply::WrongShard)], !is_own);
    }
}

#[test]
fn only_new_bytes_count_as_growth() {
    let mut ring = Ring::new();
    transact(&mut ring, [("a", Verb::Set(content("12")))]);
    let grows = |change| {
        let (replica, write) =
            (&ring.replicas[0], Write { datacenter: DATACENTER.into(), access: access(), change });
        grows(&replica.keys, replica.shard, &write, Timestamp(0)).unwrap()
    };
    let of = |key: &str, verb| grows(Change::Transact(vec![Op { key: key.into(), verb }]));
    assert!(of("a", Verb::Set(content("123"))) && of("b", Verb::Set(content(""))));
    assert!(
        !of("a", Verb::Set(content("34")))
            && !of("a", Verb::Delete)
            && !of("a", Verb::Cas(content("123"), 9))
    );
    assert!(!grows(Change::Create("s".into(), Box::default())));
}

#[test]
fn writes_and_records_have_fixed_bytes() {
    let (value, id) = (|| Content { value: "v".into(), flags: 3 }, || "s".to_owned());
    check_variants(&[
        (Verb::Set(value()), "00 | 01 'v' 03"),
        (Verb::Cas(value(), 4), "01 | 01 'v' 03 04"),
        (Verb::Lock(value(), id()), "02 | 01 'v' 03 01 's'"),
        (Verb::Unlock(value(), id()), "03 | 01 'v' 03 01 's'"),
        (Verb::Get, "04"),
        (Verb::GetOrEmpty, "05"),
        (Verb::GetTree, "06"),
        (Verb::CheckIndex(4), "07 | 04"),
        (Verb::CheckSession(id()), "08 | 01 's'"),
        (Verb::CheckNotExists, "09"),
        (Verb::Delete, "0a"),
        (Verb::DeleteCas(4), "0b | 04"),
        (Verb::DeleteTree, "0c"),
        (Verb::CheckFree, "0d"),
    ]);
    let (name, ttl, owner) = ("n".into(), "1s".into(), Some(TokenId(7)));
    let spec = SessionSpec { name, ttl, ttl_ms: 5, lock_delay_ns: 6, deletes: true, has_check: false, owner };
    check_variants(&[
        (Change::Transact(vec![Op { key: "k".into(), verb: Verb::Get }]), "00 | 01 | 01 'k' 04"),
        (Change::Create(id(), spec.clone().into()), "01 | 01 's' | 01 'n' 02 '1s' 05 06 01 00 01 07"),
        (Change::Renew(id()), "02 | 01 's'"),
        (Change::Destroy(id()), "03 | 01 's'"),
        (Change::Expire(id(), 4), "04 | 01 's' 04"),
        (Change::DeleteLargeTree("p".into()), "05 | 01 'p'"),
        (Change::Sweep, "06"),
        (Change::HandOver(id(), TokenId(7)), "07 | 01 's' 07"),
    ]);
    let key =
        layout::KeyRecord { flags: 2, create_index: 3, lock_index: 4, session: Some(id()), value_bytes: 5 };
    assert_eq!(layout::encode(&key), b"\x01\x02\x03\x04\x01\x01s\x05");
    let session = layout::SessionRecord { spec, create_index: 8, held_keys: 9 };
    assert_eq!(layout::encode(&session), b"\x01\x01n\x021s\x05\x06\x01\x00\x01\x07\x08\x09");
    assert_eq!(layout::encode(&layout::Floor { index: 2, tombstones: 3 }), [1, 2, 3]);
}

#[test]
fn the_pages_of_a_list_add_up_to_its_whole_answer() {
    let mut ring = Ring::new();
    for prefix in ["a/", "a/3/", "a/x/", "b"] {
        transact(&mut ring, many(prefix, 12, &Verb::Set(content("value"))));
    }
    transact(&mut ring, [("a/7", Verb::Delete)]);
    for (separator, room) in [None, Some(""), Some("/")].into_iter().flat_map(|it| [(it, 150), (it, 700)]) {
        let mut read = |part, room| {
            ask_with(&mut ring, access().with_room(room), Question::List(List::new("a/", separator), part))
        };
        let Answer::Page(mut all) = read(Part::Index(PinId(1), String::new()), 0) else { panic!("no index") };
        assert!(matches!(read(Part::Items(PinId(1), String::new()), 1), Answer::NeedsRoom(_)));
        let mut next = Some(String::new());
        while let Some(from) = next {
            let Answer::Page(page) = read(Part::Items(PinId(1), from), room) else { panic!("no page") };
            assert!((1..=5).contains(&(page.entries.len() + page.names.len())));
            all.entries.extend(page.entries);
            all.names.extend(page.names);
            next = page.next;
        }
        let joined = if separator.is_some() {
            Answer::Names(all.index, all.names)
        } else {
            Answer::Entries(all.index, all.entries)
        };
        assert_eq!(joined, read(Part::Whole, u64::MAX));
    }
}

#[test]
fn a_large_tree_vanishes_at_once_and_takes_no_write_until_it_is_swept() {
    let (mut ring, set) = (Ring::new(), Verb::Set(content("v")));
    transact(&mut ring, many("t/", 2 * sweep::SWEEP_STEP_KEYS + 1, &set));
    change(&mut ring, Change::Create("s".into(), Box::default()));
    transact(
        &mut ring,
        [("t", set.clone()), ("t/z", Verb::Lock(content("v"), "s".into())), ("u", set.clone())],
    );
    let Answer::Entries(before, _) = ask(&mut ring, Question::Key("t/z".into())) else { panic!("no key") };
    change(&mut ring, Change::DeleteLargeTree("t/".into()));
    for _ in 0..2 {
        let names = ask(&mut ring, Question::Names { prefix: String::new(), separator: String::new() });
        assert!(matches!(&names, Answer::Names(index, left) if *index > before && left == &["t", "u"]));
        assert_eq!(copied_keys(&mut ring), ["t", "u"]);
        let key = ask(&mut ring, Question::Key("t/z".into()));
        assert!(matches!(key, Answer::Entries(index, left) if index > before && left.is_empty()));
        for op in [("t/0", set.clone()), ("t/z", Verb::Get), ("", Verb::GetTree)] {
            assert_eq!(transact(&mut ring, [op]), Answer::Sweeping);
        }
        assert_eq!(change(&mut ring, Change::DeleteLargeTree("u".into())), Answer::Sweeping);
        assert!(matches!(transact(&mut ring, [("t", set.clone())]), Answer::Entries(..)));
        change(&mut ring, Change::Sweep);
    }
    transact(&mut ring, [("t/9", set)]);
    assert_eq!(change(&mut ring, Change::Sweep), Answer::Unchanged);
    assert!(
        matches!(ask(&mut ring, Question::Tree("t/".into())), Answer::Entries(_, left) if left.len() == 1)
    );
    assert_eq!(ask(&mut ring, Question::HeldKeys("s".into())), Answer::Names(0, Vec::new()));
}
