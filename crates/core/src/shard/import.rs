//! What a backup keeps of a shard, and how a shard of a new cluster takes it in.
//!
//! A shard takes imports only while it has assigned no version. The seal gives it one, and clients write only
//! after that. So an import may arrive twice, or late, and never replaces a client's write.
//!
//! The shard itself may change a cell between two copies of an import, so the second copy has to replace the
//! cell's index entries too. For example, a lease that ends at 45 s is imported, and a break of 3 s in the
//! restore [prolongs](super::leases::Resume) it to 48 s. The second copy brings 45 s back, and removes the
//! entry for 48 s. Without [exact imports](super::revision) that entry stays, as it does in older releases.

use std::{cmp::Reverse, collections::BTreeMap};

use bytes::{Buf as _, Bytes};
use quoring_api::{
    command::{EntryTime, Import, Reply, Version},
    ids::{KeyRange, Position},
};

use super::{
    AnyShard,
    cell::{self, Header},
    cells::Cells,
    changes, dedup, etcd,
    intent::{self, Intent},
    keys::{self, Kind},
    meta::Meta,
    ranges::{
        intents::{self, RangeIntent},
        pending,
    },
    txn::TxnEvent,
    view::{Fatal, State, View},
};
use crate::ring::partitioner::AnyPartitioner;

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

/// Returns all pairs of a chunk; `None` if it is malformed.
pub fn pairs(mut chunk: Bytes) -> Option<Vec<(Bytes, Bytes)>> {
    std::iter::from_fn(|| (!chunk.is_empty()).then(|| take_pair(&mut chunk))).collect()
}

/// What a backup keeps of a key.
pub enum Kept {
    /// The last version that the shard has assigned.
    Version(Version),
    /// The key and its value.
    Cell,
    /// An idempotency record. Its key is `time left u64 | sequence u64 | idempotency key`.
    /// [`sort_answers`] puts the oldest first.
    Answer(Vec<u8>, Bytes),
}

/// A walk over all keys of a shard for a backup.
pub struct Export {
    key_range: KeyRange,
    last_key: Bytes,
    /// The shard's counters, which its first key has.
    meta: Meta,
    /// The idempotency records by sequence number, until their ages follow. A shard bounds their size.
    records: BTreeMap<u64, Bytes>,
}

impl Export {
    /// Begins the walk over the shard with this arc.
    pub fn new(key_range: KeyRange) -> Self {
        Self { key_range, last_key: Bytes::new(), meta: Meta::default(), records: BTreeMap::new() }
    }

    /// Returns what to keep of the next key. Expired cells are dropped, so no clock can bring them back.
    pub fn next(&mut self, key: &Bytes, value: &Bytes) -> Result<Option<Kept>, Fatal> {
        if std::mem::replace(&mut self.last_key, key.clone()) >= *key {
            return Err(Fatal("a shard's keys are out of order".into()));
        }
        Ok(match keys::kind(key)? {
            Kind::Meta => {
                let meta = Meta::decode(value)?;
                self.meta = meta;
                Some(Kept::Version(meta.version))
            }
            Kind::Cell(position) if !self.key_range.contains(position) => {
                return Err(Fatal("a shard has a cell outside its arc".into()));
            }
            Kind::Cell(_) => cell::read(value)?.0.is_live(self.meta.last_time).then_some(Kept::Cell),
            Kind::IdempotencyRecord => {
                self.records.insert(dedup::IdempotencyRecord::decode(value)?.sequence, value.clone());
                None
            }
            Kind::IdempotencyOrder(sequence) => {
                let Some(record) = self.records.remove(&sequence) else { return Ok(None) };
                let (key, left_ms) = dedup::time_left(value, &record, &self.meta)?;
                let key = [&left_ms.to_be_bytes()[..], &sequence.to_be_bytes(), &key.to_be_bytes()].concat();
                (left_ms > 0).then_some(Kept::Answer(key, record))
            }
            // A cut applies committed intents to the cells before they arrive here.
            Kind::Expiry | Kind::Index | Kind::Intent | Kind::CommitRecord | Kind::History => None,
        })
    }
}

/// Sorts all idempotency records of one shard, which an [`Export`] has given, by their real age.
///
/// The shard does not know when a slot's record was last overwritten, so the export takes it for new. Its
/// write is, however, at least as old as any write with a higher version. For example, a slot's last write
/// has the version 7, and a record of five minutes has the version 9. The slot's record is then five minutes
/// old, too.
pub fn sort_answers(answers: &mut [(Vec<u8>, Bytes)]) {
    let version = |record: &Bytes| dedup::IdempotencyRecord::decode(record).ok()?.version();
    answers.sort_by_cached_key(|(_, record)| Reverse(version(record)));
    let mut oldest = 0;
    for same in answers.chunk_by_mut(|one, next| version(&one.1) == version(&next.1)) {
        let of_later_writes = oldest;
        for (key, record) in same.iter_mut().filter(|(_, record)| version(record).is_some()) {
            oldest = oldest.max(answer_age_ms(key));
            if answer_age_ms(key) < of_later_writes && is_of_slot(key, record) {
                key[..8].copy_from_slice(&(dedup::RECORD_TTL_MS - of_later_writes).to_be_bytes());
            }
        }
    }
    answers.sort_unstable();
}

