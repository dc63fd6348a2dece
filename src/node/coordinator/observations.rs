//! Observations of the coordinators' leader, in memory only: which nodes are alive, and what the shards'
//! leaders report. A new leader starts empty and restarts every node's timeout.
//!
//! Failure detection: a worker has failed, and its replicas are replaced, when it has been *missed* for
//! `replace_after`. It must be missed by this leader, and by most of the reachable workers that share shards
//! with it. The timeout does not advance while this process does not run, nor while this leader hears less
//! than half of the workers that hold data, because then the leader itself is cut off. When it hears them
//! again, every worker's timeout restarts. Only a worker's own heartbeats count, as any client may ping for
//! it. The timeouts of a silent zone restart with its first heartbeat, as its workers return one by one.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use quoring_api::{
    command::Timestamp,
    ids::{Epoch, GroupId, NodeId, WorkerId},
};
use quoring_core::{
    coordinator::{
        clock_skew,
        observed::{Observed, ObservedPinger, ObservedShard, ObservedWorker},
        silent_zones,
        state::State,
    },
    ring::map::{ClusterMap, Shard},
};
use tokio::time::Instant;

use crate::{
    cluster::rpc::heartbeat::{LeaderReport, ReplicaReport},
    node::peers::failure_detector::RunningTime,
};

/// Reports received since this node leads the coordinator group.
#[derive(Debug, Default)]
pub(super) struct Observations {
    /// When this node became the leader; `None` while it does not lead.
    since: Option<Instant>,
    workers: BTreeMap<NodeId, LastSeen>,
    pinged: BTreeMap<WorkerId, LastSeen>,
    shards: BTreeMap<GroupId, ObservedShard>,
    /// The shards that each worker leads according to its last report.
    led_shards: BTreeMap<NodeId, BTreeSet<GroupId>>,
    /// Counts the reports that changed an input of a plan in a shard.
    changes: u64,
    /// When a transfer of each shard's leadership was last ordered.
    transfers: BTreeMap<GroupId, Instant>,
    /// When a split for each shard's size was last tried.
    splits: BTreeMap<GroupId, Instant>,
    /// When a worker was first active, for the wait before the first shards are created.
    first_worker: Option<Instant>,
    /// The running time that measures how long workers have been missed.
    running: RunningTime,
    /// Whether this leader hears less than half of the workers that hold data.
    lost_quorum: bool,
    /// The running time when all timeouts last restarted.
    timeouts_restarted: Duration,
    /// The zones none of whose workers is heard, with these workers.
    silent_zones: BTreeMap<String, Vec<NodeId>>,
    /// The running time when the zone of a worker last ended such a silence.
    zone_returned: BTreeMap<NodeId, Duration>,
    /// The shards that have another leader since the last round, though the old one had not declined to lead.
    /// Each has its old and its new leader.
    deposed: Vec<(GroupId, NodeId, NodeId)>,
    /// The workers that hold data, or are to hold it, with the map's epoch and the value of `changes` that
    /// they were computed for.
    replica_holders: (Epoch, u64, BTreeSet<NodeId>),
}

/// The observations that a plan depends on: equal digests under one map give equal plans.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PlanDigest {
    /// When this node became the leader.
    since: Option<Instant>,
    /// The value of `changes`.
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

/// When a worker or a ping-only id was last heard.
#[derive(Debug, Clone)]
struct LastSeen {
    /// The last heartbeat or ping. Any client may ping for a worker; that shows the worker as active, and
    /// proves nothing.
    seen_at: Instant,
    at: Timestamp,
    /// The last heartbeat of the worker's own process.
    heartbeat: Option<LastHeartbeat>,
}

#[derive(Debug, Clone)]
struct LastHeartbeat {
    received_at: Instant,
    /// The running time when it was received.
    received_running: Duration,
    report: WorkerReport,
    /// The running time since which every heartbeat has reported a full disk.
    full_since: Option<Duration>,
    /// When a heartbeat last reported one.
    last_full: Option<Instant>,
}

/// A worker's report about itself, without its shards.
#[derive(Debug, Clone, Default)]
pub(super) struct WorkerReport {
    /// The epoch of the worker's map.
    pub(super) epoch: Epoch,
    /// The replicas on the worker.
    pub(super) replicas: Arc<BTreeSet<GroupId>>,
    /// Milliseconds by which the worker's clock is ahead of this node's, if measured.
    pub(super) offset_ms: Option<i64>,
    /// Whether the worker should lead no shard: its disk is slow, its state is corrupt, or it is about to
    /// stop.
    pub(super) unfit_to_lead: bool,
    /// Whether the worker's state is corrupt or being rebuilt.
    pub(super) incomplete: bool,
    /// Free space for more data on the worker's disk, bytes, if reported.
    pub(super) room_bytes: Option<u64>,
    /// Milliseconds since the other members of the worker's groups last answered it.
    pub(super) contacts: BTreeMap<NodeId, u64>,
}

