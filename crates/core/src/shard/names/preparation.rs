//! Prepares the name index of a split's child, while its parent still serves. This module is not for
//! programs.
//!
//! Logged steps copy the upper half's entries to keys that begin with the split's position. From the first
//! step on, each write to that half changes both indexes. The keys belong to the shard whose arc has the
//! position, so snapshots and digests carry them with the parent, and the split hands them to the child.
//!
//! **A ready index equals the child's cells.** One log orders steps, writes and the split. The copy begins in
//! an empty range. A cell that is written afterwards gets its entry from that write, and any other cell from
//! the step that passes it.
//!
//! The range must be empty because nothing maintains an abandoned copy. For example, a step copies `a`, the
//! split is abandoned, and `a` is deleted. A second copy at that position would bring the name back.
//! `tests/models/prepared_split.rs` checks these rules.

use std::ops::ControlFlow;

use bytes::Bytes;
use quoring_api::{
    command::EntryTime,
    ids::{KeyRange, Position},
};

use super::step::{Cursor, MAX_INDEX_STEP_CELLS, Step};
pub use crate::shard::meta::Preparation;
use crate::shard::{
    AnyShard,
    keys::{self, NameIndex},
    meta::{Index, Meta, Prepared},
    view::{Fatal, State, View},
};

/// Returns the state of a shard's preparation, and the entries that it has passed in this state.
pub fn progress(view: &impl View, shard: AnyShard) -> Result<(Preparation, u64), Fatal> {
    match Meta::read(view, shard)?.prepared.next {
        Preparation::None => Ok((Preparation::None, 0)),
        state => Ok((state, Cursor::read(view, &keys::preparation_progress(shard.group))?.cells_done)),
    }
}

/// Returns the range of the keys of a shard's name index, wherever that index came from.
pub fn own_entries(view: &impl View, shard: AnyShard) -> Result<(Vec<u8>, Vec<u8>), Fatal> {
    Ok(Meta::read(view, shard)?.name_index(shard.group).entries())
}

/// Returns whether a split at this position can be prepared.
pub fn is_possible(view: &impl View, shard: AnyShard, at: Position) -> Result<bool, Fatal> {
    Ok(Meta::read(view, shard)?.can_prepare(at))
}

/// Returns whether a child could build its index in one step, so that a preparation would gain nothing.
pub fn is_needless(view: &impl View, shard: AnyShard) -> Result<bool, Fatal> {
    let ((from, to), mut entries) = (own_entries(view, shard)?, 0);
    view.scan(&from, &to, &mut |_, _| {
        entries += 1;
        if entries > MAX_INDEX_STEP_CELLS { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    Ok(entries <= MAX_INDEX_STEP_CELLS)
}

/// Takes one step towards a ready index at `at`, or towards no preparation. A frozen shard stays as it is.
pub(crate) fn step(
    state: &mut impl State,
    shard: AnyShard,
    at: Option<Position>,
    max_entries: u32,
    stamp: EntryTime,
) -> Result<(), Fatal> {
    let mut meta = Meta::read(state, shard)?;
    if meta.frozen.is_some() {
        return Ok(());
    }
    meta.advance(stamp);
    let (arc, at) = (meta.key_range.unwrap_or(KeyRange::FULL), at.filter(|at| meta.can_prepare(*at)));
    if meta.prepared.next.position().is_some_and(|begun| Some(begun) != at) {
        meta.abandon_preparation(state, shard);
    }
    let max_entries = MAX_INDEX_STEP_CELLS.min(max_entries as usize);
    let mut step = Step::resume(state, keys::preparation_progress(shard.group), max_entries)?;
    meta.prepared.next = match (meta.prepared.next, at) {
        (Preparation::Clearing, _) => {
            let (first, end) = keys::prepared_names(arc);
            let first = meta.prepared.own.map_or(first, |own| NameIndex::At(own).entries().1);
            step.walk(state, (first, end), |key, _| Ok(Some((key.to_vec(), None))))?;
            if step.next.is_some() { Preparation::Clearing } else { Preparation::None }
        }
        (Preparation::None | Preparation::Copying(_), Some(at)) => {
            step.walk(state, meta.name_index(shard.group).entries(), |key, entry| {
                let (table, row, column) = keys::read_name(key)?;
                let copy =
                    || (NameIndex::At(at).entry(&table, &row, column), Some(Bytes::copy_from_slice(entry)));
                Ok(KeyRange { start: at, ..arc }.contains(shard.partitioner.position(&row)).then(copy))
            })?;
            if step.next.is_some() { Preparation::Copying(at) } else { Preparation::Ready(at) }
        }
        (unchanged, _) => unchanged,
    };
    step.finish(state);
    meta.write(state, shard);
    Ok(())
}

impl Meta {
    fn can_prepare(&self, at: Position) -> bool {
        let arc = self.key_range.unwrap_or(KeyRange::FULL);
        self.has_whole_index() && arc.contains(at) && at != arc.start
    }

    /// Gives the child of a split at `at` the prepared index, or else its share of the entries to clear.
    pub(in crate::shard) fn hand_over_index(&mut self, child: &mut Self, at: Position) {
        child.txn_and_index.must_sweep = false;
        (child.txn_and_index.index, child.prepared) = match self.prepared.next {
            Preparation::Ready(ready) if ready == at => {
                self.prepared.next = Preparation::None;
                (Index::Complete, Prepared { own: Some(at), next: Preparation::None })
            }
            Preparation::None => (Index::Off, Prepared::default()),
            _ => (Index::Off, Prepared { own: None, next: Preparation::Clearing }),
        };
    }

    pub(in crate::shard) fn abandon_preparation(
        &mut self,
        state: &mut (impl State + ?Sized),
        shard: AnyShard,
    ) {
        if self.prepared.next != Preparation::None {
            self.prepared.next = Preparation::Clearing;
            state.delete(keys::preparation_progress(shard.group));
        }
    }
}
