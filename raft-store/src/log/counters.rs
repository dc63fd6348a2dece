//! The counters of the log writer, which [`Stats`] shows.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::{
    log::op::{Change, Op},
    stats::Stats,
};

#[derive(Default)]
pub(super) struct Counters {
    appends: AtomicU64,
    entries: AtomicU64,
    votes: AtomicU64,
    batches: AtomicU64,
    batch_ops: AtomicU64,
    batch_ops_max: AtomicU64,
    log_bytes: AtomicU64,
    syncs: AtomicU64,
    sync_us: AtomicU64,
    sync_us_max: AtomicU64,
}

impl Counters {
    /// Counts one batch of the log writer. `sync` is its duration if it was synced.
    pub(super) fn record_batch(&self, ops: &[Op], bytes: usize, sync: Option<Duration>) {
        let (mut appends, mut entries, mut votes) = (0, 0, 0);
        for op in ops {
            match &op.change {
                Change::Append { entries: list, .. } => {
                    appends += 1;
                    entries += list.len() as u64;
                }
                Change::Vote(_) => votes += 1,
                _ => {}
            }
        }
        add(&self.appends, appends);
        add(&self.entries, entries);
        add(&self.votes, votes);
        add(&self.batches, 1);
        add(&self.batch_ops, ops.len() as u64);
        self.batch_ops_max.fetch_max(ops.len() as u64, Ordering::Relaxed);
        add(&self.log_bytes, bytes as u64);
        if let Some(sync) = sync {
            add(&self.syncs, 1);
            add(&self.sync_us, sync.as_micros() as u64);
            self.sync_us_max.fetch_max(sync.as_micros() as u64, Ordering::Relaxed);
        }
    }

    pub(super) fn log_bytes(&self) -> u64 {
        self.log_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn syncs(&self) -> u64 {
        self.syncs.load(Ordering::Relaxed)
    }

    pub(super) fn fill(&self, stats: &mut Stats) {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        stats.appends_total = read(&self.appends);
        stats.entries_total = read(&self.entries);
        stats.votes_total = read(&self.votes);
        stats.batches_total = read(&self.batches);
        stats.batch_ops_total = read(&self.batch_ops);
        stats.batch_ops_max = read(&self.batch_ops_max);
        stats.log_bytes_total = read(&self.log_bytes);
        stats.syncs_total = read(&self.syncs);
        stats.sync_us_total = read(&self.sync_us);
        stats.sync_us_max = read(&self.sync_us_max);
    }
}

fn add(counter: &AtomicU64, value: u64) {
    counter.fetch_add(value, Ordering::Relaxed);
}
