//! Admits large writes to a shard's log only as fast as they get through it.
//!
//! The log is a queue. A small write waits for all that entered before it, and a write that times out in it
//! has an unknown outcome. Large writes therefore wait here. Each shard has a *window* of bytes,
//! which shrinks when its writes take long. All shards of a node also share a rate while compactions lag.
//!
//! A window counts the [`weight`] of its writes. By their sizes alone, the smallest window would admit 10,000
//! small keys, which are seconds of work where several shards share few CPUs.

use std::{ops::RangeInclusive, time::Duration};

use parking_lot::Mutex;
use quoring_api::error::Error;
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until, timeout_at},
};

use crate::runtime::{
    deadline::{Deadline as _, THIRD},
    queue::Queue,
};

/// The weight from which a write is large, bytes.
pub(super) const BULK_FROM_BYTES: usize = 64 << 10;

/// An operation takes about as much CPU time as this many bytes of a value.
const OPERATION_WEIGHT_BYTES: usize = 1 << 10;

/// A shorter request has too few operations to matter, and must not wait among large writes.
const WEIGHED_FROM_BYTES: usize = 1 << 10;

/// The range of a window, and its first size. A larger write enters alone.
const BULK_WINDOW_BYTES: RangeInclusive<usize> = 1 << 20..=32 << 20;
const FIRST_BULK_WINDOW_BYTES: usize = 4 << 20;

/// A write that takes longer shrinks the window.
const BULK_TARGET_TIME: Duration = Duration::from_millis(400);

/// The rate of a node's large writes at the least debt of compactions, and at the most, bytes per second.
const INDEBTED_RATES: [f64; 2] = [128e6, 1e6];

/// Returns the bytes of a request, and more for each operation after the first.
pub(super) fn weight(bytes: usize, operations: usize) -> usize {
    let further = if bytes < WEIGHED_FROM_BYTES { 0 } else { operations.saturating_sub(1) };
    bytes + further * OPERATION_WEIGHT_BYTES
}

/// When a node in debt admits its next large write.
#[derive(Default)]
pub(super) struct NodePace(tokio::sync::Mutex<Option<Instant>>);

impl NodePace {
    pub(super) async fn wait(&self, bytes: usize, debt: f64) {
        if debt > 0.0 {
            let [most, least] = INDEBTED_RATES;
            let pause = Duration::from_secs_f64(bytes as f64 / (most * (least / most).powf(debt)));
            let mut next = self.0.lock().await;
            sleep_until(next.unwrap_or_else(Instant::now)).await;
            *next = Some(Instant::now() + pause);
        }
    }
}

#[derive(Default)]
pub(super) struct Window {
    /// A queue for each power of two. Their heads take turns, so a put of 64 KiB passes waiting megabytes.
    by_size: [tokio::sync::Mutex<()>; 6],
    queue: Queue,
    bytes: Mutex<Fill>,
    freed: Notify,
}

struct Fill {
    used: usize,
    limit: usize,
}

/// A large write that is under way.
pub(super) struct Admitted<'w> {
    window: &'w Window,
    bytes: usize,
    since: Instant,
}

impl Default for Fill {
    fn default() -> Self {
        Self { used: 0, limit: FIRST_BULK_WINDOW_BYTES }
    }
}

