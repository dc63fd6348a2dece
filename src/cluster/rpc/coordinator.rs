//! Calls to coordinators: those that only the leader of their group answers ([`LeaderRpc`]), and those that
//! any coordinator answers.

use quoring_api::ids::{ClusterId, GroupId, Incarnation, NodeId, Position, StoreId, WorkerId};
use quoring_core::{
    config::WithOptions,
    coordinator::status::{Cluster, Coordinators},
    ring::map::ClusterMap,
};
use serde::{Deserialize, Serialize};

use super::{
    Rpc, calls,
    heartbeat::{Heartbeat, HeartbeatAck},
};

calls! {
    32 Join => JoinReply;
    33 Heartbeat => HeartbeatAck;
    34 Ping => ();
    35 ListWorkers => Vec<ActiveWorker>;
    36 GetCluster => Cluster;
    37 DrainWorker => ();
    38 RemoveWorker => ();
    39 GetCoordinators => Coordinators;
    40 AddCoordinator => MembershipChange;
    41 RemoveCoordinator => MembershipChange;
    42 GetStanding => Standing;
    43 SplitShard => (GroupId, Position);

    64 GetBootstrapState => BootstrapState;
    65 RequestPromise => Result<StoreId, PromiseRefused>;
    66 Admit => ();
}

/// What a call to the leader changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// Nothing: the call only reads.
    None,
    /// Something, and repeating the call has no further effect.
    Idempotent,
    /// Something, and repeating the call may change more, or fail.
    NotIdempotent,
}

/// A call that only the leader of the coordinator group answers. Others name the leader.
pub trait LeaderRpc: Rpc {
    /// What the call changes.
    const EFFECT: Effect;
}

impl<R: LeaderRpc> LeaderRpc for WithOptions<R> {
    const EFFECT: Effect = R::EFFECT;
}

macro_rules! leader_calls {
    ($($request:ident: $effect:ident,)*) => {
        $(impl LeaderRpc for $request {
            const EFFECT: Effect = Effect::$effect;
        })*
    };
}
pub(super) use leader_calls;

leader_calls! {
    Join: Idempotent,
    Heartbeat: Idempotent,
    Ping: Idempotent,
    ListWorkers: None,
    GetCluster: None,
    DrainWorker: Idempotent,
    RemoveWorker: NotIdempotent,
    GetCoordinators: None,
    AddCoordinator: NotIdempotent,
    RemoveCoordinator: NotIdempotent,
    GetStanding: None,
    SplitShard: NotIdempotent,
}

/// Registers a worker as a member, or renews its registration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Join {
    /// The worker's name.
    pub id: WorkerId,
    /// The worker's store.
    pub store: StoreId,
    /// The `host:port` that the worker listens on.
    pub addr: String,
    /// The worker's failure zone.
    pub zone: Option<String>,
    /// The node number that the worker got earlier.
    pub node: Option<NodeId>,
    /// The current incarnation of the worker's store.
    pub incarnation: Incarnation,
}

/// The reply to [`Join`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoinReply {
    /// The worker is a member.
    Joined {
        /// The worker's node number.
        node: NodeId,
        /// The map that lists the worker.
        map: Box<ClusterMap>,
    },
    /// The worker was removed permanently, and its directory can no longer be used by one.
    Decommissioned {
        /// Whether its node is still a coordinator.
        coordinates: bool,
    },
    /// The worker's store was rolled back to an earlier state.
    RolledBack {
        /// The durable sequence number that the store was known to have reached.
        durable_seq: u64,
    },
}

/// Registers or renews a worker that only sends pings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ping {
    /// The worker's name.
    pub id: WorkerId,
    /// The `host:port` that the worker listens on.
    pub addr: String,
}

/// Returns the active workers, by id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListWorkers;

/// An active worker, as `/workers` lists it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActiveWorker {
    /// The worker's name.
    pub id: WorkerId,
    /// `host:port`.
    pub addr: String,
}

/// Returns the state of the whole cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetCluster;

/// Starts or cancels draining a worker: moving all its replicas elsewhere.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainWorker {
    /// The worker.
    pub id: WorkerId,
    /// Whether to drain it.
    pub draining: bool,
}

/// Removes a worker permanently.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveWorker {
    /// The worker.
    pub id: WorkerId,
}

/// Returns the state of the coordinator group alone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetCoordinators;

/// Adds the running, empty coordinator at this address to the group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddCoordinator {
    /// `host:port`.
    pub addr: String,
}

/// Removes a coordinator from the group permanently.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveCoordinator {
    /// The coordinator's number, or its `host:port`.
    pub which: String,
}

/// A coordinator that joined or left the group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipChange {
    /// The coordinator's number.
    pub node: NodeId,
    /// The coordinator's `host:port`.
    pub addr: String,
    /// The member that a new coordinator replaces: one with the same address whose directory was lost.
    pub replaces: Option<NodeId>,
}

/// Returns whether a coordinator still belongs to the group; the coordinator itself asks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetStanding {
    /// The coordinator's number.
    pub node: NodeId,
}

/// What a node that has a replica of the coordinator group is to the cluster. Only the leader can tell: the
/// node's own map may be older than its removal, or than its admission as a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Standing {
    /// It was removed permanently, and its directory can no longer be used.
    Removed,
    /// It belongs to the group.
    Coordinator,
    /// It was removed from the group, and is still a worker.
    Worker,
}

/// Splits a shard into two. Returns the new shard and where it begins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SplitShard {
    /// The shard.
    pub group: GroupId,
    /// Where the new shard begins; by default the middle of the data.
    pub at: Option<Position>,
}

/// Returns whether the called coordinator belongs to a group already.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetBootstrapState;

/// The bootstrap state of a coordinator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootstrapState {
    /// Whether its group has members; if so, it must not be bootstrapped again.
    pub initialized: bool,
    /// The cluster, if it knows one.
    pub cluster: Option<ClusterId>,
    /// The coordinator's store.
    pub store: StoreId,
    /// The stores of its group's members.
    pub stores: Vec<StoreId>,
    /// The coordinator's own `host:port`.
    pub addr: String,
    /// Whether the coordinator is empty and waits to be added to a group.
    pub free: bool,
}

/// Asks a coordinator to promise itself to the group that a founder bootstraps. The founder sends this to
/// every coordinator on its list. Returns the store that has promised itself, or would.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestPromise {
    /// The founder's store.
    pub founder: StoreId,
    /// The founder's `host:port`.
    pub addr: String,
    /// `host:port` of every coordinator to bootstrap with, sorted, including the founder.
    pub peers: Vec<String>,
    /// Whether to make the promise; if false, the reply only says whether the coordinator would.
    pub bind: bool,
}

/// The reason why a coordinator does not promise itself to a founder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PromiseRefused {
    /// The reason and the remedy, in one line.
    pub why: String,
    /// Whether the coordinator is a member of an initialized group.
    pub begun: bool,
}

/// Admits an empty coordinator, which the leading coordinator has given this number in the map.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admit {
    /// The number of the new member.
    pub node: NodeId,
    /// The map that lists it.
    pub map: ClusterMap,
}
