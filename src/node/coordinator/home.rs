//! Keeps the coordinators' leader in the first fit zone of `home_zones`, and notices when such a zone fails.
//!
//! A zone has failed when it loses a leadership to a zone behind it, without having given it up. Every
//! coordinator watches its own group for that: the failure of the home takes the coordinators' leader with
//! it, and the next leader must know of the failure. Only ordinary transfers are used, so safety is
//! untouched.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use quoring_api::ids::NodeId;
use quoring_core::{
    coordinator::state::State,
    ring::zones::{rank, zone_of},
};
use tokio::time::{Instant, sleep};

use super::{group::observe_members, state::Coordinator, unsteady_zones::UnsteadyZones};
use crate::cluster::replica::CoordinatorReplica;

const WATCH_INTERVAL: Duration = Duration::from_millis(250);

/// The time between two attempts to hand the leadership home, and the time limit of one.
const HANDOVER_PAUSE: Duration = Duration::from_secs(3);

/// Runs as long as this node is a member of the group.
pub(super) async fn run(coordinator: Arc<Coordinator>, group: CoordinatorReplica) {
    let node = &coordinator.node;
    // A member with a slow disk or a wrong clock gives the leadership up each time that it gets it.
    let mut reluctant = UnsteadyZones::default();
    let mut known = None;
    let mut next_attempt = Instant::now();
    while !node.is_stopping() && node.runs(&group) {
        let now = Instant::now();
        if let Some((term, leader)) = group.term_and_leader()
            && let Some((last_term, last)) = known.replace((term, leader))
        {
            let state = coordinator.shared.state();
            if let Some(zone) = left_zone(&state, last, leader) {
                match group.was_handed_over_since(last_term) {
                    true => reluctant.record(&zone, HANDOVER_PAUSE, now),
                    false => record_failure(&coordinator, &state, &zone, now),
                }
            }
        }
        if !group.is_leader() {
            // A new leader first has to learn which members are fit.
            next_attempt = now + HANDOVER_PAUSE;
        } else if now >= next_attempt {
            let mut paused = coordinator.unsteady_zones.lock().paused(now);
            paused.extend(reluctant.paused(now));
            let successors = successors(&coordinator, &group, &paused);
            group.transfer_leadership(|member| successors.contains(&member), now + HANDOVER_PAUSE).await;
            next_attempt = Instant::now() + HANDOVER_PAUSE;
        }
        sleep(WATCH_INTERVAL).await;
    }
}

/// At the leader: records the zones that have lost the leadership of a shard, and those that are still away.
pub(super) fn track_zones(coordinator: &Coordinator, state: &State, now: Instant) {
    let Some(map) = state.map() else { return };
    let (deposed, silent) = {
        let mut observations = coordinator.observations.lock();
        (observations.take_deposed(), observations.failures.wholly_silent_zones())
    };
    for (shard, from, to) in deposed {
        // A worker that a shard moves away from hands over to any voter.
        if state.shard(shard).is_some_and(|(_, shard)| shard.replicas.contains(&from))
            && let Some(zone) = outranking(state, zone_of(map, from), zone_of(map, to))
        {
            record_failure(coordinator, state, zone, now);
        }
    }
    silent.iter().for_each(|zone| coordinator.unsteady_zones.lock().prolong(zone, now));
}

/// Returns the first zone if it stands before the second in `home_zones`.
fn outranking<'z>(state: &State, first: Option<&'z str>, second: Option<&str>) -> Option<&'z str> {
    let home = state.home_zones();
    first.filter(|_| rank(&home, first) < rank(&home, second))
}

/// Returns the zone of a coordinator that has led, if the next leader is in a worse zone.
fn left_zone(state: &State, last: NodeId, leader: NodeId) -> Option<String> {
    let zone = |node| state.coordinator_zone(node);
    outranking(state, zone(last).as_deref(), zone(leader).as_deref()).map(str::to_owned)
}

/// The first pause is `inactive_after`, the time after which the cluster believes a silence, too.
fn record_failure(coordinator: &Coordinator, state: &State, zone: &str, now: Instant) {
    let Some(map) = state.map() else { return };
    let mut unsteady = coordinator.unsteady_zones.lock();
    if !unsteady.paused(now).contains(zone) {
        tracing::warn!(
            zone,
            "a home zone has lost a leadership by an election; leaders return after a pause"
        );
    }
    unsteady.record(zone, Duration::from_millis(map.settings.inactive_after_ms), now);
}

/// Returns the fit members in the best zone that has any, if that zone is better than this leader's.
fn successors(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    paused: &BTreeSet<String>,
) -> Vec<NodeId> {
    let members = observe_members(coordinator, &group.status());
    let state = coordinator.shared.state();
    // Another leader would abort a merge, and delay a change of the members.
    if state.merge().is_some() || members.change_pending {
        return Vec::new();
    }
    let home = state.home_zones();
    let rank_of = |node: &NodeId| rank(&home, state.coordinator_zone(*node).as_deref());
    let is_fit = |node: &NodeId| {
        members.alive.contains(node)
            && state.coordinator_zone(*node).is_some_and(|zone| !paused.contains(&zone))
            && !coordinator.observations.lock().has_declined(*node)
    };
    let own = coordinator.node.id().as_ref().map_or(0, rank_of);
    let mut better: Vec<NodeId> =
        members.voters.iter().copied().filter(|node| rank_of(node) < own && is_fit(node)).collect();
    let best = better.iter().map(rank_of).min();
    better.retain(|node| Some(rank_of(node)) == best);
    better
}
