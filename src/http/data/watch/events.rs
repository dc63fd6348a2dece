//! The events of changes in JSON. No name or value can end an event's line ([`json_line`]).

use bytes::Bytes;
use quoring_api::{
    changes::{CellEvent, EventKind},
    transaction::TxnId,
};
use serde::{Serialize, Serializer, ser::SerializeMap as _};

use crate::{
    cluster::router::watch::{Change, Selection},
    http::data::cell_json::CellJson,
    runtime::json_line,
};

/// The most bytes around the data of an event, in a stream or in a page.
pub(super) const FRAME_BYTES: usize = 32;

struct EventJson<'a> {
    row: &'a str,
    event: &'a CellEvent,
    txn: Option<TxnId>,
    values: bool,
}

impl Serialize for EventJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut members = serializer.serialize_map(None)?;
        members.serialize_entry("row", self.row)?;
        members.serialize_entry("column", &self.event.column)?;
        match &self.event.kind {
            EventKind::Put(cell) => {
                CellJson { cell, lease: None, with_value: self.values }.add_to(&mut members)?
            }
            EventKind::PutLarge(cell) => {
                if self.values {
                    members.serialize_entry("too_large", &true)?;
                }
                CellJson { cell, lease: None, with_value: false }.add_to(&mut members)?;
            }
            EventKind::Delete(version) | EventKind::Expire(version) => {
                members.serialize_entry("version", version)?
            }
        }
        if let Some(TxnId { stamp, nonce, .. }) = self.txn {
            members.serialize_entry("txn", &format_args!("{stamp:016x}{nonce:016x}"))?;
        }
        members.end()
    }
}

/// Returns the name of an event.
pub(super) fn name(event: &CellEvent) -> &'static str {
    match event.kind {
        EventKind::Put(_) | EventKind::PutLarge(_) => "put",
        EventKind::Delete(_) => "delete",
        EventKind::Expire(_) => "expire",
    }
}

/// Returns the data of an event: an object with at least one member.
pub(super) fn data(row: &str, event: &CellEvent, txn: Option<TxnId>, values: bool) -> Bytes {
    json_line::to_vec(&EventJson { row, event, txn, values }).into()
}

/// Visits the name and the data of each selected event of a change. The watchers of a change share its text.
pub(super) fn visit(
    change: &Change,
    selection: &Selection,
    values: bool,
    mut visit: impl FnMut(&'static str, &[u8]),
) {
    let (of_row, events) = (&change.of_row, change.of_row.events.as_deref().unwrap_or_default());
    let render = |event| data(&of_row.row, event, of_row.txn, values);
    let shared = values.then(|| change.rendered.get_or_init(|| events.iter().map(render).collect()));
    for (index, event) in events.iter().enumerate().filter(|(_, event)| selection.has_event(event)) {
        match shared {
            Some(rendered) => visit(name(event), &rendered[index]),
            None => visit(name(event), &render(event)),
        }
    }
}
