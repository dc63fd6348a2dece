//! The *pending index*: the rows that intents would change, by table and name.
//!
//! Intents are sorted by position. To find those in a range of names, a shard would have to scan all of them,
//! and every removed one that is not compacted yet. A shard therefore keeps this index from its first range
//! on. A split and a merge leave their shards without it, until their next range.

use std::ops::ControlFlow;

use bytes::Bytes;
use quoring_api::ids::{GroupId, KeyRange};

use super::range::Range;
use crate::shard::{
    AnyShard,
    intent::Intent,
    keys,
    meta::Meta,
    view::{Fatal, State, View, try_scan},
};

/// Adds or removes the entries of an intent, if the shard keeps the index.
pub(in crate::shard) fn note(
    state: &mut (impl State + ?Sized),
    group: GroupId,
    meta: &Meta,
    intent: &Intent,
    is_pending: bool,
) -> Result<(), Fatal> {
    for (cell, _) in intent.changes.iter().take_while(|_| meta.ranged.has_pending_index) {
        let name = keys::read_cell(cell)?;
        let key = keys::pending(group, &name.table, &name.row);
        if is_pending { state.put(key, Bytes::new()) } else { state.delete(key) }
    }
    Ok(())
}

/// Builds or drops the index, unless that is done already.
pub(in crate::shard) fn switch(
    state: &mut (impl State + ?Sized),
    group: GroupId,
    meta: &mut Meta,
    is_on: bool,
) -> Result<(), Fatal> {
    if meta.ranged.has_pending_index != is_on && meta.txn_and_index.intents > 0 {
        let ((from, to), mut intents) = (keys::intents(meta.key_range.unwrap_or(KeyRange::FULL)), Vec::new());
        try_scan(state, (&from, &to), false, |_, value| {
            let mut intent = Intent::decode(value)?;
            // The index needs no values, which may have 64 MiB.
            intent.changes.iter_mut().for_each(|(_, new)| *new = None);
            intents.push(intent);
            Ok(ControlFlow::Continue(()))
        })?;
        meta.ranged.has_pending_index = true;
        intents.iter().try_for_each(|intent| note(state, group, meta, intent, is_on))?;
    }
    meta.ranged.has_pending_index = is_on;
    Ok(())
}

/// Returns whether an intent may change a part of a range. Without the index, any intent may.
pub(super) fn may_change(
    view: &(impl View + ?Sized),
    shard: AnyShard,
    meta: &Meta,
    range: &Range,
    arc: KeyRange,
) -> Result<bool, Fatal> {
    if meta.txn_and_index.intents == 0 || !meta.ranged.has_pending_index {
        return Ok(meta.txn_and_index.intents > 0);
    }
    let ((from, to), mut is_found) = (keys::pending_in(shard.group, &range.table, range.read_names()), false);
    try_scan(view, (&from, &to), false, |key, _| {
        is_found = arc.contains(shard.partitioner.position(&keys::read_name(key)?.1));
        Ok(if is_found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    Ok(is_found)
}
