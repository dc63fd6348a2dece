//! Requests at a leader that meet the locks of transactions: they wait, for as long as this replica leads.

use std::{pin::pin, time::Duration};

use bytes::Bytes;
use futures_util::future::poll_immediate;
use quoring_api::{command::Reply, error::Error, format::ClusterVersion, ids::Epoch};
use quoring_core::shard::{
    ranges::Range,
    request::{Locking, Query, Rows},
};
use tokio::time::{Instant, sleep, timeout_at};

use super::{
    admission::Admitted,
    codec::encode,
    locks::{Claim, ClaimKind, Release, Wants},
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

/// The pause of a step that the shard keeps answering with `Locked`, although the queue sees nothing in its
/// way. That happens to a range while another transaction keeps one of its cells from expiring.
const UNSEEN_LOCK_PAUSE: Duration = Duration::from_millis(20);

/// The age that a `Prepare` claims if it waits beside others of its transaction. Such waits can form a cycle,
/// so the leader settles the younger transactions in its way early.
pub(crate) const URGENT_AGE_MS: u32 = u32::MAX;

/// Proposes a write when its rows are free, and again while its reply is `Locked`. Only a `Prepare` ends with
/// that reply, and a command of several rows that meets a stuck lock: its gateway divides it, so that the
/// other rows do not wait.
pub(super) async fn write(
    (group, epoch): (&ShardReplica, Epoch),
    rows: &Rows<'_>,
    admitted: &mut Admitted<'_>,
    deadline: Instant,
) -> Result<Bytes, Error> {
    let arrived = Instant::now();
    if rows.locking == Locking::Renews
        && let Some(reply) = Some(admitted.propose(deadline).await?).filter(|reply| !is_locked(reply))
    {
        return Ok(reply);
    }
    let is_divisible = rows.locking == Locking::Passes { is_divisible: true }
        && group.cluster_version() >= ClusterVersion::REVISED_RULES;
    let (kind, age_ms, lapse_ms) = match rows.locking {
        Locking::Locks { age_ms, lapse_ms } => (ClaimKind::Locks, age_ms, lapse_ms),
        Locking::Passes { .. } | Locking::Renews => (ClaimKind::Passes, None, None),
    };
    let wants = Wants {
        id: rows.id,
        rows: rows.names.iter().map(|(table, row)| (&**table, *row)).collect(),
        ranges: rows.ranges.iter().map(|(table, names)| (&**table, names.clone())).collect(),
        is_exclusive: rows.is_exclusive,
    };
    let since = arrived.checked_sub(Duration::from_millis(age_ms.unwrap_or(0).into())).unwrap_or(arrived);
    let until = match kind {
        ClaimKind::Passes => deadline,
        ClaimKind::Locks => age_ms.map_or(arrived, |_| deadline.min(arrived + PREPARE_PATIENCE)),
    };
    let has_ranges = !wants.ranges.is_empty();
    let mut claim = Claim::new(group.locks(), wants, kind, since);
    let (mut wait, mut refusals) = (None, 0);
    loop {
        let soon = if wait.is_some() { until.min(Instant::now() + LEADER_CHECK_INTERVAL) } else { arrived };
        if claim.turn(soon).await? {
            drop(wait.take());
            let mut proposing = pin!(admitted.propose(deadline));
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
        group.check_serves(epoch)?;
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
        admitted.leave_window();
        wait.get_or_insert_with(Wait::begin);
    }
}

/// Waits for the intents that a linearizable query may not pass. Call it after the read barrier.
pub(super) async fn read(
    (group, epoch): (&ShardReplica, Epoch),
    query: &Query,
    ranges: &[&Range],
    deadline: Instant,
) -> Result<(), Error> {
    let mut releases = group.locks().before(query);
    releases.extend(ranges.iter().flat_map(|range| group.locks().before_range(range)));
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
            group.check_serves(epoch)?;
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
