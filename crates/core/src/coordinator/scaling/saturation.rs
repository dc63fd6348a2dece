//! Whether the leader of a cluster's only shard has run out of processor time.

use quoring_api::ids::NodeId;

/// The percentage of the time in which the threads of a saturated leader are busy.
const SATURATED_PERCENT: u64 = 90;

/// How long they must stay so. A split is not undone, so a burst must not cause one.
const SATURATED_FOR_MS: u64 = 60_000;

/// A leader's busy time at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Reading {
    pub(super) leader: NodeId,
    pub(super) at_ms: u64,
    pub(super) busy_ms: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Saturation {
    /// The readings from which the leader has been busy on average, and the last one.
    streak: Option<[Reading; 2]>,
}

impl Saturation {
    pub(super) fn record(&mut self, new: Reading) {
        let goes_on = |first: &Reading| {
            let busy_ms = new.busy_ms.saturating_sub(first.busy_ms);
            first.leader == new.leader
                && busy_ms * 100 >= new.at_ms.saturating_sub(first.at_ms) * SATURATED_PERCENT
        };
        self.streak = Some([self.streak.map(|[first, _]| first).filter(goes_on).unwrap_or(new), new]);
    }

    pub(super) fn is_reached(&self) -> bool {
        self.streak.is_some_and(|[first, last]| last.at_ms.saturating_sub(first.at_ms) >= SATURATED_FOR_MS)
    }
}
