//! The stored state of open transactions: the intents of locked rows, and commit records.

use std::ops::ControlFlow;

use bytes::Bytes;
use quoring_api::{
    command::{Timestamp, Version},
    format,
    ids::{KeyRange, Position},
    transaction::TxnId,
};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    AnyShard, keys,
    meta::Meta,
    view::{Fatal, State, View},
};

const FORMAT: u8 = 1;
/// The format of an intent in a watched shard, which takes cluster version 6: its version follows it.
const VERSIONED_FORMAT: u8 = 2;

/// The lock of a row, and the cells that the row gets if the transaction commits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intent {
    /// The transaction.
    pub id: TxnId,
    /// The shard's time at the `Prepare`. No cell of the row expires while it is locked.
    pub at: Timestamp,
    /// The keys of cells, each with its new encoding, or with `None` if it is removed.
    pub changes: Vec<(Vec<u8>, Option<Bytes>)>,
    /// The version of the write, if the shard is watched. The event of a removal has it.
    #[serde(skip)]
    pub version: Option<Version>,
}

impl Intent {
    /// Decodes an intent.
    pub fn decode(bytes: &[u8]) -> Result<Self, Fatal> {
        if bytes.first() != Some(&VERSIONED_FORMAT) {
            return format::decode::<FORMAT, _>(bytes).map_err(unreadable);
        }
        let (intent, version) =
            format::decode::<VERSIONED_FORMAT, (Self, Version)>(bytes).map_err(unreadable)?;
        Ok(Self { version: Some(version), ..intent })
    }

    pub(super) fn encode(&self) -> Bytes {
        match self.version {
            Some(version) => format::encode::<VERSIONED_FORMAT>(&(self, version)).into(),
            None => format::encode::<FORMAT>(self).into(),
        }
    }

    /// Describes the intent of a row for the replica.
    pub(super) fn lock(&self, position: Position, row: &str) -> Result<Lock, Fatal> {
        let mut tables = TableFilter::default();
        for (key, _) in &self.changes {
            tables.0 |= TableFilter::of(&keys::read_cell(key)?.table).0;
        }
        Ok(Lock { id: self.id, position, row: row.to_owned(), tables })
    }
}

/// What a replica keeps in memory of an intent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lock {
    pub id: TxnId,
    pub position: Position,
    pub row: String,
    /// The tables in which the intent changes cells.
    pub tables: TableFilter,
}

/// A set of tables that may seem to have more members than it has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TableFilter(u64);

impl TableFilter {
    /// All tables.
    pub const ALL: Self = Self(u64::MAX);

    /// Returns the set of one table.
    pub fn of(table: &str) -> Self {
        Self(1 << (xxh3_64(table.as_bytes()) % u64::from(u64::BITS)))
    }

    /// Returns whether the two sets may share a table.
    pub fn meets(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }
}

/// Returns the time of a row's intent; `None` if the row is not locked.
pub(super) fn locked_at(
    view: &(impl View + ?Sized),
    meta: &Meta,
    position: Position,
    row: &str,
) -> Result<Option<Timestamp>, Fatal> {
    if meta.txn_and_index.intents == 0 {
        return Ok(None);
    }
    let Some(bytes) = view.get(&keys::intent(position, row))? else { return Ok(None) };
    let head = match bytes.first() {
        Some(&VERSIONED_FORMAT) => format::decode_prefix::<VERSIONED_FORMAT, (TxnId, Timestamp)>(&bytes),
        _ => format::decode_prefix::<FORMAT, _>(&bytes),
    };
    let ((_, at), _) = head.map_err(unreadable)?;
    Ok(Some(at))
}

/// Stores the intent of a row that has none.
pub(super) fn insert(state: &mut (impl State + ?Sized), meta: &mut Meta, key: Vec<u8>, encoded: Bytes) {
    meta.txn_and_index.intents += 1;
    meta.txn_and_index.intents_bytes += (key.len() + encoded.len()) as u64;
    state.put(key, encoded);
}

