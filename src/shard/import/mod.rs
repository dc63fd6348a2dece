//! What a backup keeps of a shard, and how a shard of a new cluster takes it in.

use bytes::{Buf as _, Bytes};

use super::{
    cell::{self, Header},
    dedup,
    keys::{self, Kind},
    meta::Meta,
    view::Fatal,
};
use crate::{
    command::{Timestamp, Version},
    config::Partitioner,
    ids::{KeyRange, Position},
    ring::partitioner,
};

/// Appends a key and its value to a chunk: both lengths as `u32`, big-endian, then both.
pub fn put_pair(chunk: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    for part in [&(key.len() as u32).to_be_bytes(), &(value.len() as u32).to_be_bytes(), key, value] {
        chunk.extend_from_slice(part);
    }
}

/// Takes the first key and its value from a chunk; `None` if there is no whole pair.
pub fn take_pair(chunk: &mut Bytes) -> Option<(Bytes, Bytes)> {
    let (key, value) = (chunk.try_get_u32().ok()? as usize, chunk.try_get_u32().ok()? as usize);
    (key.checked_add(value)? <= chunk.len()).then(|| (chunk.split_to(key), chunk.split_to(value)))
}

/// What a backup keeps of a key.
pub enum Kept {
    /// The last version that the shard has assigned.
    Version(Version),
    /// The key and its value.
    Cell,
    /// The value, a remembered answer, under this idempotency key.
    Answer(u128),
}

/// A walk over all keys of a shard for a backup.
pub struct Export {
    key_range: KeyRange,
    last_key: Bytes,
    /// The shard's time, which its first key has.
    now: Timestamp,
}

impl Export {
    /// Begins the walk over the shard with this arc.
    pub fn new(key_range: KeyRange) -> Self {
        Self { key_range, last_key: Bytes::new(), now: Timestamp(0) }
    }

    /// Returns what to keep of the next key. Expired cells are dropped, so no clock can bring them back.
    pub fn next(&mut self, key: &Bytes, value: &[u8]) -> Result<Option<Kept>, Fatal> {
        if std::mem::replace(&mut self.last_key, key.clone()) >= *key {
            return Err(Fatal("a shard's keys are out of order".into()));
        }
        Ok(match keys::kind(key)? {
            Kind::Meta => {
                let meta = Meta::decode(value)?;
                self.now = meta.last_time;
                Some(Kept::Version(meta.version))
            }
            Kind::Cell(position) if !self.key_range.contains(position) => {
                return Err(Fatal("a shard has a cell outside its arc".into()));
            }
            Kind::Cell(_) => cell::read(value)?.0.is_live(self.now).then_some(Kept::Cell),
            Kind::IdempotencyRecord(key) => Some(Kept::Answer(key)),
            Kind::Index => None,
        })
    }
}

/// Checks a cell of a backup, and returns its position and its header.
pub fn read_cell<'v>(
    partitioner: Partitioner,
    key: &[u8],
    value: &'v [u8],
) -> Result<(Position, Header<'v>), Fatal> {
    let name = keys::read_cell(key)?;
    if name.position != partitioner::position(partitioner, &name.row) {
        return Err(Fatal("a cell is not at the position of its row".into()));
    }
    Ok((name.position, cell::read(value)?.0))
}

/// Checks a remembered answer of a backup.
pub fn check_answer(key: &[u8], value: &[u8]) -> Result<(), Fatal> {
    read_answer(key, value).map(drop)
}

fn read_answer(key: &[u8], value: &[u8]) -> Result<(u128, dedup::IdempotencyRecord), Fatal> {
    let key = key.try_into().map_err(|_| Fatal("an idempotency key does not have 16 bytes".into()))?;
    Ok((u128::from_be_bytes(key), dedup::decode(value)?))
}
