//! Drains and removals of workers. Each operation is judged by the observations of the coordinators' leader,
//! and committed for the map that it was judged by.

use std::{collections::BTreeSet, time::Duration};

use futures_util::{StreamExt as _, future::join_all, stream};
use quoring_api::{
    error::Error,
    ids::{Epoch, GroupId, NodeId, WorkerId},
};
use quoring_core::{
    coordinator::{
        command::{Command, Reply},
        leave::{self, Denial},
        observed::{Observed, ObservedShard},
    },
    ring::map::{ClusterMap, Shard},
};
use tokio::time::{Instant, sleep_until};

use super::{
    group::{observed, propose},
    state::{Coordinator, not_bootstrapped},
};
use crate::{
    cluster::{
        replica::CoordinatorReplica,
        rpc::{
            node::ReadClock,
            shard::{NeedsReplica, TransferLeadership},
        },
    },
    node::peers::fitness::{self, Knowledge},
};

/// Interval between checks whether the missing observations have arrived.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Time reserved for the commit of an operation and for the answer. An operation that is judged later is not
/// proposed.
const REPLY_MARGIN: Duration = Duration::from_millis(300);

/// Time limit for a worker that is to be removed to hand over its leaderships.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(1);

/// Number of leaderships that it hands over at the same time.
const MAX_CONCURRENT_TRANSFERS: usize = 16;

/// Number of shards that are asked at the same time whether they need a worker. All must answer within
/// [`PROBE_TIMEOUT`], or be asked again.
const MAX_CONCURRENT_QUESTIONS: usize = 256;

/// Timeout for a worker to prove that it is alive.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) const LATE: &str = "the workers' answers took too long, and nothing was changed; try again";

/// Moves all replicas off a worker, or cancels that.
pub(super) async fn drain(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    id: WorkerId,
    draining: bool,
    deadline: Instant,
) -> Result<(), Error> {
    group.read_barrier(deadline).await?;
    let rule = |map: &ClusterMap, observed: &Observed| match draining {
        true => leave::may_drain(map, observed, &id),
        false => Ok(()),
    };
    let command = |epoch| Command::Drain { worker: id.clone(), draining, epoch };
    commit(coordinator, group, deadline, |_| None, rule, command).await?.into_result()
}

/// Removes a worker for good.
pub(super) async fn remove(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    id: WorkerId,
    deadline: Instant,
) -> Result<(), Error> {
    group.read_barrier(deadline).await?;
    let rule = |map: &ClusterMap, observed: &Observed| match map.worker(&id) {
        Some((number, _)) => {
            leave::may_remove(map, observed, number)?;
            Knowledge::of(&coordinator.node).lacks.with_observed(observed).may_remove(map, observed, number)
        }
        None => Ok(()),
    };
    let removed = |map: &ClusterMap| map.worker(&id).map(|(number, _)| number);
    let command = |epoch| Command::Remove { worker: id.clone(), epoch };
    // Only for a removal that will be allowed.
    evaluate(coordinator, group, deadline, &removed, &rule).await?;
    if let Some(worker) = coordinator.with_map(removed)? {
        hand_over(coordinator, group, worker, deadline).await?;
    }
    commit(coordinator, group, deadline, removed, rule, command).await?.into_result()
}

/// Has a worker hand over the shards that it leads before the others drop it. A shard whose transfer fails
/// elects its next leader without it.
pub(super) async fn hand_over(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    worker: NodeId,
    deadline: Instant,
) -> Result<(), Error> {
    let lacks = Knowledge::of(&coordinator.node).lacks;
    let led: Vec<_> = {
        let state = coordinator.shared.state();
        let map = state.map().ok_or_else(not_bootstrapped)?;
        let observed = observed(coordinator, &state, map, group, Instant::now());
        let lives = |node: &NodeId| observed.workers.get(node).is_some_and(|worker| worker.alive);
        let successor = |(group, shard): (&GroupId, &ObservedShard)| {
            let others = shard.voters.iter().filter(|node| **node != worker && lives(node));
            let best = others.min_by_key(|node| lacks.of(*group, **node).is_some());
            (shard.leader == Some(worker) && lives(&worker)).then_some((*group, *best?))
        };
        observed.shards.iter().filter_map(successor).collect()
    };
    let router = &coordinator.node.router;
    // The order, the question to the successor, and its election take round trips.
    let deadline = within(HAND_OVER_TIMEOUT + 4 * router.clock().distance(), deadline);
    let transfer = async |(group, to)| {
        if let Err(error) = router.call_worker(worker, &TransferLeadership { group, to }, deadline).await {
            tracing::debug!(%group, %to, %error, "transfer the leadership of a worker to be removed");
        }
    };
    stream::iter(led).for_each_concurrent(MAX_CONCURRENT_TRANSFERS, transfer).await;
    Ok(())
}

