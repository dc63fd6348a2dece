//! The key under which watchers share the text of many events.
//!
//! A watcher builds the key from the events that it has selected and may see. Equal keys thus mean equal
//! texts, whatever the watchers' permissions and filters are. For example, a transaction writes `a` and `b`.
//! Root's key names both cells. The key of a token that may see only `a` names one, so that token cannot get
//! root's text. A key has all that an event shows, except for what the cell's version and time stand for.

use std::sync::Arc;

use quoring_api::{changes::EventKind, command::Cell};

use super::events;
use crate::cluster::router::watch::{Change, Selection};

/// The most bytes of events that a watcher copies for itself. For so few, a copy costs less than a key.
const MAX_UNSHARED_EVENT_BYTES: usize = 32 << 10;

/// The form of a text.
#[derive(Clone, Copy)]
pub(super) enum Format<'a> {
    Stream,
    /// A page, with the text after its events.
    Page(&'a str),
}

/// Returns the key of the selected events of changes; `None` if they are too small to share.
pub(super) fn of_changes(
    changes: &[Arc<Change>],
    selection: &Selection,
    values: bool,
    format: Format<'_>,
) -> Option<Arc<[u8]>> {
    let bytes = changes.iter().map(|change| change.of_row.size_bytes()).sum();
    let mut key = Key::begin(bytes, selection, values, format)?;
    for change in changes.iter().map(|change| &change.of_row) {
        key.push_texts(&["change", &change.row]);
        key.push_numbers(change.txn.iter().flat_map(|txn| [txn.stamp, txn.nonce]));
        for event in change.events.iter().flatten().filter(|event| selection.has_event(event)) {
            key.push_texts(&[events::name(event), &event.column]);
            match &event.kind {
                EventKind::Put(cell) | EventKind::PutLarge(cell) => key.push_cell(cell),
                EventKind::Delete(version) | EventKind::Expire(version) => key.push_numbers([*version]),
            }
        }
    }
    Some(key.0.into())
}

/// Returns the key of a page of a snapshot; `None` if the page is too small to share.
pub(super) fn of_cells(
    rows: &[(String, Vec<(String, Cell)>)],
    selection: &Selection,
    values: bool,
) -> Option<Arc<[u8]>> {
    let cells = || rows.iter().flat_map(|(row, cells)| cells.iter().map(move |cell| (row, cell)));
    let bytes = cells().map(|(row, (column, cell))| row.len() + column.len() + cell.bytes.len()).sum();
    let mut key = Key::begin(bytes, selection, values, Format::Stream)?;
    for (row, cells) in rows {
        key.push_texts(&["row", row]);
        for (column, cell) in cells {
            key.push_texts(&["cell", column]);
            key.push_cell(cell);
        }
    }
    Some(key.0.into())
}

/// A sequence of texts and numbers. Each begins with a byte that no UTF-8 has, so no name can imitate others.
struct Key(Vec<u8>);

impl Key {
    fn begin(event_bytes: usize, selection: &Selection, values: bool, format: Format<'_>) -> Option<Self> {
        let mut key = (event_bytes > MAX_UNSHARED_EVENT_BYTES).then(|| Self(Vec::new()))?;
        key.push_texts(&[&selection.table]);
        if let Format::Page(end) = format {
            key.push_texts(&[end]);
        }
        key.push_numbers([values.into()]);
        Some(key)
    }

    fn push_texts(&mut self, texts: &[&str]) {
        for text in texts {
            self.0.push(0xFF);
            self.0.extend_from_slice(text.as_bytes());
        }
    }

    fn push_numbers(&mut self, numbers: impl IntoIterator<Item = u64>) {
        for number in numbers {
            self.0.push(0xFE);
            self.0.extend_from_slice(&number.to_le_bytes());
        }
    }

    fn push_cell(&mut self, cell: &Cell) {
        self.push_numbers([cell.version, cell.written_at.0, cell.bytes.len() as u64]);
        self.push_numbers(cell.expires_at.map(|at| at.0));
    }
}
