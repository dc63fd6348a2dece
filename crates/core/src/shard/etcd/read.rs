//! Reads keys at any kept revision, and their values.

use std::{
    cmp::Ordering,
    ops::ControlFlow::{Break, Continue},
};

use bytes::Bytes;

use super::{
    answer::{Entry, Outcome, Place, Record, Refusal, Revision, Stop},
    draft::{Draft, Flow, WORK_UNIT_BYTES},
    layout::{self, Kind},
    request::{Range, SortBy, Span},
};
use crate::shard::{cell, view::View as _};

/// The revision of a read that sees all changes, also those of its own request.
pub(super) const NEWEST: Revision = Revision::MAX;
/// The work of finding a replaced record.
pub(super) const SEEK_WORK: u64 = 8;

impl Draft<'_> {
    /// Visits the keys of a span that exist at a revision. A key is still [encoded](layout::read_key),
    /// because a count does not need it.
    pub(super) fn visit(
        &self,
        span: &Span,
        at: Revision,
        visit: &mut dyn FnMut(&[u8], Record) -> Flow,
    ) -> Result<(), Stop> {
        self.scan_newest(span, &mut |column, encoded| {
            let mut record: Record = layout::decode_cell(encoded)?;
            match self.free_tombstones.get().checked_sub(1).filter(|_| !record.is_live()) {
                Some(left) => self.free_tombstones.set(left),
                None => self.spend_work(1)?,
            }
            if record.place.0 > at {
                record = self.replaced_at(&layout::read_key(&column[1..])?, at)?;
            }
            if record.is_live() { visit(&column[1..], record) } else { Ok(Continue(())) }
        })
    }

    /// Visits the newest records and the tombstones of a span, each with its column and its encoding.
    pub(super) fn scan_newest(
        &self,
        span: &Span,
        see: &mut dyn FnMut(&[u8], &[u8]) -> Flow,
    ) -> Result<(), Stop> {
        let from = self.row.cell(Kind::Newest).key(&span.key);
        match &*span.end {
            [] => match self.cells.get(&from.0)? {
                Some(encoded) => see(&from.0[self.row.start.len()..], &encoded).map(drop),
                None => Ok(()),
            },
            [0] => self.scan(from, self.row.cell(Kind::Newest).end(), see),
            end => self.scan(from, self.row.cell(Kind::Newest).key(end), see),
        }
    }

    /// Returns the record that a key had at a revision before its newest change, or else a tombstone.
    pub(super) fn replaced_at(&self, key: &[u8], at: Revision) -> Result<Record, Stop> {
        self.spend_work(SEEK_WORK)?;
        let (mut found, end) = (Record::default(), self.row.cell(Kind::Replaced).key(key).end());
        self.scan(self.row.replaced(key, (at, u32::MAX)), end, &mut |_, encoded| {
            found = layout::decode_cell(encoded)?;
            Ok(Break(()))
        })?;
        Ok(found)
    }

    fn value_at(&self, place: Place) -> Result<Bytes, Stop> {
        let encoded = self.cells.get(&self.row.cell(Kind::Value).place(place).0)?;
        let encoded = encoded.ok_or(Refusal::Compacted(self.head.compacted))?;
        Ok(encoded.slice_ref(cell::read(&encoded)?.1))
    }

    /// Returns a value that the request itself needs.
    pub(super) fn value(&self, record: &Record) -> Result<Bytes, Stop> {
        self.spend_work(u64::from(record.value_bytes) / WORK_UNIT_BYTES)?;
        if record.value_bytes == 0 { Ok(Bytes::new()) } else { self.value_at(record.place) }
    }

    /// Gives an entry of the answer its value, if there is room.
    pub(super) fn fill(&self, entry: &mut Entry) -> Result<(), Stop> {
        if entry.value.is_none() && self.take_room(entry.record.value_bytes as usize).is_ok() {
            entry.value = Some(self.value_at(entry.record.place)?);
        }
        Ok(())
    }

    pub(super) fn values(&self, places: &[Place]) -> Result<Vec<Bytes>, Stop> {
        let mut values = Vec::with_capacity(places.len());
        for place in places {
            let value = self.value_at(*place)?;
            let has_room = self.take_room(value.len()).is_ok();
            values.extend((has_room || values.is_empty()).then_some(value));
            if !has_room {
                break;
            }
        }
        Ok(values)
    }

    /// Filters the keys of a range, sorts them, and cuts them at the limit. The count ignores all three.
    pub(super) fn range(&self, range: &Range) -> Result<Outcome, Stop> {
        let at = if range.revision > 0 { range.revision } else { NEWEST };
        let limit = usize::try_from(range.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        let is_in_order = range.sort_by == SortBy::Key && !range.is_descending;
        let known_count = self.known_count(range, at)?;
        let (mut entries, mut count, mut selected) = (Vec::new(), 0, 0);
        self.visit(&range.span, at, &mut |key, record| {
            count += 1;
            if !selects(range, &record) {
                return Ok(Continue(()));
            }
            selected += 1;
            if is_in_order && selected > limit {
                return Ok(if known_count.is_some() { Break(()) } else { Continue(()) });
            }
            let mut entry = Entry::new(layout::read_key(key)?, record);
            if range.sort_by == SortBy::Value {
                entry.value = Some(self.value(&record)?);
            }
            self.take_room(entry.size_bytes())?;
            entries.push(entry);
            if entries.len() / 2 > limit {
                self.keep_first(range, limit, &mut entries);
            }
            Ok(Continue(()))
        })?;
        if !is_in_order {
            self.keep_first(range, limit, &mut entries);
        }
        if range.keys_only {
            entries.iter_mut().for_each(|entry| entry.value = Some(Bytes::new()));
        }
        Ok(Outcome::Range { entries, count: known_count.unwrap_or(count), has_more: selected > limit })
    }

    /// Derives the count of a range from that of an earlier page.
    fn known_count(&self, range: &Range, at: Revision) -> Result<Option<i64>, Stop> {
        let Some((key, mut count)) = range.counted.clone() else { return Ok(None) };
        if key < range.span.key {
            self.visit(&Span::new(key, range.span.key.clone()), at, &mut |_, _| {
                count = count.saturating_sub(1);
                Ok(Continue(()))
            })?;
        }
        Ok(Some(count))
    }

    /// Sorts entries, and gives back the room of those beyond the limit.
    fn keep_first(&self, range: &Range, limit: usize, entries: &mut Vec<Entry>) {
        entries.sort_unstable_by(|one, other| order(range, one, other).then_with(|| one.key.cmp(&other.key)));
        let freed: usize = entries.drain(limit.min(entries.len())..).map(|entry| entry.size_bytes()).sum();
        self.room_bytes.set(self.room_bytes.get() + freed);
    }
}

fn selects(range: &Range, record: &Record) -> bool {
    let within = |(least, most): (Revision, Revision), own| least <= own && (most == 0 || own <= most);
    !range.count_only
        && within(range.mod_revisions, record.place.0)
        && within(range.create_revisions, record.create_revision)
}

fn order(range: &Range, one: &Entry, other: &Entry) -> Ordering {
    let ascending = match range.sort_by {
        SortBy::Key => one.key.cmp(&other.key),
        SortBy::Version => one.record.version.cmp(&other.record.version),
        SortBy::CreateRevision => one.record.create_revision.cmp(&other.record.create_revision),
        SortBy::ModRevision => one.record.place.0.cmp(&other.record.place.0),
        SortBy::Value => one.value.cmp(&other.value),
    };
    if range.is_descending { ascending.reverse() } else { ascending }
}
