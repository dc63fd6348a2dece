//! Splits of shards in the map. The shard's leader then splits the data (`node::worker::splits`).

use std::{sync::Arc, time::Duration};

use quoring_api::{
    error::Error,
    format::ClusterVersion,
    ids::{Epoch, GroupId, KeyRange, NodeId, Position},
};
use quoring_core::{
    coordinator::{
        command::{Command, Reply, Scaling},
        operations::rules::may_split,
        recovery::lost_splits,
    },
    ring::partitioner::AnyPartitioner,
};
use tokio::time::{Instant, sleep};

use super::{
    group::{observed, propose, with_observed},
    state::{Coordinator, not_bootstrapped},
};
use crate::{
    cluster::{
        replica::CoordinatorReplica,
        rpc::{names::PrepareIndex, shard::FindSplitPoint},
    },
    node::recovery,
};

/// Time limit for an automatic split. The shard's leader may have to flush much data to find the middle.
pub(super) const SPLIT_TIMEOUT: Duration = Duration::from_secs(20);

/// Interval between checks whether a split is prepared.
const PREPARATION_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Interval between checks for splits that a recovery has lost, and the time limit for committing them.
const LOST_SPLITS_INTERVAL: Duration = Duration::from_secs(2);

/// Where to split a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SplitPosition {
    /// At this position.
    At(Position),
    /// In the middle of the shard's arc, or of its data if rows are not spread evenly.
    Middle,
    /// In the middle of the shard's data. Halving the arc does not help a shard that is too large because of
    /// one row. No operator asks for this.
    MiddleOfData,
    /// At this position, which the coordinators have chosen themselves.
    Chosen(Position),
}

/// Splits a shard in the map. Runs on the coordinators' leader.
pub(super) async fn split_shard(
    coordinator: &Coordinator,
    coordinators: &CoordinatorReplica,
    group: GroupId,
    place: SplitPosition,
    deadline: Instant,
) -> Result<(GroupId, Position), Error> {
    loop {
        let (epoch, at) = position(coordinator, coordinators, group, place, deadline).await?;
        // If the setting is not that of `epoch`, the command is refused.
        let command = match coordinator.with_map(|map| map.settings.auto_shards)? {
            true if matches!(place, SplitPosition::Chosen(_)) => {
                Command::Scale(Scaling::Split { epoch, group, at })
            }
            _ => Command::Split { epoch, group, at },
        };
        match propose(coordinators, &command, deadline).await? {
            Reply::Split { shard, .. } => return Ok((shard, at)),
            // Another command has changed the map meanwhile: try again.
            Reply::Refused(why)
                if coordinator.with_map(|map| map.epoch).unwrap_or_default() == epoch
                    || Instant::now() >= deadline =>
            {
                return Err(Error::Refused(why));
            }
            Reply::NotFound(why) => return Err(Error::NotFound(why)),
            Reply::Refused(_) | Reply::Done { .. } | Reply::Joined { .. } | Reply::RolledBack { .. } => {}
        }
    }
}

/// Returns where to split a shard that can be split now, and the epoch of the map that this holds for.
pub(super) async fn position(
    coordinator: &Coordinator,
    coordinators: &CoordinatorReplica,
    group: GroupId,
    place: SplitPosition,
    deadline: Instant,
) -> Result<(Epoch, Position), Error> {
    let (epoch, key_range, partitioner, leader) = splittable(coordinator, coordinators, group)?;
    let by_data = place == SplitPosition::MiddleOfData || !partitioner.spreads_evenly();
    let at = match place {
        SplitPosition::At(at) | SplitPosition::Chosen(at) => at,
        SplitPosition::Middle | SplitPosition::MiddleOfData if key_range.start == key_range.last() => {
            return Err(Error::Refused(format!(
                "shard {group} covers a single position, which cannot be split"
            )));
        }
        SplitPosition::Middle | SplitPosition::MiddleOfData if by_data => {
            find_middle(coordinator, group, key_range, leader, deadline)
                .await?
                .ok_or_else(|| indivisible(group))?
        }
        SplitPosition::Middle | SplitPosition::MiddleOfData => key_range.middle(),
    };
    Ok((epoch, at))
}

/// Tells an election from the lasting refusals of [`splittable`], because a preparation outlasts it.
pub(super) fn check_is_led(
    coordinator: &Coordinator,
    coordinators: &CoordinatorReplica,
    group: GroupId,
) -> Result<(), Error> {
    let state = coordinator.shared.state();
    let map = state.map().ok_or_else(not_bootstrapped)?;
    state.require_shard(group)?;
    let observed = observed(coordinator, &state, map, coordinators, Instant::now());
    let leader = observed.shards.get(&group).and_then(|report| report.leader);
    leader.map(drop).ok_or_else(|| Error::Unavailable(format!("shard {group} has no leader")))
}

