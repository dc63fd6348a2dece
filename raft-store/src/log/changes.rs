//! The operations that change one group's log: each passes its changes to the writer, and then shows them in
//! memory.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::OwnedSemaphorePermit;

use crate::{
    error::StoreError,
    log::{
        group::LogGroup,
        op::{Change, Completion, Op},
        sizes::Sizes,
        writer::Writer,
    },
    types::{LogId, Vote},
};

impl LogGroup {
    /// Appends entries that continue the log; they can be read when this returns.
    pub(crate) fn append(
        self: &Arc<Self>,
        writer: &Writer,
        entries: Vec<(LogId, Bytes)>,
        permit: OwnedSemaphorePermit,
        done: Completion,
    ) -> Result<(), StoreError> {
        let mut state = self.live_state()?;
        let first = entries.first().map_or(state.next, |(id, _)| id.index);
        let is_empty = state.last.is_none();
        let expected = if is_empty { first } else { state.next };
        for (index, (id, _)) in (expected..).zip(&entries) {
            if id.index != index {
                return Err(StoreError::LogGap { group: self.id, index: id.index, expected: index });
            }
        }
        let change = Change::Append {
            first,
            entries: entries.iter().map(|(_, bytes)| bytes.clone()).collect(),
            generation: state.truncations,
            _permit: permit,
        };
        writer.push([self.op(change, done)])?;

        let Some((last, _)) = entries.last() else { return Ok(()) };
        if is_empty {
            state.first = first;
            state.tail.restart(first);
        }
        state.last = Some(*last);
        state.next = last.index + 1;
        entries.iter().for_each(|(_, bytes)| state.sizes.add(1, bytes.len() as u64));
        state.tail.append(entries.into_iter().map(|(_, bytes)| bytes));
        Ok(())
    }

    /// Removes all entries after `last`. Returns false if there are none; `done` is then never completed.
    pub(crate) fn truncate(
        self: &Arc<Self>,
        writer: &Writer,
        last: Option<LogId>,
        done: Completion,
    ) -> Result<bool, StoreError> {
        let mut state = self.live_state()?;
        let from = last.as_ref().map_or(0, |last| last.index + 1).max(state.first);
        if from >= state.next {
            return Ok(false);
        }
        let change = Change::Truncate { from, to: state.next, generation: state.truncations + 1 };
        writer.push([self.op(change, done)])?;

        let removed = state.next - from;
        state.sizes.remove_last(removed);
        state.truncations += 1;
        state.cuts += 1;
        state.last = if from > state.first { last } else { state.purged };
        state.next = from;
        state.tail.truncate(from);
        Ok(true)
    }

    /// Removes all entries up to `upto`. If the log ends before that, it continues after `upto`.
    pub(crate) fn purge(self: &Arc<Self>, writer: &Writer, upto: LogId) -> Result<(), StoreError> {
        let mut state = self.live_state()?;
        if state.purged.as_ref().is_some_and(|purged| purged.index >= upto.index) {
            return Ok(());
        }
        let start = upto.index + 1;
        let (from, to) = (state.first, state.next.min(start).max(state.first));
        // The purge point goes first: if the deletions are lost, the entries are still known to be purged.
        let purged = self.op(Change::Purged(upto), Completion::Lazy);
        writer.push([purged].into_iter().chain(self.deletion(from, to)))?;

        state.sizes.remove_first(to - from);
        state.cuts += 1;
        state.purged = Some(upto);
        state.first = start;
        state.tail.purge(start);
        if start >= state.next {
            (state.next, state.last) = (start, Some(upto));
        }
        Ok(())
    }

    /// Removes every entry and continues the log after `last`, whatever it held there. No append may be
    /// running.
    pub(crate) fn reset_after(self: &Arc<Self>, writer: &Writer, last: LogId) -> Result<(), StoreError> {
        let mut state = self.live_state()?;
        let generation = state.truncations + 1;
        let all = Change::Truncate { from: state.first, to: state.next, generation };
        // The purge point goes last: without it the log merely ends too early, which the next open repairs.
        writer.push([self.op(all, Completion::Lazy), self.op(Change::Purged(last), Completion::Lazy)])?;

        let start = last.index + 1;
        (state.purged, state.last) = (Some(last), Some(last));
        (state.first, state.next) = (start, start);
        state.tail.restart(start);
        state.truncations = generation;
        state.cuts += 1;
        state.sizes = Sizes::default();
        Ok(())
    }

    /// Saves the pointer, to be written with a later batch.
    pub(crate) fn save_committed(
        self: &Arc<Self>,
        writer: &Writer,
        committed: Option<LogId>,
    ) -> Result<(), StoreError> {
        let mut state = self.live_state()?;
        state.committed = committed;
        if committed.is_some() && !state.committed_noted {
            writer.note_committed(self.clone())?;
            state.committed_noted = true;
        }
        Ok(())
    }

    pub(crate) fn save_vote(
        self: &Arc<Self>,
        writer: &Writer,
        vote: Vote,
        done: Completion,
    ) -> Result<(), StoreError> {
        let _state = self.live_state()?;
        writer.push([self.op(Change::Vote(vote), done)])
    }

    /// Removes everything but the vote, and rejects all further calls. Returns the new floor, the highest of:
    /// the end of the log, synced or not; the `applied` state, which is ahead between an install and the
    /// purge after it; and the previous floor, if the replica never passed it again.
    pub(super) fn drop_replica(
        self: &Arc<Self>,
        writer: &Writer,
        applied: Option<LogId>,
        done: Completion,
    ) -> Result<Option<LogId>, StoreError> {
        let mut state = self.state();
        let floor = self.floor().max(state.last).max(applied);
        // The tombstone goes first: if the rest is lost, the next open repeats it.
        let mut ops = vec![self.op(Change::Drop(floor), Completion::Lazy)];
        ops.extend(self.deletion(state.first, state.next));
        if let Some(last) = ops.last_mut() {
            last.done = done;
        }
        writer.push(ops)?;
        state.dropped = true;
        state.sizes = Sizes::default();
        let next = state.next;
        state.tail.restart(next);
        Ok(floor)
    }

    fn op(self: &Arc<Self>, change: Change, done: Completion) -> Op {
        Op { group: Some(self.clone()), change, done }
    }

    fn deletion(self: &Arc<Self>, from: u64, to: u64) -> Option<Op> {
        (from < to).then(|| self.op(Change::Delete { from, to }, Completion::Lazy))
    }
}
