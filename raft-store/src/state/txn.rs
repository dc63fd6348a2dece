//! The writes of one `apply` call: an overlay through which the commands of the call see earlier writes, and
//! finally one RocksDB batch, in which every key is written once, in order.
//!
//! Only the group's state machine writes to its space, so the state under the overlay does not change.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use rocksdb::WriteBatch;

use crate::{
    codec::keys::DataKey,
    error::StoreError,
    log::Logs,
    state::{
        engine::Data,
        group::PendingFork,
        prefetch::Prefetched,
        read::{Overlay, RangeTombstones, Scan, covering_tombstone, scan_options},
    },
};

/// Maximum number of cells that `delete_range` deletes one by one. More become one range tombstone, which
/// slows down every later read near it.
pub(super) const POINT_DELETES_MAX: usize = 128;

/// Upper bound of what a write adds to a batch besides its key and value, in bytes.
const WRITE_BYTES: usize = 32;

/// Room in a batch for the group's record, in bytes. A batch that outgrows its buffer is copied whole.
const RECORD_BYTES: usize = 512;

/// A group's state, including the writes of the current `apply` call.
pub struct Txn<'a> {
    data: &'a Data,
    logs: &'a Logs,
    space: u64,
    /// A value of `None` is a deletion.
    writes: BTreeMap<Vec<u8>, Option<Bytes>>,
    /// Deleted ranges. All of `writes` apply on top of them.
    tombstones: RangeTombstones,
    /// What was read ahead for the current entry.
    pub(super) prefetched: Prefetched,
    /// Size of all keys and values that were written, in bytes. Includes those that were overwritten.
    bytes: usize,
    pub(super) pending_forks: Vec<PendingFork>,
    /// Whether a fork was requested: the group may own fewer keys from now on.
    pub(super) has_forked: bool,
    /// See [`Txn::pin`].
    pub(super) is_pinned: bool,
    pub(super) log_id: Option<crate::types::LogId>,
}

