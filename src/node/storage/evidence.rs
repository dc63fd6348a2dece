//! Collects the evidence that [`super::rules`] ask for: surveys the other copies of some groups, and has as
//! many of them read as it takes.
//!
//! Reading takes long, and answers become outdated. The evidence is therefore complete only when a survey
//! passes that began after the last read. A read no longer counts once its node has restarted or found
//! damage.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt as _, TryStreamExt as _, future::join_all, stream};
use parking_lot::Mutex;
use quoring_api::{
    error::Error,
    ids::{GroupId, KeyRange, NodeId, Position},
};
use quoring_core::{
    ring::map::{IndexedMap, equal_ranges},
    shard::{self, AnyShard},
};
use tokio::time::{Instant, sleep};

use super::{
    attempt::Attempt,
    rules::{Loss, Survey, voter_sets},
};
use crate::{
    cluster::{
        consensus::{
            copies::{CopyReport, HeldCopy, KnownVoters},
            group::Group,
            rebuild::StateReport,
        },
        peer::Peer,
        replica::AppliedView,
        rpc::verify::{DescribeCopy, ReadCopy},
    },
    node::state::Node,
    runtime::patience::Patience,
};

/// Time limit for a report on a copy, which takes a flush at most.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Time limit for reading one part of a copy, with the wait for the throttle of snapshots.
const READ_PART_TIMEOUT: Duration = Duration::from_secs(20);

/// Number of groups that are surveyed at the same time. A silent member costs each of them a second.
const MAX_CONCURRENT_SURVEYS: usize = 512;

/// Number of groups whose copies are read at the same time.
const MAX_CONCURRENT_READS: usize = 4;

/// The most surveys of one attempt. Each one after the second follows a split or a restart.
const MAX_SURVEYS: usize = 4;

/// For how long failed surveys are repeated, at least: followers apply an entry a moment after their leader.
const MIN_PATIENCE: Duration = Duration::from_millis(200);

/// Interval between those surveys.
const SURVEY_INTERVAL: Duration = Duration::from_millis(100);

/// A copy as it was when it was read: its group, its node, the node's process, and whether that knew of
/// damage.
type Reading = (GroupId, NodeId, Option<u64>, bool);

/// One attempt to show that this node may give up its copies of some groups.
pub(super) struct Evidence<'n> {
    node: &'n Node,
    loss: Loss,
    attempt: &'n Attempt,
    /// The groups that ran when the attempt began. They still know their voters after they were stopped.
    groups: BTreeMap<GroupId, Arc<Group>>,
    /// The groups that have nothing from this node, as their replicas here have failed.
    pub(super) failed: BTreeSet<GroupId>,
    /// Whether to wait for a damaged node with a lower number. Two that go at once stop each other.
    pub(super) gives_way: bool,
    /// The last applied entries here. They are fixed, as no follower keeps up with a leader that goes on.
    applied: BTreeMap<GroupId, u64>,
    whole: BTreeSet<Reading>,
    /// The nodes that know only the calls of `dc6ca39`.
    older: Mutex<BTreeSet<NodeId>>,
}

impl<'n> Evidence<'n> {
    pub(super) fn new(node: &'n Node, loss: Loss, attempt: &'n Attempt) -> Self {
        let (groups, failed, applied, whole, older) = Default::default();
        let mut evidence =
            Self { node, loss, attempt, groups, failed, gives_way: false, applied, whole, older };
        evidence.note_groups();
        evidence.note_applied();
        evidence
    }

    /// Remembers how far the copies here are, which others must have reached.
    pub(super) fn note_applied(&mut self) {
        let store = self.node.host.store();
        self.applied = store
            .groups()
            .into_iter()
            .filter_map(|id| Some((GroupId(id), store.applied_index(id)?)))
            .collect();
    }

    /// Remembers the groups that run, before they are stopped.
    pub(super) fn note_groups(&mut self) {
        self.groups = self.node.host.all().into_iter().map(|group| (group.id(), group)).collect();
    }

