//! Remembers what the pages of recent lists have counted.
//!
//! Every page says how many keys follow. Counting them anew would visit 2.5 million keys for a list of 50,000
//! in pages of 500. The keys at a revision never change, so a page needs to count only those since the last
//! page that has passed this node.

use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::Mutex;
use quoring_core::shard::etcd::{Counted, Outcome, Range, Revision};

/// The number of pages that a node remembers.
const MAX_COUNTED_PAGES: usize = 256;

struct List {
    keyspace: String,
    revision: Revision,
    end: Bytes,
    counted: Counted,
}

#[derive(Default)]
pub(crate) struct Counts(Mutex<VecDeque<List>>);

impl Counts {
    /// Returns what is known about a list that a range continues.
    pub(crate) fn find(&self, keyspace: &str, Range { span, revision, .. }: &Range) -> Option<Counted> {
        let is_continued = |list: &List| {
            (list.revision, &*list.keyspace, &list.end) == (*revision, keyspace, &span.end)
                && list.counted.0 <= span.key
                && span.contains(&span.key)
        };
        let lists = self.0.lock();
        let found = lists.iter().filter(|list| is_continued(list)).map(|list| &list.counted);
        found.min_by_key(|(_, count)| count).cloned()
    }

    /// Notes the answer to a range, which the keyspace has given at its revision `current`.
    pub(crate) fn note(&self, keyspace: &str, range: &Range, current: Revision, outcome: &Outcome) {
        let Outcome::Range { count, has_more: true, .. } = outcome else { return };
        let revision = if range.revision > 0 { range.revision } else { current };
        // The copies let go of the request's buffer.
        let [key, end] = [&range.span.key, &range.span.end].map(|bytes| Bytes::copy_from_slice(bytes));
        let mut lists = self.0.lock();
        lists.truncate(MAX_COUNTED_PAGES - 1);
        lists.push_front(List { keyspace: keyspace.to_owned(), revision, end, counted: (key, *count) });
    }
}
