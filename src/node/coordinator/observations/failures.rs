//! Failure detection: a worker has failed, and its replicas are replaced, when it has been *missed* for
//! `replace_after`. It must be missed by this leader, and by most of the reachable workers that share shards
//! with it. The timeout does not advance while this process does not run, nor while this leader hears less
//! than half of the workers that hold data, because then the leader itself is cut off. When it hears them
//! again, every worker's timeout restarts. Only a worker's own heartbeats count, as any client may ping for
//! it. The timeouts of a silent zone restart with its first heartbeat, as its workers return one by one.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quoring_api::ids::{Epoch, NodeId};
use quoring_core::{
    coordinator::silent_zones,
    ring::map::{ClusterMap, Shard},
};
use tokio::time::Instant;

use super::{shards::Shards, workers::Workers};
use crate::node::peers::failure_detector::RunningTime;

#[derive(Debug, Default)]
pub(in crate::node::coordinator) struct Failures {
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
    /// The workers that hold data, or are to hold it, with the map's epoch and the number of changes in the
    /// shards' reports that they were computed for.
    replica_holders: (Epoch, u64, BTreeSet<NodeId>),
}

impl Failures {
    pub(super) fn running_time(&self) -> Duration {
        self.running.total()
    }

    /// Restarts the timeouts of a worker's zone, if that zone was silent.
    pub(super) fn hear(&mut self, node: NodeId) {
        self.silent_zones.retain(|_, nodes| {
            let has_returned = nodes.contains(&node);
            if has_returned {
                self.zone_returned.extend(nodes.iter().map(|node| (*node, self.running.total())));
            }
            !has_returned
        });
    }

    /// Forgets the workers that are no longer in the map.
    pub(super) fn retain(&mut self, map: &ClusterMap) {
        self.zone_returned.retain(|node, _| map.workers.contains_key(node));
    }

    /// Advances the time that measures how long workers have been missed, unless this leader is cut off.
    pub(super) fn tick(
        &mut self,
        map: Option<&ClusterMap>,
        workers: &Workers,
        shards: &Shards,
        now: Instant,
    ) {
        let lost_quorum = map.is_some_and(|map| self.has_lost_quorum(map, workers, shards, now));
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
        let silent = map.into_iter().flat_map(|map| {
            let inactive_after = Duration::from_millis(map.settings.inactive_after_ms);
            silent_zones::find(map, |node| workers.heartbeat_age(node, now) >= inactive_after)
        });
        self.silent_zones = silent.map(|(zone, nodes)| (zone.to_owned(), nodes)).collect();
    }

    /// Returns the zones none of whose workers is heard.
    pub(in crate::node::coordinator) fn wholly_silent_zones(&self) -> Vec<String> {
        self.silent_zones.keys().cloned().collect()
    }

    /// Gives every worker the whole of `replace_after` again.
    pub(in crate::node::coordinator) fn restart_timeouts(&mut self) {
        self.timeouts_restarted = self.running.total();
    }

    fn has_lost_quorum(
        &mut self,
        map: &ClusterMap,
        workers: &Workers,
        shards: &Shards,
        now: Instant,
    ) -> bool {
        if (self.replica_holders.0, self.replica_holders.1) != (map.epoch, shards.changes) {
            // A shard that has not begun has no data, and can be replaced without harm.
            let initialized = map.shards.values().filter(|shard| shard.initialized);
            let voters = |shard: &Shard| shards.get(shard.group).map(|report| report.voters.iter().copied());
            let replica_holders = initialized
                .flat_map(|shard| shard.replicas.iter().copied().chain(voters(shard).into_iter().flatten()))
                // A removed worker stays a voter until its shards drop it, but it sends no heartbeats. Its
                // silence says nothing about this leader, and would stop the very repair that drops it.
                .filter(|node| map.workers.contains_key(node));
            self.replica_holders = (map.epoch, shards.changes, replica_holders.collect());
        }
        let inactive_after = Duration::from_millis(map.settings.inactive_after_ms);
        let replica_holders = &self.replica_holders.2;
        let is_heard = |node: &&NodeId| workers.heartbeat_age(**node, now) < inactive_after;
        replica_holders.iter().filter(is_heard).count() * 2 < replica_holders.len()
    }

    /// Returns how long a worker has been missed, in running time: by this leader, and by most of the
    /// reachable workers that share shards with it. If only two of these report and they disagree, neither is
    /// a majority, and the leader's own observation decides.
    pub(super) fn suspected_for(
        &self,
        workers: &Workers,
        node: NodeId,
        inactive_after: Duration,
        now: Instant,
    ) -> Duration {
        let heartbeat = workers.seen.get(&node).and_then(|last_seen| last_seen.heartbeat.as_ref());
        let last_heard = heartbeat
            .map_or(Duration::ZERO, |heartbeat| heartbeat.received_running)
            .max(self.timeouts_restarted)
            .max(self.zone_returned.get(&node).copied().unwrap_or_default());
        let missed = self.running.total().saturating_sub(last_heard);
        if missed < inactive_after {
            return missed;
        }
        let heartbeats = workers.seen.values().filter_map(|last_seen| last_seen.heartbeat.as_ref());
        let reachable = heartbeats
            .filter(|heartbeat| now.saturating_duration_since(heartbeat.received_at) < inactive_after);
        let mut told: Vec<u64> =
            reachable.filter_map(|heartbeat| heartbeat.report.contacts.get(&node).copied()).collect();
        told.sort_unstable();
        told.get(told.len() / 2).map_or(missed, |most| missed.min(Duration::from_millis(*most)))
    }
}
