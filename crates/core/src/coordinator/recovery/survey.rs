//! What the nodes that answer have, and which groups are lost by that.

use std::collections::{BTreeMap, BTreeSet};

use quoring_api::{
    command::{Timestamp, Version},
    ids::{GroupId, KeyRange, NodeId, Position, StoreId},
};
use serde::{Deserialize, Serialize};

use crate::{
    quorum::has_quorum,
    ring::map::{ClusterMap, IndexedMap, Shard},
};

/// Identifies a log entry. Of two logs, Raft elects the one whose last id is greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EntryId {
    /// The term of the leader that proposed it.
    pub term: u64,
    /// That leader.
    pub leader: NodeId,
    pub index: u64,
}

/// The `host:port` and the store of each of some nodes.
pub type Members = BTreeMap<NodeId, (String, StoreId)>;

/// The log of a running replica.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Log {
    /// The last entry that the replica knows to be committed.
    pub committed: Option<EntryId>,
    /// Of the entries after that, the last one of each leader, in order.
    pub tail: Vec<EntryId>,
    /// The voters of its latest membership: two sets if that is joint.
    pub voters: Vec<BTreeSet<NodeId>>,
    /// The voters and the learners.
    pub members: Members,
    /// Whether it leads, and has applied an entry of its own term.
    pub leads: bool,
}

impl Log {
    /// Returns the last entry.
    pub fn last(&self) -> Option<EntryId> {
        self.tail.last().copied().or(self.committed)
    }

    /// Returns whether the log has a committed entry. It does if it has a later one of the same leader.
    fn has(&self, entry: EntryId) -> bool {
        let of_its_leader = self.tail.iter().filter(|id| (id.term, id.leader) == (entry.term, entry.leader));
        self.committed.iter().chain(of_its_leader).any(|id| id.index >= entry.index)
    }

    pub(super) fn is_voter(&self, node: NodeId) -> bool {
        self.voters.iter().any(|voters| voters.contains(&node))
    }
}

/// Whether a replica runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaState {
    /// It does.
    Running(Log),
    /// It is on the disk, and does not run. Or it is a coordinator's, and still applies its log.
    Stopped,
    /// It waits for another replica's state, which must reach this index.
    Stateless(u64),
    /// Only its vote and its floor are left.
    Wiped,
}

/// What a shard's replica has applied.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applied {
    /// Its arc; `None` before its first split.
    pub key_range: Option<KeyRange>,
    /// The last version.
    pub version: Version,
    /// The time of the last entry.
    pub time: Timestamp,
}

impl Applied {
    /// Returns whether no split has taken away a position that the shard once had.
    fn contains(&self, position: Position) -> bool {
        self.key_range.is_none_or(|arc| arc.contains(position))
    }
}

/// What a node has of a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// The term of its vote.
    pub term: u64,
    pub floor: Option<EntryId>,
    /// Whether it runs.
    pub state: ReplicaState,
    /// Empty for the coordinator group.
    pub applied: Applied,
}

impl Replica {
    pub(super) fn log(&self) -> Option<&Log> {
        if let ReplicaState::Running(log) = &self.state { Some(log) } else { None }
    }
}

/// The answer of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub store: StoreId,
    pub map: ClusterMap,
    /// The stores that it refuses, by its disk.
    pub given_up: BTreeSet<StoreId>,
    /// Its replicas, also those that its map lacks.
    pub replicas: BTreeMap<GroupId, Replica>,
    /// Whether a verification has found its state to be wrong.
    pub diverged: bool,
}

/// Where the state of a lost group comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// The replica on this node.
    Replica(NodeId),
    /// This node's replica of a shard that it was split from. That replica has not applied the split.
    Ancestor(GroupId, NodeId),
    /// No copy is left.
    Nothing,
}

/// Whether a group needs a recovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Health {
    /// It has a leader, or gets one by itself.
    Sound,
    /// That depends on the replica on this node, which does not run.
    Unknown(NodeId),
    Lost(Source),
}

