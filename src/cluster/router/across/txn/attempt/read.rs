//! An attempt that only reads, and whose cells change too often for a read without locks.
//!
//! It prepares all its shards, and the gateway joins their answers, so no value enters a log. The locks in
//! each shard have a home of their own, in that same shard. Its leader can therefore settle them alone,
//! whatever has become of the gateway and of the other shards: the locks *lapse*.
//!
//! **The read succeeds only if no lock has lapsed.** Its instant is the arrival of the last `Prepared`. After
//! that, each home gets an empty `Commit`, which passes only if the home has not settled the attempt. Nobody
//! else frees a lock before settling it, so all locks were held at the instant. The gateway frees them
//! without waiting for those answers.
//!
//! For example, a reader has locked `ann` with 100 in shard A, and waits for shard B. A's lock lapses, a
//! transfer moves 30 to `bob` in B, and the reader then finds 130 there. A answers its `Commit` with
//! `Outdated`, so nobody gets the sum 230.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::future::try_join_all;
use quoring_api::{
    command::{Reply, WriteResult},
    error::Error,
    transaction::{Others, Step, StepReply},
};
use quoring_core::shard::{
    ranges::{Extension, Found},
    txn::is_failed_condition,
};
use tokio::sync::OwnedSemaphorePermit;

use super::{Attempt, ExtendedDecision, Failure, MAX_RANGE_PREPARES, Part, Participants, UNEXPECTED_REPLY};

impl<S: Participants> Attempt<'_, S> {
    /// Works as [`Self::run`], with locks that hold a write up for about `lapse` at most.
    pub(in crate::cluster::router::across::txn) async fn read(
        mut self,
        parts: &[Part],
        preview: Result<Found, Error>,
        (rounds, lapse): (Option<usize>, Duration),
        permit: &Arc<OwnedSemaphorePermit>,
    ) -> Result<ExtendedDecision, Failure> {
        (self.lapse, self.results) = (Some(lapse), vec![WriteResult::Skipped; self.rows.writes.len()]);
        let prepared = self.prepare_all(parts, preview, rounds).await;
        if let Some(work) = self.release(permit) {
            self.shards.spawn(work);
        }
        prepared?;
        if self.found.is_accepted() && !self.results.iter().any(is_failed_condition) {
            for parts in parts.chunks(MAX_RANGE_PREPARES) {
                try_join_all(parts.iter().map(|part| self.check_held(part))).await?;
            }
            self.found = std::mem::take(&mut self.found).judge(&self.rows.ranges);
        }
        Ok(self.decision(Vec::new()))
    }

    async fn check_held(&self, part: &Part) -> Result<(), Failure> {
        let others = Others { is_locked: true, ..Others::default() };
        let step = Step::Commit { id: self.id_in(part), writes: Vec::new(), others, idempotency_key: None };
        match self.step(step, Extension::default()).await?.0 {
            Reply::Step(StepReply::Decided(_)) => Ok(()),
            Reply::Step(StepReply::Outdated(mark)) => {
                self.shards.transactions().last_stamp.fetch_max(mark, Ordering::Relaxed);
                Err(Failure::Outdated)
            }
            _ => Err(Error::Unavailable(UNEXPECTED_REPLY.into()).into()),
        }
    }
}
