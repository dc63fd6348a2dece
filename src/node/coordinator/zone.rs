//! Brings a coordinator's `--zone` into the map. A worker's zone gets there when the worker joins.

use std::{sync::Arc, time::Duration};

use quoring_api::{error::Error, format::ClusterVersion, ids::NodeId};
use quoring_core::coordinator::logged::{AddedCommand, AnyCommand};
use tokio::time::{Instant, sleep_until};

use super::{group::propose, state::Coordinator};
use crate::{
    cluster::{replica::CoordinatorReplica, rpc::settings::SetCoordinatorZone},
    node::state::Node,
};

/// Time limit for one announcement, and the interval between two of them.
const ZONE_ANNOUNCE_INTERVAL: Duration = Duration::from_secs(3);

/// Tells the leader this coordinator's zone whenever the map has another one.
pub(in crate::node) async fn announce(node: Arc<Node>, zone: Option<String>) {
    let mut epochs = node.router.epochs();
    loop {
        if let Some(me) = node.id().filter(|me| is_mislabelled(&node, *me, zone.as_ref())) {
            let deadline = Instant::now() + ZONE_ANNOUNCE_INTERVAL;
            let call = SetCoordinatorZone { node: me, zone: zone.clone() };
            if let Err(error) = node.router.coordinate(call, deadline).await {
                tracing::debug!(%error, "announce the zone");
            }
            sleep_until(deadline).await;
        } else if epochs.changed().await.is_err() {
            return;
        }
    }
}

fn is_mislabelled(node: &Node, me: NodeId, zone: Option<&String>) -> bool {
    node.router.map().is_some_and(|map| {
        map.settings.version >= ClusterVersion::ZONES
            && map.coordinators.contains_key(&me)
            && !map.workers.contains_key(&me)
            && map.options().coordinator_zones().get(&me) != zone
    })
}

/// Commits the zone of a coordinator. Runs on the leader.
pub(super) async fn record(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    SetCoordinatorZone { node, zone }: SetCoordinatorZone,
    deadline: Instant,
) -> Result<(), Error> {
    let command = AddedCommand::SetCoordinatorZone { node, zone };
    // An earlier binary could not read the entry.
    if coordinator.with_map(|map| map.settings.version)? < command.since() {
        return Err(Error::Refused(format!(
            "zones of coordinators need cluster version {}",
            command.since()
        )));
    }
    propose(group, &AnyCommand::Added(command), deadline).await?.into_result().map(drop)
}
