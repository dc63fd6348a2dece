//! Commands that change the coordinator group's state. The encoding (postcard) is part of its log's format:
//! variants are only appended, each with the cluster version that it needs (`replica/gate.rs`).

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use quoring_api::{
    command::Timestamp,
    error::Error,
    format::ClusterVersion,
    ids::{ClusterId, Epoch, GroupId, Incarnation, NodeId, Position, StoreId, WorkerId},
};
use serde::{Deserialize, Serialize};

use super::{backups, verification::runs::Event};
use crate::{
    auth::{Change, Credential, TokenId},
    config::Settings,
    ring::{
        map::{ClusterMap, Coordinator, Shard},
        restore::Step,
    },
};

/// A change of the cluster's metadata.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Bootstraps the cluster: the first command of its life. A repeat changes nothing; any other bootstrap
    /// is rejected.
    Bootstrap {
        /// The cluster's permanent identity.
        cluster: ClusterId,
        /// The cluster's settings.
        settings: Settings,
        /// The coordinators. Their node numbers are the first ones assigned.
        coordinators: BTreeMap<NodeId, Coordinator>,
        /// Whether the cluster awaits a restore.
        restore: bool,
    },
    /// Registers a worker as a node, at its first start and after a change.
    Join {
        /// The worker's name.
        id: WorkerId,
        /// The worker's store.
        store: StoreId,
        /// `host:port`.
        addr: String,
        /// The worker's failure zone.
        zone: Option<String>,
        /// The node number that the worker got earlier; `None` if it never learned of one.
        node: Option<NodeId>,
        /// Retires the worker that had this id with another store. The leader sets it if that worker is
        /// silent and every shard has a majority without it. The value is the epoch of the map that this was
        /// decided on; rejected if that is not the current one.
        replace: Option<Epoch>,
        /// The current incarnation of the worker's store.
        incarnation: Incarnation,
    },
    /// Registers an id that only pings.
    Ping {
        /// The name that pings.
        id: WorkerId,
        /// `host:port`.
        addr: String,
        /// Inactive ids that only pinged, removed to make room for this one.
        forget: Vec<WorkerId>,
    },
    /// Places shards: changes their replicas, or creates the first ones if there are none yet.
    Place {
        /// The epoch of the map that the plan was made from; rejected if it is not the current one.
        epoch: Epoch,
        /// The planned shards by the start of their key ranges. New ones are [`Shard::UNASSIGNED`]. The
        /// workers that they replace are added to the outgoing ones.
        shards: Vec<(Position, Shard)>,
    },
    /// Marks shards whose Raft groups are initialized.
    MarkInitialized {
        /// The shards.
        groups: Vec<GroupId>,
    },
    /// Starts or cancels draining a worker: moving all its replicas elsewhere.
    Drain {
        worker: WorkerId,
        /// Whether to drain it.
        draining: bool,
        /// The epoch of the map that this was decided on; a drain is rejected if it is not the current one.
        epoch: Epoch,
    },
    /// Removes a worker, or an id that only pinged, permanently.
    Remove {
        worker: WorkerId,
        /// The epoch of the map that this was decided on. For a worker that has joined, rejected if it is not
        /// the current one.
        epoch: Epoch,
    },
    /// Adds an empty coordinator to the group, under a new number. If its address is a member's, it replaces
    /// that member.
    AddCoordinator {
        /// `host:port`.
        addr: String,
        /// The coordinator's store.
        store: StoreId,
        /// The members that this was decided on; rejected if they have changed.
        expected_members: BTreeSet<NodeId>,
    },
    /// Removes a coordinator from the group permanently.
    RemoveCoordinator {
        /// The coordinator's number.
        node: NodeId,
        /// The members that this was decided on; rejected if they have changed.
        expected_members: BTreeSet<NodeId>,
    },
    /// Moves the upper part of a shard's key range to a new shard on the same workers.
    Split {
        /// The epoch of the map that this was decided on; rejected if it is not the current one.
        epoch: Epoch,
        /// The shard.
        group: GroupId,
        /// Where the new shard begins.
        at: Position,
    },
    /// Changes the address of a coordinator.
    MoveCoordinator {
        /// The coordinator's number.
        node: NodeId,
        /// The coordinator's store; rejected if the number belongs to another store.
        store: StoreId,
        /// `host:port`.
        addr: String,
    },
    /// Changes the tokens, or whether they are required.
    Auth {
        /// The token of the caller; rejected unless it has every right, or none is required.
        by: Option<Credential>,
        change: Change,
    },
    /// Records when tokens were used.
    RecordUses {
        /// The last use of each.
        uses: BTreeMap<TokenId, Timestamp>,
    },
    /// Changes a backup job.
    Backup(backups::Change),
    /// Replaces the map after the group has lost its majority. Node and group numbers jump.
    Refound {
        /// The epoch that `map` was made from. Later changes in the log are kept.
        base: Epoch,
        /// The newest map that has survived, with a far higher epoch and without the dead coordinators.
        map: Box<ClusterMap>,
    },
    /// Changes the map for a recovery, without the rules that protect majorities.
    Mend(RepairMap),
    /// Takes a step of the restore.
    Restore {
        /// The fingerprint of the backup.
        backup: u128,
        step: Step,
    },
    /// Replaces the settings, except for the version.
    ChangeSettings(Box<SettingsChange>),
    /// Raises the active cluster version.
    RaiseVersion {
        /// The new version.
        to: ClusterVersion,
        /// The nodes that support it; rejected if the cluster has any other.
        supported_by: BTreeSet<NodeId>,
    },
    /// Records a step of the comparison of replicas.
    Verify(Event),
    /// Applies the operations of a plan one after the other; rejected as a whole if one of them is.
    Batch {
        /// The epoch of the map that the plan was made on; rejected if it is not the current one.
        epoch: Epoch,
        orders: Vec<Operation>,
    },
    /// Begins or ends a merge of two shards.
    Merge(MergeEvent),
    /// Splits or merges for `auto_shards`. It is not recorded as the decision of an operator.
    Scale(Scaling),
}

