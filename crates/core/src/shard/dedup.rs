//! Idempotency records: a repeated request gets its first result again.
//!
//! The records are bounded in age, count and bytes. At a bound, the oldest go first, and a repeat that comes
//! later than that is a new request. The newest record is always kept, so the bytes may exceed their bound by
//! one record.
//!
//! Results are recorded per row: after a split, a request may return in two parts, each with some of the rows
//! that the shard was first asked to change together.
//!
//! Age is the time elapsed in the shard ([`super::time`]), so a clock that jumps ahead expires no record.
//!
//! Invariant: sequence numbers follow entry order, elapsed time never decreases, and only the oldest records
//! are removed. The numbers in use therefore have no gap, and they sort the records by age.
//!
//! The requests of a [slot] share one record, which keeps its place in that order. A record that
//! was overwritten goes to the end once it is the oldest, so it lasts ten minutes after its last request.

use std::collections::HashMap;

use quoring_api::{
    command::{Command, IdempotencyKey, Reply, Timestamp, Version, WriteResult},
    format::{self, encode},
    ids::Position,
};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    AnyShard, keys,
    meta::Meta,
    ranges::Found,
    slot,
    view::{Fatal, State, View},
};

const FORMAT: u8 = 1;
/// The format of a record that ends with the outcome of ranges, which takes cluster version 12.
const FOUND_FORMAT: u8 = 2;

/// How long a record is kept, milliseconds (docs/reference/data-api.md: ten minutes).
pub(super) const RECORD_TTL_MS: u64 = 10 * 60 * 1000;
/// The most records that a shard keeps.
pub(super) const MAX_RECORDS: u64 = 100_000;
/// The most bytes of records that a shard keeps.
pub(super) const MAX_RECORDS_BYTES: u64 = 64 << 20;
/// The most records that one command removes for their age. This bounds the cost of a command, and exceeds
/// the one record that it may add.
pub(super) const EXPIRE_MAX_RECORDS: usize = 16;

#[derive(Serialize, Deserialize)]
pub(super) struct IdempotencyRecord {
    pub(super) sequence: u64,
    fingerprint: u128,
    /// The result of each row of the request, by the hash of the row's name.
    rows: Vec<(u64, WriteResult)>,
    #[serde(skip)]
    found: Found,
}

impl IdempotencyRecord {
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, Fatal> {
        if bytes.first() != Some(&FOUND_FORMAT) {
            return decode(bytes);
        }
        let (record, found) = format::decode::<FOUND_FORMAT, (Self, Found)>(bytes).map_err(unreadable)?;
        Ok(Self { found, ..record })
    }

    fn encode(&self) -> Vec<u8> {
        if self.found == Found::default() {
            encode::<FORMAT>(self)
        } else {
            encode::<FOUND_FORMAT>(&(self, &self.found))
        }
    }

    /// Returns its results in the order in which they were saved, and the outcome of a transaction's ranges.
    pub(super) fn into_results(self) -> (Vec<WriteResult>, Found) {
        (self.rows.into_iter().map(|(_, result)| result).collect(), self.found)
    }

    /// Returns the shard's version counter after its request, unless no row was applied.
    pub(super) fn version(&self) -> Option<Version> {
        let version = |(_, result): &(u64, WriteResult)| match result {
            WriteResult::Applied { version, .. } => Some(*version),
            _ => None,
        };
        self.rows.iter().filter_map(version).max()
    }

    /// Returns whether it is the record of a slot, if it is stored under this key.
    pub(super) fn is_of_slot(&self, key: u128) -> bool {
        slot::number(&IdempotencyKey { key, fingerprint: self.fingerprint }).is_some()
    }

    /// Returns the positions that its rows have under the partitioner `xxh3`, which is also their [`hash`].
    pub(super) fn xxh3_positions(&self) -> Vec<Position> {
        self.rows.iter().map(|(row, _)| Position(*row)).collect()
    }
}

/// The recorded results of a repeated request.
pub(super) enum Replay {
    /// The reply to the whole request.
    All(Reply),
    /// The results of some of its writes.
    Some(Vec<Option<WriteResult>>),
}

/// The record found under a request's idempotency key.
pub(super) enum Previous {
    Record(IdempotencyRecord),
    /// The key belongs to a different request.
    KeyReused,
    /// The record of an earlier request in the same slot, with its size in bytes. The new request replaces
    /// it.
    Superseded {
        sequence: u64,
        bytes: u64,
    },
}

