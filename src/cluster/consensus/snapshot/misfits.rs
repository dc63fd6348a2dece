//! Snapshots that this node's disk had no space for.
//!
//! A disk with a little room is no better than a full one for a replica that needs more. It therefore counts
//! as full meanwhile, so that operators are told, no other voter is stopped, and the replica is replaced.

use std::{collections::BTreeMap, time::Duration};

use quoring_api::ids::GroupId;
use tokio::time::Instant;

/// A group waits this many times as long as its failed attempt took. Only an attempt shows the size on disk,
/// and deletes may have made the next snapshot smaller.
const MISFIT_PAUSE_FACTOR: u32 = 4;

/// The shortest such pause.
const MIN_MISFIT_PAUSE: Duration = Duration::from_secs(10);

/// After this time a misfit is forgotten, so that a paused replica gets another attempt, too.
const MISFIT_LIFETIME: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(super) struct Misfits(BTreeMap<GroupId, Misfit>);

struct Misfit {
    at: Instant,
    pause: Duration,
    /// The space that was not enough.
    bytes: u64,
}

impl Misfits {
    pub(super) fn record(&mut self, group: GroupId, bytes: u64, began: Instant, at: Instant) {
        let pause = ((at - began) * MISFIT_PAUSE_FACTOR).max(MIN_MISFIT_PAUSE);
        self.0.insert(group, Misfit { at, pause, bytes });
    }

    pub(super) fn contains(&self, group: GroupId) -> bool {
        self.0.contains_key(&group)
    }

    /// Returns whether a group's next attempt has to wait.
    pub(super) fn holds_back(&self, group: GroupId, now: Instant) -> bool {
        self.0.get(&group).is_some_and(|misfit| now < misfit.at + misfit.pause)
    }

    /// Forgets the misfits that are over, given the `room` beyond the reserve. Returns the room up to which
    /// the disk counts as full.
    pub(super) fn review(&mut self, now: Instant, room: u64, runs: impl Fn(GroupId) -> bool) -> u64 {
        self.0.retain(|group, misfit| {
            now < misfit.at + MISFIT_LIFETIME && room <= misfit.bytes && runs(*group)
        });
        self.needed_bytes()
    }

    /// Returns the most room that was not enough for a snapshot.
    pub(super) fn needed_bytes(&self) -> u64 {
        self.0.values().map(|misfit| misfit.bytes).max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_counts_as_full_until_it_has_more_room_or_the_replica_is_gone() {
        let (group, now) = (GroupId(1), Instant::now());
        let cases = [
            (now, 50, true, 50),
            (now, 51, true, 0),
            (now, 50, false, 0),
            (now + MISFIT_LIFETIME, 50, true, 0),
        ];
        for (at, room, runs, needed) in cases {
            let mut misfits = Misfits::default();
            misfits.record(group, 50, now, now);
            assert_eq!(misfits.review(at, room, |_| runs), needed);
            assert_eq!(misfits.holds_back(group, at), needed > 0);
            assert!(!misfits.holds_back(group, now + MIN_MISFIT_PAUSE));
        }
    }
}
