//! Splits that workers have applied, and that a recovery of the coordinators has lost from the map.
//!
//! The shard's log is the truth: its arc ends inside the one that the map has for it, and the upper part is a
//! group that the map lacks. Such workers may be silent during the recovery, and the shard may be split again
//! before they return. No order of these events strands a part:
//! - *A new split below the lost one* takes effect, and leaves a part whose arc ends early in turn.
//! - *One above it* cannot take effect, as the shard no longer has that position. It passes to the part that
//!   is found, under a new number: workers have begun the old one empty, and fork no group that they know.
//! - *One at the same position* cannot either. The part that is found takes its place.

use quoring_api::ids::{GroupId, KeyRange, NodeId, Position};

use super::survey::Survey;
use crate::{
    coordinator::{command::RepairMap, observed::Observed},
    ring::map::{ClusterMap, Shard},
};

/// Returns whether the leader of a shard reports an arc that may be the result of a lost split.
pub fn are_suspected(map: &ClusterMap, observed: &Observed) -> bool {
    !map.given_up.is_empty()
        && map.arcs().any(|(arc, shard)| {
            let applied = observed.shards.get(&shard.group).and_then(|report| report.key_range);
            applied.is_some_and(|applied| {
                ends_inside(applied, arc)
                    || (applied.end == arc.end && map.pending_split(arc.start).is_some())
            })
        })
}

/// Returns whether a shard that was split off from this one may have a lost split. Its part is known by its
/// ancestors, so none of them may leave the map by a merge.
pub fn may_descend_from(map: &ClusterMap, observed: &Observed, ancestor: GroupId) -> bool {
    let parent = |child: &GroupId| map.shard(*child)?.1.parent;
    !map.given_up.is_empty()
        && map.arcs().any(|(arc, shard)| {
            let report = observed.shards.get(&shard.group).filter(|report| report.leader.is_some());
            report.is_none_or(|report| report.key_range.is_some_and(|applied| ends_inside(applied, arc)))
                && std::iter::successors(shard.parent, parent).any(|group| group == ancestor)
        })
}

/// Returns whether a replica's arc ends before the one that the map has for its shard.
pub fn ends_inside(applied: KeyRange, arc: KeyRange) -> bool {
    applied.end != arc.start && arc.contains(applied.end)
}

impl Survey {
    /// Returns the change of the map that adds the parts of lost splits, as far as that gives nothing up:
    /// each part is the only group that begins at its position.
    pub fn repair_of_lost_splits(&self) -> Option<RepairMap> {
        let found = self.map.arcs().map(|(arc, parent)| self.lost_split(arc, parent));
        let is_certain = |(parts, _): &(usize, _)| *parts == 1;
        let shards: Vec<_> = found.flatten().filter(is_certain).flat_map(|(_, changes)| changes).collect();
        let (epoch, given_up) = (self.map.epoch, self.map.given_up.clone());
        (!shards.is_empty()).then(|| RepairMap { epoch, given_up, shards, remove: [].into() })
    }

    /// Returns the changes that all lost splits call for. A part without any copy is an unassigned shard.
    pub(super) fn unmapped(&self) -> impl Iterator<Item = (Position, Shard)> {
        self.map
            .arcs()
            .filter_map(|(arc, parent)| self.lost_split(arc, parent))
            .flat_map(|(_, changes)| changes)
    }

    /// Returns the changes that the lowest lost split of a shard calls for, and how many groups may be its
    /// part.
    fn lost_split(&self, arc: KeyRange, parent: &Shard) -> Option<(usize, Vec<(Position, Shard)>)> {
        let arcs = |group| self.replicas(group).filter_map(|(_, replica)| replica.applied.key_range);
        // A split that has taken effect stays as it is: a lost one may have been applied after it.
        let pending = self.map.pending_split(arc.start).filter(|child| arcs(child.group).next().is_none());
        let inside =
            arcs(parent.group).filter(|applied| ends_inside(*applied, arc)).map(|applied| applied.end).min();
        let is_at_pending = pending.is_some() && arcs(parent.group).any(|applied| applied.end == arc.end);
        let at = inside.or(is_at_pending.then_some(arc.end))?;
        // The source of a merge may have begun there, too. It is older than every shard that came of the
        // merge.
        let root = self.ancestors(parent.group).last().unwrap_or(parent.group);
        let begins_there = |id: &GroupId| *id > root && arcs(*id).any(|applied| applied.start == at);
        let parts: Vec<GroupId> = self.strays().filter(begins_there).collect();
        let mut part = Shard { group: Shard::UNASSIGNED, parent: None, initialized: true, ..parent.clone() };
        match parts.first() {
            Some(group) => {
                (part.group, part.parent) = (*group, Some(parent.group));
                // Its members are those that the parent had then.
                let is_former = |node: &NodeId| {
                    self.map.workers.contains_key(node)
                        && !parent.replicas.iter().chain(&parent.outgoing).any(|known| known == node)
                };
                part.outgoing.extend(self.replicas(*group).map(|(node, _)| node).filter(is_former));
            }
            // This is the split that the map wants.
            None if inside.is_none() => return None,
            None => {}
        }
        let mut changes = vec![(at, part.clone())];
        if let Some(pending) = pending.filter(|_| inside.is_some() && !parts.is_empty()) {
            changes.push((
                arc.end,
                Shard { group: Shard::UNASSIGNED, parent: Some(part.group), ..pending.clone() },
            ));
        }
        Some((parts.len(), changes))
    }
}