/// Checks a cell of a backup, and returns its position and its header.
pub fn read_cell<'v>(
    partitioner: impl Into<AnyPartitioner>,
    key: &[u8],
    value: &'v [u8],
) -> Result<(Position, Header<'v>), Fatal> {
    let name = keys::read_cell(key)?;
    if name.position != partitioner.into().position(&name.row) {
        return Err(Fatal("a cell is not at the position of its row".into()));
    }
    Ok((name.position, cell::read(value)?.0))
}

/// Works as [`read_cell`], for a cell that is empty if it is gone.
#[doc(hidden)]
pub fn read_change(partitioner: AnyPartitioner, key: &[u8], value: &[u8]) -> Result<Position, Fatal> {
    if value.is_empty() {
        Ok(keys::read_cell(key)?.position)
    } else {
        Ok(read_cell(partitioner, key, value)?.0)
    }
}

/// Checks an idempotency record of a backup, and returns the positions of its rows under `xxh3`. It does not
/// have their names, so no other partitioner can place them.
pub fn check_answer(key: &[u8], value: &[u8]) -> Result<Vec<Position>, Fatal> {
    Ok(read_answer(key, value)?.1.xxh3_positions())
}

/// Returns whether an idempotency record of a backup is that of a slot. Such a record also refuses the slot's
/// earlier writes, whichever rows of its shard they had.
pub fn is_of_slot(key: &[u8], value: &[u8]) -> bool {
    read_answer(key, value).is_ok_and(|(key, record)| record.is_of_slot(key))
}

/// Returns an idempotency record without its birth. A restored shard has a floor above all those births.
#[doc(hidden)]
pub fn without_birth(record: &[u8]) -> Result<Bytes, Fatal> {
    let mut record = dedup::IdempotencyRecord::decode(record)?;
    record.birth = None;
    Ok(record.encode().into())
}

/// Returns whether an idempotency record has given up its answer, and with it the positions of its rows.
#[doc(hidden)]
pub fn is_stripped(record: &[u8]) -> bool {
    dedup::IdempotencyRecord::decode(record).is_ok_and(|record| record.is_stripped)
}

/// Returns whether an idempotency record has the results of a transaction's rows in ring order. Under another
/// partitioner, a repeat would get each result for the wrong row.
pub fn is_in_ring_order(record: &[u8]) -> bool {
    dedup::IdempotencyRecord::decode(record)
        .is_ok_and(|record| matches!(record.xxh3_positions()[..], [first, second, ..] if first == second))
}

/// Returns how old the idempotency record with this key was at its backup, milliseconds.
pub fn answer_age_ms(key: &[u8]) -> u64 {
    dedup::RECORD_TTL_MS.saturating_sub(key.first_chunk().map_or(0, |left| u64::from_be_bytes(*left)))
}

/// Returns the key that an idempotency record of a backup has this much later; `None` if it has expired.
#[doc(hidden)]
pub fn aged_answer(key: &[u8], passed_ms: u64) -> Option<Vec<u8>> {
    let (left, rest) = key.split_first_chunk()?;
    let left_ms = u64::from_be_bytes(*left).checked_sub(passed_ms).filter(|ms| *ms > 0)?;
    Some([&left_ms.to_be_bytes(), rest].concat())
}

/// Gives idempotency records of backups new sequence numbers, in the order of this list.
#[doc(hidden)]
pub fn renumber_answers(answers: &mut [(Vec<u8>, Bytes)]) {
    for (number, (key, _)) in (0_u64..).zip(answers) {
        key.get_mut(8..16).into_iter().for_each(|sequence| sequence.copy_from_slice(&number.to_be_bytes()));
    }
}

fn read_answer(key: &[u8], value: &[u8]) -> Result<(u128, dedup::IdempotencyRecord), Fatal> {
    let key = key.get(16..).and_then(|key| <[u8; 16]>::try_from(key).ok());
    let key = key.ok_or_else(|| Fatal("the key of an answer is malformed".into()))?;
    Ok((u128::from_be_bytes(key), dedup::IdempotencyRecord::decode(value)?))
}

/// Returns whether a shard of a restored cluster has all of its backup.
pub fn is_sealed(view: &(impl View + ?Sized), shard: impl Into<AnyShard>) -> Result<bool, Fatal> {
    let shard = shard.into();
    Ok(Meta::read(view, shard)?.version > 0)
}

