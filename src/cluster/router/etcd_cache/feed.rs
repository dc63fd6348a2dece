//! The recent history of a keyspace, which all its watches on this node share. The feed only saves them
//! reads: a watch that has missed it reads the shard.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use quoring_api::error::Error;
use quoring_core::shard::etcd::{Event, Page, Refusal, Revision, Span};
use tokio::{sync::watch, time::Instant};

use crate::runtime::memory::budgets::WATCH_CACHE_BUDGET;

/// The bytes of events that one feed keeps, unless its newest batch alone has more.
const MAX_KEYSPACE_FEED_BYTES: usize = 8 << 20;
/// How long a feed keeps a batch, so that an idle keyspace takes no memory.
const BATCH_LIFETIME: Duration = Duration::from_secs(2);

/// The reason why a request to a keyspace has no answer.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Failure {
    Refused(Refusal),
    Failed(Error),
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// The feeds of a node, by keyspace.
pub(crate) type KeyspaceFeeds = Mutex<BTreeMap<Arc<str>, watch::Sender<Feed>>>;

/// All events of some span, from the revision behind `after` up to `reached`.
pub(crate) struct Batch {
    pub(crate) after: Revision,
    pub(crate) reached: Revision,
    /// They are sorted by key, so that thousands of watches need not each pass all of them.
    events: Vec<Arc<Event>>,
    pub(crate) size_bytes: usize,
}

impl Batch {
    pub(crate) fn new(after: Revision, Page { events, reached, .. }: Page) -> Self {
        let size_bytes = events.iter().map(Event::size_bytes).sum();
        let mut events: Vec<_> = events.into_iter().map(Arc::new).collect();
        events.sort_unstable_by(|one, other| one.entry.key.cmp(&other.entry.key));
        Self { after, reached, events, size_bytes }
    }

    /// Returns the events of a span, in the order of their keys.
    pub(crate) fn events_of(&self, span: &Span) -> impl Iterator<Item = &Arc<Event>> {
        let first = self.events.partition_point(|event| event.entry.key < span.key);
        self.events[first..].iter().take_while(|event| span.contains(&event.entry.key))
    }
}

pub(crate) struct Feed {
    /// They have all keys, follow each other without a gap, and end at `reached`.
    batches: VecDeque<(Instant, Batch)>,
    pub(crate) reached: Revision,
    /// The failure of the last read, and when it came.
    pub(crate) failure: Option<(Instant, Failure)>,
    bytes: usize,
    /// The bytes that all feeds of the node cache, also those of the data API.
    all_bytes: Arc<AtomicUsize>,
}

impl Feed {
    pub(crate) fn new(reached: Revision, all_bytes: Arc<AtomicUsize>) -> Self {
        Self { batches: VecDeque::new(), reached, failure: None, bytes: 0, all_bytes }
    }

    /// Returns the revision after which the feed has all events.
    pub(crate) fn after(&self) -> Revision {
        self.batches.front().map_or(self.reached, |(_, batch)| batch.after)
    }

    /// Returns the batches that go beyond a revision.
    pub(crate) fn beyond(&self, revision: Revision) -> impl Iterator<Item = &Batch> {
        let first = self.batches.partition_point(|(_, batch)| batch.reached <= revision);
        self.batches.range(first..).map(|(_, batch)| batch)
    }

    /// Adds the next batch, and returns whether it had news. Half of the node's cache stays for the data API.
    pub(crate) fn publish(&mut self, batch: Batch) -> bool {
        let (now, has_news) = (Instant::now(), batch.reached > self.reached);
        (self.bytes, self.reached, self.failure) = (self.bytes + batch.size_bytes, batch.reached, None);
        self.all_bytes.fetch_add(batch.size_bytes, Relaxed);
        while let Some((at, _)) = self.batches.front()
            && (now - *at >= BATCH_LIFETIME
                || self.bytes > MAX_KEYSPACE_FEED_BYTES
                || self.all_bytes.load(Relaxed) > WATCH_CACHE_BUDGET.bytes() / 2)
        {
            self.drop_oldest();
        }
        self.batches.extend(has_news.then_some((now, batch)));
        if self.all_bytes.load(Relaxed) > WATCH_CACHE_BUDGET.bytes() {
            self.skip_to(self.reached);
        }
        has_news
    }

    /// Goes on at a revision without the events before it. Each watch then asks the shard for those.
    pub(crate) fn skip_to(&mut self, revision: Revision) {
        while !self.batches.is_empty() {
            self.drop_oldest();
        }
        (self.reached, self.failure) = (revision, None);
    }

    fn drop_oldest(&mut self) {
        let bytes = self.batches.pop_front().map_or(0, |(_, batch)| batch.size_bytes);
        self.bytes -= bytes;
        self.all_bytes.fetch_sub(bytes, Relaxed);
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.all_bytes.fetch_sub(self.bytes, Relaxed);
    }
}
