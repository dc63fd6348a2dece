//! Builds the response of `GET /cluster` from the map and the leading coordinator's observations. Field names
//! are those of the API contract (docs/reference/cluster-api.md).

pub mod single_points;

use std::collections::{BTreeMap, BTreeSet};

use quoring_api::{
    command::Timestamp,
    format::{ClusterVersion, json_only},
    ids::{ClusterId, Epoch, GroupId, NodeId, Position, WorkerId},
};
use serde::{Deserialize, Serialize};

use self::single_points::{Voters, Warning};
use super::{
    backups::Job, membership::MemberChange, observed::Observed, plan::is_moving, settings::Pending,
    state::State,
};
use crate::ring::map::ClusterMap;

/// The state of the whole cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Cluster {
    /// The epoch of the map.
    pub epoch: Epoch,
    /// The cluster's identity.
    pub cluster: ClusterId,
    /// The cluster's name.
    pub name: String,
    /// The active cluster version.
    pub version: ClusterVersion,
    /// How far the shards are from `replication`.
    pub pending: Pending,
    /// The coordinator group.
    pub coordinators: Coordinators,
    /// All workers: those that have joined, and those that have only pinged.
    pub workers: Vec<WorkerStatus>,
    /// The shards in ring order.
    pub shards: Vec<ShardStatus>,
    /// Changes of shards that are under way.
    pub moves: Vec<Move>,
    /// Backups that are under way.
    pub backups: Vec<Job>,
}

impl Cluster {
    /// Returns the warnings about single points of failure. The map has the addresses and the settings.
    pub fn warnings(&self, map: &ClusterMap) -> Vec<Warning> {
        let nodes: BTreeMap<_, _> = self.workers.iter().filter_map(|it| Some((&it.id, it.node?))).collect();
        let active: BTreeSet<_> =
            self.workers.iter().filter(|it| it.active).filter_map(|it| it.node).collect();
        let shards = self.shards.iter().map(|shard| {
            let voters = shard.voters.as_ref().unwrap_or(&shard.replicas);
            Voters::new(shard.id, voters.iter().filter_map(|id| nodes.get(id)).copied(), |it| {
                active.contains(it)
            })
        });
        let Coordinators { members, silent, changes, .. } = &self.coordinators;
        let votes = |node: &NodeId| !changes.iter().any(|change| change.node == *node);
        let voters = members.keys().copied().filter(votes);
        let coordinators = Voters::new(GroupId::COORDINATOR, voters, |node| !silent.contains(node));
        single_points::warnings(map, &shards.chain([coordinators]).collect::<Vec<_>>())
    }
}

/// The state of the coordinator group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coordinators {
    /// The node that leads it.
    pub leader: Option<NodeId>,
    /// The leader's term.
    pub term: u64,
    /// `host:port` of each member in the map.
    pub members: BTreeMap<NodeId, String>,
    /// Members that receive the log and do not vote yet.
    pub learners: BTreeSet<NodeId>,
    /// Members that do not answer the leader.
    pub silent: BTreeSet<NodeId>,
    /// Members that are being added or removed.
    pub changes: Vec<CoordinatorChange>,
    /// Whether the group matches the map, and that is committed; if not, no other change is accepted.
    pub settled: bool,
}

/// A coordinator that is being added to the group or removed from it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoordinatorChange {
    /// The coordinator's number.
    pub node: NodeId,
    /// The coordinator's `host:port`, if it is being added.
    pub addr: Option<String>,
    /// Whether it is being added or removed.
    pub change: CoordinatorChangeKind,
    /// Log entries by which it lags, if known.
    pub behind: Option<u64>,
}

/// The kind of change of a coordinator's membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CoordinatorChangeKind {
    /// It will vote, but does not yet.
    Adding,
    /// It will leave the group, but has not yet.
    Removing,
}

/// The state of a worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerStatus {
    /// The worker's name.
    pub id: WorkerId,
    /// The worker's node number, once it has joined.
    pub node: Option<NodeId>,
    /// `host:port`.
    pub addr: String,
    /// The worker's failure zone.
    pub zone: Option<String>,
    /// Whether it was heard from within `inactive_after`.
    pub active: bool,
    /// Whether it has joined as a node, instead of only pinging.
    pub joined: bool,
    /// Whether all its replicas are being moved elsewhere.
    pub draining: bool,
    /// When it was last heard from, RFC 3339, by the leading coordinator's clock.
    pub last_ping: Option<String>,
    /// How far its clock is off, milliseconds; `None` while that is within the limit.
    pub clock_off_ms: Option<i64>,
    /// Number of shards that it leads.
    pub leads: u32,
    /// Number of shards that it has a replica of.
    pub holds: u32,
    /// The key ranges whose primary it is.
    pub ranges: Vec<Range>,
}

