//! The rules by which a node may give up its copy of a group, as pure logic. [`super::evidence`] collects
//! what they judge.
//!
//! Only voters count towards a majority, and during a change each of their sets needs one. A copy counts as
//! *whole* only if its node has just read all of it.

use std::collections::{BTreeMap, BTreeSet};

use quoring_api::ids::{GroupId, NodeId};
use quoring_core::quorum::is_majority;

use crate::cluster::consensus::copies::{CopyReport, HeldCopy, KnownVoters};

/// What a node wants to give up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Loss {
    /// Its state, which is set aside until another one has taken its place. It takes one whole copy to
    /// rebuild from, and enough others with a state for the group to serve meanwhile.
    Service,
    /// A copy, for good. It takes whole copies on a majority of the voters; of two voters, on the other one.
    Copy,
    /// Its votes and its log, for good. It takes whole copies on a majority of the voters, and on nodes that
    /// know of no damage, as these may stop at any time.
    Votes,
}

/// What the other nodes have of one group.
#[derive(Debug, Clone)]
pub(super) struct Survey {
    pub(super) group: GroupId,
    pub(super) me: NodeId,
    /// The index that a copy must have reached to be of use.
    pub(super) needs: u64,
    /// Whether the group has anything from this node's replica while that runs.
    pub(super) is_serving: bool,
    /// See [`voter_sets`].
    pub(super) sets: Vec<BTreeSet<NodeId>>,
    /// The answers that have arrived.
    pub(super) reports: BTreeMap<NodeId, CopyReport>,
}

/// Returns every set of voters that a group may have to rely on: the newest that any replica knows to be
/// committed, and all later ones. Those may be committed, too, or be lost with their leader.
pub(super) fn voter_sets(known: &[&KnownVoters]) -> Vec<BTreeSet<NodeId>> {
    let committed = known.iter().map(|known| &known.committed).filter(|voters| !voters.sets.is_empty());
    let base = committed.max_by_key(|voters| voters.index);
    let later = known.iter().map(|known| &known.latest);
    let later = later.filter(|voters| base.is_none_or(|base| voters.index > base.index));
    let sets: BTreeSet<_> = base.into_iter().chain(later).flat_map(|voters| voters.sets.clone()).collect();
    sets.into_iter().collect()
}

impl Survey {
    /// Returns the copies of the other nodes.
    pub(super) fn held(&self) -> impl Iterator<Item = (NodeId, &HeldCopy)> {
        self.reports.iter().filter_map(|(node, report)| match report {
            CopyReport::Held(copy) => Some((*node, copy)),
            _ => None,
        })
    }

    /// Returns the copies that would count towards a loss if they were whole.
    pub(super) fn candidates(&self, loss: Loss) -> impl Iterator<Item = (NodeId, &HeldCopy)> {
        self.held().filter(move |(node, copy)| {
            copy.applied >= self.needs
                && (loss == Loss::Service || self.sets.iter().any(|set| set.contains(node)))
                && (loss != Loss::Votes || !copy.is_corrupt)
        })
    }

