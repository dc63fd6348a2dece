//! What is certain about the changes of each cell, from the answers to writers and from all events.

use std::collections::BTreeMap;

use super::history::{Change, ChangeKind, History, Item, Write};
use crate::tools::check::appends::Ending;

/// The facts of a history.
pub(super) struct Facts<'a> {
    /// The cells, by row and column.
    pub cells: BTreeMap<(&'a str, &'a str), CellFacts<'a>>,
    /// The acknowledged writes, in the order of their answers.
    pub acknowledged: Vec<Acknowledged<'a>>,
}

/// A write that has certainly changed its cell.
#[derive(Clone, Copy)]
pub(super) struct Acknowledged<'a> {
    pub write: &'a Write,
    /// Its version, or else the lowest that it can have.
    pub least: u64,
}

/// A change whose version is known.
#[derive(Clone, Copy)]
pub(super) struct Committed<'a> {
    kind: ChangeKind,
    /// The value of a put, if it is known.
    value: Option<&'a str>,
    /// It did not happen before this moment.
    pub called: u64,
}

impl<'a> Committed<'a> {
    fn of(write: &'a Write) -> Self {
        let kind = if write.value.is_some() { ChangeKind::Put } else { ChangeKind::Delete };
        Self { kind, value: write.value.as_deref(), called: write.called }
    }

    fn explains(&self, change: &Change, at: u64) -> bool {
        let has_value = self.value.zip(change.value.as_deref()).is_none_or(|(written, seen)| written == seen);
        self.kind == change.kind && has_value && self.called <= at
    }
}

/// The facts of one cell.
#[derive(Default)]
pub(super) struct CellFacts<'a> {
    /// The changes, by version.
    pub committed: BTreeMap<u64, Committed<'a>>,
    /// The acknowledged deletes, in the order of their answers.
    pub deletes: Vec<Acknowledged<'a>>,
    /// The writes that have not failed, in the order of their calls.
    writes: Vec<&'a Write>,
    /// Those of them whose version no answer has told.
    unversioned: Vec<&'a Write>,
}

impl<'a> Facts<'a> {
    pub(super) fn new(history: &'a History) -> Self {
        let mut cells = BTreeMap::<_, CellFacts<'a>>::new();
        let mut writes: Vec<_> = history.writes.iter().filter(|w| w.ending != Ending::Failed).collect();
        writes.sort_by_key(|write| write.called);
        for &write in &writes {
            let cell = cells.entry((write.row.as_str(), write.column.as_str())).or_default();
            cell.writes.push(write);
            if let Some(version) = write.version {
                cell.committed.insert(version, Committed::of(write));
            } else {
                cell.unversioned.push(write);
            }
        }

        writes.retain(|write| write.ending == Ending::Ok);
        writes.sort_by_key(|write| write.returned);
        // For each cell, the version that it had at least after each answer.
        let mut floors = BTreeMap::<_, Vec<(u64, u64)>>::new();
        let mut acknowledged = Vec::new();
        for write in writes {
            let key = (write.row.as_str(), write.column.as_str());
            let floors = floors.entry(key).or_default();
            let earlier = &floors[..floors.partition_point(|(returned, _)| *returned < write.called)];
            let least = write.version.unwrap_or(earlier.last().map_or(0, |last| last.1).saturating_add(1));
            floors.push((write.returned, floors.last().map_or(0, |last| last.1).max(least)));
            acknowledged.push(Acknowledged { write, least });
            if write.value.is_none() {
                cells.entry(key).or_default().deletes.push(Acknowledged { write, least });
            }
        }

        // What one watcher has seen is committed, so the others must see it too.
        for (at, item) in history.watchers.iter().flat_map(|watcher| &watcher.items) {
            let Item::Change(change) = item else { continue };
            if let Some(cell) = cells.get_mut(&(change.row.as_str(), change.column.as_str())) {
                cell.learn(change, *at);
            }
        }
        Self { cells, acknowledged }
    }
}

impl<'a> CellFacts<'a> {
    /// Notes the version of a change, if a write without a known version explains it.
    fn learn(&mut self, change: &'a Change, at: u64) {
        if change.kind == ChangeKind::Expire || self.committed.contains_key(&change.version) {
            return;
        }
        let before = self.committed.range(..change.version).next_back().map_or(0, |(_, known)| known.called);
        let explains =
            |write: &&Write| Committed::of(write).explains(change, at) && latest_effect(write) >= before;
        // Of several writes that fit, the earliest demands the least of the watchers.
        if let Some(first) = self.unversioned.iter().copied().find(explains) {
            let (kind, value) = (change.kind, change.value.as_deref());
            self.committed.insert(change.version, Committed { kind, value, called: first.called });
        }
    }

    /// Returns whether a write explains an event that arrived at a moment.
    pub(super) fn explains(&self, change: &Change, at: u64) -> bool {
        if change.kind == ChangeKind::Expire {
            let is_source = |write: &&Write| {
                write.may_expire && write.called <= at && write.version.is_none_or(|v| v == change.version)
            };
            return self.writes.iter().any(is_source);
        }
        self.committed.get(&change.version).is_some_and(|committed| committed.explains(change, at))
    }

    /// Returns whether the cell may have been absent before the moment `until`, through a change from the
    /// version `least` on that was not called before the moment `called`.
    pub(super) fn may_have_gone(&self, least: u64, called: u64, until: u64) -> bool {
        let removes = |write: &&Write| {
            (write.value.is_none() || write.may_expire)
                && latest_effect(write) >= called
                && write.version.is_none_or(|version| version >= least)
        };
        self.writes[..self.writes.partition_point(|write| write.called <= until)].iter().rev().any(removes)
    }

    /// Returns whether the cell may have changed after a moment.
    pub(super) fn may_change_after(&self, moment: u64) -> bool {
        self.writes.iter().any(|write| latest_effect(write) >= moment)
    }
}

/// Returns the last moment at which a write can change its cell.
fn latest_effect(write: &Write) -> u64 {
    if write.ending == Ending::Ok && !write.may_expire { write.returned } else { u64::MAX }
}
