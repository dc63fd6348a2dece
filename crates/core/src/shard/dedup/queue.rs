//! The order of a shard's idempotency records, by which the oldest make room.
//!
//! Invariant: sequence numbers follow entry order, elapsed time never decreases, and only the oldest records
//! are removed. The numbers in use therefore have no gap, and they sort the records by age.
//!
//! The requests of a [slot] share one record, which keeps its place in that order. A record that
//! was overwritten goes to the end once it is the oldest, so it lasts ten minutes after its last request.

use quoring_api::command::Timestamp;

use super::record::{IdempotencyRecord, RecordOrder};
use crate::shard::{
    AnyShard, keys,
    meta::Meta,
    record_bounds::{MAX_RECORDS, MAX_RECORDS_BYTES, RECORD_TTL_MS},
    slot,
    view::{Fatal, State, View},
};

/// A record of at most this size keeps its answer until it is removed, bytes.
const SMALL_RECORD_BYTES: u64 = 512;

// Once all large answers are stripped, the size of the records is no reason to remove one.
const _: () = assert!(MAX_RECORDS * SMALL_RECORD_BYTES < MAX_RECORDS_BYTES);

/// The records of one shard, while a command changes them.
pub(super) struct Queue<'a, S: ?Sized> {
    pub(super) state: &'a mut S,
    pub(super) shard: AnyShard,
    pub(super) meta: &'a mut Meta,
}

impl<S: State + ?Sized> Queue<'_, S> {
    /// Stores a record as the newest one.
    pub(super) fn append(&mut self, key: u128, record: &mut IdempotencyRecord) {
        let (sequence, elapsed_ms) = (self.meta.next_record, self.meta.elapsed_ms);
        self.meta.next_record += 1;
        self.meta.next_record_expiry_ms =
            self.meta.next_record_expiry_ms.min(elapsed_ms.saturating_add(RECORD_TTL_MS));
        (record.sequence, record.fingerprint) =
            (sequence, slot::as_sent(key, record.fingerprint).fingerprint);
        let bytes = self.put(key, record.encode());
        self.put_place(sequence, &RecordOrder { idempotency_key: key, elapsed_ms, bytes });
    }

    /// Stores the record of a slot in the place of the last one, which had this size.
    pub(super) fn overwrite(
        &mut self,
        key: u128,
        record: IdempotencyRecord,
        old_bytes: u64,
    ) -> Result<(), Fatal> {
        let value = record.encode();
        let is_passed = self.meta.births.is_some_and(|births| record.sequence < births.next_to_strip);
        self.release(old_bytes);
        if is_passed && value.len() as u64 > SMALL_RECORD_BYTES {
            let place = place(self.state, self.shard, record.sequence)?;
            self.move_to_end(place, record);
        } else {
            self.put(key, value);
        }
        Ok(())
    }

    /// Brings the records within their bounds. Those from the number `newest` on keep their answers.
    pub(super) fn make_room(&mut self, newest: u64) -> Result<(), Fatal> {
        let limits = self.meta.record_limits();
        while self.meta.records_bytes > limits.bytes
            && let Some(births) = &mut self.meta.births
            && let sequence = births.next_to_strip.max(self.meta.first_record)
            && sequence < newest
        {
            births.next_to_strip = sequence + 1;
            self.strip(sequence)?;
        }
        while self.meta.next_record - self.meta.first_record > limits.count
            || (self.meta.births.is_none()
                && self.meta.records_bytes > limits.bytes
                && self.meta.first_record < newest)
        {
            self.remove_oldest()?;
        }
        Ok(())
    }

    fn strip(&mut self, sequence: u64) -> Result<(), Fatal> {
        let place = place(self.state, self.shard, sequence)?;
        match self.record_at(sequence, &place)? {
            Some((_, bytes)) if bytes <= SMALL_RECORD_BYTES => {}
            // Its answer is younger than its place.
            Some((record, bytes)) if record.is_overwritten(place.idempotency_key) => {
                self.release(bytes);
                self.move_to_end(place, record);
            }
            Some((record, bytes)) => {
                self.release(bytes);
                let bytes = self.put(place.idempotency_key, record.stripped().encode());
                self.put_place(sequence, &RecordOrder { bytes, ..place });
            }
            None => {
                self.release(place.bytes);
                self.put_place(sequence, &RecordOrder { bytes: 0, ..place });
            }
        }
        Ok(())
    }

    fn remove_oldest(&mut self) -> Result<(), Fatal> {
        let sequence = self.meta.first_record;
        let place = place(self.state, self.shard, sequence)?;
        let (key, mut size_bytes) = (place.idempotency_key, place.bytes);
        match self.record_at(sequence, &place)? {
            Some((mut record, bytes)) if record.is_overwritten(key) => {
                size_bytes = bytes;
                self.append(key, &mut record);
            }
            Some((record, _)) => {
                self.meta.raise_floor(record.birth);
                self.state.delete(keys::idempotency_record(self.shard.group, key));
            }
            None => {}
        }
        self.state.delete(keys::idempotency_order(self.shard.group, sequence));
        self.meta.first_record += 1;
        self.release(size_bytes);
        Ok(())
    }

    /// Returns the record in a place, and its size. The place is empty if its key has a newer one.
    fn record_at(
        &self,
        sequence: u64,
        place: &RecordOrder,
    ) -> Result<Option<(IdempotencyRecord, u64)>, Fatal> {
        let key = keys::idempotency_record(self.shard.group, place.idempotency_key);
        let Some(bytes) = self.state.get(&key)? else { return Ok(None) };
        let record = IdempotencyRecord::decode(&bytes)?;
        Ok((record.sequence == sequence).then_some((record, bytes.len() as u64)))
    }

    fn move_to_end(&mut self, place: RecordOrder, mut record: IdempotencyRecord) {
        self.put_place(record.sequence, &RecordOrder { bytes: 0, ..place });
        self.append(place.idempotency_key, &mut record);
    }

    /// Stores and counts an encoded record, and returns its size.
    fn put(&mut self, key: u128, value: Vec<u8>) -> u64 {
        let bytes = value.len() as u64;
        self.meta.records_bytes += bytes;
        self.state.put(keys::idempotency_record(self.shard.group, key), value.into());
        bytes
    }

    fn put_place(&mut self, sequence: u64, place: &RecordOrder) {
        self.state.put(keys::idempotency_order(self.shard.group, sequence), place.encode().into());
    }

    fn release(&mut self, bytes: u64) {
        self.meta.records_bytes = self.meta.records_bytes.saturating_sub(bytes);
    }
}

