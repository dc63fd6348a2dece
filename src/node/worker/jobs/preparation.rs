//! Prepares the name index for a split while somebody keeps asking for it, and removes it afterwards.
//!
//! Only the shard's state is durable. The wish is in the leader's memory, so a coordinator or a command that
//! dies leaves nothing behind for long.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use futures_util::future::try_join_all;
use quoring_api::{
    bodies::status::IndexState,
    error::Error,
    ids::{GroupId, KeyRange, Position},
};
use quoring_core::{
    shard::names::{
        self, MAX_INDEX_STEP_CELLS,
        preparation::{self, Preparation},
    },
    shard::request::Request,
};
use tokio::time::Instant;

use super::{
    names::{BuildIndex, may_step},
    runner::{Job, Led, Pace, step_deadline},
};
use crate::{
    cluster::replica::{
        ShardReplica,
        shard::{WantedSplit, unavailable},
    },
    node::{
        state::Node,
        worker::replicas::{find_split_point, replica},
    },
    runtime::tasks::spawn_blocking,
};

/// A preparation is abandoned if nobody has asked for it for this long.
const PREPARATION_TTL: Duration = Duration::from_secs(120);

/// It gives way to another position after this time. Two callers would otherwise undo each other's work.
const PREPARATION_PRECEDENCE: Duration = Duration::from_secs(10);

/// The entries that a preparation passes for each name that is written meanwhile. A load of ascending names
/// writes ahead of the copy, so a fixed pace might never catch up. At this pace the index grows by about
/// half.
///
/// Reads wait while a round is applied. A round therefore follows the work of the writes, and not the time
/// that they take: a slow round would otherwise make the next one larger, and slower still.
const PREPARED_ENTRIES_PER_NAME: u64 = 3;

/// The most steps of a round, which must end within the time limit of one step.
const MAX_PREPARATION_STEPS: u64 = 64;

#[derive(Default)]
pub(super) struct PrepareChild {
    /// The shard's count of stored names when the last round began.
    stored_names: Option<u64>,
}

impl PrepareChild {
    /// Begins a round, and returns the number of its steps.
    fn begin_round(&mut self, stored_names: u64) -> u64 {
        let written =
            self.stored_names.replace(stored_names).map_or(0, |then| stored_names.saturating_sub(then));
        (1 + written * PREPARED_ENTRIES_PER_NAME / MAX_INDEX_STEP_CELLS as u64).min(MAX_PREPARATION_STEPS)
    }
}

impl Job for PrepareChild {
    const NAME: &str = "prepare a split";
    const PACE: Pace = BuildIndex::PACE;

    fn is_due(&mut self, Led { group, .. }: &Led) -> bool {
        let is_unreached =
            |(state, at): (_, Option<_>)| state != at.map_or(Preparation::None, Preparation::Ready);
        state_and_goal(group).is_ok_and(is_unreached) && may_step(group)
    }

    async fn step(&mut self, shard: &Led) -> Result<bool, Error> {
        if !self.is_due(shard) {
            return Ok(false);
        }
        let step =
            Request::PrepareSplit { at: goal(&shard.group)?, max_entries: MAX_INDEX_STEP_CELLS as u32 };
        let step = step.encode();
        let steps = self.begin_round(shard.group.holds().stored_names.load(Relaxed));
        try_join_all((0..steps).map(|_| shard.group.propose(step.clone(), step_deadline()))).await?;
        Ok(true)
    }
}

/// Returns the position at which a split of a shard that is led here is being prepared.
fn goal(group: &ShardReplica) -> Result<Option<Position>, Error> {
    Ok(state_and_goal(group)?.1)
}

fn state_and_goal(group: &ShardReplica) -> Result<(Preparation, Option<Position>), Error> {
    let (view, shard, term) = (group.applied_view()?, group.any_shard(), leader_term(group)?);
    let (state, _) = preparation::progress(&view, shard).map_err(unavailable)?;
    let mut wanted = group.wanted_split().lock();
    // A new leader goes on with the work of its predecessor.
    let inherited = || Some(WantedSplit { at: state.position()?, term, asked: Instant::now() });
    let is_valid =
        |it: &WantedSplit| it.term == term && preparation::is_possible(&view, shard, it.at) == Ok(true);
    *wanted = wanted.filter(is_valid).or_else(inherited);
    Ok((state, wanted.filter(|it| it.asked.elapsed() < PREPARATION_TTL).map(|it| it.at)))
}

fn leader_term(group: &ShardReplica) -> Result<u64, Error> {
    group.leader_term().ok_or_else(|| Error::NotLeader { leader: group.leader() })
}

/// Answers [`crate::cluster::rpc::names::PrepareIndex`]. A shard that cannot prepare, as on a full disk,
/// splits without.
pub(in crate::node) async fn ask(node: &Node, group: GroupId, at: Position) -> Result<Option<u64>, Error> {
    let group = replica(node, group)?;
    let look = move || {
        let (view, shard, term) = (group.applied_view()?, group.any_shard(), leader_term(&group)?);
        // The child's index is a copy of the parent's, so that one comes first.
        let own = names::progress(&view, shard).map_err(unavailable)?;
        if may_step(&group) && matches!(own.state, IndexState::Off | IndexState::Building) {
            return Ok(Some(own.cells_done));
        }
        if !may_step(&group)
            || !preparation::is_possible(&view, shard, at).map_err(unavailable)?
            || preparation::is_needless(&view, shard).map_err(unavailable)?
        {
            return Ok(None);
        }
        let (state, entries) = preparation::progress(&view, shard).map_err(unavailable)?;
        let mut wanted = group.wanted_split().lock();
        if wanted.is_none_or(|other| other.at == at || other.asked.elapsed() >= PREPARATION_PRECEDENCE) {
            *wanted = Some(WantedSplit { at, term, asked: Instant::now() });
        }
        Ok((state != Preparation::Ready(at)).then_some(entries))
    };
    spawn_blocking(look).await.map_err(unavailable)?
}

/// Returns the middle of a shard's data. It stays while a split is being prepared there, because a middle
/// that drifts would need ever new preparations.
pub(in crate::node) async fn middle(
    node: &Node,
    id: GroupId,
    arc: KeyRange,
) -> Result<Option<Position>, Error> {
    let group = replica(node, id)?;
    let last = *group.last_middle().lock();
    if last.is_some() && goal(&group)? == last {
        return Ok(last);
    }
    find_split_point(node, id, arc).await.inspect(|found| *group.last_middle().lock() = *found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_overtake_ascending_names_and_stay_small_beside_few() {
        const FIRST_NAMES: u64 = 1_000_000;
        for (names_per_round, most_steps) in [(0, 1), (600, 1), (5_000, 8), (40_000, 59)] {
            let (mut job, mut names, mut passed) = (PrepareChild::default(), FIRST_NAMES, 0);
            while passed < names {
                let steps = job.begin_round(names);
                assert!(steps <= most_steps, "{steps} steps beside {names_per_round} names");
                passed += steps * MAX_INDEX_STEP_CELLS as u64;
                names += names_per_round;
                assert!(names < FIRST_NAMES * 5 / 3, "{names_per_round} names in a round outrun the copy");
            }
        }
    }
}
