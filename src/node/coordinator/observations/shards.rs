//! What the shards' leaders report, and when the coordinators' leader last acted on each shard.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quoring_api::ids::{GroupId, NodeId};
use quoring_core::{coordinator::observed::ObservedShard, ring::map::ClusterMap};
use tokio::time::Instant;

use crate::cluster::rpc::heartbeat::{LeaderReport, ReplicaReport};

#[derive(Debug, Default)]
pub(in crate::node::coordinator) struct Shards {
    pub(super) reports: BTreeMap<GroupId, ObservedShard>,
    /// Counts the reports that changed an input of a plan in a shard.
    pub(super) changes: u64,
    /// The shards that each worker leads according to its last report.
    led: BTreeMap<NodeId, BTreeSet<GroupId>>,
    /// When a transfer of each shard's leadership was last ordered.
    transfers: BTreeMap<GroupId, Instant>,
    /// The targets of the transfers that were ordered since each shard's leader last changed.
    ordered: BTreeSet<(GroupId, NodeId)>,
    /// When a split for each shard's size was last tried.
    splits: BTreeMap<GroupId, Instant>,
}

impl Shards {
    /// Records a worker's report. The report is complete: a shard that the worker led before and does not
    /// report now has lost that leader. A worker that was just restarted may not even name all its shards.
    /// Returns the shards that the worker has taken over without an order, each with its leader before.
    pub(super) fn record(&mut self, node: NodeId, held: &[ReplicaReport]) -> Vec<(GroupId, NodeId)> {
        let mut taken = Vec::new();
        for held in held.iter().filter(|held| held.group != GroupId::COORDINATOR) {
            let shard = self.reports.entry(held.group).or_default();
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
            if let Some(old) = predecessor.filter(|old| *old != node) {
                if !self.ordered.contains(&(held.group, node)) {
                    taken.push((held.group, old));
                }
                self.ordered.retain(|(group, _)| *group != held.group);
            }
        }
        let leads = held.iter().filter(|held| held.leader.is_some()).map(|held| held.group).collect();
        let led_before = self.led.insert(node, leads).unwrap_or_default();
        for group in led_before.difference(&self.led[&node]) {
            if let Some(shard) = self.reports.get_mut(group)
                && shard.leader == Some(node)
            {
                shard.leader = None;
                self.changes += 1;
            }
        }
        taken
    }

    /// Forgets the workers that are no longer in the map.
    pub(super) fn retain(&mut self, map: &ClusterMap) {
        self.led.retain(|node, _| map.workers.contains_key(node));
        // After a recovery a shard may go on in a lower term than its lost leader had.
        let is_gone = |node| match map.workers.get(&node) {
            Some(worker) => map.given_up.contains(&worker.store),
            None => !map.given_up.is_empty(),
        };
        for shard in self.reports.values_mut().filter(|shard| shard.reporter.is_some_and(is_gone)) {
            shard.term = 0;
            shard.reporter = None;
        }
    }

    /// Forgets the shards that are gone.
    pub(in crate::node::coordinator) fn forget(&mut self, is_gone: impl Fn(GroupId) -> bool) {
        self.reports.retain(|group, _| !is_gone(*group));
        self.transfers.retain(|group, _| !is_gone(*group));
        self.ordered.retain(|(group, _)| !is_gone(*group));
        self.splits.retain(|group, _| !is_gone(*group));
    }

    /// Returns the leader that should transfer a shard's leadership, unless that was ordered less than
    /// `pause` ago.
    pub(in crate::node::coordinator) fn start_transfer(
        &mut self,
        group: GroupId,
        to: NodeId,
        pause: Duration,
        now: Instant,
    ) -> Option<NodeId> {
        let leader = self.reports.get(&group)?.leader?;
        let last = self.transfers.get(&group);
        if last.is_some_and(|last| now.saturating_duration_since(*last) < pause) {
            return None;
        }
        self.transfers.insert(group, now);
        self.ordered.insert((group, to));
        Some(leader)
    }

    /// Returns whether to try to split a shard for its size: not if that was tried less than `pause` ago.
    pub(in crate::node::coordinator) fn start_split(
        &mut self,
        group: GroupId,
        pause: Duration,
        now: Instant,
    ) -> bool {
        let last = self.splits.get(&group);
        let is_due = last.is_none_or(|last| now.saturating_duration_since(*last) >= pause);
        if is_due {
            self.splits.insert(group, now);
        }
        is_due
    }

    /// Returns the shards whose split was tried in vain at least `pause` ago, each with the time since then.
    pub(in crate::node::coordinator) fn failed_splits(
        &self,
        pause: Duration,
        now: Instant,
    ) -> BTreeMap<GroupId, Duration> {
        let ages = self.splits.iter().map(|(group, last)| (*group, now.saturating_duration_since(*last)));
        ages.filter(|(_, age)| *age >= pause).collect()
    }

    /// Allows another split for size, after a successful one, as soon as the shard's new size is known.
    pub(in crate::node::coordinator) fn clear_split(&mut self, group: GroupId) {
        self.splits.remove(&group);
    }

    /// Returns the last report about a shard.
    pub(in crate::node::coordinator) fn get(&self, group: GroupId) -> Option<&ObservedShard> {
        self.reports.get(&group)
    }
}
