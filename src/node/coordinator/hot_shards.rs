//! Cuts hot shards on the coordinators' leader. The core's `scaling` chooses the shards, and the places by a
//! sample of their requests.

use std::{collections::BTreeMap, time::Duration};

use quoring_api::{
    error::Error,
    ids::{GroupId, Position},
};
use quoring_core::coordinator::{
    command::{Command, Scaling},
    scaling::{self, Rest},
};
use tokio::time::{Instant, sleep};

use super::{
    group::{observed, propose},
    splits::{SPLIT_TIMEOUT, splittable, until_prepared},
    state::Coordinator,
};
use crate::cluster::{replica::CoordinatorReplica, rpc::load::SampleRequests};

/// The pause after a shard could not be cut, as one with a hot row cannot.
const UNCUT_PAUSE: Duration = Duration::from_secs(30);

/// Interval between checks whether a shard's last split is done.
const SPLIT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The shards that could not be cut, and until when they are left alone.
#[derive(Default)]
pub(super) struct HotShards(BTreeMap<GroupId, Instant>);

impl HotShards {
    /// Cuts the shards that are hot now. `rest` must have observed the present state.
    pub(super) async fn cut(
        &mut self,
        coordinator: &Coordinator,
        coordinators: &CoordinatorReplica,
        rest: &Rest,
    ) {
        self.0.retain(|_, until| Instant::now() < *until);
        let hot = {
            let state = coordinator.shared.state();
            let Some(map) = state.map() else { return };
            scaling::hot_shards(
                &state,
                &observed(coordinator, &state, map, coordinators, Instant::now()),
                rest,
            )
        };
        for (group, pieces) in hot {
            if self.0.contains_key(&group) {
                continue;
            }
            match cut_shard(coordinator, coordinators, group, pieces).await {
                Ok(0) => tracing::debug!(shard = %group, "a hot shard has no place for a cut"),
                Ok(_) => continue,
                Err(error) => tracing::info!(shard = %group, %error, "split a shard for its load"),
            }
            self.0.insert(group, Instant::now() + UNCUT_PAUSE);
        }
    }
}

/// Cuts a shard into at most this many pieces, and returns the number of cuts.
async fn cut_shard(
    coordinator: &Coordinator,
    coordinators: &CoordinatorReplica,
    group: GroupId,
    pieces: usize,
) -> Result<usize, Error> {
    let (_, arc, _, leader) = splittable(coordinator, coordinators, group)?;
    let (router, call) = (&coordinator.node.router, SampleRequests { group });
    let cuts =
        scaling::cuts(arc, &router.call_worker(leader, &call, Instant::now() + SPLIT_TIMEOUT).await?, pieces);
    // Each child needs a name index. From the top down, each row gets into only one child.
    for at in cuts.iter().rev() {
        split_at(coordinator, coordinators, group, *at).await?;
        tracing::info!(shard = %group, %at, "split a shard for its load");
    }
    Ok(cuts.len())
}

/// Splits a shard as soon as it can be split again.
async fn split_at(
    coordinator: &Coordinator,
    coordinators: &CoordinatorReplica,
    group: GroupId,
    at: Position,
) -> Result<(), Error> {
    let deadline = Instant::now() + SPLIT_TIMEOUT;
    loop {
        let split = async {
            until_prepared(coordinator, coordinators, group, at).await?;
            let (epoch, ..) = splittable(coordinator, coordinators, group)?;
            let command = Command::Scale(Scaling::Split { epoch, group, at });
            propose(coordinators, &command, Instant::now() + SPLIT_TIMEOUT).await?.into_result()
        };
        match split.await {
            Err(Error::Refused(_) | Error::Unavailable(_))
                if Instant::now() < deadline && coordinators.is_leader() =>
            {
                sleep(SPLIT_POLL_INTERVAL).await;
            }
            result => return result,
        }
    }
}
