//! Requests at a leader that meet the locks of transactions: they wait, for as long as this replica leads.

use std::{pin::pin, time::Duration};

use bytes::Bytes;
use futures_util::future::poll_immediate;
use quoring_api::{
    command::{Proposal, Reply, Write},
    error::Error,
    format::ClusterVersion,
    ids::Epoch,
    transaction::Step,
};
use quoring_core::{
    additions::{AnyProposal, AnyQuery},
    shard::leases,
};
use tokio::time::{Instant, timeout_at};

use super::{
    codec::encode,
    locks::{Claim, ClaimKind},
    shard::ShardReplica,
};
use crate::{
    cluster::{error_text::Contention, rpc::shard::is_locked},
    runtime::{
        metrics::latency,
        trace::{self, Phase},
    },
};

/// Interval at which a waiting request checks that its replica still serves.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How long a `Prepare` waits before its gateway has to send it again. The waiting steps of a dead gateway
/// would otherwise lock a row one after the other, each until it is settled.
const PREPARE_PATIENCE: Duration = Duration::from_millis(500);

/// The age that a `Prepare` claims if it waits beside others of its transaction. Such waits can form a cycle,
/// so the leader settles the younger transactions in its way early.
pub(crate) const URGENT_AGE_MS: u32 = u32::MAX;

/// Fails unless this replica leads, and its shard serves.
pub(super) fn check_serves(group: &ShardReplica, epoch: Epoch) -> Result<(), Error> {
    if !group.is_leader() {
        return Err(Error::NotLeader { leader: group.leader() });
    }
    // The log would reject a write, too. But the group may be wiped first, and leave the outcome unknown.
    if group.holds().frozen().is_some() {
        return Err(Error::WrongShard { epoch });
    }
    Ok(())
}

/// Calls `propose` when the rows of a proposal are free, and again while its reply is `Locked`. Only a
/// `Prepare` ends with that reply, and a command of several rows that meets a stuck lock: its gateway divides
/// it, so that the other rows do not wait.
pub(super) async fn write<F: Future<Output = Result<Bytes, Error>>>(
    (group, epoch): (&ShardReplica, Epoch),
    proposal: &[u8],
    deadline: Instant,
    propose: impl Fn() -> F,
) -> Result<Bytes, Error> {
    let arrived = Instant::now();
    let any = postcard::from_bytes::<AnyProposal<&str, &[u8]>>(proposal).ok();
    let (rows, kind, since, until) = match any.as_ref().map(AnyProposal::released) {
        Some(Ok(Proposal::Command(command))) => {
            // The shard lets nearly every renewal pass a lock.
            if leases::is_renewal(&command.writes)
                && let Some(reply) = Some(propose().await?).filter(|reply| !is_locked(reply))
            {
                return Ok(reply);
            }
            (rows_of(&command.writes), ClaimKind::Passes, arrived, deadline)
        }
        Some(Ok(Proposal::Step(Step::Commit { writes, .. }))) => {
            (rows_of(writes), ClaimKind::Passes, arrived, deadline)
        }
        Some(Ok(Proposal::Step(Step::Prepare { writes, age_ms, .. }))) => {
            let since = arrived.checked_sub(Duration::from_millis(age_ms.unwrap_or(0).into()));
            let until = age_ms.map_or(arrived, |_| deadline.min(arrived + PREPARE_PATIENCE));
            (rows_of(writes), ClaimKind::Locks, since.unwrap_or(arrived), until)
        }
        Some(Err(added)) => (added.rows(), ClaimKind::Passes, arrived, deadline),
        _ => return propose().await,
    };
    let (urgent, is_divisible) = match any.as_ref().map(AnyProposal::released) {
        Some(Ok(Proposal::Step(Step::Prepare { id, age_ms: Some(URGENT_AGE_MS), .. }))) => (Some(*id), false),
        Some(Ok(Proposal::Command(_))) => {
            (None, rows.len() > 1 && group.cluster_version() >= ClusterVersion::REVISED_RULES)
        }
        _ => (None, false),
    };
    let mut claim = Claim::new(group.locks(), rows, kind, since);
    let mut wait = None;
    loop {
        let soon = if wait.is_some() { until.min(Instant::now() + LEADER_CHECK_INTERVAL) } else { arrived };
        if claim.turn(soon).await? {
            drop(wait.take());
            let mut proposing = pin!(propose());
            let early = poll_immediate(&mut proposing).await;
            // The write has its place in the log's order now, so no later claim can get ahead of it.
            if kind == ClaimKind::Passes {
                claim.leave();
            }
            let reply = match early {
                Some(reply) => reply?,
                None => proposing.await?,
            };
            claim.leave();
            if !is_locked(&reply) {
                return Ok(reply);
            }
        }
        check_serves(group, epoch)?;
        if let Some(id) = urgent {
            group.locks().hasten(claim.rows(), id);
        }
        if is_divisible && claim.is_stuck() {
            return Ok(encode(&Reply::Locked));
        }
        if Instant::now() >= until {
            return if kind == ClaimKind::Locks { Ok(encode(&Reply::Locked)) } else { Err(stayed_busy()) };
        }
        wait.get_or_insert_with(Wait::begin);
    }
}

fn rows_of<'p>(writes: &[Write<&'p str, &[u8]>]) -> Vec<&'p str> {
    writes.iter().map(|write| write.row).collect()
}

/// Waits for the intents that a linearizable query may not pass. Call it after the read barrier.
pub(super) async fn read(
    (group, epoch): (&ShardReplica, Epoch),
    query: &AnyQuery,
    deadline: Instant,
) -> Result<(), Error> {
    let releases = match query.released() {
        Ok(query) => group.locks().before(query),
        Err(added) => group.locks().before_rows(added.rows()),
    };
    let _wait = (!releases.is_empty()).then(Wait::begin);
    for mut release in releases {
        while timeout_at(deadline.min(Instant::now() + LEADER_CHECK_INTERVAL), release.changed())
            .await
            .is_err()
        {
            check_serves(group, epoch)?;
            if Instant::now() >= deadline {
                return Err(stayed_busy());
            }
        }
    }
    Ok(())
}

/// Returns the error of a request whose row was locked until its deadline.
pub(crate) fn stayed_busy() -> Error {
    Error::Unavailable(Contention::RowLocked.text().into())
}

/// Records the time of a wait, however it ends.
struct Wait(Instant);

impl Wait {
    fn begin() -> Self {
        trace::enter(Phase::Lock);
        Self(Instant::now())
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        latency::LOCK_WAIT.record(self.0.elapsed());
    }
}
