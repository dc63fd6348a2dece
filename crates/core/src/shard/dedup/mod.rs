//! Idempotency records: a repeated request gets its first result again.
//!
//! The records are bounded in age, count and bytes. At the bound in bytes, the oldest large records give up
//! their answers, but keep their keys. At the other bounds, the oldest records go. A repeat that comes later
//! than that is a new request, unless it has a [birth](super::births). The newest record is always kept
//! whole, so the bytes may exceed their bound by one record.
//!
//! Results are recorded per row: after a split, a request may return in two parts, each with some of the rows
//! that the shard was first asked to change together.
//!
//! Age is the time elapsed in the shard ([`super::time`]), so a clock that jumps ahead expires no record.

mod queue;
mod record;

use std::{
    collections::{BTreeSet, HashMap},
    mem,
};

use quoring_api::command::{Command, IdempotencyKey, Reply, Timestamp, WriteResult};
use xxhash_rust::xxh3::xxh3_64;

pub use self::queue::{IdempotencyUsage, idempotency_usage};
pub(super) use self::{queue::expire_records, record::IdempotencyRecord};
use self::{
    queue::{Queue, is_expired},
    record::RecordOrder,
};
pub(super) use super::record_bounds::{MAX_RECORDS, MAX_RECORDS_BYTES, RECORD_TTL_MS};
use super::{
    AnyShard, keys,
    meta::Meta,
    ranges::Found,
    slot,
    view::{Fatal, State, View},
};

/// The most records that one command removes for their age. This bounds the cost of a command, and exceeds
/// the one record that it may add.
pub(super) const EXPIRE_MAX_RECORDS: usize = 16;

/// The recorded results of a repeated request.
pub(super) enum Replay {
    /// The reply to the whole request.
    All(Reply),
    /// The results of some of its writes.
    Some(Vec<Option<WriteResult>>),
    /// The record has given up its results.
    Stripped,
}

/// The record found under a request's idempotency key.
pub(super) enum Previous {
    Record(IdempotencyRecord),
    /// The key belongs to a different request, whose record has this birth.
    KeyReused(Option<Timestamp>),
    /// The record of an earlier request in the same slot, with its size in bytes. The new request replaces
    /// it.
    Superseded {
        sequence: u64,
        bytes: u64,
        birth: Option<Timestamp>,
    },
}

impl Previous {
    fn birth(&self) -> Option<Timestamp> {
        match self {
            Previous::Record(IdempotencyRecord { birth, .. })
            | Previous::KeyReused(birth)
            | Previous::Superseded { birth, .. } => *birth,
        }
    }

