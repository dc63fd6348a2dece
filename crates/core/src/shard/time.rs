//! How a shard's time advances. It ends TTLs for good, so it does not follow a single clock.
//!
//! Rules
//! - Time is the latest timestamp of all entries, within these rules, and never goes back by itself.
//! - A timestamp that the clocks of most voters did not confirm advances time to at most [`UNCONFIRMED_MS`]
//!   after the last confirmed one, however many such entries there are. That does not delay a shard that was
//!   idle for days: the first entry of a leader carries a confirmed timestamp.
//! - Confirmed or not, a jump by more than [`JUMP_MS`] may be an error of most clocks. Cells that expire by
//!   it are hidden, but not removed before [`GRACE_MS`] have passed without another jump. The jump ages
//!   idempotency records by [`JUMP_MS`] at most.
//! - A shard without writes for a long time would jump, too. While it has a cell with a TTL, its leader
//!   therefore advances time in steps. Without one, a jump can expire nothing, and [`resume`] holds nothing
//!   back.
//! - [`reset_time`] sets time back, at an operator's request: cells that expired by the jump reappear.

use quoring_api::command::{EntryTime, Timestamp};

use super::{
    AnyShard, births, changed_keys, changes, keys,
    meta::Meta,
    view::{Fatal, State, View},
};

/// How far time may go beyond the last confirmed timestamp, milliseconds.
pub const UNCONFIRMED_MS: u64 = 60_000;

/// The longest step of time that is not a jump, milliseconds.
pub const JUMP_MS: u64 = 60_000;

/// How long cells that expired by a jump are kept, milliseconds.
pub const GRACE_MS: u64 = 60 * 60_000;

/// Interval of the entries that advance time while something waits for it, milliseconds: none of them jumps.
pub const TICK_MS: u64 = JUMP_MS / 2;

impl Meta {
    /// Advances time to that of an entry, within the rules above, and returns the new time.
    pub(super) fn advance(&mut self, stamp: EntryTime) -> Timestamp {
        let most = match stamp.confirmed {
            true => u64::MAX,
            false => self.confirmed_at.0.saturating_add(UNCONFIRMED_MS),
        };
        let now = Timestamp(stamp.at.0.min(most)).max(self.last_time);
        if stamp.confirmed {
            self.confirmed_at = self.confirmed_at.max(stamp.at);
        }
        let passed_ms = now.0 - self.last_time.0;
        self.elapsed_ms = self.elapsed_ms.saturating_add(passed_ms.min(JUMP_MS));
        // A new shard has no cells that could have expired.
        if passed_ms > JUMP_MS && self.last_time != Timestamp(0) {
            self.reclaim_held_until_ms = self.elapsed_ms.saturating_add(GRACE_MS);
        }
        self.last_time = now;
        now
    }

    /// Returns whether expired cells must be kept, as they may have expired by a jump.
    pub(super) fn is_reclaim_held(&self) -> bool {
        self.elapsed_ms < self.reclaim_held_until_ms
    }
}

/// Advances the time of a shard that has no cell with a TTL, and lets no jump hold back the removal of the
/// cells that get one later. Their TTLs count from after the jump, so it cannot shorten them.
pub fn resume(
    state: &mut (impl State + ?Sized),
    shard: impl Into<AnyShard>,
    stamp: EntryTime,
) -> Result<(), Fatal> {
    let shard = shard.into();
    let mut meta = Meta::read(state, shard)?;
    // A shard without a version keeps a hold, which is for the cells that a merge is about to bring.
    if meta.expiry_entries == 0 && (meta.version > 0 || !meta.is_reclaim_held()) {
        meta.advance(stamp);
        meta.reclaim_held_until_ms = 0;
        meta.write(state, shard);
    }
    Ok(())
}

/// Sets the shard's time back to that of this entry. Returns by how many milliseconds: 0 if it is not ahead.
///
/// Cells that expired since then and were not removed reappear. Cells written meanwhile are dated in the
/// future, and their TTLs end later by that much. Idempotency records stay.
pub fn reset_time(
    state: &mut (impl State + ?Sized),
    shard: impl Into<AnyShard>,
    stamp: EntryTime,
) -> Result<u64, Fatal> {
    let shard = shard.into();
    let mut meta = Meta::read(state, shard)?;
    let back_ms = meta.last_time.0.saturating_sub(stamp.at.0);
    if back_ms > 0 {
        meta.last_time = stamp.at;
        meta.confirmed_at = meta.confirmed_at.min(stamp.at);
        births::set_back(state, shard, &mut meta)?;
        // Cells reappear without an event.
        changes::end_all(state, shard.group, &mut meta)?;
        changed_keys::end(state, shard.group)?;
        if meta.expiry_entries > 0 {
            meta.next_expiry =
                meta.next_expiry.min(keys::bucket_start(keys::expiry_bucket(meta.expiry_cursor_time)));
        }
        meta.write(state, shard);
    }
    Ok(back_ms)
}

