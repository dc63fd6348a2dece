//! What differs between the two versions of openraft that a program can choose (decision 48). This module is
//! not for programs.
//!
//! The modules `stable` and `alpha` have the same items, and `build.rs` selects one. No other code names a
//! version. The released types have the alpha's shapes, so the stable version is the one that converts.

use std::collections::{BTreeMap, BTreeSet};

use openraft::{OptionalSend, RaftTypeConfig, vote::RaftLeaderId};

#[cfg(not(stable_openraft))]
pub use self::alpha::*;
#[cfg(stable_openraft)]
pub use self::stable::*;
use crate::types::{Command, Membership, Node, OnComplete, Replies, TypeConfig};

type AppendResult = openraft::raft::StreamAppendResult<TypeConfig>;
type VoteRequest = openraft::raft::VoteRequest<TypeConfig>;

// The alpha's macro for this supports only its own responders.
impl RaftTypeConfig for TypeConfig {
    type D = Command;
    type R = Replies;
    type NodeId = u64;
    type Node = Node;
    type Term = u64;
    type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, u64>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    #[cfg(stable_openraft)]
    type Membership = Membership;
    #[cfg(stable_openraft)]
    type MembershipEdit = openraft::ChangeMembers<u64, Node>;
    #[cfg(stable_openraft)]
    type Payload = openraft::EntryPayload<Command, Membership>;
    #[cfg(not(stable_openraft))]
    type Payload = openraft::EntryPayload<Command, u64, Node>;
    type Entry = openraft::Entry<<Self::LeaderId as RaftLeaderId>::Committed, Self::Payload>;
    type Responder<T>
        = OnComplete<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: OptionalSend + 'static;
    #[cfg(not(feature = "simulation"))]
    type AsyncRuntime = openraft::impls::TokioRuntime;
    #[cfg(feature = "simulation")]
    type AsyncRuntime = crate::runtime::Runtime;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

/// Returns a membership, unless a set of voters is empty or names no member. The stable version would accept
/// an empty set.
pub fn membership(voter_sets: Vec<BTreeSet<u64>>, members: BTreeMap<u64, Node>) -> Option<Membership> {
    if voter_sets.iter().any(BTreeSet::is_empty) {
        return None;
    }
    Membership::new(voter_sets, members).ok()
}

#[cfg(stable_openraft)]
mod stable {
    use std::fmt;

    use openraft::raft::{AppendError, StreamAppendError};

    use super::{AppendResult, VoteRequest};
    use crate::types::{LogId, TypeConfig, Vote};

    /// Whether openraft reads entries into memory long before it applies them.
    pub(crate) const READS_AHEAD: bool = true;

    /// What `Raft::append_entries` returns, and a network's `append_entries`.
    pub type CallReply = openraft::raft::AppendResult<TypeConfig>;

    /// What a network's `stream_append` yields.
    pub type StreamReply = CallReply;

    /// A follower's answer to one append, as the alpha defines it.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub enum AppendResponse {
        /// The follower has all entries of the append.
        Success,
        /// The follower has the entries up to this one.
        PartialSuccess(Option<LogId>),
        /// The follower lacks the entry before the append.
        Conflict,
        /// The follower has this vote, which is above the sender's.
        HigherVote(Vote),
    }

    impl AppendResponse {
        /// Returns whether the follower has all entries of the append.
        pub fn is_success(&self) -> bool {
            *self == Self::Success
        }

        /// Returns the result of the append that follows `prev` and ends at `last`.
        pub fn into_stream_result(self, prev: Option<LogId>, last: Option<LogId>) -> AppendResult {
            match self {
                Self::Success => Ok(last),
                Self::PartialSuccess(matched) => Ok(matched),
                Self::Conflict => {
                    Err(StreamAppendError::Conflict(prev.expect("a log's start always matches")))
                }
                Self::HigherVote(vote) => Err(StreamAppendError::HigherVote(vote)),
            }
        }
    }

    impl fmt::Display for AppendResponse {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            fmt::Debug::fmt(self, f)
        }
    }

    /// Converts openraft's answer to an append. A conflict loses its hint, for which no message has a place.
    pub fn append_response(reply: CallReply) -> AppendResponse {
        match reply {
            Ok(_) => AppendResponse::Success,
            Err(AppendError::Conflict { .. }) => AppendResponse::Conflict,
            Err(AppendError::HigherVote(vote)) => AppendResponse::HigherVote(vote),
        }
    }

    /// Converts a member's answer to the append that follows `prev` and ends at `last`.
    pub fn call_reply(response: AppendResponse, prev: Option<LogId>, last: Option<LogId>) -> CallReply {
        stream_reply(response.into_stream_result(prev, last))
    }

    /// Converts a member's answer to an append of a stream.
    pub fn stream_reply(result: AppendResult) -> StreamReply {
        result.map_err(AppendError::from)
    }

    /// Marks a request as a leadership transfer, so that a voter whose vote is `leased` ignores its lease.
    pub fn as_transfer(request: VoteRequest, leased: Vote) -> VoteRequest {
        VoteRequest { leadership_transfer_from: Some(leased), ..request }
    }

    /// Returns whether a request is marked as a leadership transfer.
    pub fn is_transfer(request: &VoteRequest) -> bool {
        request.leadership_transfer_from.is_some()
    }

    /// Returns the value of `Config::backoff` for a series of pauses.
    pub fn backoff(pauses: &str) -> Option<String> {
        Some(pauses.into())
    }
}

#[cfg(not(stable_openraft))]
#[allow(missing_docs, reason = "the module `stable` describes each item")]
mod alpha {
    use super::{AppendResult, VoteRequest};
    use crate::types::{LogId, TypeConfig, Vote};

    pub(crate) const READS_AHEAD: bool = false;

    pub type CallReply = AppendResponse;
    pub type StreamReply = AppendResult;
    pub type AppendResponse = openraft::raft::AppendEntriesResponse<TypeConfig>;

    pub fn append_response(reply: CallReply) -> AppendResponse {
        reply
    }

    pub fn call_reply(response: AppendResponse, _prev: Option<LogId>, _last: Option<LogId>) -> CallReply {
        response
    }

    pub fn stream_reply(result: AppendResult) -> StreamReply {
        result
    }

    pub fn as_transfer(request: VoteRequest, _leased: Vote) -> VoteRequest {
        VoteRequest { leadership_transfer: true, ..request }
    }

    pub fn is_transfer(request: &VoteRequest) -> bool {
        request.leadership_transfer
    }

    pub fn backoff(pauses: &str) -> String {
        pauses.into()
    }
}