impl Previous {
    /// Returns the recorded results for the writes of a command.
    pub(super) fn of<B>(&self, command: &Command<impl AsRef<str>, B>) -> Replay {
        let record = match self {
            Previous::Record(record) => record,
            Previous::KeyReused => return Replay::All(Reply::KeyReused),
            Previous::Superseded { .. } => return Replay::Some(vec![None; command.writes.len()]),
        };
        let hashes = || command.writes.iter().map(|write| hash(write.row.as_ref()));
        if hashes().eq(record.rows.iter().map(|(row, _)| *row)) {
            return Replay::All(Reply::Done(
                record.rows.iter().map(|(_, written)| written.clone()).collect(),
            ));
        }
        // The map is only used for lookups, so its order does not matter.
        let rows: HashMap<u64, &WriteResult> =
            record.rows.iter().map(|(row, written)| (*row, written)).collect();
        let results: Vec<Option<WriteResult>> =
            hashes().map(|row| rows.get(&row).copied().cloned()).collect();
        match results.iter().cloned().collect() {
            Some(written) => Replay::All(Reply::Done(written)),
            None => Replay::Some(results),
        }
    }
}

/// Hashes a row's name, to tell apart the rows of one request.
fn hash(row: &str) -> u64 {
    xxh3_64(row.as_bytes())
}

#[derive(Serialize, Deserialize)]
struct RecordOrder {
    idempotency_key: u128,
    /// The shard's elapsed time when the record was made.
    elapsed_ms: u64,
    bytes: u64,
}

/// Returns the unexpired record under this request's idempotency key, if any.
pub(super) fn find(
    state: &(impl View + ?Sized),
    shard: AnyShard,
    idempotency_key: &IdempotencyKey,
    meta: &Meta,
) -> Result<Option<Previous>, Fatal> {
    let Some(bytes) = state.get(&keys::idempotency_record(shard.group, idempotency_key.key))? else {
        return Ok(None);
    };
    let record = IdempotencyRecord::decode(&bytes)?;
    if let Some(number) = slot::number(idempotency_key) {
        let known = slot::as_sent(idempotency_key.key, record.fingerprint);
        return Ok(Some(if known == *idempotency_key {
            Previous::Record(record)
        } else if slot::number(&known) < Some(number) {
            Previous::Superseded { sequence: record.sequence, bytes: bytes.len() as u64 }
        } else {
            Previous::KeyReused
        }));
    }
    let order = keys::idempotency_order(shard.group, record.sequence);
    let Some(order_entry) = state.get(&order)? else { return Ok(None) };
    let order_entry: RecordOrder = decode(&order_entry)?;
    Ok(if is_expired(&order_entry, meta) {
        None
    } else if record.fingerprint != idempotency_key.fingerprint {
        Some(Previous::KeyReused)
    } else {
        Some(Previous::Record(record))
    })
}

/// Records the results of a request's rows, together with those in `previous`, and removes the oldest records
/// beyond the bounds.
pub(super) fn save<'r>(
    state: &mut (impl State + ?Sized),
    shard: AnyShard,
    meta: &mut Meta,
    idempotency_key: &IdempotencyKey,
    previous: Option<Previous>,
    written: impl Iterator<Item = (&'r str, &'r WriteResult)>,
) -> Result<(), Fatal> {
    let rows = written.map(|(row, written)| (hash(row), written.clone())).collect();
    store(state, shard, meta, idempotency_key, previous, rows, Found::default())
}

/// Records the outcome of a transaction. A restore places the record by the hashes of its rows, so all
/// results stand under the row that has made this shard the home. Without one, a range has done that, and
/// under `xxh3` a range reaches the end of the ring.
pub(super) fn save_transaction(
    state: &mut (impl State + ?Sized),
    shard: AnyShard,
    meta: &mut Meta,
    idempotency_key: &IdempotencyKey,
    home: Option<&str>,
    (results, found): (Vec<WriteResult>, Found),
) -> Result<(), Fatal> {
    let place = home.map_or(u64::MAX, hash);
    let rows = results.into_iter().map(|result| (place, result)).collect();
    store(state, shard, meta, idempotency_key, None, rows, found)
}

