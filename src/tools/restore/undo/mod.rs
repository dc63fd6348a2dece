//! Puts a part of a backup into a running cluster, as any client would. Rights, quotas and the audit log
//! therefore apply, watchers see each write, and the shards assign new versions and indexes.
//!
//! It deletes nothing and keeps no state, so a run can be repeated. Only a few batches are in memory.

mod datacenter;
mod item;
mod job;
mod source;
mod spans;
mod table;

use std::{mem, sync::Arc};

use parking_lot::Mutex;
use quoring_api::command::MAX_BATCH_OPS;

pub(crate) use self::{
    datacenter::serves_datacenter,
    item::{Item, Namespace},
    job::{Job, Outcome, Policy, is_forbidden},
    source::Items,
    spans::{Selection, verify_selection},
};
use super::pipeline::{Error, Pipeline, REQUEST_BYTES};
use crate::runtime::clock::Clock;

/// The items after which a batch that is compared takes no further row. Each row is a query of its own, and
/// a Consul transaction has at most 1,000 operations.
const COMPARED_BATCH_ITEMS: usize = 500;

#[derive(Default)]
struct Batch {
    items: Vec<Item>,
    bytes: usize,
}

impl Batch {
    /// A row in one batch is written atomically, so only a very large row is divided.
    fn ends_before(&self, next: &Item, is_compared: bool) -> bool {
        let is_full = match self.items.last() {
            Some(last) if last.row == next.row => self.bytes >= table::LARGE_BYTES,
            _ => self.bytes >= REQUEST_BYTES || (is_compared && self.items.len() >= COMPARED_BATCH_ITEMS),
        };
        is_full || self.items.len() == MAX_BATCH_OPS
    }
}

/// The batches that are under way.
struct Sender<O> {
    job: Arc<Job>,
    pipeline: Pipeline,
    sent: u64,
    finished: Arc<Mutex<Vec<(Item, Outcome)>>>,
    observe: O,
}

impl<O: FnMut(&Item, Outcome)> Sender<O> {
    async fn send(&mut self, items: Vec<Item>) -> Result<(), Error> {
        self.sent += items.len() as u64;
        let (job, finished) = (self.job.clone(), self.finished.clone());
        let request = async move { job.restore(items).await.map(|done| finished.lock().extend(done)) };
        self.pipeline.push(self.sent, request).await?;
        self.observe_finished();
        Ok(())
    }

    async fn drain(&mut self) -> Result<(), Error> {
        self.pipeline.drain(0).await?;
        self.observe_finished();
        Ok(())
    }

    fn observe_finished(&mut self) {
        let finished = mem::take(&mut *self.finished.lock());
        finished.iter().for_each(|(item, outcome)| (self.observe)(item, *outcome));
    }
}

/// Restores the items of a verified backup. `observe` gets each outcome, and `report` the number of items
/// that the cluster has dealt with.
pub(crate) async fn run(
    job: Job,
    items: &mut Items<'_>,
    observe: impl FnMut(&Item, Outcome),
    report: impl Fn(u64),
) -> Result<(), Error> {
    let (job, clock, mut batch) = (Arc::new(job), Clock::system(), Batch::default());
    let mut sender = Sender {
        job: job.clone(),
        pipeline: Pipeline::default(),
        sent: 0,
        finished: Arc::default(),
        observe,
    };
    for span in 0..items.spans.len() {
        items.seek(span).await?;
        while let Some(item) = items.next().await? {
            if item.content.expires_at.is_some_and(|at| at <= clock.wall()) {
                (sender.observe)(&item, Outcome::Expired);
            } else if item.is_ephemeral {
                (sender.observe)(&item, Outcome::Ephemeral);
            } else if job.is_large(&item) {
                // Only one such value is in memory at a time.
                sender.send(vec![item]).await?;
                sender.drain().await?;
                // Scripts get no progress from a blind restore before its first full batch.
                if job.compares() {
                    report(sender.pipeline.done);
                }
            } else {
                if batch.ends_before(&item, job.compares()) {
                    sender.send(mem::take(&mut batch).items).await?;
                    report(sender.pipeline.done);
                }
                batch.bytes += item.request_bytes();
                batch.items.push(item);
            }
        }
        if !batch.items.is_empty() {
            sender.send(mem::take(&mut batch).items).await?;
        }
        // A selection may be large, and still fill no batch in any shard.
        if job.compares() && sender.sent > COMPARED_BATCH_ITEMS as u64 {
            report(sender.pipeline.done);
        }
    }
    sender.drain().await
}
