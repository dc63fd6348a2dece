//! Writes the log instance: group commit for all groups of the process.
//!
//! All waiting operations go into one batch in order of arrival, which is written with one sync; then
//! their callbacks run in the same order. The next batch gathers during a sync: the more groups write, the
//! more of them share one. A thread does this (`thread.rs`), or in a simulation the program (`stepped.rs`).
//!
//! Invariants:
//! - All operations of all groups go through one FIFO queue, so an operation is never durable without the
//!   earlier ones of its group.
//! - A callback runs only after the sync of its operation's batch. That of entries runs even before the index
//!   has the batch, as until then they are read from the log's tail. After a failed sync every callback, then
//!   and later, gets the error (a later success would imply the earlier one), and the thread ends; the same
//!   holds after a checkpoint has failed.
//! - Purges and committed pointers never cause a sync. They go with the next synced batch or, if there is
//!   none within [`LAZY_MS`], unsynced. Pointers are written no more often than that: a slightly old pointer
//!   costs a restarting replica a moment, and one in each batch costs as much as the entries.
//! - A committed pointer is never in the log without its entry: openraft would refuse to start.
//! - The durable sequence number is that of the last synced batch. It is updated after the sync and before
//!   the callbacks, so it covers every vote and entry that is acknowledged.

mod pacer;
mod rate;
pub(crate) mod stepped;
mod thread;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::{
    codec::{entry, keys::LogKey},
    error::StoreError,
    health::Health,
    log::{
        batch::Batch,
        counters::Counters,
        engine::LogEngine,
        group::{Committed, LogGroup},
        op::{Change, Op},
        writer::rate::RateLimit,
    },
    options::Options,
};

/// Maximum time that purges and committed pointers wait for a synced batch, in ms.
const LAZY_MS: u64 = 100;
/// Limits of the queue's capacity, in bytes. Its semaphore counts in `u32`.
const QUEUE_MIN_BYTES: usize = 64 << 10;
const QUEUE_MAX_BYTES: usize = 1 << 30;

#[derive(Default)]
struct Queue {
    ops: VecDeque<Op>,
    /// Number of operations that a caller waits for.
    urgent: usize,
    /// Groups whose committed pointer moved.
    committed: Vec<Arc<LogGroup>>,
    /// The store is closed or poisoned: further operations are rejected.
    closed: bool,
}

/// The queue of the log instance, shared by all groups, and its only writer.
pub(crate) struct Writer {
    /// Locked during a write, by the thread or by [`Writer::step`].
    log: Mutex<LogEngine>,
    closing: Arc<AtomicBool>,
    queue: Mutex<Queue>,
    arrived: Condvar,
    capacity: Arc<Semaphore>,
    capacity_bytes: usize,
    rate: RateLimit,
    health: Arc<Health>,
    pub(super) counters: Counters,
    on_sync: fn(Duration),
    /// Sequence number of the last synced batch.
    durable_seq: AtomicU64,
    /// Reference point of `sync_began`.
    epoch: Instant,
    /// Start of the pending sync, in microseconds since `epoch`, plus 1. It is 0 if none runs and the index
    /// has the batch of the last one.
    sync_began: AtomicU64,
    thread: Mutex<Option<JoinHandle<()>>>,
    /// Set if there is no thread: locked during a step.
    step_lock: Option<Mutex<()>>,
}

impl Writer {
    fn new(log: LogEngine, options: &Options, health: Arc<Health>) -> Writer {
        let capacity_bytes = options.queue_bytes.clamp(QUEUE_MIN_BYTES, QUEUE_MAX_BYTES);
        let durable_seq = log.last_seq();
        Writer {
            closing: log.closing(),
            log: Mutex::new(log),
            queue: Mutex::default(),
            arrived: Condvar::new(),
            capacity: Arc::new(Semaphore::new(capacity_bytes)),
            capacity_bytes,
            rate: RateLimit::default(),
            health,
            counters: Counters::default(),
            on_sync: options.on_sync,
            durable_seq: AtomicU64::new(durable_seq),
            epoch: Instant::now(),
            sync_began: AtomicU64::new(0),
            thread: Mutex::new(None),
            step_lock: options.stepped.then(Mutex::default),
        }
    }

