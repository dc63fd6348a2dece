//! Merges of shards, as the coordinator group records them
//! (docs/internals/decisions/0030-merge-by-copying.md).
//!
//! Invariant: a merge is under way for exactly one epoch. Whatever changes the map ends it, so no other
//! command has to know about merges.

use quoring_api::{
    error::Error,
    format::ClusterVersion,
    ids::{Epoch, GroupId, KeyRange, NodeId, Position},
};
use serde::{Deserialize, Serialize};

use super::{
    command::{MergeEvent, Reply},
    observed::Observed,
    plan::is_moving,
    recovery::lost_splits,
    state::{Changed, Merge, Record, Refusal, State, bootstrapped, bump_epoch, refuse},
    verification::runs::Outcome,
};
use crate::{
    ring::map::{ClusterMap, Shard},
    shard::merge::MAX_MERGE_BYTES,
};

/// The most merges that are remembered. A worker that misses more keeps the useless replicas of the oldest.
const MAX_MERGES: usize = 4_096;

/// A shard that is to be merged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    pub group: GroupId,
    /// Its arc.
    pub key_range: KeyRange,
    pub leader: NodeId,
}

/// Two shards that can be merged, if they are small enough.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pair {
    /// The epoch of the map that this was decided on.
    pub epoch: Epoch,
    /// The shards, in ring order.
    pub sources: [Source; 2],
    /// The workers that get the merged shard, the primary first.
    pub replicas: Vec<NodeId>,
}

/// Two shards with the starts of their arcs, in ring order.
type Neighbors<'s> = [(Position, &'s Shard); 2];

impl State {
    /// Returns whether a merge or a restore has ended a group for good, so that its replicas are of no use.
    pub fn is_retired(&self, group: GroupId) -> bool {
        self.shard(group).is_none()
            && self.merge().is_none_or(|merge| merge.into != group)
            && (self.replaced_groups.contains(&group)
                || self.merges.iter().any(|merge| merge.into == group || merge.sources.contains(&group)))
    }

    /// Checks that a shard can be merged with the next one now.
    pub fn mergeable(&self, group: GroupId, observed: &Observed) -> Result<Pair, Error> {
        let (map, [lower, upper]) = self.neighbors(group)?;
        if self.merge().is_some() {
            return Err(not_now("another merge is under way"));
        }
        let source = |(start, shard): (Position, &Shard)| {
            let group = shard.group;
            match observed.shards.get(&group).and_then(|report| Some((report, report.leader?))) {
                None => Err(not_now(&format!("shard {group} has no leader"))),
                Some((report, _)) if is_moving(shard, report) => {
                    Err(not_now(&format!("shard {group} is changing its members")))
                }
                Some(_) if lost_splits::may_descend_from(map, observed, group) => Err(not_now(&format!(
                    "a recovery may have lost a split below shard {group}; start the workers that are down"
                ))),
                Some((_, leader)) => Ok(Source { group, key_range: map.key_range(start), leader }),
            }
        };
        let (sources, replicas) = ([source(lower)?, source(upper)?], lower.1.replicas.clone());
        if replicas.len() < upper.1.replicas.len() {
            return Err(not_now(&format!("shard {group} has fewer copies than the next one")));
        }
        let is_fit =
            |node| observed.workers.get(node).is_some_and(|worker| worker.alive && !worker.unfit_to_lead);
        if let Some(unfit) = replicas.iter().find(|node| !is_fit(*node)) {
            let id = &map.workers[unfit].id;
            return Err(not_now(&format!("worker {id} would get the merged shard, and is not ready")));
        }
        Ok(Pair { epoch: map.epoch, sources, replicas })
    }

