//! Membership of the coordinator group: the two commands that change the map's list, and the checks that the
//! leader makes before it proposes one, based on its view of the group.
//!
//! The group's Raft members follow the map's list (`node::coordinator::membership`), so a change is under way
//! while the two differ. Nothing else records it, and a new leader continues from there.
//!
//! Invariants:
//! - a coordinator's number is assigned once, to one store, and its store never changes. A worker that
//!   becomes a coordinator, too, keeps its number;
//! - the list is never empty;
//! - a change applies only to the list that it was decided on: [`Command::AddCoordinator`] and
//!   [`Command::RemoveCoordinator`] name the members that the leader saw, and change nothing if the members
//!   have changed.
//!
//! [`Command::AddCoordinator`]: super::command::Command::AddCoordinator
//! [`Command::RemoveCoordinator`]: super::command::Command::RemoveCoordinator

use std::collections::{BTreeMap, BTreeSet};

use quoring_api::{
    error::Error,
    ids::{NodeId, StoreId},
};

use super::{
    command::Reply,
    state::{Changed, Refusal, State, bootstrapped, bump_epoch, refuse, take_number},
};
use crate::{
    quorum::is_majority,
    ring::map::{ClusterMap, Coordinator},
};

/// The most members of the coordinator group: more would only slow its writes.
pub const MAX_COORDINATORS: usize = 9;

/// The membership of the coordinator group, as its leader sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Membership {
    /// The voting members, of both halves of a joint configuration.
    pub voters: BTreeSet<NodeId>,
    /// The non-voting members.
    pub learners: BTreeSet<NodeId>,
    /// Whether the membership is joint or not committed yet.
    pub change_pending: bool,
    /// The coordinators that answer, including the leader.
    pub alive: BTreeSet<NodeId>,
    /// The coordinators that answer or were heard a moment ago: one missed answer makes none of them dead.
    pub heard: BTreeSet<NodeId>,
}

/// The reason why a coordinator may not be added or removed now.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ChangeDenied(String);

/// A pending change of a coordinator whose membership differs from the map.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberChange {
    /// It will vote, but does not yet.
    Adding,
    /// It still votes or learns, and will leave.
    Removing,
}

impl Membership {
    /// Returns the members that are being added or removed.
    pub fn changes(&self, map: &ClusterMap) -> BTreeMap<NodeId, MemberChange> {
        let adding = map.coordinators.keys().filter(|node| !self.voters.contains(node));
        let present = self.voters.iter().chain(&self.learners);
        let removing = present.filter(|node| !map.coordinators.contains_key(node));
        let adding = adding.map(|node| (*node, MemberChange::Adding));
        adding.chain(removing.map(|node| (*node, MemberChange::Removing))).collect()
    }

    /// Checks that a change may begin, which removes `out` if given. Only one change runs at a time. A member
    /// that does not vote yet, or is silent, may be removed at any time, though: the present change may be
    /// waiting for it forever.
    fn admit(&self, map: &ClusterMap, out: Option<NodeId>) -> Result<(), ChangeDenied> {
        let is_needed = |node| self.voters.contains(&node) && self.heard.contains(&node);
        if !self.change_pending && out.is_some_and(|node| !is_needed(node)) {
            return Ok(());
        }
        let told = match self.changes(map).into_iter().next() {
            Some((node, MemberChange::Adding)) => format!("coordinator {node} is being added"),
            Some((node, MemberChange::Removing)) => format!("coordinator {node} is being removed"),
            None if self.change_pending => "the members of the coordinator group are changing".to_owned(),
            None => return Ok(()),
        };
        Err(ChangeDenied(format!(
            "{told}; only one change can run at a time: wait until GET /cluster/coordinators shows no \
             changes, or remove or replace a coordinator that does not respond"
        )))
    }
}

/// Checks that the coordinator at `addr` with this store may become a member. Returns the member that it
/// replaces, if that one lost its directory.
pub fn may_add(
    map: &ClusterMap,
    membership: &Membership,
    addr: &str,
    store: StoreId,
) -> Result<Option<NodeId>, ChangeDenied> {
    let replaced = replaced(&map.coordinators, addr, store)?;
    membership.admit(map, replaced)?;
    // The new coordinator answers, and is part of the majority for the change from the start.
    let others = map.coordinators.keys().filter(|node| Some(**node) != replaced);
    majority(others.copied(), membership, 1).map_err(|(alive, count)| {
        ChangeDenied(format!(
            "the group would have no majority: {alive} of {count} coordinators would respond; \
            start the others first"
        ))
    })?;
    Ok(replaced)
}

/// Checks that the group can continue without a member: a majority of the others must answer.
pub fn may_remove(map: &ClusterMap, membership: &Membership, node: NodeId) -> Result<(), ChangeDenied> {
    if !map.coordinators.contains_key(&node) {
        return Ok(());
    }
    membership.admit(map, Some(node))?;
    let others = map.coordinators.keys().filter(|other| **other != node);
    majority(others.copied(), membership, 0).map_err(|(alive, count)| {
        ChangeDenied(format!(
            "removing coordinator {node} would lose the majority: {alive} of {count} remaining coordinators \
             would respond; start the others, or add another coordinator first"
        ))
    })
}

