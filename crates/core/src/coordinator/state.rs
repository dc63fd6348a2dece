//! The coordinator group's state: the map, the members of the cluster, and the numbers already assigned.
//! Commands change it ([`super::machine`]) and report which of its records ([`super::records`]) have changed.
//!
//! Invariants:
//! - [`ClusterMap::check`] holds after every command;
//! - a node number is assigned once, to one store, and never again. A worker and a coordinator with one
//!   store are one node and have one number;
//! - a worker joins only with the store incarnation that joined last, or with a higher one;
//! - a worker that joins with a number has that number, or is the coordinator with that number, or was
//!   removed and never joins again;
//! - the replicas of a shard change only after its group is known to be initialized. Until then, some of them
//!   may have initialized it already, with the map's replicas as members. A new shard that cannot be
//!   initialized is recreated with other replicas, in another group with its own number.

use std::collections::{BTreeMap, BTreeSet};

use quoring_api::{
    command::Timestamp,
    error::Error,
    ids::{Epoch, GroupId, Incarnation, NodeId, Position, WorkerId},
};

use super::{backups::Backups, command::Reply, standby::Standby, verification::runs::Verification};
use crate::{
    auth::TokenId,
    config::{ClusterOptions, Schedule, ScheduleMemory, WithOptions},
    ring::map::{ClusterMap, Coordinator, Shard, Worker},
};

/// The most ids that only ping.
pub const MAX_PINGED: usize = 10_000;

/// The error message when [`MAX_PINGED`] is reached.
pub const TOO_MANY_PINGED: &str = "10000 ids that never joined are registered, and all are active; ids that \
    stop pinging make room, or remove some with DELETE /cluster/workers/ID";

/// The most workers that have joined: ten times as many as placement is designed and tested for.
pub const MAX_WORKERS: usize = 10_000;

/// The most shards of a cluster: the number that placement is designed for.
pub const MAX_SHARDS: usize = 100_000;

/// The most names of removed workers that are kept; they are for display only.
pub const MAX_REMOVED: usize = 1_000;

/// An id that pings and has not joined.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Pinged {
    /// `host:port`.
    pub addr: String,
    /// When it was registered, or last changed its address.
    pub since: Timestamp,
}

/// A merge that was begun. The map shows how it has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Merge {
    /// The only epoch in which it is under way.
    pub epoch: Epoch,
    /// The two shards, in ring order.
    pub sources: [GroupId; 2],
    /// The target: the group that is to replace them.
    pub into: GroupId,
}

/// What operators have done to the shards while `auto_shards` was on. The automation does not undo it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Manual {
    /// The positions of their splits. Each is the start of a shard, unless a recovery has lost that split.
    pub(super) splits: BTreeSet<Position>,
    /// The number of workers at their last merge.
    pub(super) merged_at_workers: Option<u64>,
}

/// The replicated state of the coordinator group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct State {
    /// The map; `None` before the bootstrap.
    pub(super) map: Option<ClusterMap>,
    /// The options of the map. They change only together with its epoch.
    pub(super) options: ClusterOptions,
    /// The ids that only ping.
    pub(super) pinged: BTreeMap<WorkerId, Pinged>,
    /// The last removed workers, for display: a worker appears in moves until its shards have dropped it.
    /// Those that are still coordinators are all here, so that they do not join again.
    pub(super) removed: BTreeMap<NodeId, WorkerId>,
    /// The store incarnation with which each worker last joined.
    pub(super) incarnations: BTreeMap<NodeId, Incarnation>,
    /// When each token was last used.
    pub(super) last_used: BTreeMap<TokenId, Timestamp>,
    /// The comparison of replicas.
    pub(super) verification: Verification,
    /// The backup jobs.
    pub(super) backups: Backups,
    pub(super) standby: Option<Standby>,
    /// The last merges, oldest first.
    pub(super) merges: Vec<Merge>,
    /// The empty groups that a restore has replaced, which the workers wipe. A cluster adopts another
    /// partitioner only once, so these are at most [`MAX_SHARDS`].
    pub(super) replaced_groups: BTreeSet<GroupId>,
    /// The splits and merges of operators.
    pub(super) manual: Manual,
    /// The next node number to assign.
    pub(super) next_node: u64,
    /// The next group number to assign.
    pub(super) next_group: u64,
    /// `map.workers` by id.
    pub(super) by_id: BTreeMap<WorkerId, NodeId>,
    /// `map.shards` by group.
    pub(super) by_group: BTreeMap<GroupId, Position>,
}

