//! Aliases for openraft's generic types.

use quoring_api::ids::NodeId;
use raft_store::types::TypeConfig;

use super::machine::AnyMachine;
use crate::runtime::clock::agreement::Voters;

/// A running Raft group.
pub type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// A group's durable state machine.
pub type StateMachine = raft_store::StateMachine<AnyMachine>;

pub type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
pub type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
pub type Entry = openraft::type_config::alias::EntryOf<TypeConfig>;
pub type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;
pub type Snapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, raft_store::SnapshotData>;
pub type AppendRequest = openraft::raft::AppendEntriesRequest<TypeConfig>;
pub type AppendResponse = raft_store::version::AppendResponse;
pub type AppendResult = openraft::raft::StreamAppendResult<TypeConfig>;
pub type VoteRequest = openraft::raft::VoteRequest<TypeConfig>;
pub type VoteResponse = openraft::raft::VoteResponse<TypeConfig>;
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
