//! Repeated imports keep every index equal to the cells, and the stale entries of older releases do no harm.

use std::collections::BTreeSet;

use bytes::Bytes;
use proptest::{prelude::*, sample::Index};
use quoring_api::{
    changes::Scope,
    command::{Action, Command, IdempotencyKey, Import, Proposal, Reply, Timestamp, Write},
    ids::{KeyRange, Position},
    lease::LEASE_TABLE,
    names::NameRange,
    transaction::{Step, TxnId},
};

use super::ring::{Keys, Replica, Ring, op, position, put};
use crate::{
    additions::{AddedProposal, AnyProposal, step_proposal},
    shard::{
        cell::{self, Header},
        changes, etcd,
        import::put_pair,
        intent::Intent,
        keys::{self, NameIndex},
        leases::{Pause, Resume, layout::LIFE},
        machine::MAINTENANCE_MAX_CELLS,
        merge::{self, Contents},
        meta::{Meta, Preparation},
        ranges::{Extension, Purpose, Range},
        time::JUMP_MS,
    },
};

const TABLES: [&str; 2] = ["t", LEASE_TABLE];

fn add(ring: &mut Ring, added: &AddedProposal) {
    for replica in &mut ring.replicas {
        replica.apply_added(vec![AnyProposal::Added(added.clone())], ring.now);
    }
}

/// Returns a shard at cluster version 13 or 14.
fn target(is_exact: bool) -> Ring {
    let mut ring = Ring::new();
    add(&mut ring, &AddedProposal::Revise);
    add(&mut ring, &AddedProposal::KeepBirths { floor: None, limits: None });
    if is_exact {
        add(&mut ring, &AddedProposal::ExactImports);
    }
    ring
}

fn interrupt(ring: &mut Ring, ms: u64) {
    ring.now += ms;
    add(ring, &AddedProposal::Resume(Resume::new(Pause::new(ring.now, true, 0), ms)));
}

fn key_of(table: &str, row: &str) -> Vec<u8> {
    keys::cell(table, position(row), row, LIFE)
}

fn import(ring: &mut Ring, table: &str, row: &str, expires_at: Option<u64>) -> Reply {
    let expires_at = expires_at.map(Timestamp);
    let header =
        Header { version: 1, written_at: Timestamp(Ring::new().now), expires_at, content_type: None };
    let mut chunk = Vec::new();
    put_pair(&mut chunk, &key_of(table, row), &cell::encode(&header, &[]));
    let arc = ring.of(row).arc;
    ring.propose(row, Proposal::Import(arc, Import::Cells(chunk.into())))
}

fn touch(ring: &mut Ring, table: &str, row: &str, ttl_ms: Option<u64>) {
    ring.write(row, vec![op(table, Action::Touch { column: LIFE.into(), ttl_ms })]);
}

fn seal(ring: &mut Ring) {
    ring.propose_everywhere(&Proposal::Import(KeyRange::FULL, Import::Seal(100)));
}

fn subscribe(ring: &mut Ring) {
    ring.propose_everywhere(&Proposal::Subscribe(Scope { table: "t".into(), prefix: String::new() }));
}

fn within(replica: &Replica, bounds: (Vec<u8>, Vec<u8>)) -> Keys {
    replica.keys.range(bounds.0..bounds.1).map(|pair| (pair.0.clone(), pair.1.clone())).collect()
}

fn cells_in(replica: &Replica, arc: KeyRange) -> Keys {
    let mut cells = within(replica, keys::cells());
    cells.retain(|key, _| arc.contains(keys::read_cell(key).unwrap().position));
    cells
}

fn expiry_entries(replica: &Replica) -> BTreeSet<Vec<u8>> {
    let all = within(replica, keys::expiries()).into_keys();
    all.filter(|entry| replica.arc.contains(keys::read_expiry_bucket(entry).unwrap().1)).collect()
}

