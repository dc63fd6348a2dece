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
//! - [`reset_time`] sets time back, by an operator's order: cells that expired by the jump reappear.

use quoring_api::command::{EntryTime, Timestamp};

use super::{
    Shard, keys,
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
pub fn resume(state: &mut (impl State + ?Sized), shard: Shard, stamp: EntryTime) -> Result<(), Fatal> {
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
pub fn reset_time(state: &mut (impl State + ?Sized), shard: Shard, stamp: EntryTime) -> Result<u64, Fatal> {
    let mut meta = Meta::read(state, shard)?;
    let back_ms = meta.last_time.0.saturating_sub(stamp.at.0);
    if back_ms > 0 {
        meta.last_time = stamp.at;
        meta.confirmed_at = meta.confirmed_at.min(stamp.at);
        if meta.expiry_entries > 0 {
            meta.next_expiry =
                meta.next_expiry.min(keys::bucket_start(keys::expiry_bucket(meta.expiry_cursor_time)));
        }
        meta.write(state, shard);
    }
    Ok(back_ms)
}

/// Returns the shard's time.
pub fn last_time(view: &(impl View + ?Sized), shard: Shard) -> Result<Timestamp, Fatal> {
    Ok(Meta::read(view, shard)?.last_time)
}

#[cfg(test)]
#[path = "time_test.rs"]
mod tests;
