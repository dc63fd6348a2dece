//! The in-memory part of one group's log: bounds, vote, committed pointer, and the newest entries.
//!
//! This file lies below the writer, which reports here what it has written. The operations that change a log
//! pass through the writer and are above it (`changes.rs`).
//!
//! Invariants of one log:
//! - It holds the entries `first..next`, without a gap. `next` may have any value while the log has never had
//!   an entry or a purge point.
//! - `tail` holds the last entries, up to `next`, and only what is stored (`index.rs`) may leave it. At any
//!   moment, an entry is therefore in the tail or can be read from the disk.
//! - Memory runs ahead of the disk: entries are here when `append` returns, and gone when `truncate` or
//!   `purge` returns. The disk may still hold entries outside `first..next`; they are never read.
//! - `state` is locked while an operation is passed to the writer, so the order in memory is the order on
//!   disk.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use crate::{
    error::StoreError,
    log::{
        sizes::Sizes,
        tail::{Tail, TailBudget},
    },
    types::{LogId, Vote},
};

/// Number of its latest syncs whose times a group remembers.
const REMEMBERED_SYNCS: usize = 4;

/// The size of a group's log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogSize {
    /// Number of entries that are not purged.
    pub entries: u64,
    /// Size of these entries in bytes; an estimate for entries that were there when the store was opened.
    pub bytes: u64,
}

/// Tells the writer how to handle a committed pointer.
pub(super) enum Committed {
    /// The entry it names is written: write the pointer too.
    Write(LogId),
    /// The entry it names is not written yet.
    Later,
    /// The group was dropped.
    Gone,
}

/// One group's log.
pub(crate) struct LogGroup {
    pub(crate) id: u64,
    state: Mutex<State>,
    /// Outlives the replica: shared with the log that succeeds a dropped one.
    vote: Arc<Mutex<Option<Vote>>>,
    /// See [`crate::Store::floor`].
    floor: Option<LogId>,
    /// End of the entries that the writer has put into a batch. Only the writer sets it.
    written: AtomicU64,
    /// A tombstone is on disk, to be removed by the next write.
    tombstone: AtomicBool,
    /// When the latest syncs of entries ran, oldest first.
    syncs: Mutex<[Option<Range<Instant>>; REMEMBERED_SYNCS]>,
}

pub(crate) struct State {
    pub(crate) purged: Option<LogId>,
    /// The id of the entry before `next`.
    pub(crate) last: Option<LogId>,
    pub(super) first: u64,
    pub(super) next: u64,
    pub(super) tail: Tail,
    pub(crate) committed: Option<LogId>,
    /// The group is queued for the writer to read `committed`.
    pub(super) committed_noted: bool,
    /// Number of truncations: the sync of an earlier append says nothing about entries appended after one.
    pub(super) truncations: u64,
    /// Number of truncations and purges: a read that overlaps one is repeated.
    pub(super) cuts: u64,
    pub(super) sizes: Sizes,
    pub(super) dropped: bool,
}

/// State of one group's log on disk when the store was opened.
#[derive(Default)]
pub(crate) struct RecoveredLog {
    pub(super) vote: Option<Vote>,
    pub(super) committed: Option<LogId>,
    pub(super) purged: Option<LogId>,
    /// The first index and the last log id of the entries.
    pub(super) entries: Option<(u64, LogId)>,
    pub(super) bytes: u64,
    pub(super) tombstone: bool,
    pub(super) floor: Option<LogId>,
}

/// Where the entries of a range are stored.
pub(super) struct ReadPlan {
    /// Indexes to read from the disk.
    pub(super) cold: Range<u64>,
    /// The encoded entries after them, from the tail.
    pub(super) hot: Vec<Bytes>,
    cuts: u64,
}

impl LogGroup {
    pub(super) fn new(id: u64, loaded: RecoveredLog, budget: Arc<TailBudget>) -> LogGroup {
        let start = loaded.purged.as_ref().map_or(0, |purged| purged.index + 1);
        let (first, last) = match loaded.entries {
            Some((first, last)) => (first, Some(last)),
            None => (start, loaded.purged),
        };
        let next = last.as_ref().map_or(start, |last| last.index + 1);
        let mut sizes = Sizes::default();
        sizes.add(next - first, loaded.bytes);
        let state = State {
            purged: loaded.purged,
            last,
            first,
            next,
            tail: Tail::new(next, budget),
            committed: loaded.committed,
            committed_noted: false,
            truncations: 0,
            cuts: 0,
            sizes,
            dropped: false,
        };
        LogGroup {
            id,
            state: Mutex::new(state),
            vote: Arc::new(Mutex::new(loaded.vote)),
            floor: loaded.floor,
            written: AtomicU64::new(next),
            tombstone: AtomicBool::new(loaded.tombstone),
            syncs: Mutex::default(),
        }
    }

