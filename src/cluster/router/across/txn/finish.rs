//! The end of an attempt, after its client has the answer: its intents are resolved, and its commit record is
//! forgotten. Any node may do this at any time, and more than once. What fails here is left to the leaders.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream};
use quoring_api::{
    command::Reply,
    error::Error,
    ids::{KeyRange, Position},
    transaction::{Step, StepReply, TxnId},
};
use quoring_core::{shard::ranges::Extension, shard::request::Response};
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, sleep},
};

use super::participants::{Part, Participants, divide};
use crate::{
    cluster::{router::across::shards::MAX_MAP_RETRIES, rpc::shard::UNEXPECTED_REPLY},
    runtime::metrics::TRANSACTIONS_SETTLED_TOTAL,
};

/// Time limit for each step.
const FINISH_STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// The most shards that get such a step at once. The replies are tiny, and writers wait for them.
const MAX_PARALLEL_STEPS: usize = 64;

/// For how long finished transactions are collected, so that one step forgets many.
const FORGET_DELAY: Duration = Duration::from_millis(100);

/// What the gateway knows about an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    /// The home has no commit record, and never will.
    Aborted,
    /// The home has stored a commit record.
    Committed,
    Unknown,
}

/// What an attempt may have locked.
#[derive(Default)]
pub(crate) struct Locked {
    pub(crate) rows: Vec<String>,
    /// The arcs of its range intents.
    pub(crate) arcs: Vec<KeyRange>,
}

/// Ends an attempt.
pub(super) async fn finish(
    shards: impl Participants,
    id: TxnId,
    locked: Locked,
    ending: Ending,
    _permit: Arc<OwnedSemaphorePermit>,
) {
    let finished = match ending {
        Ending::Unknown => settle_locked(&shards, id, locked).await,
        known => conclude(&shards, id, locked, known == Ending::Committed).await,
    };
    if let Err(error) = finished {
        tracing::debug!(%error, "finish a transaction");
    }
}

/// Has the home decide an attempt that has locked these rows, and ends it.
pub async fn settle(shards: &impl Participants, id: TxnId, rows: Vec<String>) -> Result<(), Error> {
    settle_locked(shards, id, Locked { rows, arcs: Vec::new() }).await
}

/// Has the home decide an attempt, and ends it. The changes of a committed one are resolved in all its
/// shards.
///
/// The home's own leader asks by a step, too: only an answer that has passed the holds may lead to a
/// `Resolve`, or a backup could have the resolved rows without the commit.
pub(crate) async fn settle_locked(
    shards: &impl Participants,
    id: TxnId,
    mut locked: Locked,
) -> Result<(), Error> {
    let (reply, _) = shards.step(Step::Settle(id), Instant::now() + FINISH_STEP_TIMEOUT).await?;
    let Reply::Step(StepReply::Settled(record)) = reply else { return Err(unexpected()) };
    let is_committed = record.is_some();
    let outcome = if is_committed { "committed" } else { "aborted" };
    metrics::counter!(TRANSACTIONS_SETTLED_TOTAL, "outcome" => outcome).increment(1);
    locked.rows.extend(record.into_iter().flatten());
    conclude(shards, id, locked, is_committed).await
}

/// Resolves rows and ranges. The rows of a committed attempt must include all that its record lists.
pub(crate) async fn conclude(
    shards: &impl Participants,
    id: TxnId,
    Locked { rows, arcs }: Locked,
    is_committed: bool,
) -> Result<(), Error> {
    let partitioner = shards.require_map()?.partitioner();
    let rows = rows.into_iter().map(|row| (partitioner.position(&row), row)).collect();
    send_to_all(shards, rows, arcs, |rows| Step::Resolve { id, rows, is_committed }).await?;
    if !is_committed {
        return Ok(());
    }
    let is_first = {
        let mut finished = shards.transactions().finished.lock();
        finished.push(id);
        finished.len() == 1
    };
    if !is_first {
        return Ok(());
    }
    sleep(FORGET_DELAY).await;
    let finished = std::mem::take(&mut *shards.transactions().finished.lock());
    send_to_all(shards, finished.into_iter().map(|id| (id.home, id)).collect(), Vec::new(), Step::Forget)
        .await
}

/// Sends each shard a step with its items and its part of the arcs. Succeeds only if all have reached their
/// shards, however the shards have changed meanwhile.
async fn send_to_all<T: Clone + Ord + Send + Sync>(
    shards: &impl Participants,
    mut pending: Vec<(Position, T)>,
    mut arcs: Vec<KeyRange>,
    step: impl Fn(Vec<T>) -> Step + Sync,
) -> Result<(), Error> {
    let mut result = Ok(());
    for map_retries in 0.. {
        if pending.is_empty() && arcs.is_empty() {
            break;
        }
        pending.sort_unstable();
        pending.dedup();
        let (positions, items): (Vec<_>, Vec<_>) = std::mem::take(&mut pending).into_iter().unzip();
        let send = |Part { rows, arc, .. }| {
            let (step, mut extension) = (step(items[rows.clone()].to_vec()), Extension::default());
            extension.arc = arc;
            let sent = shards.send_step(step, extension, Instant::now() + FINISH_STEP_TIMEOUT);
            async move { (rows, arc, sent.await) }
        };
        let parts = divide(&*shards.require_map()?, &positions, std::mem::take(&mut arcs))?;
        let mut replies = stream::iter(parts).map(send).buffer_unordered(MAX_PARALLEL_STEPS);
        while let Some((rows, arc, reply)) = replies.next().await {
            match reply {
                Ok((
                    Response::Plain(Reply::Step(StepReply::Done)) | Response::Step(StepReply::Done, _),
                    _,
                )) => {}
                Ok(_) => result = Err(unexpected()),
                // A step whose first try had an unknown outcome hides this error. It is settled later.
                Err(Error::WrongShard { .. }) if map_retries < MAX_MAP_RETRIES => {
                    pending.extend(rows.map(|index| (positions[index], items[index].clone())));
                    arcs.extend(arc);
                }
                Err(error) => result = Err(error),
            }
        }
    }
    result
}

fn unexpected() -> Error {
    Error::Unavailable(UNEXPECTED_REPLY.into())
}
