//! One attempt at a transaction: it prepares all shards but the home, and commits there.
//!
//! Prepares go out in parallel, and then none of them waits. After a conflict they go out one after the other
//! in ring order, and each waits. The home comes last either way. An attempt thus waits only for positions
//! above all that it holds, and no cycle can form.
//!
//! That takes too long for a transaction over hundreds of shards, whose first locks would be settled. Its
//! prepares therefore wait several at a time, and are *urgent*: the leaders break a cycle by settling the
//! younger transaction, as in wound-wait.

use std::sync::{Arc, atomic::Ordering};

use futures_util::{FutureExt as _, future::join_all};
use quoring_api::{
    command::{IdempotencyKey, Reply, WriteResult},
    error::{Error, Outcome},
    transaction::{Evaluated, Others, Size, Step, StepReply, TxnId},
};
use quoring_core::shard::txn::{is_applied, is_failed_condition, skip_applied};
use raft_store::random;
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, timeout_at},
};

use super::{
    finish::{self, Ending},
    participants::{Decision, Part, Participants, Rows, may_change},
};
use crate::cluster::{
    replica::waiting::URGENT_AGE_MS,
    router::across::{MAX_PARALLEL_SHARDS, batch::WriteError},
    rpc::shard::{Covered, UNEXPECTED_REPLY},
};

/// The reason why an attempt has no decision.
pub(super) enum Failure {
    /// A `Prepare` has met a lock.
    Conflict,
    /// The attempt took so long that it was settled.
    Outdated,
    /// A further attempt is safe, and may succeed.
    Transient(Error),
    /// The client gets this error.
    Final(WriteError),
}

impl From<Error> for Failure {
    /// Takes the error of a step that cannot have committed the transaction.
    fn from(error: Error) -> Self {
        match error {
            Error::Unknown(why) => Failure::Transient(Error::Unavailable(why)),
            Error::WrongShard { .. } => Failure::Transient(error),
            _ => Failure::Final(WriteError::Failed(error)),
        }
    }
}

pub(super) struct Attempt<'a, S> {
    shards: &'a S,
    rows: &'a Rows,
    idempotency_key: Option<&'a IdempotencyKey>,
    began: Instant,
    deadline: Instant,
    id: TxnId,
    /// The results of the rows outside the home.
    results: Vec<WriteResult>,
    size: Size,
    covered: Vec<Covered>,
    /// The rows that may be locked.
    locked: Vec<String>,
    ending: Ending,
}

impl<'a, S: Participants> Attempt<'a, S> {
    pub(super) fn new(
        shards: &'a S,
        rows: &'a Rows,
        idempotency_key: Option<&'a IdempotencyKey>,
        began: Instant,
        deadline: Instant,
    ) -> Self {
        let stamp = shards.transactions().next_stamp(shards.clock().now().0);
        let id =
            TxnId { home: rows.positions.last().copied().unwrap_or_default(), stamp, nonce: random::value() };
        let (results, size, covered, locked) = Default::default();
        let ending = Ending::Aborted;
        Self { shards, rows, idempotency_key, began, deadline, id, results, size, covered, locked, ending }
    }

    /// Runs the attempt, and leaves the release of its locks to a task, which keeps the permit. It waits for
    /// locks if it is given a number of `rounds` for that.
    pub(super) async fn run(
        mut self,
        parts: &[Part],
        rounds: Option<usize>,
        permit: &Arc<OwnedSemaphorePermit>,
    ) -> Result<Decision, Failure> {
        let decision = self.decide(parts, rounds).await;
        if !self.locked.is_empty() {
            let work = finish::finish(self.shards.clone(), self.id, self.locked, self.ending, permit.clone());
            match decision {
                // The next attempt prepares in parallel again, and must not meet the locks of this one.
                Err(Failure::Outdated) => timeout_at(self.deadline, work.boxed()).await.unwrap_or_default(),
                _ => self.shards.spawn(work.boxed()),
            }
        }
        decision
    }