    /// Returns `Ok` if the others can do without these groups here, else the reason and the remedy.
    pub(super) async fn prove(&mut self, groups: &[GroupId]) -> Result<(), String> {
        let began = Instant::now();
        for _ in 0..MAX_SURVEYS {
            // A node that restarts must not void an hour of reading.
            let surveys = self.survey_until_passed(groups, began.elapsed().max(MIN_PATIENCE)).await?;
            let is_open =
                |survey: &&Survey| survey.judge(self.loss, |node| self.is_whole(survey, node)).is_err();
            let reads: Vec<_> =
                surveys.iter().filter(is_open).map(|survey| self.read_enough(survey)).collect();
            if reads.is_empty() {
                return Ok(());
            }
            let read: Vec<_> =
                stream::iter(reads).buffer_unordered(MAX_CONCURRENT_READS).try_collect().await?;
            self.whole.extend(read.into_iter().flatten());
        }
        Err("the other replicas keep changing".into())
    }

    /// Returns the shards with cells that a group's copy here has, and that at `other` no longer. It asks
    /// patiently, as a failure costs a whole transfer.
    pub(super) async fn split_off_at(&self, group: GroupId, other: NodeId) -> Result<Vec<GroupId>, String> {
        let ask = async || {
            let (me, map) = self.node.id().zip(self.node.router.map()).ok_or("this node has no map")?;
            let report =
                self.describe(group, other, 0).await.filter(|report| matches!(report, CopyReport::Held(_)));
            let reports = [(other, report.ok_or("the sender does not describe its copy")?)].into();
            self.split_off(
                &map,
                &Survey { group, me, needs: 0, is_serving: false, sets: Vec::new(), reports },
            )
        };
        let until = Instant::now() + READ_PART_TIMEOUT;
        loop {
            match ask().await {
                Ok(parts) => {
                    return Ok(parts.into_iter().filter(|part| !self.applied.contains_key(part)).collect());
                }
                Err(_) if Instant::now() < until && !self.node.is_stopping() => sleep(SURVEY_INTERVAL).await,
                Err(why) => return Err(why),
            }
        }
    }

    async fn survey_until_passed(
        &self,
        groups: &[GroupId],
        patience: Duration,
    ) -> Result<Vec<Survey>, String> {
        let until = Instant::now() + patience;
        loop {
            let check = |surveys: Vec<Survey>| {
                surveys.iter().try_for_each(|survey| self.check_before_reading(survey)).map(|()| surveys)
            };
            match self.survey_all(groups).await.and_then(check) {
                Err(_) if Instant::now() < until => sleep(SURVEY_INTERVAL.max(patience / 100)).await,
                result => return result,
            }
        }
    }

    fn check_before_reading(&self, survey: &Survey) -> Result<(), String> {
        match survey.held().find(|(other, copy)| self.gives_way && copy.is_corrupt && *other < survey.me) {
            Some((other, _)) => Err(format!("node {other} has a damaged state, too, and is rebuilt first")),
            None => survey.judge(self.loss, |_| true),
        }
    }

    fn reading(&self, group: GroupId, other: NodeId, copy: &HeldCopy) -> Reading {
        (group, other, self.node.links.incarnation_of(other).map(|process| process.id), copy.is_corrupt)
    }

    fn is_whole(&self, survey: &Survey, node: NodeId) -> bool {
        survey
            .held()
            .filter(|(other, _)| *other == node)
            .any(|(_, copy)| self.whole.contains(&self.reading(survey.group, node, copy)))
    }