impl LastSeen {
    fn report(&self) -> Option<&WorkerReport> {
        self.heartbeat.as_ref().map(|heartbeat| &heartbeat.report)
    }
}

impl Observations {
    /// Starts to observe, unless this node already leads.
    pub(super) fn become_leader(&mut self, now: Instant) {
        if self.since.is_none() {
            *self = Self { since: Some(now), ..Self::default() };
        }
    }

    /// Forgets everything, as another node leads.
    pub(super) fn become_follower(&mut self) {
        *self = Self::default();
    }

    /// Advances the time that measures how long workers have been missed, unless this leader is cut off.
    pub(super) fn tick(&mut self, map: Option<&ClusterMap>, now: Instant) {
        let lost_quorum = map.is_some_and(|map| self.has_lost_quorum(map, now));
        if lost_quorum {
            self.running.skip(now);
        } else {
            self.running.tick(now);
        }
        if lost_quorum && !self.lost_quorum {
            tracing::warn!(
                "heartbeats from fewer than half of the workers with data: replicas are not replaced"
            );
        }
        if self.lost_quorum && !lost_quorum {
            tracing::info!("heartbeats from half of the workers with data again");
            self.restart_timeouts();
        }
        self.lost_quorum = lost_quorum;
        self.silent_zones = map.map(|map| self.find_silent_zones(map, now)).unwrap_or_default();
    }

    fn find_silent_zones(&self, map: &ClusterMap, now: Instant) -> BTreeMap<String, Vec<NodeId>> {
        let inactive_after = Duration::from_millis(map.settings.inactive_after_ms);
        let mut zones: BTreeMap<&String, Vec<NodeId>> = BTreeMap::new();
        for (node, worker) in map.workers.iter().filter(|(_, worker)| !worker.draining) {
            worker.zone.iter().for_each(|zone| zones.entry(zone).or_default().push(*node));
        }
        zones.retain(|_, nodes| nodes.iter().all(|node| self.heartbeat_age(*node, now) >= inactive_after));
        zones.into_iter().map(|(zone, nodes)| (zone.clone(), nodes)).collect()
    }

    /// Returns the zones none of whose workers is heard.
    pub(super) fn wholly_silent_zones(&self) -> Vec<String> {
        self.silent_zones.keys().cloned().collect()
    }

    /// Returns the shards whose leaders were deposed since the last call, each with its old and its new
    /// leader.
    pub(super) fn take_deposed(&mut self) -> Vec<(GroupId, NodeId, NodeId)> {
        std::mem::take(&mut self.deposed)
    }

    /// Returns whether a worker gives up its leaderships by itself, as it does before a planned stop.
    pub(super) fn has_declined(&self, node: NodeId) -> bool {
        let report = self.workers.get(&node).and_then(LastSeen::report);
        report.is_some_and(|report| report.unfit_to_lead) || self.worker_clock_skew(node).is_some()
    }

    /// Gives every worker the whole of `replace_after` again.
    pub(super) fn restart_timeouts(&mut self) {
        self.timeouts_restarted = self.running.total();
    }

    fn has_lost_quorum(&mut self, map: &ClusterMap, now: Instant) -> bool {
        if (self.replica_holders.0, self.replica_holders.1) != (map.epoch, self.changes) {
            // A shard that has not begun has no data, and can be replaced without harm.
            let initialized = map.shards.values().filter(|shard| shard.initialized);
            let voters =
                |shard: &Shard| self.shards.get(&shard.group).map(|report| report.voters.iter().copied());
            let replica_holders = initialized
                .flat_map(|shard| shard.replicas.iter().copied().chain(voters(shard).into_iter().flatten()))
                // A removed worker stays a voter until its shards drop it, but it sends no heartbeats. Its
                // silence says nothing about this leader, and would stop the very repair that drops it.
                .filter(|node| map.workers.contains_key(node));
            self.replica_holders = (map.epoch, self.changes, replica_holders.collect());
        }
        let inactive_after = Duration::from_millis(map.settings.inactive_after_ms);
        let replica_holders = &self.replica_holders.2;
        let is_heard = |node: &&NodeId| self.heartbeat_age(**node, now) < inactive_after;
        replica_holders.iter().filter(is_heard).count() * 2 < replica_holders.len()
    }