    async fn decide(&mut self, parts: &[Part], rounds: Option<usize>) -> Result<Decision, Failure> {
        let (home, others) = parts.split_last().expect("a transaction has a row");
        let waits = rounds.is_some() || others.len() == 1;
        let width = rounds.map_or(MAX_PARALLEL_SHARDS, |rounds| others.len().div_ceil(rounds).max(1));
        self.results = vec![WriteResult::Skipped; home.rows.start];
        for parts in others.chunks(width) {
            let replies = join_all(parts.iter().map(|part| self.prepare(part, waits, parts.len() > 1))).await;
            // Every reply is noted before any failure counts, so that all locks are released.
            let noted: Vec<_> =
                parts.iter().zip(replies).map(|(part, reply)| self.note(part, reply)).collect();
            if self.results.iter().any(is_failed_condition) {
                break;
            }
            match noted.into_iter().collect() {
                Err(failure @ Failure::Final(_)) => {
                    return self.look_up(others).await.unwrap_or(Err(failure));
                }
                noted => noted?,
            }
        }
        if self.idempotency_key.is_none() && self.results.iter().any(is_failed_condition) {
            return Ok(self.decision(vec![WriteResult::Skipped; home.rows.len()]));
        }
        self.commit(home, others).await
    }

    async fn prepare(
        &self,
        part: &Part,
        waits: bool,
        is_urgent: bool,
    ) -> Result<(Reply, Option<Covered>), Error> {
        loop {
            let age_ms = u32::try_from(self.began.elapsed().as_millis()).ok().filter(|_| !is_urgent);
            let age_ms = waits.then_some(age_ms.unwrap_or(URGENT_AGE_MS));
            let writes = self.rows.writes[part.rows.clone()].to_vec();
            match self.shards.step(Step::Prepare { id: self.id, writes, age_ms }, self.deadline).await? {
                (Reply::Locked, _) if waits && Instant::now() < self.deadline => {}
                reply => return Ok(reply),
            }
        }
    }

    /// Takes the reply to a `Prepare`.
    fn note(&mut self, part: &Part, reply: Result<(Reply, Option<Covered>), Error>) -> Result<(), Failure> {
        let (may_be_locked, noted) = match reply {
            Ok((Reply::Step(StepReply::Prepared(Evaluated { results, size })), covered))
                if results.len() == part.rows.len() =>
            {
                let is_locked = !results.iter().any(is_failed_condition);
                self.results.splice(part.rows.clone(), results);
                self.covered.extend(covered);
                self.size = self.size.plus(size);
                // This frees the values at once. The home learns the size, and gives the reason.
                if self.size.is_too_large() {
                    skip_applied(&mut self.results);
                }
                (is_locked, Ok(()))
            }
            Ok((Reply::Locked, _)) => (false, Err(Failure::Conflict)),
            Ok((Reply::Step(StepReply::Full), _)) => {
                (false, Err(Error::Busy("rows that transactions have locked in a shard".into()).into()))
            }
            Ok(_) => (true, Err(Error::Unavailable(UNEXPECTED_REPLY.into()).into())),
            Err(error) => (error.outcome() == Outcome::Unknown, Err(error.into())),
        };
        if may_be_locked {
            self.locked.extend(self.rows.writes[part.rows.clone()].iter().map(|write| write.row.clone()));
        }
        noted
    }

