//! A lease outlasts the time in which nobody could renew it, and the time that only a clock claims.
//!
//! A leader puts a [`Pause`] before all other commands once its shard serves again, or once its time has run
//! ahead of its monotonic clock. The pause prolongs the leases that were alive at the shard's last entry:
//!
//! - Each lease gets back the time that no monotonic clock vouches for.
//! - After an outage, a lease that would end sooner gets a *grace* of [`LEASE_GRACE_MS`], or of its TTL if
//!   that is less. A lease has one grace until it is renewed. A further outage only stops the time of that
//!   grace.
//!
//! **A lease that anybody has seen ended stays ended.** Every such answer follows an entry whose time is at
//! or after the lease's end, so the lease is not alive at the last entry. **Exclusion holds**, because a
//! client counts its safe time from its renewal, and a pause shortens no lease. **A dead lease ends**,
//! because the shard's serving time uses its one grace up, however many elections there are.
//!
//! # Example
//!
//! A lease of 10 s is renewed at 100 s, which is the shard's last entry. The shard loses its majority.
//!
//! ```text
//! time   event                                   the lease ends at
//! 113 s  A new leader's first entry: a pause.    123 s, in a grace
//! 117 s  The last entry before a second outage.  123 s
//! 130 s  A pause. The grace has 6 s left.        136 s, in a grace
//! 131 s  The client renews the lease.            141 s
//! ```

use std::ops::ControlFlow;

use bytes::Bytes;
use quoring_api::{
    command::{EntryTime, Timestamp},
    ids::KeyRange,
    lease::LEASE_TABLE,
};
use serde::{Deserialize, Serialize};

use super::{layout::LIFE, walk::walk};
use crate::shard::{
    AnyShard,
    cell::{self, Header},
    cells::Cells,
    keys,
    meta::Meta,
    view::{Fatal, State},
};

/// The time for renewing a lease after an outage, milliseconds.
pub const LEASE_GRACE_MS: u64 = 15_000;

/// A shard that has not served for this long has had an outage, milliseconds.
pub const MIN_OUTAGE_MS: u64 = 1_000;

/// A leader's time may gain this much on its monotonic clock before a pause makes up for that, milliseconds.
pub const MAX_DRIFT_MS: u64 = 200;

/// The value of a lease's life during a grace.
const IN_GRACE: &[u8] = &[1];

/// The leader's word that some of the time since the last entry must not count against leases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Pause {
    /// A random number. The leader repeats a pause until it is applied, and only the first counts.
    pub id: u64,
    /// Whether the shard has not served for a while.
    pub is_outage: bool,
    /// The milliseconds that have passed by the agreed time, but maybe not in truth.
    pub unproven_ms: u64,
}

impl Pause {
    /// Returns a pause with these fields.
    pub fn new(id: u64, is_outage: bool, unproven_ms: u64) -> Self {
        Self { id, is_outage, unproven_ms }
    }
}

/// Applies a pause.
pub(crate) fn pause(
    state: &mut impl State,
    shard: AnyShard,
    pause: Pause,
    stamp: EntryTime,
) -> Result<(), Fatal> {
    let mut meta = Meta::read(state, shard)?;
    if std::mem::replace(&mut meta.revised.last_pause, pause.id) != pause.id {
        let before = meta.last_time;
        let passed_ms = meta.advance(stamp).0 - before.0;
        // A leader that knows too little claims too much. A slow drift, however, has grown over many entries.
        let unproven_ms = pause.unproven_ms.min(passed_ms.saturating_add(2 * MAX_DRIFT_MS));
        prolong(state, shard, &mut meta, before, Pause { unproven_ms, ..pause })?;
        meta.write(state, shard);
    }
    Ok(())
}

/// Treats a long merge as an outage. Its sources have answered nothing since the time that the target has
/// inherited, and the target has removed no expired cell.
pub(in crate::shard) fn resume_after_merge(
    state: &mut impl State,
    shard: AnyShard,
    meta: &mut Meta,
) -> Result<(), Fatal> {
    match meta.revised.stopped_at.take() {
        Some(at) if meta.last_time.0.saturating_sub(at.0) > MIN_OUTAGE_MS => {
            prolong(state, shard, meta, at, Pause { id: 0, is_outage: true, unproven_ms: 0 })
        }
        _ => Ok(()),
    }
}

/// Returns the life of a lease that is renewed now. Its TTL is the time from its writing to its expiry.
pub(in crate::shard) fn renewed(header: Header<'_>, now: Timestamp) -> Bytes {
    cell::encode(&Header { written_at: now, ..header }, &[])
}

/// Prolongs the leases that were alive at `before`.
fn prolong(
    state: &mut impl State,
    shard: AnyShard,
    meta: &mut Meta,
    before: Timestamp,
    pause: Pause,
) -> Result<(), Fatal> {
    if meta.expiry_entries == 0 {
        return Ok(());
    }
    let (from, to) = keys::table_in(LEASE_TABLE, meta.key_range.unwrap_or(KeyRange::FULL));
    let mut lives = Vec::new();
    walk(state, (&from, &to), |key, name, bytes| {
        let (header, value) = cell::read(bytes)?;
        if let Some(end) = header.expires_at.filter(|end| before < *end)
            && name.column == LIFE
        {
            let new = prolonged((header, end, value == IN_GRACE), (before, meta.last_time), pause);
            lives.extend((new != bytes).then(|| (name.position, key.to_vec(), new)));
        }
        Ok(ControlFlow::Continue(()))
    })?;
    let mut cells = Cells { state, meta, group: shard.group };
    lives.into_iter().try_for_each(|(position, key, new)| cells.replace(position, key, Some(new)))
}

/// Returns the life of a lease after a pause.
fn prolonged(
    (header, end, is_in_grace): (Header<'_>, Timestamp, bool),
    (before, now): (Timestamp, Timestamp),
    pause: Pause,
) -> Bytes {
    let later = |at: Timestamp, ms: u64| Timestamp(at.0.saturating_add(ms));
    let grace_ms = if is_in_grace {
        end.0 - before.0
    } else {
        LEASE_GRACE_MS.min(end.0.saturating_sub(header.written_at.0))
    };
    let proven = later(end, pause.unproven_ms);
    let floor = Some(later(now, grace_ms)).filter(|floor| pause.is_outage && proven < *floor);
    let (written_at, expires_at) = (later(header.written_at, pause.unproven_ms), floor.or(Some(proven)));
    let value = if is_in_grace || floor.is_some() { IN_GRACE } else { &[] };
    cell::encode(&Header { written_at, expires_at, ..header }, value)
}
