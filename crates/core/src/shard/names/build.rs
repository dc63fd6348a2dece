//! The steps that build a shard's name index, and that sweep it after the shard's arc has shrunk.
//!
//! Each step is an entry of the log, and must do the same at every replica. The cells of sibling shards in
//! the same space differ between replicas, so they neither count for a step's budget nor become its cursor.

use std::ops::ControlFlow;

use bytes::Bytes;
use quoring_api::{bodies::status::IndexState, command::EntryTime, format, ids::KeyRange};
use serde::{Deserialize, Serialize};

use crate::shard::{
    AnyShard, cell, keys,
    meta::{Index, Meta},
    view::{Fatal, State, View, try_scan},
};

/// The most cells that one step indexes, and the most entries that it sweeps.
pub const MAX_INDEX_STEP_CELLS: usize = 2_048;

/// The bytes of keys and values after which a step ends.
pub const MAX_INDEX_STEP_BYTES: usize = 4 << 20;

const FORMAT: u8 = 1;

/// How far a shard's name index is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub state: IndexState,
    /// The cells or entries that were passed in this state.
    pub cells_done: u64,
}

/// The place of a build or a sweep that is under way.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Cursor {
    /// The key of the next cell, or of the next entry.
    from: Vec<u8>,
    cells_done: u64,
}

impl Cursor {
    fn read(view: &(impl View + ?Sized), shard: AnyShard) -> Result<Self, Fatal> {
        let Some(bytes) = view.get(&keys::index_progress(shard.group))? else { return Ok(Self::default()) };
        format::decode::<FORMAT, _>(&bytes)
            .map_err(|e| Fatal(format!("read the progress of the name index: {e}")))
    }
}

/// Returns how far a shard's name index is.
pub fn progress(view: &(impl View + ?Sized), shard: impl Into<AnyShard>) -> Result<Progress, Fatal> {
    let shard = shard.into();
    let state = match Meta::read(view, shard)?.txn_and_index.index {
        Index::Off => return Ok(Progress { state: IndexState::Off, cells_done: 0 }),
        Index::Complete => return Ok(Progress { state: IndexState::Complete, cells_done: 0 }),
        Index::Building => IndexState::Building,
        Index::Sweeping => IndexState::Sweeping,
    };
    Ok(Progress { state, cells_done: Cursor::read(view, shard)?.cells_done })
}

/// Takes one step towards a complete index. A frozen shard stays as it is.
pub fn build(state: &mut impl State, shard: impl Into<AnyShard>, stamp: EntryTime) -> Result<(), Fatal> {
    let shard = shard.into();
    build_within(state, shard, stamp, MAX_INDEX_STEP_CELLS)
}

pub(super) fn build_within(
    state: &mut impl State,
    shard: AnyShard,
    stamp: EntryTime,
    max_cells: usize,
) -> Result<(), Fatal> {
    let mut meta = Meta::read(state, shard)?;
    if meta.frozen.is_some() || meta.txn_and_index.index == Index::Complete {
        return Ok(());
    }
    meta.advance(stamp);
    let cursor = Cursor::read(state, shard)?;
    let key_range = meta.key_range.unwrap_or(KeyRange::FULL);
    let mut step = Step { max_cells, cells: 0, bytes: 0, changes: Vec::new(), next: None };
    if meta.txn_and_index.index == Index::Sweeping {
        step.sweep(state, shard, key_range, cursor.from)?;
        if step.next.is_none() {
            (meta.txn_and_index.index, meta.txn_and_index.must_sweep) = (Index::Complete, false);
        }
    } else {
        step.index(state, shard, key_range, cursor.from)?;
        meta.txn_and_index.index = match step.next {
            Some(_) => Index::Building,
            None if meta.txn_and_index.must_sweep => Index::Sweeping,
            None => Index::Complete,
        };
    }
    let cells_done = cursor.cells_done.saturating_add(step.cells as u64);
    let cursor = step.next.map(|from| format::encode::<FORMAT>(&Cursor { from, cells_done }).into());
    for (key, value) in step.changes.into_iter().chain([(keys::index_progress(shard.group), cursor)]) {
        match value {
            Some(value) => state.put(key, value),
            None => state.delete(key),
        }
    }
    meta.write(state, shard);
    Ok(())
}

/// One step: what it has read, and what it changes.
struct Step {
    max_cells: usize,
    cells: usize,
    bytes: usize,
    changes: Vec<(Vec<u8>, Option<Bytes>)>,
    /// The first key that the step has left to the next one.
    next: Option<Vec<u8>>,
}

impl Step {
    /// Counts a key of this shard, or ends the step before it.
    fn admit(&mut self, key: &[u8], value: &[u8]) -> bool {
        if self.cells >= self.max_cells || self.bytes >= MAX_INDEX_STEP_BYTES {
            self.next = Some(key.to_vec());
            return false;
        }
        self.cells += 1;
        self.bytes += key.len() + value.len();
        true
    }

    /// Indexes the cells of the arc from a key on, table by table. Expired cells get entries, too.
    fn index(
        &mut self,
        view: &impl View,
        shard: AnyShard,
        key_range: KeyRange,
        from: Vec<u8>,
    ) -> Result<(), Fatal> {
        let (first, end) = keys::cells();
        let mut from = from.max(first);
        while self.next.is_none() {
            let mut table = None;
            try_scan(view, (&from, &end), false, |key, _| {
                table = Some(keys::read_cell(key)?.table.into_owned());
                Ok(ControlFlow::Break(()))
            })?;
            let Some(table) = table else { break };
            let (first, end) = keys::table_in(&table, key_range);
            try_scan(view, (&from.max(first), &end), false, |key, bytes| {
                if !self.admit(key, bytes) {
                    return Ok(ControlFlow::Break(()));
                }
                if keys::is_indexed(key) {
                    let entry = cell::encode(&cell::read(bytes)?.0, &[]);
                    self.changes.push((keys::name_of_cell(shard.group, key)?, Some(entry)));
                }
                Ok(ControlFlow::Continue(()))
            })?;
            from = keys::after_table(&table);
        }
        Ok(())
    }

    /// Removes the entries outside the arc, from a key on.
    fn sweep(
        &mut self,
        view: &impl View,
        shard: AnyShard,
        key_range: KeyRange,
        from: Vec<u8>,
    ) -> Result<(), Fatal> {
        let (first, end) = keys::names(shard.group);
        try_scan(view, (&from.max(first), &end), false, |key, bytes| {
            if !self.admit(key, bytes) {
                return Ok(ControlFlow::Break(()));
            }
            let (_, row, _) = keys::read_name(key)?;
            if !key_range.contains(shard.partitioner.position(&row)) {
                self.changes.push((key.to_vec(), None));
            }
            Ok(ControlFlow::Continue(()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::check;

    #[test]
    fn the_cursor_has_fixed_bytes() {
        let cursor = Cursor { from: vec![2, 7], cells_done: 300 };
        check(&format::encode::<FORMAT>(&cursor), "01 | 02 0207 | ac02");
    }
}