    /// Has one copy after the other read, until the rules are met. Returns those that were whole.
    async fn read_enough(&self, survey: &Survey) -> Result<Vec<Reading>, String> {
        let mut unread: Vec<_> = survey.candidates(self.loss).collect();
        unread.retain(|(other, _)| !self.is_whole(survey, *other));
        unread.sort_by_key(|(_, copy)| !copy.is_corrupt);
        let mut read: Vec<Reading> = Vec::new();
        loop {
            let is_whole = |node| self.is_whole(survey, node) || read.iter().any(|reading| reading.1 == node);
            let Err(why) = survey.judge(self.loss, is_whole) else { return Ok(read) };
            let (other, copy) = unread.pop().ok_or(why)?;
            let reading = self.reading(survey.group, other, copy);
            let (peer, is_older) = (Peer::Node(other), self.older.lock().contains(&other));
            let result = match is_older {
                true => {
                    let began = Instant::now();
                    let read = self.node.host.read_state_of(survey.group, &peer).await;
                    self.attempt.count_reading(began.elapsed());
                    read
                }
                false => read_whole(self.node, survey.group, &peer, self.attempt).await,
            };
            match result {
                Ok(()) => read.push(reading),
                Err(error) => {
                    tracing::info!(group = %survey.group, node = %other, %error, "have a copy read")
                }
            }
        }
    }

    /// Surveys these groups, and those that have taken over cells of theirs by splits not yet applied here.
    async fn survey_all(&self, groups: &[GroupId]) -> Result<Vec<Survey>, String> {
        let me = self.node.id().ok_or("this node has not joined a cluster")?;
        let map = self.node.router.map().ok_or("this node has no map")?;
        let mut seen: BTreeSet<GroupId> = self.applied.keys().chain(groups).copied().collect();
        let (mut surveys, mut next) = (Vec::new(), groups.to_vec());
        while !next.is_empty() {
            let asked: Vec<_> = next.drain(..).map(|group| self.survey(&map, group, me)).collect();
            let answered: Vec<Survey> = stream::iter(asked).buffered(MAX_CONCURRENT_SURVEYS).collect().await;
            for survey in answered.into_iter().filter(|survey| !survey.sets.is_empty()) {
                next.extend(self.split_off(&map, &survey)?.into_iter().filter(|part| seen.insert(*part)));
                surveys.push(survey);
            }
        }
        Ok(surveys)
    }

    async fn survey(&self, map: &IndexedMap, group: GroupId, me: NodeId) -> Survey {
        let (node, store) = (self.node, self.node.host.store());
        let own =
            self.groups.get(&group).map_or_else(|| node.host.known_voters(group), |own| own.known_voters());
        let applied = self.applied.get(&group).copied();
        let (needs, durable) = match self.loss {
            // The log stays, and has all that follows.
            Loss::Service => (store.min_snapshot_index(group.0), store.min_snapshot_index(group.0)),
            Loss::Copy | Loss::Votes => (applied.unwrap_or(0), store.min_snapshot_index(group.0)),
        };
        let mut others = others(node, group, me);
        others.extend(own.latest.sets.iter().flatten().filter(|voter| **voter != me));
        let ask = |other: NodeId| async move { Some((other, self.describe(group, other, durable).await?)) };
        let reports = join_all(others.iter().copied().map(ask)).await.into_iter().flatten().collect();
        let is_serving = applied.is_some() && !self.failed.contains(&group);
        let mut survey = Survey { group, me, needs, is_serving, sets: Vec::new(), reports };
        let known: Vec<&KnownVoters> = survey.held().map(|(_, copy)| &copy.voters).chain([&own]).collect();
        survey.sets = voter_sets(&known);
        if let Some((_, shard)) = map.shard(group).filter(|_| survey.sets.is_empty()) {
            survey.sets = vec![shard.replicas.iter().copied().collect()];
        }
        survey
    }

    async fn describe(&self, group: GroupId, other: NodeId, durable: u64) -> Option<CopyReport> {
        let (peer, deadline) = (Peer::Node(other), Instant::now() + DESCRIBE_TIMEOUT);
        match self.node.router.call_node(&peer, &DescribeCopy { group, durable }, deadline).await {
            Ok(report) => {
                self.older.lock().remove(&other);
                return Some(report);
            }
            Err(Error::Invalid(_) | Error::NotLeader { .. }) => self.older.lock().insert(other),
            Err(_) => return None,
        };
        Some(match self.node.host.request_state_report(group, &peer).await.ok()? {
            StateReport::Intact(applied) => CopyReport::Held(HeldCopy { applied, ..HeldCopy::default() }),
            StateReport::Corrupt => CopyReport::Held(HeldCopy { is_corrupt: true, ..HeldCopy::default() }),
            StateReport::Discarding | StateReport::Missing => CopyReport::Leaving,
            StateReport::NotHosted => CopyReport::Absent,
        })
    }

