//! The sizes of changes as a client gets them: escaped, and with the name of the row in each event. A shard
//! counts neither, and cannot begin to, because all its replicas must log the same.

use quoring_api::changes::{EventKind, RowChange};

use crate::runtime::json_size::{self, MAX_ESCAPED_BYTES};

/// The most bytes of names and values that the events of one write may show. Beyond it, the position of a
/// watcher is lost.
const MAX_SHOWN_WRITE_BYTES: usize = 16 << 20;

/// The most bytes of an event's JSON, besides its names and its value.
pub(crate) const EVENT_MEMBERS_BYTES: usize = 192;

/// Returns whether a watcher can be given a change.
pub(super) fn can_be_shown(change: &RowChange) -> bool {
    change.events.is_some()
        && (change.size_bytes() * MAX_ESCAPED_BYTES <= MAX_SHOWN_WRITE_BYTES
            || text_bytes(change) <= MAX_SHOWN_WRITE_BYTES)
}

/// Returns the most bytes that the events of a change have in JSON.
pub(super) fn shown_bytes(change: &RowChange) -> usize {
    text_bytes(change) + change.events.as_ref().map_or(0, Vec::len) * EVENT_MEMBERS_BYTES
}

fn text_bytes(change: &RowChange) -> usize {
    let row = json_size::of_text(&change.row);
    let events = change.events.iter().flatten().map(|event| match &event.kind {
        EventKind::Put(cell) | EventKind::PutLarge(cell) => (&event.column, json_size::of_cell(cell)),
        EventKind::Delete(_) | EventKind::Expire(_) => (&event.column, 0),
    });
    events.map(|(column, value)| row + json_size::of_text(column) + value).sum()
}
