//! The rules for full disks. There are no clocks or messages here.
//!
//! **A shard either grows without its full replicas, or keeps them and does not grow.** While a majority has
//! room, the leader *pauses* the full replicas: it sends them no entries and no snapshots. Otherwise it
//! refuses the writes that need space, and replicates the others, such as deletes, to every replica.
//!
//! For example, the disk of A fills up, and B and C go on without it. Later B fills up, too. New keys are now
//! refused, and B still gets entries, so B and C commit deletes however far A is behind.
//!
//! To Raft, a pause is a loss of messages. A paused replica keeps its log and its state, votes and campaigns,
//! and every entry still needs a majority of all voters. A verdict from outdated facts therefore loses no
//! data. It delays or refuses a write, or takes a little of a reserve.
//!
//! A replica that was paused lacks entries that did need space. It protects its own disk from those, whatever
//! its leader believes ([`may_catch_up`]).

use std::{collections::BTreeSet, time::Duration};

use quoring_core::quorum::has_quorum;
use tokio::time::Instant;

/// A replica may always use one part in this many of the free space to catch up.
const TRIFLE_DIVISOR: u64 = 16;

/// Within this time, an accepted entry is written and flushed, and shows in the free space.
const INTAKE_PERIOD: Duration = Duration::from_secs(4);

/// What a leader knows of a voter.
#[derive(Debug, Clone, Copy)]
pub(super) struct Voter {
    pub(super) is_up: bool,
    pub(super) is_full: bool,
    /// It could acknowledge a new entry without catching up first.
    pub(super) is_current: bool,
}

/// What a leader does with a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    Pass,
    /// The write can pass once a voter has caught up, or another voter leads.
    Wait,
    Refuse,
}

/// What a leader does about full disks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Verdict {
    /// Whether the full voters are paused.
    pub(crate) pauses: bool,
    /// For writes that need more space. If they pass, all writes do.
    pub(crate) growth: Admission,
    /// For all other writes.
    pub(crate) others: Admission,
}

impl Verdict {
    /// The verdict where no disk is in the way.
    pub(super) const FREE: Self = Self { pauses: false, growth: Admission::Pass, others: Admission::Pass };
}

/// Judges a group by its voters: one set, or two during a change.
pub(super) fn judge<T>(sets: &[BTreeSet<T>], leader: &T, voter: impl Fn(&T) -> Voter) -> Verdict {
    let most = |test: fn(Voter) -> bool| {
        has_quorum(sets, |id| {
            let voter = voter(id);
            voter.is_up && test(voter)
        })
    };
    let pauses = most(|it| !it.is_full && it.is_current);
    if pauses && !voter(leader).is_full {
        return Verdict { pauses, ..Verdict::FREE };
    }
    // A group that lacks its majority for other reasons must not blame a disk.
    if !most(|_| true) || !sets.iter().flatten().map(&voter).any(|it| it.is_up && it.is_full) {
        return Verdict::FREE;
    }
    Verdict {
        pauses,
        growth: if most(|it| !it.is_full) { Admission::Wait } else { Admission::Refuse },
        // A full replica may never catch up, and the outcome of the write would stay unknown.
        others: if most(|it| it.is_current) { Admission::Pass } else { Admission::Wait },
    }
}

/// Returns whether a replica may write the next `step` bytes of a catch-up of `whole` bytes, on a disk with
/// `free` bytes. Half of the reserve stays for flushes, compactions and deletes. If another program has taken
/// that half, a replica that lacks next to nothing can still complete a majority.
pub(super) fn may_catch_up(free: u64, reserve: u64, step: u64, whole: u64) -> bool {
    step <= spare_bytes(free, reserve) || whole <= free / TRIFLE_DIVISOR
}

/// Returns the space that the replicas of a node may use to catch up.
pub(crate) fn spare_bytes(free: u64, reserve: u64) -> u64 {
    free.saturating_sub(reserve / 2)
}

