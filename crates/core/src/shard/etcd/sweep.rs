//! Compaction, and the *sweep* that frees its space by many small log entries. A compaction filter of RocksDB
//! would need no entries, but would make the replicas differ.
//!
//! **No election postpones a sweep.** The leader gives watches a grace from the time of the sweep's *goal*,
//! which is a compaction. The goal is stored, and stays until the sweep has passed it. Then the last
//! compaction becomes the goal. For example, the grace is 15 s, and a keyspace is compacted every second.
//! Any leader sweeps the first compaction at 15 s, and the compactions since then at 30 s.

use std::ops::ControlFlow::{Break, Continue};

use bytes::Bytes;
use quoring_api::command::Timestamp;

use super::{
    answer::{Phase, Place, Refusal, Revision, Stop, require},
    draft::{Draft, Rules},
    layout::{self, CellKey, Kind, Logged},
};
use crate::shard::view::Fatal;

/// The changes or cells that one entry of a sweep removes.
const SWEEP_STEP_CHANGES: usize = 1_024;
/// The work that such an entry counts for.
const SWEEP_STEP_WORK: u64 = 8 * SWEEP_STEP_CHANGES as u64;
/// The bytes after which an entry that empties a keyspace ends.
const SWEEP_STEP_BYTES: usize = 4 << 20;
/// The time from a compaction until its sweep is due under [`Rules::First`], in milliseconds.
const FIRST_SWEEP_DELAY_MS: u64 = 1_000;

/// The revision and the time of a compaction.
type Goal = (Revision, Timestamp);

impl Draft<'_> {
    /// Returns the compaction that the sweep works toward, if there is something to remove.
    pub(super) fn goal(&self) -> Result<Option<Goal>, Fatal> {
        let Some(at) = self.head.sweep_at else { return Ok(None) };
        let stored = self.get::<Goal>(&self.row.cell(Kind::Goal))?;
        Ok(stored.filter(|(revision, _)| *revision > self.head.passed()).or(Some((self.head.compacted, at))))
    }

    pub(super) fn compact(&mut self, revision: Revision) -> Result<(), Stop> {
        require(revision > self.head.compacted, Refusal::Compacted(self.head.compacted))?;
        require(revision <= self.head.revision, Refusal::FutureRevision)?;
        if self.rules == Rules::First {
            self.head.sweep_at.get_or_insert(Timestamp(self.now.0.saturating_add(FIRST_SWEEP_DELAY_MS)));
        } else {
            if let Some(goal) = self.goal()? {
                self.put(self.row.cell(Kind::Goal), &goal);
            }
            self.head.sweep_at = Some(self.now);
        }
        self.head.compacted = revision;
        Ok(())
    }

    /// Takes one step. The history from `until` on stays, even if it is compacted.
    pub(super) fn sweep(&mut self, until: Revision) -> Result<(), Stop> {
        self.spend_work(SWEEP_STEP_WORK)?;
        match self.head.emptied_to.take() {
            Some(column) => self.remove_cells(&column),
            None if self.head.sweep_at.is_some() => self.remove_history(until.min(self.head.compacted)),
            None => Ok(()),
        }
    }

    fn remove_history(&mut self, compacted: Revision) -> Result<(), Stop> {
        // Another sweep may have gone further, and no change must be credited twice.
        if compacted < self.head.credited_to || (compacted, 0) < self.head.swept_to {
            return Ok(());
        }
        let changes = self.changes_between(self.head.swept_to, compacted, SWEEP_STEP_CHANGES)?;
        changes.iter().try_for_each(|change| self.remove_change(change))?;
        if changes.len() < SWEEP_STEP_CHANGES {
            // The changes of the compacted revision stay for watches, but the quota forgets what they have
            // replaced. A full keyspace could otherwise delete all its keys, compact, and still be full.
            let kept = self.changes_between((compacted, 0), compacted + 1, usize::MAX)?;
            kept.iter().for_each(|change| self.credit(change));
            self.head.credited_to = compacted;
            self.head.sweep_at.take_if(|_| compacted == self.head.compacted);
            let goal = self.row.cell(Kind::Goal);
            if self.get::<Goal>(&goal)?.is_some_and(|(revision, _)| revision <= compacted) {
                self.remove(goal);
            }
        }
        Ok(())
    }

    fn changes_between(&self, first: Place, end: Revision, most: usize) -> Result<Vec<Logged>, Stop> {
        let [from, to] = [first, (end, 0)].map(|place| self.row.cell(Kind::Change).place(place));
        let mut changes = Vec::new();
        self.scan(from, to, &mut |_, encoded| {
            changes.push(layout::decode_cell(encoded)?);
            Ok(if changes.len() < most { Continue(()) } else { Break(()) })
        })?;
        Ok(changes)
    }

    /// Takes the record that a change has replaced off the size, once.
    fn credit(&mut self, (key, new, old): &Logged) {
        if let Some(old) = old.filter(|_| new.place.0 > self.head.credited_to) {
            self.head.size_bytes = self.head.size_bytes.saturating_sub(layout::quota_bytes(key, &old));
        }
    }

    fn remove_change(&mut self, change @ (key, new, old): &Logged) -> Result<(), Stop> {
        let (row, (revision, number)) = (self.row, new.place);
        self.credit(change);
        self.remove(row.cell(Kind::Change).place(new.place));
        if let Some(old) = old {
            self.remove(row.replaced(key, old.place));
            if old.value_bytes > 0 {
                self.remove(row.cell(Kind::Value).place(old.place));
            }
        }
        // A tombstone that was replaced goes with the change that has replaced it.
        if !new.is_live() && self.newest(key)? == Some(*new) {
            self.remove(row.cell(Kind::Newest).key(key));
            self.head.names = self.head.names.saturating_sub(1);
        }
        self.head.swept_to = (revision, number + 1);
        self.head.whole_from = self.head.whole_from.max(revision + 1);
        Ok(())
    }

    /// Removes the cells from a column on, except for the head. A restore keeps the retention too.
    fn remove_cells(&mut self, first: &[u8]) -> Result<(), Stop> {
        let row = self.row;
        let cell = |column: &[u8]| CellKey([&row.start[..], column].concat());
        let (mut found, mut bytes, mut next) = (Vec::new(), 0, None);
        self.scan(cell(first), row.cell(Kind::Value).end(), &mut |column, encoded| {
            if found.len() >= SWEEP_STEP_CHANGES || bytes >= SWEEP_STEP_BYTES {
                next = Some(Bytes::copy_from_slice(column));
                return Ok(Break(()));
            }
            let stays = column == [Kind::Head as u8]
                || (column == [Kind::Retention as u8] && self.head.phase == Phase::Restoring);
            found.extend((!stays).then(|| cell(column)));
            bytes += encoded.len();
            Ok(Continue(()))
        })?;
        found.into_iter().for_each(|key| self.remove(key));
        self.head.sweep_at.take_if(|_| next.is_none());
        self.head.emptied_to = next;
        Ok(())
    }
}