/// A key range `[start, end)`; an end of zero is the ring's end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range {
    /// The first position in the range.
    pub start: Position,
    /// The first position after the range.
    pub end: Position,
}

/// The state of a shard.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ShardStatus {
    /// The shard's Raft group.
    pub id: GroupId,
    /// The start of the shard's key range.
    pub start: Position,
    /// The first position after the key range; zero is the ring's end.
    pub end: Position,
    /// The workers that should have a replica, the primary first: the plan.
    pub replicas: Vec<WorkerId>,
    /// The workers that vote now, by the leader's last report; a write needs a majority of them.
    pub voters: Option<Vec<WorkerId>>,
    /// The workers that receive the shard's data and do not vote yet.
    pub learners: Option<Vec<WorkerId>>,
    /// The workers that vote or learn, and will leave.
    pub leaving: Option<Vec<WorkerId>>,
    /// Whether the replicas are in distinct zones. They are if there are enough zones; a worker without a
    /// zone shares none.
    pub spread: bool,
    /// The shard's leader, if known.
    pub leader: Option<WorkerId>,
    /// The leader's term.
    pub term: Option<u64>,
    /// The last committed index.
    pub commit: Option<u64>,
    /// The last index applied at the leader.
    pub applied: Option<u64>,
    /// The estimated size of the shard's data at the leader, bytes.
    pub bytes: Option<u64>,
    /// Queries at all replicas. The gateway adds this and what follows ([`super::load`]).
    #[serde(default, with = "json_only")]
    pub reads_per_second: Option<f64>,
    /// Commands proposed.
    #[serde(default, with = "json_only")]
    pub writes_per_second: Option<f64>,
    /// The size of these commands.
    #[serde(default, with = "json_only")]
    pub written_bytes_per_second: Option<f64>,
    /// Committed log entries that the slowest voter lacks.
    #[serde(default, with = "json_only")]
    pub lag: Option<u64>,
}

impl ShardStatus {
    /// Returns every copy and, if it does not vote as planned, its progress.
    pub fn copies(&self) -> impl Iterator<Item = (&WorkerId, &'static str)> {
        let is_in = |list: &Option<Vec<WorkerId>>, id| list.as_ref().is_some_and(|list| list.contains(id));
        let wanted = self.replicas.iter().map(move |id| match () {
            () if self.voters.is_none() || is_in(&self.voters, id) => (id, ""),
            () if is_in(&self.learners, id) => (id, "catching up"),
            () => (id, "planned"),
        });
        wanted.chain(self.leaving.iter().flatten().map(|id| (id, "leaving")))
    }
}

/// A change of a shard that is under way.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// The shard.
    pub shard: GroupId,
    /// Workers that will have a replica and do not vote yet.
    pub adding: Vec<WorkerId>,
    /// Workers that still vote and will leave the shard.
    pub removing: Vec<WorkerId>,
    /// Log entries by which the slowest added replica lags, if known.
    pub behind: Option<u64>,
    /// The new shard, which does not serve yet: of a split, or of a merge, which has a move for each source.
    pub into: Option<GroupId>,
    /// Bytes so far of a snapshot that is being sent. The gateway adds it.
    #[serde(default, with = "json_only")]
    pub sent_bytes: Option<u64>,
}

/// Returns the state of the whole cluster; `None` before the bootstrap.
pub fn cluster(state: &State, observed: &Observed) -> Option<Cluster> {
    let map = state.map()?;
    let mut workers = joined(map, observed);
    workers.extend(pinged(state, observed));
    workers.sort_by(|a, b| a.id.cmp(&b.id));
    Some(Cluster {
        epoch: map.epoch,
        cluster: map.cluster,
        name: map.settings.name.clone(),
        version: map.settings.version,
        pending: Pending::of(map, observed),
        coordinators: coordinators(map, observed),
        workers,
        shards: shards(state, map, observed),
        moves: moves(state, map, observed),
        backups: state.backups.running().cloned().collect(),
    })
}