/// Checks that a majority of `members` answers, where `more` others that answer count as members. If not, the
/// error is how many answer, and of how many.
fn majority(
    members: impl Iterator<Item = NodeId>,
    membership: &Membership,
    more: usize,
) -> Result<(), (usize, usize)> {
    let (mut count, mut alive) = (more, more);
    for member in members {
        count += 1;
        alive += usize::from(membership.alive.contains(&member));
    }
    // Removing the last member leaves no group; the machine rejects that.
    if count == 0 || is_majority(alive, count) { Ok(()) } else { Err((alive, count)) }
}

/// Returns the member whose address now belongs to another store: its directory was lost.
fn replaced(
    coordinators: &BTreeMap<NodeId, Coordinator>,
    addr: &str,
    store: StoreId,
) -> Result<Option<NodeId>, ChangeDenied> {
    match coordinators.iter().find(|(_, known)| known.store == store || known.addr == addr) {
        Some((node, known)) if known.store == store => {
            Err(ChangeDenied(format!("{} is already a member: coordinator {node}", known.addr)))
        }
        found => Ok(found.map(|(node, _)| *node)),
    }
}

impl State {
    /// Finds a coordinator by its number or its `host:port`.
    pub fn coordinator(&self, which: &str) -> Option<NodeId> {
        let coordinators = &self.map.as_ref()?.coordinators;
        let number = which.parse().ok().map(NodeId).filter(|node| coordinators.contains_key(node));
        number.or_else(|| {
            coordinators.iter().find(|(_, coordinator)| coordinator.addr == which).map(|(node, _)| *node)
        })
    }

    /// Like [`State::coordinator`], with the error for a caller.
    pub fn require_coordinator(&self, which: &str) -> Result<NodeId, Error> {
        self.coordinator(which).ok_or_else(|| {
            Error::NotFound(format!("there is no coordinator {which}; GET /cluster/coordinators lists them"))
        })
    }

    /// Returns whether a number was assigned and does not belong to a coordinator. A state that lags behind
    /// may lack a worker that has become a coordinator since.
    pub fn was_removed(&self, node: NodeId) -> bool {
        self.map.as_ref().is_some_and(|map| node.0 < self.next_node && !map.coordinators.contains_key(&node))
    }

    pub(super) fn add_coordinator(
        &mut self,
        addr: &str,
        store: StoreId,
        expected_members: &BTreeSet<NodeId>,
        changed: &mut Changed,
    ) -> Result<Reply, Refusal> {
        let map = bootstrapped(&mut self.map)?;
        let cluster = map.cluster;
        if let Some((node, _)) =
            map.coordinators.iter().find(|(_, known)| known.store == store && known.addr == addr)
        {
            // A repeat of the same command, whose first reply was lost.
            return Ok(Reply::Joined { node: *node, cluster, epoch: map.epoch });
        }
        check_members(map, expected_members)?;
        let replaced =
            replaced(&map.coordinators, addr, store).or_else(|denied| refuse(denied.to_string()))?;
        if replaced.is_none() && map.coordinators.len() >= MAX_COORDINATORS {
            return refuse(format!(
                "the cluster already has the maximum of {MAX_COORDINATORS} coordinators; remove one first"
            ));
        }
        let worker = map.workers.iter().find(|(_, worker)| worker.store == store);
        let (node, next_node) = match worker {
            Some((node, _)) => (*node, self.next_node),
            None => take_number(self.next_node)?,
        };
        if let Some(replaced) = replaced {
            map.coordinators.remove(&replaced);
        }
        map.coordinators.insert(node, Coordinator { addr: addr.to_owned(), store });
        self.next_node = next_node;
        bump_epoch(map, changed);
        Ok(Reply::Joined { node, cluster, epoch: map.epoch })
    }

    pub(super) fn remove_coordinator(
        &mut self,
        node: NodeId,
        expected_members: &BTreeSet<NodeId>,
        changed: &mut Changed,
    ) -> Result<Reply, Refusal> {
        let map = bootstrapped(&mut self.map)?;
        if !map.coordinators.contains_key(&node) {
            return Err(Refusal::NotFound(format!(
                "there is no coordinator {node}; GET /cluster/coordinators lists them"
            )));
        }
        if map.coordinators.len() == 1 {
            return refuse(format!(
                "coordinator {node} is the only one, and the cluster needs one; add another coordinator first"
            ));
        }
        check_members(map, expected_members)?;
        map.coordinators.remove(&node);
        bump_epoch(map, changed);
        Ok(Reply::Done { epoch: map.epoch })
    }

    /// Changes a coordinator's address. Two may briefly share one in the map, if they have swapped addresses.
    pub(super) fn move_coordinator(
        &mut self,
        node: NodeId,
        store: StoreId,
        addr: &str,
        changed: &mut Changed,
    ) -> Result<Reply, Refusal> {
        let map = bootstrapped(&mut self.map)?;
        let Some(known) = map.coordinators.get_mut(&node).filter(|known| known.store == store) else {
            return refuse(format!("coordinator {node} is not a member, or has another directory"));
        };
        if known.addr != addr {
            addr.clone_into(&mut known.addr);
            bump_epoch(map, changed);
        }
        Ok(Reply::Done { epoch: map.epoch })
    }
}

fn check_members(map: &ClusterMap, expected_members: &BTreeSet<NodeId>) -> Result<(), Refusal> {
    if map.coordinators.keys().eq(expected_members) {
        return Ok(());
    }
    refuse("the coordinators have changed in the meantime; check GET /cluster/coordinators and try again")
}