/// A split or a merge that the cluster has decided on by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Scaling {
    /// As [`Command::Split`].
    Split { epoch: Epoch, group: GroupId, at: Position },
    /// As [`MergeEvent::Begin`].
    BeginMerge { epoch: Epoch, group: GroupId },
}

/// The beginning or the end of a merge. Each names the current epoch, or is rejected, and raises it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MergeEvent {
    /// Numbers the group that is to replace a shard and the next one.
    Begin {
        /// The epoch of the map that this was decided on.
        epoch: Epoch,
        /// The lower shard.
        group: GroupId,
    },
    /// Puts that group in their place. They must be frozen, and it must have all their data.
    Commit(Epoch),
    /// Aborts the merge.
    Abort(Epoch),
}

/// An operation in an operator's plan. The leader completes it: it fills in each `None`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    /// Cancels the drain of a worker.
    Undrain(WorkerId),
    /// Removes a worker permanently.
    Remove(WorkerId),
    /// Moves all replicas off a worker.
    Drain(WorkerId),
    /// Splits a shard at a position.
    Split(GroupId, Option<Position>),
    /// Adds the coordinator with this `host:port` and store.
    AddCoordinator(String, Option<StoreId>),
    /// Removes the coordinator with this number or `host:port`.
    RemoveCoordinator(String),
    /// Merges a shard with the next one. It is alone in its plan, and in no batch.
    Merge(GroupId),
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Operation::Undrain(id) => write!(f, "undrain worker {id}"),
            Operation::Remove(id) => write!(f, "remove worker {id}"),
            Operation::Drain(id) => write!(f, "drain worker {id}"),
            Operation::Split(group, None) => write!(f, "split shard {group}"),
            Operation::Split(group, Some(at)) => write!(f, "split shard {group} at {at}"),
            Operation::Merge(group) => write!(f, "merge shard {group} with the next one"),
            Operation::AddCoordinator(addr, _) => write!(f, "add coordinator {addr}"),
            Operation::RemoveCoordinator(which) => write!(f, "remove coordinator {which}"),
        }
    }
}

/// A change of the settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsChange {
    /// The revision that it is based on; rejected if it is not the current one.
    pub revision: u64,
    /// The new settings. Their `auth` and `version` are ignored.
    pub settings: Settings,
    /// The fields of a [`Command::Auth`] that enables or disables tokens in the same step.
    pub auth: Option<(Option<Credential>, Change)>,
}

/// A change of the map that a recovery needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairMap {
    /// The epoch of the map that this was decided on; rejected if it is not the current one.
    pub epoch: Epoch,
    /// Stores to abandon.
    pub given_up: BTreeSet<StoreId>,
    /// Shards to add or replace. Those that are [`Shard::UNASSIGNED`] get new groups.
    pub shards: Vec<(Position, Shard)>,
    /// Workers to remove.
    pub remove: BTreeSet<NodeId>,
}

