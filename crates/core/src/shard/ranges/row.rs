//! Reads a range of one name by the keys of its row, so that it needs neither the name index nor the pending
//! index, and no preview while a shard builds them.
//!
//! The row's cells are what the name index would list, in the same order, and its intent is the only one that
//! can change them. Older binaries would answer `Unread` or `Locked` without those indexes, and would start
//! them. A shard therefore goes this way only after its [switch](crate::shard::revision) to cluster version
//! 14, which all its replicas apply at the same entry.

use quoring_api::{
    ids::{KeyRange, Position},
    partitioner::AnyPartitioner,
};

use super::{extension::Extension, range::Range};
use crate::shard::{
    intent::Intent,
    keys,
    meta::Meta,
    view::{Fatal, View},
};

/// Returns the name of a range that the shard reads as a row.
pub(super) fn name<'r>(meta: &Meta, range: &'r Range) -> Option<&'r str> {
    range.row().filter(|_| meta.has_version_14)
}

/// Returns whether an intent would change a row in a table.
pub(super) fn may_change(
    view: &dyn View,
    meta: &Meta,
    table: &str,
    position: Position,
    row: &str,
) -> Result<bool, Fatal> {
    if meta.txn_and_index.intents == 0 {
        return Ok(false);
    }
    let Some(intent) = view.get(&keys::intent(position, row))? else { return Ok(false) };
    let cells = keys::at_row(table, position, row);
    Ok(Intent::decode(&intent)?.changes.iter().any(|(key, _)| key.starts_with(&cells)))
}

impl Extension {
    /// Works as [`Self::parts`], without the rows of other shards.
    pub(in crate::shard) fn own_parts(
        &self,
        partitioner: AnyPartitioner,
        meta: &Meta,
    ) -> impl Iterator<Item = (usize, &Range, KeyRange)> {
        self.parts(partitioner).filter(move |(_, range, arc)| {
            name(meta, range).is_none_or(|row| arc.contains(partitioner.position(row)))
        })
    }

    /// Returns false if the shard reads nothing but rows. A step with an arc and no range starts the indexes.
    pub(super) fn needs_indexes(&self, meta: &Meta) -> bool {
        self.arc.is_some()
            && (self.ranges.is_empty() || self.ranges.iter().any(|range| name(meta, range).is_none()))
    }
}
