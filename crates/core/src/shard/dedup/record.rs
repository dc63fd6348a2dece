//! An idempotency record, its place in the order of records, and their encodings.

use quoring_api::{
    command::{IdempotencyKey, Timestamp, Version, WriteResult},
    format::{self, encode},
    ids::Position,
};
use serde::{Deserialize, Serialize};

use crate::shard::{ranges::Found, slot, view::Fatal};

const FORMAT: u8 = 1;
/// The format of a record that ends with the outcome of ranges, which takes cluster version 12.
const FOUND_FORMAT: u8 = 2;
/// The format of a record with a birth or without its answer, which takes cluster version 13.
const BORN_FORMAT: u8 = 3;

#[derive(Default, Serialize, Deserialize)]
pub(in crate::shard) struct IdempotencyRecord {
    pub(in crate::shard) sequence: u64,
    pub(super) fingerprint: u128,
    /// The result of each row of the request, by the hash of the row's name.
    pub(super) rows: Vec<(u64, WriteResult)>,
    #[serde(skip)]
    pub(super) found: Found,
    /// The latest birth among the requests that this record keeps from being applied again.
    #[serde(skip)]
    pub(in crate::shard) birth: Option<Timestamp>,
    /// Whether the record has given up its results, to make room.
    #[serde(skip)]
    pub(in crate::shard) is_stripped: bool,
}

impl IdempotencyRecord {
    pub(in crate::shard) fn decode(bytes: &[u8]) -> Result<Self, Fatal> {
        match bytes.first() {
            Some(&BORN_FORMAT) => format::decode::<BORN_FORMAT, (Self, _, Option<_>, _)>(bytes).map(
                |(record, found, birth, is_stripped)| Self {
                    found,
                    birth: birth.map(u64::from_be_bytes).map(Timestamp),
                    is_stripped,
                    ..record
                },
            ),
            Some(&FOUND_FORMAT) => format::decode::<FOUND_FORMAT, (Self, _)>(bytes)
                .map(|(record, found)| Self { found, ..record }),
            _ => format::decode::<FORMAT, _>(bytes),
        }
        .map_err(unreadable)
    }

    pub(in crate::shard) fn encode(&self) -> Vec<u8> {
        if self.needs_births() {
            // A birth has a fixed size, so that setting it back changes no count of bytes.
            let birth = self.birth.map(|birth| birth.0.to_be_bytes());
            encode::<BORN_FORMAT>(&(self, &self.found, birth, self.is_stripped))
        } else if self.found != Found::default() {
            encode::<FOUND_FORMAT>(&(self, &self.found))
        } else {
            encode::<FORMAT>(self)
        }
    }

    /// Returns whether only a shard that keeps births can store this record.
    pub(in crate::shard) fn needs_births(&self) -> bool {
        self.birth.is_some() || self.is_stripped
    }

    pub(super) fn stripped(self) -> Self {
        Self { rows: Vec::new(), found: Found::default(), is_stripped: true, ..self }
    }

    /// Returns whether a later write of its slot has replaced the record since it got its place.
    pub(super) fn is_overwritten(&self, key: u128) -> bool {
        slot::as_sent(key, self.fingerprint).fingerprint != self.fingerprint
    }

    /// Returns its results in the order in which they were saved, and the outcome of a transaction's ranges.
    pub(in crate::shard) fn into_results(self) -> (Vec<WriteResult>, Found) {
        (self.rows.into_iter().map(|(_, result)| result).collect(), self.found)
    }

    /// Returns the shard's version counter after its request, unless no row was applied.
    pub(in crate::shard) fn version(&self) -> Option<Version> {
        let version = |(_, result): &(u64, WriteResult)| match result {
            WriteResult::Applied { version, .. } => Some(*version),
            _ => None,
        };
        self.rows.iter().filter_map(version).max()
    }

    /// Returns whether it is the record of a slot, if it is stored under this key.
    pub(in crate::shard) fn is_of_slot(&self, key: u128) -> bool {
        slot::number(&IdempotencyKey { key, fingerprint: self.fingerprint }).is_some()
    }

    /// Returns the positions that its rows have under the partitioner `xxh3`, which is also their hash.
    pub(in crate::shard) fn xxh3_positions(&self) -> Vec<Position> {
        self.rows.iter().map(|(row, _)| Position(*row)).collect()
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct RecordOrder {
    pub(super) idempotency_key: u128,
    /// The shard's elapsed time when the record was made.
    pub(super) elapsed_ms: u64,
    pub(super) bytes: u64,
}

impl RecordOrder {
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, Fatal> {
        format::decode::<FORMAT, _>(bytes).map_err(unreadable)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        encode::<FORMAT>(self)
    }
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
        let rows = vec![(super::super::hash("row"), WriteResult::TooLarge)];
        let text = "01 | ac02 | 03 | 01 | eda0a886a68fa587da01 02";
        let record = IdempotencyRecord { sequence: 300, fingerprint: 3, rows, ..Default::default() };
        check(&record.encode(), text);
        assert_eq!(IdempotencyRecord::decode(&parse(text)).unwrap().fingerprint, 3);
        let text = "02 | ac02 | 03 | 00 | 01 07";
        check(&IdempotencyRecord { rows: Vec::new(), found: Found::Failed(7), ..record }.encode(), text);
        assert_eq!(IdempotencyRecord::decode(&parse(text)).unwrap().found, Found::Failed(7));
        let text = "03 | ac02 | 03 | 00 | 00 00 | 01 00*7 09 | 01";
        check(&IdempotencyRecord { birth: Some(Timestamp(9)), ..record }.stripped().encode(), text);
        let born = IdempotencyRecord::decode(&parse(text)).unwrap();
        assert_eq!((born.birth, born.is_stripped), (Some(Timestamp(9)), true));
        let text = "01 | ac02 | 03 | 04";
        check(&RecordOrder { idempotency_key: 300, elapsed_ms: 3, bytes: 4 }.encode(), text);
        assert_eq!(RecordOrder::decode(&parse(text)).unwrap().elapsed_ms, 3);
    }
}
