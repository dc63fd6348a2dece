//! Takes, reads and releases locks.

use std::time::Duration;

use futures_util::FutureExt as _;
use quoring_api::{
    command::{IdempotencyKey, OpResult, Query, QueryResult, WriteResult},
    error::Error,
    lease::{LEASE_TABLE, LeaseOp, LeaseResult, LockState, Member},
};
use quoring_core::shard::leases::{
    EndedLease,
    layout::{self, HOLDER},
};
use tokio::time::{Instant, sleep};

use super::{
    id::LeaseId,
    lifetime::{remaining, write_one},
    members::run_with_room,
    ops::{by_row, is_alive, lease_op},
    reap::reap,
};
use crate::cluster::{
    router::{
        across::{
            Shards,
            batch::WriteError,
            txn::{self, Participants, Transaction},
        },
        requests::Target,
        watch::{Waker, Watchable},
    },
    rpc::shard::{Consistency, TypedQuery},
};
use crate::runtime::deadline::{Deadline as _, HALF};

/// How long after a release the lease forgets the lock. A lease that takes it again at once has no need to.
const DISMISSAL_DELAY: Duration = Duration::from_secs(1);
/// The time limit of that transaction.
const DISMISSAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The most locks that a node has yet to make their leases forget. Further ones end with their leases.
const MAX_DISMISSALS: usize = 16_384;

/// Where a lease stands with a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// It holds the lock with this token, and was alive at or after the grant.
    Holds(u64),
    /// It waits behind this many leases.
    Waits(u32),
    /// It has ended.
    Ended,
    /// It is alive, and does not hold the lock. It has no place, or has not asked for one.
    Outside,
    /// The queue has no room.
    QueueFull,
    /// The lease has no room for a further member.
    LeaseFull,
}

/// The request of a lease for a lock.
#[derive(Debug, Clone)]
pub struct Contender {
    pub name: String,
    pub lease: LeaseId,
    pub text: String,
    /// Whether the lease joins the queue if another one holds the lock.
    pub may_wait: bool,
}

/// Who gives up a lock.
#[derive(Debug, Clone)]
pub enum Leaver {
    /// A lease, whether it holds the lock or waits.
    Lease(LeaseId),
    /// The holder with this token.
    Token(u64),
}

struct GetLock {
    row: String,
    lease: Option<String>,
}

impl TypedQuery for GetLock {
    type Reply = Option<LockState>;

    fn into_query(self) -> Query {
        Query::Lock { row: self.row, lease: self.lease }
    }

    fn reply(result: QueryResult) -> Option<Self::Reply> {
        if let QueryResult::Lock(lock) = result { Some(lock) } else { None }
    }
}

async fn read(
    shards: &impl Shards,
    name: &str,
    lease: Option<&LeaseId>,
    deadline: Instant,
) -> Result<Option<LockState>, Error> {
    let row = layout::lock_row(name);
    let query = GetLock { row: row.clone(), lease: lease.map(|lease| lease.as_str().to_owned()) };
    Ok(shards.ask(Target::Row(&row), query, Consistency::Linearizable, deadline).await?.result)
}

