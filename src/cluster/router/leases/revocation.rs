//! Ends a lease before its time, and removes its members.
//!
//! The members are read at any replica, and their shards are probed, while the lease is being ended. That
//! replica may lag, so the write that ends the lease also returns the version of the members' count. For
//! example, a replica shows one lock at version 7, and a cell has joined the lease at version 9. The write
//! returns 9, so the members are read again at the leader. If it returns 7, the list is complete, because no
//! member joins a lease that has ended.

use std::collections::BTreeSet;

use futures_util::{FutureExt as _, future::try_join};
use quoring_api::{
    command::{Action, Condition, IdempotencyKey, OpResult, Write},
    lease::{LeaseOp, Member},
};
use quoring_core::shard::leases::{
    EndedLease,
    layout::{LIFE, MEMBER_COUNT},
};
use tokio::time::Instant;

use super::{
    id::LeaseId,
    lifetime::{write_one, write_row},
    locks::cancel_dismissal,
    members::{self, Roster},
    ops::{lease_op, member_row, op, removal},
    reap::{self, Attempt, COMMON_PATIENCE, FIRST_PATIENCE, Removal, probe, reap_all, within},
    survey::{lately_silent, shard_of},
};
use crate::cluster::{
    router::across::{batch::WriteError, txn::Participants},
    rpc::shard::Consistency,
};

/// What a revocation has done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Revoked {
    /// The lease has ended, and its members are gone.
    Wholly,
    /// The lease has ended, and its shard's leader will remove the members.
    Partly,
    /// The lease had ended before.
    Unknown,
}

/// Ends a lease, and removes its members as far as it gets by the deadline.
pub async fn revoke(
    shards: &impl Participants,
    lease: &LeaseId,
    idempotency_key: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<Revoked, WriteError> {
    let actions = [Action::Get { column: MEMBER_COUNT.into() }, Action::Delete { column: LIFE.into() }];
    let end = Write { row: lease.row(), ops: actions.map(|action| op(action, Condition::Always)).into() };
    let foreseen = foresee(shards, lease, within(shards, FIRST_PATIENCE, deadline)).map(Ok).boxed();
    let (results, foreseen) = try_join(write_row(shards, end, idempotency_key, deadline), foreseen).await?;
    let foreseen = match &results[..] {
        [.., OpResult::Deleted(0)] => return Ok(Revoked::Unknown),
        [OpResult::Got(None), _] => return Ok(Revoked::Wholly),
        [OpResult::Got(Some(count)), _] => {
            foreseen.filter(|(roster, _)| roster.version == Some(count.version))
        }
        // The record of a request to a gateway of 0.4.0 has no count.
        _ => None,
    };
    let (roster, is_probed) = match foreseen {
        Some((roster, is_probed)) => (Some(roster), is_probed),
        None => (members::roster(shards, lease, Consistency::Linearizable, deadline).await, false),
    };
    let is_whole = match roster {
        Some(Roster { members, .. }) => remove(shards, lease, (members, is_probed), deadline).boxed().await,
        None => reap_all(shards, lease, deadline).boxed().await.is_ok(),
    };
    Ok(if is_whole { Revoked::Wholly } else { Revoked::Partly })
}

fn ended(lease: &LeaseId, members: Vec<Member>) -> Vec<EndedLease> {
    vec![EndedLease { id: lease.as_str().into(), members }]
}

/// Returns the members that some replica knows, and whether all their shards answer. A shard that does not is
/// not noted as silent, because the end of the lease may wait for the same election.
async fn foresee(shards: &impl Participants, lease: &LeaseId, deadline: Instant) -> Option<(Roster, bool)> {
    let roster = members::roster(shards, lease, Consistency::Stale, deadline).await?;
    let silent = lately_silent(shards);
    let is_asked =
        |member: &Member| shard_of(shards, &member_row(member)).is_some_and(|it| !silent.contains(&it));
    let is_probed = roster.members.iter().all(is_asked)
        && probe(shards, &ended(lease, roster.members.clone()), deadline).await.is_ok();
    Some((roster, is_probed))
}

/// Removes the members of a lease that this gateway has ended. Returns whether none is left.
async fn remove(
    shards: &impl Participants,
    lease: &LeaseId,
    (members, is_probed): (Vec<Member>, bool),
    deadline: Instant,
) -> bool {
    let mut leases = ended(lease, members);
    let mut left = BTreeSet::new();
    if !is_probed {
        left = reap::retain_reachable(shards, &mut leases, Attempt::First, deadline).await;
    }
    if let [EndedLease { members, .. }] = &leases[..]
        && let [Member::Lock(name)] = &members[..]
    {
        let soon = within(shards, COMMON_PATIENCE, deadline);
        return remove_lock(shards, lease, name, soon).await.is_ok() && left.is_empty();
    }
    reap::remove_reachable(shards, (leases, left), Attempt::First, deadline).await
        == Removal::Left(BTreeSet::new())
}

/// Removes a lease's only lock by two plain writes. A transaction would lock the lock's row for three round
/// trips, and so hold up the next holder. If the second write is lost, the lease's leader repeats both.
async fn remove_lock(
    shards: &impl Participants,
    lease: &LeaseId,
    name: &str,
    deadline: Instant,
) -> Result<(), WriteError> {
    let lock = Member::Lock(name.into());
    write_one(shards, (member_row(&lock), removal(lease.as_str(), &lock)), None, deadline).await?;
    write_one(shards, (lease.row(), lease_op(LeaseOp::Dismiss(lock))), None, deadline).await?;
    cancel_dismissal(shards, name, lease);
    Ok(())
}