/// Identifies a record.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Record {
    /// The cluster's identity, settings, coordinators, epoch and counters.
    Header,
    /// A worker.
    Worker(NodeId),
    /// A shard, by the start of its key range.
    Shard(Position),
    /// An id that only pings.
    Pinged(WorkerId),
    /// The name of a removed worker.
    Removed(NodeId),
    /// The last incarnation of a worker's store.
    Incarnation(NodeId),
    /// A token and its last use, by its name.
    Token(String),
    /// The latest run that compares replicas.
    Run,
    /// The last verdict on a shard, by the start of its key range.
    Verdict(Position),
    /// The last merges, and the groups that a restore has replaced.
    Merges,
    /// An operator's split, by its position.
    ManualSplit(Position),
    /// An operator's last merge.
    ManualMerge,
    /// A backup job, by its sequence number.
    Backup(u64),
}

/// The records that a command changed, added or removed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Changed {
    records: BTreeSet<Record>,
    /// The released [`Record`] cannot name the record of a standby.
    pub(super) has_standby: bool,
}

impl Changed {
    pub(super) fn add(&mut self, record: Record) {
        self.records.insert(record);
    }

    pub(super) fn add_standby(&mut self) {
        self.has_standby = true;
    }

    /// Adds the changes of another command.
    pub fn merge(&mut self, other: Changed) {
        self.records.extend(other.records);
        self.has_standby |= other.has_standby;
    }

    /// Returns whether nothing changed.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty() && !self.has_standby
    }

    /// Returns whether the map changed, and with it its epoch.
    pub fn map_changed(&self) -> bool {
        self.records.contains(&Record::Header)
    }

    /// Returns the records, in the order of their keys.
    pub fn iter(&self) -> impl Iterator<Item = &Record> {
        self.records.iter()
    }
}

/// The reason why a command changes nothing.
pub(super) enum Refusal {
    Refused(String),
    NotFound(String),
    /// The worker's store had this durable sequence number before it was rolled back.
    RolledBack(u64),
}

impl From<Refusal> for Reply {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Refused(message) => Self::Refused(message),
            Refusal::NotFound(message) => Self::NotFound(message),
            Refusal::RolledBack(durable_seq) => Self::RolledBack { durable_seq },
        }
    }
}

pub(super) fn refuse<T>(message: impl Into<String>) -> Result<T, Refusal> {
    Err(Refusal::Refused(message.into()))
}

impl State {
    /// Returns the map; `None` before the bootstrap.
    pub fn map(&self) -> Option<&ClusterMap> {
        self.map.as_ref()
    }

    /// Returns the map, or the error for a caller before the bootstrap.
    pub fn require_map(&self) -> Result<&ClusterMap, Error> {
        self.map().ok_or_else(not_bootstrapped)
    }

    /// Returns something of the map together with the options of the same epoch.
    pub fn with_options<T>(&self, read: impl FnOnce(&ClusterMap) -> T) -> Result<WithOptions<T>, Error> {
        Ok(WithOptions::new(read(self.require_map()?), self.options.clone()))
    }

    /// Returns a shard by its group, or the error for a caller.
    pub fn require_shard(&self, group: GroupId) -> Result<(Position, &Shard), Error> {
        self.shard(group)
            .ok_or_else(|| Error::NotFound(format!("there is no shard {group}; GET /cluster lists them")))
    }

    /// Returns the comparison of replicas.
    pub fn verification(&self) -> &Verification {
        &self.verification
    }

    /// Returns the merge that is under way.
    pub fn merge(&self) -> Option<Merge> {
        let epoch = self.map()?.epoch;
        self.merges.last().copied().filter(|merge| merge.epoch == epoch)
    }

    /// Returns the backup jobs.
    pub fn backups(&self) -> &Backups {
        &self.backups
    }

    /// Returns the setting `home_zones`.
    #[doc(hidden)]
    pub fn home_zones(&self) -> Vec<String> {
        self.options.home_zones()
    }