    /// Returns the recorded results for the writes of a command.
    pub(super) fn of<B>(&self, command: &Command<impl AsRef<str>, B>) -> Replay {
        let record = match self {
            Previous::Record(record) if record.is_stripped => return Replay::Stripped,
            Previous::Record(record) => record,
            Previous::KeyReused(_) => return Replay::All(Reply::KeyReused),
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

/// Returns the unexpired record under this request's idempotency key, if any. A record with a birth counts
/// until it is removed, because only its removal raises the floor.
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
            Previous::Superseded { sequence: record.sequence, bytes: bytes.len() as u64, birth: record.birth }
        } else {
            Previous::KeyReused(record.birth)
        }));
    }
    let order = keys::idempotency_order(shard.group, record.sequence);
    let Some(order_entry) = state.get(&order)? else { return Ok(None) };
    Ok(if record.birth.is_none() && is_expired(&RecordOrder::decode(&order_entry)?, meta) {
        None
    } else if record.fingerprint != idempotency_key.fingerprint {
        Some(Previous::KeyReused(record.birth))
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
    (idempotency_key, birth): (&IdempotencyKey, Option<Timestamp>),
    previous: Option<Previous>,
    written: impl Iterator<Item = (&'r str, &'r WriteResult)>,
) -> Result<(), Fatal> {
    let rows = written.map(|(row, written)| (hash(row), written.clone())).collect();
    let mut record = IdempotencyRecord { rows, birth, ..Default::default() };
    store(Queue { state, shard, meta }, idempotency_key, previous, &mut record)
}

/// Records the outcome of a transaction. A restore places the record by the hashes of its rows, so all
/// results stand under the row that has made this shard the home. Without one, a range has done that, and
/// under `xxh3` a range reaches the end of the ring.
pub(super) fn save_transaction(
    state: &mut (impl State + ?Sized),
    shard: AnyShard,
    meta: &mut Meta,
    (idempotency_key, birth): (&IdempotencyKey, Option<Timestamp>),
    home: Option<&str>,
    (results, found): (Vec<WriteResult>, &mut Found),
) -> Result<(), Fatal> {
    let place = home.map_or(u64::MAX, hash);
    let rows = results.into_iter().map(|result| (place, result)).collect();
    // The record only borrows the lists, because a copy would allocate three times for each row.
    let mut record = IdempotencyRecord { rows, found: mem::take(found), birth, ..Default::default() };
    let stored = store(Queue { state, shard, meta }, idempotency_key, None, &mut record);
    *found = record.found;
    stored
}

/// Returns the idempotency key in an order entry, and the milliseconds until its record expires.
pub(super) fn time_left(order_entry: &[u8], record: &[u8], meta: &Meta) -> Result<(u128, u64), Fatal> {
    let RecordOrder { idempotency_key, elapsed_ms, .. } = RecordOrder::decode(order_entry)?;
    let record = IdempotencyRecord::decode(record)?;
    if record.is_overwritten(idempotency_key) {
        return Ok((idempotency_key, RECORD_TTL_MS));
    }
    let left_ms = elapsed_ms.saturating_add(RECORD_TTL_MS).saturating_sub(meta.elapsed_ms);
    // A merge leaves out a record without time, although the floor may still be below its birth.
    Ok((idempotency_key, left_ms.max(record.birth.is_some().into())))
}

/// Takes a record of a backup as a new one. Several old shards may each have some rows of one request.
pub(super) fn import(
    state: &mut (impl State + ?Sized),
    shard: AnyShard,
    meta: &mut Meta,
    key: u128,
    mut record: IdempotencyRecord,
) -> Result<(), Fatal> {
    let idempotency_key = slot::as_sent(key, record.fingerprint);
    let previous = find(state, shard, &idempotency_key, meta)?;
    let is_needless = match &previous {
        // The slot has gone on in another shard, so its client has this answer already.
        Some(Previous::KeyReused(_)) => slot::number(&idempotency_key).is_some(),
        Some(Previous::Record(previous)) => previous.rows == record.rows,
        _ => false,
    };
    if !is_needless {
        return store(Queue { state, shard, meta }, &idempotency_key, previous, &mut record);
    }
    if previous.and_then(|kept| kept.birth()) < record.birth {
        meta.raise_floor(record.birth);
    }
    Ok(())
}

/// Stores a record in the place of `previous`, whose birth it inherits if that is later.
fn store(
    mut queue: Queue<'_, impl State + ?Sized>,
    idempotency_key: &IdempotencyKey,
    previous: Option<Previous>,
    record: &mut IdempotencyRecord,
) -> Result<(), Fatal> {
    let newest = queue.meta.next_record;
    record.fingerprint = idempotency_key.fingerprint;
    record.birth = queue.meta.births.and(record.birth.max(previous.as_ref().and_then(Previous::birth)));
    match previous {
        Some(Previous::Superseded { sequence, bytes, .. }) => {
            let fingerprint = slot::overwritten(idempotency_key);
            queue.overwrite(
                idempotency_key.key,
                IdempotencyRecord { sequence, fingerprint, ..mem::take(record) },
                bytes,
            )?;
        }
        // The rows of the stripped part would otherwise look as if they had never been written.
        Some(Previous::Record(previous)) if previous.is_stripped || record.is_stripped => {
            queue.append(idempotency_key.key, &mut mem::take(record).stripped());
        }
        Some(Previous::Record(previous)) => {
            let new: BTreeSet<u64> = record.rows.iter().map(|(row, _)| *row).collect();
            record.rows.extend(previous.rows.into_iter().filter(|(row, _)| !new.contains(row)));
            queue.append(idempotency_key.key, record);
        }
        Some(Previous::KeyReused(_)) | None => queue.append(idempotency_key.key, record),
    }
    queue.make_room(newest)
}

/// Removes every record of a shard that has served no request.
pub(super) fn remove_all(state: &mut impl State, shard: AnyShard, meta: &mut Meta) -> Result<(), Fatal> {
    let mut doomed = Vec::new();
    for (from, to) in keys::idempotency_records(shard.group) {
        state.scan(&from, &to, &mut |key, _| {
            doomed.push(key.to_vec());
            std::ops::ControlFlow::Continue(())
        })?;
    }
    doomed.into_iter().for_each(|key| state.delete(key));
    meta.first_record = meta.next_record;
    meta.records_bytes = 0;
    meta.next_record_expiry_ms = u64::MAX;
    Ok(())
}
