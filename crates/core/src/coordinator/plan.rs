//! Plans the next steps from the map and the observations: the same input gives the same steps.
//!
//! A plan changes only the map. The leader of a shard then makes its Raft membership equal to the map's
//! replicas: it adds a learner, waits until that has caught up, and makes a joint change. A change of the
//! coordinators' leader meanwhile loses nothing, as a change is under way while voters and map differ.
//!
//! Never planned: a change of the members of a shard that is not initialized, that has no leader, that is
//! being split, whose last change is still under way and will end, or whose new members could not serve it.
//!
//! [`next_steps`] costs O(shards · log). It runs when something has changed (the map, a worker's activity, a
//! shard's leader or voters), not on every tick.

use std::{
    borrow::Cow,
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quoring_api::ids::{GroupId, KeyRange, NodeId, Position};

#[allow(deprecated)]
pub use super::released::{steps, steps_under_load};
use super::{
    command::Command,
    observed::{Observed, ObservedShard, ObservedWorker},
    scaling::{Heats, balance},
    silent_zones,
    split_size::{self, Phase},
};
use crate::{
    quorum::is_majority,
    ring::{
        map::{ClusterMap, Shard},
        placement::{self, Workers},
        zones::{worker_rank, zone_of},
    },
};

/// How long the first worker waits for others before shards are created on fewer than `replication`,
/// milliseconds. One coordinator and one worker are a cluster, but if several workers start together, no
/// shard should have to be copied to them afterwards.
pub const INITIAL_PLACEMENT_GRACE_MS: u64 = 3_000;

/// Limits on concurrent changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    /// The placement policy for replicas.
    pub placement: placement::Policy,
    /// The most shards that change their members at the same time.
    pub moves_max: usize,
    /// The most of them that a worker takes part in, whether as leader, old member or new member.
    pub moves_per_worker_max: usize,
    /// The most leaderships that one call transfers to their primaries.
    pub transfers_max: usize,
    /// The most shards that one command changes.
    pub changes_max: usize,
    /// The most shards that are split for their size at the same time.
    pub splits_max: usize,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            placement: placement::Policy::default(),
            moves_max: 64,
            moves_per_worker_max: 4,
            transfers_max: 4,
            changes_max: 1_024,
            splits_max: 4,
        }
    }
}

/// One action of a plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Propose this command to the coordinator group.
    Propose(Command),
    /// Ask the leader of a shard to transfer its leadership.
    TransferLeader {
        /// The shard.
        group: GroupId,
        /// The shard's primary, or its best replica while the primary is unfit.
        to: NodeId,
    },
    /// Split a shard that has grown too large, at the middle that its leader reports.
    Split {
        /// The shard.
        group: GroupId,
    },
}

/// What the coordinators' leader has learned over time.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Setbacks {
    /// The workers whose disks have been full for `replace_after`. Their replicas are replaced as those of
    /// lost workers are.
    pub full: BTreeSet<NodeId>,
    /// The shards whose split for size has failed and may be tried again, each with the time since then.
    pub failed_splits: BTreeMap<GroupId, Duration>,
    /// The zones of `home_zones` that have failed lately. No leadership is sent there.
    #[doc(hidden)]
    pub unsteady_zones: BTreeSet<String>,
    /// The workers whose processes are known to have ended, on machines that still answer.
    #[doc(hidden)]
    pub ended: BTreeSet<NodeId>,
}

/// Returns the next steps; none if everything is in place or under way. The shards that have load are placed
/// by that load.
pub fn next_steps(
    map: &ClusterMap,
    policy: &Policy,
    observed: &Observed,
    heats: &Heats,
    setbacks: &Setbacks,
) -> Vec<Step> {
    next_steps_at_home(map, &[], policy, observed, heats, setbacks)
}

