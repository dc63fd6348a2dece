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

use super::range::{Purpose, Range};
use crate::shard::{
    keys,
    meta::{Index, Meta},
    view::{Fatal, View, try_scan},
};

/// The bytes of keys and values after which a scan gives way to the index. Removed cells do not count: both
/// ways pass them until a compaction.
const MAX_FOLDER_SCAN_BYTES: usize = 64 << 10;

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
    if bytes > MAX_FOLDER_SCAN_BYTES {
        return Ok(None);
    }
    cells.sort_unstable();
    Ok(Some(cells))
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, collections::BTreeMap};

    use proptest::{collection::vec, option, prelude::*, sample::select};
    use quoring_api::{
        command::Timestamp,
        ids::{GroupId, Position},
        names::NameRange,
    };

    use super::*;
    use crate::shard::{
        AnyShard,
        cell::{self, Header},
        cells::Cells,
        ranges::{Extension, Found, read::read},
        view::{Overlay, Visit},
    };

    const SHARD: AnyShard = AnyShard { group: GroupId(1), partitioner: AnyPartitioner::Folders };

    /// Four of the large values are close to the limits.
    const SIZES: &[usize] = &[0, 9, 9, 16_300];

    struct CountingLookups<V>(V, Cell<usize>);

    impl<V: View> View for CountingLookups<V> {
        fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Fatal> {
            self.1.update(|count| count + 1);
            self.0.get(key)
        }

        fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), Fatal> {
            self.0.scan(from, to, visit)
        }
    }

    /// A row, a column, the size of the value, and its expiry. The shard's time is 1.
    type Written = (String, String, usize, Option<u64>);

    /// Returns what the shard finds, and the number of its lookups.
    fn find(written: &[Written], extension: &Extension) -> (Option<Found>, usize) {
        let (empty, mut meta) = (BTreeMap::new(), Meta::default());
        (meta.txn_and_index.index, meta.last_time) = (Index::Complete, Timestamp(1));
        let mut state = Overlay::new(&empty);
        for ((row, column, bytes, expiry), version) in written.iter().zip(1..) {
            let (position, expires_at) = (SHARD.partitioner.position(row), expiry.map(Timestamp));
            let header = Header { version, written_at: Timestamp(0), expires_at, content_type: None };
            let (key, new) =
                (keys::cell("t", position, row, column), cell::encode(&header, &vec![7; *bytes]));
            Cells { state: &mut state, meta: &mut meta, group: SHARD.group }
                .replace(position, key, Some(new))
                .unwrap();
        }
        let view = CountingLookups(state, Cell::new(0));
        (read(&view, SHARD, &meta, extension).unwrap(), view.1.get())
    }

    fn listing(prefix: &str, column: Option<String>) -> Extension {
        let range = Range::new("t".into(), column, NameRange::of_prefix(prefix), Purpose::Values);
        Extension { ranges: vec![range], arc: Some(KeyRange::FULL), ..Extension::default() }
    }

    #[test]
    fn only_a_small_and_whole_folder_needs_no_lookup() {
        let lookups = |(prefix, bytes)| {
            let written = ["a/b/x1", "a/b/x2"].map(|row| (row.into(), "c".into(), bytes, None));
            find(&written, &listing(prefix, None)).1
        };
        assert_eq!([("a/", 9), ("a/b/", 9), ("a/b/x", 9), ("a/b/", 40_000)].map(lookups), [0, 0, 2, 2]);
    }

    proptest! {
        /// The folders `a/` and `/a/` have one arc. A limit that cuts nothing makes the shard use its index.
        #[test]
        fn the_scan_finds_what_the_index_does(
            written in vec(
                ("/?a/(b/)?[\\x00b/é]{0,2}", "[\\x00c]{1,2}", select(SIZES), option::of(0..4_u64)),
                0..30,
            ),
            prefix in "/?a/(b/)?",
            column in option::of("c"),
            (is_previewed, is_split) in any::<(bool, bool)>(),
        ) {
            let end = if is_split { SHARD.partitioner.position("a/b/b") } else { Position(0) };
            let arc = Some(KeyRange { start: Position(0), end });
            let mut extension = Extension { is_previewed, arc, ..listing(&prefix, column) };
            let (scanned, _) = find(&written, &extension);
            extension.ranges[0].limit = Some(u32::MAX);
            prop_assert_eq!(scanned, find(&written, &extension).0);
        }
    }
}