    /// Returns the empty log that succeeds a dropped one, with the floor that [`LogGroup::drop_replica`]
    /// returned.
    pub(super) fn successor(&self, floor: Option<LogId>, budget: Arc<TailBudget>) -> LogGroup {
        let loaded = RecoveredLog { floor, tombstone: true, ..RecoveredLog::default() };
        let mut successor = LogGroup::new(self.id, loaded, budget);
        successor.vote = self.vote.clone();
        successor
    }

    /// Locks the state, also that of a dropped replica.
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Locks the state. Fails if the replica was dropped.
    pub(super) fn live_state(&self) -> Result<MutexGuard<'_, State>, StoreError> {
        let state = self.state.lock();
        if state.dropped { Err(StoreError::Dropped(self.id)) } else { Ok(state) }
    }

    pub(crate) fn vote(&self) -> Option<Vote> {
        *self.vote.lock()
    }

    pub(crate) fn floor(&self) -> Option<LogId> {
        self.floor
    }

    pub(crate) fn read<T>(&self, read: impl FnOnce(&State) -> T) -> Result<T, StoreError> {
        let state = self.live_state()?;
        Ok(read(&state))
    }

    /// Returns the index of the first entry that is not purged, and the last log id.
    pub(crate) fn bounds(&self) -> (u64, Option<LogId>) {
        let state = self.state.lock();
        (state.first, state.last)
    }

    pub(crate) fn size(&self) -> LogSize {
        let state = self.state.lock();
        LogSize { entries: state.next - state.first, bytes: state.sizes.bytes() }
    }

    /// Returns true if there is more than the vote and the floor of a dropped replica.
    pub(crate) fn is_alive(&self) -> bool {
        let state = self.state.lock();
        let has_log = state.last.is_some() || state.committed.is_some();
        has_log || (self.vote().is_some() && !self.tombstone.load(Ordering::Relaxed))
    }

    /// Returns true if the group never had an entry, a vote or a dropped replica here.
    pub(super) fn is_untouched(&self) -> bool {
        let state = self.state.lock();
        let has_log = state.last.is_some() || state.committed.is_some() || state.dropped;
        !has_log && self.floor.is_none() && self.vote().is_none() && !self.tombstone.load(Ordering::Relaxed)
    }

    /// Locates the part of `start..end` that the log holds.
    pub(super) fn plan_read(&self, start: u64, end: u64) -> Result<ReadPlan, StoreError> {
        let state = self.live_state()?;
        let start = start.max(state.first);
        let (cold, hot) = state.tail.split(start, end.min(state.next).max(start));
        Ok(ReadPlan { cold, hot, cuts: state.cuts })
    }

    /// Returns true if nothing was removed since the plan was made.
    pub(super) fn still_holds(&self, plan: &ReadPlan) -> Result<bool, StoreError> {
        self.read(|state| state.cuts == plan.cuts)
    }

    /// Records that all entries before `upto` are stored, unless the log was truncated since.
    pub(super) fn mark_stored(&self, truncations: u64, upto: u64) {
        let mut state = self.state.lock();
        if state.truncations == truncations {
            state.tail.mark_stored(upto);
        }
    }

    pub(super) fn mark_synced(&self, time: Range<Instant>) {
        let mut syncs = self.syncs.lock();
        syncs[0] = Some(time);
        syncs.rotate_left(1);
    }

    /// See [`crate::Store::first_sync_since`].
    pub(crate) fn first_sync_since(&self, since: Instant) -> Option<Instant> {
        self.syncs.lock().iter().flatten().find(|time| time.start >= since).map(|time| time.end)
    }

    pub(crate) fn set_vote(&self, vote: Vote) {
        *self.vote.lock() = Some(vote);
    }

    pub(super) fn mark_written(&self, end: u64) {
        self.written.store(end, Ordering::Relaxed);
    }

    pub(super) fn mark_purged(&self, start: u64) {
        self.written.fetch_max(start, Ordering::Relaxed);
    }

    /// Returns true once, on the first write after the replica was dropped.
    pub(super) fn undelete(&self) -> bool {
        self.tombstone.load(Ordering::Relaxed) && self.tombstone.swap(false, Ordering::Relaxed)
    }

    pub(super) fn take_committed(&self) -> Committed {
        let mut state = self.state.lock();
        match state.committed {
            Some(id) if !state.dropped => {
                if id.index >= self.written.load(Ordering::Relaxed) {
                    return Committed::Later;
                }
                state.committed_noted = false;
                Committed::Write(id)
            }
            _ => {
                state.committed_noted = false;
                Committed::Gone
            }
        }
    }
}