/// Returns the idempotency key in an order entry, and the milliseconds until its record expires.
pub(super) fn time_left(order_entry: &[u8], record: &[u8], meta: &Meta) -> Result<(u128, u64), Fatal> {
    let RecordOrder { idempotency_key, elapsed_ms, .. } = decode(order_entry)?;
    let fingerprint = IdempotencyRecord::decode(record)?.fingerprint;
    if slot::as_sent(idempotency_key, fingerprint).fingerprint != fingerprint {
        return Ok((idempotency_key, RECORD_TTL_MS));
    }
    Ok((idempotency_key, elapsed_ms.saturating_add(RECORD_TTL_MS).saturating_sub(meta.elapsed_ms)))
}

/// Takes a record of a backup as a new one. Several old shards may each have some rows of one request.
pub(super) fn import(
    state: &mut (impl State + ?Sized),
    shard: AnyShard,
    meta: &mut Meta,
    key: u128,
    record: IdempotencyRecord,
) -> Result<(), Fatal> {
    let idempotency_key = slot::as_sent(key, record.fingerprint);
    match find(state, shard, &idempotency_key, meta)? {
        // The slot has gone on in another shard, so its client has this answer already.
        Some(Previous::KeyReused) if slot::number(&idempotency_key).is_some() => Ok(()),
        Some(Previous::Record(previous)) if previous.rows == record.rows => Ok(()),
        previous => store(state, shard, meta, &idempotency_key, previous, record.rows, record.found),
    }
}

fn store(
    state: &mut (impl State + ?Sized),
    shard: AnyShard,
    meta: &mut Meta,
    idempotency_key: &IdempotencyKey,
    previous: Option<Previous>,
    mut rows: Vec<(u64, WriteResult)>,
    found: Found,
) -> Result<(), Fatal> {
    let newest = meta.next_record;
    match previous {
        Some(Previous::Superseded { sequence, bytes }) => {
            let fingerprint = slot::overwritten(idempotency_key);
            let value = IdempotencyRecord { sequence, fingerprint, rows, found }.encode();
            meta.records_bytes = meta.records_bytes.saturating_sub(bytes) + value.len() as u64;
            state.put(keys::idempotency_record(shard.group, idempotency_key.key), value.into());
        }
        previous => {
            if let Some(Previous::Record(previous)) = previous {
                let new: std::collections::BTreeSet<u64> = rows.iter().map(|(row, _)| *row).collect();
                rows.extend(previous.rows.into_iter().filter(|(row, _)| !new.contains(row)));
            }
            append(state, shard, meta, idempotency_key, rows, found);
        }
    }
    while meta.next_record - meta.first_record > MAX_RECORDS
        || (meta.records_bytes > MAX_RECORDS_BYTES && meta.first_record < newest)
    {
        remove_oldest(state, shard, meta)?;
    }
    Ok(())
}

/// Stores a record as the newest one.
fn append(
    state: &mut (impl State + ?Sized),
    shard: AnyShard,
    meta: &mut Meta,
    &IdempotencyKey { key, fingerprint }: &IdempotencyKey,
    rows: Vec<(u64, WriteResult)>,
    found: Found,
) {
    let sequence = meta.next_record;
    let value = IdempotencyRecord { sequence, fingerprint, rows, found }.encode();
    let order_entry =
        RecordOrder { idempotency_key: key, elapsed_ms: meta.elapsed_ms, bytes: value.len() as u64 };
    meta.next_record += 1;
    meta.records_bytes += order_entry.bytes;
    meta.next_record_expiry_ms =
        meta.next_record_expiry_ms.min(meta.elapsed_ms.saturating_add(RECORD_TTL_MS));
    state.put(keys::idempotency_order(shard.group, sequence), encode::<FORMAT>(&order_entry).into());
    state.put(keys::idempotency_record(shard.group, key), value.into());
}

/// Removes expired records, at most `most`.
pub(super) fn expire_records(
    state: &mut (impl State + ?Sized),
    shard: AnyShard,
    meta: &mut Meta,
    most: usize,
) -> Result<(), Fatal> {
    if meta.elapsed_ms < meta.next_record_expiry_ms {
        return Ok(());
    }
    for _ in 0..most {
        let Some(oldest) = oldest(state, shard, meta)? else {
            meta.next_record_expiry_ms = u64::MAX;
            return Ok(());
        };
        if !is_expired(&oldest, meta) {
            meta.next_record_expiry_ms = oldest.elapsed_ms.saturating_add(RECORD_TTL_MS);
            return Ok(());
        }
        remove_oldest(state, shard, meta)?;
    }
    Ok(())
}

