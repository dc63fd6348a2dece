//! A copy of the cluster on which the real state machine and planner run. Only the shards are imitated: one
//! with a live majority has a leader, and adopts the replicas of the map. No node fails or returns meanwhile,
//! and no shard grows.

use std::collections::BTreeMap;

use quoring_api::{
    command::Timestamp,
    error::Error,
    ids::{GroupId, KeyRange, NodeId, Position},
};

use crate::{
    config::ClusterOptions,
    coordinator::{
        command::{Command, MergeEvent, Reply},
        observed::{Observed, ObservedShard},
        plan::{self, Policy, Step},
        state::{Merge, State},
    },
    quorum::is_majority,
    ring::map::ClusterMap,
};

/// The most rounds times shards for which the planner keeps its limits on concurrent moves. After that it
/// moves all at once: the balance is the same, but it may choose other shards.
const MAX_EXACT_WORK: usize = 50_000;

/// The most rounds without those limits.
const MAX_UNLIMITED_ROUNDS: usize = 16;

/// A cluster in memory. Every shard of its map has a report with voters.
#[derive(Debug, Clone)]
pub(super) struct Model {
    pub(super) state: State,
    pub(super) observed: Observed,
    /// The changes of voters so far, in order.
    pub(super) changes: Vec<VoterChange>,
    now: Timestamp,
}

/// A change of a shard's voters.
#[derive(Debug, Clone)]
pub(super) struct VoterChange {
    pub(super) group: GroupId,
    /// The worker that sends the copies.
    pub(super) leader: NodeId,
    pub(super) dropped: Vec<NodeId>,
    pub(super) added: Vec<NodeId>,
    /// The size of one copy.
    pub(super) bytes: u64,
}

impl Model {
    pub(super) fn new(state: State, observed: Observed, now: Timestamp) -> Result<Self, Error> {
        state.require_map()?;
        let mut model = Self { state, observed, changes: Vec::new(), now };
        model.assume_voters();
        Ok(model)
    }

    pub(super) fn map(&self) -> &ClusterMap {
        self.state.map().expect("`new` has seen a map, and no command takes it away")
    }

    pub(super) fn report(&self, group: GroupId) -> &ObservedShard {
        &self.observed.shards[&group]
    }

    pub(super) fn is_alive(&self, node: NodeId) -> bool {
        self.map().workers.contains_key(&node)
            && self.observed.workers.get(&node).is_some_and(|seen| seen.alive)
    }

    pub(super) fn has_majority(&self, nodes: &[NodeId]) -> bool {
        is_majority(nodes.iter().filter(|node| self.is_alive(**node)).count(), nodes.len())
    }

    /// Applies a command.
    pub(super) fn commit(&mut self, command: &Command) -> Result<(), Error> {
        self.commit_with_options(command, &ClusterOptions::default())
    }

    /// Applies a command, and the options that belong to its settings.
    pub(super) fn commit_with_options(
        &mut self,
        command: &Command,
        options: &ClusterOptions,
    ) -> Result<(), Error> {
        let (reply, _) = self.state.execute(command, options, self.now);
        self.assume_voters();
        if let (Command::Split { group, at, .. }, Reply::Split { shard, .. }) = (command, &reply) {
            self.divide_bytes(*group, *shard, *at);
        }
        reply.into_result()?;
        match (command, self.state.merge()) {
            (Command::Merge(_), Some(merge)) => self.finish_merge(merge),
            _ => Ok(()),
        }
    }

    /// Copies both sources of a merge to each worker of the new shard.
    fn finish_merge(&mut self, Merge { epoch, sources, into }: Merge) -> Result<(), Error> {
        self.commit(&Command::Merge(MergeEvent::Commit(epoch)))?;
        let added = self.report(into).voters.clone();
        let (leader, mut bytes) = (added[0], 0);
        for group in sources {
            let source = self.observed.shards.remove(&group).unwrap_or_default();
            bytes += source.bytes.unwrap_or(0);
            self.record(VoterChange { group, leader, dropped: source.voters, added: Vec::new(), bytes: 0 });
        }
        self.observed.shards.entry(into).or_default().bytes = Some(bytes);
        self.record(VoterChange { group: into, leader, dropped: Vec::new(), added, bytes });
        Ok(())
    }

