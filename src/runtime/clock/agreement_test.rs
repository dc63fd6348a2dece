//! Which time the nodes agree on, and when they do not agree.

use proptest::prelude::*;

use super::*;

const DAY: i64 = 86_400_000;
const YEAR: i64 = 400 * DAY;

/// A node with its own clock at `wall`, in a group with others.
struct Node {
    agreement: Agreement,
    now_ms: u64,
    wall: i64,
    others: Vec<(i64, Option<i64>)>,
}

impl Node {
    fn new(wall: i64, others: &[(i64, Option<i64>)]) -> Self {
        Self { agreement: Agreement::default(), now_ms: 1_000, wall, others: others.to_vec() }
    }

    fn voters(&self) -> Voters {
        vec![(1..=self.others.len() as u64 + 1).map(NodeId).collect()]
    }

    fn tick(&mut self) -> TickResult {
        for (place, (wall, stamp)) in self.others.iter().enumerate() {
            let told = ClockSample { at_ms: self.now_ms, wall: *wall, stamp: *stamp };
            self.agreement.record_sample(NodeId(place as u64 + 2), told);
        }
        let groups = [self.voters()];
        self.agreement.tick(self.now_ms, self.wall, Some(NodeId(1)), &groups)
    }

    fn tick_for(&mut self, ms: u64) -> TickResult {
        (0..ms / 1_000).fold(TickResult::default(), |_, _| {
            self.now_ms += 1_000;
            self.tick()
        })
    }

    fn stamp(&self) -> Option<i64> {
        self.agreement.stamp()
    }

    fn is_confirmed(&self) -> bool {
        self.agreement.confirms(self.now_ms, &self.voters())
    }
}

#[test]
fn node_with_a_wrong_clock_adopts_the_majority_median() {
    let mut node = Node::new(YEAR, &[(5, None), (-5, None)]);
    assert!(!node.is_confirmed());
    assert_eq!(node.tick(), TickResult { skew: Some(YEAR - 5), ..TickResult::default() });
    assert_eq!((node.stamp(), node.is_confirmed()), (Some(5), true));
    // An agreed stamp takes precedence over the wall clocks.
    let mut node = Node::new(YEAR, &[(YEAR, Some(7)), (0, Some(9))]);
    node.tick();
    assert_eq!(node.stamp(), Some(8));
}

#[test]
fn no_stamp_before_a_quorum_was_sampled() {
    let mut node = Node::new(3, &[]);
    node.others = vec![];
    let voters = vec![[1, 2, 3].map(NodeId).into_iter().collect()];
    assert_eq!(node.agreement.tick(1_000, 3, Some(NodeId(1)), &[voters]), TickResult::default());
    assert_eq!(node.stamp(), None);
    // A group of one.
    node.tick();
    assert_eq!((node.stamp(), node.is_confirmed()), (Some(3), true));
}

#[test]
fn two_clocks_that_differ_have_no_majority() {
    let mut node = Node::new(0, &[(DAY, None)]);
    assert!(node.tick().no_majority);
    assert_eq!((node.stamp(), node.is_confirmed()), (None, false));
    // One of the two has a stamp already: it goes on once the other has adopted it.
    let mut node = Node::new(DAY, &[(0, Some(0))]);
    node.tick();
    assert_eq!((node.stamp(), node.is_confirmed()), (Some(0), true));
}

#[test]
fn step_of_one_clock_is_ignored() {
    let mut node = Node::new(0, &[(0, Some(0)), (0, Some(0))]);
    node.tick();
    node.wall = YEAR;
    assert_eq!(node.tick_for(10 * STEPOUT_MS).skew, Some(YEAR));
    assert_eq!((node.stamp(), node.is_confirmed()), (Some(0), true));
    // Nor does that of one other.
    (node.wall, node.others[0].0) = (0, -YEAR);
    assert_eq!(node.tick_for(10 * STEPOUT_MS), TickResult::default());
    assert_eq!(node.stamp(), Some(0));
}

#[test]
fn step_of_a_majority_is_adopted_after_the_stepout() {
    let mut node = Node::new(0, &[(0, None), (0, None)]);
    node.tick();
    node.others = vec![(YEAR, None), (YEAR, None)];
    node.tick_for(STEPOUT_MS - 2_000);
    assert_eq!(node.stamp(), Some(0));
    node.others = vec![(0, Some(0)), (0, Some(0))];
    node.tick_for(2_000);
    node.others = vec![(YEAR, Some(0)), (YEAR, Some(0))];
    node.tick_for(STEPOUT_MS);
    assert_eq!(node.stamp(), Some(0), "it counts from the beginning");
    let result = node.tick_for(1_000);
    assert_eq!((result.stepped, node.stamp()), (Some(YEAR), Some(YEAR)));
    // Until the others follow, it confirms no time, and it does not go back.
    assert!(!node.is_confirmed());
    node.tick_for(3_000);
    node.others[0].1 = Some(YEAR);
    node.tick_for(1_000);
    assert_eq!((node.stamp(), node.is_confirmed()), (Some(YEAR), true));
}

#[test]
fn single_node_slews_and_steps_in_the_same_way() {
    let mut node = Node::new(0, &[]);
    node.tick();
    node.wall = 10_000;
    node.tick_for(20_000);
    assert_eq!(node.stamp(), Some(1_000), "one in twenty");
    node.wall = YEAR;
    node.tick_for(STEPOUT_MS);
    assert_eq!(node.stamp(), Some(1_000));
    node.tick_for(1_000);
    assert_eq!(node.stamp(), Some(YEAR));
}

#[test]
fn stalled_clock_is_the_outlier() {
    let mut node = Node::new(0, &[(DAY, Some(DAY)), (DAY, Some(DAY + 2))]);
    node.others = vec![(0, None), (0, None)];
    node.tick();
    node.others = vec![(DAY, Some(DAY)), (DAY, Some(DAY + 2))];
    node.wall = 0;
    assert_eq!(node.tick_for(1_000).stepped, Some(DAY));
    assert!(node.is_confirmed());
}

#[test]
fn expired_samples_are_ignored() {
    let mut node = Node::new(0, &[(0, None), (0, None)]);
    node.tick();
    assert!(node.is_confirmed());
    node.now_ms += SAMPLE_TTL_MS + 1;
    assert!(!node.is_confirmed());
}

proptest! {
    #[test]
    fn a_minority_never_moves_the_median(
        right in prop::collection::vec(-MAX_SKEW_MS / 2..MAX_SKEW_MS / 2, 1..6),
        wrong in prop::collection::vec(any::<i64>(), 0..5),
    ) {
        prop_assume!(wrong.len() < right.len());
        let found = majority_median(right.iter().chain(&wrong).copied());
        let (low, high) = (*right.iter().min().unwrap(), *right.iter().max().unwrap());
        if let Some(found) = found {
            prop_assert!((low - MAX_SKEW_MS..=high + MAX_SKEW_MS).contains(&found), "{}", found);
        }
        let odd = (right.len() + wrong.len()) % 2 == 1;
        prop_assert!(!odd || found.is_some_and(|found| (low..=high).contains(&found)));
    }
}
