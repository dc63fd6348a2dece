//! Removes the cells, locks and places of leases that have ended.
//!
//! A lease that has ended stays ended, so its members need no common transaction. They get one while all is
//! well, because that is fast. A shard that is down, or a row that stays locked, holds up only its own
//! members.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use quoring_api::{
    command::{Condition, Query},
    error::Error,
    lease::{LeaseOp, Member},
};
use quoring_core::shard::{
    leases::{EndedLease, layout},
    txn::is_applied,
};
use tokio::time::Instant;

use super::{
    id::LeaseId,
    members::{self, MAX_MEMBERS_PAGE},
    ops::{by_row, check_life, lease_op, member_row, removal},
    survey::{self, shard_of},
};
use crate::cluster::{
    router::{
        across::{
            MAX_PARALLEL_SHARDS, Shards,
            batch::WriteError,
            txn::{self, Participants, Transaction},
        },
        requests::Target,
    },
    rpc::shard::Consistency,
};

/// The time in which a shard must answer, and a single member must be removed, at the first attempt.
pub(super) const FIRST_PATIENCE: Duration = Duration::from_secs(1);
/// The time limit of the common transaction. Its locks would be settled then anyway.
pub(super) const COMMON_PATIENCE: Duration = Duration::from_secs(2);
/// Replaces [`FIRST_PATIENCE`] at a later attempt, so that leases end in a slow cluster, too.
const LATER_PATIENCE: Duration = Duration::from_secs(4);
/// The round trips that these limits allow for: two phases, each with a call and a commit.
const TXN_ROUND_TRIPS: u32 = 4;
/// The transactions of single members that one removal runs at the same time.
const MAX_SINGLE_REMOVALS: usize = 16;

/// Whether the removal of some members has failed before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Attempt {
    First,
    /// The members get no common transaction, which would keep their rows locked again and again.
    Later,
}

impl Attempt {
    fn patience(self) -> Duration {
        if self == Self::First { FIRST_PATIENCE } else { LATER_PATIENCE }
    }
}

/// What a removal has achieved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Removal {
    /// The leases with these ids still have some of the members.
    Left(BTreeSet<String>),
    /// One of the leases has not ended after all.
    Alive,
}

/// Removes these members in one transaction. Returns false, and does nothing, if one of the leases is alive.
pub async fn reap(
    shards: &impl Participants,
    leases: &[EndedLease],
    deadline: Instant,
) -> Result<bool, WriteError> {
    let mut ops = Vec::new();
    for EndedLease { id, members } in leases {
        ops.push((layout::lease_row(id), check_life(Condition::Absent)));
        for member in members {
            ops.push((member_row(member), removal(id, member)));
            ops.push((layout::lease_row(id), lease_op(LeaseOp::Dismiss(member.clone()))));
        }
    }
    let transaction = Transaction { writes: by_row(ops), idempotency_key: None };
    Ok(txn::run_extended(shards.clone(), transaction.into(), deadline)
        .await?
        .rows
        .results
        .iter()
        .all(is_applied))
}

/// Fails unless every shard of these members answers.
pub async fn probe(shards: &impl Shards, leases: &[EndedLease], deadline: Instant) -> Result<(), Error> {
    let rows = leases.iter().flat_map(|lease| &lease.members).map(member_row);
    let by_shard: BTreeMap<_, _> = rows.map(|row| (shard_of(shards, &row), row)).collect();
    let ask = |row: String| {
        let (nothing, consistency) = (Query::Snapshot(Vec::new()), Consistency::Linearizable);
        async move { shards.query_covered(Target::Row(&row), nothing, consistency, deadline).await.map(drop) }
            .boxed()
    };
    stream::iter(by_shard.into_values()).map(ask).buffer_unordered(MAX_PARALLEL_SHARDS).try_collect().await
}

/// Returns the end of a step that has this much time, and its round trips.
pub(super) fn within(shards: &impl Shards, patience: Duration, deadline: Instant) -> Instant {
    deadline.min(Instant::now() + patience + TXN_ROUND_TRIPS * shards.clock().distance())
}

/// Removes as many of these members as it can by the deadline.
pub(crate) async fn remove(
    shards: &impl Participants,
    mut leases: Vec<EndedLease>,
    attempt: Attempt,
    deadline: Instant,
) -> Removal {
    let left = retain_reachable(shards, &mut leases, attempt, deadline).await;
    remove_reachable(shards, (leases, left), attempt, deadline).await
}