    /// Returns a shard and the next one, unless the replicated state forbids their merge.
    fn neighbors(&self, group: GroupId) -> Result<(&ClusterMap, Neighbors<'_>), Error> {
        let Some((map, lower)) = self.map().zip(self.shard(group)) else {
            return Err(Error::NotFound(format!("there is no shard {group}; GET /cluster lists them")));
        };
        let (needed, active) = (ClusterVersion::PLANS_AND_MERGES, map.settings.version);
        if active < needed {
            return Err(Error::Refused(format!(
                "a merge needs cluster version {needed}, and the cluster is at {active}; upgrade every node, then \
                 run `quoring version raise` (POST /cluster/version)"
            )));
        }
        if map.is_restoring() {
            return Err(not_now("the cluster is being restored"));
        }
        let Some((start, upper)) = map.shards.range(lower.0..).nth(1) else {
            return Err(Error::Refused(format!(
                "shard {group} is the last one on the ring; name the first of the two shards to merge"
            )));
        };
        let both = [lower, (*start, upper)];
        for (start, Shard { group, initialized, .. }) in both {
            if !initialized || map.pending_split(start).is_some() {
                return Err(not_now(&format!("shard {group} is being created or split")));
            }
            // The copy of one replica would end the alarm, right or wrong.
            if self.verification.verdicts.get(&start).is_some_and(|last| last.outcome >= Outcome::Damaged) {
                return Err(Error::Refused(format!(
                    "the replicas of shard {group} differ; merge it when quoring verify passes"
                )));
            }
        }
        Ok((map, both))
    }

    pub(super) fn change_merge(
        &mut self,
        event: MergeEvent,
        changed: &mut Changed,
    ) -> Result<Reply, Refusal> {
        let present = bootstrapped(&mut self.map)?.epoch;
        match (event, self.merge()) {
            (MergeEvent::Begin { epoch, group }, None) if epoch == present => {
                self.begin_merge(Epoch(epoch.0 + 1), group, changed)?;
            }
            (MergeEvent::Commit(epoch), Some(merge)) if epoch == present => {
                self.commit_merge(merge, changed)?
            }
            (MergeEvent::Abort(epoch), Some(_)) if epoch == present => {}
            _ => return refuse("the map has changed meanwhile, and no shard was merged; try again"),
        }
        let map = bootstrapped(&mut self.map)?;
        bump_epoch(map, changed);
        Ok(Reply::Done { epoch: map.epoch })
    }

    fn begin_merge(&mut self, epoch: Epoch, group: GroupId, changed: &mut Changed) -> Result<(), Refusal> {
        let (_, both) = self.neighbors(group).or_else(|why| refuse(why.to_string()))?;
        let merge =
            Merge { epoch, sources: both.map(|(_, shard)| shard.group), into: GroupId(self.next_group) };
        let Some(next_group) = self.next_group.checked_add(1) else {
            return refuse("all group numbers have been used");
        };
        self.next_group = next_group;
        if self.merges.len() >= MAX_MERGES {
            self.merges.remove(0);
        }
        self.merges.push(merge);
        changed.add(Record::Merges);
        Ok(())
    }

    fn commit_merge(&mut self, merge: Merge, changed: &mut Changed) -> Result<(), Refusal> {
        // Verdicts change without a new epoch.
        let (_, [(start, lower), (middle, _)]) =
            self.neighbors(merge.sources[0]).or_else(|why| refuse(why.to_string()))?;
        let merged =
            Shard { group: merge.into, initialized: true, ..Shard::unassigned(lower.replicas.clone()) };
        let map = bootstrapped(&mut self.map)?;
        for (start, group) in [start, middle].into_iter().zip(merge.sources) {
            map.shards.remove(&start);
            self.by_group.remove(&group);
            changed.add(Record::Shard(start));
            if self.verification.verdicts.remove(&start).is_some() {
                changed.add(Record::Verdict(start));
            }
        }
        map.shards.insert(start, merged);
        self.by_group.insert(merge.into, start);
        self.forget_manual_split(middle, changed);
        Ok(())
    }
}

fn not_now(why: &str) -> Error {
    Error::Refused(format!("{why}; see GET /cluster, and try again"))
}

/// Checks the size of two shards that are to be merged.
pub fn check_size(bytes: u64) -> Result<(), Error> {
    if bytes <= MAX_MERGE_BYTES { Ok(()) } else { Err(too_large()) }
}

/// Returns the refusal of shards that exceed [`MAX_MERGE_BYTES`].
pub fn too_large() -> Error {
    Error::Refused(format!(
        "the two shards have more than {} MiB together, and requests would wait too long for the copy; merge \
         smaller ones",
        MAX_MERGE_BYTES >> 20
    ))
}
