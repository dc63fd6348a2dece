//! Transactions, as their gateway drives them. [`quoring_core::shard::txn`] has the protocol and its proof.
//!
//! The gateway keeps nothing that the outcome depends on. If it dies, the leaders of the locked rows
//! [`settle`] the transaction.

mod attempt;
mod finish;
mod participants;
mod snapshot;
#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt as _, future::BoxFuture};
use quoring_api::{
    command::{IdempotencyKey, Write},
    error::{Attempts, Error, Outcome},
};
use quoring_core::shard::txn::{is_applied, is_remembered};
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, sleep},
};

use self::{
    attempt::{Attempt, Failure},
    participants::{Rows, comes_last, divide, may_change},
};
pub use self::{
    finish::settle,
    participants::{Decision, Participants},
};
use super::batch::WriteError;
pub use crate::cluster::router::transactions::Transactions;
use crate::{
    cluster::replica::waiting::stayed_busy,
    runtime::metrics::{TRANSACTION_RETRIES_TOTAL, TRANSACTIONS_TOTAL},
};

/// The pause before a further attempt, times the number of attempts so far. The first retry is at once.
const RETRY_PAUSE: Duration = Duration::from_millis(5);

/// The most rounds in which an attempt waits for its locks. It has to commit before its first lock is
/// settled.
const MAX_WAITING_ROUNDS: usize = 24;

/// A transaction.
#[derive(Debug, Clone)]
pub struct Transaction {
    /// One write for each row, in any order: the row's `Check`s, and then its operations.
    pub writes: Vec<Write>,
    /// Identifies the request if the client may repeat it.
    pub idempotency_key: Option<IdempotencyKey>,
}

/// Runs a transaction. If the caller drops the future, the transaction still runs to its end: otherwise every
/// impatient client would leave rows locked until they are settled.
pub async fn run<S: Participants>(
    shards: S,
    transaction: Transaction,
    deadline: Instant,
) -> Result<Decision, WriteError> {
    let busy = |_| WriteError::Failed(Error::Busy("transactions of this node".into()));
    let permit = Arc::new(shards.transactions().permits.clone().try_acquire_owned().map_err(busy)?);
    let work = Some(drive(shards.clone(), permit, transaction, deadline).boxed());
    let mut running = Running { shards, work };
    let result = running.work.as_mut().expect("it was just set").await;
    running.work = None;
    result
}

/// Hands unfinished work over to a task when it is dropped.
struct Running<S: Participants> {
    shards: S,
    work: Option<BoxFuture<'static, Result<Decision, WriteError>>>,
}

impl<S: Participants> Drop for Running<S> {
    fn drop(&mut self) {
        // A runtime that shuts down drops its tasks, and takes no new one.
        if let Some(work) = self.work.take().filter(|_| tokio::runtime::Handle::try_current().is_ok()) {
            self.shards.spawn(work.map(drop).boxed());
        }
    }
}

async fn drive<S: Participants>(
    shards: S,
    permit: Arc<OwnedSemaphorePermit>,
    Transaction { writes, idempotency_key }: Transaction,
    deadline: Instant,
) -> Result<Decision, WriteError> {
    if writes.is_empty() {
        return Ok(Decision { results: Vec::new(), covered: Vec::new() });
    }
    let partitioner = shards.require_map().map_err(WriteError::Failed)?.partitioner();
    let place = |(index, write): (usize, Write)| {
        ((comes_last(&write), partitioner.position(&write.row)), write, index)
    };
    let mut placed: Vec<_> = writes.into_iter().enumerate().map(place).collect();
    placed.sort_unstable_by(|a, b| (a.0, &a.1.row).cmp(&(b.0, &b.1.row)));
    let (positions, writes, indexes): (_, _, Vec<usize>) =
        placed.into_iter().map(|((_, position), write, index)| (position, write, index)).collect();
    let rows = Rows { positions, writes };

    let (mut path, mut result) = ("snapshot", Ok(None));
    // An answer that has to be remembered goes through the home's log.
    if idempotency_key.is_none() && !rows.writes.iter().any(may_change) {
        result = snapshot::read(&shards, &rows, deadline).await.map_err(WriteError::Failed);
    }
    let result = match result.transpose() {
        Some(result) => result,
        None => decide(&shards, &permit, &rows, idempotency_key, deadline, &mut path).await,
    };
    let outcome = match &result {
        Ok(decision) if decision.results.iter().all(is_applied) => "applied",
        Ok(_) | Err(WriteError::KeyReused) => "rejected",
        Err(WriteError::Failed(error)) if error.outcome() == Outcome::None => "unavailable",
        Err(_) => "unknown",
    };
    metrics::counter!(TRANSACTIONS_TOTAL, "outcome" => outcome, "path" => path).increment(1);

    let Decision { results, covered } = result?;
    if results.len() != indexes.len() {
        return Err(WriteError::UnexpectedReply);
    }
    let mut results: Vec<_> = indexes.into_iter().zip(results).collect();
    results.sort_unstable_by_key(|(index, _)| *index);
    Ok(Decision { results: results.into_iter().map(|(_, result)| result).collect(), covered })
}

/// Makes attempts until one is decided. `path` receives the label of the last one.
async fn decide<S: Participants>(
    shards: &S,
    permit: &Arc<OwnedSemaphorePermit>,
    rows: &Rows,
    idempotency_key: Option<IdempotencyKey>,
    deadline: Instant,
    path: &mut &'static str,
) -> Result<Decision, WriteError> {
    let (began, mut attempts, mut is_in_doubt) = (Instant::now(), Attempts::default(), false);
    let (mut waits, mut rounds, mut retries) = (false, MAX_WAITING_ROUNDS, 0);
    loop {
        let parts =
            divide(shards, &rows.positions).map_err(|error| WriteError::Failed(attempts.fail(error)))?;
        *path = if parts.len() == 1 { "one_shard" } else { "two_phase" };
        let attempt = Attempt::new(shards, rows, idempotency_key.as_ref(), began, deadline);
        let error = match attempt.run(&parts, waits.then_some(rounds), permit).await {
            // No record keeps the commit that is in doubt from following a rejection for size or room.
            Ok(decision) if is_in_doubt && !is_remembered(&decision.results) => {
                return Err(WriteError::Failed(attempts.fail(stayed_busy())));
            }
            Ok(decision) => return Ok(decision),
            Err(Failure::Conflict) => {
                waits = true;
                stayed_busy()
            }
            // Prepares in ring order may be too slow for a transaction over many shards.
            Err(Failure::Outdated) => {
                (waits, rounds) = (false, rounds.div_ceil(2));
                stayed_busy()
            }
            Err(Failure::Transient(error)) => error,
            Err(Failure::Final(WriteError::Failed(error))) => {
                return Err(WriteError::Failed(attempts.fail(error)));
            }
            Err(Failure::Final(error)) => return Err(error),
        };
        is_in_doubt |= error.outcome() == Outcome::Unknown;
        let (error, pause) = (attempts.fail(error), RETRY_PAUSE * retries);
        if Instant::now() + pause >= deadline {
            return Err(WriteError::Failed(error));
        }
        metrics::counter!(TRANSACTION_RETRIES_TOTAL).increment(1);
        retries += 1;
        if !pause.is_zero() {
            sleep(pause).await;
        }
    }
}