/// Returns the shard's time.
pub fn last_time(view: &(impl View + ?Sized), shard: impl Into<AnyShard>) -> Result<Timestamp, Fatal> {
    let shard = shard.into();
    Ok(Meta::read(view, shard)?.last_time)
}

#[cfg(test)]
mod tests {
    //! Which jumps of a shard's time hold back the removal of expired cells.

    use std::collections::BTreeMap;

    use quoring_api::{
        command::{Action, Command, Condition, MergeStep, Proposal, RowOp, Value, Write},
        ids::{GroupId, KeyRange, Position},
    };

    use super::*;
    use crate::{
        ring::partitioner::AnyPartitioner,
        shard::{machine, merge, view::Overlay},
    };

    const SHARD: AnyShard = AnyShard { group: GroupId(1), partitioner: AnyPartitioner::Xxh3 };
    const DAY_MS: u64 = 24 * 3_600_000;

    /// Applies an entry that resumes the shard, and puts a row.
    fn put(state: &mut impl State, at: u64, row: &str, ttl_ms: Option<u64>) {
        let value = Value { bytes: "x".into(), content_type: None, ttl_ms };
        let op = RowOp {
            table: "t".into(),
            action: Action::Put { column: "c".into(), value },
            condition: Condition::Always,
        };
        let command: Command =
            Command { writes: vec![Write { row: row.into(), ops: vec![op] }], idempotency_key: None };
        resume(state, SHARD, Timestamp(at).into()).unwrap();
        let mut run = machine::CommandRun::of(SHARD);
        run.apply(state, &command, Timestamp(at).into()).unwrap();
        run.finish(state);
    }

    #[test]
    fn a_jump_holds_back_only_a_shard_that_has_a_ttl() {
        for (ttl_ms, expiring_cells_left) in [(None, 0), (Some(DAY_MS / 2), 2)] {
            let empty = BTreeMap::new();
            let mut state = Overlay::new(&empty);
            put(&mut state, 1, "before", ttl_ms);
            put(&mut state, DAY_MS, "after", Some(1_000));
            put(&mut state, DAY_MS + 5_000, "later", None);
            assert_eq!(Meta::read(&state, SHARD).unwrap().expiry_entries, expiring_cells_left);
        }
    }

    #[test]
    fn a_shard_that_was_never_written_resumes_too() {
        let empty = BTreeMap::new();
        let mut state = Overlay::new(&empty);
        merge::apply(
            &mut state,
            SHARD,
            MergeStep::Inherit { time_ms: 1, reclaim_held_ms: 0 },
            Timestamp(1).into(),
        )
        .unwrap();
        put(&mut state, DAY_MS, "first", Some(1_000));
        assert!(!Meta::read(&state, SHARD).unwrap().is_reclaim_held());
    }

    #[test]
    fn a_merge_of_shards_whose_times_are_far_apart_is_a_jump() {
        let contents = |time_ms| merge::Contents { time_ms, ..merge::Contents::default() };
        let all = KeyRange { start: Position(0), end: Position(0) };
        for (apart_ms, held_ms) in [(JUMP_MS, 15_000), (DAY_MS, GRACE_MS)] {
            let inherit = MergeStep::Inherit { time_ms: 1 + apart_ms, reclaim_held_ms: held_ms };
            assert_eq!(
                merge::proposals([contents(1), contents(1 + apart_ms)], all)[0],
                Proposal::Merge(inherit)
            );
        }
    }

    #[test]
    fn a_jump_between_the_freeze_and_the_copy_holds_the_cells_of_a_merge() {
        let empty = BTreeMap::new();
        let mut state = Overlay::new(&empty);
        let contents = || merge::Contents { time_ms: 2, ..merge::Contents::default() };
        let inherit = merge::proposals([contents(), contents()], KeyRange::FULL).remove(0);
        for (proposal, at) in [(merge::first_proposal(), 1), (inherit, DAY_MS)] {
            let Proposal::Merge(step) = proposal else { panic!("{proposal:?}") };
            resume(&mut state, SHARD, Timestamp(at).into()).unwrap();
            merge::apply(&mut state, SHARD, step, Timestamp(at).into()).unwrap();
        }
        let meta = Meta::read(&state, SHARD).unwrap();
        assert_eq!(meta.reclaim_held_until_ms - meta.elapsed_ms, GRACE_MS);
    }
}
