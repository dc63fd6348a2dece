//! Shards that are split repeatedly, against a model that is split with them. All of them store their keys in
//! one space, and the behaviour of each must depend on its own keys alone.

use std::collections::BTreeMap;

use proptest::prelude::*;
use quoring_api::{
    command::{Command, Query, QueryResult, Reply, Split, Timestamp},
    ids::{GroupId, KeyRange, Position},
};
use quoring_core::{
    config::Partitioner,
    ring::partitioner::position,
    shard::{self, Shard, keys, machine, query, view::Overlay},
};

use super::properties::{
    Keys, Model, apply_writes, columns_all, command, partitioner, queries, row, scan_all, step,
};

/// A shard, its reference model, and a replica that shares its space with no other shard.
struct Half {
    group: GroupId,
    key_range: KeyRange,
    model: Model,
    alone: Keys,
}

/// An event in the life of the shards.
#[derive(Debug, Clone)]
enum Event {
    /// A command to one of them, with its own rows only, or with any rows.
    Command(prop::sample::Index, Command, bool),
    /// A split of one of them at the position of a row.
    Split(prop::sample::Index, String),
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        8 => (any::<prop::sample::Index>(), command(), prop::bool::weighted(0.8))
            .prop_map(|(which, command, own)| Event::Command(which, command, own)),
        1 => (any::<prop::sample::Index>(), row()).prop_map(|(which, row)| Event::Split(which, row)),
    ]
}

fn owned_keys(keys: &Keys, half: (GroupId, KeyRange)) -> Keys {
    let owned = |(key, _): &(&Vec<u8>, &_)| keys::ownership(key, half.0, half.1).0;
    keys.iter().filter(owned).map(|(key, value)| (key.clone(), value.clone())).collect()
}

struct World {
    partitioner: Partitioner,
    keys: Keys,
    halves: Vec<Half>,
}

impl World {
    fn new(partitioner: Partitioner) -> World {
        let whole = Half {
            group: GroupId(1),
            key_range: KeyRange::FULL,
            model: Model::default(),
            alone: Keys::new(),
        };
        World { partitioner, keys: Keys::new(), halves: vec![whole] }
    }

    fn shard(&self, group: GroupId) -> Shard {
        Shard { group, partitioner: self.partitioner }
    }

    fn apply(&mut self, which: usize, command: &Command, at: Timestamp) -> Result<(), TestCaseError> {
        let shard = self.shard(self.halves[which].group);
        let place = |row: &str| position(self.partitioner, row);
        let half = &mut self.halves[which];
        let (reply, writes) = machine::apply(&self.keys, shard, command, at).unwrap();
        let (alone_reply, alone_writes) = machine::apply(&half.alone, shard, command, at).unwrap();
        prop_assert_eq!(&reply, &alone_reply);
        prop_assert_eq!(&writes, &alone_writes, "what others have here changes nothing");
        let is_here = command.writes.iter().all(|write| half.key_range.contains(place(&write.row)));
        let expected = if is_here { half.model.apply(command, at) } else { Reply::WrongShard };
        prop_assert_eq!(&reply, &expected);
        prop_assert!(is_here || writes.0.is_empty());
        apply_writes(&mut half.alone, alone_writes);
        apply_writes(&mut self.keys, writes);
        Ok(())
    }

