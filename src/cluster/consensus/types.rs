//! Aliases for openraft's generic types.

use quoring_api::ids::NodeId;
use raft_store::types::TypeConfig;

use super::machine::Machine;
use crate::runtime::clock::agreement::Voters;

/// A running Raft group.
pub type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// A group's durable state machine.
pub type StateMachine = raft_store::StateMachine<Machine>;

/// See [`openraft::type_config::alias`].
pub type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
/// See [`openraft::type_config::alias`].
pub type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
/// See [`openraft::type_config::alias`].
pub type Entry = openraft::type_config::alias::EntryOf<TypeConfig>;
/// See [`openraft::type_config::alias`].
pub type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;
/// See [`openraft::type_config::alias`].
pub type Snapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, raft_store::SnapshotData>;
/// See [`openraft::raft::AppendEntriesRequest`].
pub type AppendRequest = openraft::raft::AppendEntriesRequest<TypeConfig>;
/// See [`openraft::raft::AppendEntriesResponse`].
pub type AppendResponse = openraft::raft::AppendEntriesResponse<TypeConfig>;
/// See [`openraft::raft::StreamAppendResult`].
pub type AppendResult = openraft::raft::StreamAppendResult<TypeConfig>;
/// See [`openraft::raft::VoteRequest`].
pub type VoteRequest = openraft::raft::VoteRequest<TypeConfig>;
/// See [`openraft::raft::VoteResponse`].
pub type VoteResponse = openraft::raft::VoteResponse<TypeConfig>;
/// See [`openraft::raft::SnapshotResponse`].
pub type SnapshotResponse = openraft::raft::SnapshotResponse<TypeConfig>;
/// The result of a proposed entry.
pub type WriteResult = openraft::raft::ClientWriteResult<TypeConfig>;
/// The error of a call between members.
pub type RpcError = openraft::errors::RPCError<TypeConfig>;
/// The state that openraft publishes for a group.
pub type Metrics = openraft::RaftMetrics<TypeConfig>;
/// Sees the latest [`Metrics`] of a group.
pub type MetricsReceiver = openraft::type_config::alias::WatchReceiverOf<TypeConfig, Metrics>;

/// Returns the voters in the latest membership: one set, or two during a membership change.
pub(super) fn voter_sets(metrics: &Metrics) -> Voters {
    let sets = metrics.membership_config.membership().get_joint_config();
    sets.iter().map(|voters| voters.iter().copied().map(NodeId).collect()).collect()
}