/// Removes expired records, at most `most`.
pub(in crate::shard) fn expire_records(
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
        Queue { state, shard, meta }.remove_oldest()?;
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
    let by_count = (meta.next_record - meta.first_record) as f64 / meta.record_limits().count as f64;
    let made_ms = oldest(view, shard, &meta)?.map_or(meta.elapsed_ms, |oldest| oldest.elapsed_ms);
    Ok(IdempotencyUsage {
        fill: by_count.max(meta.records_bytes as f64 / meta.record_limits().bytes as f64),
        oldest_ms: meta.elapsed_ms.saturating_sub(made_ms),
    })
}

fn oldest(state: &(impl View + ?Sized), shard: AnyShard, meta: &Meta) -> Result<Option<RecordOrder>, Fatal> {
    (meta.first_record < meta.next_record).then(|| place(state, shard, meta.first_record)).transpose()
}

fn place(state: &(impl View + ?Sized), shard: AnyShard, sequence: u64) -> Result<RecordOrder, Fatal> {
    match state.get(&keys::idempotency_order(shard.group, sequence))? {
        Some(bytes) => RecordOrder::decode(&bytes),
        None => Err(Fatal(format!("the idempotency record {sequence} is missing"))),
    }
}

pub(super) fn is_expired(order_entry: &RecordOrder, meta: &Meta) -> bool {
    order_entry.elapsed_ms.saturating_add(RECORD_TTL_MS) <= meta.elapsed_ms
}