fn check_expiries(replica: &Replica, meta: &Meta) {
    let mut wanted = BTreeSet::new();
    for pair in cells_in(replica, replica.arc) {
        let Some(at) = cell::read(&pair.1).unwrap().0.expires_at else { continue };
        let position = keys::read_cell(&pair.0).unwrap().position;
        wanted.insert(keys::expiry(at, position, &pair.0));
    }
    assert_eq!(expiry_entries(replica), wanted, "the expiry index");
    match meta.key_range {
        None => assert_eq!(meta.expiry_entries, wanted.len() as u64),
        // Both halves of a split inherit the whole count.
        Some(_) => assert!(meta.expiry_entries >= wanted.len() as u64),
    }
}

fn check_names(replica: &Replica, index: NameIndex, arc: KeyRange) {
    let mut wanted = Keys::new();
    for pair in cells_in(replica, arc).into_iter().filter(|pair| keys::is_indexed(&pair.0)) {
        let header = cell::encode(&cell::read(&pair.1).unwrap().0, &[]);
        wanted.insert(index.entry_of_cell(&pair.0).unwrap(), header);
    }
    let mut found = within(replica, index.entries());
    found.retain(|entry, _| arc.contains(position(&keys::read_name(entry).unwrap().1)));
    assert_eq!(found, wanted, "the name index {index:?}");
}

fn check_intents(replica: &Replica, meta: &Meta) {
    let group = replica.shard.group;
    let intents = within(replica, keys::intents(replica.arc));
    let bytes: usize = intents.iter().map(|pair| pair.0.len() + pair.1.len()).sum();
    assert_eq!(meta.txn_and_index.intents, intents.len() as u64);
    assert_eq!(meta.txn_and_index.intents_bytes, bytes as u64);
    let ranges = replica.keys.get(&keys::range_intents(group));
    assert_eq!(meta.ranged.intents_bytes, ranges.map_or(0, Bytes::len) as u64);
    let changes = intents.values().flat_map(|intent| Intent::decode(intent).unwrap().changes);
    let rows = changes.map(|change| keys::pending(group, "t", &keys::read_cell(&change.0).unwrap().row));
    let wanted: BTreeSet<_> = rows.filter(|_| meta.ranged.has_pending_index).collect();
    let found = within(replica, keys::pending_in(group, "t", &NameRange::default()));
    assert_eq!(found.into_keys().collect::<BTreeSet<_>>(), wanted, "the pending index");
}

fn check_indexes(ring: &Ring) {
    for replica in &ring.replicas {
        let meta = Meta::read(&replica.keys, replica.shard).unwrap();
        check_expiries(replica, &meta);
        if meta.has_whole_index() {
            check_names(replica, meta.name_index(replica.shard.group), replica.arc);
        }
        if let Preparation::Ready(at) = meta.prepared.next {
            check_names(replica, NameIndex::At(at), KeyRange { start: at, ..replica.arc });
        }
        check_intents(replica, &meta);
        let records = keys::idempotency_records(replica.shard.group).map(|bounds| within(replica, bounds));
        assert_eq!(meta.next_record - meta.first_record, records[1].len() as u64);
        assert_eq!(meta.records_bytes, records[0].values().map(Bytes::len).sum::<usize>() as u64);
    }
}

