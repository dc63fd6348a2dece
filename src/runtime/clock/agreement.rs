//! Clock agreement: derives the time from the clocks of several nodes. Pure: the node passes in the
//! readings of its own clocks and the samples from other nodes.
//!
//! A node's *stamp* is the time that it agreed on with the other nodes, advanced by a clock that is never
//! set. All times here are offsets from that clock in milliseconds, so older samples need no correction.
//!
//! Rules
//! - A *majority median* is a median that more than half of the times confirm, which means that they differ
//!   from it by at most [`MAX_SKEW_MS`]. Two times that are more than twice as far apart have none, as either
//!   may be right.
//! - The first stamp is the majority median of the other nodes' stamps, or of the wall clocks if no node
//!   has a stamp. It requires the clocks of a majority of the voters of one of this node's groups. In a
//!   group of one, the node's own clock is that majority.
//! - After that the stamp follows the majority median of the wall clocks, by one part in [`SLEW_DIVISOR`].
//!   If the median is further away than [`MAX_SKEW_MS`], as after most clocks were set, the stamp steps to
//!   it at once, but only after the median has been there for [`STEPOUT_MS`]. Nodes step within a second or
//!   two of each other.
//! - A stamp that is confirmed neither by the majority median of the stamps nor by that of the wall clocks
//!   is an outlier, and steps to the median of the stamps at once. This happens after a virtual machine was
//!   paused.
//! - A group's leader timestamps entries while the clocks of a majority of voters confirm its stamp.
//!
//! A sample may be wrong by half of the round trip, which is at most [`MAX_ROUND_TRIP_MS`].
//!
//! A saturated link may delay every reply beyond that. Such a *slow sample* moves no stamp. It can still
//! confirm one, if the difference leaves room for its larger error. For example, a reply after 5 s may be
//! wrong by 2 s more than a sample, so it confirms a stamp that is at most 58 s away, and not 60 s.

use std::collections::{BTreeMap, BTreeSet};

use quoring_api::ids::NodeId;
use quoring_core::{
    coordinator::clock_skew::MAX_CLOCK_SKEW_MS,
    quorum::{has_quorum, is_majority},
};

/// Maximum difference of two times that confirm each other, in milliseconds.
pub const MAX_SKEW_MS: i64 = MAX_CLOCK_SKEW_MS.cast_signed();

/// A stamp is corrected by at most one millisecond per this many milliseconds.
pub const SLEW_DIVISOR: u64 = 20;

/// Time for which the majority median of the wall clocks must be elsewhere before a stamp steps to it, in
/// milliseconds.
pub const STEPOUT_MS: u64 = 5 * 60_000;

/// Time after which a sample from another node expires, in milliseconds.
pub const SAMPLE_TTL_MS: u64 = 30_000;

/// Maximum round trip of an accepted sample, in milliseconds.
pub const MAX_ROUND_TRIP_MS: u64 = 1_000;

/// The voters of a group: two sets during a joint configuration.
pub type Voters = Vec<BTreeSet<NodeId>>;

/// The clocks of another node, as offsets from this node's elapsed time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ClockSample {
    /// When the reply arrived, by this node's elapsed time.
    pub(super) at_ms: u64,
    pub(super) wall: i64,
    pub(super) stamp: Option<i64>,
}

/// The time of another node from a reply that may have been too slow for a [`ClockSample`].
#[derive(Debug, Clone, Copy)]
pub(super) struct SlowSample {
    /// When the node was asked, by this node's elapsed time.
    pub(super) sent_ms: u64,
    pub(super) round_trip_ms: u64,
    /// The node's stamp, or else its wall clock, as an offset at the middle of the round trip.
    pub(super) time: i64,
}

impl SlowSample {
    fn confirms(&self, now_ms: u64, stamp: i64) -> bool {
        let further_error_ms = self.round_trip_ms.saturating_sub(MAX_ROUND_TRIP_MS).div_ceil(2);
        now_ms.saturating_sub(self.sent_ms) <= SAMPLE_TTL_MS
            && self.time.abs_diff(stamp).saturating_add(further_error_ms) <= MAX_CLOCK_SKEW_MS
    }
}

/// The result of a tick.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct TickResult {
    /// How far this node's wall clock is off the majority median, if that is too far.
    pub(super) skew: Option<i64>,
    /// Whether this node has no stamp although enough clocks answer: their times have no majority median.
    pub(super) no_majority: bool,
    /// How far the stamp was stepped, if it was.
    pub(super) stepped: Option<i64>,
}

/// The state of the agreement on one node; see the module.
#[derive(Debug, Default)]
pub(super) struct Agreement {
    me: Option<NodeId>,
    samples: BTreeMap<NodeId, ClockSample>,
    slow_samples: BTreeMap<NodeId, SlowSample>,
    stamp: Option<i64>,
    last_tick_ms: u64,
    /// The majority median of the wall clocks that the stamp may step to, and since when it has been there.
    pending_step: Option<(i64, u64)>,
}

/// Returns the median if a majority of the times confirms it.
fn majority_median(times: impl Iterator<Item = i64>) -> Option<i64> {
    let mut times: Vec<i64> = times.collect();
    times.sort_unstable();
    let (low, high) = (*times.get(times.len().checked_sub(1)? / 2)?, times[times.len() / 2]);
    let majority_median = low.midpoint(high);
    let confirm = times.iter().filter(|time| confirms(**time, majority_median)).count();
    is_majority(confirm, times.len()).then_some(majority_median)
}

fn confirms(one: i64, other: i64) -> bool {
    one.abs_diff(other) <= MAX_SKEW_MS.unsigned_abs()
}

