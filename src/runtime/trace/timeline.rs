//! Where the time of a request went. There is no clock here: callers pass the time.
//!
//! Invariant: a request is in exactly one phase at any moment, so its phases add up to its duration.

use std::{ops::Range, time::Duration};

use quoring_api::ids::{GroupId, NodeId};
use tokio::time::Instant;

/// Maximum number of phases of a request that become spans. Later ones count only in the totals.
pub(super) const MAX_SPANS_PER_REQUEST: usize = 64;

macro_rules! phases {
    ($($phase:ident $name:literal $meaning:literal,)*) => {
        /// A part of the way of a request.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Phase {
            $(#[doc = $meaning] $phase,)*
        }

        impl Phase {
            /// All phases, in the order in which a request meets them.
            pub const ALL: &[Phase] = &[$(Phase::$phase),*];

            /// Returns the name that users and other nodes know.
            pub fn name(self) -> &'static str {
                match self {
                    $(Phase::$phase => $name,)*
                }
            }
        }
    };
}

phases! {
    Parse "parse" "The gateway checks and decodes the request.",
    Auth "auth" "The gateway checks the token.",
    Upload "upload" "The body arrives.",
    Audit "audit" "The audit log is written.",
    Quota "quota" "The data of a token with a quota is counted.",
    Route "route" "The router finds the shard and its leader.",
    Retry "retry" "The router pauses between attempts.",
    Hop "hop" "The request is at another node or on its way, and that node has not accounted for the time.",
    Confirm "confirm" "A read waits for its read barrier.",
    Lock "lock" "The request waits for a row that a transaction has locked.",
    Queue "queue" "A write waits to be proposed, or a scan for a thread.",
    Fsync "fsync" "The leader syncs the entry, and sends it to the followers meanwhile.",
    Replicate "replicate" "The leader has synced the entry, and a majority has not.",
    Apply "apply" "The entry is committed, and the state machine has not replied.",
    Read "read" "A query is evaluated.",
    Hold "hold" "A backup holds the answer.",
    Wait "wait" "The request waits for a change or a lock, as its client has asked.",
    Lookup "lookup" "All shards are asked whether a table exists.",
    Handle "handle" "The handler of a request that is not for data runs.",
    Respond "respond" "The gateway makes the response.",
}

/// The phases of a request so far.
#[derive(Debug, Clone)]
pub struct Timeline {
    phase: Phase,
    since: Instant,
    totals: [Option<Duration>; Phase::ALL.len()],
    spans: Option<Vec<(Phase, Range<Instant>)>>,
    /// The shard and the node of the last attempt.
    pub replica: Option<(GroupId, NodeId)>,
    /// The number of failed attempts that another one followed.
    pub retries: u32,
}

impl Timeline {
    /// Begins with a phase. Only the totals are kept, unless `keeps_spans` is set.
    pub fn new(phase: Phase, since: Instant, keeps_spans: bool) -> Self {
        let spans = keeps_spans.then(Vec::new);
        Self { phase, since, totals: Default::default(), spans, replica: None, retries: 0 }
    }

    /// Returns the current phase, and when it began.
    pub fn current(&self) -> (Phase, Instant) {
        (self.phase, self.since)
    }

    /// Ends the current phase and begins another, or the same one again.
    pub fn enter(&mut self, phase: Phase, at: Instant) {
        let at = at.max(self.since);
        *self.totals[self.phase as usize].get_or_insert_default() += at - self.since;
        if let Some(spans) = &mut self.spans {
            let has_room = spans.len() < MAX_SPANS_PER_REQUEST;
            match spans.last_mut() {
                Some((last, time)) if (*last, time.end) == (self.phase, self.since) => time.end = at,
                _ if has_room => spans.push((self.phase, self.since..at)),
                _ => {}
            }
        }
        (self.phase, self.since) = (phase, at);
    }

    /// Takes the phases that another node has measured out of the current one. Clocks differ, so only their
    /// lengths are known. They are placed in its middle.
    pub fn nest(&mut self, phases: &[(Phase, Duration)], now: Instant) {
        let (outer, since) = self.current();
        let rest = phases.iter().fold(now - since, |rest, (_, took)| rest.saturating_sub(*took));
        let mut at = since + rest / 2;
        for (phase, took) in phases {
            self.enter(*phase, at);
            at += (now - at).min(*took);
        }
        self.enter(outer, at);
    }

    /// Returns the time in each phase that has ended at least once.
    pub fn totals(&self) -> impl Iterator<Item = (Phase, Duration)> {
        Phase::ALL.iter().zip(self.totals).filter_map(|(phase, took)| Some((*phase, took?)))
    }

    /// Returns the sum of [`Timeline::totals`].
    pub fn total(&self) -> Duration {
        self.totals.iter().flatten().sum()
    }

    /// Returns the phases that have ended, in order, if they are kept.
    pub fn spans(&self) -> &[(Phase, Range<Instant>)] {
        self.spans.as_deref().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::{Phase::*, *};

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn another_node_accounts_for_no_more_than_the_round_trip() {
        for (claimed, hop, fsync) in [(6 * MS, 4, 6), (Duration::MAX, 0, 10)] {
            let start = Instant::now();
            let mut timeline = Timeline::new(Hop, start, false);
            timeline.nest(&[(Fsync, claimed)], start + 10 * MS);
            timeline.enter(Respond, start + 10 * MS);
            assert_eq!(Vec::from_iter(timeline.totals()), [(Hop, hop * MS), (Fsync, fsync * MS)]);
        }
    }

    #[test]
    fn spans_are_bounded_and_totals_stay_whole() {
        let start = Instant::now();
        let mut timeline = Timeline::new(Hop, start, true);
        (1..=1000).for_each(|n| timeline.enter([Hop, Retry][n as usize % 2], start + n * MS));
        assert_eq!(Vec::from_iter(timeline.totals()), [(Retry, 500 * MS), (Hop, 500 * MS)]);
        assert_eq!(timeline.spans().len(), MAX_SPANS_PER_REQUEST);
        assert!(timeline.spans().iter().all(|(_, time)| time.end - time.start == MS));
    }

    #[test]
    fn every_phase_is_documented() {
        for name in Phase::ALL.iter().map(|phase| phase.name()) {
            assert!(
                include_str!("../../../docs/operations/monitoring.md").contains(&format!("\n| `{name}` |")),
                "{name}"
            );
        }
    }
}
