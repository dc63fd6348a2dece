//! A replica of either kind whose group has lost its majority: what it has, and how it becomes the only
//! voter. [`quoring_core::coordinator::recovery`] says when that is safe.

use quoring_api::{
    error::Error,
    ids::{NodeId, StoreId},
};
use quoring_core::{
    coordinator::recovery::{
        steps::Force,
        survey::{EntryId, Log},
    },
    ring::map::ClusterMap,
};

use super::coordinator::CoordinatorReplica;
use crate::cluster::consensus::{
    group::{Group, recovery::LogOutline},
    types::LogId,
};

/// Returns a log id as a survey of replicas reports it.
pub(crate) fn entry_id(id: LogId) -> EntryId {
    EntryId { term: id.leader_id.term, leader: NodeId(id.leader_id.node_id), index: id.index }
}

/// Describes a replica's log; `None` if the replica has stopped.
pub async fn describe_log(group: &Group) -> Option<Log> {
    let LogOutline { committed, tail, voters, members, leads } = group.outline_log().await?;
    Some(Log {
        committed: committed.map(entry_id),
        tail: tail.into_iter().map(entry_id).collect(),
        voters,
        members: members.into_iter().map(|(id, node)| (id, (node.addr, StoreId(node.store)))).collect(),
        leads,
    })
}

/// Makes a replica, whose node is at `addr`, the only voter, and commits all of its log that agrees with
/// `known`, the newest map. Durable on return.
pub async fn force(group: &Group, order: &Force, addr: String, known: ClusterMap) -> Result<(), Error> {
    let is_surveyed = |last: Option<LogId>| last.map(entry_id) == order.last;
    let fork = async {
        match CoordinatorReplica::of(group) {
            Some(replica) => replica.find_fork(order, known).await,
            None => Ok(None),
        }
    };
    group.become_only_voter(addr, order.term, &order.commands, is_surveyed, fork).await
}
