//! What a shard's leader and the tools ask about a keyspace. This module is not for programs.

use std::ops::ControlFlow::{Break, Continue};

use quoring_api::command::Timestamp;

use super::{
    answer::{Limit, MAX_ETCD_KEY_BYTES, MAX_ETCD_LEASE_SECONDS, MAX_ETCD_LEASES, Record, Revision, Stop},
    draft::{Draft, MAX_ETCD_WRITE_WORK, change_work},
    layout::{self, Kind, Row},
};
use crate::shard::{
    AnyShard,
    meta::Meta,
    view::{Fatal, View},
};

/// The keys from which the size of all present keys is estimated.
const SAMPLED_KEYS: u64 = 2_048;

/// Reads a keyspace, if the shard has it.
fn inspect<T>(
    view: &dyn View,
    shard: AnyShard,
    name: &str,
    read: impl FnOnce(Draft<'_>) -> Result<Option<T>, Stop>,
) -> Result<Option<T>, Fatal> {
    let (meta, row) = (Meta::read(view, shard)?, Row::new(shard, name));
    let Some(head) = view.get(&row.cell(Kind::Head).0)?.filter(|_| meta.owns(row.position)) else {
        return Ok(None);
    };
    Ok(Stop::separate(read(Draft::new(view, &row, &meta, layout::decode_cell(&head)?, 0)))?.unwrap_or(None))
}

pub(crate) fn retention_ms(view: &dyn View, shard: AnyShard, name: &str) -> Result<Option<u64>, Fatal> {
    inspect(view, shard, name, |draft| Ok(draft.retention()?.map(|retention| retention.keep_ms)))
}

/// A sweep that has not ended.
#[derive(Debug, Clone, Copy)]
pub struct PendingSweep {
    pub since: Timestamp,
    pub compacted: Revision,
    /// It has ended for all compactions up to this revision.
    pub passed: Revision,
    /// Whether a running watch could still read what it removes.
    pub is_readable: bool,
}

pub fn pending_sweep(view: &dyn View, shard: AnyShard, name: &str) -> Result<Option<PendingSweep>, Fatal> {
    inspect(view, shard, name, |Draft { head, .. }| {
        let (compacted, passed) = (head.compacted, head.credited_to.max(head.swept_to.0));
        let is_readable = head.whole_from < compacted;
        Ok(head.sweep_at.map(|since| PendingSweep { since, compacted, passed, is_readable }))
    })
}

/// What a compaction would remove.
#[derive(Debug, Clone, Copy, Default)]
pub struct Ballast {
    /// An estimate. It is zero while half of the quota is free.
    pub history_bytes: u64,
    pub tombstones: u64,
    pub retention_ms: Option<u64>,
}

/// Returns `None` while a sweep is under way.
pub fn ballast(view: &dyn View, shard: AnyShard, name: &str) -> Result<Option<Ballast>, Fatal> {
    inspect(view, shard, name, |draft| {
        let (head, newest) = (&draft.head, draft.row.cell(Kind::Newest));
        if head.sweep_at.is_some() || head.compacted == head.revision {
            return Ok(None);
        }
        let (mut seen, mut live, mut live_bytes, mut history_bytes) = (0, 0, 0, 0);
        if head.size_bytes > head.quota_bytes / 2 {
            draft.scan(newest.clone(), newest.end(), &mut |column, encoded| {
                let record: Record = layout::decode_cell(encoded)?;
                (seen, live) = (seen + 1, live + u64::from(record.is_live()));
                live_bytes += layout::quota_bytes(&layout::read_key(&column[1..])?, &record);
                Ok(if seen < SAMPLED_KEYS { Continue(()) } else { Break(()) })
            })?;
            // A sample may miss the large values, so it counts only beside more changes than keys.
            if live == head.keys || (head.revision - head.compacted) as u64 > 2 * head.keys {
                history_bytes = head.size_bytes.saturating_sub(live_bytes.div_ceil(live.max(1)) * head.keys);
            }
        }
        let retention_ms = draft.retention()?.map(|retention| retention.keep_ms);
        Ok(Some(Ballast { history_bytes, tombstones: head.names.saturating_sub(head.keys), retention_ms }))
    })
}

/// Checks that a restore would take a further lease.
pub fn check_lease(earlier_leases: usize, ttl: i64) -> Result<(), Limit> {
    if earlier_leases >= MAX_ETCD_LEASES as usize {
        return Err(Limit::Leases);
    }
    if ttl > MAX_ETCD_LEASE_SECONDS { Err(Limit::LeaseTtl) } else { Ok(()) }
}

/// Checks that a restore would take a key, and returns what the key counts against the quota. `lease_work`
/// is a counter for its lease, which begins at zero.
pub fn check_key(key: &[u8], record: &Record, lease_work: Option<&mut u64>) -> Result<u64, Limit> {
    if let Some(work) = lease_work {
        *work += change_work(key);
        if *work > MAX_ETCD_WRITE_WORK / 2 {
            return Err(Limit::LeaseKeys);
        }
    }
    if key.len() > MAX_ETCD_KEY_BYTES { Err(Limit::KeyBytes) } else { Ok(layout::quota_bytes(key, record)) }
}

/// Returns the quota of a new keyspace that is filled with this much.
pub fn quota_for(size_bytes: u64) -> u64 {
    (2 * size_bytes).max(1).next_multiple_of(layout::DEFAULT_QUOTA_BYTES)
}
