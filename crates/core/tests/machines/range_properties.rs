//! Range intents among the events of [`super::transaction_properties`]. A `Prepare` finds what a plain list
//! shows, and that list stays the same until `Resolve`, whatever happens to the rows and to their shards.

use proptest::{option, prelude::*, sample::Index};
use quoring_api::{
    command::{Reply, ScannedRow, Timestamp},
    ids::{GroupId, KeyRange, Position},
    names::NameRange,
    transaction::{Others, Step, StepReply, TxnId},
};
use quoring_core::{
    additions::{AddedProposal, AddedReply, Extended},
    shard::{
        Shard,
        ranges::{Extension, Found, Purpose, Range},
    },
};

use super::{
    properties::{Keys, partitioner, row},
    transaction_properties::{self as rows, TABLES, World, propose_any},
};

/// Applies a step with its extension. A step that the shard does not take has found nothing.
pub(super) fn propose_step(
    keys: &mut Keys,
    shard: Shard,
    step: (Step, Extension),
    at: Timestamp,
) -> (Reply, Option<Found>) {
    match propose_any(keys, shard, Extended::Added(AddedProposal::Step(step.into())), at.into()) {
        Extended::Added(AddedReply::Step(reply, found)) => (Reply::Step(reply), Some(found)),
        other => (other.into_released().unwrap(), None),
    }
}

#[derive(Debug, Clone)]
enum Event {
    OfRows(rows::Event),
    /// Locks one shard's part of a range.
    Lock(Index, Range),
    Unlock(Index),
}

fn event() -> impl Strategy<Value = Event> {
    let bounds = (prop::sample::select(&TABLES[..]), option::of(row()), option::of(row()));
    let range = bounds.prop_map(|(table, from, to)| {
        Range::new(table.into(), None, NameRange { from: from.unwrap_or_default(), to }, Purpose::Values)
    });
    let whole_row = (prop::sample::select(&TABLES[..]), row())
        .prop_map(|(table, row)| Range::new(table.into(), None, NameRange::of_name(&row), Purpose::Values));
    let range = prop_oneof![range, whole_row];
    prop_oneof![
        12 => rows::event().prop_map(Event::OfRows),
        3 => (any::<Index>(), range).prop_map(|(shard, range)| Event::Lock(shard, range)),
        2 => any::<Index>().prop_map(Event::Unlock),
    ]
}

/// A part of a range that is locked, with the rows that its `Prepare` has found.
struct Part {
    id: TxnId,
    range: Range,
    arc: KeyRange,
    rows: Vec<ScannedRow>,
}

struct Gateway {
    world: World,
    locked: Vec<Part>,
    /// The cells when each shard first asked for hints. However old they are, they must be enough.
    previews: Vec<(GroupId, Vec<[String; 3]>)>,
}

fn extension(arc: KeyRange) -> Extension {
    let mut extension = Extension::default();
    extension.arc = Some(arc);
    extension
}

impl Gateway {
    fn listed(&self, table: &str) -> Vec<ScannedRow> {
        self.world.listed(&self.world.whole_keys, (self.world.whole, KeyRange::FULL), table)
    }

    fn preview(&self) -> Vec<[String; 3]> {
        let mut cells = Vec::new();
        for table in TABLES {
            for ScannedRow { row, columns, .. } in self.listed(table) {
                cells.extend(columns.into_iter().map(|(column, _)| [table.into(), row.clone(), column]));
            }
        }
        cells
    }

    fn lock(&mut self, id: TxnId, (shard, arc): (Shard, KeyRange), range: Range) {
        let (now, whole, preview, mut extension) =
            (self.world.now, self.world.whole, self.preview(), extension(arc));
        extension.ranges.push(range.clone());
        // Rows are read by their keys here, and by the index in the shard that is compared.
        propose_any(&mut self.world.keys, shard, Extended::Added(AddedProposal::ExactImports), now.into());
        let hints = |previews: &[(GroupId, _)]| previews.iter().find(|(of, _)| *of == shard.group).cloned();
        if hints(&self.previews).is_none() {
            // This starts the shard's index, and locks nothing.
            let (id, others) = (TxnId { home: arc.start, ..id }, Others::default());
            let step = Step::Commit { id, writes: Vec::new(), others, idempotency_key: None };
            propose_step(&mut self.world.keys, shard, (step, self::extension(arc)), now);
            self.previews.push((shard.group, preview.clone()));
        }
        let mut prepare = |keys: &mut Keys, shard, hints| {
            let step = Step::Prepare { id, writes: Vec::new(), age_ms: None };
            extension.hints = hints;
            let mut rows = match propose_step(keys, shard, (step, extension.clone()), now) {
                (_, Some(Found::Rows(all))) => all.concat(),
                (Reply::Locked, _) => return None,
                other => panic!("{other:?}"),
            };
            rows.iter_mut().flat_map(|row| &mut row.columns).for_each(|(_, cell)| cell.version = 0);
            Some(rows)
        };
        let rows = prepare(&mut self.world.keys, shard, hints(&self.previews));
        assert_eq!(rows, prepare(&mut self.world.whole_keys, whole, Some((whole.group, preview))));
        self.locked.extend(rows.map(|rows| Part { id, range, arc, rows }));
    }

    fn unlock(&mut self, Part { id, arc, .. }: Part) {
        let world = &mut self.world;
        let resolve = |keys: &mut Keys, shard, arc| {
            let step = Step::Resolve { id, rows: Vec::new(), is_committed: false };
            let (reply, _) = propose_step(keys, shard, (step, extension(arc)), world.now);
            assert_eq!(reply, Reply::Step(StepReply::Done));
        };
        resolve(&mut world.whole_keys, world.whole, arc);
        for (shard, own) in &world.shards {
            own.intersect(&arc).into_iter().for_each(|arc| resolve(&mut world.keys, *shard, arc));
        }
    }
}

proptest! {
    #[test]
    fn a_locked_range_stays_as_it_was_read(
        partitioner in partitioner(),
        events in prop::collection::vec((prop_oneof![6 => 0u64..60, 1 => 0u64..1_500], event()), 1..40),
    ) {
        let world = World::new(partitioner);
        let mut gateway = Gateway { world, locked: Vec::new(), previews: Vec::new() };
        for (stamp, (passed_ms, event)) in (100..).zip(events) {
            gateway.world.now.0 += passed_ms;
            match event {
                Event::OfRows(event) => gateway.world.play(event)?,
                Event::Lock(shard, range) => {
                    let id = TxnId { home: Position(0), stamp, nonce: 0 };
                    gateway.lock(id, *shard.get(&gateway.world.shards), range);
                }
                Event::Unlock(_) if gateway.locked.is_empty() => {}
                Event::Unlock(part) => {
                    let part = gateway.locked.remove(part.index(gateway.locked.len()));
                    gateway.unlock(part);
                }
            }
            gateway.world.check()?;
            for Part { range, arc, rows, .. } in &gateway.locked {
                let mut listed = gateway.listed(&range.table);
                listed.retain(|row| range.names.contains(&row.row) && arc.contains(Position(row.position)));
                prop_assert_eq!(&listed, rows);
            }
        }
        std::mem::take(&mut gateway.locked).into_iter().for_each(|part| gateway.unlock(part));
        gateway.world.finish()?;
    }
}