/// Returns the state of the coordinator group, as its leader sees it.
pub fn coordinators(map: &ClusterMap, observed: &Observed) -> Coordinators {
    let Observed { membership, learner_lag, .. } = observed;
    let members = map.coordinators.iter().map(|(node, coordinator)| (*node, coordinator.addr.clone()));
    let change = |(node, change): (NodeId, MemberChange)| CoordinatorChange {
        node,
        addr: map.coordinators.get(&node).map(|coordinator| coordinator.addr.clone()),
        change: match change {
            MemberChange::Adding => CoordinatorChangeKind::Adding,
            MemberChange::Removing => CoordinatorChangeKind::Removing,
        },
        behind: learner_lag.filter(|_| membership.learners.contains(&node)),
    };
    // A worker that was removed from the group discards its replica later, and needs the role until then.
    let coordinates = |node: &&NodeId| {
        observed.workers.get(node).is_some_and(|worker| worker.alive && worker.coordinates)
            && !map.coordinators.contains_key(node)
    };
    let leaving = map.workers.keys().filter(coordinates).map(|node| (*node, MemberChange::Removing));
    // A new leader knows this only from the next heartbeat.
    let may_coordinate = |node: &NodeId| {
        observed.workers.get(node).is_some_and(|worker| worker.unknown)
            && !map.coordinators.contains_key(node)
    };
    let changes: BTreeMap<_, _> = membership.changes(map).into_iter().chain(leaving).collect();
    let changes: Vec<_> = changes.into_iter().map(change).collect();
    Coordinators {
        leader: observed.coordinator_leader,
        term: observed.coordinator_term,
        members: members.collect(),
        learners: membership.learners.clone(),
        silent: map.coordinators.keys().filter(|node| !membership.alive.contains(node)).copied().collect(),
        settled: changes.is_empty() && !membership.change_pending && !map.workers.keys().any(may_coordinate),
        changes,
    }
}

fn joined(map: &ClusterMap, observed: &Observed) -> Vec<WorkerStatus> {
    let held = map.replica_counts();
    let mut ranges = map.primary_ranges();
    let mut leads: BTreeMap<NodeId, u32> = BTreeMap::new();
    for shard in map.shards.values() {
        if let Some(leader) = observed.shards.get(&shard.group).and_then(|report| report.leader) {
            *leads.entry(leader).or_default() += 1;
        }
    }
    let status = |(node, worker): (&NodeId, &crate::ring::map::Worker)| {
        let report = observed.workers.get(node).copied().unwrap_or_default();
        let arcs = ranges.remove(node).unwrap_or_default();
        WorkerStatus {
            id: worker.id.clone(),
            node: Some(*node),
            addr: worker.addr.clone(),
            zone: worker.zone.clone(),
            active: report.active,
            joined: true,
            draining: worker.draining,
            last_ping: report.last_ping.map(rfc3339),
            clock_off_ms: report.clock_off_ms,
            leads: leads.get(node).copied().unwrap_or_default(),
            holds: held.get(node).copied().unwrap_or_default(),
            ranges: arcs.into_iter().map(|(start, end)| Range { start, end }).collect(),
        }
    };
    map.workers.iter().map(status).collect()
}

fn pinged<'a>(state: &'a State, observed: &'a Observed) -> impl Iterator<Item = WorkerStatus> + 'a {
    state.pinged().iter().map(|(id, pinged)| {
        let report = observed.pinged.get(id).copied().unwrap_or_default();
        WorkerStatus {
            id: id.clone(),
            node: None,
            addr: pinged.addr.clone(),
            zone: None,
            active: report.active,
            joined: false,
            draining: false,
            last_ping: report.last_ping.map(rfc3339),
            clock_off_ms: None,
            leads: 0,
            holds: 0,
            ranges: Vec::new(),
        }
    })
}

/// Returns the name of a worker. A member that is leaving a shard may already be removed from the cluster.
fn name(state: &State, map: &ClusterMap, node: &NodeId) -> Option<WorkerId> {
    let present = map.workers.get(node).map(|worker| &worker.id);
    present.or_else(|| state.removed.get(node)).cloned()
}