/// Removes a row's intent and returns it, if it is that of this transaction.
pub(super) fn take(
    state: &mut (impl State + ?Sized),
    meta: &mut Meta,
    key: Vec<u8>,
    id: TxnId,
) -> Result<Option<Intent>, Fatal> {
    let Some(encoded) = state.get(&key)? else { return Ok(None) };
    let intent = Intent::decode(&encoded)?;
    if intent.id != id {
        return Ok(None);
    }
    meta.txn_and_index.intents = meta.txn_and_index.intents.saturating_sub(1);
    meta.txn_and_index.intents_bytes =
        meta.txn_and_index.intents_bytes.saturating_sub((key.len() + encoded.len()) as u64);
    state.delete(key);
    Ok(Some(intent))
}

/// Stores a commit record.
pub(super) fn insert_record(
    state: &mut (impl State + ?Sized),
    meta: &mut Meta,
    key: Vec<u8>,
    encoded: Bytes,
) {
    meta.txn_and_index.had_records = true;
    state.put(key, encoded);
}

/// Encodes a commit record: the rows outside the home whose intents may change cells.
pub(super) fn encode_record(rows: &[impl AsRef<str>]) -> Bytes {
    format::encode::<FORMAT>(&rows.iter().map(AsRef::as_ref).collect::<Vec<&str>>()).into()
}

/// Decodes a commit record.
pub(super) fn decode_record(bytes: &[u8]) -> Result<Vec<String>, Fatal> {
    format::decode::<FORMAT, _>(bytes).map_err(unreadable)
}

/// Returns all locks of a shard, and the transactions whose commit records it has.
pub fn open_transactions(
    view: &(impl View + ?Sized),
    shard: impl Into<AnyShard>,
) -> Result<(Vec<Lock>, Vec<TxnId>), Fatal> {
    let shard = shard.into();
    let meta = Meta::read(view, shard)?;
    let key_range = meta.key_range.unwrap_or(KeyRange::FULL);
    let locks =
        read_all(view, (meta.txn_and_index.intents > 0).then(|| keys::intents(key_range)), |key, value| {
            let (position, row) = keys::read_intent(key)?;
            Intent::decode(value)?.lock(position, row)
        })?;
    let records = meta.txn_and_index.had_records.then(|| keys::commit_records(key_range));
    Ok((locks, read_all(view, records, |key, _| keys::read_commit_record(key))?))
}

fn read_all<T>(
    view: &(impl View + ?Sized),
    range: Option<(Vec<u8>, Vec<u8>)>,
    read: impl Fn(&[u8], &[u8]) -> Result<T, Fatal>,
) -> Result<Vec<T>, Fatal> {
    let Some((from, to)) = range else { return Ok(Vec::new()) };
    let mut found = Vec::new();
    view.scan(&from, &to, &mut |key, value| {
        found.push(read(key, value));
        ControlFlow::Continue(())
    })?;
    found.into_iter().collect()
}

fn unreadable(error: format::FormatError) -> Fatal {
    Fatal(format!("read the state of a transaction: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::check;

    #[test]
    fn intents_and_records_have_fixed_bytes() {
        let id = TxnId { home: Position(1), stamp: 2, nonce: 3 };
        let changes = vec![(b"k".to_vec(), Some(Bytes::from("v"))), (b"l".to_vec(), None)];
        let intent = Intent { id, at: Timestamp(300), changes, version: None };
        check(&intent.encode(), "01 | 01 02 03 | ac02 | 02 | 01 'k' 01 01 'v' | 01 'l' 00");
        let watched = Intent { version: Some(7), ..intent.clone() };
        check(&watched.encode(), "02 | 01 02 03 | ac02 | 02 | 01 'k' 01 01 'v' | 01 'l' 00 | 07");
        for intent in [intent, watched] {
            assert_eq!(Intent::decode(&intent.encode()), Ok(intent));
        }
        check(&encode_record(&["r"]), "01 | 01 | 01 'r'");
    }
}
