//! A shard's change log, as gateways ask for it. `shard::changes` says what is logged, and why nothing is
//! missed.

use serde::{Deserialize, Serialize};

use crate::{
    ids::{KeyRange, Position},
    row::{Cell, Version},
    transaction::TxnId,
};

/// The largest value that an event carries, in bytes.
pub const MAX_EVENT_VALUE_BYTES: usize = 256 << 10;
/// The longest prefix of a [`Scope`], in bytes.
pub const MAX_SCOPE_PREFIX_BYTES: usize = 128;
/// What an event counts for in [`CellEvent::size_bytes`], besides its texts and its value.
const EVENT_OVERHEAD_BYTES: usize = 32;

/// From cluster version 8, a row's name and this character make the prefix that stands for that row. The rows
/// that begin with that prefix are logged too, but there are hardly any.
pub const END_OF_ROW: char = char::MAX;

/// Returns whether the prefix of a scope or of a query stands for a row.
pub fn selects(prefix: &str, row: &str) -> bool {
    row.starts_with(prefix) || prefix.strip_suffix(END_OF_ROW) == Some(row)
}

/// The rows whose changes a shard logs for its watchers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Scope {
    /// The table.
    pub table: String,
    /// The beginning of the rows' names; empty for all rows.
    pub prefix: String,
}

/// Reads a page of the changes in an arc within one shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeQuery {
    /// The subscription on which the reader relies.
    pub scope: Scope,
    /// Only rows with this prefix, which begins with that of the scope.
    pub prefix: String,
    /// Only rows in this arc.
    pub key_range: KeyRange,
    /// Only changes above these numbers, each of which holds from its position up to the next. `None` asks
    /// for no changes, but for a number that covers every acknowledged write.
    pub after: Option<Vec<(Position, Version)>>,
    /// The page ends once it has about this many bytes.
    pub max_bytes: u32,
    /// If this is set, the leader waits for a change until only this many milliseconds are left before the
    /// deadline.
    pub spare_ms: Option<u32>,
}

/// The reply to a [`ChangeQuery`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeReply {
    /// The shard has no subscription for the scope.
    Unwatched,
    /// The log may lack changes above the numbers, or the shard has never given out those numbers.
    Lost,
    /// The changes.
    Page(ChangePage),
}

/// All selected changes above the numbers of a query, up to `reached`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangePage {
    /// The changes, by ascending numbers.
    pub changes: Vec<RowChange>,
    /// The number up to which the page is complete.
    pub reached: Version,
    /// Whether the reader should renew the subscription.
    pub needs_renewal: bool,
}

/// What one write, or one expiry, has done to a row of one table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowChange {
    /// Its place in the log. At any position of the ring, numbers only rise.
    pub number: Version,
    /// The position of the row.
    pub position: Position,
    /// The row.
    pub row: String,
    /// The transaction that the write belongs to.
    pub txn: Option<TxnId>,
    /// The events; `None` if they were too many to log.
    pub events: Option<Vec<CellEvent>>,
}

/// What has happened to one cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CellEvent {
    /// The column.
    pub column: String,
    /// The event.
    pub kind: EventKind,
}

/// The kind of a [`CellEvent`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventKind {
    /// The cell was written.
    Put(Cell),
    /// The cell was written, with a value over [`MAX_EVENT_VALUE_BYTES`]. The event has an empty one.
    PutLarge(Cell),
    /// The cell was removed by the write with this version.
    Delete(Version),
    /// The cell with this version has expired.
    Expire(Version),
}

impl CellEvent {
    /// Returns the event of a cell that was written.
    pub fn put(column: String, mut cell: Cell) -> Self {
        if cell.bytes.len() <= MAX_EVENT_VALUE_BYTES {
            return Self { column, kind: EventKind::Put(cell) };
        }
        cell.bytes = bytes::Bytes::new();
        Self { column, kind: EventKind::PutLarge(cell) }
    }

    /// Returns the bytes that the event counts for.
    pub fn size_bytes(&self) -> usize {
        let of_cell = match &self.kind {
            EventKind::Put(cell) | EventKind::PutLarge(cell) => {
                cell.bytes.len() + cell.content_type.as_ref().map_or(0, String::len)
            }
            EventKind::Delete(_) | EventKind::Expire(_) => 0,
        };
        EVENT_OVERHEAD_BYTES + self.column.len() + of_cell
    }
}

impl RowChange {
    /// Returns the bytes that the change counts for. Each event is shown with the name of its row.
    pub fn size_bytes(&self) -> usize {
        let events = self.events.iter().flatten().map(|event| self.row.len() + event.size_bytes());
        EVENT_OVERHEAD_BYTES + events.sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{fixed_bytes::check_variants, row::Timestamp};

    #[test]
    fn changes_have_fixed_bytes() {
        let cell = Cell {
            version: 1,
            written_at: Timestamp(2),
            expires_at: None,
            content_type: None,
            bytes: "v".into(),
        };
        check_variants(&[
            (EventKind::Put(cell.clone()), "00 | 01 02 00 00 01 'v'"),
            (EventKind::PutLarge(cell), "01 | 01 02 00 00 01 'v'"),
            (EventKind::Delete(300), "02 | ac02"),
            (EventKind::Expire(300), "03 | ac02"),
        ]);
        let events = Some(vec![CellEvent { column: "c".into(), kind: EventKind::Delete(7) }]);
        let txn = Some(TxnId { home: Position(4), stamp: 5, nonce: 6 });
        let changes = vec![RowChange { number: 2, position: Position(3), row: "r".into(), txn, events }];
        check_variants(&[
            (ChangeReply::Unwatched, "00"),
            (ChangeReply::Lost, "01"),
            (
                ChangeReply::Page(ChangePage { changes, reached: 8, needs_renewal: true }),
                "02 | 01 | 02 03 01 'r' | 01 04 05 06 | 01 01 01 'c' 02 07 | 08 | 01",
            ),
        ]);
    }
}
