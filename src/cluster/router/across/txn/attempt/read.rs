//! An attempt that only reads, and whose cells change too often for a read without locks.
//!
//! It prepares all its shards, and the gateway joins their answers, so no value enters a log. The locks in
//! each shard have a home of their own, in that same shard. Its leader can therefore free them alone,
//! whatever has become of the gateway and of the other shards: the locks *lapse*.
//!
//! **The read succeeds only if no lock has lapsed.** Its instant is the arrival of the last `Prepared`. After
//! that, it releases each shard, which says whether it still had all those locks. No `Prepare` is sent twice,
//! so a lock that is there has been there since its cells were read.
//!
//! For example, a reader has locked `ann` with 100 in shard A, and waits for shard B. A's lock lapses, a
//! transfer moves 30 to `bob` in B, and the reader then finds 130 there. A answers its release with
//! `Outdated`, so nobody gets the sum 230.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use quoring_api::{
    command::{Reply, WriteResult},
    error::Error,
    transaction::{Step, StepReply},
};
use quoring_core::shard::{
    ranges::{Found, ReadStep},
    txn::is_failed_condition,
};
use tokio::sync::OwnedSemaphorePermit;

use super::{Answer, Attempt, ExtendedDecision, Failure, MAX_RANGE_PREPARES, Part, Participants};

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
        let is_read =
            prepared.is_ok() && self.found.is_accepted() && !self.results.iter().any(is_failed_condition);
        let outcome = if is_read { self.release_all(parts).await } else { prepared };
        if let Some(work) = self.release(permit) {
            self.shards.spawn(work);
        }
        outcome?;
        if is_read {
            self.found = std::mem::take(&mut self.found).judge(&self.rows.ranges);
        }
        Ok(self.decision(Vec::new()))
    }

    async fn release_all(&mut self, parts: &[Part]) -> Result<(), Failure> {
        for parts in parts.chunks(MAX_RANGE_PREPARES) {
            for reply in join_all(parts.iter().map(|part| self.release_part(part))).await {
                if reply?.0 != Reply::Step(StepReply::Done) {
                    return Err(Failure::Outdated);
                }
            }
        }
        self.locked.clear();
        Ok(())
    }

    async fn release_part(&self, part: &Part) -> Result<Answer, Error> {
        let rows = self.rows.writes[part.rows.clone()].iter().map(|write| write.row.clone()).collect();
        let mut extension = self.rows.extension(part);
        (extension.hints, extension.read) = (None, Some(ReadStep::Release));
        self.step(Step::Resolve { id: self.id_in(part), rows, is_committed: false }, extension).await
    }
}
