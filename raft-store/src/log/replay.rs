//! Replays the WAL onto RocksDB's files when a store is opened.
//!
//! A plain replay writes every batch again, and so needs as much space as the WAL has. A disk without that
//! space gets a *frugal* replay. It deletes each segment as soon as RocksDB's files have its batches, and it
//! leaves out the entries up to the last purge point of their group.
//!
//! # Why the frugal replay loses nothing
//!
//! The recovery deletes the entries up to a purge point anyway, so only a crash during the replay matters.
//! RocksDB's files may then lack an entry whose purge is in a later batch. That batch is not lost: the replay
//! first syncs the WAL, and records its end as the reach, as a [checkpoint](super::checkpoint) does.
//!
//! For example, batch 5 appends entry 40, and batch 9 purges up to entry 50. A crash after batch 5 leaves the
//! height 5 and no entry 40. The next opening must reach batch 9, and then has the purge point 50.

use std::collections::BTreeMap;

use rocksdb::{DB, WriteBatch};

use crate::{
    codec::{entry, keys::LogKey},
    error::StoreError,
    log::{
        batch::{self, Operation},
        checkpoint::{HEIGHT_RECORD, REACH_RECORD},
        wal::ExistingSegments,
    },
};

/// Space that an opening needs besides the replay, for RocksDB's small files and the next segments, in bytes.
pub(crate) const OPENING_BYTES: u64 = 64 << 20;

/// Replays the batches that RocksDB's files lack, and returns the number of the last one. Durable on return.
/// `free_bytes` is the free space of the instance's disk.
pub(super) fn run(db: &DB, existing: &mut ExistingSegments, free_bytes: u64) -> Result<u64, StoreError> {
    if free_bytes < existing.bytes() + OPENING_BYTES {
        return run_frugally(db, existing);
    }
    let last = walk(db, existing, |batch| write(db, WriteBatch::from_data(batch)))?;
    flush(db).map(|()| last)
}

/// Deletes the files that a replay does not need. It writes nothing, so `db` may be open for reading only.
pub(crate) fn delete_unneeded(db: &DB, existing: &mut ExistingSegments) -> Result<(), StoreError> {
    walk(db, existing, |_| Ok(()))?;
    existing.delete_unneeded(read_seq(db, HEIGHT_RECORD)?)
}

fn run_frugally(db: &DB, existing: &mut ExistingSegments) -> Result<u64, StoreError> {
    let mut purged = PurgePoints::default();
    let last = walk(db, existing, |batch| purged.follow(batch))?;
    existing.sync()?;
    let mut reach = WriteBatch::default();
    reach.put(LogKey::Meta(REACH_RECORD).encode(), last.to_be_bytes());
    write(db, reach)?;
    let mut height = read_seq(db, HEIGHT_RECORD)?;
    loop {
        existing.delete_unneeded(height)?;
        let next = existing.replay_next_segment(height, |batch| write(db, purged.leave_out(batch)?))?;
        flush(db)?;
        if next == height {
            return check_reach(height, last);
        }
        height = next;
    }
}

/// Passes on the batches that RocksDB's files lack, and returns the number of the last one.
fn walk(
    db: &DB,
    existing: &ExistingSegments,
    visit: impl FnMut(&[u8]) -> Result<(), StoreError>,
) -> Result<u64, StoreError> {
    let last = existing.replay(read_seq(db, HEIGHT_RECORD)?, visit)?;
    check_reach(last, read_seq(db, REACH_RECORD)?)
}

fn check_reach(last: u64, reach: u64) -> Result<u64, StoreError> {
    if last < reach {
        let reason = format!("batches {} to {reach} were synced, and are missing", last + 1);
        return Err(StoreError::LogCorrupted { verb: "replay the WAL", reason });
    }
    Ok(last)
}

/// The index up to which each group's log is purged at the end of the WAL.
#[derive(Default)]
struct PurgePoints(BTreeMap<u64, u64>);

impl PurgePoints {
    fn follow(&mut self, batch: &[u8]) -> Result<(), StoreError> {
        for operation in batch::decode(batch)? {
            match operation {
                Operation::Put(key, mut value) => {
                    if let Some(LogKey::Purged(group)) = LogKey::decode(key) {
                        self.0.insert(group, entry::decode_log_id(&mut value)?.index);
                    }
                }
                // The replica was dropped, and its successor may need earlier entries.
                Operation::Delete(key) => {
                    if let Some(LogKey::Purged(group)) = LogKey::decode(key) {
                        self.0.remove(&group);
                    }
                }
                Operation::DeleteRange(..) => {}
            }
        }
        Ok(())
    }

    /// Returns a batch without its purged entries.
    fn leave_out(&self, batch: &[u8]) -> Result<WriteBatch, StoreError> {
        let is_purged = |key| match LogKey::decode(key) {
            Some(LogKey::Entry(group, index)) => self.0.get(&group).is_some_and(|purged| index <= *purged),
            _ => false,
        };
        let mut rest = WriteBatch::default();
        for operation in batch::decode(batch)? {
            match operation {
                Operation::Put(key, _) if is_purged(key) => {}
                Operation::Put(key, value) => rest.put(key, value),
                Operation::Delete(key) => rest.delete(key),
                Operation::DeleteRange(from, to) => rest.delete_range(from, to),
            }
        }
        Ok(rest)
    }
}

fn write(db: &DB, batch: WriteBatch) -> Result<(), StoreError> {
    db.write_without_wal(batch).map_err(StoreError::engine("replay the WAL"))
}

fn flush(db: &DB) -> Result<(), StoreError> {
    db.flush().map_err(StoreError::engine("flush the log"))
}

/// Returns a record that holds a sequence number; 0 if there is none.
fn read_seq(db: &DB, name: &str) -> Result<u64, StoreError> {
    let found = db.get(LogKey::Meta(name).encode());
    let Some(bytes) = found.map_err(StoreError::engine("read the store's durable sequence number"))? else {
        return Ok(0);
    };
    let bytes = bytes.as_slice().try_into();
    let corrupt =
        StoreError::Decode { what: "the store's durable sequence number", reason: "it is not 8 bytes" };
    bytes.map(u64::from_be_bytes).map_err(|_| corrupt)
}
