//! The fair load of each worker: the number of replicas it would hold if all workers held the same, as far
//! as zones allow it, and the bounds around that.
//!
//! With zones of unequal size, distinct zones and an even load contradict each other: with zones of 1, 1
//! and 4 workers and three copies, the two workers that are alone in their zones must hold a copy of every
//! shard. Zones win, so a worker's bounds are derived from the average of its zone.

use super::spread::Zone;

/// The fair load of each worker in a zone, as a fraction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Share {
    /// The numerator: the replicas of the whole zone.
    pub(super) replicas: u64,
    /// The denominator: the workers of the zone, times the factor that makes `replicas` an integer.
    pub(super) divisor: u64,
}

impl Share {
    /// Returns the upper bound of a worker's load, `slack_percent` above the share.
    pub(super) fn upper(self, slack_percent: u32) -> u64 {
        let slack = 100 + u64::from(slack_percent);
        (self.replicas * slack).div_ceil(self.divisor * 100)
    }

    /// Returns the lower bound of a worker's load, `slack_percent` below the share.
    pub(super) fn lower(self, slack_percent: u32) -> u64 {
        let slack = 100 - u64::from(slack_percent.min(100));
        self.replicas * slack / (self.divisor * 100)
    }

    /// Returns the share, rounded up.
    pub(super) fn fair(self) -> u64 {
        self.replicas.div_ceil(self.divisor)
    }

    /// Returns both bounds rounded inwards, but not past the share. They are tighter than the outer bounds
    /// if one replica is more than the slack.
    pub(super) fn inner(self, slack_percent: u32) -> (u64, u64) {
        let slack = u64::from(slack_percent.min(100));
        let lower = (self.replicas * (100 - slack)).div_ceil(self.divisor * 100);
        let upper = self.replicas * (100 + slack) / (self.divisor * 100);
        (lower.min(self.replicas / self.divisor), upper.max(self.fair()))
    }
}

/// Returns the shares of the zones, for `shards` shards of `copies` replicas.
///
/// Every worker gets the same, as far as the bounds of its zone allow. Violations are fixed step by step, and
/// the rest is redistributed among the other zones (as CSS resolves flexible lengths: of the two kinds of
/// violation the larger is fixed first).
pub(super) fn shares(zones: &[Zone], shards: u64, copies: u64) -> Vec<Share> {
    let workers = |zone: &Zone| zone.workers as u64;
    let least = |zone: &Zone| shards * zone.least as u64;
    let most = |zone: &Zone| shards * zone.most as u64;
    let mut fixed: Vec<Option<u64>> = vec![None; zones.len()];
    loop {
        let free = || zones.iter().zip(&fixed).filter(|(_, fixed)| fixed.is_none()).map(|(zone, _)| zone);
        let free_workers: u64 = free().map(workers).sum();
        let rest = (shards * copies).saturating_sub(fixed.iter().flatten().sum());
        // A zone's violation, multiplied by `free_workers` to stay an integer.
        let violation = |zone: &Zone| {
            let wanted = i128::from(rest) * i128::from(workers(zone));
            let limit = |replicas: u64| i128::from(replicas) * i128::from(free_workers);
            wanted.clamp(limit(least(zone)), limit(most(zone))) - wanted
        };
        let total: i128 = free().map(violation).sum();
        let to_fix: Vec<Option<u64>> = zones
            .iter()
            .zip(&fixed)
            .map(|(zone, fixed)| match violation(zone) {
                _ if fixed.is_some() => None,
                violation if violation > 0 && total >= 0 => Some(least(zone)),
                violation if violation < 0 && total <= 0 => Some(most(zone)),
                _ => None,
            })
            .collect();
        if to_fix.iter().all(Option::is_none) {
            let share = |(zone, fixed): (&Zone, &Option<u64>)| match fixed {
                Some(replicas) => Share { replicas: *replicas, divisor: workers(zone) },
                None => Share { replicas: rest, divisor: free_workers },
            };
            return zones.iter().zip(&fixed).map(share).collect();
        }
        for (fixed, new) in fixed.iter_mut().zip(to_fix) {
            *fixed = fixed.or(new);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::ring::placement::spread::bounds;

    fn shares(zones: &[u64], shards: u64, copies: u64) -> Vec<Share> {
        let sizes: Vec<usize> = zones.iter().map(|size| *size as usize).collect();
        super::shares(&bounds(&sizes, copies as usize, &[]), shards, copies)
    }

    fn of(zones: &[u64], shards: u64, copies: u64) -> Vec<(u64, u64)> {
        shares(zones, shards, copies).iter().map(|share| (share.replicas, share.divisor)).collect()
    }

    #[test]
    fn equal_zones_share_equally() {
        assert_eq!(of(&[1; 5], 100, 3), [(300, 5); 5], "workers without zones");
        assert_eq!(of(&[2, 2, 2], 100, 3), [(300, 6); 3]);
        assert_eq!(of(&[4], 100, 3), [(300, 4)]);
    }

    #[test]
    fn zones_win_over_equality() {
        assert_eq!(of(&[1, 1, 4], 100, 3), [(100, 1), (100, 1), (100, 4)]);
        assert_eq!(of(&[1, 3, 4], 100, 3), [(100, 1), (100, 3), (100, 4)]);
        assert_eq!(of(&[6, 2, 2, 2], 100, 3), [(100, 6), (200, 6), (200, 6), (200, 6)]);
        assert_eq!(of(&[1, 9], 100, 3), [(100, 1), (200, 9)], "one of each in the small zone");
        assert_eq!(of(&[2, 2], 100, 3), [(300, 4), (300, 4)]);
    }

    #[test]
    fn bounds_round_outwards() {
        let share = Share { replicas: 48, divisor: 5 };
        assert_eq!((share.lower(10), share.fair(), share.upper(10)), (8, 10, 11));
    }

    #[test]
    fn inner_bounds_are_no_more_than_one_apart_where_the_slack_is_less() {
        let inner = |replicas, divisor| Share { replicas, divisor }.inner(10);
        assert_eq!(inner(4, 4), (1, 1));
        assert_eq!(inner(3, 4), (0, 1));
        assert_eq!(inner(48, 5), (9, 10));
        assert_eq!(inner(320, 10), (29, 35));
    }

    proptest! {
        #[test]
        fn shares_add_up_and_keep_to_the_limits(
            zones in proptest::collection::vec(1u64..9, 1..9), shards in 1u64..200, copies in 1u64..8,
        ) {
            let copies = copies.min(zones.iter().sum());
            let shares = shares(&zones, shards, copies);
            let of_zone = |(workers, share): (&u64, &Share)| {
                share.replicas as f64 / share.divisor as f64 * *workers as f64
            };
            let all: Vec<f64> = zones.iter().zip(&shares).map(of_zone).collect();
            prop_assert!((all.iter().sum::<f64>() - (shards * copies) as f64).abs() < 1e-6, "{all:?}");
            for ((zone, share), workers) in all.iter().zip(&shares).zip(&zones) {
                prop_assert!(*zone <= (shards * workers) as f64 + 1e-6);
                if zones.len() as u64 >= copies {
                    prop_assert!(*zone <= shards as f64 + 1e-6);
                }
                if zones.len() as u64 <= copies {
                    prop_assert!(*zone >= shards as f64 - 1e-6);
                }
                prop_assert!(share.lower(10) <= share.fair() && share.fair() <= share.upper(10));
            }
        }
    }
}
