//! Splits the shards that are too large.

use std::{sync::Arc, time::Duration};

use quoring_api::{error::Error, ids::GroupId};
use tokio::time::Instant;

use super::{
    merges,
    splits::{self, SPLIT_TIMEOUT, SplitPosition},
    state::Coordinator,
};
use crate::cluster::replica::CoordinatorReplica;
use crate::runtime::deadline::{Deadline as _, HALF};

/// Time to wait after a failed split for a shard's size before trying again.
pub(super) const SPLIT_COOLDOWN: Duration = Duration::from_secs(30);

/// Splits a shard that is too large, in the background.
pub(super) fn start(coordinator: &Arc<Coordinator>, coordinators: &CoordinatorReplica, shard: GroupId) {
    if !coordinator.observations.lock().shards.start_split(shard, SPLIT_COOLDOWN, Instant::now()) {
        return;
    }
    let reported = coordinator.observations.lock().shards.get(shard).map(|it| (it.key_range, it.bytes));
    let reported = reported.unwrap_or_default();
    if coordinator.split_attempts.lock().is_futile(shard, reported) {
        return;
    }
    let tasks = &coordinator.tasks;
    let coordinator = coordinator.clone();
    let coordinators = coordinators.clone();
    tasks.spawn("split a shard", async move {
        let result = split(&coordinator, &coordinators, shard).await;
        if let Err(error) = &result {
            tracing::info!(%shard, %error, "split a large shard");
        }
        let state = coordinator.shared.state();
        let mut attempts = coordinator.split_attempts.lock();
        attempts.forget_shards(|group| state.is_retired(group));
        attempts.note(shard, reported, result);
    });
}

/// Returns false if the shard's data gives no split.
async fn split(
    coordinator: &Coordinator,
    coordinators: &CoordinatorReplica,
    shard: GroupId,
) -> Result<bool, Error> {
    let deadline = Instant::now() + SPLIT_TIMEOUT;
    // Values that were overwritten stay on disk for a while. Halves with little else would be merged again.
    let least_bytes = coordinator.with_map(|map| map.settings.split_size_bytes / 2)?;
    let weight = merges::weigh(coordinator, coordinators, shard, deadline.keeping(HALF)).await;
    if weight.is_ok_and(|bytes| bytes < least_bytes) {
        tracing::debug!(%shard, "a large shard has mostly replaced values");
        return Ok(false);
    }
    let (_, arc, _, leader) = splits::splittable(coordinator, coordinators, shard)?;
    let Some(at) = splits::find_middle(coordinator, shard, arc, leader, deadline).await? else {
        tracing::info!(%shard, error = %splits::indivisible(shard), "split a large shard");
        return Ok(false);
    };
    splits::until_prepared(coordinator, coordinators, shard, at).await?;
    let deadline = Instant::now() + SPLIT_TIMEOUT;
    let child =
        splits::split_shard(coordinator, coordinators, shard, SplitPosition::Chosen(at), deadline).await?.0;
    coordinator.observations.lock().shards.clear_split(shard);
    tracing::info!(%shard, %child, %at, "split a large shard");
    Ok(true)
}
