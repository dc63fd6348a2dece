//! The only openraft type configuration of this crate. Commands and replies are opaque bytes, so a program
//! can keep groups of different kinds in one store.

use std::fmt;

use bytes::Bytes;
use openraft::OptionalSend;
use openraft::raft::responder::Responder;
use openraft::vote::{RaftLeaderId, RaftVote};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// Type configuration: node numbers are `u64`, commands and replies are opaque bytes, the runtime is tokio.
// `version.rs` has the associated types.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConfig;

/// Callback for the outcome of a write. It runs where the outcome is known, with no channel and no task
/// between the state machine and the caller that waits. It must not block. If it is dropped without a call,
/// the group has stopped.
pub struct OnComplete<T> {
    complete: Box<dyn FnOnce(T) + Send>,
    commit: Option<Box<dyn FnOnce() + Send>>,
}

impl<T> OnComplete<T> {
    /// Creates a callback that passes the outcome to `then`.
    pub fn new(then: impl FnOnce(T) + Send + 'static) -> OnComplete<T> {
        OnComplete { complete: Box::new(then), commit: None }
    }

    /// Also calls `then` when the entry is committed, before it is applied.
    pub fn set_on_commit(&mut self, then: impl FnOnce() + Send + 'static) {
        self.commit = Some(Box::new(then));
    }
}

impl<T: OptionalSend + 'static> Responder<TypeConfig, T> for OnComplete<T> {
    fn on_commit(&mut self, _: LogId) {
        if let Some(then) = self.commit.take() {
            then();
        }
    }

    fn on_complete(self, result: T) {
        (self.complete)(result);
    }
}

/// The payload of an entry: bytes that only the group's [`crate::Machine`] understands.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command(pub Bytes);

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Command({} bytes)", self.0.len())
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The replies to the commands that were joined in one entry, in order. Empty for entries without a command,
/// and on nodes where no caller waits for them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replies(pub Vec<Bytes>);

/// A member of a group, as its membership entries record it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// `host:port` at the time of the entry; it may have moved since.
    pub addr: String,
    /// The member's store. A node that comes back with another store is not this member.
    pub store: Uuid,
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.addr)
    }
}

/// An entry of a group's log.
pub type Entry = openraft::alias::EntryOf<TypeConfig>;
/// The position of an entry: the leader that proposed it, and its index.
pub type LogId = openraft::alias::LogIdOf<TypeConfig>;
/// The leader a node has voted for, and whether a quorum granted it.
pub type Vote = openraft::alias::VoteOf<TypeConfig>;
/// The vote of a leader that a quorum has elected.
pub fn leader_vote(term: u64, node: u64) -> Vote {
    Vote::from_leader_id(RaftLeaderId::new(term, node), true)
}

/// The members of a group.
pub type Membership = openraft::Membership<u64, Node>;
/// A membership and the entry that made it.
pub type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
/// The coverage of a snapshot: the last applied entry, and the membership at that point.
pub type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;
