//! Answers the calls to a shard's leader, from this node's replica of the shard.

use std::{ops::Deref, sync::Arc};

use quoring_api::{
    error::Error,
    ids::{GroupId, KeyRange, NodeId, Position},
};

use crate::{
    cluster::{
        consensus::group::Group,
        replica::{ShardReplica, shard::no_cells},
    },
    node::state::Node,
    runtime::tasks::spawn_blocking,
};

/// Returns this node's replica of a shard, or of the coordinator group.
pub(in crate::node) fn any_replica(node: &Node, group: GroupId) -> Result<Arc<Group>, Error> {
    node.host.get(group).ok_or_else(|| Error::WrongShard { epoch: node.epoch() })
}

/// Returns this node's replica of a shard.
pub(in crate::node) fn replica(node: &Node, group: GroupId) -> Result<ShardReplica, Error> {
    ShardReplica::of(any_replica(node, group)?).ok_or_else(no_cells)
}

pub(super) fn led_replica(node: &Node, group: GroupId) -> Result<ShardReplica, Error> {
    led(replica(node, group)?)
}

fn led<G: Deref<Target = Group>>(group: G) -> Result<G, Error> {
    if group.is_leader() { Ok(group) } else { Err(Error::NotLeader { leader: group.leader() }) }
}

/// Transfers a shard's leadership to another voter, as ordered by the coordinator.
pub(in crate::node) async fn transfer_leadership(
    node: &Node,
    group: GroupId,
    to: NodeId,
) -> Result<(), Error> {
    let group = led(any_replica(node, group)?)?;
    // The call ends at its deadline. A transfer that ended with it would neither hand over nor be taken back.
    let transfer =
        node.tasks.spawn("transfer a leadership", async move { group.transfer_leadership_to(to).await });
    transfer.await.ok().flatten().unwrap_or_else(|| Err(Error::Unavailable("this node is stopping".into())))
}

/// Returns the middle of a shard's data, or of its arc if it has none; `None` if all data has one position.
pub(in crate::node) async fn find_split_point(
    node: &Node,
    group: GroupId,
    key_range: KeyRange,
) -> Result<Option<Position>, Error> {
    let (group, store) = (led_replica(node, group)?, node.host.store().clone());
    let looked = spawn_blocking(move || group.split_point(key_range, || store.flush())).await;
    looked.map_err(|error| Error::Unavailable(error.to_string()))?
}
