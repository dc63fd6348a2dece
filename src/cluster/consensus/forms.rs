//! The forms in which Raft's values travel between nodes.
//!
//! openraft changes the serde forms of its types between versions, and nodes of two releases must understand
//! each other. [`super::wire`] therefore accepts only a value with a [`Form`], and no form contains a type of
//! openraft. The store has its own codec for what it keeps (`raft_store::entry`).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use openraft::{
    impls::leader_id_adv::LeaderId,
    raft::{StreamAppendError, TransferLeaderError, TransferLeaderRequest},
};
use quoring_api::ids::NodeId;
use raft_store::{
    Fork, SnapshotContents,
    types::{Node, StoredMembership, TypeConfig, leader_vote},
    version,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::types::{AppendResponse, LogId, SnapshotMeta, SnapshotResponse, Vote, VoteRequest, VoteResponse};

/// A value that members send each other. postcard encodes a tuple as it does a struct with those fields.
pub(super) trait Form: Sized {
    type Sent: Serialize + DeserializeOwned;

    fn to_sent(&self) -> Self::Sent;

    /// Returns `None` if no value has this form.
    fn from_sent(sent: Self::Sent) -> Option<Self>;
}

/// Gives a type its form, by the two conversions, or lets types without a part of openraft be their own.
macro_rules! form {
    ($type:ty as $form:ty, |$value:pat_param| $to:expr, |$sent:pat_param| $from:expr) => {
        impl $crate::cluster::consensus::forms::Form for $type {
            type Sent = $form;

            fn to_sent(&self) -> Self::Sent {
                let $value = self;
                $to
            }

            fn from_sent($sent: Self::Sent) -> Option<Self> {
                Some($from)
            }
        }
    };
    ($($type:ty),*) => { $(form!($type as $type, |value| Clone::clone(value), |sent| sent);)* };
}

pub(super) use form;

type Sent<T> = <T as Form>::Sent;

fn value<T: Form>(sent: T::Sent) -> Option<T> {
    T::from_sent(sent)
}

form!((), bool, u64, String, Bytes, NodeId);

form! {
    LogId as (u64, u64, u64),
    |id| (id.leader_id.term, id.leader_id.node_id, id.index),
    |(term, node, index)| LogId::new(leader_vote(term, node).leader_id, index)
}

// The compiler cannot tell that the alias `Vote` is no `Option`.
form! {
    openraft::Vote<LeaderId<u64, u64>> as (u64, u64, bool),
    |vote| (vote.leader_id.term, vote.leader_id.node_id, vote.committed),
    |(term, node, committed)| Vote { committed, ..leader_vote(term, node) }
}

// A transfer does not say which leader has ordered it. The voter names its own (`election/votes.rs`).
form! {
    VoteRequest as Sent<(Vote, Option<LogId>, bool)>,
    |request| (request.vote, request.last_log_id, version::is_transfer(request)).to_sent(),
    |(vote, last, is_transfer)| {
        let vote = value(vote)?;
        let request = Self::new(vote, value(last)?);
        if is_transfer { version::as_transfer(request, vote) } else { request }
    }
}

form! {
    VoteResponse as Sent<(Vote, bool, Option<LogId>)>,
    |response| (response.vote, response.vote_granted, response.last_log_id).to_sent(),
    |(vote, vote_granted, last)| Self { vote: value(vote)?, vote_granted, last_log_id: value(last)? }
}

#[derive(Serialize, Deserialize)]
pub(super) enum AppendAnswer {
    Success,
    PartialSuccess(Sent<Option<LogId>>),
    Conflict,
    HigherVote(Sent<Vote>),
}

form! {
    AppendResponse as AppendAnswer,
    |response| match response {
        Self::Success => AppendAnswer::Success,
        Self::PartialSuccess(last) => AppendAnswer::PartialSuccess(last.to_sent()),
        Self::Conflict => AppendAnswer::Conflict,
        Self::HigherVote(vote) => AppendAnswer::HigherVote(vote.to_sent()),
    },
    |sent| match sent {
        AppendAnswer::Success => Self::Success,
        AppendAnswer::PartialSuccess(last) => Self::PartialSuccess(value(last)?),
        AppendAnswer::Conflict => Self::Conflict,
        AppendAnswer::HigherVote(vote) => Self::HigherVote(value(vote)?),
    }
}

#[derive(Serialize, Deserialize)]
pub(super) enum AppendRefusal {
    Conflict(Sent<LogId>),
    HigherVote(Sent<Vote>),
}

form! {
    StreamAppendError<TypeConfig> as AppendRefusal,
    |error| match error {
        Self::Conflict(id) => AppendRefusal::Conflict(id.to_sent()),
        Self::HigherVote(vote) => AppendRefusal::HigherVote(vote.to_sent()),
    },
    |sent| match sent {
        AppendRefusal::Conflict(id) => Self::Conflict(value(id)?),
        AppendRefusal::HigherVote(vote) => Self::HigherVote(value(vote)?),
    }
}

form! {
    TransferLeaderRequest<TypeConfig> as Sent<(Vote, u64, Option<LogId>)>,
    |request| (*request.from_leader(), *request.to_node_id(), request.last_log_id().copied()).to_sent(),
    |(from, to, last)| Self::new(value(from)?, to, value(last)?)
}

/// Each variant has the expected value, and then the actual one.
#[derive(Serialize, Deserialize)]
pub(super) enum TransferRefusal {
    VoteChanged(Sent<(Vote, Vote)>),
    LogNotFlushed(Sent<(Option<LogId>, Option<LogId>)>),
}

form! {
    TransferLeaderError<TypeConfig> as TransferRefusal,
    |error| match *error {
        Self::VoteChanged { expected, actual } => TransferRefusal::VoteChanged((expected, actual).to_sent()),
        Self::LogNotFlushed { expected, actual } => {
            TransferRefusal::LogNotFlushed((expected, actual).to_sent())
        }
    },
    |sent| match sent {
        TransferRefusal::VoteChanged((expected, actual)) => {
            Self::VoteChanged { expected: value(expected)?, actual: value(actual)? }
        }
        TransferRefusal::LogNotFlushed((expected, actual)) => {
            Self::LogNotFlushed { expected: value(expected)?, actual: value(actual)? }
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Coverage {
    last: Sent<Option<LogId>>,
    membership_entry: Sent<Option<LogId>>,
    voter_sets: Vec<BTreeSet<u64>>,
    members: BTreeMap<u64, Node>,
    /// Always empty. Released nodes expect it.
    name: String,
}

form! {
    SnapshotMeta as Coverage,
    |Self { last_log_id, last_membership }| Coverage {
        last: last_log_id.to_sent(),
        membership_entry: last_membership.log_id().to_sent(),
        voter_sets: last_membership.membership().get_joint_config().clone(),
        members: last_membership.nodes().map(|(id, node)| (*id, node.clone())).collect(),
        name: String::new(),
    },
    |sent| Self {
        last_log_id: value(sent.last)?,
        last_membership: StoredMembership::new(
            value(sent.membership_entry)?,
            version::membership(sent.voter_sets, sent.members)?
        ),
    }
}

form! {
    Fork as (u64, Coverage),
    |fork| (fork.group, fork.meta.to_sent()),
    |(group, meta)| Self { group, meta: value(meta)? }
}

form! {
    SnapshotContents as Sent<(SnapshotMeta, Vec<Fork>)>,
    |contents| (contents.meta.to_sent(), contents.forks.to_sent()),
    |(meta, forks)| Self { meta: value(meta)?, forks: value(forks)? }
}

form!(SnapshotResponse as Sent<Vote>, |response| response.vote.to_sent(), |vote| Self::new(value(vote)?));

impl<T: Form> Form for Option<T> {
    type Sent = Option<T::Sent>;

    fn to_sent(&self) -> Self::Sent {
        self.as_ref().map(T::to_sent)
    }

    fn from_sent(sent: Self::Sent) -> Option<Self> {
        sent.map_or(Some(None), |sent| value(sent).map(Some))
    }
}

impl<T: Form, E: Form> Form for Result<T, E> {
    type Sent = Result<T::Sent, E::Sent>;

    fn to_sent(&self) -> Self::Sent {
        self.as_ref().map(T::to_sent).map_err(E::to_sent)
    }

    fn from_sent(sent: Self::Sent) -> Option<Self> {
        sent.map_or_else(|error| value(error).map(Err), |sent| value(sent).map(Ok))
    }
}

impl<T: Form> Form for Vec<T> {
    type Sent = Vec<T::Sent>;

    fn to_sent(&self) -> Self::Sent {
        self.iter().map(T::to_sent).collect()
    }

    fn from_sent(sent: Self::Sent) -> Option<Self> {
        sent.into_iter().map(value).collect()
    }
}

macro_rules! tuple_form {
    ($($part:ident $index:tt),*) => {
        impl<$($part: Form),*> Form for ($($part),*) {
            type Sent = ($($part::Sent),*);

            fn to_sent(&self) -> Self::Sent {
                ($(self.$index.to_sent()),*)
            }

            fn from_sent(sent: Self::Sent) -> Option<Self> {
                Some(($(value(sent.$index)?),*))
            }
        }
    };
}

tuple_form!(A 0, B 1);
tuple_form!(A 0, B 1, C 2);

/// Checks that a value is sent as these bytes, and is read from them.
#[cfg(test)]
#[track_caller]
pub(super) fn check_message<T: Form + PartialEq + std::fmt::Debug>(message: &T, text: &str) {
    use crate::fixed_bytes::{check, parse};

    check(&postcard::to_stdvec(&message.to_sent()).expect(text), text);
    assert_eq!(value(postcard::from_bytes(&parse(text)).expect(text)).as_ref(), Some(message), "{text}");
}
