//! **Time counts against a lease or a Consul session only while a renewal could have committed.**
//!
//! Both have a *timer*: a cell that has the time of the last renewal. The leader knows from its commits when
//! its shard has not served (`replica/prelude.rs`). It then puts a [`Resume`] before all other commands,
//! which changes the timers that were running at the shard's last entry:
//!
//! - Each timer gets back the time that was not served, and the time that no monotonic clock vouches for.
//! - After an outage, a lease that would still end sooner gets a *grace* of [`LEASE_GRACE_MS`], or of its TTL
//!   if that is less, in which its client finds the new leader. A lease has one grace until it is renewed. A
//!   session needs none, because it lasts twice its TTL.
//!
//! **A lease that anybody has seen ended stays ended.** Every such answer follows an entry whose time is at
//! or after the lease's end, so the lease is not alive at the last entry. **Exclusion holds**, because a
//! client counts its safe time from its renewal, and no timer is shortened. **A dead holder loses its lock**,
//! because served time is never given back, however many outages and elections there are.
//!
//! Before cluster version 11, the leader sends only a [`Pause`]. It leaves sessions alone, and gives a lease
//! nothing for an outage but its grace.
//!
//! # Example
//!
//! A lease of 10 s and a session of 10 s are renewed at 100 s.
//!
//! ```text
//! time   event                                      the lease ends at   the session ends at
//! 102 s  The last entry. The majority is lost.      110 s               120 s
//! 113 s  A new leader gives back 11 s.              123 s, in a grace   131 s
//! 117 s  The last entry before a second outage.     123 s               131 s
//! 130 s  A new leader gives back 13 s.              136 s, in a grace   144 s
//! 131 s  The clients renew both.                    141 s               151 s
//! ```

use std::ops::ControlFlow;

use bytes::Bytes;
use quoring_api::{
    command::{EntryTime, Timestamp},
    ids::KeyRange,
};
use serde::{Deserialize, Serialize};

use super::{timers::first_end, walk::walk_timers};
use crate::shard::{
    AnyShard,
    cell::{self, Header},
    cells::Cells,
    meta::Meta,
    view::{Fatal, State, View},
};

/// The time for renewing a lease after an outage, milliseconds.
pub const LEASE_GRACE_MS: u64 = 15_000;

/// A shard that has not served for this long has had an outage, milliseconds.
pub const MIN_OUTAGE_MS: u64 = 1_000;

/// A leader's time may gain this much on its monotonic clock before a pause makes up for that, milliseconds.
pub const MAX_DRIFT_MS: u64 = 200;

/// The time that a refund is taken to need for each timer, microseconds. No renewal commits meanwhile, so the
/// refund includes that time. Giving it back afterwards would need a further refund, and so on for ever.
pub const REFUND_US_PER_TIMER: u64 = 50;

/// A lease is *far* from its end if it has this many times the outage left.
const FAR_LEASE_FACTOR: u64 = 100;

/// The far leases that get an outage back. All others lose under a hundredth of their time, because rewriting
/// them would turn a failover of milliseconds into one of seconds.
const FAR_LEASES_REFUNDED: usize = 1_000;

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

/// A [`Pause`] that also gives back the time of an outage, to leases and to sessions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Resume {
    pub pause: Pause,
    /// The milliseconds since the last entry in which no renewal could have committed. It may exceed the time
    /// since that entry, which a new leader does not know.
    pub unserved_ms: u64,
}

impl Resume {
    /// Returns a command with these fields.
    pub fn new(pause: Pause, unserved_ms: u64) -> Self {
        Self { pause, unserved_ms }
    }
}

/// What the timers of an arc get back.
#[derive(Clone, Copy)]
struct Refund {
    arc: KeyRange,
    /// The time of the arc's last entry. A lease that had ended by then stays ended.
    since: Timestamp,
    ms: u64,
    is_outage: bool,
    /// Whether a part of `ms` may not have passed in truth. A client's safe time depends on that part.
    has_unproven: bool,
    /// Whether `ms` includes the outage, as it does from cluster version 11 on.
    is_whole: bool,
}

/// Applies a [`Resume`] or, without `unserved_ms`, a [`Pause`].
pub(crate) fn pause(
    state: &mut impl State,
    shard: AnyShard,
    (pause, unserved_ms): (Pause, Option<u64>),
    stamp: EntryTime,
) -> Result<(), Fatal> {
    let mut meta = Meta::read(state, shard)?;
    if std::mem::replace(&mut meta.revised.last_pause, pause.id) == pause.id {
        return Ok(());
    }
    let (arc, since) = (meta.key_range.unwrap_or(KeyRange::FULL), meta.last_time);
    let passed_ms = meta.advance(stamp).0 - since.0;
    // A leader that knows too little claims too much. A slow drift, however, has grown over many entries.
    let ms = match unserved_ms {
        Some(unserved_ms @ 1..) => unserved_ms.saturating_add(pause.unproven_ms).min(passed_ms),
        _ => pause.unproven_ms.min(passed_ms.saturating_add(2 * MAX_DRIFT_MS)),
    };
    let is_whole = unserved_ms.is_some();
    // The target of a merge gets the whole time of its copy back at once.
    // A standby leaves the timers as its source has them.
    if (!is_whole || meta.revised.stopped_at.is_none()) && !meta.is_following(state, shard.group)? {
        prolong(
            state,
            shard,
            &mut meta,
            Refund {
                arc,
                since,
                ms,
                is_outage: pause.is_outage,
                has_unproven: pause.unproven_ms > 0,
                is_whole,
            },
        )?;
    }
    meta.write(state, shard);
    Ok(())
}