impl Command {
    /// Returns the command's name, for the log.
    pub fn name(&self) -> &'static str {
        match self {
            Command::Bootstrap { .. } => "bootstrap",
            Command::Restore { .. } => "restore",
            Command::Join { .. } => "join",
            Command::Ping { .. } => "ping",
            Command::Place { .. } => "place",
            Command::MarkInitialized { .. } => "mark initialized",
            Command::Drain { .. } => "drain",
            Command::Remove { .. } => "remove",
            Command::AddCoordinator { .. } => "add coordinator",
            Command::RemoveCoordinator { .. } => "remove coordinator",
            Command::MoveCoordinator { .. } => "move coordinator",
            Command::Verify(_) => "verify",
            Command::Split { .. } => "split",
            Command::Merge(_) => "merge",
            Command::Scale(_) => "scale",
            Command::Auth { .. } => "auth",
            Command::RecordUses { .. } => "record uses",
            Command::Backup(_) => "backup",
            Command::Refound { .. } => "refound",
            Command::Mend(_) => "mend",
            Command::ChangeSettings(_) => "change settings",
            Command::RaiseVersion { .. } => "raise version",
            Command::Batch { .. } => "batch",
        }
    }
}

/// The reply to a [`Command`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The command is in effect.
    Done {
        /// The map's epoch.
        epoch: Epoch,
    },
    /// The worker or coordinator is a node of the cluster.
    Joined {
        /// The node's number.
        node: NodeId,
        /// The cluster it has joined.
        cluster: ClusterId,
        /// The map's epoch.
        epoch: Epoch,
    },
    /// Nothing has changed; the message says why and what to do.
    Refused(String),
    /// There is no such worker, coordinator or shard.
    NotFound(String),
    /// The shard was split.
    Split {
        /// The new shard's group.
        shard: GroupId,
        /// The map's epoch.
        epoch: Epoch,
    },
    /// The worker's store was rolled back to an earlier state; nothing has changed.
    RolledBack {
        /// The durable sequence number that the store was known to have reached.
        durable_seq: u64,
    },
}

impl Reply {
    /// Returns the result of a command whose reply has no value of interest.
    pub fn into_result(self) -> Result<(), Error> {
        match self {
            Reply::Done { .. } | Reply::Joined { .. } | Reply::Split { .. } => Ok(()),
            Reply::Refused(why) => Err(Error::Refused(why)),
            Reply::NotFound(why) => Err(Error::NotFound(why)),
            Reply::RolledBack { .. } => Err(Error::Refused("the directory was rolled back".into())),
        }
    }
}

// The released names.
#[doc(hidden)]
pub use self::{Operation as Order, RepairMap as Mend};

#[cfg(test)]
mod tests {
    //! The encoding of commands and replies in the log of group 0.

    use super::*;
    use crate::{
        fixed_bytes::check_variants,
        ring::map::sample::{self, CLUSTER, CLUSTER_ID, COORDINATORS, SETTINGS, SHARD},
    };

