//! The keys of the cells that a replica's last entries have changed. They [confirm reads](reads).
//!
//! Invariant: an entry is recorded before its writes can be read, and counts as shown only afterwards. A
//! read takes its place before its view, so every entry that the view lacks comes after that place.
//!
//! The journal lives in memory, and keeps nothing for a reader. Whatever it lacks confirms no read: an entry
//! that was dropped or not recorded, a new state, or the place of another replica.

use std::{collections::VecDeque, time::Duration};

use parking_lot::Mutex;
use quoring_core::shard::reads::{self, Confirm, JournalPlace};
use raft_store::random;
use tokio::time::Instant;

/// How long a replica keeps an entry's keys, and goes on recording after the last read.
const JOURNAL_TIME: Duration = Duration::from_secs(5);

/// The most bytes in one journal, which suffice for about 25,000 writes between a read and its confirmation.
const MAX_JOURNAL_BYTES: usize = 2 << 20;

/// The keys of one entry, each after its length.
#[derive(Default)]
pub(super) struct Changed(Vec<u8>);

impl Changed {
    pub(super) fn note(&mut self, key: &[u8]) {
        if reads::is_journaled(key) {
            self.0.extend((key.len() as u32).to_le_bytes());
            self.0.extend(key);
        }
    }

    fn keys(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.0[..];
        std::iter::from_fn(move || {
            let (length, after) = rest.split_first_chunk()?;
            let key;
            (key, rest) = after.split_at(u32::from_le_bytes(*length) as usize);
            Some(key)
        })
    }

    fn bytes(&self) -> usize {
        size_of::<(Instant, Self)>() + self.0.capacity()
    }
}

#[derive(Default)]
pub(super) struct Journal(Mutex<State>);

#[derive(Default)]
struct State {
    id: Option<u64>,
    last_read: Option<Instant>,
    /// The number of entries so far, and of those whose writes can be read.
    applied: u64,
    shown: u64,
    /// The last entries, without a gap.
    entries: VecDeque<(Instant, Changed)>,
    bytes: usize,
}

impl Journal {
    /// Returns a record for the next entry, if a read may need it.
    pub(super) fn begin(&self) -> Option<Changed> {
        let last_read = &mut self.0.lock().last_read;
        last_read.take_if(|at| at.elapsed() > JOURNAL_TIME);
        last_read.map(|_| Changed::default())
    }

    /// Records an entry. `None` says that anything may have changed.
    pub(super) fn record(&self, changed: Option<Changed>) {
        let state = &mut *self.0.lock();
        state.applied += 1;
        let Some(changed) = changed else {
            (state.entries, state.bytes) = Default::default();
            return;
        };
        let now = Instant::now();
        state.bytes += changed.bytes();
        state.entries.push_back((now, changed));
        while let Some((at, oldest)) = state.entries.front()
            && (state.bytes > MAX_JOURNAL_BYTES || now - *at > JOURNAL_TIME)
        {
            state.bytes -= oldest.bytes();
            state.entries.pop_front();
        }
    }

    /// Notes that the writes of all recorded entries can be read.
    pub(super) fn show(&self) {
        let state = &mut *self.0.lock();
        state.shown = state.applied;
    }

    /// Returns the place of a read that is about to take its view.
    pub(super) fn place(&self) -> JournalPlace {
        let state = &mut *self.0.lock();
        state.last_read = Some(Instant::now());
        debug_assert!(state.shown <= state.applied, "an entry is shown before it is recorded");
        JournalPlace { id: *state.id.get_or_insert_with(random::value), shown: state.shown }
    }

    /// Returns whether no entry has changed a cell of a read.
    pub(super) fn confirms(&self, read: &Confirm) -> bool {
        let state = self.0.lock();
        let Some(JournalPlace { shown, .. }) = read.ticket.place.filter(|place| Some(place.id) == state.id)
        else {
            return false;
        };
        let later = state.applied.checked_sub(shown).map_or(usize::MAX, |count| count as usize);
        let mut keys = state.entries.iter().rev().take(later).flat_map(|(_, changed)| changed.keys());
        later <= state.entries.len() && !keys.any(|key| read.covers(key))
    }
}

#[cfg(test)]
mod tests {
    use quoring_api::ids::Position;
    use quoring_core::shard::{keys, reads::Ticket};

    use super::*;

    fn read(journal: &Journal) -> Confirm {
        let ticket = Ticket { place: Some(journal.place()), first_expiry: None };
        Confirm { ticket, cells: vec![["read", "t", "c"].map(String::from)], ranges: Vec::new() }
    }

    fn write(journal: &Journal, rows: &[&str]) {
        let mut changed = journal.begin().unwrap();
        rows.iter().for_each(|row| changed.note(&keys::cell("t", Position(0), row, "c")));
        journal.record(Some(changed));
    }

    #[test]
    fn only_a_write_that_the_read_may_lack_refutes_it() {
        let journal = Journal::default();
        let before = read(&journal);
        write(&journal, &["other"]);
        assert!(journal.confirms(&before));
        write(&journal, &["other", "read"]);
        let during = read(&journal);
        journal.show();
        assert_eq!([before, during, read(&journal)].map(|it| journal.confirms(&it)), [false, false, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn what_the_journal_lacks_confirms_nothing() {
        let journal = Journal::default();
        let (unrecorded, first) = (journal.begin(), read(&journal));
        assert!(!journal.confirms(&read(&Journal::default())));
        journal.record(unrecorded);
        journal.show();
        assert!(!journal.confirms(&first));

        let second = read(&journal);
        write(&journal, &[&"x".repeat(MAX_JOURNAL_BYTES)]);
        assert!(!journal.confirms(&second));

        tokio::time::advance(2 * JOURNAL_TIME).await;
        assert!(journal.begin().is_none());
    }
}