fn shards(state: &State, map: &ClusterMap, observed: &Observed) -> Vec<ShardStatus> {
    let name = |node: &NodeId| name(state, map, node);
    let ends = map.shards.keys().skip(1).copied().chain([Position(0)]);
    map.shards
        .iter()
        .zip(ends)
        .map(|((start, shard), end)| {
            let report = observed.shards.get(&shard.group);
            let led = report.filter(|report| report.leader.is_some());
            let known = report.filter(|report| !report.voters.is_empty());
            let is_leaving = |node: &&NodeId| !shard.replicas.contains(node);
            ShardStatus {
                id: shard.group,
                start: *start,
                end,
                replicas: shard.replicas.iter().filter_map(name).collect(),
                voters: known.map(|report| report.voters.iter().filter_map(name).collect()),
                learners: known.map(|report| report.learners.iter().filter_map(name).collect()),
                leaving: known.map(|report| {
                    let members = report.voters.iter().chain(&report.learners);
                    members.filter(is_leaving).filter_map(name).collect()
                }),
                spread: map.is_spread(shard),
                leader: led.and_then(|report| report.leader.as_ref()).and_then(name),
                term: report.map(|report| report.term),
                commit: report.and_then(|report| report.commit),
                applied: report.and_then(|report| report.applied),
                bytes: report.and_then(|report| report.bytes),
                ..ShardStatus::default()
            }
        })
        .collect()
}

fn moves(state: &State, map: &ClusterMap, observed: &Observed) -> Vec<Move> {
    let name = |node: &NodeId| name(state, map, node);
    let mut moves = Vec::new();
    for shard in map.shards.values().filter(|shard| shard.initialized) {
        let Some(report) = observed.shards.get(&shard.group) else { continue };
        if report.leader.is_none() || !is_moving(shard, report) {
            continue;
        }
        let only = |these: &[NodeId], others: &[NodeId]| {
            these.iter().filter(|node| !others.contains(node)).filter_map(name).collect()
        };
        moves.push(Move {
            shard: shard.group,
            adding: only(&shard.replicas, &report.voters),
            removing: only(&report.voters, &shard.replicas),
            behind: report.behind,
            into: None,
            sent_bytes: None,
        });
    }
    let children = map.shards.values().filter(|shard| !shard.initialized);
    let splits = children.filter_map(|child| Some((child.parent?, child.group)));
    let merges = state.merge().into_iter().flat_map(|merge| merge.sources.map(|source| (source, merge.into)));
    for (shard, into) in splits.chain(merges) {
        moves.push(Move {
            shard,
            adding: Vec::new(),
            removing: Vec::new(),
            behind: None,
            into: Some(into),
            sent_bytes: None,
        });
    }
    moves
}

/// Formats a time as RFC 3339, in UTC, with milliseconds. Times after the year 9999, which the format cannot
/// express, are shown as its last moment.
pub fn rfc3339(at: Timestamp) -> String {
    const DAY_MS: u64 = 86_400_000;
    const LAST_MS: u64 = 253_402_300_799_999;
    let ms = at.0.min(LAST_MS);
    let (days, ms) = (ms / DAY_MS, ms % DAY_MS);
    // Days to a date of the Gregorian calendar, with years that begin in March, so that the leap day comes
    // last (Howard Hinnant, "chrono-Compatible Low-Level Date Algorithms", civil_from_days).
    let days = days + 719_468;
    let (era, day) = (days / 146_097, days % 146_097);
    let year = (day - day / 1_460 + day / 36_524 - day / 146_096) / 365;
    let day = day - (365 * year + year / 4 - year / 100);
    let month = (5 * day + 2) / 153;
    let day = day - (153 * month + 2) / 5 + 1;
    let (year, month) =
        if month < 10 { (era * 400 + year, month + 3) } else { (era * 400 + year + 1, month - 9) };
    let (hour, minute, second, ms) = (ms / 3_600_000, ms / 60_000 % 60, ms / 1_000 % 60, ms % 1_000);
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{ms:03}Z")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected texts are those of GNU `date -u --rfc-3339=seconds -d @SECONDS`.
    #[test]
    fn times_as_rfc_3339() {
        for (ms, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (951_868_799_999, "2000-02-29T23:59:59.999Z"),
            (1_709_251_199_001, "2024-02-29T23:59:59.001Z"),
            (1_735_689_599_000, "2024-12-31T23:59:59.000Z"),
            (1_735_689_600_000, "2025-01-01T00:00:00.000Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00.000Z"),
            (u64::MAX, "9999-12-31T23:59:59.999Z"),
        ] {
            assert_eq!(rfc3339(Timestamp(ms)), text);
        }
    }
}