/// Returns the imports of a merge whose sources have TTLs, leases, a keyspace, answers and an intent.
fn imports_of_a_merge(is_watched: bool) -> Vec<Proposal> {
    let mut ring = target(true);
    if is_watched {
        subscribe(&mut ring);
    }
    for number in 0..6 {
        let ops = TABLES.map(|table| op(table, put(LIFE, "", Some(5_000 * (number + 1))))).into();
        let row = number.to_string();
        let idempotency_key = Some(IdempotencyKey { key: number.into(), fingerprint: 1 });
        let writes = vec![Write { row: row.clone(), ops }];
        ring.propose(&row, Proposal::Command(Command { writes, idempotency_key }));
    }
    let configure = etcd::Change::Configure { quota_bytes: None, min_revision: 0 };
    for change in [configure, etcd::Change::Grant { id: 1, ttl: 20 }] {
        add(&mut ring, &AddedProposal::WideEtcd(etcd::Write::new("k", 1 << 20, change)));
    }
    assert_eq!(expiry_entries(&ring.replicas[0]).len(), 13);
    let id = TxnId { home: position("home"), stamp: 1, nonce: 0 };
    let writes = vec![Write { row: "1".into(), ops: vec![op("t", put(LIFE, "", Some(9_000)))] }];
    ring.propose("1", Proposal::Step(Step::Prepare { id, writes, age_ms: None }));
    ring.split(0);
    let read = |index: usize| {
        let source = &ring.replicas[index];
        Contents::read(&source.keys, source.shard, source.arc).unwrap().unwrap()
    };
    let mut imports = merge::proposals([0, 1].map(read), KeyRange::FULL);
    imports.retain(|proposal| matches!(proposal, Proposal::Import(..)));
    imports
}

/// An entry of the target's log. `table` is an index into [`TABLES`].
#[derive(Debug, Clone)]
enum Entry {
    PartOfMerge(Index),
    Cell { table: usize, row: u8, ends_after_ms: Option<u64> },
    Break(u64),
    Pass(u64),
    Touch { table: usize, row: u8, ttl_ms: Option<u64> },
    BuildIndex,
    PrepareSplit,
    Split,
    LockRange,
    Put(u8),
}

fn entries() -> impl Strategy<Value = Vec<Entry>> {
    let cell = || (0..TABLES.len(), 0..6_u8, prop::option::weighted(0.8, 1..60_000_u64));
    let entry = prop_oneof![
        20 => any::<Index>().prop_map(Entry::PartOfMerge),
        20 => cell().prop_map(|it| Entry::Cell { table: it.0, row: it.1, ends_after_ms: it.2 }),
        10 => (1..5_000_u64).prop_map(Entry::Break),
        1 => Just(Entry::Break(2 * JUMP_MS)),
        10 => (1..8_000_u64).prop_map(Entry::Pass),
        6 => cell().prop_map(|it| Entry::Touch { table: it.0, row: it.1, ttl_ms: it.2 }),
        6 => Just(Entry::BuildIndex),
        4 => Just(Entry::PrepareSplit),
        2 => Just(Entry::Split),
        3 => Just(Entry::LockRange),
        1 => (0..6_u8).prop_map(Entry::Put),
    ];
    prop::collection::vec(entry, 1..50)
}

fn apply(ring: &mut Ring, entry: Entry, imports: &[Proposal]) {
    let arc = ring.replicas[0].arc;
    match entry {
        Entry::PartOfMerge(index) => drop(ring.propose_everywhere(index.get(imports))),
        Entry::Cell { table, row, ends_after_ms } => {
            import(ring, TABLES[table], &row.to_string(), ends_after_ms.map(|ms| Ring::new().now + ms));
        }
        Entry::Break(ms) => interrupt(ring, ms),
        Entry::Pass(ms) => ring.pass(ms),
        Entry::Touch { table, row, ttl_ms } => touch(ring, TABLES[table], &row.to_string(), ttl_ms),
        Entry::BuildIndex => drop(ring.propose_everywhere(&Proposal::BuildIndex)),
        Entry::PrepareSplit => {
            add(ring, &AddedProposal::PrepareSplit { at: Some(arc.middle()), max_entries: 8 })
        }
        Entry::Split => ring.split(0),
        Entry::LockRange => {
            let id = TxnId { home: Position(0), stamp: ring.now, nonce: 1 };
            let range = Range::new("t".into(), None, NameRange::of_prefix("5"), Purpose::Values);
            let extension = Extension { ranges: vec![range], arc: Some(arc), ..Extension::default() };
            let prepare = step_proposal(Step::Prepare { id, writes: Vec::new(), age_ms: None }, extension);
            ring.replicas[0].apply_added(vec![prepare], ring.now);
        }
        Entry::Put(row) => drop(ring.write(&row.to_string(), vec![op("t", put(LIFE, "", Some(3_000)))])),
    }
}

