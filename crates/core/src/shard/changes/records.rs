//! The records of the change log. One record has the changes of one entry, so that a write pays for a copy
//! and not for a key of its own. Its key has its highest number, and all its numbers are above those of the
//! record before it.

use std::ops::ControlFlow;

use bytes::Bytes;
use quoring_api::{
    changes::{CellEvent, RowChange},
    command::Version,
    format,
    ids::{GroupId, Position},
    transaction::TxnId,
};

use crate::shard::{
    keys,
    meta::Meta,
    view::{Fatal, State, View, try_scan},
};

/// The bytes of records that a shard keeps.
pub const MAX_CHANGE_LOG_BYTES: u64 = 32 << 20;
/// The log is trimmed once it is this much larger, so that few writes pay for a scan.
const TRIM_SLACK_BYTES: u64 = 256 << 10;
/// The age at which a record is removed, milliseconds. A slow reader's position is older than its sending.
const RECORD_LIFE_MS: u64 = 30 * 60_000;
/// The least interval between two removals of old records, milliseconds.
const TRIM_INTERVAL_MS: u64 = 60_000;
/// The most records that one step removes.
const TRIM_STEP_RECORDS: usize = 16_384;
/// The size at which a record takes no further write, bytes.
const RECORD_BYTES: usize = 256 << 10;

const FORMAT: u8 = 1;

/// A change within a record. Its events are decoded only for a reader that wants them.
#[derive(Debug, Clone, Copy)]
pub(super) struct Item<'r> {
    pub(super) number: Version,
    pub(super) position: Position,
    pub(super) table: &'r str,
    pub(super) row: &'r str,
    pub(super) body: &'r [u8],
}

/// Encodes the body of an [`Item`].
pub(super) fn encode_body(txn: Option<TxnId>, events: Option<&[CellEvent]>) -> Vec<u8> {
    format::encode_plain(&(txn, events), &[])
}

impl Item<'_> {
    /// Appends the item to a list of items.
    pub(super) fn encode(&self, items: &mut Vec<u8>) {
        let head = (self.number, self.position, self.table, self.row, self.body.len() as u64);
        items.extend_from_slice(&format::encode_plain(&head, &[]));
        items.extend_from_slice(self.body);
    }

    pub(super) fn to_change(self) -> Result<RowChange, Fatal> {
        let (txn, events) = format::decode_plain(self.body).map_err(unreadable)?;
        Ok(RowChange { number: self.number, position: self.position, row: self.row.to_owned(), txn, events })
    }
}

/// Decodes a list of items.
pub(super) fn items(mut rest: &[u8]) -> Result<Vec<Item<'_>>, Fatal> {
    let mut items = Vec::new();
    while !rest.is_empty() {
        let ((number, position, table, row, length), behind) =
            postcard::take_from_bytes::<(_, _, _, _, u64)>(rest).map_err(unreadable)?;
        let parts = usize::try_from(length).ok().and_then(|length| behind.split_at_checked(length));
        let (body, behind) = parts.ok_or_else(|| unreadable("a change is cut off"))?;
        items.push(Item { number, position, table, row, body });
        rest = behind;
    }
    Ok(items)
}

/// A stored record.
pub(super) struct Record<'r> {
    /// Its highest number.
    pub(super) number: Version,
    /// A bit for the class of each scope that it has changes of.
    pub(super) scopes: u64,
    /// The shard's elapsed time when it was written.
    pub(super) at_ms: u64,
    pub(super) items: &'r [u8],
    size_bytes: u64,
}

impl<'r> Record<'r> {
    fn decode(key: &[u8], value: &'r [u8]) -> Result<Self, Fatal> {
        let ((scopes, at_ms), items) = format::decode_prefix::<FORMAT, _>(value).map_err(unreadable)?;
        Ok(Self {
            number: keys::read_change_record(key)?,
            scopes,
            at_ms,
            items,
            size_bytes: value.len() as u64,
        })
    }
}

