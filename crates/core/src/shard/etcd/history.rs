//! Reads the history for watches. A page has whole revisions, because a client resumes after a revision.
//!
//! A narrow span's changes are found through its keys, so a watch of a quiet key skips the changes of others.
//! **The keys' records name every change from `whole_from` on.** A change leaves a newest record, which the
//! key's next change keeps as a replaced one. The sweep removes a record only with its own change or with a
//! later one, and moves `whole_from` beyond that change. For example, `k` is put at 5, deleted at 7 and put
//! at 9. The sweep of 7 removes the record of 5 and sets `whole_from` to 8, and the record of 9 stays.

use std::ops::ControlFlow::{Break, Continue};

use super::{
    answer::{Entry, Event, Page, Place, Record, Refusal, Revision, Stop, require},
    draft::{Draft, Flow},
    layout::{self, Kind, Logged},
    request::{History, Span},
};
use crate::shard::view::{Fatal, View as _};

/// The number of changes after which a page ends with its revision, even if it has selected none.
const HISTORY_PAGE_CHANGES: usize = 16_384;
/// The most records that a search through a span's keys visits, before the page scans all changes instead.
const HISTORY_KEY_RECORDS: Revision = 2_048;
/// The values that a page may have beyond its room, so that the largest put fits with its predecessor.
const HISTORY_OVERRUN_BYTES: usize = 3 << 20;

impl Draft<'_> {
    /// Reads revisions until the room is used up. The last revision may exceed the room.
    pub(super) fn history(&self, History { span, after, until, .. }: &History) -> Result<Page, Stop> {
        let first = after.saturating_add(1).max(1);
        require(first >= self.head.whole_from, Refusal::Compacted(self.head.compacted))?;
        let mut page = Page { events: Vec::new(), reached: self.head.revision.min(*until).max(*after) };
        if page.reached < first {
            return Ok(page);
        }
        let (mut changes, mut bytes, mut revision) = (0, 0, *after);
        self.visit_changes(span, first, page.reached, &mut |encoded| {
            let (key, record, old): Logged = layout::decode_cell(encoded)?;
            let is_next = std::mem::replace(&mut revision, record.place.0) < record.place.0;
            if is_next && (changes >= HISTORY_PAGE_CHANGES || bytes > self.room_bytes.get()) {
                page.reached = record.place.0 - 1;
                return Ok(Break(()));
            }
            changes += 1;
            if span.contains(&key) {
                let previous = old.filter(Record::is_live).map(|old| Entry::new(key.clone(), old));
                let event = Event { entry: Entry::new(key, record), previous };
                bytes += event.size_bytes() + record.value_bytes as usize;
                bytes += old.map_or(0, |old| old.value_bytes as usize);
                page.events.push(event);
            }
            Ok(Continue(()))
        })?;
        self.room_bytes.set(self.room_bytes.get().saturating_add(HISTORY_OVERRUN_BYTES));
        for Event { entry, previous } in &mut page.events {
            [entry].into_iter().chain(previous).try_for_each(|entry| self.fill(entry))?;
        }
        Ok(page)
    }

    /// Visits the changes from `first` to `last` in their order. It may leave out those of other spans.
    fn visit_changes(
        &self,
        span: &Span,
        first: Revision,
        last: Revision,
        visit: &mut dyn FnMut(&[u8]) -> Flow,
    ) -> Result<(), Stop> {
        let change = |place| self.row.cell(Kind::Change).place(place);
        let Some(places) = self.places_by_keys(span, first, last)? else {
            return self
                .scan(change((first, 0)), change((last.saturating_add(1), 0)), &mut |_, it| visit(it));
        };
        for place in places {
            let encoded = self.cells.get(&change(place).0)?;
            if visit(&encoded.ok_or_else(|| Fatal("find a change of a keyspace".into()))?)?.is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Returns the sorted places of a span's changes, unless a scan of all changes is cheaper.
    fn places_by_keys(
        &self,
        span: &Span,
        first: Revision,
        last: Revision,
    ) -> Result<Option<Vec<Place>>, Stop> {
        let (mut left, mut places) = (HISTORY_KEY_RECORDS.min((last - first) / 2), Vec::new());
        if left == 0 || *span == Span::all() {
            return Ok(None);
        }
        let mut note = |encoded: &[u8]| -> Result<Option<Revision>, Stop> {
            let place = layout::decode_cell::<Record>(encoded)?.place;
            places.extend((first..=last).contains(&place.0).then_some(place));
            left -= 1;
            Ok((left >= 0).then_some(place.0))
        };
        self.scan_newest(span, &mut |column, encoded| {
            let Some(newest) = note(encoded)? else { return Ok(Break(())) };
            if newest >= first {
                let key = layout::read_key(&column[1..])?;
                let [from, to] = [last, first - 1].map(|at| self.row.replaced(&key, (at, u32::MAX)));
                self.scan(from, to, &mut |_, it| Ok(note(it)?.map_or(Break(()), |_| Continue(()))))?;
            }
            Ok(Continue(()))
        })?;
        places.sort_unstable();
        Ok((left >= 0).then_some(places))
    }
}