    /// Returns the shards with cells that this node's copy of a group has, and another copy has no longer.
    fn split_off(&self, map: &IndexedMap, survey: &Survey) -> Result<BTreeSet<GroupId>, String> {
        let (group, own) = (survey.group, self.own_key_range(map, survey.group));
        // A state without a key range has the whole arc of a first shard. The parts of that arc that were
        // merged have no parent.
        let has_state = self.node.host.store().applied_index(group.0).is_some();
        let first_starts: Vec<Position> = equal_ranges(map.settings.shards).collect();
        let first_arc = |position: Position| first_starts.partition_point(|start| *start <= position);
        let mut parts = BTreeSet::new();
        let may_lack_cells = |theirs: &KeyRange| own.is_none_or(|own| !theirs.covers(&own));
        for theirs in survey.held().filter_map(|(_, copy)| copy.key_range).filter(may_lack_cells) {
            if theirs.end != Position(0) && !map.shards.contains_key(&theirs.end) {
                return Err(format!(
                    "shard {group} was split, and the map of this node does not show it yet"
                ));
            }
            let parent = |child: &GroupId| map.shard(*child)?.1.parent;
            // An ancestor that was merged has left the map, and hides the earlier ones.
            let may_be_root = |ancestor: GroupId| ancestor == group || map.shard(ancestor).is_none();
            let is_part = |(start, shard): &(&Position, &quoring_core::ring::map::Shard)| {
                let is_in_first_arc = has_state && first_arc(**start) == first_arc(theirs.start);
                let may_descend =
                    || is_in_first_arc || std::iter::successors(shard.parent, parent).any(may_be_root);
                !theirs.contains(**start) && own.map_or_else(may_descend, |own| own.contains(**start))
            };
            parts.extend(map.shards.iter().filter(is_part).map(|(_, shard)| shard.group));
        }
        Ok(parts)
    }

    fn own_key_range(&self, map: &IndexedMap, group: GroupId) -> Option<KeyRange> {
        let store = self.node.host.store();
        store.applied_index(group.0).filter(|_| group != GroupId::COORDINATOR)?;
        let view = AppliedView::of(&store.reader(group.0)).ok()?;
        shard::key_range(&view, AnyShard::new(group, map.partitioner())).ok()?
    }
}

/// Has a node read all of its copy of a group. It keeps no progress, so nothing runs on when this is dropped.
pub(super) async fn read_whole(
    node: &Node,
    group: GroupId,
    peer: &Peer,
    attempt: &Attempt,
) -> Result<(), Error> {
    // A retry may reach a new process. The reading is void then, as its caller has noted the old one.
    let (mut request, mut patience) = (ReadCopy { group, after: None }, Patience::new());
    loop {
        let began = Instant::now();
        let read = node.router.call_node(peer, &request, began + READ_PART_TIMEOUT).await;
        let Some(after) = patience.judge(read).await? else { continue };
        attempt.count_part(began.elapsed());
        request.after = after;
        if request.after.is_none() {
            return Ok(());
        }
    }
}

/// Returns the other nodes that may have a group, by the map and by the membership in this node's replica.
pub(super) fn others(node: &Node, group: GroupId, me: NodeId) -> BTreeSet<NodeId> {
    let mut others: BTreeSet<NodeId> = node.host.store().members(group.0).into_iter().map(NodeId).collect();
    match node.router.map() {
        Some(map) if group == GroupId::COORDINATOR => others.extend(map.coordinators.keys()),
        Some(map) => {
            others.extend(
                map.shard(group).iter().flat_map(|(_, shard)| shard.replicas.iter().chain(&shard.outgoing)),
            );
        }
        None => {}
    }
    others.remove(&me);
    others
}
