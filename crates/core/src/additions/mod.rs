//! The forms in which programs name the requests and queries that [`Proposal`] and [`Query`] lack.
//!
//! This module is an adapter for [`request`], and never grows. Live code names it only where it serves a
//! program.

mod conversions;
mod released_commands;

use bytes::Bytes;
use quoring_api::{
    changes::Scope,
    command::{EntryTime, Proposal, Query, QueryResult, Reply, Timestamp, Version, Write},
    format::ClusterVersion,
    ids::{KeyRange, Position},
    transaction::{Snapshot, Step, StepReply},
};
use serde::{Deserialize, Serialize};

#[allow(deprecated)]
pub use self::released_commands::{AddedCommand, AnyCommand, apply_command, apply_logged, find_fork};
use crate::{
    auth::TokenId,
    shard::{
        AnyShard, Effect,
        births::RecordLimits,
        consul, etcd,
        leases::{Pause, Resume},
        machine::CommandRun,
        ranges::{Extension, Found, ReadStep},
        reads,
        request::{self, Answered, Request},
        view::{Fatal, State, View},
    },
};
pub use crate::{config::ExtendedConfig, coordinator::logged::Extended};

/// Any entry of a shard's log. `T` and `B` are those of [`Proposal`].
pub type AnyProposal<T = String, B = Bytes> = Extended<Proposal<T, B>, AddedProposal>;
/// The reply to an [`AnyProposal`].
pub type AnyReply = Extended<Reply, AddedReply>;
/// Any read of a shard.
pub type AnyQuery = Extended<Query, AddedQuery>;
/// The result of an [`AnyQuery`].
pub type AnyResult = Extended<QueryResult, AddedResult>;

/// The entries of a shard's log that [`Proposal`] lacks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum AddedProposal {
    /// Switches the shard to the revised rules.
    Revise,
    /// Works as [`Proposal::Subscribe`]. If the shard has no room, its leader chooses a table that gives way.
    Subscribe {
        scope: Scope,
        /// The token that asks.
        owner: Option<TokenId>,
        /// The table whose subscriptions end first.
        instead_of: Option<String>,
    },
    /// Prolongs the leases of the shard.
    Pause(Pause),
    /// Changes a Consul datacenter.
    Consul(consul::Write),
    /// Prolongs the leases and sessions of the shard by the time that it has not served.
    Resume(Resume),
    /// Does the same in the target of a merge, for the arc of each source and the time of its last entry.
    ResumeSources([(KeyRange, Timestamp); 2]),
    /// Works as [`Proposal::Step`], with ranges or kept TTLs.
    Step(Box<(Step, Extension)>),
    /// Changes an etcd keyspace.
    Etcd(etcd::Write),
    /// Makes the shard keep births, with at least this floor. Without limits, it keeps those that it has.
    #[doc(hidden)]
    KeepBirths { floor: Option<Timestamp>, limits: Option<RecordLimits> },
    /// Takes a step in the preparation of a split at this position, or in its removal.
    #[doc(hidden)]
    PrepareSplit { at: Option<Position>, max_entries: u32 },
    /// Works as [`Self::Step`], for a transaction that only reads.
    #[doc(hidden)]
    ReadStep(Box<(Step, Extension)>, ReadStep),
    /// Works as [`Self::Etcd`], within wider limits.
    #[doc(hidden)]
    WideEtcd(etcd::Write),
    /// Switches the shard to exact imports.
    #[doc(hidden)]
    ExactImports,
}

/// The replies that [`Reply`] lacks. An added proposal still refuses by `Reply::Locked` or
/// `Reply::WrongShard`, so that the leader waits and the router tries again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum AddedReply {
    Consul(consul::Answer),
    Step(StepReply, Found),
    Etcd(Result<etcd::Answer, etcd::Refusal>),
    /// This attempt has had no effect, and the shard cannot tell the outcome of earlier ones.
    #[doc(hidden)]
    Forgotten,
}

