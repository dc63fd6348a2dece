//! Takes the steps of `auto_shards` on the coordinators' leader, one at a time. The core's `scaling` chooses
//! them. Each step names the epoch that it was chosen in, so a step from an outdated map is refused.

use std::{sync::Arc, time::Duration};

use futures_util::future::{join_all, try_join_all};
use quoring_api::{
    error::Error,
    format::ClusterVersion,
    ids::{Epoch, GroupId, NodeId},
};
use quoring_core::{
    coordinator::{
        command::{Command, Scaling},
        scaling::{self, Rest, Step},
        split_size,
    },
    shard::merge::MAX_MERGE_BYTES,
};
use tokio::time::{Instant, timeout};

use super::{
    group::{observed, propose},
    hot_shards::HotShards,
    merges,
    splits::{self, SPLIT_TIMEOUT, SplitPosition},
    state::Coordinator,
};
use crate::cluster::{
    replica::CoordinatorReplica,
    rpc::{
        load::ReadBusyTime,
        merge::{MERGE_ROUND_TRIPS, MergeShards},
        shard::MeasureShard,
    },
};

/// Interval between rounds while the map stays the same.
const SCALING_INTERVAL: Duration = Duration::from_secs(1);

/// Time limit for weighing all shards of a small ring, or for reading a busy time.
const WEIGH_TIMEOUT: Duration = Duration::from_secs(5);

/// The pieces of shards that one arc of the grid is merged from. Each has all records of its shard.
const MERGED_PIECES: u64 = 3;

/// Runs as long as this node is a member of the coordinator group, and acts while it leads.
pub(super) async fn run(coordinator: Arc<Coordinator>, coordinators: CoordinatorReplica) {
    let (node, began) = (&coordinator.node, Instant::now());
    let now_ms = || began.elapsed().as_millis() as u64;
    let mut epochs = coordinator.shared.epochs();
    let (mut rest, mut last_term, mut hot_shards) = (Rest::default(), None, HotShards::default());
    while !node.is_stopping() && node.runs(&coordinators) {
        let scales = coordinator.with_map(|map| map.settings.scales()).unwrap_or(false);
        let term = coordinators.leader_term().filter(|_| scales);
        if term != last_term {
            (rest, last_term) = (Rest::default(), term);
        }
        if term.is_some()
            && let Some((leader, busy_ms)) = busy_time_of_only_shard(&coordinator, &coordinators).await
        {
            rest.observe_busy_time(leader, busy_ms, now_ms());
        }
        let mut chosen = term.and_then(|_| choose(&coordinator, &coordinators, &mut rest, now_ms()));
        if let Some((_, Step::Split { .. })) = chosen {
            let mut heavy = rest.clone();
            heavy.note_heavy_shards();
            // Only a split that counts on merges depends on the weight.
            let without_merges = choose(&coordinator, &coordinators, &mut heavy, now_ms());
            if without_merges != chosen && has_heavy_shard(&coordinator, &coordinators).await {
                (rest, chosen) = (heavy, without_merges);
            }
        }
        if term.is_some() && chosen.is_none() && coordinator.heats.lock().has_warm() {
            hot_shards.cut(&coordinator, &coordinators, &rest).await;
        }
        if let Some((epoch, step)) = chosen
            && let Err(error) = take(&coordinator, &coordinators, epoch, step).await
        {
            tracing::info!(?step, %error, "follow the number of workers");
            if let Some(map) = coordinator.shared.state().map() {
                match step {
                    // Another command came first, and the shard keeps what it has prepared.
                    Step::Split { .. } if map.epoch != epoch => {}
                    Step::Split { group, .. } | Step::Merge { group } => {
                        rest.postpone(group, &map.settings, now_ms());
                    }
                }
            }
        }
        // The sender lives as long as the group; a timeout is the ordinary case.
        let _ = timeout(SCALING_INTERVAL, epochs.changed()).await;
    }
}

fn choose(
    coordinator: &Coordinator,
    coordinators: &CoordinatorReplica,
    rest: &mut Rest,
    now_ms: u64,
) -> Option<(Epoch, Step)> {
    let state = coordinator.shared.state();
    let map = state.map()?;
    let observed = observed(coordinator, &state, map, coordinators, Instant::now());
    rest.observe(map, &observed, now_ms);
    rest.observe_starts(&state, now_ms);
    rest.observe_heats(coordinator.heats.lock().clone());
    Some((map.epoch, scaling::next(&state, &observed, rest)?))
}

