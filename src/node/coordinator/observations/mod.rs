//! Observations of the coordinators' leader, in memory only: which nodes are alive, and what the shards'
//! leaders report. A new leader starts empty and restarts every node's timeout.

mod failures;
mod shards;
#[cfg(test)]
mod tests;
mod workers;

use std::{collections::BTreeMap, time::Duration};

use quoring_api::{
    command::Timestamp,
    ids::{GroupId, NodeId, WorkerId},
};
use quoring_core::{
    coordinator::{
        clock_skew,
        observed::{Observed, ObservedPinger, ObservedWorker},
        silent_zones,
        state::State,
    },
    ring::map::ClusterMap,
};
use tokio::time::Instant;

pub(super) use self::workers::WorkerReport;
use self::{
    failures::Failures,
    shards::Shards,
    workers::{LastHeartbeat, LastSeen, Workers},
};
use crate::cluster::rpc::heartbeat::ReplicaReport;

/// Reports received since this node leads the coordinator group.
#[derive(Debug, Default)]
pub(super) struct Observations {
    workers: Workers,
    pinged: BTreeMap<WorkerId, LastSeen>,
    pub(super) shards: Shards,
    /// When a worker was first active, for the wait before the first shards are created.
    first_worker: Option<Instant>,
    pub(super) failures: Failures,
    /// The shards that have another leader since the last round, though the old one had not declined to lead.
    /// Each has its old and its new leader.
    deposed: Vec<(GroupId, NodeId, NodeId)>,
}

/// The observations that a plan depends on: equal digests under one map give equal plans.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PlanDigest {
    /// When this node became the leader.
    since: Option<Instant>,
    /// The number of changes in the shards' reports.
    changes: u64,
    /// For every worker: whether its process is heard, whether its replicas are to be replaced, whether they
    /// are even if its zone is silent, and whether it is unfit to lead (wrong clock, slow disk, corrupt
    /// state, stopping); and the free space on its disk, in steps of [`ROOM_STEP_BYTES`].
    workers: Vec<(NodeId, [bool; 4], Option<u64>)>,
}

/// A change of a disk's free space by this much leads to a new plan, bytes.
const ROOM_STEP_BYTES: u64 = 64 << 20;

/// A worker stays unfit to lead for this long after its disk was full. A disk at the threshold would
/// otherwise send its leaderships back and forth.
const FULL_DISK_COOLDOWN: Duration = Duration::from_secs(10);

impl Observations {
    /// Starts to observe, unless this node already leads.
    pub(super) fn become_leader(&mut self, now: Instant) {
        if self.workers.since.is_none() {
            *self = Self::default();
            self.workers.since = Some(now);
        }
    }

    /// Forgets everything, as another node leads.
    pub(super) fn become_follower(&mut self) {
        *self = Self::default();
    }

    pub(super) fn tick(&mut self, map: Option<&ClusterMap>, now: Instant) {
        self.failures.tick(map, &self.workers, &self.shards, now);
    }

    /// Returns the shards whose leaders were deposed since the last call, each with its old and its new
    /// leader.
    pub(super) fn take_deposed(&mut self) -> Vec<(GroupId, NodeId, NodeId)> {
        std::mem::take(&mut self.deposed)
    }

    /// Returns whether a worker gives up its leaderships by itself, as it does before a planned stop.
    pub(super) fn has_declined(&self, node: NodeId) -> bool {
        let report = self.workers.seen.get(&node).and_then(LastSeen::report);
        report.is_some_and(|report| report.unfit_to_lead) || self.worker_clock_skew(node).is_some()
    }