proptest! {
    #[test]
    fn any_import_with_any_repeats_leaves_every_index_equal_to_the_cells(
        is_watched in any::<bool>(),
        entries in entries(),
    ) {
        let imports = imports_of_a_merge(is_watched);
        let mut ring = target(true);
        for entry in entries {
            apply(&mut ring, entry, &imports);
            check_indexes(&ring);
        }
    }
}

/// Restores a lease of 45 s in two runs at cluster version 13, renews it for 100 s, and waits for 60 s.
fn outlives_a_resumed_restore(is_raised: bool) -> bool {
    let mut ring = target(false);
    let end = Some(ring.now + 45_000);
    import(&mut ring, LEASE_TABLE, "a", end);
    interrupt(&mut ring, 3_000);
    import(&mut ring, LEASE_TABLE, "a", end);
    seal(&mut ring);
    touch(&mut ring, LEASE_TABLE, "a", Some(100_000));
    assert_eq!(expiry_entries(&ring.replicas[0]).len(), 2);
    if is_raised {
        add(&mut ring, &AddedProposal::ExactImports);
    }
    ring.pass(60_000);
    assert_eq!(expiry_entries(&ring.replicas[0]).len(), 1);
    ring.replicas[0].keys.contains_key(&key_of(LEASE_TABLE, "a"))
}

#[test]
fn a_stale_entry_ends_no_lease_after_the_raise() {
    assert!(outlives_a_resumed_restore(true));
}

/// Replicas of 0.4.0 apply the same log.
#[test]
fn a_stale_entry_is_made_and_trusted_before_the_raise() {
    assert!(!outlives_a_resumed_restore(false));
}

#[test]
fn stale_entries_go_in_bounded_steps_and_without_an_event() {
    for case in 0..8 {
        let has_index = case & 1 != 0;
        let is_held = case & 2 != 0;
        let is_split = case & 4 != 0;
        let mut ring = target(false);
        if has_index {
            ring.propose_everywhere(&Proposal::BuildIndex);
        }
        let start = ring.now;
        let rows = (0..MAINTENANCE_MAX_CELLS + 2).map(|row| row.to_string());
        for row in rows.clone() {
            import(&mut ring, "t", &row, Some(start + 5_000));
            import(&mut ring, "t", &row, (row.len() != 3).then_some(start + 10 * JUMP_MS));
        }
        seal(&mut ring);
        ring.write("0", vec![op("t", Action::Delete { column: LIFE.into() })]);
        subscribe(&mut ring);
        add(&mut ring, &AddedProposal::ExactImports);
        if is_split {
            ring.split(0);
        }
        ring.now += if is_held { 2 * JUMP_MS } else { 10_000 };
        ring.maintain();
        check_indexes(&ring);
        let cells: usize = ring.replicas.iter().map(|replica| cells_in(replica, replica.arc).len()).sum();
        assert_eq!(cells, rows.len() - 1, "case {case}");
        for replica in &ring.replicas {
            assert_eq!(changes::usage(&replica.keys, replica.shard).unwrap().bytes, 0, "case {case}");
        }
    }
}

#[test]
fn a_cell_with_a_stale_entry_expires_at_its_own_time() {
    let mut ring = target(false);
    let start = ring.now;
    for after_ms in [5_000, 20_000, 10_000] {
        import(&mut ring, "t", "a", Some(start + after_ms));
    }
    seal(&mut ring);
    add(&mut ring, &AddedProposal::ExactImports);
    ring.pass(8_000);
    assert_eq!(cells_in(&ring.replicas[0], KeyRange::FULL).len(), 1);
    ring.pass(4_000);
    assert_eq!(cells_in(&ring.replicas[0], KeyRange::FULL).len(), 0);
    ring.write("a", vec![op("t", put(LIFE, "", None))]);
    ring.pass(10_000);
    assert_eq!(cells_in(&ring.replicas[0], KeyRange::FULL).len(), 1, "the last entry ends no successor");
    check_indexes(&ring);
}