/// The answers of all nodes.
#[derive(Debug)]
pub struct Survey {
    /// The newest of their maps.
    pub map: IndexedMap,
    /// The `host:port` and the store of a coordinator that waits to be added.
    pub vacant: Option<(String, StoreId)>,
    /// The survivors. Their replicas are in `replicas`.
    pub(super) alive: BTreeMap<NodeId, Report>,
    /// The stores that any node refuses.
    pub(super) given_up: BTreeSet<StoreId>,
    replicas: BTreeMap<GroupId, BTreeMap<NodeId, Replica>>,
}

impl Survey {
    /// Joins the answers; `None` if there is none. A node that another one has abandoned is no survivor.
    pub fn new(mut alive: BTreeMap<NodeId, Report>) -> Option<Self> {
        let given_up = alive.values().flat_map(|report| report.given_up.union(&report.map.given_up));
        let given_up: BTreeSet<StoreId> = given_up.copied().collect();
        alive.retain(|_, report| !given_up.contains(&report.store));
        let map = alive.values().map(|report| &report.map).max_by_key(|map| map.epoch)?.clone();
        let mut replicas: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
        for (node, report) in &mut alive {
            for (group, replica) in std::mem::take(&mut report.replicas) {
                replicas.entry(group).or_default().insert(*node, replica);
            }
        }
        Some(Self { map: IndexedMap::new(map), vacant: None, alive, given_up, replicas })
    }

    /// Returns the survivors.
    pub fn survivors(&self) -> impl Iterator<Item = NodeId> {
        self.alive.keys().copied()
    }

    /// Returns every node that the map or a replica names, and that is not abandoned.
    pub fn nodes(&self) -> Members {
        let mut nodes: Members = self.groups().flat_map(|group| self.members(group)).collect();
        nodes.extend(self.map.workers.keys().filter_map(|node| self.in_map(*node)));
        nodes.retain(|_, (_, store)| !self.given_up.contains(store));
        nodes
    }

    /// Returns whether no coordinator has survived with a replica, not even an empty one.
    pub fn needs_vacant(&self) -> bool {
        self.surviving_coordinator().is_none()
    }

    pub(super) fn surviving_coordinator(&self) -> Option<NodeId> {
        let held = self.replicas(GroupId::COORDINATOR).filter(|(_, held)| held.state != ReplicaState::Wiped);
        held.map(|(node, _)| node).find(|node| self.map.coordinators.contains_key(node))
    }

    pub(super) fn is_alive(&self, node: &NodeId) -> bool {
        self.alive.contains_key(node)
    }

    /// Returns the coordinator group, and then the shards in ring order.
    pub(super) fn groups(&self) -> impl Iterator<Item = GroupId> {
        [GroupId::COORDINATOR].into_iter().chain(self.map.shards.values().map(|shard| shard.group))
    }

    pub(super) fn key_range(&self, group: GroupId) -> Option<KeyRange> {
        self.map.shard(group).map(|(start, _)| self.map.key_range(start))
    }

    pub(super) fn replicas(&self, group: GroupId) -> impl Iterator<Item = (NodeId, &Replica)> {
        self.replicas.get(&group).into_iter().flatten().map(|(node, replica)| (*node, replica))
    }

    pub(super) fn replica(&self, group: GroupId, node: NodeId) -> Option<&Replica> {
        self.replicas.get(&group)?.get(&node)
    }

    pub(super) fn logs(&self, group: GroupId) -> impl Iterator<Item = (NodeId, &Log)> {
        self.replicas(group).filter_map(|(node, replica)| Some((node, replica.log()?)))
    }

    /// Returns every node that may have a copy of a group, by the map or by any replica.
    pub(super) fn members(&self, group: GroupId) -> Members {
        let mut listed: Vec<NodeId> = match self.map.shard(group) {
            Some((_, shard)) => [&shard.replicas[..], &shard.outgoing].concat(),
            None => self.map.coordinators.keys().copied().collect(),
        };
        let mut members: Members = self.logs(group).flat_map(|(_, log)| log.members.clone()).collect();
        listed.extend(members.keys().copied().chain(self.logs(group).map(|(node, _)| node)));
        members.extend(listed.into_iter().filter_map(|node| self.in_map(node)));
        members
    }