    fn split(&mut self, which: usize, row: &str, at: Timestamp) -> Result<(), TestCaseError> {
        let point = position(self.partitioner, row);
        let child = GroupId(1 + self.halves.len() as u64);
        let shard = self.shard(self.halves[which].group);
        let key_range = self.halves[which].key_range;
        let split = Split { child, at: point, key_range: KeyRange::FULL };
        let mut state = Overlay::new(&self.keys);
        let done = shard::split(&mut state, shard, &split, at).unwrap();
        let writes = state.into_writes();
        prop_assert_eq!(done, key_range.contains(point) && key_range.start != point);
        apply_writes(&mut self.keys, writes);
        let half = &mut self.halves[which];
        // The model gets an entry without a command.
        let nothing = Command { writes: Vec::new(), idempotency_key: None };
        half.model.apply(&nothing, at);
        if done {
            let lower = KeyRange { start: key_range.start, end: point };
            let upper = KeyRange { start: point, end: key_range.end };
            let place = |row: &str| position(self.partitioner, row);
            let mut model = half.model.clone();
            model.retain(|row| upper.contains(place(row)));
            half.model.retain(|row| lower.contains(place(row)));
            (half.key_range, half.alone) = (lower, owned_keys(&self.keys, (half.group, lower)));
            let alone = owned_keys(&self.keys, (child, upper));
            self.halves.push(Half { group: child, key_range: upper, model, alone });
        } else {
            half.alone = owned_keys(&self.keys, (half.group, key_range));
        }
        Ok(())
    }

    fn check(&self, query: &Query, now: Timestamp) -> Result<(), TestCaseError> {
        for half in &self.halves {
            let shard = self.shard(half.group);
            let expected = half.model.evaluate(query, now, self.partitioner);
            let (result, expected) = match query {
                Query::Cell { row, .. } | Query::Row { row, .. } => {
                    let is_here = half.key_range.contains(position(self.partitioner, row));
                    let result = query::evaluate(&self.keys, shard, KeyRange::FULL, query, now).unwrap();
                    (result, is_here.then_some(expected))
                }
                Query::Columns(page) => {
                    let is_here = half.key_range.contains(position(self.partitioner, &page.row));
                    (columns_all(&self.keys, shard, page, now), is_here.then_some(expected))
                }
                Query::Scan(scan) => {
                    let rows = scan_all(&self.keys, shard, half.key_range, scan, now);
                    (Some(QueryResult::Rows { rows, next: None }), Some(expected))
                }
                _ => {
                    (query::evaluate(&self.keys, shard, half.key_range, query, now).unwrap(), Some(expected))
                }
            };
            prop_assert_eq!(&result, &expected, "shard {}: {:?}", half.group, query);
            if half.key_range != KeyRange::FULL
                && !matches!(query, Query::Cell { .. } | Query::Row { .. } | Query::Columns(_))
            {
                let by_old_map = query::evaluate(&self.keys, shard, KeyRange::FULL, query, now).unwrap();
                prop_assert_eq!(by_old_map, None, "asked by a map from before the split");
            }
        }
        Ok(())
    }
}

