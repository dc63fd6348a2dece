//! Runs a merge, on the coordinators' leader, within the request or the task that asks for it
//! (docs/internals/decisions/0030-merge-by-copying.md). `node::worker::merges` answers its calls.

use std::time::Duration;

use futures_util::future::try_join_all;
use quoring_api::{
    error::Error,
    ids::{Epoch, GroupId},
};
use quoring_core::coordinator::{
    command::{Command, MergeEvent, Scaling},
    merges::{Pair, Source, check_size},
    state::Merge,
    verification::runs::Outcome,
};
use tokio::time::{Instant, timeout_at};

use super::{
    group::{observed, propose},
    state::{Coordinator, not_bootstrapped},
    verifier::compare::Comparison,
};
use crate::cluster::{
    peer::Peer,
    replica::CoordinatorReplica,
    rpc::merge::{FillTarget, Filled, MergeShards, Merged, StartTarget, WeighSource},
};
use crate::runtime::deadline::{Deadline as _, QUARTER};

/// The longest time that the copy may take, however much its request has.
const MAX_MERGE_TIME: Duration = Duration::from_secs(10);

/// Checks that a shard can be merged with the next one, without any effect. Returns them, and their size.
pub(super) async fn check(
    coordinator: &Coordinator,
    coordinators: &CoordinatorReplica,
    group: GroupId,
    deadline: Instant,
) -> Result<(Pair, u64), Error> {
    coordinators.read_barrier(deadline).await?;
    let pair = {
        let state = coordinator.shared.state();
        let map = state.map().ok_or_else(not_bootstrapped)?;
        state.mergeable(group, &observed(coordinator, &state, map, coordinators, Instant::now()))?
    };
    let (router, soon) = (&coordinator.node.router, leave_time(deadline));
    let sizes = try_join_all(pair.sources.map(|source| async move {
        router.call_node(&Peer::Node(source.leader), &WeighSource(source), soon).await
    }));
    let bytes = sizes.await.map_err(refusal)?.iter().sum();
    check_size(bytes).map(|()| (pair, bytes))
}

/// Returns the size that a shard has for a merge: that of its present keys, without what they have replaced.
/// A shard that is too large for any merge is refused.
pub(super) async fn weigh(
    coordinator: &Coordinator,
    coordinators: &CoordinatorReplica,
    group: GroupId,
    deadline: Instant,
) -> Result<u64, Error> {
    let source = {
        let state = coordinator.shared.state();
        let (map, (start, _)) = (state.map().ok_or_else(not_bootstrapped)?, state.require_shard(group)?);
        let observed = observed(coordinator, &state, map, coordinators, Instant::now());
        let leader = observed.shards.get(&group).and_then(|report| report.leader);
        Source { group, key_range: map.key_range(start), leader: leader.ok_or(Error::NotLeader { leader })? }
    };
    coordinator.node.router.call_node(&Peer::Node(source.leader), &WeighSource(source), deadline).await
}

/// Merges a shard with the next one, for an operator.
pub(super) async fn merge(
    coordinator: &Coordinator,
    coordinators: &CoordinatorReplica,
    request: MergeShards,
    deadline: Instant,
) -> Result<Merged, Error> {
    let begin = |epoch, group| Command::Merge(MergeEvent::Begin { epoch, group });
    run(coordinator, coordinators, request, begin, deadline).await
}

/// Merges a shard with the next one, for `auto_shards`.
pub(super) async fn merge_automatically(
    coordinator: &Coordinator,
    coordinators: &CoordinatorReplica,
    request: MergeShards,
    deadline: Instant,
) -> Result<Merged, Error> {
    let begin = |epoch, group| Command::Scale(Scaling::BeginMerge { epoch, group });
    run(coordinator, coordinators, request, begin, deadline).await
}

