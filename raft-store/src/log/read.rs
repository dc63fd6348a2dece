//! Reads of log entries, from the tail in memory and from RocksDB.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use rocksdb::{DB, ReadOptions};

use crate::{
    codec::{entry, keys::LogKey},
    error::StoreError,
    log::group::LogGroup,
    types::{Entry, LogId},
};

/// Maximum size of a bounded read, in bytes; the entry that exceeds it is still returned.
const READ_MAX_BYTES: usize = 1 << 20;
/// Maximum number of entries in a bounded read.
const READ_MAX_ENTRIES: u64 = 1 << 10;

/// Reads the entries of `start..end` that the log holds, without a gap. With `bounded`, it may stop early,
/// but returns at least the first one.
pub(crate) async fn entries(
    db: &Arc<DB>,
    log: &LogGroup,
    start: u64,
    end: u64,
    bounded: bool,
) -> Result<Vec<Entry>, StoreError> {
    let max_bytes = if bounded { READ_MAX_BYTES } else { usize::MAX };
    let end = if bounded { end.min(start.saturating_add(READ_MAX_ENTRIES)) } else { end };
    loop {
        let plan = log.plan_read(start, end)?;
        let mut encoded = Vec::new();
        let mut bytes = 0;
        if !plan.cold.is_empty() {
            let (db, id, range) = (db.clone(), log.id, plan.cold.clone());
            let read = tokio::task::spawn_blocking(move || read_cold(&db, id, range, max_bytes));
            let read = read
                .await
                .map_err(|error| StoreError::Engine { verb: "read the log", reason: error.to_string() })?;
            // A read that overlaps a removal may mix two versions of the log: read again.
            if !log.still_holds(&plan)? {
                continue;
            }
            encoded = read?;
            bytes = encoded.iter().map(Bytes::len).sum();
            if bytes < max_bytes && encoded.len() as u64 != plan.cold.end - plan.cold.start {
                return Err(StoreError::Decode { what: "a log", reason: "entries are missing in it" });
            }
        }
        for entry in plan.hot {
            if bytes >= max_bytes {
                break;
            }
            bytes += entry.len();
            encoded.push(entry);
        }
        return encoded.iter().map(entry::decode).collect();
    }
}

/// Returns whether a log has this entry, or had it and has purged it.
pub(crate) fn has_entry(db: &DB, log: &LogGroup, wanted: LogId) -> Result<bool, StoreError> {
    let at = wanted.index;
    let (first, last) = log.bounds();
    if at < first || last == Some(wanted) {
        // Purged entries were applied.
        return Ok(true);
    }
    let plan = log.plan_read(at, at + 1)?;
    let found = match plan.hot.into_iter().next() {
        Some(entry) => Some(entry),
        None => read_cold(db, log.id, plan.cold, usize::MAX)?.pop(),
    };
    let found = found.map(|entry| entry::decode_entry_log_id(&entry)).transpose()?;
    Ok(found == Some(wanted))
}

/// Reads the entries of a range from RocksDB, up to the first gap or the entry that reaches `max_bytes`.
fn read_cold(db: &DB, group: u64, range: Range<u64>, max_bytes: usize) -> Result<Vec<Bytes>, StoreError> {
    let mut read = ReadOptions::default();
    // A lower bound keeps the seek from walking over the tombstones of purged entries.
    read.set_iterate_lower_bound(LogKey::Entry(group, range.start).encode());
    read.set_iterate_upper_bound(LogKey::Entry(group, range.end).encode());
    // Read once, by a lagging follower or a replay: not worth caching.
    read.fill_cache(false);
    let mut iter = db.raw_iterator_opt(read);
    let mut entries = Vec::new();
    let mut bytes = 0;
    iter.seek_to_first();
    while let Some((key, value)) = iter.item()
        && bytes < max_bytes
    {
        let expected = range.start + entries.len() as u64;
        if LogKey::decode(key) != Some(LogKey::Entry(group, expected)) {
            break;
        }
        bytes += value.len();
        entries.push(Bytes::copy_from_slice(value));
        iter.next();
    }
    iter.status().map_err(StoreError::engine("read the log"))?;
    Ok(entries)
}