/// Returns the leader of a cluster's only shard, and its busy time. A leader of 0.4.0 does not tell it.
async fn busy_time_of_only_shard(
    coordinator: &Coordinator,
    coordinators: &CoordinatorReplica,
) -> Option<(NodeId, u64)> {
    let leader = {
        let state = coordinator.shared.state();
        let map = state.map().filter(|map| split_size::has_one_shard(map) && map.workers.len() > 1)?;
        observed(coordinator, &state, map, coordinators, Instant::now()).shards.values().next()?.leader?
    };
    let busy_ms = coordinator.node.router.call_worker(leader, &ReadBusyTime, Instant::now() + WEIGH_TIMEOUT);
    Some((leader, busy_ms.await.ok()?))
}

/// Returns whether a shard is known to be too heavy for the merges that follow a cut at the grid.
async fn has_heavy_shard(coordinator: &Coordinator, coordinators: &CoordinatorReplica) -> bool {
    let groups = coordinator.with_map(|map| map.shards.values().map(|shard| shard.group).collect::<Vec<_>>());
    let deadline = Instant::now() + WEIGH_TIMEOUT;
    let weights = groups
        .unwrap_or_default()
        .into_iter()
        .map(|group| merges::weigh(coordinator, coordinators, group, deadline));
    join_all(weights).await.into_iter().any(|weight| match weight {
        Ok(bytes) => bytes > MAX_MERGE_BYTES / MERGED_PIECES,
        Err(error) => matches!(error, Error::Refused(_)),
    })
}

/// Checks that a shard and the next one are small, by fresh measurements. A heartbeat cannot say that a size
/// is unknown: a new leader reports 0 until it has measured its shard, or the size of its last leadership.
async fn confirm_small(
    coordinator: &Coordinator,
    coordinators: &CoordinatorReplica,
    group: GroupId,
) -> Result<(), Error> {
    // Older nodes do not know the call.
    if coordinator.with_map(|map| map.settings.version)? < ClusterVersion::LARGE_SHARDS {
        return Ok(());
    }
    let pair = {
        let state = coordinator.shared.state();
        let map = state.require_map()?;
        state.mergeable(group, &observed(coordinator, &state, map, coordinators, Instant::now()))?
    };
    let deadline = Instant::now() + WEIGH_TIMEOUT;
    let sizes = try_join_all(pair.sources.map(|source| async move {
        coordinator.node.router.call_worker(source.leader, &MeasureShard(source.group), deadline).await
    }));
    let bytes: u64 = sizes.await?.iter().sum();
    match bytes <= coordinator.with_map(split_size::small_bytes)? {
        true => Ok(()),
        false => Err(Error::Refused(format!("shard {group} and the next one have {bytes} bytes together"))),
    }
}

async fn take(
    coordinator: &Coordinator,
    coordinators: &CoordinatorReplica,
    epoch: Epoch,
    step: Step,
) -> Result<(), Error> {
    match step {
        Step::Split { group, at } => {
            let place = at.map_or(SplitPosition::MiddleOfData, SplitPosition::At);
            let deadline = Instant::now() + SPLIT_TIMEOUT;
            let (_, at) = splits::position(coordinator, coordinators, group, place, deadline).await?;
            splits::until_prepared(coordinator, coordinators, group, at).await?;
            let command = Command::Scale(Scaling::Split { epoch, group, at });
            propose(coordinators, &command, Instant::now() + SPLIT_TIMEOUT).await?.into_result()?;
            tracing::info!(shard = %group, %at, "split a shard for the workers");
            Ok(())
        }
        Step::Merge { group } => {
            // As for an operator's merge, the copy ends in time for the requests that wait for it.
            let limit = Duration::from_millis(coordinator.with_map(|map| map.settings.request_timeout_ms)?);
            let limit = limit + coordinator.node.host.clock().distance() * MERGE_ROUND_TRIPS;
            confirm_small(coordinator, coordinators, group).await?;
            let request = MergeShards { group, epoch: Some(epoch) };
            merges::merge_automatically(coordinator, coordinators, request, Instant::now() + limit)
                .await
                .map(drop)
        }
    }
}