async fn run(
    coordinator: &Coordinator,
    coordinators: &CoordinatorReplica,
    MergeShards { group, epoch }: MergeShards,
    begin: fn(Epoch, GroupId) -> Command,
    deadline: Instant,
) -> Result<Merged, Error> {
    let Ok(_running) = coordinator.merging.try_lock() else {
        return Err(Error::Refused("another merge is under way; see GET /cluster, and try again".into()));
    };
    let (pair, _) = check(coordinator, coordinators, group, deadline).await?;
    let outdated =
        || Error::Refused("the map has changed meanwhile, and no shard was merged; try again".into());
    if epoch.is_some_and(|epoch| epoch != pair.epoch) {
        return Err(outdated());
    }
    compare_sources(coordinator, &pair, leave_time(deadline)).await?;
    propose(coordinators, &begin(pair.epoch, group), deadline).await?.into_result()?;
    // By now another leader may have begun another merge.
    let begun = coordinator.shared.state().merge().filter(|merge| merge.epoch.0 == pair.epoch.0 + 1);
    let merge @ Merge { epoch, sources: [id, with], into } = begun.ok_or_else(outdated)?;
    let Filled { bytes, frozen_ms } = match fill(coordinator, merge, pair, leave_time(deadline)).await {
        Ok(filled) => filled,
        Err(error) => {
            abort(coordinators, merge, &error.to_string(), deadline).await;
            return Err(refusal(error));
        }
    };
    let filled_at = Instant::now();
    record(coordinators, MergeEvent::Commit(epoch), deadline).await?;
    let frozen_ms = frozen_ms + filled_at.elapsed().as_millis() as u64;
    tracing::info!(%id, %with, %into, bytes, frozen_ms, "merge shards");
    Ok(Merged { id, with, into, bytes, frozen_ms })
}

/// Checks that all voters of both shards have read equal copies. Only the leaders' are merged, and the others
/// are wiped.
async fn compare_sources(coordinator: &Coordinator, pair: &Pair, deadline: Instant) -> Result<(), Error> {
    let compare = |group: GroupId| async move {
        let shard = coordinator.with_map(|map| map.shard(group).map(|(_, shard)| shard.clone()))?;
        let shard = shard.ok_or_else(|| Error::NotFound(format!("there is no shard {group}")))?;
        let compared = timeout_at(deadline, Comparison::of(&coordinator.node.router, &shard, 0)).await;
        match compared.map_or(Outcome::Incomplete, |compared| compared.verdict.outcome) {
            Outcome::Consistent => Ok(()),
            Outcome::Incomplete => {
                Err(refusal(Error::Unavailable(format!("a replica of shard {group} is silent"))))
            }
            Outcome::Damaged | Outcome::Conflict => Err(Error::Refused(format!(
                "the replicas of shard {group} differ; run `quoring verify`, and merge it when that passes"
            ))),
        }
    };
    try_join_all(pair.sources.map(|source| compare(source.group))).await.map(drop)
}

/// Aborts a merge whose request has ended, here or on a former leader.
pub(super) async fn abort_orphan(
    coordinator: &Coordinator,
    coordinators: &CoordinatorReplica,
    deadline: Instant,
) {
    let merge = coordinator.shared.state().merge();
    if let Some(merge) = merge.filter(|_| coordinator.merging.try_lock().is_ok()) {
        abort(coordinators, merge, "its request has ended", deadline).await;
    }
}

async fn fill(
    coordinator: &Coordinator,
    merge: Merge,
    pair: Pair,
    deadline: Instant,
) -> Result<Filled, Error> {
    let (router, Merge { epoch, into: group, .. }) = (&coordinator.node.router, merge);
    let Pair { sources, replicas, .. } = pair;
    let start = |worker| async move {
        router.call_node(&Peer::Node(worker), &StartTarget { epoch, group }, deadline).await
    };
    try_join_all(replicas.iter().copied().map(start)).await?;
    router
        .call_node(&Peer::Node(replicas[0]), &FillTarget { epoch, group, replicas, sources }, deadline)
        .await
}

/// Aborts a merge. If that fails, it has ended already, or [`abort_orphan`] tries again.
async fn abort(coordinators: &CoordinatorReplica, merge: Merge, why: &str, deadline: Instant) {
    if record(coordinators, MergeEvent::Abort(merge.epoch), deadline).await.is_ok() {
        tracing::warn!(id = %merge.sources[0], with = %merge.sources[1], why, "call off a merge");
    }
}

async fn record(
    coordinators: &CoordinatorReplica,
    event: MergeEvent,
    deadline: Instant,
) -> Result<(), Error> {
    propose(coordinators, &Command::Merge(event), deadline).await?.into_result()
}

/// Returns the deadline for workers. It leaves time to record the outcome, and for waiting requests to be
/// served before their own deadlines.
fn leave_time(deadline: Instant) -> Instant {
    deadline.keeping(QUARTER).min(Instant::now() + MAX_MERGE_TIME)
}

/// Turns a worker's error into a refusal, which no router repeats: each attempt may make requests wait.
fn refusal(error: Error) -> Error {
    match error {
        Error::Refused(_) => error,
        _ => Error::Refused(format!(
            "no shard was merged, as a worker failed or was too slow ({error}); see GET /cluster, and try again"
        )),
    }
}