/// Like [`next_steps`], for a cluster with the setting `home_zones`.
#[doc(hidden)]
pub fn next_steps_at_home(
    map: &ClusterMap,
    home: &[String],
    policy: &Policy,
    observed: &Observed,
    heats: &Heats,
    setbacks: &Setbacks,
) -> Vec<Step> {
    if map.shards.is_empty() {
        return initial_placement(map, home, policy, observed).map(Step::Propose).into_iter().collect();
    }
    let awaited = silent_zones::awaited(map, observed, |node| setbacks.ended.contains(&node));
    let plan = Planner { map, home, policy, observed, heats, setbacks, awaited };
    let initialized: Vec<GroupId> = plan.newly_initialized();
    if !initialized.is_empty() {
        // A placement proposed together with it would be for an epoch that this command ends.
        return vec![Step::Propose(Command::MarkInitialized { groups: initialized })];
    }
    let recreated = plan.recreated_shards();
    if !recreated.is_empty() {
        return vec![Step::Propose(Command::Place { epoch: map.epoch, shards: recreated })];
    }
    let mut changes = plan.changes();
    if changes.is_empty() {
        changes = plan.released();
    }
    let changed: BTreeSet<Position> = changes.iter().map(|(start, _)| *start).collect();
    let mut steps = Vec::new();
    let changes_nothing = changes.is_empty();
    if !changes_nothing {
        steps.push(Step::Propose(Command::Place { epoch: map.epoch, shards: changes }));
    }
    steps.extend(plan.transfers(&changed));
    if changes_nothing {
        steps.extend(plan.splits());
    }
    steps
}

/// Creates the first shards, once all workers that are expected are there, or the first has waited long
/// enough.
fn initial_placement(
    map: &ClusterMap,
    home: &[String],
    policy: &Policy,
    observed: &Observed,
) -> Option<Command> {
    let is_ready = |node: &&NodeId| is_active(observed, **node) && !map.workers[*node].draining;
    let workers: BTreeSet<NodeId> = map.workers.keys().filter(is_ready).copied().collect();
    // Where the coordinators are workers, too, no more workers are expected.
    let all_here = map.coordinators.keys().all(|coordinator| workers.contains(coordinator));
    let enough = workers.len() >= map.settings.replication as usize || all_here;
    if !enough && observed.first_worker_waited_ms < INITIAL_PLACEMENT_GRACE_MS {
        return None;
    }
    // Nothing has to be moved for it yet, so the placement may be as even as possible.
    let policy = placement::Policy { slack_percent: 0, ..policy.placement };
    let placed = placement::next_at_home(map, home, &Workers::active(workers), &BTreeSet::new(), &policy);
    let shards: Vec<(Position, Shard)> = placed.shards.into_iter().collect();
    (!shards.is_empty()).then_some(Command::Place { epoch: map.epoch, shards })
}

/// Returns whether a worker's own process was heard from recently. Pings that others send for it do not
/// count.
fn is_active(observed: &Observed, node: NodeId) -> bool {
    observed.workers.get(&node).is_some_and(|worker| worker.alive)
}

/// Returns whether a shard's voters differ from the map's replicas, or have become these and not committed it
/// yet.
pub fn is_moving(shard: &Shard, report: &ObservedShard) -> bool {
    report.changing || !is_same_set(&report.voters, &shard.replicas)
}

struct Planner<'p> {
    map: &'p ClusterMap,
    home: &'p [String],
    policy: &'p Policy,
    observed: &'p Observed,
    heats: &'p Heats,
    setbacks: &'p Setbacks,
    awaited: BTreeMap<&'p str, Duration>,
}

/// The urgency of a move whose old worker is alive and stays.
const BALANCE: u8 = 2;

/// A change of a shard's members.
struct Move {
    /// Lower is more urgent: repair, then draining, then balance.
    urgency: u8,
    start: Position,
    /// The workers that take part in the change.
    participants: BTreeSet<NodeId>,
}