    /// Records a worker's heartbeat.
    pub(super) fn record_heartbeat(
        &mut self,
        node: NodeId,
        held: &[ReplicaReport],
        report: WorkerReport,
        now: Instant,
        at: Timestamp,
    ) {
        let known =
            self.workers.seen.get(&node).and_then(LastSeen::report).and_then(|report| report.offset_ms);
        let before = self.workers.seen.get(&node).and_then(|last_seen| last_seen.heartbeat.as_ref());
        let is_full = report.room_bytes == Some(0);
        let received_running = self.failures.running_time();
        let full_since = is_full.then(|| before.and_then(|it| it.full_since).unwrap_or(received_running));
        let last_full = if is_full { Some(now) } else { before.and_then(|it| it.last_full) };
        let unfit_to_lead = report.unfit_to_lead || last_full.is_some_and(|at| now < at + FULL_DISK_COOLDOWN);
        let report = WorkerReport { offset_ms: report.offset_ms.or(known), unfit_to_lead, ..report };
        let replicas = report.replicas.clone();
        let heartbeat = LastHeartbeat { received_at: now, received_running, report, full_since, last_full };
        let last = self.workers.seen.insert(node, LastSeen { seen_at: now, at, heartbeat: Some(heartbeat) });
        let last = last.as_ref().and_then(LastSeen::report);
        self.shards.changes += u64::from(last.is_none_or(|last| last.replicas != replicas));
        self.first_worker.get_or_insert(now);
        self.failures.hear(node);
        for (group, old) in self.shards.record(node, held) {
            if !self.has_declined(old) {
                self.deposed.push((group, old, node));
            }
        }
    }

    /// Records a ping for an id that has not joined.
    pub(super) fn record_ping(&mut self, id: WorkerId, now: Instant, at: Timestamp) {
        self.pinged.insert(id, LastSeen { seen_at: now, at, heartbeat: None });
    }

    /// Returns up to `most` ping-only ids that are no longer active, starting with those silent longest.
    pub(super) fn inactive_pingers(&self, state: &State, most: usize, now: Instant) -> Vec<WorkerId> {
        let inactive_after = state.map().map_or(0, |map| map.settings.inactive_after_ms);
        let seen_at =
            |id| self.pinged.get(id).map(|last_seen| last_seen.seen_at).or(self.workers.since).unwrap_or(now);
        let pinged = state.pinged().keys().map(|id| (seen_at(id), id));
        let is_silent = |(seen_at, _): &(Instant, &WorkerId)| {
            now.saturating_duration_since(*seen_at) >= Duration::from_millis(inactive_after)
        };
        let mut silent: Vec<_> = pinged.filter(is_silent).collect();
        silent.sort_unstable();
        silent.into_iter().take(most).map(|(_, id)| id.clone()).collect()
    }

    /// Records a ping for a worker that has joined. The reports of its own process stay as they are.
    pub(super) fn record_ping_for(&mut self, node: NodeId, now: Instant, at: Timestamp) {
        let heartbeat = self.workers.seen.remove(&node).and_then(|last_seen| last_seen.heartbeat);
        self.workers.seen.insert(node, LastSeen { seen_at: now, at, heartbeat });
    }

    /// Returns the difference between the clock of a worker, or of a joining one, and the clocks of the
    /// others, if it is too large.
    pub(super) fn excess_clock_skew(&self, node: Option<NodeId>, offset_ms: i64) -> Option<i64> {
        let others = self.workers.seen.iter().filter(|(other, _)| Some(**other) != node);
        let others = others.filter_map(|(_, last_seen)| last_seen.report()?.offset_ms);
        clock_skew::excess(offset_ms, clock_skew::median(others.chain([offset_ms])))
    }

    /// Returns the clock skew of a worker that has reported its clock, if it is too large.
    pub(super) fn worker_clock_skew(&self, node: NodeId) -> Option<i64> {
        self.excess_clock_skew(Some(node), self.workers.seen.get(&node)?.report()?.offset_ms?)
    }

    /// Forgets workers that are no longer in the map, and ids that are no longer known.
    pub(super) fn retain(&mut self, map: &ClusterMap, pinged: impl Fn(&WorkerId) -> bool) {
        self.workers.seen.retain(|node, _| map.workers.contains_key(node));
        self.shards.retain(map);
        self.failures.retain(map);
        self.pinged.retain(|id, _| pinged(id));
    }

