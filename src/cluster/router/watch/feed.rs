//! A feed: the recent changes of a scope in an arc, and the readers that wait for them.
//!
//! An *idle* reader has no position of its own: no batch since it became idle has had a change for it, so the
//! feed's position is its position. The first batch with such a change hands it the position before that
//! batch, under the same lock. From there it reads the cache.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque, btree_map::Entry},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use parking_lot::Mutex;
use quoring_api::{
    changes::{RowChange, Scope},
    command::Version,
    error::Error,
    ids::{GroupId, KeyRange},
};
use quoring_core::ring::frontier::Frontier;
use tokio::{sync::Notify, time::Instant};

use super::{
    selection::{self, Selection},
    sizes::shown_bytes,
};

/// The bytes of changes that one feed caches, besides its oldest and its newest batch. A large batch thus
/// outlasts the small ones that follow at once, and its watchers need not each read it from the shard.
const MAX_FEED_CACHE_BYTES: usize = 8 << 20;
/// The memory of a batch or a change, besides what its events count for.
const OVERHEAD_BYTES: usize = 256;

/// A change that many watchers may get.
#[derive(Debug)]
pub struct Change {
    pub of_row: RowChange,
    /// The events as most watchers get them, for the first of those to fill in.
    pub rendered: OnceLock<Vec<Bytes>>,
}

impl Change {
    pub(super) fn shared(of_row: RowChange) -> Arc<Self> {
        Arc::new(Self { of_row, rendered: OnceLock::new() })
    }

    /// Returns the most bytes that its events have in JSON, with this many more for each.
    pub(crate) fn shown_bytes(&self, frame_bytes: usize) -> usize {
        let events = match self.rendered.get() {
            Some(events) => events.iter().map(|event| event.len()).sum(),
            None => shown_bytes(&self.of_row),
        };
        events + self.of_row.events.as_ref().map_or(0, Vec::len) * frame_bytes
    }
}

/// All changes in an arc from the batch before up to a number.
pub(super) struct Batch {
    pub(super) key_range: KeyRange,
    pub(super) reached: Version,
    pub(super) changes: Vec<Arc<Change>>,
    /// The memory of the changes, and of their text.
    size_bytes: usize,
}

/// What a reader gets from its feed.
pub(super) enum Taken {
    /// The next batches. If they are the last ones, the reader has then reached this position, and is idle.
    Batches(Vec<Arc<Batch>>, Option<Arc<Frontier>>),
    /// The cache lacks the next batch. The reader must reach this position by itself.
    Behind(Arc<Frontier>),
    /// The feed has ended, perhaps because the shard of an arc has failed.
    Ended(Option<(KeyRange, Error)>),
}

pub(super) struct Feed {
    /// No other feed of the node has it.
    pub(super) id: u64,
    pub(super) scope: Scope,
    pub(super) key_range: KeyRange,
    /// The shards that its first position is from.
    pub(super) groups: Vec<GroupId>,
    /// The bytes that all feeds of the node cache.
    all_bytes: Arc<AtomicUsize>,
    state: Mutex<State>,
}

struct State {
    reached: Arc<Frontier>,
    /// The time of the oldest among the last answers of all shards; `None` if all its loops are parked.
    answered_at: Option<Instant>,
    cache: VecDeque<Arc<Batch>>,
    /// The sequence number of the first batch in the cache.
    first: u64,
    bytes: usize,
    readers: BTreeMap<u64, Slot>,
    last_id: u64,
    /// The idle readers, by the length of their [paths](Selection::path) and by those.
    idle: BTreeMap<usize, BTreeMap<String, BTreeSet<u64>>>,
    /// The number of readers that are not idle.
    reading: usize,
    /// When the last reader has left.
    left_at: Instant,
    end: Option<Option<(KeyRange, Error)>>,
}

struct Slot {
    selection: Arc<Selection>,
    wake: Arc<Notify>,
    /// The sequence number of the next batch to read; `None` if the reader is idle.
    next: Option<u64>,
    /// The position that the reader had when it was last woken.
    woken_at: Option<Arc<Frontier>>,
}

/// What a feed begins with.
pub(super) struct Seed {
    pub(super) key_range: KeyRange,
    pub(super) groups: Vec<GroupId>,
    pub(super) position: Arc<Frontier>,
}