    /// Locks the engine between two batches. The writer waits meanwhile.
    pub(super) fn engine(&self) -> MutexGuard<'_, LogEngine> {
        self.log.lock()
    }

    /// Limits the rate of appends to what a disk with this much free space can take.
    pub(crate) fn limit_rate(&self, free_bytes: u64) {
        self.rate.set_free_bytes(free_bytes);
    }

    /// Waits until the disk's rate allows `bytes` more, and the queue has room for them. A request larger
    /// than the whole queue waits until it is empty.
    pub(crate) async fn reserve(&self, bytes: usize) -> Result<OwnedSemaphorePermit, StoreError> {
        if let Some(turn) = self.rate.admit(bytes as u64) {
            tokio::time::sleep_until(turn).await;
        }
        let share = bytes.clamp(1, self.capacity_bytes) as u32;
        match self.capacity.clone().acquire_many_owned(share).await {
            Ok(permit) => Ok(permit),
            Err(_) => Err(self.closed_error()),
        }
    }

    /// Enqueues operations in order. The caller holds the lock that orders its group's operations.
    pub(super) fn push(&self, ops: impl IntoIterator<Item = Op>) -> Result<(), StoreError> {
        self.health.check()?;
        let mut queue = self.queue.lock();
        if queue.closed {
            return Err(self.closed_error());
        }
        let urgent = queue.urgent;
        for op in ops {
            queue.urgent += usize::from(!op.is_lazy());
            queue.ops.push_back(op);
        }
        if urgent == 0 && queue.urgent > 0 {
            self.arrived.notify_one();
        }
        Ok(())
    }

    /// Records that the group's committed pointer moved. Never waits, never wakes the thread.
    pub(super) fn note_committed(&self, group: Arc<LogGroup>) -> Result<(), StoreError> {
        self.health.check()?;
        self.queue.lock().committed.push(group);
        Ok(())
    }

    /// Writes what waits, then ends the threads. Later calls do nothing.
    pub(crate) fn close(&self) {
        self.queue.lock().closed = true;
        self.closing.store(true, Ordering::Relaxed);
        self.capacity.close();
        self.arrived.notify_one();
        let thread = self.thread.lock().take();
        if let Some(thread) = thread
            && thread.join().is_err()
        {
            self.health.poison("the log writer panicked");
        }
        if let Err(error) = self.log.lock().finish_checkpoint() {
            self.health.poison(&error.to_string());
        }
    }

    /// See [`crate::Store::sync_pending_since`].
    pub(crate) fn sync_pending_since(&self) -> Option<Instant> {
        match self.sync_began.load(Ordering::Acquire) {
            0 => None,
            micros => Some(self.epoch + Duration::from_micros(micros - 1)),
        }
    }

    /// See [`crate::Store::durable_seq`].
    pub(crate) fn durable_seq(&self) -> u64 {
        self.durable_seq.load(Ordering::Acquire)
    }

    fn closed_error(&self) -> StoreError {
        self.health.check().err().unwrap_or(StoreError::Closed)
    }

    fn write(&self, ops: &mut [Op], committed: Vec<Arc<LogGroup>>) -> Result<(), StoreError> {
        self.health.check()?;
        let mut batch = Batch::new();
        for op in ops.iter() {
            op.put(&mut batch);
        }
        let mut later = Vec::new();
        let mut value = Vec::new();
        for group in committed {
            // Read as late as possible, so that only the newest pointer is written.
            let id = match group.take_committed() {
                Committed::Write(id) => id,
                Committed::Later => {
                    later.push(group);
                    continue;
                }
                Committed::Gone => continue,
            };
            value.clear();
            entry::encode_log_id(&id, &mut value);
            batch.put(LogKey::Committed(group.id), &value);
        }
        if !later.is_empty() {
            let mut queue = self.queue.lock();
            // After closing, no further batch could cover them.
            if !queue.closed {
                queue.committed.append(&mut later);
            }
        }
        if batch.is_empty() && !ops.iter().any(|op| matches!(op.change, Change::Sync)) {
            return Ok(());
        }

        let sync = ops.iter().any(|op| !op.is_lazy());
        let began = Instant::now();
        // A batch that needs no sync may still wait for the disk: it ends a segment, or checkpoints lag.
        let micros = began.duration_since(self.epoch).as_micros() as u64;
        self.sync_began.store(micros + 1, Ordering::Release);
        let bytes = batch.len();
        let mut log = self.log.lock();
        let result = log.append(batch, sync);
        let ended = Instant::now();
        self.counters.record_batch(ops, bytes, sync.then(|| ended - began));
        if sync {
            (self.on_sync)(ended - began);
        }
        let result = result.and_then(|appended| {
            if sync {
                self.durable_seq.store(log.last_seq(), Ordering::Release);
            }
            ops.iter_mut().for_each(|op| op.complete_append(began..ended));
            log.insert(appended, &self.health)
        });
        self.sync_began.store(0, Ordering::Release);
        if let Err(error) = &result {
            self.health.report_log_error(error);
        }
        self.health.poison_on_error(result)
    }
}

/// The operations of the current batch. If the thread panics, their callers get an error.
struct InFlight<'a> {
    writer: &'a Writer,
    ops: VecDeque<Op>,
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        for op in self.ops.drain(..) {
            op.complete(Err(self.writer.health.poison("the log writer panicked")));
        }
    }
}

/// Fails the remaining operations when the thread ends, even by a panic: no caller may wait forever.
struct FailRest<'a>(&'a Writer);

impl Drop for FailRest<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.health.poison("the log writer panicked");
        }
        let rest = {
            let mut queue = self.0.queue.lock();
            queue.closed = true;
            queue.committed.clear();
            std::mem::take(&mut queue.ops)
        };
        self.0.capacity.close();
        for op in rest {
            op.complete(Err(self.0.closed_error()));
        }
    }
}
