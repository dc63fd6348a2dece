//! Answers a waiter that asks for its lock again, without a transaction. It is not for programs.
//!
//! A transaction over two shards keeps the lock's row locked for some round trips. If a hundred distant
//! waiters ran one every few seconds, the row would never be free for the holder's writes and release.
//!
//! The request of a lease that has a place changes nothing, so linearizable reads can answer it. But its
//! idempotency key must still keep a late copy from joining the queue. For example, Bob polls with key `k`,
//! gets the lock, and releases it. If a copy of that poll then ran the transaction, Bob would hold the lock
//! without knowing. The claim of a key therefore has the condition that the lease has no place. The shard
//! remembers that this condition has failed for `k`, so every copy is a poll too. A request without a key has
//! no such promise, and a hint of its node decides what it tries first. `tests/models/polls.rs` is the model.

use futures_util::future::try_join;
use quoring_api::{
    command::{Action, Condition, IdempotencyKey},
    error::Error,
    format::ClusterVersion,
};
use quoring_core::shard::leases::layout;
use tokio::time::Instant;

use super::{
    claims,
    lifetime::remaining,
    locks::{Contender, Standing, standing},
    ops::op,
};
use crate::cluster::router::across::{Shards, batch::WriteError, txn::Participants};

/// The most hints that a node keeps. It then drops them all, which costs each waiter one transaction.
const MAX_HINTS: usize = 16_384;

/// Claims the key of a request that may wait. Returns the key for its transaction, or `None` if the request
/// is a [`poll`].
pub async fn claim(
    shards: &impl Shards,
    Contender { name, lease, .. }: &Contender,
    key: IdempotencyKey,
    deadline: Instant,
) -> Result<Option<IdempotencyKey>, WriteError> {
    // A gateway of 0.4.0 would ignore the failed condition, and run the transaction for a copy.
    let may_poll = shards.require_map().is_ok_and(|map| map.settings.version >= ClusterVersion::LOCK_POLLS);
    let without_place =
        may_poll.then(|| op(Action::Get { column: layout::waiter(lease.as_str()) }, Condition::Absent));
    let is_poll = claims::claim(shards, (&layout::lock_row(name), without_place), &key, deadline).await?;
    Ok((!is_poll).then(|| claims::of_transaction(&key)))
}

/// Returns where a lease stands that has had a place. One that has ended may not have lost that place yet.
pub async fn poll(
    shards: &impl Shards,
    Contender { name, lease, .. }: &Contender,
    deadline: Instant,
) -> Result<Standing, Error> {
    let (standing, life) =
        try_join(standing(shards, name, lease, deadline), remaining(shards, lease, deadline)).await?;
    Ok(life.map_or(Standing::Ended, |_| standing))
}

fn hint(Contender { name, lease, .. }: &Contender) -> (String, String) {
    (name.clone(), lease.as_str().to_owned())
}

/// Keeps a hint for as long as this node's last answer to a lease has said that the lease waits.
pub fn note_answer(shards: &impl Participants, contender: &Contender, answer: Standing) {
    let mut hints = shards.transactions().waiters.lock();
    if !matches!(answer, Standing::Waits(_)) {
        hints.remove(&hint(contender));
        return;
    }
    if hints.len() >= MAX_HINTS {
        hints.clear();
    }
    hints.insert(hint(contender));
}

/// Polls if this node has a hint. Returns `None` if the lease needs the transaction. A first request has no
/// hint, so a free lock costs no further round trip.
pub async fn poll_on_hint(
    shards: &impl Participants,
    contender: &Contender,
    deadline: Instant,
) -> Result<Option<Standing>, Error> {
    if !shards.transactions().waiters.lock().contains(&hint(contender)) {
        return Ok(None);
    }
    let standing = poll(shards, contender, deadline).await?;
    Ok(Some(standing).filter(|standing| *standing != Standing::Outside))
}