    /// Returns the schedule of backups.
    pub fn backup_schedule(&self) -> Option<Schedule> {
        self.options.backup_schedule()
    }

    #[doc(hidden)]
    pub fn schedule_memory(&self) -> ScheduleMemory {
        self.options.schedule_memory()
    }

    /// Returns the ids that ping and have not joined.
    pub fn pinged(&self) -> &BTreeMap<WorkerId, Pinged> {
        &self.pinged
    }

    /// Returns whether a number was assigned, belongs to no worker, and never will again.
    pub fn is_decommissioned(&self, node: NodeId) -> bool {
        let is_vacant = |map: &ClusterMap| node.0 < self.next_node && !map.workers.contains_key(&node);
        self.map.as_ref().is_some_and(|map| is_vacant(map) && !may_also_work(map, &self.removed, node))
    }

    /// Returns a joined worker by its name.
    pub fn worker(&self, id: &WorkerId) -> Option<(NodeId, &Worker)> {
        let node = *self.by_id.get(id)?;
        Some((node, self.map.as_ref()?.workers.get(&node)?))
    }

    /// Returns a shard by its group.
    pub fn shard(&self, group: GroupId) -> Option<(Position, &Shard)> {
        let start = *self.by_group.get(&group)?;
        Some((start, self.map.as_ref()?.shards.get(&start)?))
    }
}

/// The error while the group has no map.
pub fn not_bootstrapped() -> Error {
    Error::Unavailable("the cluster is being initialized".into())
}

pub(super) fn bootstrapped(map: &mut Option<ClusterMap>) -> Result<&mut ClusterMap, Refusal> {
    map.as_mut().ok_or_else(|| {
        Refusal::Refused("the cluster is not initialized yet; wait until its coordinators are up".to_owned())
    })
}

/// Returns the next node number, and the one to assign after it.
pub(super) fn take_number(next_node: u64) -> Result<(NodeId, u64), Refusal> {
    match next_node.checked_add(1) {
        Some(after) => Ok((NodeId(next_node), after)),
        None => refuse("all node numbers have been used"),
    }
}

/// Rejects a command that was decided on an older map, which may no longer hold.
pub(super) fn refuse_stale<T>(
    present: Epoch,
    judged: Epoch,
    operation: &str,
    id: &WorkerId,
) -> Result<T, Refusal> {
    refuse(format!(
        "the map has changed: it is at epoch {present}, but the {operation} of worker {id} was checked at epoch \
         {judged}; try again"
    ))
}

pub(super) fn bump_epoch(map: &mut ClusterMap, changed: &mut Changed) {
    map.epoch = Epoch(map.epoch.0 + 1);
    changed.add(Record::Header);
}

/// Returns whether a number belongs to a coordinator that may become a worker, too.
pub(super) fn may_also_work(map: &ClusterMap, removed: &BTreeMap<NodeId, WorkerId>, node: NodeId) -> bool {
    map.coordinators.contains_key(&node) && !removed.contains_key(&node)
}

/// Records the name of a removed worker. Beyond [`MAX_REMOVED`], drops the oldest name of a node that is no
/// coordinator.
pub(super) fn record_removed(
    removed: &mut BTreeMap<NodeId, WorkerId>,
    coordinators: &BTreeMap<NodeId, Coordinator>,
    node: NodeId,
    id: WorkerId,
    changed: &mut Changed,
) {
    changed.add(Record::Removed(node));
    removed.insert(node, id);
    if removed.len() > MAX_REMOVED
        && let Some(oldest) = removed.keys().copied().find(|node| !coordinators.contains_key(node))
    {
        removed.remove(&oldest);
        changed.add(Record::Removed(oldest));
    }
}

/// Removes a node from every shard's replicas, present and outgoing. It must not be the only replica of any.
pub(super) fn remove_replicas(map: &mut ClusterMap, node: NodeId, changed: &mut Changed) {
    for (start, shard) in &mut map.shards {
        let count = shard.replicas.len() + shard.outgoing.len();
        shard.replicas.retain(|replica| *replica != node);
        shard.outgoing.retain(|replica| *replica != node);
        if shard.replicas.len() + shard.outgoing.len() < count {
            changed.add(Record::Shard(*start));
        }
    }
}
