//! A keyspace as one request sees it, with the changes that are not applied yet. Only this file changes a
//! key, so its record, its value, its history and its lease always agree.

use std::{cell::Cell, ops::ControlFlow};

use bytes::Bytes;
use quoring_api::command::{Timestamp, Version};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    answer::{Limit, Record, Refusal, Revision, Stop, require},
    layout::{self, CellKey, Head, Kind, LeaseRecord, Row},
};
use crate::shard::{
    cell::{self, Header},
    meta::Meta,
    view::{Fatal, Overlay, State as _, View},
};

/// The most *work* of a write, because the shard's other keyspaces wait for its entry. Visiting a record is
/// one unit. This is enough to delete 80,000 short keys.
pub(super) const MAX_ETCD_WRITE_WORK: u64 = 400_000;
/// The bytes of a changed key, or of a value that is compared or copied, that are one unit of work.
pub(super) const WORK_UNIT_BYTES: u64 = 64;

/// Returns the work of changing a key.
pub(super) fn change_work(key: &[u8]) -> u64 {
    4 + key.len() as u64 / WORK_UNIT_BYTES
}

/// The limits by which a write is judged. Its log entry names them, so that a replay has the same outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rules {
    /// Those of cluster version 12.
    First,
    /// A keyspace has more leases, its tombstones refuse no write, and it stores the goal of its sweep.
    Wide,
}

/// The result of a visit, which says whether the scan goes on.
pub(super) type Flow = Result<ControlFlow<()>, Stop>;

pub(super) struct Draft<'a> {
    pub(super) cells: Overlay<'a, dyn View + 'a>,
    pub(super) row: &'a Row,
    /// Its revision is that from before the request.
    pub(super) head: Head,
    /// The number of keys that the request has changed.
    pub(super) changes: u32,
    pub(super) now: Timestamp,
    /// The shard's version for all changed cells.
    pub(super) version: Version,
    pub(super) room_bytes: Cell<usize>,
    pub(super) work_left: Cell<u64>,
    /// The tombstones that the request may still pass before they count as work.
    pub(super) free_tombstones: Cell<u64>,
    pub(super) rules: Rules,
}

impl<'a> Draft<'a> {
    pub(super) fn new(view: &'a dyn View, row: &'a Row, meta: &Meta, head: Head, room_bytes: usize) -> Self {
        Self {
            cells: Overlay::new(view),
            row,
            head,
            changes: 0,
            now: meta.last_time,
            version: meta.version + 1,
            room_bytes: room_bytes.into(),
            work_left: MAX_ETCD_WRITE_WORK.into(),
            free_tombstones: 0.into(),
            rules: Rules::Wide,
        }
    }

    /// Returns the revision with the request's changes so far.
    pub(super) fn revision(&self) -> Revision {
        self.head.revision + Revision::from(self.changes > 0)
    }

    pub(super) fn spend_work(&self, work: u64) -> Result<(), Refusal> {
        self.work_left.set(self.work_left.get().checked_sub(work).ok_or(Refusal::Exceeds(Limit::Work))?);
        Ok(())
    }

    pub(super) fn take_room(&self, bytes: usize) -> Result<(), Refusal> {
        self.room_bytes.set(self.room_bytes.get().checked_sub(bytes).ok_or(Refusal::NeedsRoom)?);
        Ok(())
    }

    pub(super) fn get<T: DeserializeOwned>(&self, key: &CellKey) -> Result<Option<T>, Fatal> {
        self.cells.get(&key.0)?.map(|encoded| layout::decode_cell(&encoded)).transpose()
    }

    /// Visits the cells of `[from, to)`, each with its column and its encoding.
    pub(super) fn scan(
        &self,
        from: CellKey,
        to: CellKey,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Flow,
    ) -> Result<(), Stop> {
        let mut outcome = Ok(());
        self.cells.scan(&from.0, &to.0, &mut |key, encoded| {
            visit(&key[self.row.start.len()..], encoded).unwrap_or_else(|stop| {
                outcome = Err(stop);
                ControlFlow::Break(())
            })
        })?;
        outcome
    }

    pub(super) fn put(&mut self, key: CellKey, record: &impl Serialize) {
        self.put_bytes(key, &layout::encode(record), None);
    }

    pub(super) fn put_bytes(&mut self, key: CellKey, value: &[u8], expires_at: Option<Timestamp>) {
        let header = Header { version: self.version, written_at: self.now, expires_at, content_type: None };
        self.cells.put(key.0, cell::encode(&header, value));
    }

    pub(super) fn remove(&mut self, key: CellKey) {
        self.cells.delete(key.0);
    }

    /// Returns the newest record of a key, which may be a tombstone.
    pub(super) fn newest(&self, key: &[u8]) -> Result<Option<Record>, Fatal> {
        self.get(&self.row.cell(Kind::Newest).key(key))
    }

    /// Replaces the newest record of a key, which is `old`. The new record gets its place and its size here.
    pub(super) fn change(
        &mut self,
        key: &Bytes,
        old: Option<Record>,
        new: Record,
        value: &[u8],
    ) -> Result<(), Stop> {
        let place = (self.head.revision + 1, self.changes);
        let new = self.store(key, old, Record { place, ..new }, value)?;
        self.put(self.row.cell(Kind::Change).place(place), &(key, new, old));
        self.changes += 1;
        Ok(())
    }

    /// Adds a key whose place is compacted, so the history has no change for it.
    pub(super) fn adopt(&mut self, key: &[u8], record: Record, value: &[u8]) -> Result<(), Stop> {
        self.store(key, None, record, value).map(drop)
    }

    /// Stores a record at its place, and returns it with its size.
    fn store(&mut self, key: &[u8], old: Option<Record>, new: Record, value: &[u8]) -> Result<Record, Stop> {
        let row = self.row;
        let new = Record { value_bytes: value.len() as u32, ..new };
        let before = old.unwrap_or_default();
        if before.lease != new.lease {
            self.attach(key, &before, false)?;
            self.attach(key, &new, true)?;
        }
        match old {
            Some(old) => self.put(row.replaced(key, old.place), &old),
            None => self.head.names += 1,
        }
        if !value.is_empty() {
            self.put_bytes(row.cell(Kind::Value).place(new.place), value, None);
        }
        self.put(row.cell(Kind::Newest).key(key), &new);
        self.head.keys = (self.head.keys + u64::from(new.is_live())).saturating_sub(before.is_live().into());
        self.head.size_bytes += layout::quota_bytes(key, &new);
        Ok(new)
    }

    /// Adds a key to the lease of a record, or takes the key from it.
    fn attach(&mut self, key: &[u8], record: &Record, is_added: bool) -> Result<(), Stop> {
        if record.lease == 0 {
            return Ok(());
        }
        let attached = self.row.cell(Kind::Attached).lease(record.lease).key(key);
        if is_added {
            self.put_bytes(attached, &[], None)
        } else {
            self.remove(attached)
        }
        let cell = self.row.cell(Kind::Lease).lease(record.lease);
        // A lease that is ending has no record any more.
        if let Some(mut lease) = self.get::<LeaseRecord>(&cell)? {
            let work = change_work(key);
            lease.work = if is_added { lease.work + work } else { lease.work.saturating_sub(work) };
            // The end of a lease cannot be refused, so its work is bounded here.
            require(lease.work <= MAX_ETCD_WRITE_WORK / 2, Refusal::Exceeds(Limit::LeaseKeys))?;
            self.put(cell, &lease);
        }
        Ok(())
    }
}