/// Judges an operation and commits it. The command carries the epoch of the map that it was judged by, and is
/// judged again if the map has changed since. Of several concurrent operations, each is therefore judged by a
/// map that includes the earlier ones. `removed` returns the worker that the operation takes away at once.
pub(super) async fn commit(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    deadline: Instant,
    removed: impl Fn(&ClusterMap) -> Option<NodeId>,
    rule: impl Fn(&ClusterMap, &Observed) -> Result<(), Denial>,
    command: impl Fn(Epoch) -> Command,
) -> Result<Reply, Error> {
    loop {
        let epoch = evaluate(coordinator, group, deadline, &removed, &rule).await?;
        match propose(group, &command(epoch), deadline).await? {
            Reply::Refused(_)
                if coordinator.with_map(|map| map.epoch)? != epoch && Instant::now() < deadline => {}
            reply => return Ok(reply),
        }
    }
}

/// Evaluates a rule until it can decide. Returns the epoch of the map that it was evaluated on.
async fn evaluate(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    deadline: Instant,
    removed: impl Fn(&ClusterMap) -> Option<NodeId>,
    rule: impl Fn(&ClusterMap, &Observed) -> Result<(), Denial>,
) -> Result<Epoch, Error> {
    let (mut released, mut released_at) = (BTreeSet::new(), Epoch::default());
    loop {
        let (probed, needed, outgoing) = {
            let state = coordinator.shared.state();
            let map = state.map().ok_or_else(not_bootstrapped)?;
            if released_at != map.epoch {
                (released, released_at) = (BTreeSet::new(), map.epoch);
            }
            let mut observed = observed(coordinator, &state, map, group, Instant::now());
            observed.released = released.clone();
            let mut needed = removed(map).map_or_else(BTreeSet::new, |worker| companions(map, worker));
            // Those known to be dead would only cost time.
            needed.retain(|node| observed.workers.get(node).is_some_and(|worker| worker.alive));
            let outgoing = removed(map).map_or_else(Vec::new, |worker| unreleased(map, &observed, worker));
            (map.epoch, needed, outgoing)
        };
        let probe_deadline = within(PROBE_TIMEOUT, deadline);
        let (silent, confirmed) = tokio::join!(
            probe(coordinator, needed, probe_deadline),
            release(coordinator, outgoing, probed, probe_deadline)
        );
        released.extend(confirmed);
        let all_answered = silent.is_empty();
        let (epoch, judged) = {
            let state = coordinator.shared.state();
            let map = state.map().ok_or_else(not_bootstrapped)?;
            let mut observed = observed(coordinator, &state, map, group, Instant::now());
            for worker in silent {
                observed.workers.entry(worker).or_default().alive = false;
            }
            observed.released = released.clone();
            (map.epoch, rule(map, &observed))
        };
        // Without time to answer, a worker's silence proves nothing.
        let is_late = is_late(deadline);
        match judged {
            Err(Denial::No(why)) if epoch == probed && (all_answered || !is_late) => {
                return Err(Error::Refused(why));
            }
            Err(Denial::NotYet(why)) if is_late => return Err(Error::Unavailable(why)),
            _ if is_late => return Err(Error::Unavailable(LATE.into())),
            _ if epoch != probed => {}
            Ok(()) => return Ok(epoch),
            Err(_) => sleep_until(Instant::now() + RETRY_INTERVAL).await,
        }
        if !group.is_leader() {
            return Err(Error::NotLeader { leader: group.leader() });
        }
    }
}

