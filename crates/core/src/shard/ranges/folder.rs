//! Reads the values of a whole folder by one scan of its arc, instead of one lookup for each name.
//!
//! Older binaries apply the same step by the name index, so both ways must visit the same cells in the same
//! order. They do if the index is built and the shard reads the folder's whole arc. Every name of the folder
//! then lies in the shard, where a cell and its entry change in one batch. For example, the arc of `room/7/`
//! has `room/7/bob`, `hall/3/cy` of a folder with the same hash, and `room/7/ann`. The scan drops the second
//! cell and sorts the others, which gives the entries of the index from `room/7/` on.

use std::ops::ControlFlow;

use bytes::Bytes;
use quoring_api::{
    ids::KeyRange,
    lease::LEASE_TABLE,
    names::after_prefix,
    partitioner::{AnyPartitioner, folders},
};

use super::{
    found::MAX_UNPREVIEWED_BYTES,
    range::{Purpose, Range},
};
use crate::shard::{
    keys,
    meta::{Index, Meta},
    view::{Fatal, View, try_scan},
};

/// The bytes of keys and values after which a scan gives way to the index. This bounds the wasted work.
const MAX_FOLDER_SCAN_BYTES: usize = MAX_UNPREVIEWED_BYTES;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StoredCell {
    pub(super) row: String,
    pub(super) column: String,
    pub(super) encoded: Bytes,
}

/// Returns the cells with a range's names in the order of the index; `None` if the index has to be read.
pub(super) fn scan(
    view: &dyn View,
    partitioner: AnyPartitioner,
    meta: &Meta,
    (range, arc): (&Range, KeyRange),
) -> Result<Option<Vec<StoredCell>>, Fatal> {
    let names = range.read_names();
    // A scan for less than all values would read some for nothing, and each may have megabytes.
    let wants_all = partitioner == AnyPartitioner::Folders
        && range.purpose == Purpose::Values
        && range.limit.is_none()
        && folders(&names.from).last() == Some(&names.from)
        && names.to == after_prefix(&names.from);
    // The table of leases has cells that the index leaves out.
    let is_indexed =
        matches!(meta.txn_and_index.index, Index::Sweeping | Index::Complete) && range.table != LEASE_TABLE;
    if !wants_all || !is_indexed || arc != partitioner.arc_of_prefix(&names.from) {
        return Ok(None);
    }
    let ((from, to), mut cells, mut bytes) = (keys::table_in(&range.table, arc), Vec::new(), 0);
    try_scan(view, (&from, &to), false, |key, value| {
        bytes += key.len() + value.len();
        if bytes > MAX_FOLDER_SCAN_BYTES {
            return Ok(ControlFlow::Break(()));
        }
        let name = keys::read_cell(key)?;
        if names.contains(&name.row) {
            let encoded = Bytes::copy_from_slice(value);
            cells.push(StoredCell { row: name.row.into(), column: name.column.into(), encoded });
        }
        Ok(ControlFlow::Continue(()))
    })?;
    cells.sort_unstable();
    Ok((bytes <= MAX_FOLDER_SCAN_BYTES).then_some(cells))
}