impl Agreement {
    pub(super) fn stamp(&self) -> Option<i64> {
        self.stamp
    }

    /// Records a sample from another node.
    pub(super) fn record_sample(&mut self, node: NodeId, sample: ClockSample) {
        self.samples.insert(node, sample);
    }

    /// Records a slow sample, which counts only while its node has no other.
    pub(super) fn record_slow_sample(&mut self, node: NodeId, sample: SlowSample) {
        self.slow_samples.insert(node, sample);
    }

    fn fresh(&self, now_ms: u64) -> impl Iterator<Item = (NodeId, ClockSample)> {
        let is_fresh = move |sample: &ClockSample| now_ms.saturating_sub(sample.at_ms) <= SAMPLE_TTL_MS;
        self.samples.iter().map(|(node, sample)| (*node, *sample)).filter(move |(_, sample)| is_fresh(sample))
    }

    /// Updates the stamp. `wall` is this node's wall clock; `groups` are the voters of its groups.
    pub(super) fn tick(
        &mut self,
        now_ms: u64,
        wall: i64,
        me: Option<NodeId>,
        groups: &[Voters],
    ) -> TickResult {
        self.me = me.or(self.me);
        self.samples.retain(|_, sample| now_ms.saturating_sub(sample.at_ms) <= SAMPLE_TTL_MS);
        self.slow_samples.retain(|_, sample| now_ms.saturating_sub(sample.sent_ms) <= SAMPLE_TTL_MS);
        let elapsed_ms = now_ms.saturating_sub(std::mem::replace(&mut self.last_tick_ms, now_ms));
        let samples: BTreeMap<NodeId, ClockSample> = self.fresh(now_ms).collect();
        let walls = majority_median(samples.values().map(|sample| sample.wall).chain([wall]));
        let mut result = TickResult::default();
        let is_known = |id: &NodeId| Some(*id) == self.me || samples.contains_key(id);
        let is_enough = groups.iter().any(|voters| !voters.is_empty() && has_quorum(voters, is_known));
        // Without samples the median is this node's own clock, so there is no skew, whatever the clock
        // says.
        result.skew = walls.map(|walls| wall.saturating_sub(walls)).filter(|off| !confirms(*off, 0));
        let stamps = || samples.values().filter_map(|sample| sample.stamp);
        let Some(stamp) = self.stamp else {
            if is_enough {
                self.stamp = if stamps().next().is_some() { majority_median(stamps()) } else { walls };
                result.no_majority = self.stamp.is_none();
            }
            return result;
        };
        let agreed = majority_median(stamps().chain([stamp]));
        let is_odd = |majority_median: i64| !confirms(majority_median, stamp);
        if let Some(agreed) = agreed.filter(|agreed| is_odd(*agreed) && walls.is_none_or(is_odd)) {
            (self.stamp, self.pending_step) = (Some(agreed), None);
            result.stepped = Some(agreed.saturating_sub(stamp));
            return result;
        }
        let Some(walls) = walls.filter(|_| is_enough) else {
            self.pending_step = None;
            return result;
        };
        if !is_odd(walls) {
            let most = i64::try_from(elapsed_ms / SLEW_DIVISOR).unwrap_or(MAX_SKEW_MS);
            self.stamp = Some(stamp.saturating_add(walls.saturating_sub(stamp).clamp(-most, most)));
            self.pending_step = None;
            return result;
        }
        match self.pending_step {
            Some((there, since_ms)) if confirms(there, walls) => {
                if now_ms.saturating_sub(since_ms) >= STEPOUT_MS {
                    (self.stamp, self.pending_step) = (Some(walls), None);
                    result.stepped = Some(walls.saturating_sub(stamp));
                }
            }
            _ => self.pending_step = Some((walls, now_ms)),
        }
        result
    }

    /// Returns whether the clocks of a majority of voters confirm the stamp.
    pub(super) fn confirms(&self, now_ms: u64, voters: &Voters) -> bool {
        let Some(stamp) = self.stamp else { return false };
        let samples: BTreeMap<NodeId, ClockSample> = self.fresh(now_ms).collect();
        let is_confirmed_by = |id: &NodeId| match samples.get(id) {
            _ if Some(*id) == self.me => true,
            Some(sample) => confirms(sample.stamp.unwrap_or(sample.wall), stamp),
            None => self.slow_samples.get(id).is_some_and(|sample| sample.confirms(now_ms, stamp)),
        };
        !voters.is_empty() && has_quorum(voters, is_confirmed_by)
    }
}

#[cfg(test)]
mod tests {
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
    fn a_slow_sample_confirms_within_its_error_and_moves_no_stamp() {
        let mut node = Node::new(0, &[(0, Some(0))]);
        node.tick();
        let mut is_confirmed_after = |wait_ms: u64, time: i64| {
            let sample = SlowSample { sent_ms: node.now_ms + wait_ms - 5_000, round_trip_ms: 5_000, time };
            node.agreement.record_slow_sample(NodeId(2), sample);
            node.now_ms += wait_ms;
            node.agreement.tick(node.now_ms, 0, Some(NodeId(1)), &[node.voters()]);
            assert_eq!(node.stamp(), Some(0));
            node.is_confirmed()
        };
        assert!(is_confirmed_after(5_000, YEAR), "the other sample is still fresh");
        assert!(!is_confirmed_after(SAMPLE_TTL_MS, YEAR));
        assert!(!is_confirmed_after(5_000, -58_001));
        assert!(is_confirmed_after(5_000, 58_000));
        node.now_ms += SAMPLE_TTL_MS - 4_999;
        assert!(!node.is_confirmed(), "its age counts from the request");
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
}
