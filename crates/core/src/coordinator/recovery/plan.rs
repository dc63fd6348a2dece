//! A recovery as the operator sees it: the request, and the plan that says what may be lost.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quoring_api::{
    command::{Timestamp, Version},
    ids::{Epoch, GroupId, KeyRange, NodeId, WorkerId},
};
use serde::{Deserialize, Serialize};

use super::survey::{Health, Log, Members, Source, Survey};

/// Time after which a recovery takes no further step.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// The body of `POST /cluster/recover`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Request {
    /// Whether to recover the coordinator group, and not shards.
    pub coordinators: bool,
    /// The `host:port` of an empty coordinator, for when none has survived.
    pub to: Option<String>,
    /// The shards to recover; without any, all that are lost.
    pub shards: BTreeSet<GroupId>,
    /// Whether a shard without any copy may begin empty.
    pub allow_empty: bool,
    /// The nodes that the operator gives up. Without this, the recovery is only planned.
    pub give_up: Option<BTreeSet<NodeId>>,
}

/// What a recovery does, or did.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// Whether it was carried out.
    pub done: bool,
    /// The epoch of the newest map that has survived.
    pub epoch: Epoch,
    /// The groups that it recovers.
    pub groups: Vec<LostGroup>,
    /// The nodes that it gives up for good, with their addresses.
    pub give_up: BTreeMap<NodeId, String>,
    /// Other nodes that do not answer. They stay members.
    pub silent: BTreeMap<NodeId, String>,
    /// Other groups without a majority; 0 is that of the coordinators.
    pub also_lost: Vec<GroupId>,
    /// In a dry run: why the recovery would be refused.
    pub refused: Option<String>,
}

/// A group without a majority.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostGroup {
    /// The shard's id, or 0 for the coordinators.
    pub id: GroupId,
    /// The shard's arc.
    pub range: Option<KeyRange>,
    /// The node whose copy is kept; `None` if no copy is left.
    pub keep: Option<NodeId>,
    /// What may be lost, as a sentence.
    pub may_be_lost: String,
    /// Its members.
    pub copies: Vec<CopyStatus>,
}

/// How far one member of a lost group is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyStatus {
    /// The node's number.
    pub node: NodeId,
    /// Its id, if it is a worker.
    pub worker: Option<WorkerId>,
    /// Its `host:port`.
    pub addr: String,
    /// `voter`, `learner`, `empty` or `lost`.
    pub state: String,
    /// The term of its last entry.
    pub term: Option<u64>,
    /// The index of its last entry.
    pub last: Option<u64>,
    /// The last index that it knows to be committed.
    pub commit: Option<u64>,
    /// The last version that it has applied.
    pub version: Option<Version>,
    /// The time of the last entry that it has applied.
    pub time_ms: Option<Timestamp>,
}

/// The groups to recover.
pub(super) type Losses = BTreeMap<GroupId, Source>;

impl Plan {
    pub(super) fn new(survey: &Survey, losses: &Losses, dead: &Members) -> Self {
        let absent = survey.nodes().into_iter().filter(|(node, _)| !survey.is_alive(node));
        let (give_up, silent) =
            absent.map(|(node, (addr, _))| (node, addr)).partition(|(node, _)| dead.contains_key(node));
        let is_left =
            |id: &GroupId| !losses.contains_key(id) && matches!(survey.health(*id), Health::Lost(_));
        let groups = losses.iter().map(|(group, source)| LostGroup::new(survey, *group, *source)).collect();
        let also_lost = survey.groups().filter(is_left).collect();
        Self { done: false, epoch: survey.map.epoch, groups, give_up, silent, also_lost, refused: None }
    }

    /// Adds what a later survey has found, such as a shard that the map had lost.
    pub(super) fn merge(&mut self, later: Plan) {
        let start = |group: &LostGroup| group.range.map(|range| range.start);
        let known: BTreeSet<_> = self.groups.iter().map(start).collect();
        self.groups.extend(later.groups.into_iter().filter(|group| !known.contains(&start(group))));
        self.give_up.extend(later.give_up);
        (self.silent, self.also_lost) = (later.silent, later.also_lost);
    }
}

impl LostGroup {
    fn new(survey: &Survey, id: GroupId, source: Source) -> Self {
        let kept = match source {
            Source::Replica(node) => Some((id, node)),
            Source::Ancestor(ancestor, node) => Some((ancestor, node)),
            Source::Nothing => None,
        };
        let may_be_lost = match kept.and_then(|(group, node)| Some((group, survey.replica(group, node)?))) {
            _ if id == GroupId::COORDINATOR => format!(
                "changes of members, settings and tokens after epoch {} of the map, revocations too",
                survey.map.epoch
            ),
            Some((group, replica)) => format!(
                "writes after entry {} of shard {group}, even acknowledged ones; all up to version {} are kept",
                replica.log().and_then(Log::last).map_or(0, |last| last.index),
                replica.applied.version
            ),
            None => "ALL its data: no copy is left, so it begins empty".into(),
        };
        let may_be_lost =
            survey.split_risk(id).map_or(may_be_lost, |(_, why)| format!("ALL its data: {why}"));
        let copy = |(node, (addr, _))| {
            let replica = survey.replica(id, node);
            let log = replica.and_then(|replica| replica.log()).filter(|log| log.last().is_some());
            let applied = replica.map(|replica| replica.applied).filter(|applied| applied.version > 0);
            let state = match log {
                Some(log) if log.is_voter(node) => "voter",
                Some(_) => "learner",
                None if survey.is_alive(&node) => "empty",
                None => "lost",
            };
            CopyStatus {
                node,
                worker: survey.map.workers.get(&node).map(|worker| worker.id.clone()),
                addr,
                state: state.into(),
                term: log.and_then(Log::last).map(|last| last.term),
                last: log.and_then(Log::last).map(|last| last.index),
                commit: log.and_then(|log| log.committed).map(|committed| committed.index),
                version: applied.map(|applied| applied.version),
                time_ms: applied.map(|applied| applied.time),
            }
        };
        let copies = survey.members(id).into_iter().map(copy).collect();
        Self { id, range: survey.key_range(id), keep: kept.map(|(_, node)| node), may_be_lost, copies }
    }
}