proptest! {
    #[test]
    fn halves_are_the_halves_of_the_model(
        partitioner in partitioner(),
        events in prop::collection::vec((step(), event(), any::<bool>()), 1..50),
        queries in prop::collection::vec((0u64..400, queries()), 6),
    ) {
        let mut world = World::new(partitioner);
        let mut clock = 10_000i64;
        for (step, event, check_queries) in &events {
            clock = (clock + step).max(0);
            let at = Timestamp(clock as u64);
            match event {
                Event::Command(which, command, only_own) => {
                    let which = which.index(world.halves.len());
                    let mut command = command.clone();
                    if *only_own {
                        let key_range = world.halves[which].key_range;
                        command.writes.retain(|write| key_range.contains(position(partitioner, &write.row)));
                    }
                    world.apply(which, &command, at)?;
                }
                Event::Split(which, row) => world.split(which.index(world.halves.len()), row, at)?,
            }
            for (ahead, query) in queries.iter().filter(|_| *check_queries) {
                world.check(query, Timestamp(clock as u64 + ahead))?;
            }
        }
        // Each key belongs to exactly one shard, and each shard has the same keys as its replica alone.
        let mut owners: BTreeMap<&Vec<u8>, usize> = BTreeMap::new();
        for half in &world.halves {
            let own = owned_keys(&world.keys, (half.group, half.key_range));
            // Before the first split the first shard knows no arc, and owns all keys.
            prop_assert_eq!(&own, &half.alone);
            for key in world.keys.keys().filter(|key| own.contains_key(*key)) {
                *owners.entry(key).or_default() += 1;
            }
        }
        prop_assert_eq!(owners.len(), world.keys.len());
        prop_assert!(owners.values().all(|count| *count == 1));

        // In the end no shard has anything left that has expired or is too old.
        let now = world.halves.iter().map(|half| half.model.now()).max().unwrap();
        let late = Timestamp(now + 2 * shard::time::GRACE_MS);
        let nothing = Command { writes: Vec::new(), idempotency_key: None };
        for which in 0..world.halves.len() {
            let shard = world.shard(world.halves[which].group);
            let mut at = Timestamp(now);
            while at < late {
                at = Timestamp(late.0.min(at.0 + shard::time::TICK_MS));
                if machine::needs_maintenance(&world.keys, shard, at).unwrap() {
                    world.apply(which, &nothing, at)?;
                }
            }
            prop_assert!(!machine::needs_maintenance(&world.keys, shard, late).unwrap());
        }
        let live: usize = world.halves.iter().map(|half| half.model.live(late).len()).sum();
        let expiry_entries: usize = world
            .halves
            .iter()
            .flat_map(|half| half.model.live(late).into_values())
            .filter(|cell| cell.expires_at.is_some())
            .count();
        prop_assert_eq!(world.keys.len(), world.halves.len() + live + expiry_entries);
    }

    /// Less than half of the data lies below the split point, and more than half below the next position.
    #[test]
    fn split_point_halves_the_data(rows in prop::collection::btree_set("[a-z]{1,6}", 2..60)) {
        let shard = Shard { group: GroupId(1), partitioner: Partitioner::Ordered };
        let mut keys = Keys::new();
        for row in &rows {
            let value: quoring_api::command::Value = quoring_api::command::Value { bytes: vec![0; 500].into(), content_type: None, ttl_ms: None };
            let action = quoring_api::command::Action::Put { column: "c".to_owned(), value };
            let op = quoring_api::command::RowOp {
                table: "t".to_owned(),
                action,
                condition: quoring_api::command::Condition::Always,
            };
            let writes = vec![quoring_api::command::Write { row: row.clone(), ops: vec![op] }];
            let (_, writes) = machine::apply(&keys, shard, &Command { writes, idempotency_key: None }, Timestamp(1)).unwrap();
            apply_writes(&mut keys, writes);
        }
        let shard::SplitPoint::Found(middle) = shard::split_point(&keys, KeyRange::FULL).unwrap() else { panic!() };
        let below = rows.iter().filter(|row| position(Partitioner::Ordered, row) < middle).count();
        prop_assert!(below.abs_diff(rows.len() - below) <= 1, "{below} of {} below {middle}", rows.len());
        prop_assert!(middle > Position(0));
    }
}

#[test]
fn split_point_gives_up_on_few_large_values() {
    use quoring_api::command::{Action, Condition, RowOp, Value, Write};
    let (shard, mut keys) = (Shard { group: GroupId(1), partitioner: Partitioner::Ordered }, Keys::new());
    let mut after_row = |row: u8| {
        let value: Value = Value { bytes: vec![0; 1 << 20].into(), content_type: None, ttl_ms: None };
        let action = Action::Put { column: "c".to_owned(), value };
        let ops = vec![RowOp { table: "t".to_owned(), action, condition: Condition::Always }];
        let command = Command { writes: vec![Write { row: row.to_string(), ops }], idempotency_key: None };
        let (_, writes) = machine::apply(&keys, shard, &command, Timestamp(1)).unwrap();
        apply_writes(&mut keys, writes);
        shard::split_point(&keys, KeyRange::FULL).unwrap()
    };
    assert_eq!((0..20).position(|row| after_row(row) == shard::SplitPoint::TooMany), Some(16));
}
