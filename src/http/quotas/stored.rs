//! A quota of stored bytes, as one node sees it: its last count, plus what it has admitted since.
//!
//! The estimate is never too low for this node's own writes. Deletes, and writes through other nodes, show
//! with the next count. Only writes cause counts, and more often the less room is left.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use quoring_api::command::RowSet;
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until, timeout_at},
};

use super::saved::SavedUsage;
use crate::{
    cluster::router::across::usage::{Count, count},
    http::backend::Backend,
    runtime::tasks::spawn,
};

/// The pause after a count, for each unit of its cost: about 5 s for a gigabyte or a million cells.
const COUNT_PAUSE_NANOS: u64 = 5;

/// The shortest pause after a count that a shard did not answer.
const FAILED_COUNT_PAUSE: Duration = Duration::from_secs(5);

/// With plenty of room, a count is good for this many pauses, and at least [`MIN_COUNT_TTL`].
const COUNT_TTL_PAUSES: u32 = 10;
const MIN_COUNT_TTL: Duration = Duration::from_secs(1);

/// A write waits for a count only if that begins within this time.
const MAX_AWAITED_PAUSE: Duration = Duration::from_millis(250);

/// Between counts, the usage is saved whenever it has grown by the limit divided by this.
const USAGE_SAVE_DIVISOR: u64 = 100;

pub(super) struct Meter {
    saved: Arc<SavedUsage>,
    rows: Vec<RowSet>,
    limit_bytes: u64,
    state: Mutex<State>,
    counted: Notify,
}

#[derive(Default)]
struct State {
    counted_bytes: u64,
    saved_bytes: u64,
    /// Granted to writes that have ended since the last count began.
    written_bytes: u64,
    /// Granted to writes that have not ended.
    in_flight_bytes: u64,
    last: Option<Timing>,
    /// The start of the count that is scheduled or running.
    next: Option<Instant>,
}

#[derive(Clone, Copy)]
struct Timing {
    began: Instant,
    ended: Instant,
    pause: Duration,
}

/// Room for one write. It counts as used unless it is refunded.
pub(super) struct Grant<'a> {
    meter: &'a Meter,
    pub(super) bytes: u64,
}

impl Meter {
    pub(super) fn new(rows: Vec<RowSet>, limit_bytes: u64, saved: &Arc<SavedUsage>) -> Arc<Self> {
        let saved_bytes = saved.get(&rows);
        let state = Mutex::new(State { counted_bytes: saved_bytes, saved_bytes, ..State::default() });
        Arc::new(Self { saved: saved.clone(), rows, limit_bytes, state, counted: Notify::new() })
    }

    fn save(&self, state: &mut State, tolerance_bytes: u64) {
        let bytes = state.counted_bytes + state.written_bytes;
        if bytes.abs_diff(state.saved_bytes) > tolerance_bytes {
            state.saved_bytes = bytes;
            self.saved.set(&self.rows, bytes);
        }
    }

    /// Prepares for a write of `bytes`: starts a count if one is due, and waits for it if it matters. No
    /// write waits longer than `patience`, nor for a count that has taken longer than that.
    pub(super) async fn refresh(self: &Arc<Self>, backend: &Backend, bytes: u64, patience: Duration) {
        let arrived = Instant::now();
        loop {
            let counted = self.counted.notified();
            let Some(begins) = self.schedule(backend, bytes, arrived) else { return };
            if timeout_at(begins.min(arrived) + patience, counted).await.is_err() {
                return;
            }
        }
    }