/// Has a shard go on preparing its split. Returns the reply to [`PrepareIndex`].
pub(super) async fn prepare(
    coordinator: &Coordinator,
    coordinators: &CoordinatorReplica,
    group: GroupId,
    at: Position,
    deadline: Instant,
) -> Result<Option<u64>, Error> {
    let (_, key_range, _, leader) = splittable(coordinator, coordinators, group)?;
    let is_within = key_range.contains(at) && at != key_range.start;
    if !is_within || coordinator.with_map(|map| map.settings.version)? < ClusterVersion::LARGE_SHARDS {
        return Ok(None);
    }
    let reply = coordinator.node.router.call_worker(leader, &PrepareIndex { group, at }, deadline).await;
    reply.map_err(|error| {
        Error::Unavailable(format!("the leader of shard {group} cannot prepare its split: {error}"))
    })
}

/// Waits until a split is prepared, for as long as the preparation makes progress.
pub(super) async fn until_prepared(
    coordinator: &Coordinator,
    coordinators: &CoordinatorReplica,
    group: GroupId,
    at: Position,
) -> Result<(), Error> {
    let (mut passed, mut deadline) = (None, Instant::now() + SPLIT_TIMEOUT);
    while coordinators.is_leader() && Instant::now() < deadline {
        match prepare(coordinator, coordinators, group, at, deadline).await {
            Ok(None) => return Ok(()),
            Ok(entries) if entries != passed => {
                (passed, deadline) = (entries, Instant::now() + SPLIT_TIMEOUT);
                // No second split for the shard's size may begin meanwhile.
                coordinator.observations.lock().shards.start_split(group, Duration::ZERO, Instant::now());
            }
            Ok(_) | Err(Error::Unavailable(_)) => {}
            Err(Error::Refused(_))
                if passed.is_some() && check_is_led(coordinator, coordinators, group).is_err() => {}
            Err(error) => return Err(error),
        }
        sleep(PREPARATION_POLL_INTERVAL).await;
    }
    Err(Error::Unavailable(format!("the preparation of the split of shard {group} makes no progress")))
}

/// Asks the leader of a shard for the middle of its data; `None` if all of it has one position.
pub(super) async fn find_middle(
    coordinator: &Coordinator,
    group: GroupId,
    key_range: KeyRange,
    leader: NodeId,
    deadline: Instant,
) -> Result<Option<Position>, Error> {
    let call = FindSplitPoint { group, key_range };
    // Nothing has changed yet.
    coordinator.node.router.call_worker(leader, &call, deadline).await.map_err(|error| {
        Error::Unavailable(format!("cannot get the middle of shard {group} from its leader: {error}"))
    })
}

/// Returns the refusal to split a shard whose data has no middle.
pub(super) fn indivisible(group: GroupId) -> Error {
    Error::Refused(format!(
        "all data of shard {group} is at one position (one row, or ordered rows that begin with the same \
         8 bytes), which cannot be split; choose a position with 'at'"
    ))
}

/// Returns the epoch, the key range, the partitioner and the leader of a shard, if it can be split now.
pub(super) fn splittable(
    coordinator: &Coordinator,
    coordinators: &CoordinatorReplica,
    group: GroupId,
) -> Result<(Epoch, KeyRange, AnyPartitioner, NodeId), Error> {
    let state = coordinator.shared.state();
    let map = state.map().ok_or_else(not_bootstrapped)?;
    let (start, shard) = state.require_shard(group)?;
    let observed = observed(coordinator, &state, map, coordinators, Instant::now());
    may_split(map, &observed, group)?;
    let leader = observed.shards.get(&group).and_then(|report| report.leader).unwrap_or(shard.replicas[0]);
    Ok((map.epoch, map.key_range(start), map.partitioner(), leader))
}

/// Adds the splits that a recovery has lost to the map, once workers that have them are back. Runs as long as
/// this node is a member of the coordinator group, and acts while it leads.
pub(super) async fn restore_lost(coordinator: Arc<Coordinator>, coordinators: CoordinatorReplica) {
    let node = &coordinator.node;
    while !node.is_stopping() && node.runs(&coordinators) {
        sleep(LOST_SPLITS_INTERVAL).await;
        let was_recovered = node.router.map().is_some_and(|map| !map.given_up.is_empty());
        if !was_recovered || with_observed(&coordinator, lost_splits::are_suspected) != Some(true) {
            continue;
        }
        let restore = async {
            let Some(repair_map) = recovery::find_lost_splits(node).await? else { return Ok(()) };
            tracing::warn!(shards = ?repair_map.shards, "add splits that a recovery has lost to the map");
            propose(&coordinators, &Command::Mend(repair_map), Instant::now() + LOST_SPLITS_INTERVAL)
                .await?
                .into_result()
        };
        if let Err(error) = restore.await {
            tracing::debug!(%error, "look for lost splits");
        }
    }
}