impl<'a> Txn<'a> {
    pub(super) fn new(data: &'a Data, logs: &'a Logs, space: u64) -> Txn<'a> {
        let (writes, tombstones, pending_forks) = (BTreeMap::new(), RangeTombstones::new(), Vec::new());
        Txn {
            data,
            logs,
            space,
            writes,
            tombstones,
            prefetched: Prefetched::new(),
            bytes: 0,
            pending_forks,
            has_forked: false,
            is_pinned: false,
            log_id: None,
        }
    }

    /// Returns the id of the entry that is being applied. It is not for programs.
    #[doc(hidden)]
    pub fn log_id(&self) -> Option<crate::types::LogId> {
        self.log_id
    }

    /// Ends the batch with this command, and has the state after it passed to [`crate::Machine::pinned`].
    pub fn pin(&mut self) {
        self.is_pinned = true;
    }

    /// Forks group `child` with this command, as a second owner of this group's space (`fork.rs`). If this
    /// returns true, the machine writes the cells that only the child has, and gives up the keys that belong
    /// to the child from now on. It returns false if the child has a state of its own already, or was here
    /// before: the child then gets its state from elsewhere, and the machine only gives up the keys. A child
    /// that arrived early, with the state of another fork, has no state of its own: snapshots of this group
    /// must carry it, too.
    pub fn fork(&mut self, child: u64) -> bool {
        self.has_forked = true;
        let pending_fork = {
            let _forking = self.data.fork_lock.lock();
            PendingFork::claim(self.data, self.logs, child)
        };
        let is_carried = pending_fork.is_some() || self.data.group(child).is_at_base_elsewhere(self.space);
        self.pending_forks.extend(pending_fork);
        is_carried
    }

    /// Returns an upper bound of the batch's size, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the batch for the database, and the forks to create with it.
    pub(super) fn into_parts(self) -> (WriteBatch, Vec<PendingFork>) {
        let mut batch = WriteBatch::with_capacity_bytes(self.bytes + RECORD_BYTES);
        for (from, to) in &self.tombstones {
            let end = match to {
                Some(to) => DataKey::Cell(self.space, to).encode(),
                None => DataKey::space_end(self.space),
            };
            let from = DataKey::Cell(self.space, from).encode();
            self.data.garbage.note_deletion(&from);
            batch.delete_range(from, end);
        }
        let mut key = DataKey::Cell(self.space, &[]).encode();
        let prefix = key.len();
        self.data.write_count.note_writes(self.writes.len());
        self.data.gaps.note(self.space, &self.writes);
        for (local, value) in &self.writes {
            key.truncate(prefix);
            key.extend_from_slice(local);
            match value {
                Some(value) => batch.put(&key, value),
                None => batch.delete(&key),
            }
        }
        (batch, self.pending_forks)
    }

    /// Returns the value of a key.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        if let Some(value) = self.writes.get(key) {
            return Ok(value.clone());
        }
        if covering_tombstone(&self.tombstones, key).is_some() {
            return Ok(None);
        }
        match self.prefetched.get(key) {
            Some(value) => Ok(value.clone()),
            None => self.data.get_unforeseen(self.space, key),
        }
    }

    /// Returns whether the transaction itself has the value of a key.
    pub(super) fn has_written(&self, key: &[u8]) -> bool {
        self.writes.contains_key(key)
    }

    /// Returns the cells from `from` up to, but without, `to` (`None`: to the end), in key order.
    pub fn scan(&self, from: &[u8], to: Option<&[u8]>) -> Scan<'_> {
        let gap_end = self.data.gaps.end_of(self.space, from, self.data.gaps.opened());
        let mut cells = self.data.db.raw_iterator_opt(scan_options(self.space, from, to));
        match gap_end {
            Some(end) => cells.seek(end),
            None => cells.seek_to_first(),
        }
        // `BTreeMap::range` panics if a range ends before its start.
        let to = to.map(|to| to.max(from));
        let bounds = (Bound::Included(from), to.map_or(Bound::Unbounded, Bound::Excluded));
        let writes = self.writes.range::<[u8], _>(bounds).peekable();
        Scan::over(self.data, cells, Overlay { writes, tombstones: &self.tombstones, space: self.space })
    }

    /// Sets a key.
    pub fn put(&mut self, key: impl Into<Vec<u8>>, value: impl Into<Bytes>) {
        self.write(key.into(), Some(value.into()));
    }

    /// Deletes a key, if it exists.
    pub fn delete(&mut self, key: impl Into<Vec<u8>>) {
        let key = key.into();
        self.data.garbage.note_deletion(&DataKey::Cell(self.space, &key).encode());
        self.write(key, None);
    }

    /// Deletes a key that lives only for moments, in a range that is seldom scanned. Its value has hardly
    /// reached a file, so the deletion asks for no compaction.
    pub fn discard(&mut self, key: impl Into<Vec<u8>>) {
        self.write(key.into(), None);
    }

    fn write(&mut self, key: Vec<u8>, value: Option<Bytes>) {
        self.bytes += WRITE_BYTES + key.len() + value.as_ref().map_or(0, Bytes::len);
        self.writes.insert(key, value);
    }

    /// Deletes the keys from `from` up to, but without, `to` (`None`: to the end).
    pub fn delete_range(&mut self, from: &[u8], to: Option<&[u8]>) -> Result<(), StoreError> {
        if to.is_some_and(|to| to <= from) {
            return Ok(());
        }
        let mut few = Vec::new();
        for cell in self.scan(from, to).take(POINT_DELETES_MAX + 1) {
            few.push(cell?.0);
        }
        if few.len() <= POINT_DELETES_MAX {
            few.into_iter().for_each(|key| self.delete(key));
            return Ok(());
        }
        let bounds = (Bound::Included(from), to.map_or(Bound::Unbounded, Bound::Excluded));
        let hidden: Vec<Vec<u8>> = self.writes.range::<[u8], _>(bounds).map(|(key, _)| key.clone()).collect();
        for key in &hidden {
            self.writes.remove(key);
        }
        self.add_tombstone(from, to);
        Ok(())
    }

    /// Adds a range tombstone, merged with those that it touches.
    fn add_tombstone(&mut self, from: &[u8], to: Option<&[u8]>) {
        let mut start = from.to_vec();
        let mut end = to.map(<[u8]>::to_vec);
        let touches = |end: &Option<Vec<u8>>, key: &[u8]| end.as_deref().is_none_or(|end| key <= end);
        // Backwards from the last tombstone that starts within the new range, or at its end.
        while let Some((other, other_end)) = match &end {
            Some(end) => self.tombstones.range::<Vec<u8>, _>(..=end).next_back(),
            None => self.tombstones.iter().next_back(),
        }
        .filter(|(_, other_end)| touches(other_end, &start))
        {
            let (other, other_end) = (other.clone(), other_end.clone());
            self.tombstones.remove(&other);
            start = start.min(other);
            end = match (end, other_end) {
                (Some(a), Some(b)) => Some(a.max(b)),
                _ => None,
            };
        }
        self.tombstones.insert(start, end);
    }
}