/// How much a shard remembers.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct IdempotencyUsage {
    /// The share of the nearer bound, in count or in bytes, that its records take.
    pub fill: f64,
    /// The age of the oldest record, milliseconds; 0 without any.
    pub oldest_ms: u64,
}

/// Returns how much a shard remembers.
pub fn idempotency_usage(
    view: &(impl View + ?Sized),
    shard: impl Into<AnyShard>,
    now: Timestamp,
) -> Result<IdempotencyUsage, Fatal> {
    let shard = shard.into();
    let mut meta = Meta::read(view, shard)?;
    meta.advance(now.into());
    let by_count = (meta.next_record - meta.first_record) as f64 / MAX_RECORDS as f64;
    let made_ms = oldest(view, shard, &meta)?.map_or(meta.elapsed_ms, |oldest| oldest.elapsed_ms);
    Ok(IdempotencyUsage {
        fill: by_count.max(meta.records_bytes as f64 / MAX_RECORDS_BYTES as f64),
        oldest_ms: meta.elapsed_ms.saturating_sub(made_ms),
    })
}

fn oldest(state: &(impl View + ?Sized), shard: AnyShard, meta: &Meta) -> Result<Option<RecordOrder>, Fatal> {
    if meta.first_record == meta.next_record {
        return Ok(None);
    }
    match state.get(&keys::idempotency_order(shard.group, meta.first_record))? {
        Some(bytes) => decode(&bytes).map(Some),
        None => Err(Fatal(format!("the idempotency record {} is missing", meta.first_record))),
    }
}

fn remove_oldest(state: &mut (impl State + ?Sized), shard: AnyShard, meta: &mut Meta) -> Result<(), Fatal> {
    let Some(order_entry) = oldest(state, shard, meta)? else { return Ok(()) };
    let key = keys::idempotency_record(shard.group, order_entry.idempotency_key);
    // The same idempotency key may have been used again after its record expired.
    let mut size_bytes = order_entry.bytes;
    if let Some(bytes) = state.get(&key)?
        && let record = IdempotencyRecord::decode(&bytes)?
        && record.sequence == meta.first_record
    {
        let sent = slot::as_sent(order_entry.idempotency_key, record.fingerprint);
        if sent.fingerprint == record.fingerprint {
            state.delete(key);
        } else {
            size_bytes = bytes.len() as u64;
            append(state, shard, meta, &sent, record.rows, record.found);
        }
    }
    state.delete(keys::idempotency_order(shard.group, meta.first_record));
    meta.first_record += 1;
    meta.records_bytes = meta.records_bytes.saturating_sub(size_bytes);
    Ok(())
}

fn is_expired(order_entry: &RecordOrder, meta: &Meta) -> bool {
    order_entry.elapsed_ms.saturating_add(RECORD_TTL_MS) <= meta.elapsed_ms
}

fn decode<'b, T: Deserialize<'b>>(bytes: &'b [u8]) -> Result<T, Fatal> {
    format::decode::<FORMAT, _>(bytes).map_err(unreadable)
}

fn unreadable(error: format::FormatError) -> Fatal {
    Fatal(format!("read an idempotency record: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::{check, parse};

    #[test]
    fn idempotency_records_have_fixed_bytes() {
        let rows = vec![(hash("row"), WriteResult::TooLarge)];
        let text = "01 | ac02 | 03 | 01 | eda0a886a68fa587da01 02";
        let record = IdempotencyRecord { sequence: 300, fingerprint: 3, rows, found: Found::default() };
        check(&record.encode(), text);
        assert_eq!(IdempotencyRecord::decode(&parse(text)).unwrap().fingerprint, 3);
        let text = "02 | ac02 | 03 | 00 | 01 07";
        check(&IdempotencyRecord { rows: Vec::new(), found: Found::Failed(7), ..record }.encode(), text);
        assert_eq!(IdempotencyRecord::decode(&parse(text)).unwrap().found, Found::Failed(7));
        let text = "01 | ac02 | 03 | 04";
        check(&encode::<FORMAT>(&RecordOrder { idempotency_key: 300, elapsed_ms: 3, bytes: 4 }), text);
        assert_eq!(decode::<RecordOrder>(&parse(text)).unwrap().elapsed_ms, 3);
    }
}