/// The reads that [`Query`] lacks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum AddedQuery {
    /// Reads a Consul datacenter.
    Consul(consul::Read),
    /// Works as [`Query::Snapshot`], with ranges.
    Snapshot(Vec<Write>, Box<Extension>),
    /// Reads an etcd keyspace.
    Etcd(etcd::Read),
    /// Lists the etcd keyspaces of a shard.
    Keyspaces,
    #[doc(hidden)]
    Read(Box<reads::Read>),
    #[doc(hidden)]
    Confirm(Box<reads::Confirm>),
    /// Lists the keyspaces of a shard that compact by themselves.
    #[doc(hidden)]
    Retentions,
}

/// The results that [`QueryResult`] lacks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum AddedResult {
    Consul(consul::Answer),
    Snapshot(Option<Box<(Snapshot, Found)>>),
    Etcd(Result<etcd::Answer, etcd::Refusal>),
    Keyspaces(Vec<etcd::Status>),
    #[doc(hidden)]
    Read(Box<reads::Answer>),
    #[doc(hidden)]
    Confirmed(bool),
    /// Each keyspace comes with its retention in milliseconds.
    #[doc(hidden)]
    Retentions(Vec<(String, u64)>),
}

impl AddedProposal {
    /// Returns the cluster version from which every replica can apply it.
    pub fn since(&self) -> ClusterVersion {
        match self {
            Self::Revise | Self::Subscribe { .. } | Self::Pause(_) => ClusterVersion::REVISED_RULES,
            Self::Consul(write) => write.change.since(),
            Self::Resume(_) | Self::ResumeSources(_) => ClusterVersion::SERVED_TIME,
            Self::Step(_) => ClusterVersion::RANGES,
            Self::Etcd(write) => write.change.since(),
            Self::WideEtcd(write) => write.change.since().max(ClusterVersion::TENANTS),
            Self::KeepBirths { .. } => ClusterVersion::BIRTHS,
            Self::PrepareSplit { .. } => ClusterVersion::LARGE_SHARDS,
            Self::ReadStep(..) => ClusterVersion::JOURNALS,
            Self::ExactImports => ClusterVersion::EXACT_IMPORTS,
        }
    }

    /// Returns the rows for whose locks it waits at the leader.
    pub fn rows(&self) -> Vec<&str> {
        let (Self::Step(step) | Self::ReadStep(step, _)) = self else { return Vec::new() };
        let (Step::Prepare { writes, .. } | Step::Commit { writes, .. }) = &step.0 else { return Vec::new() };
        rows_of(writes)
    }

    /// Returns whether it needs space in this state, so that a full disk refuses it.
    pub fn grows(&self, view: &impl View, shard: impl Into<AnyShard>, now: Timestamp) -> Result<bool, Fatal> {
        <Request>::from(self.clone()).grows(view, shard.into(), now)
    }
}

impl AddedQuery {
    /// Returns the cluster version from which every replica can answer it.
    pub fn since(&self) -> ClusterVersion {
        request::Query::from(self.clone()).facts(None).since.unwrap_or(ClusterVersion::FIRST)
    }

    /// Returns the rows whose intents a linearizable read must not pass.
    pub fn rows(&self) -> Vec<&str> {
        match self {
            Self::Consul(_) | Self::Etcd(_) | Self::Keyspaces | Self::Retentions => Vec::new(),
            Self::Snapshot(writes, _) => rows_of(writes),
            Self::Read(read) => rows_of(&read.writes),
            Self::Confirm(confirm) => confirm.cells.iter().map(|[row, ..]| row.as_str()).collect(),
        }
    }
}

fn rows_of(writes: &[Write]) -> Vec<&str> {
    writes.iter().map(|write| write.row.as_str()).collect()
}

/// Returns the proposal of a step. That is a released one, unless the step needs its extension.
pub fn step_proposal(step: Step, extension: Extension) -> AnyProposal {
    if extension == Extension::default() {
        return Extended::Released(Proposal::Step(step));
    }
    Extended::Added(match extension.read {
        Some(read) => AddedProposal::ReadStep(Box::new((step, extension)), read),
        None => AddedProposal::Step(Box::new((step, extension))),
    })
}

