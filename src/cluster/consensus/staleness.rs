//! Staleness of a replica's applied state: the bound that stale reads report.
//!
//! From time to time a replica asks the leader, which may be itself, for an index at or above every
//! acknowledged write. The leader answers after a quorum round of its own ([`super::leadership_check`]). Let
//! `asked` be the moment *before* the request was sent. Every write acknowledged by then is at or below the
//! index that the leader read later. Thus, once this replica has applied that index, it shows every write
//! that was acknowledged by `asked`. This relies on this node's clocks alone; and not on openraft's record of
//! when a majority last answered, which may be later than the truth.
//!
//! No read waits for this. A request is sent after a stale read, one at a time and at most one per
//! [`READ_INDEX_INTERVAL`] for all reads of a group, so a group without stale reads costs nothing. Without a
//! leader the bound grows, as it should.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::runtime::clock::Moment;

/// Minimum interval between requests of one replica.
const READ_INDEX_INTERVAL: Duration = Duration::from_millis(200);

/// Timeout of a request; after it the next stale read sends another.
pub(super) const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(2);

/// A replica's knowledge of its own staleness.
#[derive(Default)]
pub(super) struct Staleness(Mutex<State>);

#[derive(Default)]
struct State {
    /// Every write acknowledged by this moment is applied here.
    as_of: Option<Moment>,
    /// A later moment that will replace `as_of` once this index is applied.
    pending: Option<(u64, Moment)>,
    /// When the last request was sent.
    asked: Option<Instant>,
    /// Whether that request is unanswered.
    in_flight: bool,
}

impl Staleness {
    /// Returns the latest moment by which every acknowledged write is known to be among the entries up to
    /// `applied`.
    pub(super) fn as_of(&self, applied: u64) -> Option<Moment> {
        let mut state = self.0.lock();
        if let Some((_, asked)) = state.pending.take_if(|(index, _)| *index <= applied) {
            state.as_of = state.as_of.max(Some(asked));
        }
        state.as_of
    }

    /// Returns whether it is time for a request. If so, the caller sends one and then calls
    /// [`Staleness::answered`].
    pub(super) fn begin(&self, now: Instant) -> bool {
        let mut state = self.0.lock();
        let rested = state.asked.is_none_or(|asked| now >= asked + READ_INDEX_INTERVAL);
        // An answer that this replica has not caught up with is kept: if newer ones replaced it, a replica
        // that stays behind would never reach any.
        if state.in_flight || state.pending.is_some() || !rested {
            return false;
        }
        (state.asked, state.in_flight) = (Some(now), true);
        true
    }

    /// Records the answer to the request begun at `asked`; `None` if there was none.
    pub(super) fn answered(&self, asked: Moment, index: Option<u64>) {
        let mut state = self.0.lock();
        state.in_flight = false;
        state.pending = index.map(|index| (index, asked));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::clock::Clock;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_moment_counts_once_its_index_is_applied() {
        let (staleness, start) = (Staleness::default(), Clock::system().moment());
        assert_eq!(staleness.as_of(u64::MAX), None);
        assert!(staleness.begin(Instant::now()));
        staleness.answered(start, Some(10));
        assert_eq!(staleness.as_of(9), None);
        assert_eq!(staleness.as_of(10), Some(start));
        // The moment never goes back.
        assert_eq!(staleness.as_of(0), Some(start));
    }

    #[test]
    fn one_question_at_a_time_and_not_too_often() {
        let (staleness, start) = (Staleness::default(), Instant::now());
        let moment = Clock::system().moment();
        assert!(staleness.begin(start));
        assert!(!staleness.begin(start + READ_INDEX_INTERVAL));
        staleness.answered(moment, None);
        assert!(!staleness.begin(start + READ_INDEX_INTERVAL - MS));
        let again = start + READ_INDEX_INTERVAL;
        assert!(staleness.begin(again));
        staleness.answered(moment, Some(5));
        // The answer is not caught up with yet: no other request, however long it takes.
        assert_eq!(staleness.as_of(4), None);
        assert!(!staleness.begin(again + READ_INDEX_INTERVAL * 10));
        assert_eq!(staleness.as_of(7), Some(moment));
        assert!(staleness.begin(again + READ_INDEX_INTERVAL * 10));
    }
}
