//! Chooses which replica of a shard to try next while its leader is unknown.

use quoring_api::ids::NodeId;

/// The attempts of one request, in rounds. Each node is tried once a round: hints alone can lead in a circle,
/// for example if two replicas each believe that the other leads.
#[derive(Debug, Default)]
pub(super) struct ReplicaSelector {
    /// The nodes tried in this round.
    tried: Vec<NodeId>,
    /// The last node that could not be reached.
    failed: Option<NodeId>,
}

impl ReplicaSelector {
    /// Returns a selector that tries this node only after all others.
    pub(super) fn after(node: NodeId) -> Self {
        Self { tried: vec![node], failed: Some(node) }
    }

    /// Returns the next node: the hinted leader if it was not tried in this round and could be reached, else
    /// the first untried one of `replicas`, which must not be empty. The hint may name a node outside
    /// `replicas`: while a shard moves, its leader may be a node that this map does not list yet, or no
    /// longer lists.
    pub(super) fn next(&mut self, hint: Option<NodeId>, replicas: &[NodeId]) -> NodeId {
        let hint = hint.filter(|id| self.failed != Some(*id));
        let is_new = |id: &NodeId| !self.tried.contains(id);
        let next = hint.filter(is_new).or_else(|| replicas.iter().copied().find(is_new));
        let next = next.unwrap_or_else(|| {
            self.tried.clear();
            hint.unwrap_or(replicas[0])
        });
        self.tried.push(next);
        next
    }

    /// Returns whether to try a newly hinted leader without a backoff. That needs a node that is untried in
    /// this round and next in order, and at most as many attempts as there are replicas. A failed node is not
    /// next: the local replica, tried in its place, would name it again at once.
    pub(super) fn should_try_now(&self, leader: NodeId, replicas: &[NodeId]) -> bool {
        self.failed != Some(leader) && !self.tried.contains(&leader) && self.tried.len() <= replicas.len()
    }

    /// Returns whether this node is the last one that could not be reached or could not serve.
    pub(super) fn has_failed(&self, node: NodeId) -> bool {
        self.failed == Some(node)
    }

    /// Records that a node could not be reached or could not serve. Hints that name it are ignored until
    /// another node fails.
    pub(super) fn mark_failed(&mut self, node: NodeId) {
        self.failed = Some(node);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    const REPLICAS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    /// Returns the nodes that a request tries until it finds the leader. `names` is the leader that each node
    /// hints at, if any. Nodes that are `down` fail, as in the router.
    fn tried(
        names: &BTreeMap<u64, u64>,
        down: &[u64],
        leader: u64,
        hint: Option<u64>,
        most: usize,
    ) -> Vec<u64> {
        let (mut selector, mut hint, mut tried) = (ReplicaSelector::default(), hint.map(NodeId), Vec::new());
        while tried.len() < most && tried.last() != Some(&leader) {
            let node = selector.next(hint, &REPLICAS);
            tried.push(node.0);
            if down.contains(&node.0) {
                selector.mark_failed(node);
                hint = None;
            } else {
                hint = names.get(&node.0).copied().map(NodeId).filter(|named| *named != node);
            }
        }
        tried
    }

    #[test]
    fn known_leader_is_tried_first_and_a_hinted_one_next() {
        let names = BTreeMap::from([(1, 3), (2, 3)]);
        assert_eq!(tried(&names, &[], 3, Some(3), 9), [3]);
        assert_eq!(tried(&names, &[], 3, None, 9), [1, 3]);
    }

    #[test]
    fn a_leader_outside_of_the_map_is_followed() {
        // The shard has moved to 4, or is still there.
        let names = BTreeMap::from([(1, 4), (2, 4), (3, 4)]);
        assert_eq!(tried(&names, &[], 4, None, 9), [1, 4]);
        // 4 leads no more: the request leaves it again, and only 3 knows better.
        let names = BTreeMap::from([(1, 4), (2, 4), (4, 1)]);
        assert_eq!(tried(&names, &[], 3, None, 9), [1, 4, 2, 3]);
    }

    #[test]
    fn circular_hints_do_not_starve_other_replicas() {
        let names = BTreeMap::from([(1, 2), (2, 1)]);
        assert_eq!(tried(&names, &[], 3, Some(1), 9), [1, 2, 3]);
    }

    #[test]
    fn failed_hinted_leader_is_skipped() {
        // All replicas name 1 until 2 is elected.
        let names = BTreeMap::from([(2, 1), (3, 1)]);
        assert_eq!(tried(&names, &[1], 9, Some(1), 6), [1, 2, 3, 1, 2, 3]);
    }

    #[test]
    fn a_near_replica_that_has_failed_is_tried_last_even_if_it_leads() {
        let mut selector = ReplicaSelector::after(NodeId(1));
        assert_eq!([(); 3].map(|()| selector.next(Some(NodeId(1)), &REPLICAS).0), [2, 3, 1]);
    }

    #[test]
    fn only_untried_replicas_are_tried_without_backoff() {
        let mut selector = ReplicaSelector::default();
        let first = selector.next(None, &REPLICAS);
        assert!(!selector.should_try_now(first, &REPLICAS) && selector.should_try_now(NodeId(9), &REPLICAS));
        // Endless hints, each of a node not seen before.
        let named = (10..).map(NodeId).take_while(|named| {
            let should_try_now = selector.should_try_now(*named, &REPLICAS);
            selector.next(Some(*named), &REPLICAS);
            should_try_now
        });
        assert_eq!(named.count(), REPLICAS.len());
    }

    /// The only replica in this map names a leader that the map does not list and that is down.
    #[test]
    fn unreachable_leader_is_not_retried_without_backoff() {
        let (me, gone) = (NodeId(1), NodeId(9));
        let mut selector = ReplicaSelector::default();
        assert_eq!(selector.next(Some(gone), &[me]), gone);
        selector.mark_failed(gone);
        for _ in 0..3 {
            assert_eq!(selector.next(Some(gone), &[me]), me);
            assert!(!selector.should_try_now(gone, &[me]));
        }
    }

    proptest! {
        /// Whatever nodes believe, a leader among the replicas is found in one round. Only nodes outside the
        /// replica set add to the number of attempts.
        #[test]
        fn a_replica_that_leads_is_found(
            names in proptest::collection::btree_map(1_u64..8, 1_u64..8, 0..8),
            leader in 1_u64..=3,
            hint in proptest::option::of(1_u64..8),
        ) {
            let tried = tried(&names, &[], leader, hint, 20);
            prop_assert_eq!(tried.last(), Some(&leader));
            let replicas = tried.iter().filter(|id| **id <= 3).count();
            prop_assert!(replicas <= REPLICAS.len() && tried.len() <= 7, "{:?}", tried);
        }
    }
}
