//! Calls from the coordinators' leader to every member.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use quoring_api::{error::Error, ids::NodeId};
use quoring_core::ring::map::ClusterMap;
use tokio::time::{Instant, timeout_at};

use crate::{
    cluster::rpc::{Rpc, node::InstallMap},
    node::coordinator::state::Coordinator,
    runtime::deadline::{Deadline as _, HALF},
};

/// How long a change waits for the answers of all nodes.
const BROADCAST_TIMEOUT: Duration = Duration::from_secs(2);

/// Number of nodes that are called at the same time.
const MAX_BROADCAST_CALLS: usize = 64;

/// Calls every node, and returns the replies in the order of the addresses. It takes at most half of the time
/// that is left: a late reply to a change would lose its secret.
pub(super) async fn broadcast<R: Rpc + Sync>(
    coordinator: &Coordinator,
    call: &R,
    deadline: Instant,
) -> Result<Vec<(NodeId, String, Result<R::Reply, Error>)>, Error> {
    let nodes = coordinator.with_map(ClusterMap::members)?;
    let soon = deadline.keeping(HALF).min(Instant::now() + BROADCAST_TIMEOUT);
    let send = |(id, addr): (NodeId, String)| async move {
        let reply = timeout_at(soon, coordinator.node.router.call_worker(id, call, soon)).await;
        (id, addr, reply.unwrap_or_else(|late| Err(Error::Unknown(late.to_string()))))
    };
    let mut replies: Vec<_> =
        stream::iter(nodes).map(send).buffer_unordered(MAX_BROADCAST_CALLS).collect().await;
    replies.sort_by(|one, other| one.1.cmp(&other.1));
    Ok(replies)
}

/// Sends the map to every node. Returns the addresses of those that did not acknowledge it in time.
pub(in crate::node) async fn publish_map(
    coordinator: &Coordinator,
    deadline: Instant,
) -> Result<Vec<String>, Error> {
    let install = coordinator.with_options(|map| InstallMap { map: map.clone() })?;
    let replies = broadcast(coordinator, &install, deadline).await?;
    Ok(replies.into_iter().filter_map(|(_, addr, reply)| reply.is_err().then_some(addr)).collect())
}