/// Takes a lock, or a place in its queue.
pub async fn contend(
    shards: &impl Participants,
    contender: &Contender,
    idempotency_key: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<Standing, WriteError> {
    contend_or_repeat(shards, contender, idempotency_key, deadline).await.map(|(standing, _)| standing)
}

/// Works as [`contend`], and also returns whether the answer is that of an earlier request with the key.
pub(crate) async fn contend_or_repeat(
    shards: &impl Participants,
    Contender { name, lease, text, may_wait }: &Contender,
    idempotency_key: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<(Standing, bool), WriteError> {
    let contend = LeaseOp::Contend { lease: lease.as_str().into(), text: text.clone(), may_wait: *may_wait };
    let enrol = lease_op(LeaseOp::Enrol(Member::Lock(name.clone())));
    // The rows are in this order, as `lease/` sorts before `lock/`.
    let writes = by_row([is_alive(lease), (lease.row(), enrol), (layout::lock_row(name), lease_op(contend))]);
    let run = |transaction| txn::run_extended(shards.clone(), transaction, deadline);
    let decision =
        run_with_room(shards, Transaction { writes, idempotency_key }.into(), deadline, run).await?;
    let standing = match &decision.rows.results[..] {
        [WriteResult::Failed { .. }, _] => Standing::Ended,
        // The first failure ends a transaction, so the lease may not have been checked.
        [_, WriteResult::Failed { .. }] => {
            outside(shards, lease, deadline).await.map_err(WriteError::Failed)?
        }
        [WriteResult::Refused { .. }, _] => Standing::LeaseFull,
        [_, WriteResult::Refused { .. }] => Standing::QueueFull,
        [_, WriteResult::Applied { results, .. }] => match results[..] {
            [OpResult::Lease(LeaseResult::Granted(token))] => Standing::Holds(token),
            [OpResult::Lease(LeaseResult::Queued(ahead))] => Standing::Waits(ahead),
            _ => return Err(WriteError::UnexpectedReply),
        },
        _ => return Err(WriteError::UnexpectedReply),
    };
    Ok((standing, decision.is_repeat))
}

async fn outside(shards: &impl Shards, lease: &LeaseId, deadline: Instant) -> Result<Standing, Error> {
    Ok(remaining(shards, lease, deadline).await?.map_or(Standing::Ended, |_| Standing::Outside))
}

/// Returns where a lease stands now.
pub async fn standing(
    shards: &impl Shards,
    name: &str,
    lease: &LeaseId,
    deadline: Instant,
) -> Result<Standing, Error> {
    Ok(
        match read(shards, name, Some(lease), deadline)
            .await?
            .and_then(|lock| Some((lock.ahead?, lock.token)))
        {
            // The lease is read after the grant. One that has ended while it waited must not be told that it
            // won.
            Some((0, token)) => {
                remaining(shards, lease, deadline).await?.map_or(Standing::Ended, |_| Standing::Holds(token))
            }
            Some((ahead, _)) => Standing::Waits(ahead),
            None => outside(shards, lease, deadline).await?,
        },
    )
}

/// Returns what wakes a lease when it leaves the queue, by a grant or otherwise. No other waiter wakes then.
pub fn turn<S: Watchable>(shards: S, name: &str, lease: &LeaseId) -> Waker<S> {
    Waker::new(shards, LEASE_TABLE, &layout::lock_row(name), &layout::waiter(lease.as_str()))
}

/// Returns what wakes an observer when a lock has another holder, or none.
pub fn handover<S: Watchable>(shards: S, name: &str) -> Waker<S> {
    Waker::new(shards, LEASE_TABLE, &layout::lock_row(name), HOLDER)
}

/// Returns a lock for an observer; `None` if it is free. The lock may have passed to a waiter that had ended,
/// and an observer must not take that one for the leader. So this removes a holder that has ended.
pub async fn show(
    shards: &impl Participants,
    name: &str,
    deadline: Instant,
) -> Result<Option<LockState>, Error> {
    loop {
        let Some(lock) = read(shards, name, None, deadline).await? else { return Ok(None) };
        let holder = LeaseId::stored(lock.holder.clone());
        // Where a shard does not answer, the lock stays as it is, like the lease's cells.
        let soon = deadline.keeping(HALF);
        let has_ended = Instant::now() < soon && remaining(shards, &holder, soon).await == Ok(None);
        let ended = [EndedLease { id: lock.holder.clone(), members: vec![Member::Lock(name.into())] }];
        if !has_ended || reap(shards, &ended, soon).await != Ok(true) {
            return Ok(Some(lock));
        }
    }
}

/// Gives up a lock or a place. Returns false if there was none.
///
/// That is one write to the lock's row, so the next holder waits for no other shard.
pub async fn release(
    shards: &impl Participants,
    (name, leaver): (&str, Leaver),
    idempotency_key: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<bool, WriteError> {
    let leave = match leaver {
        Leaver::Lease(lease) => LeaseOp::Leave(lease.as_str().into()),
        Leaver::Token(token) => LeaseOp::Evict(token),
    };
    match write_one(shards, (layout::lock_row(name), lease_op(leave)), idempotency_key, deadline).await? {
        OpResult::Lease(LeaseResult::Left(lease)) => {
            Ok(lease.map(|lease| dismiss_later(shards, name.to_owned(), lease)).is_some())
        }
        _ => Err(WriteError::UnexpectedReply),
    }
}

/// Spares a lease that has forgotten a lock the transaction of [`dismiss_later`].
pub(super) fn cancel_dismissal(shards: &impl Participants, name: &str, lease: &LeaseId) {
    shards.transactions().dismissals.lock().remove(&(name.to_owned(), lease.as_str().to_owned()));
}

/// Makes a lease forget a lock, unless the lease has come back to it. If that fails, the lock only keeps
/// counting as one of the lease's members.
fn dismiss_later(shards: &impl Participants, name: String, lease: String) {
    let pair = (name, lease);
    let mut due = shards.transactions().dismissals.lock();
    if due.len() >= MAX_DISMISSALS || !due.insert(pair.clone()) {
        return;
    }
    drop(due);
    let own = shards.clone();
    let dismiss = async move {
        sleep(DISMISSAL_DELAY).await;
        if !own.transactions().dismissals.lock().remove(&pair) {
            return;
        }
        let (name, lease) = pair;
        let writes = by_row([
            (layout::lock_row(&name), lease_op(LeaseOp::CheckLeft(lease.clone()))),
            (layout::lease_row(&lease), lease_op(LeaseOp::Dismiss(Member::Lock(name)))),
        ]);
        let transaction = Transaction { writes, idempotency_key: None };
        if let Err(error) =
            txn::run_extended(own, transaction.into(), Instant::now() + DISMISSAL_TIMEOUT).await
        {
            tracing::debug!(?error, "make a lease forget a lock");
        }
    };
    shards.spawn(dismiss.boxed());
}