impl Window {
    /// Waits for room, and then for the node's `pace`. The write keeps some of its time for the log.
    pub(super) async fn enter(
        &self,
        bytes: usize,
        pace: impl Future<Output = ()>,
        deadline: Instant,
    ) -> Result<Admitted<'_>, Error> {
        let wait = async {
            let size = (bytes / BULK_FROM_BYTES).max(1).ilog2() as usize;
            let _head = self.by_size[size.min(self.by_size.len() - 1)].lock().await;
            let has_room = |fill: &Fill| fill.used == 0 || fill.used + bytes <= fill.limit;
            let look = || has_room(&self.bytes.lock()).then_some(()).ok_or(Duration::MAX);
            let _first = self.queue.lead(&self.freed, look).await;
            pace.await;
            self.bytes.lock().used += bytes;
            Admitted { window: self, bytes, since: Instant::now() }
        };
        let latest = deadline.keeping(THIRD);
        timeout_at(latest, wait).await.map_err(|_| Error::Busy("large writes to this shard".into()))
    }
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        let mut fill = self.window.bytes.lock();
        let limit = match self.since.elapsed() > BULK_TARGET_TIME {
            true => fill.limit.saturating_sub(self.bytes / 2),
            // Only a full window shows that more would pass.
            false if fill.used + self.bytes > fill.limit => fill.limit + self.bytes / 4,
            false => fill.limit,
        };
        fill.used -= self.bytes;
        fill.limit = limit.clamp(*BULK_WINDOW_BYTES.start(), *BULK_WINDOW_BYTES.end());
        self.window.freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use quoring_api::command::{Action, Command, Condition, RowOp, Value, Write};
    use tokio::time::sleep;

    use super::*;
    use crate::cluster::replica::gate;

    fn puts(rows: usize, columns: usize, bytes: usize) -> usize {
        let value = Value { bytes: vec![0; bytes].into(), content_type: None, ttl_ms: None };
        let action = Action::Put { column: "c".into(), value };
        let op = RowOp { table: "t".into(), action, condition: Condition::Always };
        let write = Write { row: "data/1/000000001".into(), ops: vec![op; columns] };
        let bytes = quoring_api::command::encode_command(&Command {
            writes: vec![write; rows],
            idempotency_key: None,
        });
        weight(bytes.len(), gate::decode(&bytes).unwrap().facts(Default::default()).operations)
    }

    #[test]
    fn a_short_write_is_small_however_many_columns_it_has() {
        assert!(puts(1, 70, 0) < WEIGHED_FROM_BYTES);
    }

    #[test]
    fn many_small_keys_are_a_large_write() {
        assert!(puts(1, 1, 60_000) < BULK_FROM_BYTES && puts(50, 1, 100) < BULK_FROM_BYTES);
        for weight in [puts(1_000, 1, 0), puts(1, 1_000, 0)] {
            assert!(2 * weight > *BULK_WINDOW_BYTES.start(), "the smallest window admits two of {weight}");
        }
    }

    /// Sends 100 writes of 1 MiB at once to a log that takes ten a second. Returns the time of each in the
    /// log.
    async fn flood(debt: f64) -> Vec<Duration> {
        let (window, pace, log) = (Window::default(), NodePace::default(), tokio::sync::Mutex::new(()));
        let deadline = Instant::now() + Duration::from_secs(6);
        let write = async |_| {
            let admitted = window.enter(1 << 20, pace.wait(1 << 20, debt), deadline).await.ok()?;
            let _turn = log.lock().await;
            sleep(Duration::from_millis(100)).await;
            assert!(Instant::now() < deadline, "the outcome would be unknown");
            Some(admitted.since.elapsed())
        };
        join_all((0..100).map(write)).await.into_iter().flatten().collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_keeps_the_log_busy_but_short_and_debt_slows_it_down() {
        let times = flood(0.0).await;
        assert!(times.len() >= 40 && times.iter().all(|time| *time < 2 * BULK_TARGET_TIME), "{times:?}");
        assert_eq!(flood(1.0).await.len(), 4);
    }

    #[tokio::test(start_paused = true)]
    async fn a_smaller_write_passes_a_flood() {
        let (window, deadline) = (Window::default(), Instant::now() + Duration::from_secs(6));
        let write = async |bytes| {
            let admitted = window.enter(bytes, async {}, deadline).await;
            sleep(Duration::from_secs(1)).await;
            admitted.is_ok()
        };
        let passed = join_all([4 << 20; 20].into_iter().chain([BULK_FROM_BYTES]).map(write)).await;
        assert_eq!(passed[19..], [false, true]);
    }
}
