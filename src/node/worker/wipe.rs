//! Carries out the coordinators' orders to remove replicas. [`custody`] decides on each.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream};
use quoring_api::{
    error::Error,
    ids::{Epoch, GroupId, NodeId},
};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::splits;
use crate::node::{
    state::Node,
    storage::{attempt::Attempt, custody},
};

/// Time limit for asking a shard whether it needs a replica, and for which a heartbeat waits for the results.
const WIPE_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// The longest pause between attempts to wipe a replica that holds up a move.
const HELD_UP_PAUSE: Duration = Duration::from_secs(5);

/// Number of replicas whose removal is decided at the same time.
const MAX_CONCURRENT_WIPES: usize = 16;

/// Of the replicas that a coordinator does not want here, wipes those whose groups have ended with a merge.
pub(super) async fn wipe_retired(node: &Node, groups: &[GroupId], judged: Epoch) {
    for &group in groups {
        match custody::wipe_retired(node, group, judged).await {
            Ok(true) => tracing::info!(%group, "wipe replica: its merge has ended"),
            Ok(false) => {}
            Err(error) => node.log_error("wipe a replica", &error),
        }
    }
}

/// Wipes replicas that no coordinator wants here. Heartbeats wait for this, so what takes long goes on in the
/// background. A replica that stays is ordered to be wiped again.
pub(in crate::node) async fn wipe_replicas(node: &Arc<Node>, me: NodeId, groups: Vec<GroupId>) {
    let deadline = Instant::now() + WIPE_CHECK_TIMEOUT;
    let begin = |group: GroupId| async move {
        let mut wiping = node.wiping.lock();
        let begins =
            node.host.get(group).is_some() && wiping.len() < MAX_CONCURRENT_WIPES && wiping.insert(group);
        begins.then(|| {
            let (tasks, node) = (&node.tasks, node.clone());
            tasks.spawn("wipe a replica", async move {
                wipe_replica(&node, me, group).await;
                node.wiping.lock().remove(&group);
            })
        })
    };
    let wipe_all = stream::iter(groups).for_each_concurrent(MAX_CONCURRENT_WIPES, |group| async move {
        if let Some(task) = begin(group).await {
            // A panic in it has ended the process.
            let _ = task.await;
        }
    });
    let _ = timeout_at(deadline, wipe_all).await;
}

/// Wipes one such replica, and waits for the result.
pub(in crate::node) async fn wipe_replica(node: &Node, me: NodeId, group: GroupId) {
    let (began, attempt) = (Instant::now(), Attempt::begin());
    match custody::wipe_replica(node, me, group, began + WIPE_CHECK_TIMEOUT, &attempt).await {
        Ok(true) => tracing::info!(%group, "wipe replica: removed from its shard"),
        Ok(false) => tracing::info!(%group, "keep replica: its shard still needs it"),
        Err(Error::Refused(why)) => {
            tracing::info!(%group, why, "keep replica: it may have the last whole copy of a cell");
            if began.elapsed() > WIPE_CHECK_TIMEOUT {
                let until = Instant::now() + attempt.pause();
                loop {
                    sleep_until(until.min(Instant::now() + HELD_UP_PAUSE)).await;
                    if Instant::now() >= until || holds_up_a_half(node, me, group) {
                        break;
                    }
                }
            }
        }
        Err(error) => tracing::debug!(%group, %error, "wipe replica"),
    }
}

/// Returns whether a shard cannot start here until this replica is gone. A replica that has left its shard
/// before a split never gets that split, and the halves wait for it all the same.
fn holds_up_a_half(node: &Node, me: NodeId, group: GroupId) -> bool {
    node.router.map().is_some_and(|map| {
        map.shards_of(me).any(|(start, shard)| {
            node.host.get(shard.group).is_none()
                && splits::comes_by_split(node, &map, &[group], start, shard.parent)
        })
    })
}
