//! How long the cluster has been at rest, as the leading coordinator has seen it. A new leader begins at
//! zero, so an election only delays a step.

use std::collections::{BTreeMap, BTreeSet};

use quoring_api::ids::{Epoch, GroupId, Incarnation, NodeId};

use super::{
    Heats,
    saturation::{Reading, Saturation},
};
use crate::{
    config::Settings,
    coordinator::{
        observed::{Observed, ObservedWorker},
        plan::is_moving,
        state::State,
    },
    ring::map::{ClusterMap, Shard},
};

/// The heartbeat intervals without a change of the workers before a split. Workers that start together are
/// then counted together, and each shard is cut into equal pieces.
const HEARTBEATS_BEFORE_SPLIT: u64 = 2;

/// The most times that the pause after a failed step doubles.
const MAX_PAUSE_DOUBLINGS: u32 = 8;

/// How long shards that were found too heavy for merges count as such: as long as idempotency records last.
const HEAVY_MS: u64 = 10 * 60_000;

/// The times of the last changes. All are milliseconds of one monotonic clock.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rest {
    now_ms: u64,
    /// The workers that are alive and not draining, and since when.
    serving: (BTreeSet<NodeId>, u64),
    /// The incarnation with which each worker has last joined, and since when.
    starts: BTreeMap<NodeId, (Incarnation, u64)>,
    /// The map's epoch, and since when.
    epoch: (Epoch, u64),
    /// Since when every worker has been fit.
    fit_since_ms: Option<u64>,
    /// The shards of the map whose steps have failed: how often, and when the next may be tried.
    failed: BTreeMap<GroupId, (u32, u64)>,
    /// Until when the shards count as too heavy for merges.
    heavy_until_ms: u64,
    pub(super) heats: Heats,
    pub(super) saturation: Saturation,
}

impl Rest {
    /// Notes the present state of the cluster.
    pub fn observe(&mut self, map: &ClusterMap, observed: &Observed, now_ms: u64) {
        self.now_ms = now_ms;
        let workers = |is_wanted: fn(&ObservedWorker) -> bool| {
            let staying = map.workers.iter().filter(|(_, worker)| !worker.draining).map(|(node, _)| *node);
            staying.filter(move |node| observed.workers.get(node).is_some_and(is_wanted))
        };
        let serving: BTreeSet<NodeId> = workers(|seen| seen.alive).collect();
        if serving != self.serving.0 {
            (self.serving, self.fit_since_ms) = ((serving, now_ms), None);
        }
        if map.epoch != self.epoch.0 {
            self.epoch = (map.epoch, now_ms);
            self.failed.retain(|group, _| map.shard(*group).is_some());
        }
        let fit = workers(|seen| {
            seen.alive && !seen.unfit_to_lead && !seen.incomplete && seen.clock_off_ms.is_none()
        });
        let are_all_fit = fit.count() == map.workers.len();
        self.fit_since_ms = are_all_fit.then(|| self.fit_since_ms.unwrap_or(now_ms));
    }

    /// Notes which workers have started again. It is not for programs.
    #[doc(hidden)]
    pub fn observe_starts(&mut self, state: &State, now_ms: u64) {
        self.starts.retain(|node, (known, _)| state.incarnations.get(node) == Some(known));
        for (node, incarnation) in &state.incarnations {
            self.starts.entry(*node).or_insert((*incarnation, now_ms));
        }
    }

    /// Notes the present load of the shards.
    pub fn observe_heats(&mut self, heats: Heats) {
        self.heats = heats;
    }

    /// Notes for how long the threads of the only shard's leader have been busy since their start, on
    /// average. It is not for programs.
    #[doc(hidden)]
    pub fn observe_busy_time(&mut self, leader: NodeId, busy_ms: u64, now_ms: u64) {
        self.saturation.record(Reading { leader, at_ms: now_ms, busy_ms });
    }

