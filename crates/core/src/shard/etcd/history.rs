//! Reads the history for watches. A page has whole revisions, because a client resumes after a revision.

use std::ops::ControlFlow::{Break, Continue};

use super::{
    answer::{Entry, Event, Page, Record, Refusal, Stop, require},
    draft::Draft,
    layout::{self, Kind, Logged},
    request::History,
};

/// The number of changes after which a page ends with its revision, even if it has selected none.
const HISTORY_PAGE_CHANGES: usize = 16_384;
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
        let (mut changes, mut bytes) = (0, 0);
        let [from, to] =
            [first, page.reached.saturating_add(1)].map(|at| self.row.cell(Kind::Change).place((at, 0)));
        self.scan(from, to, &mut |_, encoded| {
            let (key, record, old): Logged = layout::decode_cell(encoded)?;
            if record.place.1 == 0 && (changes >= HISTORY_PAGE_CHANGES || bytes > self.room_bytes.get()) {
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
}