    fn in_map(&self, node: NodeId) -> Option<(NodeId, (String, StoreId))> {
        let worker = self.map.workers.get(&node).map(|worker| (worker.addr.clone(), worker.store));
        let coordinator = || self.map.coordinators.get(&node).map(|known| (known.addr.clone(), known.store));
        Some((node, worker.or_else(coordinator)?))
    }

    pub(super) fn health(&self, group: GroupId) -> Health {
        if let Some(health) = self.health_by_replicas(group) {
            return health;
        }
        let Some((start, shard)) = self.map.shard(group) else { return Health::Lost(Source::Nothing) };
        if !shard.initialized && shard.parent.is_none() {
            // It has served nothing, and the coordinators create it anew where they have to.
            return Health::Sound;
        }
        let mut ancestors = self.ancestors(group);
        let Some((ancestor, health)) = ancestors.find_map(|id| Some((id, self.health_by_replicas(id)?)))
        else {
            return Health::Lost(Source::Nothing);
        };
        let best = self.best(ancestor).and_then(|node| self.replica(ancestor, node));
        let is_split = best.and_then(|best| best.applied.key_range).is_some_and(|arc| !arc.contains(start));
        match health {
            Health::Sound | Health::Lost(_) if is_split => Health::Lost(Source::Nothing),
            Health::Lost(Source::Replica(node)) => Health::Lost(Source::Ancestor(ancestor, node)),
            health => health,
        }
    }

    /// Returns `None` if no survivor has a copy.
    fn health_by_replicas(&self, group: GroupId) -> Option<Health> {
        if self.logs(group).any(|(node, log)| self.is_electable(group, node, log)) {
            return Some(Health::Sound);
        }
        match self.replicas(group).find(|(_, replica)| replica.state == ReplicaState::Stopped) {
            Some((node, _)) => Some(Health::Unknown(node)),
            None => self.best(group).map(|node| Health::Lost(Source::Replica(node))),
        }
    }

    /// Returns whether the survivors alone may elect a replica, by the membership that it knows.
    fn is_electable(&self, group: GroupId, node: NodeId, log: &Log) -> bool {
        let reaches =
            |index| self.logs(group).any(|(_, log)| log.committed.is_some_and(|id| id.index >= index));
        let votes = |voter: &NodeId| match self.replica(group, *voter) {
            None => self.is_alive(voter) && self.will_start(group, *voter),
            Some(Replica { state: ReplicaState::Stateless(index), .. }) => reaches(*index),
            Some(replica) => replica.floor.max(replica.log().and_then(Log::last)) <= log.last(),
        };
        log.is_voter(node) && votes(&node) && has_quorum(&log.voters, votes)
    }

    /// Returns whether a node gets the replica that it lacks: by the map, or by a split.
    fn will_start(&self, group: GroupId, node: NodeId) -> bool {
        let Some((start, shard)) = self.map.shard(group) else {
            return self.map.coordinators.contains_key(&node);
        };
        let forks = |held: &Replica| held.log().is_some() && held.applied.contains(start);
        shard.replicas.contains(&node)
            || shard.outgoing.contains(&node)
            || self.ancestors(group).any(|ancestor| self.replica(ancestor, node).is_some_and(forks))
    }

    /// Returns the shards that one was split from, its parent first, up to one that was merged away.
    pub(super) fn ancestors(&self, group: GroupId) -> impl Iterator<Item = GroupId> {
        let parent =
            |group: &GroupId| self.map.shard(*group)?.1.parent.filter(|id| self.map.shard(*id).is_some());
        std::iter::successors(Some(group), parent).skip(1)
    }

    /// Returns whether a shard is lost, and no survivor has ever had all of its data.
    pub(super) fn lacks_copy(&self, group: GroupId) -> bool {
        let (group, node) = match self.health(group) {
            Health::Lost(Source::Replica(node)) => (group, node),
            Health::Lost(Source::Ancestor(ancestor, node)) => (ancestor, node),
            health => return health == Health::Lost(Source::Nothing),
        };
        // A new replica may not have reached the entry that added it, or the one that ended a restore.
        self.replica(group, node).is_some_and(|held| {
            held.log().is_some_and(|log| !log.is_voter(node) && !log.members.contains_key(&node))
                || (self.map.restore.is_some() && held.applied.version == 0)
        })
    }