    /// Notes that a step for a shard has failed. A failed merge may have held requests, so the pause before
    /// the next attempt doubles each time, and all other merges wait for `replace_after` as well.
    pub fn postpone(&mut self, group: GroupId, settings: &Settings, now_ms: u64) {
        let (failures, until_ms) = self.failed.entry(group).or_default();
        *failures = (*failures + 1).min(MAX_PAUSE_DOUBLINGS);
        *until_ms = now_ms + (settings.replace_after_ms << *failures);
        self.fit_since_ms = None;
    }

    /// Notes that shards could not be merged, although they may have few cells. A merge also copies the
    /// idempotency records, which no report counts, and of which both halves of a split have all.
    pub fn note_heavy_shards(&mut self) {
        self.heavy_until_ms = self.now_ms + HEAVY_MS;
    }

    pub(super) fn has_heavy_shards(&self) -> bool {
        self.now_ms < self.heavy_until_ms
    }

    pub(super) fn is_postponed(&self, group: GroupId) -> bool {
        self.failed.get(&group).is_some_and(|(_, until_ms)| self.now_ms < *until_ms)
    }

    /// Returns the number of workers to split for, once it is settled. A silent worker leaves it open until
    /// that worker returns or counts as failed.
    pub(super) fn settled_workers(&self, map: &ClusterMap, observed: &Observed) -> Option<usize> {
        let (serving, since_ms) = &self.serving;
        let has_failed = |seen: &ObservedWorker| seen.silent_for_ms >= map.settings.replace_after_ms;
        let is_known = map.workers.iter().all(|(node, worker)| {
            worker.draining || serving.contains(node) || observed.workers.get(node).is_some_and(has_failed)
        });
        let is_due = self.has_lasted(*since_ms, HEARTBEATS_BEFORE_SPLIT * map.settings.ping_interval_ms);
        (is_known && is_due && !serving.is_empty()).then_some(serving.len())
    }

    /// Returns how many serving workers have been alive together for a while. A worker that has died counts
    /// as serving until `inactive_after`, so only the time from its last start to its last heartbeat counts.
    pub(super) fn steady_workers(&self, map: &ClusterMap, observed: &Observed) -> usize {
        let (serving, together_ms) = &self.serving;
        let wanted_ms = map.settings.inactive_after_ms + map.settings.ping_interval_ms;
        let is_steady = |node: &&NodeId| {
            let since_ms = self.starts.get(node).map_or(0, |(_, at_ms)| *at_ms).max(*together_ms);
            let silence = observed.workers.get(node).map(|seen| seen.silent_for_ms);
            silence.is_some_and(|silent_ms| self.has_lasted(since_ms + silent_ms, wanted_ms))
        };
        serving.iter().filter(is_steady).count()
    }

    /// Returns whether a merge may hold requests now. All workers have been fit for `replace_after`, the map
    /// has not changed since their last heartbeats, and every shard is in place.
    pub(super) fn allows_merge(&self, map: &ClusterMap, observed: &Observed) -> bool {
        self.fit_since_ms.is_some_and(|since_ms| self.has_lasted(since_ms, map.settings.replace_after_ms))
            && self.has_lasted(self.epoch.1, map.settings.ping_interval_ms)
            && map.shards.values().all(|shard| self.is_in_place(shard, observed))
    }

    /// Returns whether a shard has a leader and the members of the map, and all of them serve.
    pub(super) fn is_in_place(&self, shard: &Shard, observed: &Observed) -> bool {
        let report = observed.shards.get(&shard.group);
        shard.initialized
            && report.is_some_and(|report| report.leader.is_some() && !is_moving(shard, report))
            && shard.replicas.iter().all(|node| self.serving.0.contains(node))
    }

    fn has_lasted(&self, since_ms: u64, wanted_ms: u64) -> bool {
        self.now_ms.saturating_sub(since_ms) >= wanted_ms
    }
}