/// Drops the members whose shards do not answer, and returns the ids of their leases.
pub(super) async fn retain_reachable(
    shards: &impl Participants,
    leases: &mut Vec<EndedLease>,
    attempt: Attempt,
    deadline: Instant,
) -> BTreeSet<String> {
    let mut silent = if attempt == Attempt::First { survey::lately_silent(shards) } else { BTreeSet::new() };
    // A transaction that is bound to fail would keep the rows of the other shards locked meanwhile.
    let is_reachable =
        |silent: &BTreeSet<_>, row: &str| shard_of(shards, row).is_some_and(|it| !silent.contains(&it));
    let rows: Vec<String> = leases.iter().flat_map(|lease| &lease.members).map(member_row).collect();
    let rows: Vec<&str> = rows.iter().map(String::as_str).filter(|row| is_reachable(&silent, row)).collect();
    silent.extend(survey::silent(shards, &rows, within(shards, attempt.patience(), deadline)).boxed().await);
    let mut left = BTreeSet::new();
    leases.retain_mut(|EndedLease { id, members }| {
        let all = members.len();
        members.retain(|member| is_reachable(&silent, &member_row(member)));
        left.extend((members.len() < all).then(|| id.clone()));
        !members.is_empty()
    });
    left
}

/// Works as [`remove`], for members whose shards have just answered. `left` has the leases with other
/// members.
pub(super) async fn remove_reachable(
    shards: &impl Participants,
    (leases, mut left): (Vec<EndedLease>, BTreeSet<String>),
    attempt: Attempt,
    deadline: Instant,
) -> Removal {
    if attempt == Attempt::First && !leases.is_empty() {
        match reap(shards, &leases, within(shards, COMMON_PATIENCE, deadline)).await {
            Ok(true) => return Removal::Left(left),
            Ok(false) => return Removal::Alive,
            Err(error) => tracing::debug!(?error, "remove the members of leases together"),
        }
    }
    let mut singles = Vec::new();
    for EndedLease { id, members } in leases {
        singles
            .extend(members.into_iter().map(|member| EndedLease { id: id.clone(), members: vec![member] }));
    }
    // Somebody may be waiting for a lock.
    singles.sort_by_key(|single| !matches!(single.members[..], [Member::Lock(_)]));
    let remove_one = |single: EndedLease| {
        let (deadline, single) = (within(shards, attempt.patience(), deadline), [single]);
        async move {
            let is_removed = Instant::now() < deadline && reap(shards, &single, deadline).await == Ok(true);
            let [EndedLease { id, .. }] = single;
            (!is_removed).then_some(id)
        }
        .boxed()
    };
    let failed: Vec<_> =
        stream::iter(singles).map(remove_one).buffer_unordered(MAX_SINGLE_REMOVALS).collect().await;
    left.extend(failed.into_iter().flatten());
    Removal::Left(left)
}

/// Works as [`remove`], for all members of one lease. Returns whether none is left.
pub(crate) async fn remove_all(
    shards: &impl Participants,
    lease: &LeaseId,
    attempt: Attempt,
    deadline: Instant,
) -> Result<bool, Error> {
    let (mut after, mut is_whole) = (None, true);
    loop {
        // A page from the start would walk over all that was removed so far.
        let (members, next) = members::page(shards, lease, (after, MAX_MEMBERS_PAGE), deadline).await?;
        let ended = vec![EndedLease { id: lease.as_str().into(), members }];
        match remove(shards, ended, attempt, deadline).boxed().await {
            Removal::Left(left) => is_whole &= left.is_empty(),
            Removal::Alive => return Ok(false),
        }
        if next.is_none() {
            return Ok(is_whole);
        }
        after = next;
    }
}

/// Removes all members of a lease that has ended. After an error, some may be left.
pub async fn reap_all(
    shards: &impl Participants,
    lease: &LeaseId,
    deadline: Instant,
) -> Result<(), WriteError> {
    let unfinished = || Error::Unavailable("the lease's cells are not removed yet".into());
    let removed = remove_all(shards, lease, Attempt::First, deadline).await;
    removed.and_then(|is_whole| is_whole.then_some(()).ok_or_else(unfinished)).map_err(WriteError::Failed)
}
