//! The leader's answers to the calls about the cluster version.
//!
//! The leader asks the members each time: one that is down may return with any binary. A member may still be
//! downgraded between its answer and the commit. It then stops as soon as it meets the new version, in a
//! handshake, a map or a log.

use quoring_api::{error::Error, format::ClusterVersion};
use quoring_core::coordinator::settings::version::{self, NodeVersions, Versions};
use tokio::time::Instant;

use super::broadcast::{broadcast, publish_map};
use crate::{
    cluster::{replica::CoordinatorReplica, rpc::settings::GetSupported},
    node::coordinator::{group::propose, state::Coordinator},
};

/// Asks every member for the versions that it supports.
pub(in crate::node) async fn survey(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    deadline: Instant,
) -> Result<Versions, Error> {
    group.read_barrier(deadline).await?;
    let replies = broadcast(coordinator, &GetSupported, deadline).await?.into_iter();
    let nodes =
        replies.map(|(node, addr, reply)| NodeVersions { node, addr, supports: reply.ok() }).collect();
    Ok(Versions { version: coordinator.with_map(|map| map.settings.version)?, nodes })
}

/// Raises the version. On return it is active at every node that answers.
pub(in crate::node) async fn raise(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    to: Option<ClusterVersion>,
    deadline: Instant,
) -> Result<Versions, Error> {
    let versions = survey(coordinator, group, deadline).await?;
    let (to, command) = version::raise(&versions, to)?;
    propose(group, &command, deadline).await?.into_result()?;
    publish_map(coordinator, deadline).await?;
    Ok(Versions { version: to, ..versions })
}
