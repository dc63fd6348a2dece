//! Removal of replicas that the map no longer assigns to this worker.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use tokio::time::Instant;

use crate::{
    error::Error,
    format::ClusterVersion,
    ids::{Epoch, GroupId, NodeId},
    node::state::Node,
};

/// Time limit for asking the shards.
const WIPE_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// Number of shards to ask at the same time whether they still need a replica here.
const MAX_CONCURRENT_CALLS: usize = 16;

/// Of the replicas that a coordinator does not want here, wipes those whose groups have ended with a merge.
///
/// That coordinator names only retired groups, and those in its map of epoch `judged`. A group that this map
/// or a later one lacks is thus gone for good. No leader is left to ask, and none is needed.
pub(super) async fn wipe_retired(node: &Node, groups: &[GroupId], judged: Epoch) {
    for &group in groups.iter().filter(|group| **group != GroupId::COORDINATOR) {
        let map = {
            // The map must be on disk, or a restart would begin the group again.
            let _stored = node.map_install_lock.lock().await;
            node.router.map().filter(|map| map.settings.version >= ClusterVersion::PLANS_AND_MERGES)
        };
        if map.is_some_and(|map| map.epoch >= judged && map.shard(group).is_none()) {
            match node.host.discard(group).await {
                Ok(()) => tracing::info!(%group, "wipe replica: its merge has ended"),
                Err(error) => node.log_error("wipe a replica", &error),
            }
        }
    }
}

/// Wipes replicas that no coordinator wants here.
///
/// The order may be outdated: it may come from a former leader of the coordinators, or rely on an old report
/// of the shard's leader. A replica that counts towards a majority must never be wiped, as it would lose what
/// it acknowledged. The shard itself is therefore asked: its leader proves that the committed membership is
/// without this replica, at a time after the replica's acknowledgements were recorded. A leader that counts
/// the replica *for entries* from then on has received an acknowledgement since, and then the replica stays
/// ([`crate::consensus::host::Host::wipe`]). A member that has missed the change may count the replica for
/// *votes* without that; for this case the vote and the floor are kept (`consensus::election::votes`).
pub(in crate::node) async fn wipe_replicas(node: &Node, me: NodeId, groups: Vec<GroupId>) {
    // Heartbeats wait for this; a replica whose shard does not answer in time is ordered to be wiped again.
    let deadline = Instant::now() + WIPE_CHECK_TIMEOUT;
    let groups = groups.into_iter().filter(|group| node.host.get(*group).is_some());
    let ask = |group| async move {
        let asked = async {
            let Some(noted) = node.host.wipe_target(group) else { return Ok(None) };
            let counted_on = node.router.needs_replica(group, me, deadline).await?;
            Ok::<_, Error>((!counted_on).then_some(noted))
        };
        (group, asked.await)
    };
    let mut asked = stream::iter(groups.map(ask)).buffer_unordered(MAX_CONCURRENT_CALLS);
    while let Some((group, answer)) = asked.next().await {
        let wiped = match answer {
            Ok(Some(noted)) => node.host.wipe(&noted).await,
            Ok(None) => Ok(false),
            Err(error) => Err(error),
        };
        match wiped {
            Ok(true) => tracing::info!(%group, "wipe replica: removed from its shard"),
            Ok(false) => tracing::info!(%group, "keep replica: its shard still needs it"),
            Err(error) => tracing::debug!(%group, %error, "wipe replica"),
        }
    }
}
