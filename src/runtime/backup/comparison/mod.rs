//! Writes the [inventory](super::inventories) of a pinned shard, and compares it with that of the base.
//!
//! **The base has each cell that the comparison leaves out.** A cell is left out only if it has the same mark
//! in both inventories, or is in neither, and no transaction had locked it at either cut. The locks matter
//! because a backup applies committed intents, which one replica cannot know. For example, the base has the
//! cell `a` only from an intent, and `a` is deleted later. Neither inventory lists `a`, but the increment
//! must remove it. A cell that is reported without need does no harm, since the increment just repeats it.
//!
//! Without a whole inventory of the base, or with too many changes, the [writer](super::writer) compares.

use std::collections::{BTreeSet, VecDeque};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use quoring_core::shard::{
    AnyShard,
    inventory::{Item, Walk},
    keys,
    view::{Fatal, View},
};

use super::inventories::{FieldReader, FieldWriter, Inventories, SectionId};
use crate::runtime::memory::budgets::CHANGED_KEYS_BUDGET;

/// The cells that one step passes, and how many of them the reading of a page counts for.
const COMPARISON_STEP_CELLS: usize = 100_000;
const PAGE_COST_CELLS: usize = 1_000;

/// The memory of a changed key beyond its bytes.
const CHANGED_KEY_BYTES: usize = 64;

/// The most changed cells that are read at once. Each may wait for the disk.
const MAX_CHANGES_READ: usize = 2_048;

/// A comparison that is under way. Its methods block, and it is of no use after an error.
pub(crate) struct Comparison {
    walk: Walk,
    /// The cells that were read and not passed yet; `None` after the last.
    page: Option<VecDeque<Item>>,
    inventory: FieldWriter,
    base: Option<Base>,
}

struct Base {
    inventory: FieldReader,
    /// Its first cell that was not passed yet.
    next: Option<Item>,
    /// The names that were locked at either cut.
    locked: BTreeSet<Vec<u8>>,
    changes: Changes,
    bytes: usize,
}

/// The result of a comparison.
pub(crate) struct Changes {
    /// The keys of the cells that may differ from the base, and that of the shard's counters.
    keys: BTreeSet<Vec<u8>>,
    /// The number of the other live cells.
    pub(crate) unchanged: u64,
}

impl Comparison {
    /// Returns `None` while the shard has no name index.
    pub(crate) fn begin(
        view: &impl View,
        shard: AnyShard,
        inventories: &Inventories,
        id: SectionId,
        base: Option<SectionId>,
    ) -> anyhow::Result<Option<Self>> {
        let Some(walk) = Walk::begin(view, shard, id.arc)? else { return Ok(None) };
        let (mut inventory, locked) = (inventories.create(id, base)?, walk.locked_names(view)?);
        locked.iter().try_for_each(|name| inventory.put(name))?;
        inventory.put(&[])?;
        let base = base.and_then(|base| usable(Base::open(inventories, base, shard, &walk, locked)));
        Ok(Some(Self { walk, page: Some(VecDeque::new()), inventory, base }))
    }

    /// Takes a bounded step, and returns whether all cells are passed.
    pub(crate) fn step(&mut self, view: &impl View) -> anyhow::Result<bool> {
        let mut spent = 0;
        while spent < COMPARISON_STEP_CELLS {
            spent += 1;
            if self.page.as_ref().is_some_and(VecDeque::is_empty) {
                (self.page, spent) = (self.walk.page(view)?, spent + PAGE_COST_CELLS);
                continue;
            }
            let old = self.base.as_ref().and_then(|base| base.next.as_ref());
            let is_next = |page: &&mut VecDeque<Item>| old.is_none_or(|(name, _)| page[0].0 <= *name);
            let new = self.page.as_mut().filter(is_next).and_then(VecDeque::pop_front);
            match &new {
                Some((name, mark)) => self.inventory.put(name).and_then(|()| self.inventory.put(mark))?,
                None if old.is_none() => return Ok(true),
                None => {}
            }
            if self.base.as_mut().is_some_and(|base| usable(base.pass(&self.walk, new)).is_none()) {
                self.base = None;
            }
        }
        Ok(false)
    }

    /// Completes the inventory after the last step. Returns the changes, if they are known.
    pub(crate) fn finish(mut self) -> anyhow::Result<Option<Changes>> {
        self.inventory.put(&[])?;
        self.inventory.finish()?;
        Ok(self.base.map(|base| base.changes))
    }
}

fn usable<T>(result: anyhow::Result<T>) -> Option<T> {
    result
        .inspect_err(|error| tracing::info!(%error, "compare a shard with the inventory of its last backup"))
        .ok()
}

impl Base {
    fn open(
        inventories: &Inventories,
        id: SectionId,
        shard: AnyShard,
        walk: &Walk,
        locked: Vec<Vec<u8>>,
    ) -> anyhow::Result<Self> {
        let changes = Changes { keys: [keys::meta(shard.group)].into(), unchanged: 0 };
        let mut base =
            Self { inventory: inventories.open(id)?, next: None, locked: BTreeSet::new(), changes, bytes: 0 };
        let mut locked = locked.into_iter();
        while let Some(name) = locked.next().map_or_else(|| base.inventory.take(), |name| Ok(Some(name)))? {
            base.report(walk, &name)?;
            base.locked.insert(name);
        }
        base.advance().map(|_| base)
    }

    /// Passes a cell of the shard, or else the base's next cell, which the shard lacks.
    fn pass(&mut self, walk: &Walk, new: Option<Item>) -> anyhow::Result<()> {
        let is_in_base = |(name, _): &Item| self.next.as_ref().is_some_and(|(old, _)| old == name);
        let old = if new.as_ref().is_none_or(is_in_base) { self.advance()? } else { None };
        let (name, _) = new.as_ref().or(old.as_ref()).context("no cell is left")?;
        if old != new || self.locked.contains(name) {
            return self.report(walk, name);
        }
        self.changes.unchanged += 1;
        Ok(())
    }

    fn advance(&mut self) -> anyhow::Result<Option<Item>> {
        let next = match self.inventory.take()? {
            Some(name) => Some((name, self.inventory.take()?.context("a name has no mark")?)),
            None => self.inventory.finish().map(|()| None)?,
        };
        Ok(std::mem::replace(&mut self.next, next))
    }

    fn report(&mut self, walk: &Walk, name: &[u8]) -> anyhow::Result<()> {
        let Some(key) = walk.cell_key(name)? else { return Ok(()) };
        self.bytes += key.len() + CHANGED_KEY_BYTES;
        ensure!(self.bytes <= CHANGED_KEYS_BUDGET.bytes(), "the changed keys do not fit into memory");
        self.changes.keys.insert(key);
        Ok(())
    }
}

impl Changes {
    /// Returns the next keys with their values, which are empty for cells that are gone. Blocks.
    pub(crate) fn read(
        &self,
        view: &impl View,
        after: &[u8],
        max_bytes: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, Fatal> {
        let (mut pairs, mut bytes) = (Vec::new(), 0);
        for key in self.keys.range([after, &[0]].concat()..).take(MAX_CHANGES_READ) {
            let value = view.get(key)?.unwrap_or_default();
            bytes += key.len() + value.len();
            pairs.push((key.clone().into(), value));
            if bytes >= max_bytes {
                break;
            }
        }
        Ok(pairs)
    }
}

#[cfg(test)]
mod tests;
