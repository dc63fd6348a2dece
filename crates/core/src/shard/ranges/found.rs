//! What the ranges of a transaction have found: how the parts of the shards are joined, limited and judged.

use quoring_api::{
    command::{Cell, ScannedRow},
    ids::GroupId,
    names::CELL_OVERHEAD_BYTES,
    transaction::MAX_TXN_BYTES,
};
use serde::{Deserialize, Serialize};

use super::range::Range;
use crate::shard::leases::split_note;

/// The most lists and conditions on ranges in one transaction.
pub const MAX_TXN_RANGES: usize = 100;

/// The most cells in all ranges of one transaction. They may have [`MAX_TXN_BYTES`].
pub const MAX_RANGE_CELLS: usize = 10_000;

/// The most bytes that are read without a preview, by which the gateway reserves memory.
pub const MAX_UNPREVIEWED_BYTES: usize = 64 << 10;

/// The outcome of a transaction's ranges, in some shards or in all.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Found {
    /// The rows of each range, in its order. Empty ranges at the end may be left out.
    Rows(Vec<Vec<ScannedRow>>),
    /// The condition with this index among the ranges does not hold.
    Failed(u32),
    /// The ranges exceed their limits. Only a preview decides that, so it never depends on the shards' arcs.
    TooLarge,
    /// The gateway has to preview the ranges, and to try again. These shards need [hints](super::Extension).
    Unread(Vec<GroupId>),
}

impl Default for Found {
    fn default() -> Self {
        Self::Rows(Vec::new())
    }
}

impl Found {
    /// Returns whether the ranges let their transaction commit, as far as they are known.
    pub fn is_accepted(&self) -> bool {
        matches!(self, Self::Rows(_))
    }

    /// Adds the part of a further shard.
    pub fn add(&mut self, part: Found, ranges: &[Range], is_previewed: bool) {
        match (&mut *self, part) {
            (Self::Rows(all), Self::Rows(part)) => {
                all.resize_with(ranges.len(), Vec::new);
                let mut amount = Amount::default();
                for ((rows, more), range) in all.iter_mut().zip(part).zip(ranges) {
                    rows.extend(more);
                    rows.sort_by(|a, b| if range.reverse { b.row.cmp(&a.row) } else { a.row.cmp(&b.row) });
                    rows.truncate(range.limit.map_or(usize::MAX, |limit| limit as usize));
                    amount.add_rows(rows);
                }
                if !amount.fits(is_previewed) {
                    *self = Self::Unread(Vec::new());
                }
            }
            (Self::Rows(_), other) => *self = other,
            (Self::Unread(all), Self::Unread(more)) => all.extend(more),
            _ => {}
        }
    }

    /// Judges the conditions, once all parts are added. Only the lists keep their rows.
    pub fn judge(self, ranges: &[Range]) -> Self {
        let Self::Rows(mut all) = self else { return self };
        all.resize_with(ranges.len(), Vec::new);
        for (index, (rows, range)) in all.iter_mut().zip(ranges).enumerate() {
            // Rows have gone since the preview, so the list reaches beyond the names that were read.
            if range.narrowed.is_some() && !range.is_cut(rows) {
                return Self::Unread(Vec::new());
            }
            if !range.holds(rows) {
                return Self::Failed(index as u32);
            }
            if !range.is_list() {
                rows.clear();
            }
        }
        while all.pop_if(|rows| rows.is_empty()).is_some() {}
        Self::Rows(all)
    }
}

/// Counts cells against the limits of ranges.
#[derive(Debug, Clone, Copy, Default)]
pub struct Amount {
    cells: usize,
    bytes: usize,
}

impl Amount {
    pub fn add_rows(&mut self, rows: &[ScannedRow]) {
        for ScannedRow { row, columns, too_large, .. } in rows {
            self.cells += if *too_large { MAX_RANGE_CELLS + 1 } else { 0 };
            columns.iter().for_each(|(column, cell)| self.add_cell(row, column, cell));
        }
    }

    pub(super) fn add_cell(&mut self, row: &str, column: &str, cell: &Cell) {
        let content_type = split_note(cell).1.unwrap_or_default();
        self.cells += 1;
        self.bytes += CELL_OVERHEAD_BYTES + row.len() + column.len() + content_type.len() + cell.bytes.len();
    }

    /// Returns whether a transaction may read that much, with or without a preview.
    pub fn fits(self, is_previewed: bool) -> bool {
        let most_bytes = if is_previewed { MAX_TXN_BYTES } else { MAX_UNPREVIEWED_BYTES };
        self.cells <= MAX_RANGE_CELLS && self.bytes <= most_bytes
    }
}