/// Applies an import for an arc, as a whole or not at all. Adds the transactions that arrive to `events`.
pub(super) fn apply_import(
    state: &mut (impl State + ?Sized),
    shard: AnyShard,
    key_range: KeyRange,
    import: &Import,
    stamp: EntryTime,
    events: &mut Vec<TxnEvent>,
) -> Result<Reply, Fatal> {
    const REFUSED: Result<Reply, Fatal> = Ok(Reply::Imported(false));
    let mut meta = Meta::read(state, shard)?;
    if !meta.key_range.unwrap_or(KeyRange::FULL).covers(&key_range) {
        return Ok(Reply::WrongShard);
    }
    meta.advance(stamp);
    match import {
        // JSON numbers are exact below this.
        Import::Seal(version) if *version < 1 << f64::MANTISSA_DIGITS => {
            if meta.version == 0 {
                meta.note_lost_history(stamp.at);
            }
            etcd::seal_at(state, shard, &mut meta, *version)?
        }
        Import::Cells(chunk) if meta.version == 0 => {
            let read = |(key, value): (Bytes, Bytes)| {
                let (position, _) = read_cell(shard.partitioner, &key, &value).ok()?;
                key_range.contains(position).then_some((key, value, position))
            };
            let Some(found) = read_all(chunk, read) else { return REFUSED };
            let mut cells = Cells { state, meta: &mut meta, group: shard.group };
            for (key, value, position) in found {
                match cells.meta.has_version_14 {
                    true => cells.replace(position, key.to_vec(), Some(value))?,
                    false => cells.store(position, key.to_vec(), value)?,
                }
            }
        }
        Import::Transactions(chunk) if meta.version == 0 => {
            let read =
                |(key, value): (Bytes, Bytes)| Some((read_open(key_range, &key, &value).ok()??, key, value));
            let Some(found) = read_all(chunk, read) else { return REFUSED };
            for (open, key, value) in found {
                match open {
                    Open::Mark(mark) => {
                        meta.txn_and_index.refusal_mark = meta.txn_and_index.refusal_mark.max(mark)
                    }
                    Open::Ranges(ranges) => intents::add(state, shard.group, &mut meta, ranges)?,
                    Open::Event(_) if state.get(&key)?.is_some() => {}
                    Open::Event(event) => {
                        if meta.has_version_14 && matches!(event, TxnEvent::Locked(_)) {
                            pending::note(state, shard.group, &meta, &Intent::decode(&value)?, true)?;
                        }
                        match event {
                            TxnEvent::Locked(_) => intent::insert(state, &mut meta, key.to_vec(), value),
                            _ => intent::insert_record(state, &mut meta, key.to_vec(), value),
                        }
                        events.push(event);
                    }
                }
            }
        }
        Import::History(part) if meta.version == 0 => {
            if !changes::import(state, shard.group, &mut meta, part)? {
                return REFUSED;
            }
        }
        Import::Answers(chunk) if meta.version == 0 => {
            let read = |(key, value): (Bytes, Bytes)| {
                // A replica with an older binary could not read such a record.
                read_answer(&key, &value)
                    .ok()
                    .filter(|(_, record)| meta.births.is_some() || !record.needs_births())
            };
            let Some(answers) = read_all(chunk, read) else { return REFUSED };
            for (key, record) in answers {
                dedup::import(state, shard, &mut meta, key, record)?;
            }
        }
        _ => return REFUSED,
    }
    meta.write(state, shard);
    Ok(Reply::Imported(true))
}

/// A pair of [`Import::Transactions`].
enum Open {
    /// The refusal mark, which has the empty key.
    Mark(u64),
    /// The range intents of a source.
    Ranges(Vec<RangeIntent>),
    /// An intent or a commit record.
    Event(TxnEvent),
}

/// Checks a pair of [`Import::Transactions`]; `None` if it has no place in this arc.
fn read_open(key_range: KeyRange, key: &[u8], value: &[u8]) -> Result<Option<Open>, Fatal> {
    if key.is_empty() {
        return Ok(value.try_into().ok().map(|mark| Open::Mark(u64::from_be_bytes(mark))));
    }
    if keys::is_of_range_intents(key) {
        return Ok(Some(Open::Ranges(intents::decode(value)?)));
    }
    let (position, event) = if let Ok(id) = keys::read_commit_record(key) {
        intent::decode_record(value)?;
        (id.home, TxnEvent::Recorded(id))
    } else {
        let ((position, row), intent) = (keys::read_intent(key)?, Intent::decode(value)?);
        intent
            .changes
            .iter()
            .filter_map(|(_, new)| new.as_deref())
            .try_for_each(|new| cell::read(new).map(drop))?;
        (position, TxnEvent::Locked(intent.lock(position, row)?))
    };
    Ok(key_range.contains(position).then_some(Open::Event(event)))
}

fn read_all<T>(chunk: &Bytes, read: impl Fn((Bytes, Bytes)) -> Option<T>) -> Option<Vec<T>> {
    pairs(chunk.clone())?.into_iter().map(read).collect()
}

#[allow(deprecated)]
#[doc(hidden)]
pub use crate::shard::released::import as apply;