impl Feed {
    pub(super) fn new(
        id: u64,
        scope: Scope,
        Seed { key_range, groups, position }: Seed,
        all_bytes: Arc<AtomicUsize>,
    ) -> Self {
        let state = State {
            reached: position,
            answered_at: Some(Instant::now()),
            cache: VecDeque::new(),
            first: 0,
            bytes: 0,
            readers: BTreeMap::new(),
            last_id: 0,
            idle: BTreeMap::new(),
            reading: 0,
            left_at: Instant::now(),
            end: None,
        };
        Self { id, scope, key_range, groups, all_bytes, state: Mutex::new(state) }
    }

    pub(super) fn reached(&self) -> Arc<Frontier> {
        self.state.lock().reached.clone()
    }

    pub(super) fn cached_bytes(&self) -> usize {
        self.state.lock().bytes
    }

    /// Returns since when the feed has had no reader.
    pub(super) fn unread_since(&self) -> Option<Instant> {
        let state = self.state.lock();
        state.readers.is_empty().then_some(state.left_at)
    }

    /// Adds all changes in an arc up to a number, and wakes the readers that select one of them.
    pub(super) fn publish(&self, key_range: KeyRange, reached: Version, changes: Vec<RowChange>) {
        let (mut state, mut woken) = (self.state.lock(), Vec::new());
        if state.end.is_some() {
            return;
        }
        let State { idle, readers, first, cache, reached: before, .. } = &mut *state;
        let sequence = *first + cache.len() as u64;
        for change in &changes {
            let mut wake = |ids: &mut BTreeSet<u64>| {
                ids.retain(|id| {
                    let Some(slot) = readers.get_mut(id).filter(|slot| slot.selection.meets(change)) else {
                        return true;
                    };
                    (slot.next, slot.woken_at) = (Some(sequence), Some(before.clone()));
                    woken.push(slot.wake.clone());
                    false
                });
            };
            let Some(paths) = selection::paths(&self.scope.table, change) else {
                idle.values_mut().flat_map(BTreeMap::values_mut).for_each(wake);
                continue;
            };
            for path in paths {
                for (length, prefixes) in idle.range_mut(..=path.len()) {
                    if let Some(ids) = path.get(..*length).and_then(|prefix| prefixes.get_mut(prefix)) {
                        wake(ids);
                    }
                }
            }
        }
        state.reading += woken.len();
        if state.reached.lowest(key_range) < reached {
            Arc::make_mut(&mut state.reached).raise(key_range, reached);
        }
        if state.reading > 0 && !changes.is_empty() {
            let sizes =
                changes.iter().map(|change| change.size_bytes() + shown_bytes(change) + OVERHEAD_BYTES);
            let size_bytes = OVERHEAD_BYTES + sizes.sum::<usize>();
            while let Some(newer_bytes) = state.cache.front().map(|oldest| state.bytes - oldest.size_bytes)
                && newer_bytes > MAX_FEED_CACHE_BYTES
            {
                self.evict(&mut state, newer_bytes);
            }
            let changes = changes.into_iter().map(Change::shared).collect();
            state.cache.push_back(Arc::new(Batch { key_range, reached, changes, size_bytes }));
            state.bytes += size_bytes;
            self.all_bytes.fetch_add(size_bytes, Relaxed);
        }
        drop(state);
        woken.iter().for_each(|wake| wake.notify_one());
    }

    /// Moves on over numbers at which an arc has no change.
    pub(super) fn pass(&self, key_range: KeyRange, reached: Version) {
        self.publish(key_range, reached, Vec::new());
    }

    /// Notes when all shards have last answered, except for those of parked loops.
    pub(super) fn set_answered_at(&self, answered_at: Option<Instant>) {
        self.state.lock().answered_at = answered_at;
    }

    /// Drops the older half of the cache.
    pub(super) fn shrink(&self) {
        let mut state = self.state.lock();
        let half = state.bytes / 2;
        self.evict(&mut state, half);
    }

