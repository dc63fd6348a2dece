//! Requests at a leader that meet the locks of transactions: they wait, for as long as this replica leads.

use std::{pin::pin, time::Duration};

use bytes::Bytes;
use futures_util::future::poll_immediate;
use quoring_api::{
    command::{Proposal, Reply, Write},
    error::Error,
    format::ClusterVersion,
    ids::Epoch,
    lease::LEASE_TABLE,
    transaction::Step,
};
use quoring_core::{
    additions::{
        AddedProposal, AnyQuery,
        Extended::{Added, Released},
        facts,
    },
    shard::{
        leases,
        ranges::{Extension, ReadStep, table_of},
    },
};
use tokio::time::{Instant, sleep, timeout_at};

use super::{
    codec::encode,
    locks::{Claim, ClaimKind, Release, Wants},
    shard::ShardReplica,
};
use crate::{
    cluster::{
        error_text::Contention,
        rpc::shard::{
            Borrowed::{ExtendedStep, Other},
            decode_born, is_locked,
        },
    },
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

/// The pause of a step that the shard keeps answering with `Locked`, although the queue sees nothing in its
/// way. That happens to a range while another transaction keeps one of its cells from expiring.
const UNSEEN_LOCK_PAUSE: Duration = Duration::from_millis(20);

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
    mut admitted: Option<super::bulk::Admitted<'_>>,
    propose: impl Fn() -> F,
) -> Result<Bytes, Error> {
    let arrived = Instant::now();
    let any = decode_born(proposal).ok().map(|(proposal, _)| proposal);
    let (plain, mut is_divisible) = (Extension::default(), false);
    let request = match &any {
        Some(Other(Released(Proposal::Command(command)))) => {
            // The shard lets nearly every renewal pass a lock.
            if leases::is_renewal(&command.writes)
                && let Some(reply) = Some(propose().await?).filter(|reply| !is_locked(reply))
            {
                return Ok(reply);
            }
            is_divisible =
                command.writes.len() > 1 && group.cluster_version() >= ClusterVersion::REVISED_RULES;
            Some(Request::passing(rows_of(&command.writes)))
        }
        Some(Other(Released(Proposal::Step(step)))) => Request::of_step(group, step, &plain),
        Some(ExtendedStep(step, extension)) => Request::of_step(group, step, extension),
        Some(Other(Added(AddedProposal::ReadStep(step, _)))) => Request::of_step(group, &step.0, &step.1),
        Some(Other(Added(added))) => {
            Some(Request::passing(added.rows().into_iter().map(|row| (LEASE_TABLE, row)).collect()))
        }
        _ => None,
    };
    let Some(Request { wants, kind, age_ms }) = request else { return propose().await };
    let since = arrived.checked_sub(Duration::from_millis(age_ms.unwrap_or(0).into())).unwrap_or(arrived);
    let until = match kind {
        ClaimKind::Passes => deadline,
        ClaimKind::Locks => age_ms.map_or(arrived, |_| deadline.min(arrived + PREPARE_PATIENCE)),
    };
    let lapse_ms = match any {
        Some(Other(Added(AddedProposal::ReadStep(_, ReadStep::Lock { lapse_ms })))) => Some(lapse_ms),
        _ => None,
    };
    let has_ranges = !wants.ranges.is_empty();
    let mut claim = Claim::new(group.locks(), wants, kind, since);
    let (mut wait, mut refusals) = (None, 0);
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
                if let Some(lapse_ms) = lapse_ms {
                    claim.let_lapse(Duration::from_millis(lapse_ms.into()));
                }
                return Ok(reply);
            }
            refusals += 1;
            // A claim that pauses has no place in the queue, so it pauses only now and then.
            if has_ranges && refusals % 3 == 0 {
                sleep(UNSEEN_LOCK_PAUSE).await;
            }
        }
        check_serves(group, epoch)?;
        // Readers that ended each other's locks might all fail.
        if wait.is_some() && lapse_ms.is_none() {
            claim.end_lapsed();
        }
        if age_ms == Some(URGENT_AGE_MS) {
            claim.hasten();
        }
        if is_divisible && claim.is_stuck() {
            return Ok(encode(&Reply::Locked));
        }
        if Instant::now() >= until {
            return if kind == ClaimKind::Locks { Ok(encode(&Reply::Locked)) } else { Err(stayed_busy()) };
        }
        // Large writes to other rows must not wait for this lock.
        drop(admitted.take());
        wait.get_or_insert_with(Wait::begin);
    }
}

/// What a proposal asks of the queue.
struct Request<'p> {
    wants: Wants<&'p str>,
    kind: ClaimKind,
    /// See [`Step::Prepare`].
    age_ms: Option<u32>,
}

impl<'p> Request<'p> {
    fn passing(rows: Vec<(&'p str, &'p str)>) -> Self {
        Self { wants: Wants { rows, ..Wants::default() }, kind: ClaimKind::Passes, age_ms: None }
    }

    /// Returns `None` for a step that no lock holds up.
    fn of_step<B>(
        group: &ShardReplica,
        step: &'p Step<impl AsRef<str>, B>,
        extension: &'p Extension,
    ) -> Option<Self> {
        let (id, writes, kind, age_ms) = match step {
            Step::Prepare { id, writes, age_ms } => (id, writes, ClaimKind::Locks, *age_ms),
            Step::Commit { id, writes, .. } if extension.found.is_accepted() => {
                (id, writes, ClaimKind::Passes, None)
            }
            _ => return None,
        };
        let parts =
            extension.parts(group.any_shard().partitioner).filter(|(_, range, _)| extension.waits_in(range));
        let ranges = parts.map(|(_, range, _)| (range.table.as_str(), range.read_names().clone())).collect();
        let wants =
            Wants { id: Some(*id), rows: rows_of(writes), ranges, is_exclusive: extension.is_exclusive };
        Some(Self { wants, kind, age_ms })
    }
}

/// Returns the table and the row of each operation. A write without operations still needs its row.
fn rows_of<B>(writes: &[Write<impl AsRef<str>, B>]) -> Vec<(&str, &str)> {
    let mut rows = Vec::with_capacity(writes.len());
    for Write { row, ops } in writes {
        let tables = ops.iter().map(table_of).chain(ops.is_empty().then_some(LEASE_TABLE));
        rows.extend(tables.map(|table| (table, row.as_ref())));
    }
    rows.dedup();
    rows
}

/// Waits for the intents that a linearizable query may not pass. Call it after the read barrier.
pub(super) async fn read(
    (group, epoch): (&ShardReplica, Epoch),
    query: &AnyQuery,
    deadline: Instant,
) -> Result<(), Error> {
    let mut releases = match query {
        Released(query) => group.locks().before(query),
        Added(added) => group.locks().before_rows(added.rows()),
    };
    if let Added(added) = query {
        let ranges = facts::awaited_ranges(added).into_iter();
        releases.extend(ranges.flat_map(|range| group.locks().before_range(range)));
    }
    until_released((group, epoch), releases, deadline).await
}

pub(super) async fn until_released(
    (group, epoch): (&ShardReplica, Epoch),
    releases: Vec<Release>,
    deadline: Instant,
) -> Result<(), Error> {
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
