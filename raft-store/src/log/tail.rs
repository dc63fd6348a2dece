//! The newest entries of one log, in memory for its readers, and the budget that the tails of all logs share.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

/// Minimum share of a group's tail, however many groups there are, in bytes.
const TAIL_MIN_BYTES: usize = 64 << 10;

/// A group keeps this many of its last entries beyond its share, as they are about to be replicated and
/// applied. That holds while all tails together take at most this many times their budget.
const LAST_ENTRIES: usize = 8;
const LAST_ENTRIES_BUDGETS: usize = 4;

/// Memory limit of all tails together, divided evenly among the groups.
pub(super) struct TailBudget {
    cap_bytes: usize,
    used_bytes: AtomicUsize,
    groups: AtomicUsize,
}

impl TailBudget {
    pub(super) fn new(cap_bytes: usize) -> TailBudget {
        TailBudget { cap_bytes, used_bytes: AtomicUsize::new(0), groups: AtomicUsize::new(0) }
    }

    pub(super) fn used_bytes(&self) -> usize {
        self.used_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn is_exceeded(&self) -> bool {
        self.used_bytes() > self.cap_bytes
    }

    /// Returns the share of one group.
    fn share_bytes(&self) -> usize {
        (self.cap_bytes / self.groups.load(Ordering::Relaxed).max(1)).max(TAIL_MIN_BYTES)
    }
}

/// The last entries of a log, encoded, without a gap.
pub(super) struct Tail {
    /// Index of the first entry here, or of the next one if there is none.
    first: u64,
    entries: VecDeque<Bytes>,
    bytes: usize,
    /// Everything before this index is stored, and only that may leave the tail.
    stored: u64,
    budget: Arc<TailBudget>,
}

impl Tail {
    /// Returns the empty tail of a log whose entries before `next` are all stored.
    pub(super) fn new(next: u64, budget: Arc<TailBudget>) -> Tail {
        budget.groups.fetch_add(1, Ordering::Relaxed);
        Tail { first: next, entries: VecDeque::new(), bytes: 0, stored: next, budget }
    }

    /// Adds the next entries, then evicts what exceeds the group's share.
    pub(super) fn append(&mut self, entries: impl Iterator<Item = Bytes>) {
        let mut added = 0;
        for entry in entries {
            added += entry.len();
            self.entries.push_back(entry);
        }
        self.bytes += added;
        self.budget.used_bytes.fetch_add(added, Ordering::Relaxed);
        self.evict();
    }

    /// Removes the entries from index `from` on, where the log now ends.
    pub(super) fn truncate(&mut self, from: u64) {
        self.first = self.first.min(from);
        self.stored = self.stored.min(from);
        let kept = (from - self.first) as usize;
        let removed = self.entries.drain(kept..).map(|entry| entry.len()).sum();
        self.release(removed);
    }

    /// Removes the entries before index `start`, where the log now begins.
    pub(super) fn purge(&mut self, start: u64) {
        if start > self.first {
            let count = (start - self.first).min(self.entries.len() as u64) as usize;
            let removed = self.entries.drain(..count).map(|entry| entry.len()).sum();
            self.release(removed);
            self.first = start;
            self.stored = self.stored.max(start);
        }
    }

    /// Removes every entry; the log continues with index `next`.
    pub(super) fn restart(&mut self, next: u64) {
        self.entries.clear();
        self.release(self.bytes);
        (self.first, self.stored) = (next, next);
    }

    /// Splits a range of the log: indexes to read from the disk, and the entries after them, from here.
    pub(super) fn split(&self, start: u64, end: u64) -> (Range<u64>, Vec<Bytes>) {
        let split = self.first.clamp(start, end);
        let skip = split.saturating_sub(self.first) as usize;
        let hot = self.entries.iter().skip(skip).take((end - split) as usize).cloned().collect();
        (start..split, hot)
    }

    /// Records that all entries before `upto` are stored.
    pub(super) fn mark_stored(&mut self, upto: u64) {
        self.stored = self.stored.max(upto);
        self.evict();
    }

    /// Evicts entries beyond the group's share of the budget.
    pub(super) fn evict(&mut self) {
        let share = self.budget.share_bytes();
        let mut evicted = 0;
        let has_room = self.budget.used_bytes() <= self.budget.cap_bytes.saturating_mul(LAST_ENTRIES_BUDGETS);
        let kept = if has_room { LAST_ENTRIES } else { 0 };
        while self.bytes - evicted > share && self.first < self.stored && self.entries.len() > kept {
            let Some(entry) = self.entries.pop_front() else { break };
            self.first += 1;
            evicted += entry.len();
        }
        self.release(evicted);
    }

    fn release(&mut self, bytes: usize) {
        self.bytes -= bytes;
        self.budget.used_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl Drop for Tail {
    fn drop(&mut self) {
        self.budget.groups.fetch_sub(1, Ordering::Relaxed);
        self.release(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of twenty stored entries of this size stay in a tail with a budget of 1 MiB.
    fn kept(entry_bytes: usize) -> usize {
        let mut tail = Tail::new(0, Arc::new(TailBudget::new(1 << 20)));
        for next in 1..=20 {
            tail.append([Bytes::from(vec![0; entry_bytes])].into_iter());
            tail.mark_stored(next);
        }
        tail.split(0, 20).1.len()
    }

    #[test]
    fn the_last_entries_stay_beyond_the_share_but_within_a_bound() {
        assert_eq!([1 << 10, 100 << 10, 400 << 10, 5 << 20].map(kept), [20, 10, LAST_ENTRIES, 0]);
    }
}