    /// Schedules a count if one is due. Returns its start if the write should wait for it.
    fn schedule(self: &Arc<Self>, backend: &Backend, bytes: u64, arrived: Instant) -> Option<Instant> {
        let nodes = backend.map().map_or(0, |map| map.workers.len() + map.coordinators.len()) as u64;
        let (now, mut state) = (Instant::now(), self.state.lock());
        let (mut earliest, mut matters) = (now, true);
        if let Some(last) = state.last {
            // All nodes may be filling the same room. Together they take half of it before they count again.
            let share = self.limit_bytes.saturating_sub(state.counted_bytes) / (2 * nodes.max(1));
            let is_tight = state.written_bytes + state.in_flight_bytes + bytes > share;
            let (age, ttl) = (now - last.ended, MIN_COUNT_TTL.max(last.pause * COUNT_TTL_PAUSES));
            if last.began >= arrived || (!is_tight && age < ttl) {
                return None;
            }
            (earliest, matters) = (now.max(last.ended + last.pause), is_tight || age >= 2 * ttl);
        }
        let begins = *state.next.get_or_insert_with(|| {
            spawn(Arc::clone(self).recount(backend.clone(), earliest));
            earliest
        });
        (matters && begins <= now + MAX_AWAITED_PAUSE).then_some(begins)
    }

    async fn recount(self: Arc<Self>, backend: Backend, at: Instant) {
        sleep_until(at).await;
        let (began, written_bytes) = (Instant::now(), self.state.lock().written_bytes);
        let count = count(&backend, &self.rows).await;
        self.record(&count, began, written_bytes);
    }

    /// Takes over a count. It includes the `written_bytes` of its start, and may miss all later writes.
    fn record(&self, count: &Count, began: Instant, written_bytes: u64) {
        let mut state = self.state.lock();
        let (mut bytes, mut pause) = (count.bytes, Duration::from_nanos(count.cost * COUNT_PAUSE_NANOS));
        if count.error.is_some() {
            // A shard that does not answer makes no room.
            (bytes, pause) = (bytes.max(state.counted_bytes + written_bytes), pause.max(FAILED_COUNT_PAUSE));
        }
        state.counted_bytes = bytes;
        state.written_bytes -= written_bytes;
        (state.last, state.next) = (Some(Timing { began, ended: Instant::now(), pause }), None);
        self.save(&mut state, 0);
        self.counted.notify_waiters();
    }

    /// Grants room for `bytes`, or all that is left.
    pub(super) fn grant(&self, bytes: u64) -> Grant<'_> {
        let mut state = self.state.lock();
        let used = state.counted_bytes + state.written_bytes + state.in_flight_bytes;
        let bytes = bytes.min(self.limit_bytes.saturating_sub(used));
        state.in_flight_bytes += bytes;
        Grant { meter: self, bytes }
    }
}

impl Grant<'_> {
    /// Returns the room of a write that was not applied.
    pub(super) fn refund(mut self) {
        self.meter.state.lock().in_flight_bytes -= std::mem::take(&mut self.bytes);
    }
}

impl Drop for Grant<'_> {
    fn drop(&mut self) {
        let mut state = self.meter.state.lock();
        state.in_flight_bytes -= self.bytes;
        state.written_bytes += self.bytes;
        self.meter.save(&mut state, self.meter.limit_bytes / USAGE_SAVE_DIVISOR);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quoring_api::error::Error;

    #[test]
    fn a_count_replaces_only_what_it_has_seen() {
        let meter = Meter::new(Vec::new(), 100, &Arc::default());
        let room = || {
            let grant = meter.grant(u64::MAX);
            let bytes = grant.bytes;
            grant.refund();
            bytes
        };
        let (before, during, _in_flight) = (meter.grant(40), meter.grant(20), meter.grant(10));
        drop((before, during));
        assert_eq!(room(), 30);
        meter.record(&Count { bytes: 5, cost: 0, error: None }, Instant::now(), 40);
        assert_eq!(room(), 65);
        let error = Some(Error::Unavailable(String::new()));
        meter.record(&Count { bytes: 0, cost: 0, error }, Instant::now(), 20);
        assert_eq!(room(), 65);
        assert_eq!(Meter::new(Vec::new(), 200, &meter.saved).grant(u64::MAX).bytes, 175);
    }
}