    /// Returns why this node must keep what it has, if it must.
    pub(super) fn judge(&self, loss: Loss, is_whole: impl Fn(NodeId) -> bool) -> Result<(), String> {
        let Self { group, me, .. } = self;
        let whole: BTreeSet<NodeId> = self.candidates(loss).map(|(node, _)| node).collect();
        let whole: BTreeSet<NodeId> = whole.into_iter().filter(|node| is_whole(*node)).collect();
        let is_alone = self.sets.iter().flatten().all(|voter| voter == me);
        if is_alone && self.held().next().is_none() {
            return Err(format!(
                "no other node has group {group}: data in the damaged part of the file is lost unless the disk \
                 recovers, and the rest is served. Export it (quoring list) and write it to a new cluster"
            ));
        }
        // A replica that gives the group nothing takes no majority away.
        for set in self.sets.iter().filter(|_| self.is_serving || loss != Loss::Service) {
            let others = || set.iter().filter(|voter| *voter != me);
            // Of two nodes that announce this before they ask, at least one finds the other's announcement.
            let is_leaving = |node: &&NodeId| self.reports.get(*node) == Some(&CopyReport::Leaving);
            if let Some(other) = others().find(is_leaving).filter(|_| loss != Loss::Copy) {
                return Err(format!("node {other} is still rebuilding its state of group {group}"));
            }
            let majority = (1..=set.len()).find(|count| is_majority(*count, set.len())).unwrap_or(1);
            let holds = |node: &&NodeId| {
                self.held()
                    .any(|(other, copy)| other == **node && (copy.is_corrupt || copy.applied >= self.needs))
            };
            let has_whole = others().filter(|node| whole.contains(node)).count();
            let (wanted, found, what) = match loss {
                Loss::Service => (majority.min(others().count()), others().filter(holds).count(), "a state"),
                Loss::Copy => (majority.min(others().count()).max(1), has_whole, "a whole copy"),
                Loss::Votes => (majority, has_whole, "a whole copy"),
            };
            if found < wanted {
                return Err(format!(
                    "group {group} needs {wanted} other voters with {what}, and has {found}; start the nodes that \
                     are down, and see /readyz of the others"
                ));
            }
        }
        if whole.is_empty() {
            return Err(format!(
                "no other node has read a whole copy of group {group}, so every node keeps its own and serves what \
                 it can read. Start the nodes that are down; if all copies are damaged, save the cells by reads \
                 with ?consistency=stale, which try each copy, or restore a backup"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::consensus::copies::VoterSets;

    const ME: u64 = 1;

    fn set(nodes: &[u64]) -> BTreeSet<NodeId> {
        nodes.iter().copied().map(NodeId).collect()
    }

    /// The letters are the copies of nodes 2, 3 and so on: whole, whole on a corrupt node, damaged unnoticed,
    /// behind, leaving, or silent.
    fn allows(loss: Loss, sets: &[&[u64]], copies: &str) -> bool {
        let held =
            |applied, is_corrupt| CopyReport::Held(HeldCopy { applied, is_corrupt, ..HeldCopy::default() });
        let report = |letter| match letter {
            'w' | 'd' => Some(held(100, false)),
            'c' => Some(held(100, true)),
            'b' => Some(held(99, false)),
            'l' => Some(CopyReport::Leaving),
            _ => None,
        };
        let reports =
            (2..).zip(copies.chars()).filter_map(|(node, copy)| Some((NodeId(node), report(copy)?)));
        let (sets, reports) = (sets.iter().map(|nodes| set(nodes)).collect(), reports.collect());
        let survey =
            Survey { group: GroupId(7), me: NodeId(ME), needs: 100, is_serving: true, sets, reports };
        survey.judge(loss, |node| copies.as_bytes()[node.0 as usize - 2] != b'd').is_ok()
    }

    #[test]
    fn each_loss_has_its_evidence() {
        for (sets, copies, expected) in [
            (&[&[1, 2, 3][..]][..], "ww", [true, true, true]),
            (&[&[1, 2, 3]], "wc", [true, true, false]),
            (&[&[1, 2, 3]], "wd", [true, false, false]),
            (&[&[1, 2, 3]], "dd", [false, false, false]),
            (&[&[1, 2, 3]], "w-", [false, false, false]),
            (&[&[1, 2, 3]], "wb", [false, false, false]),
            (&[&[1, 2]], "w", [true, true, false]),
            (&[&[1, 2]], "d", [false, false, false]),
            (&[&[1]], "", [false, false, false]),
            // Learners and former members are sources, and no voters.
            (&[&[1]], "www", [true, false, false]),
            (&[&[1], &[1, 2, 3]], "ww", [true, false, false]),
            (&[&[1, 2, 3], &[1, 4, 5]], "www-", [false, false, false]),
            (&[&[1, 2, 3, 4, 5]], "www-", [true, true, true]),
            (&[&[1, 2, 3, 4, 5]], "wwwl", [false, true, false]),
            // This node has left the group.
            (&[&[2]], "dw", [true, false, false]),
            (&[&[2, 3, 4]], "wdw", [true, true, true]),
            (&[&[2, 3]], "w-", [false, false, false]),
        ] {
            let judged = [Loss::Service, Loss::Copy, Loss::Votes].map(|loss| allows(loss, sets, copies));
            assert_eq!(judged, expected, "{sets:?} {copies}");
        }
    }

    #[test]
    fn the_voters_are_the_newest_committed_ones_and_all_later_ones() {
        let at = |index, nodes: &[u64]| VoterSets { index, sets: vec![set(nodes)] };
        let old = KnownVoters { committed: at(1, &[1]), latest: at(2, &[2]) };
        let new = KnownVoters { committed: at(5, &[3]), latest: at(5, &[3]) };
        let newest = KnownVoters { committed: at(2, &[2]), latest: at(6, &[4]) };
        assert_eq!(voter_sets(&[&old]), [set(&[1]), set(&[2])]);
        assert_eq!(voter_sets(&[&old, &new, &newest, &KnownVoters::default()]), [set(&[3]), set(&[4])]);
    }
}