impl Planner<'_> {
    /// Returns shards that have a leader, and so are initialized, but are not marked so in the map.
    fn newly_initialized(&self) -> Vec<GroupId> {
        let has_leader = |group| self.report(group).is_some_and(|report| report.leader.is_some());
        let shards = self.map.shards.values();
        shards
            .filter(|shard| !shard.initialized && has_leader(shard.group))
            .map(|shard| shard.group)
            .collect()
    }

    /// Recreates new shards whose groups cannot start because one of their workers is lost, each with other
    /// workers and a new group number. The old group may have started nevertheless, or may do so when that
    /// worker returns. But a group serves nothing until the map marks it as initialized
    /// ([`ClusterMap::may_serve`]), and the map will never mark this one.
    fn recreated_shards(&self) -> Vec<(Position, Shard)> {
        let replace_after_ms = self.map.settings.replace_after_ms;
        let is_lost = |node: &NodeId| {
            let report = self.observed.workers.get(node);
            report.is_some_and(|report| !report.alive && report.silent_for_ms >= replace_after_ms)
        };
        let is_stuck = |(_, shard): &(&Position, &Shard)| {
            !shard.initialized && shard.parent.is_none() && shard.replicas.iter().any(is_lost)
        };
        let stuck: Vec<Position> = self.map.shards.iter().filter(is_stuck).map(|(start, _)| *start).collect();
        let active = Workers::active(self.workers().active);
        if stuck.is_empty() || active.active.is_empty() {
            return Vec::new();
        }
        let mut map = self.map.clone();
        for start in &stuck {
            map.shards.insert(*start, Shard::unassigned(Vec::new()));
        }
        // The other shards stay as they are: they change by themselves, later.
        let pinned = self.map.shards.keys().filter(|start| !stuck.contains(start)).copied().collect();
        let placed = placement::next_at_home(&map, self.home, &active, &pinned, &self.policy.placement);
        let recreated =
            stuck.into_iter().filter_map(|start| Some((start, placed.shards.get(&start)?.clone())));
        recreated.filter(|(_, shard)| !shard.replicas.is_empty()).take(self.policy.changes_max).collect()
    }

    fn report(&self, group: GroupId) -> Option<&ObservedShard> {
        self.observed.shards.get(&group)
    }

    /// Returns the leader of an initialized shard, if it is alive.
    fn leader(&self, shard: &Shard) -> Option<NodeId> {
        let leader = self.report(shard.group)?.leader?;
        (shard.initialized && is_active(self.observed, leader)).then_some(leader)
    }

    /// Returns the leader of a shard that can be changed now. That needs a shard with no change under way, or
    /// with one that may never end because a member that it adds is gone, has to leave as well, or is
    /// damaged.
    fn changeable(&self, shard: &Shard, workers: &Workers) -> Option<NodeId> {
        let leader = self.leader(shard)?;
        let report = self.report(shard.group)?;
        let is_lost = |node: &NodeId| {
            (!workers.active.contains(node) && !workers.silent.contains(node))
                || (self.is_awaited(*node) && !report.voters.contains(node))
        };
        // The leader cannot hand over to a damaged worker, whose repair needs more voters in turn.
        let is_damaged = |node| {
            self.observed.workers.get(node).is_some_and(|worker| worker.incomplete && worker.unfit_to_lead)
        };
        let has_to_grow = shard.replicas.len() < self.map.settings.replication as usize
            && !shard.replicas.contains(&leader)
            && shard.replicas.iter().all(is_damaged)
            // Without a worker to add, the move stays as it is, and has to count as under way.
            && workers.active.iter().any(|node| !shard.replicas.contains(node));
        (!is_moving(shard, report) || shard.replicas.iter().any(is_lost) || has_to_grow).then_some(leader)
    }

    /// Returns whether a worker would be lost by now, if its whole zone were not silent.
    fn is_awaited(&self, node: NodeId) -> bool {
        let is_overdue = |worker: &ObservedWorker| worker.silent_for_ms >= self.map.settings.replace_after_ms;
        zone_of(self.map, node).is_some_and(|zone| self.awaited.contains_key(zone))
            && self.observed.workers.get(&node).is_some_and(is_overdue)
    }

    /// Returns the workers that keep their replicas: those that are active or may soon be so again. A worker
    /// without room for the largest shard gets no new replicas, like a silent one.
    fn workers(&self) -> Workers {
        let replace_after_ms = self.map.settings.replace_after_ms;
        let largest = self.observed.shards.values().filter_map(|shard| shard.bytes).max().unwrap_or(0);
        let has_room = |report: &ObservedWorker| report.room_bytes.is_none_or(|room| room > largest);
        let mut workers = Workers::default();
        for (node, worker) in &self.map.workers {
            let report = self.observed.workers.get(node);
            if report.is_none_or(|report| !report.alive || report.incomplete) {
                workers.doubtful.insert(*node);
            }
            if worker.draining {
                continue;
            } else if report.is_some_and(|report| report.alive && has_room(report)) {
                workers.active.insert(*node);
            } else if report.is_none_or(|report| report.alive || report.silent_for_ms < replace_after_ms)
                || self.is_awaited(*node)
            {
                workers.silent.insert(*node);
            }
        }
        // If nobody has room, placement must still know the full workers, to drop their surplus replicas.
        if !workers.active.is_empty() {
            workers.silent.retain(|node| !self.setbacks.full.contains(node));
        }
        workers
    }

    /// Returns the workers among `replicas` that have yet to get a shard, each with the shard's size.
    fn copies(&self, group: GroupId, replicas: &[NodeId]) -> Vec<(NodeId, u64)> {
        let Some(report) = self.report(group) else { return Vec::new() };
        let newcomers = replicas.iter().filter(|node| !report.voters.contains(node));
        newcomers.map(|node| (*node, report.bytes.unwrap_or(0))).collect()
    }

    /// Returns the target map for the shards that can change now, and where it differs from the present one.
    ///
    /// Shards that cannot change are pinned. Otherwise the placement would arrange the others around changes
    /// that do not happen, differently each time.
    fn target(&self) -> (ClusterMap, Vec<Position>) {
        let workers = self.workers();
        let is_pinned = |(start, shard): &(&Position, &Shard)| {
            self.changeable(shard, &workers).is_none() || self.map.pending_split(**start).is_some()
        };
        let mut pinned: BTreeSet<Position> =
            self.map.shards.iter().filter(is_pinned).map(|(start, _)| *start).collect();
        // Each worker can lead a shard of its own if all hold equally many (Hall's theorem). With any slack,
        // three workers may hold only the same two shards.
        let is_one_each = self.map.settings.scales()
            && self.map.shards.len() <= workers.active.len() + workers.silent.len();
        let slack_percent = if is_one_each { 0 } else { self.policy.placement.slack_percent };
        let policy = placement::Policy { slack_percent, ..self.policy.placement };
        let rules = balance::Rules::new(self.map, self.home, &workers);
        let by_load = balance::placed_by_load(self.map, self.heats, &rules);
        let is_fit = |node: &NodeId| !workers.doubtful.contains(node) && self.leads_well(*node);
        let takers: Vec<NodeId> = workers.active.iter().copied().filter(is_fit).collect();
        loop {
            let mut balanced = Cow::Borrowed(self.map);
            if !by_load.is_empty() {
                balance::balance(balanced.to_mut(), self.heats, &(&by_load - &pinned), &takers, &rules);
            }
            let mut target =
                placement::next_at_home(&balanced, self.home, &workers, &(&pinned | &by_load), &policy);
            for (_, shard) in target.shards.iter_mut().filter(|(start, _)| !pinned.contains(start)) {
                self.replace_lost_newcomers(shard, &workers);
            }
            let differs = |(start, shard): &(&Position, &Shard)| target.shards[*start] != **shard;
            let different: Vec<Position> =
                self.map.shards.iter().filter(differs).map(|(start, _)| *start).collect();
            let count = pinned.len();
            pinned.extend(different.iter().filter(|start| !self.is_possible(**start, &target)));
            if pinned.len() == count {
                return (target, different);
            }
        }
    }

    /// Puts live voters in the places of lost workers that are no voters yet. Placement keeps lost workers,
    /// for the copies that they have; these have none, and could not join again with an empty directory while
    /// the shard waits for them.
    fn replace_lost_newcomers(&self, shard: &mut Shard, workers: &Workers) {
        let Some(report) = self.report(shard.group) else { return };
        let lives = |node: &NodeId| is_active(self.observed, *node) || workers.silent.contains(node);
        let stays = |node: &NodeId| {
            (lives(node) && !self.setbacks.full.contains(node)) || report.voters.contains(node)
        };
        let places = shard.replicas.len();
        shard.replicas.retain(stays);
        let lost = places - shard.replicas.len();
        let is_free = |node: &&NodeId| lives(node) && !shard.replicas.contains(node);
        let back: Vec<NodeId> = report.voters.iter().filter(is_free).take(lost).copied().collect();
        shard.replicas.extend(back);
        // A move into a silent zone would block the shard's other changes until the zone returns.
        for place in 0..shard.replicas.len() {
            let newcomer = shard.replicas[place];
            if self.is_awaited(newcomer) && !report.voters.contains(&newcomer) {
                let is_free =
                    |node: &&NodeId| workers.active.contains(node) && !shard.replicas.contains(node);
                shard.replicas[place] = report.voters.iter().find(is_free).copied().unwrap_or(newcomer);
            }
        }
    }

    fn is_possible(&self, start: Position, target: &ClusterMap) -> bool {
        let (from, to) = (&self.map.shards[&start].replicas, &target.shards[&start].replicas);
        is_same_set(from, to) || self.as_move(start, target).is_some()
    }

    fn changes(&self) -> Vec<(Position, Shard)> {
        let (target, different) = self.target();
        if different.is_empty() {
            return Vec::new();
        }
        let (mut burden, in_progress) = self.in_progress();
        let mut moves: Vec<Move> =
            different.iter().filter_map(|start| self.as_move(*start, &target)).collect();
        moves.sort_by_key(|a_move| (a_move.urgency, a_move.start));
        let mut chosen = Vec::new();
        let mut incoming: Vec<(NodeId, u64)> =
            self.map.shards.values().flat_map(|shard| self.copies(shard.group, &shard.replicas)).collect();
        for a_move in moves {
            let room = self.policy.moves_max.saturating_sub(in_progress + chosen.len());
            if room == 0 || chosen.len() >= self.policy.changes_max {
                break;
            }
            let is_free = |node: &NodeId| {
                burden.get(node).is_none_or(|count| *count < self.policy.moves_per_worker_max)
            };
            // Moves that together fill a worker's disk would all be taken back, and then be planned again.
            let (from, to) = (&self.map.shards[&a_move.start], &target.shards[&a_move.start]);
            let mut copies = self.copies(to.group, &to.replicas);
            copies.retain(|(node, _)| !from.replicas.contains(node));
            let fits = |(node, bytes): &(NodeId, u64)| {
                let promised: u64 =
                    incoming.iter().filter(|(to, _)| to == node).map(|(_, bytes)| bytes).sum();
                let room = self.observed.workers.get(node).and_then(|worker| worker.room_bytes);
                room.is_none_or(|room| room > promised + bytes)
            };
            if a_move.participants.iter().all(is_free)
                && (a_move.urgency < BALANCE || copies.iter().all(fits))
            {
                incoming.extend(copies);
                for node in &a_move.participants {
                    *burden.entry(*node).or_default() += 1;
                }
                chosen.push(a_move.start);
            }
        }
        if chosen.is_empty() && in_progress == 0 {
            // Primaries are chosen last: they depend on the final placement.
            let reordered = |start: &Position| {
                is_same_set(&self.map.shards[start].replicas, &target.shards[start].replicas)
            };
            chosen = different.into_iter().filter(reordered).take(self.policy.changes_max).collect();
        }
        chosen.into_iter().map(|start| (start, target.shards[&start].clone())).collect()
    }

    /// Returns the shards that no longer need some of their outgoing workers, without these. Waits for the
    /// changes under way, as one map then serves them all.
    fn released(&self) -> Vec<(Position, Shard)> {
        // A voter with an older map may lead next and continue a change that was taken back.
        let knows_map = |voter: &NodeId| self.observed.replicas.contains_key(voter);
        let is_settled = |shard: &Shard| {
            self.leader(shard).is_some()
                && self
                    .report(shard.group)
                    .is_some_and(|report| !is_moving(shard, report) && report.voters.iter().all(knows_map))
        };
        let release = |(start, shard): (&Position, &Shard)| {
            if shard.outgoing.is_empty() || !is_settled(shard) {
                return None;
            }
            let may_have_copy = |node: &NodeId| !self.observed.reports_no_replica(shard, *node);
            let outgoing: Vec<NodeId> = shard.outgoing.iter().copied().filter(may_have_copy).collect();
            (outgoing.len() < shard.outgoing.len()).then(|| (*start, Shard { outgoing, ..shard.clone() }))
        };
        let released: Vec<_> =
            self.map.shards.iter().filter_map(release).take(self.policy.changes_max).collect();
        if released.is_empty() || self.in_progress().1 > 0 { Vec::new() } else { released }
    }

    /// Returns how many changes each worker takes part in, and the total, without those that may never end.
    fn in_progress(&self) -> (BTreeMap<NodeId, usize>, usize) {
        let mut burden: BTreeMap<NodeId, usize> = BTreeMap::new();
        let mut count = 0;
        let workers = self.workers();
        for shard in self.map.shards.values() {
            let Some(report) = self.report(shard.group) else { continue };
            // A change stays under way while the shard briefly has no leader, as during a transfer.
            let active = report.voters.iter().filter(|node| is_active(self.observed, **node)).count();
            let can_go_on =
                shard.initialized && (report.leader.is_some() || is_majority(active, report.voters.len()));
            if !can_go_on || !is_moving(shard, report) || self.changeable(shard, &workers).is_some() {
                continue;
            }
            count += 1;
            let participants = difference(&report.voters, &shard.replicas).into_iter().chain(report.leader);
            for node in participants.collect::<BTreeSet<_>>() {
                *burden.entry(node).or_default() += 1;
            }
        }
        (burden, count)
    }

    /// Returns the change of a shard's members that the target asks for, if it can happen now.
    fn as_move(&self, start: Position, target: &ClusterMap) -> Option<Move> {
        let (from, to) = (&self.map.shards[&start], &target.shards[&start]);
        if is_same_set(&from.replicas, &to.replicas) {
            return None;
        }
        let leader = self.leader(from)?;
        let is_active = |node: &&NodeId| is_active(self.observed, **node);
        let added = || to.replicas.iter().filter(|node| !from.replicas.contains(node));
        let can_serve = is_majority(to.replicas.iter().filter(is_active).count(), to.replicas.len());
        if !can_serve || !added().all(|node| is_active(&node)) {
            return None;
        }
        // A corrupt state is rebuilt from the copies that a lower `replication` gives up. A repair also needs
        // a majority beside its own node, which the shard may have only without its lost voters.
        let is_incomplete = |node| self.observed.workers.get(node).is_some_and(|worker| worker.incomplete);
        let can_spare_one = |voters: &[NodeId]| {
            is_majority(voters.iter().filter(is_active).count().saturating_sub(1), voters.len())
        };
        let is_draining = |node: &NodeId| self.map.workers.get(node).is_some_and(|worker| worker.draining);
        // A worker that restarts may have the only whole copy.
        let may_return = |node: &NodeId| {
            let is_recent =
                |worker: &ObservedWorker| worker.silent_for_ms < self.map.settings.replace_after_ms;
            !is_active(&node)
                && self.map.workers.get(node).is_some_and(|worker| !worker.draining)
                && self.observed.workers.get(node).is_none_or(is_recent)
        };
        let allows_repairs = can_spare_one(&to.replicas)
            && !can_spare_one(&self.report(from.group)?.voters)
            && !from.replicas.iter().any(may_return);
        if from.replicas.len() > self.map.settings.replication as usize
            && to.replicas.iter().any(is_incomplete)
            && !allows_repairs
        {
            return None;
        }
        let lost = |node: &NodeId| !to.replicas.contains(node) && !is_active(&node) && !is_draining(node);
        let is_repair = from.replicas.iter().any(lost) || to.replicas.len() > from.replicas.len();
        let urgency = match from.replicas.iter().any(is_draining) {
            _ if is_repair => 0,
            true => 1,
            false => BALANCE,
        };
        let participants = difference(&from.replicas, &to.replicas).into_iter().chain([leader]).collect();
        Some(Move { urgency, start, participants })
    }

    /// Returns splits of shards that are too large and have no change under way.
    fn splits(&self) -> Vec<Step> {
        let Some(Phase { split_bytes: limit, splits_left }) = split_size::phase(self.map) else {
            return Vec::new();
        };
        let parents = split_size::parents(self.map);
        let in_progress =
            self.map.shards.values().filter(|shard| !shard.initialized && shard.parent.is_some());
        let room = self.policy.splits_max.saturating_sub(in_progress.count()).min(splits_left);
        let is_too_large = |(key_range, shard): &(KeyRange, &Shard)| {
            let Some(report) = self.report(shard.group).filter(|_| self.leader(shard).is_some()) else {
                return false;
            };
            let is_settled = !is_moving(shard, report) && self.map.pending_split(key_range.start).is_none();
            is_settled
                && key_range.start != key_range.last()
                && split_size::of_arc(*key_range, shard, report, &parents).is_some_and(|bytes| bytes >= limit)
        };
        let mut large: Vec<GroupId> =
            self.map.arcs().filter(is_too_large).map(|(_, shard)| shard.group).collect();
        if self.map.settings.scales() {
            // A phase may end before all of them have split.
            large.sort_by_key(|group| Reverse(self.report(*group).and_then(|report| report.bytes)));
        }
        // No split can divide one large row, such as a keyspace. Such shards take turns behind the others, or
        // four of them would use up the room for ever.
        large.sort_by_key(|group| self.setbacks.failed_splits.get(group).map(Reverse));
        large.into_iter().take(room).map(|group| Step::Split { group }).collect()
    }

    /// Returns whether a worker should lead. The leader dates the writes, and has to keep up with them.
    fn leads_well(&self, node: NodeId) -> bool {
        let report = self.observed.workers.get(&node);
        report.is_some_and(|worker| worker.clock_off_ms.is_none() && !worker.unfit_to_lead)
    }

    /// Returns the replica that should take a shard over from its leader: a fit one in a better zone of
    /// `home_zones`, or the primary. Each transfer improves that order, so none undoes another.
    fn successor(&self, shard: &Shard, leader: NodeId) -> Option<NodeId> {
        let order =
            |node: &NodeId| (worker_rank(self.map, self.home, *node), shard.replicas.first() != Some(node));
        let is_fit = |node: &NodeId| {
            is_active(self.observed, *node)
                && self.leads_well(*node)
                && !zone_of(self.map, *node).is_some_and(|zone| self.setbacks.unsteady_zones.contains(zone))
        };
        shard
            .replicas
            .iter()
            .copied()
            .filter(is_fit)
            .min_by_key(order)
            .filter(|best| order(best) < order(&leader))
    }

    /// Returns the transfers of leaderships that can happen now.
    fn transfers(&self, changed: &BTreeSet<Position>) -> Vec<Step> {
        let mut transfers = Vec::new();
        for (start, shard) in &self.map.shards {
            if transfers.len() >= self.policy.transfers_max {
                break;
            }
            let is_moving = self.report(shard.group).is_none_or(|report| is_moving(shard, report));
            let leader = self.leader(shard).filter(|_| !is_moving && !changed.contains(start));
            if let Some(to) = leader.and_then(|leader| self.successor(shard, leader)) {
                transfers.push(Step::TransferLeader { group: shard.group, to });
            }
        }
        transfers
    }
}

/// Returns whether two lists without duplicates have the same members.
fn is_same_set(a: &[NodeId], b: &[NodeId]) -> bool {
    a.len() == b.len() && a.iter().all(|node| b.contains(node))
}

/// Returns the nodes that are in exactly one of the two lists.
fn difference(a: &[NodeId], b: &[NodeId]) -> BTreeSet<NodeId> {
    let only = |these: &[NodeId], others: &[NodeId]| -> Vec<NodeId> {
        these.iter().filter(|node| !others.contains(node)).copied().collect()
    };
    only(a, b).into_iter().chain(only(b, a)).collect()
}