/// Returns whether too little time is left to commit an operation and to answer.
pub(super) fn is_late(deadline: Instant) -> bool {
    Instant::now() + REPLY_MARGIN >= deadline
}

/// Returns when a step ends that may take this long, and leaves time for the answer.
pub(super) fn within(timeout: Duration, deadline: Instant) -> Instant {
    let latest = deadline.checked_sub(REPLY_MARGIN).unwrap_or(deadline);
    (Instant::now() + timeout).min(latest)
}

/// Returns the workers that share a shard with this one.
fn companions(map: &ClusterMap, worker: NodeId) -> BTreeSet<NodeId> {
    let shared = map.shards_of(worker).flat_map(|(_, shard)| shard.replicas.iter().copied());
    shared.filter(|other| *other != worker).collect()
}

/// An outgoing worker that may still be a member of a shard.
pub(super) struct Outgoing {
    group: GroupId,
    node: NodeId,
    leader: NodeId,
    /// The shard's other voters that may be alive, any of which may lead it next.
    followers: Vec<NodeId>,
}

/// Returns the outgoing workers that may still be members of a shard of this worker.
pub(super) fn unreleased(map: &ClusterMap, observed: &Observed, worker: NodeId) -> Vec<Outgoing> {
    let is_involved = |shard: &&Shard| shard.replicas.contains(&worker) || shard.outgoing.contains(&worker);
    let may_live =
        |node: &NodeId| observed.workers.get(node).is_some_and(|worker| worker.alive || worker.unknown);
    let mut unreleased = Vec::new();
    for shard in map.shards.values().filter(is_involved) {
        let Some(report) = observed.shards.get(&shard.group) else { continue };
        let Some(leader) = report.leader else { continue };
        let followers = || report.voters.iter().copied().filter(|node| *node != leader && may_live(node));
        let needed = shard.outgoing.iter().filter(|node| observed.may_vote(shard, **node));
        let needed = needed.map(|node| Outgoing {
            group: shard.group,
            node: *node,
            leader,
            followers: followers().collect(),
        });
        unreleased.extend(needed);
    }
    unreleased
}

/// Returns those that are no members, as the shards' leaders confirm now: a leader's last report may be from
/// before a change that the map no longer asks for. The followers must know the map, too: the next leader
/// would otherwise continue that change.
pub(super) async fn release(
    coordinator: &Coordinator,
    outgoing: Vec<Outgoing>,
    epoch: Epoch,
    deadline: Instant,
) -> BTreeSet<(GroupId, NodeId)> {
    let router = &coordinator.node.router;
    let ask = |Outgoing { group, node, leader, followers }| async move {
        let call = &NeedsReplica { group, node, epoch };
        let knows_map = |follower| async move {
            let answer = router.call_worker(follower, call, deadline).await;
            matches!(answer, Ok(_) | Err(Error::NotLeader { .. } | Error::WrongShard { .. }))
        };
        if !join_all(followers.into_iter().map(knows_map)).await.into_iter().all(|knows| knows) {
            return None;
        }
        let needed = router.call_worker(leader, call, deadline).await;
        matches!(needed, Ok(false)).then_some((group, node))
    };
    let asked = stream::iter(outgoing).map(ask).buffer_unordered(MAX_CONCURRENT_QUESTIONS);
    asked.filter_map(std::future::ready).collect().await
}

/// Returns the workers that do not answer now. A worker counts as alive for a while after its death, and
/// removing another one meanwhile could take the majority from a shard of both. The workers also say
/// anew which of their replicas can vote and acknowledge.
pub(super) async fn probe(
    coordinator: &Coordinator,
    workers: BTreeSet<NodeId>,
    deadline: Instant,
) -> Vec<NodeId> {
    let probes = workers.into_iter().map(|worker| async move {
        let (answer, ()) = tokio::join!(
            coordinator.node.router.call_worker(worker, &ReadClock, deadline),
            fitness::refresh(&coordinator.node, worker, deadline)
        );
        answer.is_err().then_some(worker)
    });
    join_all(probes).await.into_iter().flatten().collect()
}