    /// Runs the planner until it changes the map no more. Returns false if it has not come to rest.
    pub(super) fn run(&mut self) -> Result<bool, Error> {
        let (limited, any) = (Policy::default(), usize::MAX);
        let unlimited = Policy { moves_max: any, moves_per_worker_max: any, changes_max: any, ..limited };
        let exact_rounds = MAX_EXACT_WORK / self.map().shards.len().max(1);
        let home = self.state.home_zones();
        for round in 0..exact_rounds + MAX_UNLIMITED_ROUNDS {
            self.follow_map();
            let (epoch, policy) =
                (self.map().epoch, if round < exact_rounds { &limited } else { &unlimited });
            for step in plan::next_steps_at_home(
                self.map(),
                &home,
                policy,
                &self.observed,
                &Default::default(),
                &Default::default(),
            ) {
                match step {
                    Step::Propose(command) => self.commit(&command)?,
                    Step::TransferLeader { group, to } => {
                        self.observed.shards.entry(group).or_default().leader = Some(to);
                    }
                    // Only the shard's leader knows the position.
                    Step::Split { .. } => {}
                }
            }
            if self.map().epoch == epoch {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Gives the shards without a report the voters of the map.
    fn assume_voters(&mut self) {
        for shard in self.state.map().into_iter().flat_map(|map| map.shards.values()) {
            let report = self.observed.shards.entry(shard.group).or_default();
            if report.voters.is_empty() {
                report.voters.clone_from(&shard.replicas);
            }
        }
    }

    /// Gives a split's child its part of the data. Hashed rows are spread evenly; others are halved.
    fn divide_bytes(&mut self, parent: GroupId, child: GroupId, at: Position) {
        let Some((start, _)) = self.state.shard(parent) else { return };
        let length = |arc: KeyRange| u128::from(arc.last().0 - arc.start.0) + 1;
        let (lower, upper) = match self.map().partitioner().spreads_evenly() {
            false => (1, 1),
            true => (length(self.map().key_range(start)), length(self.map().key_range(at))),
        };
        let bytes = self.report(parent).bytes.unwrap_or(0);
        let kept = (u128::from(bytes) * lower / (lower + upper)) as u64;
        for (group, bytes) in [(parent, kept), (child, bytes - kept)] {
            self.observed.shards.entry(group).or_default().bytes = Some(bytes);
        }
    }

    /// Does what the shards do between two rounds of the planner.
    fn follow_map(&mut self) {
        let wanted: BTreeMap<_, _> =
            self.map().shards.values().map(|shard| (shard.group, shard.replicas.clone())).collect();
        for (group, replicas) in wanted {
            let mut report = self.report(group).clone();
            let (dropped, added) = (without(&report.voters, &replicas), without(&replicas, &report.voters));
            if let Some(leader) = self.elect(&report)
                && self.has_majority(&replicas)
                && added.iter().all(|node| self.is_alive(*node))
            {
                (report.voters, report.changing) = (replicas, false);
                self.record(VoterChange { group, leader, dropped, added, bytes: report.bytes.unwrap_or(0) });
            }
            report.leader = self.elect(&report);
            self.observed.shards.insert(group, report);
        }
    }

    fn elect(&self, report: &ObservedShard) -> Option<NodeId> {
        let mut candidates = report.leader.iter().chain(&report.voters).copied();
        let leader = candidates.find(|node| report.voters.contains(node) && self.is_alive(*node));
        leader.filter(|_| self.has_majority(&report.voters))
    }

    /// Charges the disks for new copies. Dropped ones free nothing, as a store reclaims their space later.
    fn record(&mut self, change: VoterChange) {
        for node in &change.added {
            if let Some(room) = self.observed.workers.get_mut(node).and_then(|seen| seen.room_bytes.as_mut())
            {
                *room = room.saturating_sub(change.bytes);
            }
        }
        if !change.added.is_empty() || !change.dropped.is_empty() {
            self.changes.push(change);
        }
    }
}

fn without(nodes: &[NodeId], others: &[NodeId]) -> Vec<NodeId> {
    nodes.iter().copied().filter(|node| !others.contains(node)).collect()
}
