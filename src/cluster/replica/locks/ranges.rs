//! The range intents of a replica, and the order between ranges and the writes in them. Nothing here is
//! needed for safety.
//!
//! A write waits for the ranges around its rows, and a range waits for the intents that change it. Ranges do
//! not wait for each other, unless one is exclusive. Neither side starves:
//!
//! - A `Prepare` lets every older claim go first that it would hold up.
//! - It also lets the writes go first that lock nothing, and that were waiting when it arrived. Such writes
//!   wait for no other claim, so no cycle can form.

use std::{collections::BTreeMap, ops::Bound, sync::Arc};

use quoring_api::{names::NameRange, transaction::TxnId};
use quoring_core::shard::{intent::TableFilter, ranges::RangeIntent};
use tokio::sync::Notify;

use super::row::{ClaimKind, Held, Place, Row};

/// What a claim needs, as far as ranges are concerned.
#[derive(Default)]
pub(in crate::cluster::replica) struct Wants<T> {
    /// Its transaction, whose own locks are not in its way.
    pub(in crate::cluster::replica) id: Option<TxnId>,
    /// The table and the row of each operation.
    pub(in crate::cluster::replica) rows: Vec<(T, T)>,
    /// The table and the names of each range.
    pub(in crate::cluster::replica) ranges: Vec<(T, NameRange)>,
    pub(in crate::cluster::replica) is_exclusive: bool,
}

impl<T: AsRef<str>> Wants<T> {
    /// Returns whether the lock of this range would hold the claim up.
    fn meets(&self, is_table: impl Fn(&str) -> bool, names: &NameRange) -> bool {
        let overlaps =
            |(table, own): &(T, NameRange)| is_table(table.as_ref()) && own.intersect(names).is_some();
        self.rows.iter().any(|(table, row)| names.contains(row.as_ref()) && is_table(table.as_ref()))
            || (self.is_exclusive && self.ranges.iter().any(overlaps))
    }

    /// Returns whether the ranges of another claim are in the way. A range knows the tables of a locked row
    /// only by their filter, so it has to keep back the `Prepare`s of all tables with that filter.
    fn meets_ranges_of(&self, other: &Wants<impl AsRef<str>>) -> bool {
        let mut ranges = other.ranges.iter().map(|(table, names)| (TableFilter::of(table.as_ref()), names));
        ranges.any(|(filter, names)| self.meets(|table| TableFilter::of(table) == filter, names))
    }

    pub(super) fn to_owned(&self) -> Wants<String> {
        Wants {
            id: self.id,
            rows: self.rows.iter().map(|(table, row)| (table.as_ref().into(), row.as_ref().into())).collect(),
            ranges: self.ranges.iter().map(|(table, names)| (table.as_ref().into(), names.clone())).collect(),
            is_exclusive: self.is_exclusive,
        }
    }
}

/// A claim that has ranges, or that a range holds up.
pub(super) struct Listed {
    pub(super) wants: Wants<String>,
    pub(super) kind: ClaimKind,
    /// Whether its `Prepare` is on its way through the log.
    pub(super) is_preparing: bool,
    pub(super) wake: Option<Arc<Notify>>,
}

#[derive(Default)]
pub(super) struct Ranges {
    pub(super) held: BTreeMap<TxnId, (Held, Vec<RangeIntent>)>,
    /// The claims with ranges.
    readers: BTreeMap<Place, Listed>,
    /// The claims without. They may be many, and need not look at each other.
    writers: BTreeMap<Place, Listed>,
}

impl Ranges {
    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty() && self.readers.is_empty() && self.writers.is_empty()
    }

    /// Takes over all range intents of the shard.
    pub(super) fn replace(&mut self, intents: Vec<RangeIntent>) {
        self.held.values_mut().for_each(|(_, own)| own.clear());
        for intent in intents {
            let new = || (Held::new(intent.id, intent.arc.start, TableFilter::default()), Vec::new());
            self.held.entry(intent.id).or_insert_with(new).1.push(intent);
        }
        self.held.retain(|_, (_, own)| !own.is_empty());
        wake(&self.writers);
        wake(&self.readers);
    }

    pub(super) fn list(&mut self, place: Place, claim: Listed) {
        if claim.wants.ranges.is_empty() { &mut self.writers } else { &mut self.readers }
            .insert(place, claim);
    }

    pub(super) fn unlist(&mut self, place: Place) {
        self.writers.remove(&place);
        if self.readers.remove(&place).is_some() {
            wake(&self.writers);
        }
        self.wake_readers();
    }

    pub(super) fn wake_readers(&self) {
        wake(&self.readers);
    }

    /// Returns whether a range intent covers a row of a table.
    pub(super) fn covers(&self, table: &str, row: &str) -> bool {
        let mut intents = self.held.values().flat_map(|(_, intents)| intents);
        intents.any(|intent| intent.table == table && intent.names.contains(row))
    }

    /// Visits the range intents that hold a claim up, and the intents of the rows in its ranges.
    pub(super) fn visit_blockers(
        &mut self,
        rows: &mut BTreeMap<String, Row>,
        wants: &Wants<&str>,
        mut visit: impl FnMut(&mut Held),
    ) {
        for (held, intents) in self.held.values_mut().filter(|(held, _)| Some(held.id) != wants.id) {
            if intents.iter().any(|intent| wants.meets(|table| table == intent.table, &intent.names)) {
                visit(held);
            }
        }
        for (table, names) in &wants.ranges {
            held_in(rows, table, names).filter(|held| Some(held.id) != wants.id).for_each(&mut visit);
        }
    }

    /// Returns whether a claim has to let another one go first.
    pub(super) fn must_yield(&self, wants: &Wants<&str>, kind: ClaimKind, place: Place) -> bool {
        let writers =
            self.writers.iter().take_while(|_| kind == ClaimKind::Locks && !wants.ranges.is_empty());
        self.readers.iter().chain(writers).filter(|(at, _)| **at != place).any(|(at, other)| {
            let is_ahead = *at < place || (other.kind == ClaimKind::Passes && at.1 < place.1);
            (other.is_preparing || (kind == ClaimKind::Locks && is_ahead))
                && (wants.meets_ranges_of(&other.wants) || other.wants.meets_ranges_of(wants))
        })
    }
}

/// Returns the intents of rows that may change a range.
pub(super) fn held_in<'a>(
    rows: &'a mut BTreeMap<String, Row>,
    table: &str,
    names: &'a NameRange,
) -> impl Iterator<Item = &'a mut Held> + use<'a> {
    let tables = TableFilter::of(table);
    let rows = rows.range_mut::<str, _>((Bound::Included(names.from.as_str()), Bound::Unbounded));
    let held = rows.take_while(|(name, _)| names.contains(name)).flat_map(|(_, row)| &mut row.held);
    held.filter(move |held| held.tables.meets(tables))
}

fn wake(claims: &BTreeMap<Place, Listed>) {
    claims.values().filter_map(|claim| claim.wake.as_ref()).for_each(|wake| wake.notify_one());
}
