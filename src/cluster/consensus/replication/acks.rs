//! Counts what a replica acknowledges to leaders: entries and snapshots. A wipe must be certain that there
//! was nothing new: once a replica has acknowledged something, a leader counts on it, also for the entries it
//! had before.

use std::sync::atomic::{AtomicU64, Ordering};

/// The number of acknowledgements of a replica since it started; each is counted before it is sent.
#[derive(Debug, Default)]
pub(crate) struct Acks(AtomicU64);

impl Acks {
    /// Set when no more acknowledgements may be sent; the bits below are the count.
    const CLOSED: u64 = 1 << 63;

    /// Counts an acknowledgement that is about to be sent. Returns false if it must not be, because the
    /// replica is being wiped.
    pub(crate) fn try_ack(&self) -> bool {
        self.0.fetch_add(1, Ordering::SeqCst) & Self::CLOSED == 0
    }

    /// Returns the number of acknowledgements so far.
    pub(crate) fn count(&self) -> u64 {
        self.0.load(Ordering::SeqCst) & !Self::CLOSED
    }

    /// Forbids all further acknowledgements, if there are still exactly `count`. Returns whether it did.
    pub(crate) fn close(&self, count: u64) -> bool {
        self.0.compare_exchange(count, count | Self::CLOSED, Ordering::SeqCst, Ordering::SeqCst).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::Acks;

    #[test]
    fn they_end_only_where_none_came_between() {
        let acks = Acks::default();
        assert!(acks.try_ack());
        let noted = acks.count();
        assert!(acks.try_ack());
        assert!(!acks.close(noted), "one has left since");
        assert!(acks.try_ack(), "and so the replica goes on");
        assert!(acks.close(acks.count()));
        assert!(!acks.try_ack());
        assert!(!acks.close(acks.count()), "it is done once");
    }
}