    /// If a shard's data is left only in a copy of an ancestor, and forcing that ancestor may drop it,
    /// returns the ancestor and the reason.
    pub(super) fn split_risk(&self, group: GroupId) -> Option<(GroupId, String)> {
        let (start, _) = self.map.shard(group)?;
        match self.health(group) {
            // The real split may be in the tail. A store forks no group that it knows, and drops its keys.
            Health::Lost(Source::Ancestor(ancestor, node)) if self.replica(group, node).is_some() => {
                let has_tail = !self.replica(ancestor, node)?.log()?.tail.is_empty();
                let why = format!("node {node} has begun it empty, and cannot split it off shard {ancestor}");
                has_tail.then_some((ancestor, why))
            }
            Health::Lost(Source::Nothing) => self.ancestors(group).find_map(|ancestor| {
                let (node, _) = self.replicas(ancestor).find(|(_, held)| {
                    held.log().and_then(Log::last).is_some() && held.applied.contains(start)
                })?;
                Some((ancestor, format!("it is only in an older copy of shard {ancestor}, on node {node}")))
            }),
            _ => None,
        }
    }

    /// Returns a shard that may have been in a merge with the next one, and a silent worker that alone may
    /// know how that ended. A target serves, and a source thaws, by the map of its leader.
    pub(super) fn merge_risk(&self, dead: &Members) -> Option<(GroupId, NodeId)> {
        let strays: Vec<GroupId> = self.strays().collect();
        let silent = |shard: &Shard| {
            shard.replicas.iter().copied().filter(|node| !self.is_alive(node)).find(|node| {
                // Abandoning the majority of a shard accepts the loss of its last writes.
                self.map.workers.get(node).is_some_and(|worker| !self.given_up.contains(&worker.store))
                    && (!dead.contains_key(node) || self.health(shard.group) == Health::Sound)
            })
        };
        let mut pairs = self.map.shards.iter().zip(self.map.shards.values().skip(1));
        pairs.find_map(|((start, lower), upper)| {
            let node = silent(lower).or_else(|| silent(upper))?;
            // Every worker of the lower shard has the target before the commit, applied or not.
            let may_have_target = |worker: &NodeId| {
                let newer = strays.iter().filter(|id| **id > lower.group);
                let mut copies = newer.filter_map(|id| self.replica(*id, *worker));
                !self.is_alive(worker)
                    || copies.any(|held| held.applied.key_range.is_none_or(|arc| arc.start == *start))
            };
            lower.replicas.iter().all(may_have_target).then_some((lower.group, node))
        })
    }

    /// Returns the survivor whose log is kept. The highest last entry alone is not enough: it may be that of
    /// a deposed leader, in the place of an older one that was committed later (figure 8 of the Raft paper).
    fn best(&self, group: GroupId) -> Option<NodeId> {
        let is_listed = |(node, _): &(NodeId, &Log)| match group {
            GroupId::COORDINATOR => self.map.coordinators.contains_key(node),
            _ => self.map.workers.contains_key(node),
        };
        let logs = || self.logs(group).filter(is_listed);
        let committed = logs().filter_map(|(_, log)| log.committed).max();
        let complete = logs().filter(|(_, log)| committed.is_none_or(|entry| log.has(entry)));
        // Of equal, sound copies the leader's is kept, so that the choice stays while it replicates.
        let ranks = complete.filter_map(|(node, log)| {
            // A new replica of the parent forks an equal copy, which would not count as a whole one.
            let is_member = log.is_voter(node) || log.members.contains_key(&node);
            log.last().map(|last| (last, !self.alive[&node].diverged, last.leader == node, is_member, node))
        });
        ranks.max().map(|(.., node)| node)
    }

    /// Returns the groups that survivors have and the map lacks.
    pub(super) fn strays(&self) -> impl Iterator<Item = GroupId> {
        self.replicas.keys().copied().filter(|id| self.map.shard(*id).is_none())
    }
}
