//! The size of a group's log, as entries are added at its end and removed at either end.
//!
//! One mean size for all entries would not do: after 60,000 small entries and 100 of 1 MiB, a purge of the
//! small ones would seem to free nearly everything.

use std::collections::VecDeque;

/// Entries share a span until it has this many bytes. The total is exact except within the two outer spans.
const SPAN_BYTES: u64 = 64 << 10;

#[derive(Default)]
pub(super) struct Sizes {
    spans: VecDeque<Span>,
    bytes: u64,
}

struct Span {
    entries: u64,
    bytes: u64,
}

impl Sizes {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Adds entries that have this size together.
    pub(super) fn add(&mut self, entries: u64, bytes: u64) {
        match self.spans.back_mut() {
            Some(last) if last.bytes + bytes <= SPAN_BYTES => {
                (last.entries, last.bytes) = (last.entries + entries, last.bytes + bytes);
            }
            _ if entries == 0 => return,
            _ => self.spans.push_back(Span { entries, bytes }),
        }
        self.bytes += bytes;
    }

    pub(super) fn remove_first(&mut self, entries: u64) {
        self.remove(entries, VecDeque::pop_front, VecDeque::push_front);
    }

    pub(super) fn remove_last(&mut self, entries: u64) {
        self.remove(entries, VecDeque::pop_back, VecDeque::push_back);
    }

    fn remove(
        &mut self,
        mut entries: u64,
        pop: fn(&mut VecDeque<Span>) -> Option<Span>,
        push: fn(&mut VecDeque<Span>, Span),
    ) {
        while entries > 0
            && let Some(span) = pop(&mut self.spans)
        {
            let kept = span.entries.saturating_sub(entries);
            let bytes = (u128::from(span.bytes) * u128::from(kept) / u128::from(span.entries)) as u64;
            (self.bytes, entries) = (self.bytes - (span.bytes - bytes), entries - (span.entries - kept));
            if kept > 0 {
                push(&mut self.spans, Span { entries: kept, bytes });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_purge_of_small_entries_leaves_the_size_of_the_large_ones() {
        let mut sizes = Sizes::default();
        (0..60_000).for_each(|_| sizes.add(1, 100));
        (0..100).for_each(|_| sizes.add(1, 1 << 20));
        sizes.remove_first(59_990);
        assert_eq!(sizes.bytes(), (100 << 20) + 1_000);
        sizes.remove_last(101);
        assert_eq!(sizes.bytes(), 900);
        sizes.remove_first(20);
        assert_eq!(sizes.bytes(), 0);
    }
}
