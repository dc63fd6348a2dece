//! A recovery as the operator sees it: the request, and the plan that says what may be lost.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

#[doc(hidden)]
pub use quoring_api::bodies::recovery::{CopyStatus, LostGroup, RecoveryPlan, Request};
use quoring_api::ids::GroupId;

use super::survey::{Health, Log, Members, Source, Survey};

/// Time after which a recovery takes no further step.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// The groups to recover.
pub(super) type Losses = BTreeMap<GroupId, Source>;

pub(super) fn plan(survey: &Survey, losses: &Losses, dead: &Members) -> RecoveryPlan {
    let absent = survey.nodes().into_iter().filter(|(node, _)| !survey.is_alive(node));
    let (give_up, silent) =
        absent.map(|(node, (addr, _))| (node, addr)).partition(|(node, _)| dead.contains_key(node));
    let is_left = |id: &GroupId| !losses.contains_key(id) && matches!(survey.health(*id), Health::Lost(_));
    let groups = losses.iter().map(|(group, source)| lost_group(survey, *group, *source)).collect();
    let also_lost = survey.groups().filter(is_left).collect();
    RecoveryPlan { done: false, epoch: survey.map.epoch, groups, give_up, silent, also_lost, refused: None }
}

/// Adds what a later survey has found, such as a shard that the map had lost.
pub(super) fn merge(plan: &mut RecoveryPlan, later: RecoveryPlan) {
    let start = |group: &LostGroup| group.range.map(|range| range.start);
    let known: BTreeSet<_> = plan.groups.iter().map(start).collect();
    plan.groups.extend(later.groups.into_iter().filter(|group| !known.contains(&start(group))));
    plan.give_up.extend(later.give_up);
    (plan.silent, plan.also_lost) = (later.silent, later.also_lost);
}

fn lost_group(survey: &Survey, id: GroupId, source: Source) -> LostGroup {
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
    let may_be_lost = survey.split_risk(id).map_or(may_be_lost, |(_, why)| format!("ALL its data: {why}"));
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
    LostGroup { id, range: survey.key_range(id), keep: kept.map(|(_, node)| node), may_be_lost, copies }
}

// The released name.
#[doc(hidden)]
pub use quoring_api::bodies::recovery::RecoveryPlan as Plan;