    #[test]
    fn commands_have_fixed_bytes() {
        let id = || WorkerId::try_from("w2".to_owned()).unwrap();
        let expected_members = || BTreeSet::from([NodeId(1), NodeId(2)]);
        let found = Command::Bootstrap {
            restore: false,
            cluster: CLUSTER_ID,
            settings: sample::settings(),
            coordinators: sample::coordinators(),
        };
        let join = Command::Join {
            id: id(),
            store: sample::store(2),
            addr: "w:2".into(),
            zone: Some("z".into()),
            node: Some(NodeId(2)),
            replace: Some(Epoch(3)),
            incarnation: Incarnation { id: 4, durable_seq: 5 },
        };
        check_variants(&[
            (found, &format!("00 | {CLUSTER} | {SETTINGS} | {COORDINATORS} | 00")),
            (join, "01 | 02 'w2' | 10 52*16 | 03 'w:2' | 01 01 'z' | 01 02 | 01 03 | 04 05"),
            (
                Command::Ping { id: id(), addr: "w:2".into(), forget: vec![id()] },
                "02 | 02 'w2' | 03 'w:2' | 01 02 'w2'",
            ),
            (
                Command::Place { epoch: Epoch(3), shards: vec![(Position(300), sample::shard())] },
                &format!("03 | 03 | 01 | ac02 {SHARD}"),
            ),
            (Command::MarkInitialized { groups: vec![GroupId(3)] }, "04 | 01 03"),
            (Command::Drain { worker: id(), draining: true, epoch: Epoch(3) }, "05 | 02 'w2' | 01 | 03"),
            (Command::Remove { worker: id(), epoch: Epoch(3) }, "06 | 02 'w2' | 03"),
            (
                Command::AddCoordinator {
                    addr: "c:1".into(),
                    store: sample::store(1),
                    expected_members: expected_members(),
                },
                "07 | 03 'c:1' | 10 51*16 | 02 01 02",
            ),
            (
                Command::RemoveCoordinator { node: NodeId(3), expected_members: expected_members() },
                "08 | 03 | 02 01 02",
            ),
            (Command::Split { epoch: Epoch(3), group: GroupId(4), at: Position(300) }, "09 | 03 | 04 | ac02"),
            (
                Command::MoveCoordinator { node: NodeId(1), store: sample::store(1), addr: "c:2".into() },
                "0a | 01 | 10 51*16 | 03 'c:2'",
            ),
            (
                Command::Auth {
                    by: Some(Credential { id: TokenId(2), salt: Some([3; 16]) }),
                    change: Change::Disable,
                },
                "0b | 01 02 01 03*16 | 01",
            ),
            (Command::RecordUses { uses: [(TokenId(2), Timestamp(3))].into() }, "0c | 01 02 03"),
            (Command::Backup(backups::Change::Cancel("a".into())), "0d | 03 01 'a'"),
            (
                Command::Refound { base: Epoch(5), map: Box::new(sample::map()) },
                &format!("0e | 05 | {}", sample::map_text()),
            ),
            (
                Command::Mend(RepairMap {
                    epoch: Epoch(3),
                    given_up: [].into(),
                    shards: vec![],
                    remove: [].into(),
                }),
                "0f | 03 | 00 00 00",
            ),
            (Command::Restore { backup: 3, step: Step::Open }, "10 | 03 | 02"),
            (
                Command::ChangeSettings(Box::new(SettingsChange {
                    revision: 3,
                    settings: sample::settings(),
                    auth: Some((None, Change::Disable)),
                })),
                &format!("11 | 03 | {SETTINGS} | 01 00 01"),
            ),
            (
                Command::RaiseVersion { to: ClusterVersion(3), supported_by: expected_members() },
                "12 | 03 | 02 01 02",
            ),
            (Command::Verify(Event::Start), "13 | 01"),
            (
                Command::Batch { epoch: Epoch(3), orders: vec![Operation::Drain(id())] },
                "14 | 03 | 01 02 02 'w2'",
            ),
            (Command::Merge(MergeEvent::Abort(Epoch(3))), "15 | 02 03"),
            (Command::Scale(Scaling::BeginMerge { epoch: Epoch(3), group: GroupId(4) }), "16 | 01 03 04"),
        ]);
        check_variants(&[
            (Scaling::Split { epoch: Epoch(3), group: GroupId(4), at: Position(300) }, "00 | 03 | 04 | ac02"),
            (Scaling::BeginMerge { epoch: Epoch(3), group: GroupId(4) }, "01 | 03 | 04"),
        ]);
        check_variants(&[
            (Operation::Undrain(id()), "00 | 02 'w2'"),
            (Operation::Remove(id()), "01 | 02 'w2'"),
            (Operation::Drain(id()), "02 | 02 'w2'"),
            (Operation::Split(GroupId(4), Some(Position(300))), "03 | 04 | 01 ac02"),
            (Operation::AddCoordinator("c:1".into(), Some(sample::store(1))), "04 | 03 'c:1' | 01 10 51*16"),
            (Operation::RemoveCoordinator("1".into()), "05 | 01 '1'"),
            (Operation::Merge(GroupId(4)), "06 | 04"),
        ]);
    }

    #[test]
    fn replies_have_fixed_bytes() {
        check_variants(&[
            (Reply::Done { epoch: Epoch(3) }, "00 | 03"),
            (
                Reply::Joined { node: NodeId(2), cluster: CLUSTER_ID, epoch: Epoch(3) },
                &format!("01 | 02 | {CLUSTER} | 03"),
            ),
            (Reply::Refused("x".into()), "02 | 01 'x'"),
            (Reply::NotFound("x".into()), "03 | 01 'x'"),
            (Reply::Split { shard: GroupId(4), epoch: Epoch(3) }, "04 | 04 | 03"),
            (Reply::RolledBack { durable_seq: 300 }, "05 | ac02"),
        ]);
    }
}