/// Returns a bit for the class of each scope whose changes a key and its value add to the log.
pub fn scopes_of(key: &[u8], value: &[u8]) -> u64 {
    if keys::is_change_record(key) { Record::decode(key, value).map_or(0, |record| record.scopes) } else { 0 }
}

/// Visits the records that have numbers above `after`, in order.
pub(super) fn scan(
    view: &(impl View + ?Sized),
    group: GroupId,
    after: Version,
    mut visit: impl FnMut(Record<'_>) -> Result<ControlFlow<()>, Fatal>,
) -> Result<(), Fatal> {
    let (from, to) = keys::change_records(group, after.saturating_add(1));
    try_scan(view, (&from, &to), false, |key, value| visit(Record::decode(key, value)?))
}

/// A record that is not stored yet.
#[derive(Default)]
pub(super) struct Pending {
    pub(super) number: Version,
    pub(super) scopes: u64,
    pub(super) items: Vec<u8>,
}

impl Pending {
    /// Adds an item, whose number is not below that of the last one.
    pub(super) fn push(&mut self, item: &Item<'_>) {
        self.number = item.number;
        item.encode(&mut self.items);
    }

    pub(super) fn is_full(&self) -> bool {
        self.items.len() >= RECORD_BYTES
    }

    /// Stores the record, if it has an item. No later item may have its number.
    pub(super) fn store(
        self,
        state: &mut (impl State + ?Sized),
        group: GroupId,
        meta: &mut Meta,
        at_ms: u64,
    ) {
        if self.items.is_empty() {
            return;
        }
        let value = Bytes::from(format::encode_plain(&(FORMAT, self.scopes, at_ms), &self.items));
        if meta.watched.log_bytes == 0 {
            meta.watched.log_due_ms = at_ms.saturating_add(RECORD_LIFE_MS);
        }
        meta.watched.log_bytes += value.len() as u64;
        state.put(keys::change_record(group, self.number), value);
    }
}

/// Removes the oldest records, if the log is too large.
pub(super) fn trim_large(
    state: &mut (impl State + ?Sized),
    group: GroupId,
    meta: &mut Meta,
) -> Result<(), Fatal> {
    if meta.watched.log_bytes > MAX_CHANGE_LOG_BYTES + TRIM_SLACK_BYTES {
        trim(state, group, meta)
    } else {
        Ok(())
    }
}

/// Removes the records that are too old.
pub(in crate::shard) fn trim_old(
    state: &mut (impl State + ?Sized),
    group: GroupId,
    meta: &mut Meta,
) -> Result<(), Fatal> {
    let is_due = meta.watched.log_bytes > 0 && meta.watched.log_due_ms <= meta.elapsed_ms;
    if is_due { trim(state, group, meta) } else { Ok(()) }
}

fn trim(state: &mut (impl State + ?Sized), group: GroupId, meta: &mut Meta) -> Result<(), Fatal> {
    let (now_ms, log, mut removed) = (meta.elapsed_ms, &mut meta.watched, Vec::new());
    scan(state, group, log.trimmed, |record| {
        let ends_ms = record.at_ms.saturating_add(RECORD_LIFE_MS);
        let rest_bytes = log.log_bytes.saturating_sub(record.size_bytes);
        if ends_ms > now_ms && rest_bytes < MAX_CHANGE_LOG_BYTES {
            log.log_due_ms = ends_ms.saturating_add(TRIM_INTERVAL_MS);
            return Ok(ControlFlow::Break(()));
        }
        (log.log_bytes, log.trimmed) = (rest_bytes, record.number);
        removed.push(record.number);
        Ok(if removed.len() < TRIM_STEP_RECORDS { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    removed.into_iter().for_each(|number| state.delete(keys::change_record(group, number)));
    Ok(())
}

fn unreadable(error: impl std::fmt::Display) -> Fatal {
    Fatal(format!("read the change log: {error}"))
}