    /// Returns the observations that a plan depends on, without iterating over the shards.
    pub(super) fn plan_digest(&self, map: &ClusterMap, now: Instant) -> PlanDigest {
        let inactive_after = Duration::from_millis(map.settings.inactive_after_ms);
        let replace_after = Duration::from_millis(map.settings.replace_after_ms);
        let median_clock_offset = self.median_clock_offset();
        let of = |node: &NodeId| {
            let report = self.workers.seen.get(node).and_then(LastSeen::report);
            let offset = report.and_then(|report| report.offset_ms);
            let is_off =
                offset.is_some_and(|offset| clock_skew::excess(offset, median_clock_offset).is_some());
            let unfit = is_off || report.is_some_and(|report| report.unfit_to_lead);
            let is_heard = self.workers.heartbeat_age(*node, now) < inactive_after;
            let missed = self.failures.suspected_for(&self.workers, *node, inactive_after, now);
            let is_lost = missed >= replace_after || self.stays_full(map, *node);
            let is_given_up = millis(missed) >= silent_zones::patience_ms(map);
            let room = report.and_then(|report| report.room_bytes).map(|bytes| bytes / ROOM_STEP_BYTES);
            (*node, [is_heard, is_lost, is_given_up, unfit], room)
        };
        PlanDigest {
            since: self.workers.since,
            changes: self.shards.changes,
            workers: map.workers.keys().map(of).collect(),
        }
    }

    /// Returns whether a worker's disk has been full for `replace_after`.
    pub(super) fn stays_full(&self, map: &ClusterMap, node: NodeId) -> bool {
        let since =
            self.workers.seen.get(&node).and_then(|last_seen| last_seen.heartbeat.as_ref()?.full_since);
        since.is_some_and(|since| {
            millis(self.failures.running_time().saturating_sub(since)) >= map.settings.replace_after_ms
        })
    }

    /// Returns the median offset of the workers' clocks.
    fn median_clock_offset(&self) -> i64 {
        clock_skew::median(self.workers.seen.values().filter_map(|last_seen| last_seen.report()?.offset_ms))
    }

    /// Returns all observations as plain data, for plans and the status.
    pub(super) fn observed(
        &self,
        map: &ClusterMap,
        pinged: impl Iterator<Item = WorkerId>,
        leader: NodeId,
        term: u64,
        now: Instant,
    ) -> Observed {
        let inactive_after = Duration::from_millis(map.settings.inactive_after_ms);
        let median_clock_offset = self.median_clock_offset();
        let workers = map.workers.keys().map(|node| {
            let last_seen = self.workers.seen.get(node);
            let report = last_seen.and_then(LastSeen::report);
            let in_time = self.workers.heartbeat_age(*node, now) < inactive_after;
            let worker = ObservedWorker {
                active: self.workers.seen_age(*node, now) < inactive_after,
                alive: report.is_some() && in_time,
                unknown: report.is_none() && in_time,
                silent_for_ms: millis(self.failures.suspected_for(&self.workers, *node, inactive_after, now)),
                last_ping: last_seen.map(|last_seen| last_seen.at),
                clock_off_ms: report
                    .and_then(|report| report.offset_ms)
                    .and_then(|offset| clock_skew::excess(offset, median_clock_offset)),
                unfit_to_lead: report.is_some_and(|report| report.unfit_to_lead),
                incomplete: report.is_some_and(|report| report.incomplete),
                coordinates: report.is_some_and(|report| report.replicas.contains(&GroupId::COORDINATOR)),
                room_bytes: report.and_then(|report| report.room_bytes),
            };
            (*node, worker)
        });
        let pinged = pinged.map(|id| {
            let last_seen = self.pinged.get(&id);
            let since = last_seen.map(|last_seen| last_seen.seen_at).or(self.workers.since).unwrap_or(now);
            let active = now.saturating_duration_since(since) < inactive_after;
            (id, ObservedPinger { active, last_ping: last_seen.map(|last_seen| last_seen.at) })
        });
        let mut shards = self.shards.reports.clone();
        for shard in shards.values_mut() {
            // A leader that fell silent no longer counts as one, and its last report may be long out of date.
            let silent = |node: &NodeId| self.workers.heartbeat_age(*node, now) >= inactive_after;
            if shard.leader.as_ref().is_some_and(silent) {
                shard.leader = None;
            }
        }
        let replicas = map.workers.keys().filter_map(|node| {
            let report = self.workers.seen.get(node)?.report().filter(|report| report.epoch == map.epoch)?;
            Some((*node, report.replicas.clone()))
        });
        Observed {
            workers: workers.collect(),
            shards,
            replicas: replicas.collect(),
            pinged: pinged.collect(),
            first_worker_waited_ms: self
                .first_worker
                .map_or(0, |first| millis(now.saturating_duration_since(first))),
            coordinator_leader: Some(leader),
            coordinator_term: term,
            ..Observed::default()
        }
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