/// Treats a long merge as an outage of each source, which has answered nothing since its own last entry. The
/// target has removed no expired cell.
pub(crate) fn resume_sources(
    state: &mut impl State,
    shard: AnyShard,
    sources: [(KeyRange, Timestamp); 2],
    stamp: EntryTime,
) -> Result<(), Fatal> {
    let mut meta = Meta::read(state, shard)?;
    let now = meta.advance(stamp);
    if meta.revised.stopped_at.take().is_some() {
        for (arc, since) in sources {
            let ms = now.0.saturating_sub(since.0);
            if ms > MIN_OUTAGE_MS {
                prolong(
                    state,
                    shard,
                    &mut meta,
                    Refund { arc, since, ms, is_outage: true, has_unproven: false, is_whole: true },
                )?;
            }
        }
    }
    meta.write(state, shard);
    Ok(())
}

/// Gives leases their grace after a long merge that lacks [`resume_sources`], as before cluster version 11.
pub(in crate::shard) fn resume_after_merge(
    state: &mut impl State,
    shard: AnyShard,
    meta: &mut Meta,
) -> Result<(), Fatal> {
    let arc = meta.key_range.unwrap_or(KeyRange::FULL);
    match meta.revised.stopped_at.take() {
        Some(since) if meta.last_time.0.saturating_sub(since.0) > MIN_OUTAGE_MS => prolong(
            state,
            shard,
            meta,
            Refund { arc, since, ms: 0, is_outage: true, has_unproven: false, is_whole: false },
        ),
        _ => Ok(()),
    }
}

/// Returns the life of a lease that is renewed now. Its TTL is the time from its writing to its expiry.
pub(in crate::shard) fn renewed(header: Header<'_>, now: Timestamp) -> Bytes {
    cell::encode(&Header { written_at: now, ..header }, &[])
}

/// Returns whether a shard has a live lease, or a session with a TTL.
pub fn has_timers(view: &impl View, shard: AnyShard) -> Result<bool, Fatal> {
    Ok(first_end(view, shard, Timestamp(u64::MAX))?.is_some())
}

fn prolong(state: &mut impl State, shard: AnyShard, meta: &mut Meta, refund: Refund) -> Result<(), Fatal> {
    if meta.expiry_entries == 0 && !refund.is_whole {
        return Ok(());
    }
    let far_ms = refund.ms.max(MIN_OUTAGE_MS).saturating_mul(FAR_LEASE_FACTOR);
    let (mut timers, mut far_leases) = (Vec::new(), 0);
    walk_timers(state, refund.arc, |key, name, bytes| {
        let (header, _) = cell::read(bytes)?;
        let is_far = header.expires_at.is_some_and(|end| end.0.saturating_sub(refund.since.0) > far_ms);
        far_leases += usize::from(is_far);
        let is_skipped =
            is_far && far_leases > FAR_LEASES_REFUNDED && refund.is_whole && !refund.has_unproven;
        if header.is_live(refund.since) && !is_skipped {
            timers.push((name.position, key.to_vec(), bytes.to_vec()));
        }
        Ok(ControlFlow::Continue(()))
    })?;
    let work_ms = if refund.is_whole { timers.len() as u64 * REFUND_US_PER_TIMER / 1_000 } else { 0 };
    let (done_at, refund) = (
        Timestamp(meta.last_time.0.saturating_add(work_ms)),
        Refund { ms: refund.ms.saturating_add(work_ms), ..refund },
    );
    let mut cells = Cells { state, meta, group: shard.group };
    for (position, key, old) in timers {
        if let Some(new) = prolonged(cell::read(&old)?, done_at, refund).filter(|new| *new != old) {
            cells.replace(position, key, Some(new))?;
        }
    }
    Ok(())
}

/// Returns a timer after a refund; `None` if it stays as it is.
fn prolonged((header, value): (Header<'_>, &[u8]), now: Timestamp, refund: Refund) -> Option<Bytes> {
    let later = |at: Timestamp, ms: u64| Timestamp(at.0.saturating_add(ms));
    let written_at = later(header.written_at, refund.ms);
    let Some(end) = header.expires_at else {
        // The cell of a session does not expire, because an entry has to free the session's keys.
        return refund.is_whole.then(|| cell::encode(&Header { written_at, ..header }, value));
    };
    let left_ms = end.0.checked_sub(refund.since.0).filter(|ms| *ms > 0)?;
    let grace_ms = match value {
        IN_GRACE if refund.is_whole => 0,
        IN_GRACE => left_ms,
        _ => LEASE_GRACE_MS.min(end.0.saturating_sub(header.written_at.0)),
    };
    let refunded = later(end, refund.ms);
    let floor = Some(later(now, grace_ms)).filter(|floor| refund.is_outage && refunded < *floor);
    let value = if value == IN_GRACE || floor.is_some() { IN_GRACE } else { &[] };
    Some(cell::encode(&Header { written_at, expires_at: floor.or(Some(refunded)), ..header }, value))
}