    async fn commit(&mut self, home: &Part, other_parts: &[Part]) -> Result<Decision, Failure> {
        let (other_writes, writes) = self.rows.writes.split_at(home.rows.start);
        let may_commit = self.results.iter().all(is_applied);
        let changed = other_writes.iter().filter(|write| may_commit && may_change(write));
        let changed_rows: Vec<String> = changed.map(|write| write.row.clone()).collect();
        let (has_record, is_keyed) = (!changed_rows.is_empty(), self.idempotency_key.is_some());
        let results = self.results.iter().filter(|result| is_keyed || !is_applied(result)).cloned().collect();
        let others = Others { is_locked: !other_writes.is_empty(), changed_rows, results, size: self.size };
        let idempotency_key = self.idempotency_key.cloned();
        let step = Step::Commit { id: self.id, writes: writes.to_vec(), others, idempotency_key };

        let error = match self.shards.step(step, self.deadline).await {
            Ok((Reply::Step(StepReply::Decided(results)), covered)) if results.len() == writes.len() => {
                if has_record && results.iter().all(is_applied) {
                    self.ending = Ending::Committed;
                }
                self.covered.extend(covered);
                return Ok(self.decision(results));
            }
            Ok((Reply::Step(StepReply::Repeated(results)), covered)) => {
                return Ok(self.repeat(other_parts, results, covered));
            }
            Ok((Reply::Step(StepReply::Outdated(mark)), _)) => {
                self.shards.transactions().last_stamp.fetch_max(mark, Ordering::Relaxed);
                return Err(Failure::Outdated);
            }
            Ok((Reply::Locked, _)) => return Err(Failure::Conflict),
            Ok((Reply::KeyReused, _)) => return Err(Failure::Final(WriteError::KeyReused)),
            Ok(_) => Error::Unknown(UNEXPECTED_REPLY.into()),
            Err(error) => error,
        };
        if error.outcome() == Outcome::None {
            return Err(error.into());
        }
        // The rows stay locked until the home has settled the attempt. Even a `Commit` that changes no cell
        // may still record an answer that relies on them.
        self.ending = Ending::Unknown;
        if !may_commit || !self.rows.writes.iter().any(may_change) {
            return Err(error.into());
        }
        // The outcome stays unknown whatever `Settle` says: the record may be finished and forgotten by then.
        // Only the idempotency record can tell.
        Err(if is_keyed { Failure::Transient(error) } else { Failure::Final(WriteError::Failed(error)) })
    }

    /// Returns the answer that the home remembers. A repeat gets it even if another shard is full by now.
    async fn look_up(&mut self, other_parts: &[Part]) -> Option<Result<Decision, Failure>> {
        let idempotency_key = Some(self.idempotency_key?.clone());
        // A `Commit` without rows changes and records nothing.
        let step =
            Step::Commit { id: self.id, writes: Vec::new(), others: Others::default(), idempotency_key };
        match self.shards.step(step, self.deadline).await {
            Ok((Reply::Step(StepReply::Repeated(results)), covered)) => {
                Some(Ok(self.repeat(other_parts, results, covered)))
            }
            Ok((Reply::KeyReused, _)) => Some(Err(Failure::Final(WriteError::KeyReused))),
            _ => None,
        }
    }

    /// Returns the decision of an earlier request. This attempt may not have reached all shards, but a
    /// session must cover them.
    fn repeat(&mut self, other_parts: &[Part], results: Vec<WriteResult>, home: Option<Covered>) -> Decision {
        self.covered.extend(other_parts.iter().map(|part| covered_by(part, &results)).chain(home));
        Decision { results, covered: std::mem::take(&mut self.covered) }
    }

    /// Joins the results of the home's rows to those of the others.
    fn decision(&mut self, of_home: Vec<WriteResult>) -> Decision {
        let mut results = std::mem::take(&mut self.results);
        results.extend(of_home);
        if !results.iter().all(is_applied) {
            skip_applied(&mut results);
        }
        Decision { results, covered: std::mem::take(&mut self.covered) }
    }
}

/// Returns what the results of a shard's rows prove about its version counter.
fn covered_by(part: &Part, results: &[WriteResult]) -> Covered {
    let version_of = |result: &WriteResult| match result {
        WriteResult::Applied { version, .. } => Some(*version),
        WriteResult::Failed { current, .. } => *current,
        _ => None,
    };
    let version = results.get(part.rows.clone()).unwrap_or_default().iter().filter_map(version_of).max();
    Covered { key_range: part.key_range, version: version.unwrap_or(0), is_settled: true }
}
