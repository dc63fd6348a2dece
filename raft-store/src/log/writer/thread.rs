//! The thread that writes the log. Under load, the next sync lingers for more operations ([`SyncPacer`]).

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::pacer::SyncPacer;
use super::{FailRest, InFlight, LAZY_MS, Writer};
use crate::{
    error::StoreError,
    health::Health,
    log::{engine::LogEngine, group::LogGroup, op::Op},
    options::Options,
};

/// Size at which a batch is full, in bytes; its last operation may exceed it.
const BATCH_MAX_BYTES: usize = 16 << 20;
/// Maximum number of operations in a batch.
const BATCH_MAX_OPS: usize = 16 << 10;

impl Writer {
    /// Starts the thread, unless the writer is `stepped`.
    pub(in crate::log) fn start(
        log: LogEngine,
        options: &Options,
        health: Arc<Health>,
    ) -> Result<Arc<Writer>, StoreError> {
        let writer = Arc::new(Writer::new(log, options, health));
        if options.stepped {
            return Ok(writer);
        }
        let running = writer.clone();
        let thread =
            std::thread::Builder::new().name("log-writer".into()).spawn(move || running.run()).map_err(
                |error| StoreError::Engine { verb: "start the log writer", reason: error.to_string() },
            )?;
        *writer.thread.lock() = Some(thread);
        Ok(writer)
    }

    fn run(&self) {
        let _fail_rest = FailRest(self);
        let mut pacer = SyncPacer::default();
        let mut pointers_due = Instant::now();
        while let Some((ops, committed)) = self.take(pacer.not_before, pointers_due) {
            if !committed.is_empty() {
                pointers_due = Instant::now() + Duration::from_millis(LAZY_MS);
            }
            let shared = ops.iter().filter(|op| !op.is_lazy()).count() > 1;
            let mut batch = InFlight { writer: self, ops };
            let began = Instant::now();
            let result = self.write(batch.ops.make_contiguous(), committed);
            pacer.record_sync(began, Instant::now(), shared);
            let failed = result.is_err();
            while let Some(op) = batch.ops.pop_front() {
                op.complete(result.clone());
            }
            if failed {
                return;
            }
        }
    }

    /// Waits until `not_before`, then for work. Returns `None` once the queue is closed and empty.
    fn take(
        &self,
        not_before: Option<Instant>,
        pointers_due: Instant,
    ) -> Option<(VecDeque<Op>, Vec<Arc<LogGroup>>)> {
        // Not on the condition variable: an operation would wake the thread only to wait again.
        if let Some(not_before) = not_before {
            std::thread::park_timeout(not_before.saturating_duration_since(Instant::now()));
        }
        let mut queue = self.queue.lock();
        while queue.urgent == 0 {
            if queue.closed {
                if queue.ops.is_empty() && queue.committed.is_empty() {
                    return None;
                }
                break;
            }
            let timed_out = self.arrived.wait_for(&mut queue, Duration::from_millis(LAZY_MS)).timed_out();
            if timed_out && !(queue.ops.is_empty() && queue.committed.is_empty()) {
                break;
            }
        }
        let mut bytes = 0;
        let mut ops = VecDeque::new();
        while ops.len() < BATCH_MAX_OPS && bytes < BATCH_MAX_BYTES {
            let Some(op) = queue.ops.pop_front() else { break };
            bytes += op.bytes();
            queue.urgent -= usize::from(!op.is_lazy());
            ops.push_back(op);
        }
        let is_due = queue.closed || Instant::now() >= pointers_due;
        Some((ops, if is_due { std::mem::take(&mut queue.committed) } else { Vec::new() }))
    }
}
