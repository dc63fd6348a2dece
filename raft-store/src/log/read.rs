//! Reads of log entries, from the tail in memory and from the disk.

use std::sync::Arc;

use bytes::Bytes;

use crate::{
    codec::entry,
    error::StoreError,
    log::{group::LogGroup, index::Stored},
    types::{Entry, LogId},
};

/// Maximum size of a bounded read, in bytes; the entry that exceeds it is still returned.
const READ_MAX_BYTES: usize = 1 << 20;
/// Maximum number of entries in a bounded read.
const READ_MAX_ENTRIES: u64 = 1 << 10;

/// Reads the entries of `start..end` that the log holds, without a gap. With `bounded`, it may stop early,
/// but returns at least the first one.
pub(crate) async fn entries(
    stored: &Arc<Stored>,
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
            let (stored, id, range) = (stored.clone(), log.id, plan.cold.clone());
            let read = tokio::task::spawn_blocking(move || stored.entries(id, range, max_bytes));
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
pub(crate) fn has_entry(stored: &Stored, log: &LogGroup, wanted: LogId) -> Result<bool, StoreError> {
    let at = wanted.index;
    let (first, last) = log.bounds();
    if at < first || last == Some(wanted) {
        // Purged entries were applied.
        return Ok(true);
    }
    let plan = log.plan_read(at, at + 1)?;
    let found = match plan.hot.into_iter().next() {
        Some(entry) => Some(entry),
        None => stored.entries(log.id, plan.cold, usize::MAX)?.pop(),
    };
    let found = found.map(|entry| entry::decode_entry_log_id(&entry)).transpose()?;
    Ok(found == Some(wanted))
}