/// Applies the next proposal of a shard's entry, and returns its reply and its effects. Call
/// [`CommandRun::finish`] after the last proposal.
pub fn apply_proposal(
    run: &mut CommandRun,
    state: &mut impl State,
    proposal: AnyProposal<impl AsRef<str>, impl AsRef<[u8]>>,
    stamp: EntryTime,
) -> Result<(AnyReply, Vec<Effect>), Fatal> {
    let (response, effects) = match proposal {
        Extended::Released(proposal) => Request::from(proposal).apply(run, state, stamp),
        Extended::Added(proposal) => <Request>::from(proposal).apply(run, state, stamp),
    }?;
    Ok((response.into(), effects))
}

/// A reading of any query.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct AnyReading {
    pub result: AnyResult,
    /// Whether a part of the result has expired since, so that the time has to be committed first.
    pub needs_time_commit: bool,
    /// The shard's version counter.
    pub version: Version,
    /// Whether the result shows every write up to that version.
    pub is_settled: bool,
}

/// Answers a query from a shard's committed state; `None` if the shard lacks a part of the requested data.
pub fn read(
    view: &impl View,
    shard: impl Into<AnyShard>,
    key_range: KeyRange,
    query: &AnyQuery,
    now: Timestamp,
) -> Result<Option<AnyReading>, Fatal> {
    let query = query.clone().into_released().map_or_else(request::Query::from, request::Query::from);
    Ok(query.answer(view, shard.into(), key_range, now)?.map(|answered| {
        let Answered { answer, needs_time_commit, version, is_settled } = answered;
        AnyReading { result: answer.into(), needs_time_commit, version, is_settled }
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::check_variants;

    #[test]
    fn additions_have_fixed_bytes() {
        let scope = Scope { table: "t".into(), prefix: "p".into() };
        let subscribe =
            AddedProposal::Subscribe { scope, owner: Some(TokenId(3)), instead_of: Some("u".into()) };
        let access = consul::Access { sessions_of: Some(TokenId(3)), visible: None, room: 4 };
        let write =
            consul::Write { datacenter: "d".into(), access, change: consul::Change::Renew("s".into()) };
        check_variants(&[
            (AddedProposal::Revise, "00"),
            (subscribe, "01 | 01 't' 01 'p' | 01 03 | 01 01 'u'"),
            (AddedProposal::Pause(Pause { id: 3, is_outage: true, unproven_ms: 300 }), "02 | 03 01 ac02"),
            (AddedProposal::Consul(write), "03 | 01 'd' | 01 03 00 04 | 02 01 's'"),
            (AddedProposal::Resume(Resume::new(Pause::new(3, true, 4), 5)), "04 | 03 01 04 | 05"),
            (AddedProposal::ResumeSources([(KeyRange::FULL, Timestamp(7)); 2]), "05 | 00 00 07 | 00 00 07"),
            (
                AddedProposal::Step((Step::Forget(Vec::new()), Extension::default()).into()),
                "06 | 04 00 | 00*9",
            ),
            (AddedProposal::Etcd(etcd::Write::new("k", 4, etcd::Change::Sweep)), "07 | 01 'k' 04 | 06"),
            (
                AddedProposal::KeepBirths {
                    floor: Some(Timestamp(3)),
                    limits: Some(RecordLimits::new(4, 5)),
                },
                "08 | 01 03 | 01 04 05",
            ),
            (AddedProposal::PrepareSplit { at: Some(Position(3)), max_entries: 4 }, "09 | 01 03 | 04"),
            (
                AddedProposal::ReadStep(
                    (Step::Forget(Vec::new()), Extension::default()).into(),
                    ReadStep::Lock { lapse_ms: 5 },
                ),
                "0a | 04 00 | 00*9 | 00 05",
            ),
            (AddedProposal::WideEtcd(etcd::Write::new("k", 4, etcd::Change::Sweep)), "0b | 01 'k' 04 | 06"),
            (AddedProposal::ExactImports, "0c"),
        ]);
    }
}
