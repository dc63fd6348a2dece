//! Deletes a tree that has too many keys for one entry.
//!
//! **The delete is atomic.** One entry notes the prefix and raises the floor, and from then on no read shows
//! a key with that prefix. The leader then *sweeps* the cells away, by many small entries. Until it is done,
//! every transaction that names a key of the tree waits, so the sweep cannot remove a key that is newer than
//! the delete. A datacenter has one such tree at a time.
//!
//! For example, a client deletes the million keys of `vault/`, and the leader dies after half of the sweep.
//! A list of `vault/` is empty all the while. The next leader finds the note, and sweeps the other half.

use std::ops::ControlFlow::{Break, Continue};

use quoring_api::names::{NameRange, after_prefix};
use serde::{Deserialize, Serialize};

use super::{
    draft::Draft,
    layout::{self, Floor, KeyRecord, Kind, Row},
    read::Reader,
    request::{Access, Answer, Op, Verb},
};
use crate::shard::{
    AnyShard,
    view::{Fatal, View},
};

/// The keys that one entry of a sweep removes.
pub(super) const SWEEP_STEP_KEYS: usize = 2_000;

#[derive(Serialize, Deserialize)]
pub(super) struct DeletedTree {
    prefix: String,
    /// The key at which the sweep goes on. Until they are compacted, removed cells slow a scan down.
    next: String,
}

impl DeletedTree {
    pub(super) fn has(&self, key: &str) -> bool {
        key.starts_with(&self.prefix)
    }

    /// Returns whether an operation may name a key of the tree.
    pub(super) fn meets(&self, Op { key, verb }: &Op) -> bool {
        self.has(key) || (matches!(verb, Verb::GetTree | Verb::DeleteTree) && self.prefix.starts_with(key))
    }
}

impl<V: View + ?Sized> Reader<'_, V> {
    pub(super) fn deleted_tree(&self) -> Result<Option<DeletedTree>, Fatal> {
        Ok(self.row.get(self.view, Kind::DeletedTree, "")?.map(|(_, tree)| tree))
    }

    /// Returns the visible keys with a prefix, without those of a deleted tree.
    pub(super) fn live_ranges(&self, prefix: &str, access: &Access) -> Result<Vec<NameRange>, Fatal> {
        let ranges = access.ranges(prefix);
        let Some(tree) = self.deleted_tree()? else { return Ok(ranges) };
        let above = after_prefix(&tree.prefix).map(|from| NameRange { from, to: None });
        let sides = [Some(NameRange { from: String::new(), to: Some(tree.prefix) }), above];
        let live =
            sides.iter().flatten().flat_map(|side| ranges.iter().filter_map(|range| range.intersect(side)));
        Ok(live.collect())
    }
}

impl<V: View + ?Sized> Draft<'_, V> {
    pub(super) fn delete_large_tree(&mut self, prefix: &str) -> Result<Answer, Fatal> {
        if self.reader().deleted_tree()?.is_some() {
            return Ok(Answer::Sweeping);
        }
        self.put(Kind::DeletedTree, "", &DeletedTree { prefix: prefix.to_owned(), next: prefix.to_owned() });
        self.put(Kind::Floor, "", &Floor { index: self.version, ..self.row.floor(&self.cells)? });
        self.sweep()
    }

    pub(super) fn sweep(&mut self) -> Result<Answer, Fatal> {
        let Some(DeletedTree { prefix, next }) = self.reader().deleted_tree()? else {
            return Ok(Answer::Unchanged);
        };
        let mut found: Vec<(String, KeyRecord)> = Vec::new();
        let rest = NameRange { from: next, to: after_prefix(&prefix) };
        self.row.scan(&self.cells, Kind::Key, &[rest], |key, _, record| {
            found.push((key.to_owned(), layout::decode(record)?));
            Ok(if found.len() > SWEEP_STEP_KEYS { Break(()) } else { Continue(()) })
        })?;
        match (found.len() > SWEEP_STEP_KEYS).then(|| found.pop()).flatten() {
            Some((next, _)) => self.put(Kind::DeletedTree, "", &DeletedTree { prefix, next }),
            None => self.remove(Kind::DeletedTree, ""),
        }
        found.iter().try_for_each(|(key, record)| self.delete_key(key, record))?;
        Ok(Answer::Entries(0, Vec::new()))
    }
}

/// Returns whether a datacenter still has cells of a deleted tree.
pub fn needs_sweep(view: &impl View, shard: AnyShard, datacenter: &str) -> Result<bool, Fatal> {
    Ok(Reader { view, row: &Row::new(shard, datacenter) }.deleted_tree()?.is_some())
}