/// The space for missed entries that a node has accepted, but may not have used yet. Leaders send many
/// appends at once, which would otherwise all count on the same free space.
#[derive(Debug, Default)]
pub(super) struct Intake {
    /// The bytes of the last period and of the present one.
    bytes: [u64; 2],
    /// When the present period ends.
    until: Option<Instant>,
}

impl Intake {
    /// Accepts `step` more bytes if their sum with the recent ones `fits`, and returns whether it did.
    pub(super) fn accept(&mut self, now: Instant, step: u64, fits: impl FnOnce(u64) -> bool) -> bool {
        if self.until.is_none_or(|until| now >= until) {
            let is_recent = self.until.is_some_and(|until| now < until + INTAKE_PERIOD);
            self.bytes = [if is_recent { self.bytes[1] } else { 0 }, 0];
            self.until = Some(now + INTAKE_PERIOD);
        }
        let fits = fits(self.bytes[0] + self.bytes[1] + step);
        if fits {
            self.bytes[1] += step;
        }
        fits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tries every state of up to five voters, in plain and joint configurations. Voter 0 leads.
    #[test]
    fn no_full_disk_grows_and_no_pause_costs_a_majority() {
        let plain = (1..=5).map(|count| vec![(0..count).collect::<BTreeSet<u32>>()]);
        let joint = [&[0][..], &[0, 1], &[0, 1, 3], &[0, 3, 4]]
            .map(|other| vec![BTreeSet::from([0, 1, 2]), other.iter().copied().collect()]);
        for sets in plain.chain(joint) {
            for bits in (0..1u32 << 15).filter(|bits| bits & 3 == 3) {
                let voter = |id: &u32| {
                    let [is_up, is_current, is_full] = [0, 1, 2].map(|at| (bits >> (3 * id + at)) & 1 == 1);
                    Voter { is_up, is_full, is_current }
                };
                let most = |test: &dyn Fn(&u32) -> bool| has_quorum(&sets, |id| voter(id).is_up && test(id));
                let Verdict { pauses, growth, others } = judge(&sets, &0, voter);
                let check = |holds: bool, what: &str| assert!(holds, "{what}: {sets:?}, {bits:05o}");
                if !most(&|_| true) {
                    check(growth == Admission::Pass, "a lost majority is not reported as a full disk");
                    continue;
                }
                let is_fed = |id: &u32| voter(id).is_up && (*id == 0 || !pauses || !voter(id).is_full);
                let feeds_full = sets.iter().flatten().any(|id| is_fed(id) && voter(id).is_full);
                check(growth != Admission::Pass || !feeds_full, "no full disk grows");
                check(
                    (growth == Admission::Refuse) != most(&|id| !voter(id).is_full),
                    "only a majority refuses",
                );
                if most(&|id| voter(id).is_current) {
                    check(others == Admission::Pass, "deletes pass");
                    check(most(&|id| is_fed(id) && voter(id).is_current), "deletes commit");
                } else {
                    check(!pauses, "a replica that is needed may catch up");
                    check(others != Admission::Pass || !feeds_full, "no entry waits for a full disk");
                }
                if !voter(&0).is_full && most(&|id| !voter(id).is_full && voter(id).is_current) {
                    check(growth == Admission::Pass, "a majority with room goes on");
                }
            }
        }
    }

    #[test]
    fn appends_that_arrive_together_share_the_space() {
        let (mut intake, start) = (Intake::default(), Instant::now());
        let accepted = [0, 0, 0, 1, 2]
            .map(|periods| intake.accept(start + INTAKE_PERIOD * periods, 40, |sum| sum <= 100));
        assert_eq!(accepted, [true, true, false, false, true]);
    }

    #[test]
    fn catching_up_leaves_half_of_the_reserve_unless_it_is_a_trifle() {
        assert!(may_catch_up(600, 1_000, 100, 5_000));
        assert!(!may_catch_up(599, 1_000, 100, 5_000));
        assert!(may_catch_up(160, 1_000, 10, 10));
        assert!(!may_catch_up(160, 1_000, 10, 11));
    }
}
