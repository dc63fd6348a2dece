//! Verifies the shards, on the coordinators' leader: begins runs, compares one shard at a time, and returns
//! to those that were not consistent until they are.

pub(super) mod compare;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use quoring_api::{error::Error, ids::Position};
use quoring_core::{
    coordinator::{
        command::Command,
        status::rfc3339,
        verification::{
            report::{self, Report},
            runs::{Event, Outcome, Verification},
        },
    },
    ring::map::ClusterMap,
};
use tokio::time::{Instant, timeout};

use self::compare::Comparison;
use super::{
    group::propose,
    state::{Coordinator, not_bootstrapped},
};
use crate::{
    cluster::{consensus::rebuild::StateReport, peer::Peer, replica::CoordinatorReplica},
    runtime::metrics as name,
};

/// Interval between checks whether anything is due, and the first pause before a shard is compared again.
const VERIFIER_INTERVAL: Duration = Duration::from_secs(1);

/// Longest pause before a shard that was not consistent is compared again.
const MAX_RECHECK_PAUSE: Duration = Duration::from_secs(3600);

/// Time limit for committing an event.
const EVENT_TIMEOUT: Duration = Duration::from_secs(5);

/// When each unsettled shard was last compared, and the pause after that.
type Rechecks = BTreeMap<Position, (Instant, Duration)>;

/// Verifies whenever this node leads the group, as long as it is a member.
pub(super) async fn run(coordinator: Arc<Coordinator>, group: CoordinatorReplica) {
    let mut rechecks = Rechecks::new();
    while !coordinator.node.is_stopping() && coordinator.node.runs(&group) {
        // Before it has committed an entry, a new leader may have an old state.
        if group.term_and_membership().is_none() {
            rechecks.clear();
        } else if let Err(error) = round(&coordinator, &group, &mut rechecks).await {
            tracing::debug!(%error, "verify the shards");
        }
        // A timeout is the ordinary case.
        let _ = timeout(VERIFIER_INTERVAL, coordinator.verification_started.notified()).await;
    }
}

async fn round(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    rechecks: &mut Rechecks,
) -> Result<(), Error> {
    for start in read(coordinator, Verification::pending)? {
        verify(coordinator, group, start).await?;
        rechecks.remove(&start);
    }
    let now = coordinator.node.host.clock().now();
    if let Some(event) = read(coordinator, |verification, map| verification.due_event(map, now))? {
        commit(group, event, Instant::now() + EVENT_TIMEOUT).await?;
    }
    let unsettled: BTreeMap<_, _> = read(coordinator, |verification, _| verification.unsettled().collect())?;
    rechecks.retain(|start, _| unsettled.contains_key(start));
    for start in unsettled.into_keys() {
        // A run goes first.
        if read(coordinator, |verification, _| verification.run.is_some_and(|run| run.finished_at.is_none()))?
        {
            break;
        }
        let (since, pause) = rechecks.entry(start).or_insert((Instant::now(), VERIFIER_INTERVAL));
        if since.elapsed() >= *pause {
            if may_have_changed(coordinator, start).await? {
                verify(coordinator, group, start).await?;
            }
            (*since, *pause) = (Instant::now(), MAX_RECHECK_PAUSE.min(*pause * 3 / 2));
        }
    }
    Ok(())
}

/// Returns false while all replicas that a shard's verdict names are still away or corrupt. Hashing the
/// others again would only burden a weakened cluster.
async fn may_have_changed(coordinator: &Coordinator, start: Position) -> Result<bool, Error> {
    let known = read(coordinator, |verification, map| {
        map.shards.get(&start).cloned().zip(verification.verdicts.get(&start).cloned())
    })?;
    let Some((shard, verdict)) = known else { return Ok(false) };
    let (node, mut awaited) = (&coordinator.node, [verdict.damaged, verdict.missing].concat());
    awaited.retain(|other| shard.replicas.contains(other));
    for other in &awaited {
        let report = match node.id() == Some(*other) {
            true => Ok(node.host.state_report(shard.group)),
            false => node.host.request_state_report(shard.group, &Peer::Node(*other)).await,
        };
        if let Ok(StateReport::Intact(_)) = report {
            return Ok(true);
        }
    }
    Ok(awaited.is_empty())
}

async fn verify(coordinator: &Coordinator, group: &CoordinatorReplica, start: Position) -> Result<(), Error> {
    let (run, shard) =
        read(coordinator, |verification, map| (verification.number(), map.shards.get(&start).cloned()))?;
    let Some(shard) = shard else { return Ok(()) };
    let mut comparison = Comparison::of(&coordinator.node.router, &shard, run).await;
    // Committed first: no repair goes unreported, and a deposed leader fences nothing.
    commit(group, Event::Judge(start, comparison.verdict.clone()), Instant::now() + EVENT_TIMEOUT).await?;
    // As committed: an earlier conflict overrules a majority.
    let committed = read(coordinator, |verification, _| verification.verdicts.get(&start).cloned())?;
    let Some(committed) = committed.filter(|verdict| verdict.index == comparison.verdict.index) else {
        return Ok(());
    };
    comparison.verdict.outcome = committed.outcome;
    comparison.enforce(&coordinator.node.router).await;
    Ok(())
}

/// Begins a run.
pub(super) async fn start(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    deadline: Instant,
) -> Result<Report, Error> {
    coordinator.with_map(|_| ())?;
    commit(group, Event::Start, deadline).await?;
    coordinator.verification_started.notify_one();
    report(coordinator)
}

/// Returns the report on the latest run, by this coordinator's state.
pub(in crate::node) fn report(coordinator: &Coordinator) -> Result<Report, Error> {
    read(coordinator, |verification, map| report::report(verification, map, rfc3339))
}

/// Sets the gauges, by this coordinator's state.
pub(in crate::node) fn update_gauges(coordinator: &Coordinator) {
    let state = coordinator.shared.state();
    let conflicts = state.verification().unsettled().filter(|(_, outcome)| *outcome == Outcome::Conflict);
    metrics::gauge!(name::VERIFY_CONFLICTS).set(conflicts.count() as f64);
    metrics::gauge!(name::VERIFY_UNSETTLED_SHARDS).set(state.verification().unsettled().count() as f64);
}

async fn commit(group: &CoordinatorReplica, event: Event, deadline: Instant) -> Result<(), Error> {
    propose(group, &Command::Verify(event), deadline).await?.into_result()
}

fn read<T>(
    coordinator: &Coordinator,
    look: impl FnOnce(&Verification, &ClusterMap) -> T,
) -> Result<T, Error> {
    let state = coordinator.shared.state();
    Ok(look(state.verification(), state.map().ok_or_else(not_bootstrapped)?))
}