    fn evict(&self, state: &mut State, most_bytes: usize) {
        while state.bytes > most_bytes
            && let Some(batch) = state.cache.pop_front()
        {
            (state.first, state.bytes) = (state.first + 1, state.bytes - batch.size_bytes);
            self.all_bytes.fetch_sub(batch.size_bytes, Relaxed);
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.state.lock().end.is_some()
    }

    /// Ends the feed. It takes no change afterwards.
    pub(super) fn end(&self, failure: Option<(KeyRange, Error)>) {
        let mut state = self.state.lock();
        state.end = Some(failure);
        self.evict(&mut state, 0);
        state.readers.values().for_each(|slot| slot.wake.notify_one());
    }
}

impl State {
    fn stop_reading(&mut self) -> bool {
        self.reading -= 1;
        self.reading == 0
    }
}

/// A watcher's place in a feed.
pub(super) struct Reader {
    feed: Arc<Feed>,
    id: u64,
    wake: Arc<Notify>,
}

impl Reader {
    /// Joins a feed. The watcher must reach the returned position by itself before it takes anything.
    pub(super) fn new(feed: &Arc<Feed>, selection: Arc<Selection>) -> (Self, Arc<Frontier>) {
        let (mut state, wake) = (feed.state.lock(), Arc::new(Notify::new()));
        wake.notify_one();
        (state.last_id, state.reading) = (state.last_id + 1, state.reading + 1);
        let (id, next) = (state.last_id, Some(state.first + state.cache.len() as u64));
        state.readers.insert(id, Slot { selection, wake: wake.clone(), next, woken_at: None });
        (Self { feed: feed.clone(), id, wake }, state.reached.clone())
    }

    /// Waits until there may be something to take.
    pub(super) async fn ready(&self) {
        self.wake.notified().await;
    }

    /// Returns when all shards of the feed have last answered, except for those of parked loops.
    pub(super) fn answered_at(&self) -> Option<Instant> {
        self.feed.state.lock().answered_at
    }

    /// Returns the position that the reader has reached while it was idle, and what follows: batches of about
    /// `most_bytes` at most. The caller must go through all of that before it takes more.
    pub(super) fn take(&self, most_bytes: usize) -> (Option<Arc<Frontier>>, Taken) {
        let mut guard = self.feed.state.lock();
        let state = &mut *guard;
        let Some(slot) = state.readers.get_mut(&self.id) else { return (None, Taken::Ended(None)) };
        let idled_to = slot.woken_at.take().or_else(|| slot.next.is_none().then(|| state.reached.clone()));
        if let Some(failure) = &state.end {
            return (idled_to, Taken::Ended(failure.clone()));
        }
        let Some(next) = slot.next else { return (idled_to, Taken::Batches(Vec::new(), None)) };
        let end = state.first + state.cache.len() as u64;
        let Some(skipped) = next.checked_sub(state.first) else {
            slot.next = Some(end);
            self.wake.notify_one();
            return (idled_to, Taken::Behind(state.reached.clone()));
        };
        let (mut batches, mut bytes) = (Vec::new(), 0);
        for batch in state.cache.range(skipped as usize..) {
            // A large batch is taken alone, so that readers from different positions can share its text.
            if !batches.is_empty() && batch.size_bytes / 2 >= most_bytes {
                break;
            }
            batches.push(batch.clone());
            bytes += batch.size_bytes / 2;
            if bytes >= most_bytes {
                break;
            }
        }
        slot.next = Some(next + batches.len() as u64).filter(|next| *next < end);
        if slot.next.is_some() {
            self.wake.notify_one();
            return (idled_to, Taken::Batches(batches, None));
        }
        let prefix = &*slot.selection.path();
        let prefixes = state.idle.entry(prefix.len()).or_default();
        match prefixes.get_mut(prefix) {
            Some(ids) => drop(ids.insert(self.id)),
            None => drop(prefixes.insert(prefix.to_owned(), BTreeSet::from([self.id]))),
        }
        if state.stop_reading() {
            self.feed.evict(state, 0);
        }
        (idled_to, Taken::Batches(batches, Some(state.reached.clone())))
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let mut state = self.feed.state.lock();
        let Some(slot) = state.readers.remove(&self.id) else { return };
        state.left_at = Instant::now();
        if slot.next.is_some() && state.stop_reading() {
            self.feed.evict(&mut state, 0);
        }
        let prefix = &*slot.selection.path();
        if let Entry::Occupied(mut prefixes) = state.idle.entry(prefix.len()) {
            let is_unused = |ids: &mut BTreeSet<u64>| {
                ids.remove(&self.id);
                ids.is_empty()
            };
            if prefixes.get_mut().get_mut(prefix).is_some_and(is_unused) {
                prefixes.get_mut().remove(prefix);
            }
            if prefixes.get().is_empty() {
                prefixes.remove();
            }
        }
    }
}
