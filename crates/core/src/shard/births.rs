//! Births, by which a shard refuses a write whose idempotency record it may have dropped. These items serve
//! the server, and are not for programs.
//!
//! A write's *birth* is the time at which its client first sent it, and is the same in all attempts. The
//! record keeps the birth. When a shard removes a record, it raises its *floor* to that birth. A write
//! without a record is applied only if its birth is above the floor.
//!
//! **No write with a birth is applied twice.** After its first application, the shard always has either its
//! record, or a floor at or above its birth. This depends on no clock. A record that replaces another one
//! inherits the later birth, a split copies the floor, and a merge takes the higher one.
//!
//! ```text
//! event                                                         records     floor
//! A, born at 100, takes 30. Its answer is lost.                 A           0
//! Other writes follow, and evict the record of A.               others      100
//! A arrives again. 100 is not above the floor: Forgotten.       others      100
//! B, born at 90, arrives for the first time: Forgotten, too.    others      100
//! ```
//!
//! `Forgotten` thus means "outcome unknown". A birth in the future would have everybody's writes refused, so
//! gateways pass none that is more than [`MAX_BIRTH_AHEAD_MS`] ahead.
//!
//! Two cases do depend on clocks. A restore, a recovery or an upgrade lacks the floor of the earlier history,
//! and takes the present less `LOST_HISTORY_AGE_MS`. An operator who sets the time back also sets the
//! births back.

use std::ops::ControlFlow;

use quoring_api::command::Timestamp;

pub use super::record_bounds::RecordLimits;
use super::{
    AnyShard,
    dedup::IdempotencyRecord,
    keys,
    meta::Meta,
    record_bounds::Births,
    view::{Fatal, State, View},
};

/// How far a birth may be ahead of its gateway's time, milliseconds.
pub const MAX_BIRTH_AHEAD_MS: u64 = 2_000;

/// How old a lost history is taken to be at least, milliseconds. Clients learn the time with some delay, so
/// a floor at the present would refuse the first new writes.
const LOST_HISTORY_AGE_MS: u64 = 2_000;

/// The refusal of a request that the shard may have applied before. The refusal itself has no effect.
pub(crate) struct Forgotten;

impl Meta {
    pub(super) fn record_limits(&self) -> RecordLimits {
        self.births.map_or(RecordLimits::USUAL, |births| births.limits)
    }

    /// Returns whether the shard may have dropped the record of a request with this birth.
    pub(super) fn may_have_forgotten(&self, birth: Option<Timestamp>) -> bool {
        birth.is_some() && self.births.is_some_and(|births| birth <= births.floor)
    }

    pub(super) fn raise_floor(&mut self, birth: Option<Timestamp>) {
        if let Some(births) = &mut self.births {
            births.floor = births.floor.max(birth);
        }
    }

    /// Refuses the writes that a lost history may have applied.
    pub(super) fn note_lost_history(&mut self, now: Timestamp) {
        self.raise_floor(Some(shortly_before(now)));
    }
}

fn shortly_before(now: Timestamp) -> Timestamp {
    Timestamp(now.0.saturating_sub(LOST_HISTORY_AGE_MS))
}

/// Makes a shard keep births from now on, with at least this floor. A repeat changes nothing.
pub(crate) fn keep(
    state: &mut impl State,
    shard: AnyShard,
    floor: Option<Timestamp>,
    limits: Option<RecordLimits>,
    now: Timestamp,
) -> Result<(), Fatal> {
    let mut meta = Meta::read(state, shard)?;
    let limits = limits.unwrap_or(meta.record_limits());
    // The records so far have no births, so their removal raises no floor.
    let floor = floor.max((meta.births.is_none() && meta.next_record > 0).then(|| shortly_before(now)));
    meta.births.get_or_insert(Births { floor, next_to_strip: 0, limits }).limits = limits;
    meta.raise_floor(floor);
    meta.write(state, shard);
    Ok(())
}

/// Brings the floor and all births back from a wrong time, to which they would hold up all writes.
pub(super) fn set_back(
    state: &mut (impl State + ?Sized),
    shard: AnyShard,
    meta: &mut Meta,
) -> Result<(), Fatal> {
    let (Some(births), now) = (&mut meta.births, meta.last_time) else { return Ok(()) };
    let latest = Some(Timestamp(now.0.saturating_add(MAX_BIRTH_AHEAD_MS)));
    if births.floor > latest {
        births.floor = Some(shortly_before(now));
    }
    let ([(from, to), _], mut ahead) = (keys::idempotency_records(shard.group), Vec::new());
    state.scan(&from, &to, &mut |key, value| {
        match IdempotencyRecord::decode(value) {
            Ok(record) if record.birth <= latest => {}
            record => ahead.push((key.to_vec(), record)),
        }
        ControlFlow::Continue(())
    })?;
    for (key, record) in ahead {
        let mut record = record?;
        record.birth = Some(now);
        state.put(key, record.encode().into());
    }
    Ok(())
}

/// Returns whether a shard keeps births.
pub fn are_kept(view: &impl View, shard: AnyShard) -> Result<bool, Fatal> {
    Ok(Meta::read(view, shard)?.births.is_some())
}

/// Returns the floor of a shard, if it has one.
pub fn floor(view: &impl View, shard: AnyShard) -> Result<Option<Timestamp>, Fatal> {
    Ok(Meta::read(view, shard)?.births.and_then(|births| births.floor))
}