    /// Records a worker's heartbeat. The report is complete: a shard that the worker led before and does not
    /// report now has lost that leader. A worker that was just restarted may not even name all its shards.
    pub(super) fn record_heartbeat(
        &mut self,
        node: NodeId,
        held: &[ReplicaReport],
        report: WorkerReport,
        now: Instant,
        at: Timestamp,
    ) {
        let known = self.workers.get(&node).and_then(LastSeen::report).and_then(|report| report.offset_ms);
        let before = self.workers.get(&node).and_then(|last_seen| last_seen.heartbeat.as_ref());
        let (is_full, received_running) = (report.room_bytes == Some(0), self.running.total());
        let full_since = is_full.then(|| before.and_then(|it| it.full_since).unwrap_or(received_running));
        let last_full = if is_full { Some(now) } else { before.and_then(|it| it.last_full) };
        let unfit_to_lead = report.unfit_to_lead || last_full.is_some_and(|at| now < at + FULL_DISK_COOLDOWN);
        let report = WorkerReport { offset_ms: report.offset_ms.or(known), unfit_to_lead, ..report };
        let replicas = report.replicas.clone();
        let heartbeat = LastHeartbeat { received_at: now, received_running, report, full_since, last_full };
        let last = self.workers.insert(node, LastSeen { seen_at: now, at, heartbeat: Some(heartbeat) });
        let last = last.as_ref().and_then(LastSeen::report);
        self.changes += u64::from(last.is_none_or(|last| last.replicas != replicas));
        self.first_worker.get_or_insert(now);
        self.silent_zones.retain(|_, nodes| {
            let has_returned = nodes.contains(&node);
            if has_returned {
                self.zone_returned.extend(nodes.iter().map(|node| (*node, received_running)));
            }
            !has_returned
        });
        for held in held.iter().filter(|held| held.group != GroupId::COORDINATOR) {
            let shard = self.shards.entry(held.group).or_default();
            // If two nodes believe that they lead, the one with the higher vote does.
            let is_newer = |leads: &&LeaderReport| (leads.term, Some(node)) >= (shard.term, shard.reporter);
            let Some(leads) = held.leader.as_ref().filter(is_newer) else { continue };
            let news = ObservedShard {
                leader: Some(node),
                term: leads.term,
                reporter: Some(node),
                voters: leads.voters.iter().copied().collect(),
                changing: leads.changing,
                learners: leads.learners.iter().copied().collect(),
                commit: Some(leads.commit),
                applied: Some(leads.applied),
                bytes: Some(leads.bytes),
                key_range: leads.key_range,
                behind: Some(leads.behind),
            };
            let plans = |shard: &ObservedShard| (shard.leader, shard.term, shard.bytes, shard.key_range);
            let same = plans(&news) == plans(shard)
                && (&news.voters, news.changing) == (&shard.voters, shard.changing)
                && news.learners == shard.learners;
            self.changes += u64::from(!same);
            let predecessor = std::mem::replace(shard, news).reporter;
            if let Some(old) = predecessor.filter(|old| *old != node && !self.has_declined(*old)) {
                self.deposed.push((held.group, old, node));
            }
        }
        let leads = held.iter().filter(|held| held.leader.is_some()).map(|held| held.group).collect();
        let led_before = self.led_shards.insert(node, leads).unwrap_or_default();
        for group in led_before.difference(&self.led_shards[&node]) {
            if let Some(shard) = self.shards.get_mut(group)
                && shard.leader == Some(node)
            {
                shard.leader = None;
                self.changes += 1;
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
            |id| self.pinged.get(id).map(|last_seen| last_seen.seen_at).or(self.since).unwrap_or(now);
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
        let heartbeat = self.workers.remove(&node).and_then(|last_seen| last_seen.heartbeat);
        self.workers.insert(node, LastSeen { seen_at: now, at, heartbeat });
    }

    /// Returns the difference between the clock of a worker, or of a joining one, and the clocks of the
    /// others, if it is too large.
    pub(super) fn excess_clock_skew(&self, node: Option<NodeId>, offset_ms: i64) -> Option<i64> {
        let others = self.workers.iter().filter(|(other, _)| Some(**other) != node);
        let others = others.filter_map(|(_, last_seen)| last_seen.report()?.offset_ms);
        clock_skew::excess(offset_ms, clock_skew::median(others.chain([offset_ms])))
    }

    /// Returns the clock skew of a worker that has reported its clock, if it is too large.
    pub(super) fn worker_clock_skew(&self, node: NodeId) -> Option<i64> {
        self.excess_clock_skew(Some(node), self.workers.get(&node)?.report()?.offset_ms?)
    }

    /// Forgets workers that are no longer in the map, and ids that are no longer known.
    pub(super) fn retain(&mut self, map: &ClusterMap, pinged: impl Fn(&WorkerId) -> bool) {
        self.workers.retain(|node, _| map.workers.contains_key(node));
        self.led_shards.retain(|node, _| map.workers.contains_key(node));
        self.zone_returned.retain(|node, _| map.workers.contains_key(node));
        // After a recovery a shard may go on in a lower term than its lost leader had.
        let is_gone = |node| match map.workers.get(&node) {
            Some(worker) => map.given_up.contains(&worker.store),
            None => !map.given_up.is_empty(),
        };
        for shard in self.shards.values_mut().filter(|shard| shard.reporter.is_some_and(is_gone)) {
            (shard.term, shard.reporter) = (0, None);
        }
        self.pinged.retain(|id, _| pinged(id));
    }

    /// Forgets the shards that are gone.
    pub(super) fn forget_shards(&mut self, is_gone: impl Fn(GroupId) -> bool) {
        self.shards.retain(|group, _| !is_gone(*group));
        self.transfers.retain(|group, _| !is_gone(*group));
        self.splits.retain(|group, _| !is_gone(*group));
    }

    /// Returns the observations that a plan depends on, without iterating over the shards.
    pub(super) fn plan_digest(&self, map: &ClusterMap, now: Instant) -> PlanDigest {
        let inactive_after = Duration::from_millis(map.settings.inactive_after_ms);
        let replace_after = Duration::from_millis(map.settings.replace_after_ms);
        let median_clock_offset = self.median_clock_offset();
        let of = |node: &NodeId| {
            let report = self.workers.get(node).and_then(LastSeen::report);
            let offset = report.and_then(|report| report.offset_ms);
            let is_off =
                offset.is_some_and(|offset| clock_skew::excess(offset, median_clock_offset).is_some());
            let unfit = is_off || report.is_some_and(|report| report.unfit_to_lead);
            let is_heard = self.heartbeat_age(*node, now) < inactive_after;
            let missed = self.suspected_for(*node, inactive_after, now);
            let is_lost = missed >= replace_after || self.stays_full(map, *node);
            let is_given_up = millis(missed) >= silent_zones::patience_ms(map);
            let room = report.and_then(|report| report.room_bytes).map(|bytes| bytes / ROOM_STEP_BYTES);
            (*node, [is_heard, is_lost, is_given_up, unfit], room)
        };
        PlanDigest { since: self.since, changes: self.changes, workers: map.workers.keys().map(of).collect() }
    }

    /// Returns whether a worker's disk has been full for `replace_after`.
    pub(super) fn stays_full(&self, map: &ClusterMap, node: NodeId) -> bool {
        let since = self.workers.get(&node).and_then(|last_seen| last_seen.heartbeat.as_ref()?.full_since);
        since.is_some_and(|since| {
            millis(self.running.total().saturating_sub(since)) >= map.settings.replace_after_ms
        })
    }

    /// Returns the median offset of the workers' clocks.
    fn median_clock_offset(&self) -> i64 {
        clock_skew::median(self.workers.values().filter_map(|last_seen| last_seen.report()?.offset_ms))
    }

    /// Returns the time since the last heartbeat or ping for a worker, or, if there was none, since this node
    /// leads.
    fn seen_age(&self, node: NodeId, now: Instant) -> Duration {
        let since = self.workers.get(&node).map(|last_seen| last_seen.seen_at).or(self.since).unwrap_or(now);
        now.saturating_duration_since(since)
    }

    /// Returns the time since the last heartbeat of a worker's own process, or, if there was none, since this
    /// node leads.
    fn heartbeat_age(&self, node: NodeId, now: Instant) -> Duration {
        let heartbeat = self.workers.get(&node).and_then(|last_seen| last_seen.heartbeat.as_ref());
        let since = heartbeat.map(|heartbeat| heartbeat.received_at).or(self.since).unwrap_or(now);
        now.saturating_duration_since(since)
    }

    /// Returns how long a worker has been missed, in running time: by this leader, and by most of the
    /// reachable workers that share shards with it. If only two of these report and they disagree, neither is
    /// a majority, and the leader's own observation decides.
    fn suspected_for(&self, node: NodeId, inactive_after: Duration, now: Instant) -> Duration {
        let heartbeat = self.workers.get(&node).and_then(|last_seen| last_seen.heartbeat.as_ref());
        let last_heard = heartbeat
            .map_or(Duration::ZERO, |heartbeat| heartbeat.received_running)
            .max(self.timeouts_restarted)
            .max(self.zone_returned.get(&node).copied().unwrap_or_default());
        let missed = self.running.total().saturating_sub(last_heard);
        if missed < inactive_after {
            return missed;
        }
        let heartbeats = self.workers.values().filter_map(|last_seen| last_seen.heartbeat.as_ref());
        let reachable = heartbeats
            .filter(|heartbeat| now.saturating_duration_since(heartbeat.received_at) < inactive_after);
        let mut told: Vec<u64> =
            reachable.filter_map(|heartbeat| heartbeat.report.contacts.get(&node).copied()).collect();
        told.sort_unstable();
        told.get(told.len() / 2).map_or(missed, |most| missed.min(Duration::from_millis(*most)))
    }

    /// Returns the leader that should transfer a shard's leadership, unless that was ordered less than
    /// `pause` ago.
    pub(super) fn start_transfer(&mut self, group: GroupId, pause: Duration, now: Instant) -> Option<NodeId> {
        let leader = self.shards.get(&group)?.leader?;
        let last = self.transfers.get(&group);
        if last.is_some_and(|last| now.saturating_duration_since(*last) < pause) {
            return None;
        }
        self.transfers.insert(group, now);
        Some(leader)
    }

    /// Returns whether to try to split a shard for its size: not if that was tried less than `pause` ago.
    pub(super) fn start_split(&mut self, group: GroupId, pause: Duration, now: Instant) -> bool {
        let last = self.splits.get(&group);
        let is_due = last.is_none_or(|last| now.saturating_duration_since(*last) >= pause);
        if is_due {
            self.splits.insert(group, now);
        }
        is_due
    }

    /// Returns the shards whose split was tried in vain at least `pause` ago, each with the time since then.
    pub(super) fn failed_splits(&self, pause: Duration, now: Instant) -> BTreeMap<GroupId, Duration> {
        let ages = self.splits.iter().map(|(group, last)| (*group, now.saturating_duration_since(*last)));
        ages.filter(|(_, age)| *age >= pause).collect()
    }

    /// Allows another split for size, after a successful one, as soon as the shard's new size is known.
    pub(super) fn clear_split(&mut self, group: GroupId) {
        self.splits.remove(&group);
    }

    /// Returns the last report about a shard.
    pub(super) fn shard(&self, group: GroupId) -> Option<&ObservedShard> {
        self.shards.get(&group)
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
            let last_seen = self.workers.get(node);
            let report = last_seen.and_then(LastSeen::report);
            let in_time = self.heartbeat_age(*node, now) < inactive_after;
            let worker = ObservedWorker {
                active: self.seen_age(*node, now) < inactive_after,
                alive: report.is_some() && in_time,
                unknown: report.is_none() && in_time,
                silent_for_ms: millis(self.suspected_for(*node, inactive_after, now)),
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
            let since = last_seen.map(|last_seen| last_seen.seen_at).or(self.since).unwrap_or(now);
            let active = now.saturating_duration_since(since) < inactive_after;
            (id, ObservedPinger { active, last_ping: last_seen.map(|last_seen| last_seen.at) })
        });
        let mut shards: BTreeMap<GroupId, ObservedShard> =
            self.shards.iter().map(|(group, shard)| (*group, shard.clone())).collect();
        for shard in shards.values_mut() {
            // A leader that fell silent no longer counts as one, and its last report may be long out of date.
            let silent = |node: &NodeId| self.heartbeat_age(*node, now) >= inactive_after;
            if shard.leader.as_ref().is_some_and(silent) {
                shard.leader = None;
            }
        }
        let replicas = map.workers.keys().filter_map(|node| {
            let report = self.workers.get(node)?.report().filter(|report| report.epoch == map.epoch)?;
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

#[cfg(test)]
mod tests {
    //! Tests of the conclusions drawn from workers' reports and from their silence.

    use quoring_api::ids::{ClusterId, Position, StoreId};
    use quoring_core::{
        config::Settings,
        coordinator::{
            command::{Command, Reply},
            state::MAX_PINGED,
        },
        ring::map::{Coordinator, Shard, Worker},
    };

    use super::*;

    const WORKER: NodeId = NodeId(4);

    const SECOND: Duration = Duration::from_secs(1);

    fn map() -> ClusterMap {
        let worker = Worker {
            id: "w".parse().unwrap(),
            addr: "127.0.0.1:1".into(),
            store: StoreId::default(),
            zone: None,
            draining: false,
        };
        ClusterMap {
            workers: BTreeMap::from([(WORKER, worker)]),
            ..quoring_core::ring::map::sample::MapBuilder::new(Settings::default()).build()
        }
    }

    fn report(term: u64, commit: u64, voters: &[u64]) -> Vec<ReplicaReport> {
        let voters: BTreeSet<NodeId> = voters.iter().copied().map(NodeId).collect();
        let leads = LeaderReport {
            term,
            commit,
            applied: commit,
            bytes: 7,
            key_range: None,
            voters,
            learners: BTreeSet::new(),
            behind: 0,
            changing: false,
        };
        vec![ReplicaReport { group: GroupId(1), leader: Some(leads) }]
    }

    /// Runs the leader's loop for this long.
    fn tick_for(observations: &mut Observations, map: &ClusterMap, from: Instant, time: Duration) {
        for second in 0..=time.as_secs() {
            observations.tick(Some(map), from + SECOND * u32::try_from(second).unwrap());
        }
    }

    /// Six workers, and one shard on each three consecutive ones.
    fn six() -> ClusterMap {
        let mut map = map();
        let worker = map.workers[&WORKER].clone();
        map.workers = (4..10).map(|node| (NodeId(node), worker.clone())).collect();
        for first in 0..6 {
            let replicas = (0..3).map(|next| NodeId(4 + (first + next) % 6)).collect();
            let shard = Shard {
                group: GroupId(first + 1),
                replicas,
                initialized: true,
                parent: None,
                outgoing: Vec::new(),
            };
            map.shards.insert(Position(first << 60), shard);
        }
        map
    }

    /// Sends a heartbeat of a worker that hears all others except these, which have been silent for this
    /// long.
    fn send_heartbeat(
        observations: &mut Observations,
        node: u64,
        silent: &[u64],
        seen_age: Duration,
        now: Instant,
    ) {
        let silent_ms = |other| if silent.contains(&other) { millis(seen_age) } else { 0 };
        let contacts = (4..10).filter(|other| *other != node).map(|other| (NodeId(other), silent_ms(other)));
        let report = WorkerReport { contacts: contacts.collect(), ..WorkerReport::default() };
        observations.record_heartbeat(NodeId(node), &[], report, now, Timestamp(0));
    }

    /// Returns the workers whose replicas are to be replaced.
    fn lost(observations: &Observations, map: &ClusterMap, now: Instant) -> Vec<u64> {
        let observed = observations.observed(map, std::iter::empty(), NodeId(1), 1, now);
        let is_lost = |(node, worker): (&NodeId, &ObservedWorker)| {
            (!worker.alive && worker.silent_for_ms >= map.settings.replace_after_ms).then_some(node.0)
        };
        observed.workers.iter().filter_map(is_lost).collect()
    }

    /// For two minutes the leader hears only some of the workers, each second, and they report which others
    /// they hear. Returns the workers that count as lost then.
    fn after_two_minutes(
        observations: &mut Observations,
        map: &ClusterMap,
        start: Instant,
        speak: &[u64],
        silent: &[u64],
    ) -> Vec<u64> {
        for second in 1..=120 {
            let now = start + SECOND * second;
            speak.iter().for_each(|node| send_heartbeat(observations, *node, silent, SECOND * second, now));
            observations.tick(Some(map), now);
        }
        lost(observations, map, start + SECOND * 120)
    }

    fn observations_of(map: &ClusterMap, start: Instant) -> Observations {
        let mut observations = Observations::default();
        observations.become_leader(start);
        (4..10).for_each(|node| send_heartbeat(&mut observations, node, &[], Duration::ZERO, start));
        observations.tick(Some(map), start);
        observations
    }

    #[test]
    fn worker_is_lost_only_if_its_peers_suspect_it_too() {
        let (map, start) = (six(), Instant::now());
        let others = [4, 5, 6, 7, 8];
        let mut observations = observations_of(&map, start);
        assert_eq!(after_two_minutes(&mut observations, &map, start, &others, &[9]), [9]);
        // Only the path from it to the coordinators' leader is cut.
        let mut observations = observations_of(&map, start);
        assert_eq!(after_two_minutes(&mut observations, &map, start, &others, &[]), [0; 0]);
        // It is dead, and a stranger pings for it.
        let mut observations = observations_of(&map, start);
        after_two_minutes(&mut observations, &map, start, &others, &[9]);
        observations.record_ping_for(NodeId(9), start + SECOND * 120, Timestamp(0));
        assert_eq!(lost(&observations, &map, start + SECOND * 120), [9]);
    }

    /// Most of the workers that a shard was to move to have died on the way. Those that still have it are
    /// heard.
    #[test]
    fn future_replicas_do_not_count_towards_the_quorum() {
        let (mut map, start) = (six(), Instant::now());
        map.shards.retain(|_, shard| shard.group == GroupId(1));
        map.shards.values_mut().for_each(|shard| shard.replicas = vec![NodeId(4), NodeId(8), NodeId(9)]);
        let mut observations = observations_of(&map, start);
        observations.record_heartbeat(
            NodeId(5),
            &report(1, 1, &[4, 5, 6]),
            WorkerReport::default(),
            start,
            Timestamp(0),
        );
        assert_eq!(after_two_minutes(&mut observations, &map, start, &[5, 6, 8], &[4, 7, 9]), [4, 7, 9]);
    }

    /// One of three voters was removed, and another one died before the shard had dropped it.
    #[test]
    fn removed_voters_do_not_count_towards_the_quorum() {
        let (mut map, start) = (six(), Instant::now());
        map.shards.retain(|_, shard| shard.group == GroupId(1));
        map.shards.values_mut().for_each(|shard| shard.replicas = vec![NodeId(4), NodeId(5)]);
        map.workers.remove(&NodeId(6));
        let mut observations = observations_of(&map, start);
        let held = report(1, 1, &[4, 5, 6]);
        observations.record_heartbeat(NodeId(4), &held, WorkerReport::default(), start, Timestamp(0));
        assert_eq!(after_two_minutes(&mut observations, &map, start, &[4, 7, 8, 9], &[5]), [5]);
    }

    #[test]
    fn the_workers_of_a_zone_have_time_to_return_one_by_one() {
        let (mut map, start) = (six(), Instant::now());
        [8, 9].iter().for_each(|node| map.workers.get_mut(&NodeId(*node)).unwrap().zone = Some("far".into()));
        let mut observations = observations_of(&map, start);
        assert_eq!(after_two_minutes(&mut observations, &map, start, &[4, 5, 6, 7], &[8, 9]), [8, 9]);
        let back = start + SECOND * 120;
        send_heartbeat(&mut observations, 8, &[9], SECOND * 120, back);
        assert_eq!(lost(&observations, &map, back), [0; 0]);
        assert_eq!(after_two_minutes(&mut observations, &map, back, &[4, 5, 6, 7, 8], &[9]), [9]);
    }

    #[test]
    fn a_leader_that_has_declined_is_not_deposed() {
        let (map, now) = (six(), Instant::now());
        let mut observations = observations_of(&map, now);
        let mut leads = |node, term, unfit_to_lead| {
            let own = WorkerReport { unfit_to_lead, ..WorkerReport::default() };
            observations.record_heartbeat(NodeId(node), &report(term, 1, &[4, 5, 6]), own, now, Timestamp(0));
            observations.take_deposed()
        };
        assert_eq!(leads(4, 1, true), []);
        assert_eq!(leads(5, 2, false), []);
        assert_eq!(leads(6, 3, false), [(GroupId(1), NodeId(5), NodeId(6))]);
    }

    #[test]
    fn leader_without_quorum_suspects_nobody() {
        let (map, start) = (six(), Instant::now());
        let mut observations = observations_of(&map, start);
        assert_eq!(after_two_minutes(&mut observations, &map, start, &[], &[]), [0; 0]);
        // They come back one after the other, the last one just in time.
        let back = start + SECOND * 120;
        for (second, node) in (4..10).enumerate() {
            let now = back + SECOND * 5 * u32::try_from(second).unwrap();
            (4..=node).for_each(|node| send_heartbeat(&mut observations, node, &[], Duration::ZERO, now));
            tick_for(&mut observations, &map, now, SECOND * 4);
            assert_eq!(lost(&observations, &map, now + SECOND * 4), [0; 0]);
        }
        // Half of them are lost for good.
        let mut observations = observations_of(&map, start);
        assert_eq!(after_two_minutes(&mut observations, &map, start, &[4, 5, 6], &[7, 8, 9]), [7, 8, 9]);
    }

    #[test]
    fn plan_digest_changes_only_with_the_inputs_of_plans() {
        let (map, start) = (map(), Instant::now());
        let mut observations = Observations::default();
        observations.become_leader(start);
        observations.record_heartbeat(
            WORKER,
            &report(1, 1, &[4]),
            WorkerReport::default(),
            start,
            Timestamp(0),
        );
        let quiet = observations.plan_digest(&map, start);
        // The same report again, later and further in its log: no plan would differ.
        let later = start + Duration::from_secs(5);
        observations.record_heartbeat(
            WORKER,
            &report(1, 9, &[4]),
            WorkerReport::default(),
            later,
            Timestamp(5_000),
        );
        assert_eq!(observations.plan_digest(&map, later), quiet);
        let mut differ = vec![quiet];
        for held in [
            report(2, 9, &[4]),
            report(2, 9, &[4, 5]),
            vec![ReplicaReport { group: GroupId(1), leader: None }],
        ] {
            observations.record_heartbeat(WORKER, &held, WorkerReport::default(), later, Timestamp(5_000));
            let plan_digest = observations.plan_digest(&map, later);
            assert!(!differ.contains(&plan_digest), "{held:?}");
            differ.push(plan_digest);
        }
        // Silence, without any report.
        let settings = &map.settings;
        for silent_ms in [settings.inactive_after_ms, settings.replace_after_ms] {
            let silent = Duration::from_millis(silent_ms);
            tick_for(&mut observations, &map, later, silent);
            let plan_digest = observations.plan_digest(&map, later + silent);
            assert!(!differ.contains(&plan_digest), "{silent_ms}");
            differ.push(plan_digest);
        }
    }

    #[test]
    fn ping_by_others_is_no_heartbeat() {
        let (map, start) = (map(), Instant::now());
        let mut observations = Observations::default();
        observations.become_leader(start);
        let observed = |observations: &Observations, now| {
            observations.observed(&map, std::iter::empty(), NodeId(1), 1, now)
        };
        let of = |observations: &Observations, now| {
            let worker = observed(observations, now).workers[&WORKER];
            (worker.active, worker.alive, worker.unknown)
        };
        observations.record_ping_for(WORKER, start, Timestamp(0));
        assert_eq!(of(&observations, start), (true, false, true), "it may speak yet");
        observations.record_heartbeat(
            WORKER,
            &report(1, 1, &[4]),
            WorkerReport::default(),
            start,
            Timestamp(0),
        );
        let quiet = observations.plan_digest(&map, start);
        observations.record_ping_for(WORKER, start, Timestamp(0));
        assert_eq!(observations.plan_digest(&map, start), quiet, "what it told stays");
        assert_eq!(observations.shard(GroupId(1)).unwrap().leader, Some(WORKER));
        assert_eq!(of(&observations, start), (true, true, false));
        // Its process is gone, and a client pings for it.
        let later = start + Duration::from_millis(map.settings.inactive_after_ms);
        observations.record_ping_for(WORKER, later, Timestamp(1));
        assert_eq!(of(&observations, later), (true, false, false));
        assert_eq!(observed(&observations, later).shards[&GroupId(1)].leader, None);
        assert_ne!(observations.plan_digest(&map, later), quiet);
    }

    #[test]
    fn leader_silent_about_a_shard_loses_it() {
        let (map, start) = (map(), Instant::now());
        let mut observations = Observations::default();
        observations.become_leader(start);
        observations.record_heartbeat(
            WORKER,
            &report(1, 1, &[4]),
            WorkerReport::default(),
            start,
            Timestamp(0),
        );
        assert_eq!(observations.shard(GroupId(1)).unwrap().leader, Some(WORKER));
        let quiet = observations.plan_digest(&map, start);
        // It was restarted, and its shards are not open yet.
        observations.record_heartbeat(WORKER, &[], WorkerReport::default(), start, Timestamp(0));
        assert_eq!(observations.shard(GroupId(1)).unwrap().leader, None);
        assert_ne!(observations.plan_digest(&map, start), quiet);
        // A shard that another worker leads since then keeps its leader.
        let other = NodeId(5);
        observations.record_heartbeat(
            WORKER,
            &report(2, 1, &[4, 5]),
            WorkerReport::default(),
            start,
            Timestamp(0),
        );
        observations.record_heartbeat(
            other,
            &report(3, 1, &[4, 5]),
            WorkerReport::default(),
            start,
            Timestamp(0),
        );
        observations.record_heartbeat(WORKER, &[], WorkerReport::default(), start, Timestamp(0));
        assert_eq!(observations.shard(GroupId(1)).unwrap().leader, Some(other));
    }

    /// Otherwise no new id could be registered once pings had filled the list.
    #[test]
    fn inactive_pinged_ids_are_evicted() {
        let (mut state, mut observations, start) =
            (State::default(), Observations::default(), Instant::now());
        let founder = Coordinator { addr: "h:1".into(), store: StoreId::default() };
        let found = Command::Bootstrap {
            restore: false,
            cluster: ClusterId(uuid::Uuid::nil()),
            settings: Settings::default(),
            coordinators: BTreeMap::from([(NodeId(1), founder)]),
        };
        state.apply(&found, Timestamp(0));
        observations.become_leader(start);
        let id = |number: usize| format!("p{number}").parse::<WorkerId>().unwrap();
        let ping = |state: &mut State, number, forget| {
            let command = Command::Ping { id: id(number), addr: "h:2".into(), forget };
            matches!(state.apply(&command, Timestamp(0)).0, Reply::Done { .. })
        };
        for number in 0..MAX_PINGED {
            assert!(ping(&mut state, number, Vec::new()));
            observations.record_ping(id(number), start + Duration::from_millis(number as u64), Timestamp(0));
        }
        assert!(!ping(&mut state, MAX_PINGED, Vec::new()));
        assert_eq!(observations.inactive_pingers(&state, 2, start), []);
        let later = start + Duration::from_millis(Settings::default().inactive_after_ms + 5);
        observations.record_ping(id(0), later, Timestamp(0));
        let forget = observations.inactive_pingers(&state, 2, later);
        assert_eq!(forget, [id(1), id(2)]);
        assert!(ping(&mut state, MAX_PINGED, forget));
        assert_eq!(state.pinged().len(), MAX_PINGED - 1);
        assert!(state.pinged().contains_key(&id(0)) && !state.pinged().contains_key(&id(1)));
    }
}
