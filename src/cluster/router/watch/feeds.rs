//! The feeds of a node, and the choice of scopes for its watches.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use quoring_api::{
    changes::{MAX_SCOPE_PREFIX_BYTES, Scope},
    error::Error,
    format::ClusterVersion,
    ids::KeyRange,
    lease::LEASE_TABLE,
};
use quoring_core::{auth::TokenId, fair_share, ring::frontier::Frontier, shard::changes::SUBSCRIPTION_MS};
use tokio::time::Instant;

use super::{
    feed::{Feed, Reader, Seed},
    parked::Quiet,
    selection::Selection,
};
use crate::runtime::memory::budgets::WATCH_CACHE_BUDGET;

/// The most loops of all feeds of a node: each feed has one for each shard that it began with.
const MAX_FEED_LOOPS: usize = 32_768;
/// The number of prefixes of a table from which on a further watch subscribes to its first folder.
const OWN_PREFIXES: usize = 16;
/// The number of prefixes of a table from which on a further watch subscribes to all of it.
const ALL_PREFIXES: usize = 32;
/// The number of tables whose prefixes are remembered. A watch of any other subscribes to all of it.
const REMEMBERED_TABLES: usize = 4_096;
/// The characters that end the first folder of a name.
const FOLDER_ENDS: [char; 3] = ['/', ':', '.'];
/// How long a feed outlasts its last reader, for a client that polls or waits again.
const FEED_LINGER: Duration = Duration::from_secs(10);

/// What the watches of one node share.
pub struct Feeds {
    running: Mutex<Running>,
    /// The prefixes that watches have chosen, by table, each with the time of its last choice.
    prefixes: Mutex<BTreeMap<String, Vec<(String, Instant)>>>,
    pub(in crate::cluster::router) cached_bytes: Arc<AtomicUsize>,
    pub(super) quiet: Quiet,
    /// The origin of the times at which idle streams wake, so that many wake together.
    pub(super) began: Instant,
}

#[derive(Default)]
struct Running {
    feeds: BTreeMap<Scope, Vec<(Arc<Feed>, Share)>>,
    loops: usize,
    last_id: u64,
}

/// What a feed takes of the node's loops, and the token that has asked for it first.
#[derive(Clone, Copy)]
struct Share {
    loops: usize,
    owner: Option<TokenId>,
}

impl Running {
    /// Ends the feed that gives way to a token, and returns whether there was one. Its readers join anew, and
    /// only those of a token with more than its share are refused then.
    fn make_room(&mut self, newcomer: Option<TokenId>) -> bool {
        let all: Vec<_> = self.feeds.values().flatten().collect();
        let places: Vec<_> =
            all.iter().map(|(feed, share)| (share.owner, feed.unread_since().is_some())).collect();
        let Some(index) = fair_share::giving_way(&newcomer, &places) else { return false };
        let feed = all[index].0.clone();
        self.end(&feed, None);
        true
    }

    fn end(&mut self, feed: &Arc<Feed>, failure: Option<(KeyRange, Error)>) {
        if let Some(of_scope) = self.feeds.get_mut(&feed.scope) {
            let ended = of_scope.extract_if(.., |(own, _)| Arc::ptr_eq(own, feed));
            self.loops -= ended.map(|(_, share)| share.loops).sum::<usize>();
            if of_scope.is_empty() {
                self.feeds.remove(&feed.scope);
            }
        }
        feed.end(failure);
    }
}

/// A watcher's place in a feed.
pub(super) struct Joined {
    pub(super) reader: Reader,
    /// The position that the watcher must reach by itself.
    pub(super) target: Arc<Frontier>,
    /// The feed, if it is new and somebody has to run it.
    pub(super) new: Option<Arc<Feed>>,
}

impl Default for Feeds {
    fn default() -> Self {
        let (running, prefixes, cached_bytes, quiet) = Default::default();
        Self { running, prefixes, cached_bytes, quiet, began: Instant::now() }
    }
}

impl Feeds {
    /// Returns the number of loops that follow shards.
    pub fn loops(&self) -> usize {
        self.running.lock().loops
    }

    /// Returns the bytes that the feeds cache.
    pub fn cached_bytes(&self) -> usize {
        self.cached_bytes.load(Relaxed)
    }

    /// Returns the scope for a new watch. A narrow one spares other writes the log. But each scope costs a
    /// subscription and a loop for each shard. A large number of watches therefore shares wider ones.
    pub(super) fn choose_scope(&self, selection: &Selection, version: ClusterVersion) -> Scope {
        let (table, name) = (&selection.table, selection.prefix());
        let scope = |prefix: &str| Scope { table: table.clone(), prefix: prefix.to_owned() };
        // Shards log little of the table of leases anyway.
        if name.is_empty() || table == LEASE_TABLE {
            return scope("");
        }
        let (mut tables, now) = (self.prefixes.lock(), Instant::now());
        let is_recent = |(_, at): &(String, Instant)| now - *at < Duration::from_millis(SUBSCRIPTION_MS);
        if tables.len() >= REMEMBERED_TABLES && !tables.contains_key(table) {
            tables.retain(|_, prefixes| prefixes.iter().any(is_recent));
            return scope("");
        }
        let known = tables.entry(table.clone()).or_default();
        known.retain(is_recent);
        let own =
            (0..=name.len().min(MAX_SCOPE_PREFIX_BYTES)).rev().find_map(|end| name.get(..end)).unwrap_or("");
        let folder = own.split_inclusive(FOLDER_ENDS).next().unwrap_or(own);
        let narrowest = selection.narrowest_prefix();
        let is_possible =
            version >= ClusterVersion::REVISED_RULES && narrowest.len() <= MAX_SCOPE_PREFIX_BYTES;
        let own = if is_possible { &narrowest } else { own };
        for (prefix, most) in [(own, OWN_PREFIXES), (folder, ALL_PREFIXES)] {
            if let Some((_, at)) = known.iter_mut().find(|(known, _)| known == prefix) {
                *at = now;
                return scope(prefix);
            }
            if known.len() < most {
                known.push((prefix.to_owned(), now));
                return scope(prefix);
            }
        }
        scope("")
    }

    /// Joins the feed of a scope that has the seed's arc, and makes it if there is none.
    pub(super) fn join(
        &self,
        scope: &Scope,
        selection: Arc<Selection>,
        seed: Seed,
        owner: Option<TokenId>,
    ) -> Result<Joined, Error> {
        let mut running = self.running.lock();
        let mut of_scope = running.feeds.get(scope).into_iter().flatten();
        if let Some((feed, _)) = of_scope.find(|(feed, _)| feed.key_range == seed.key_range) {
            let (reader, target) = Reader::new(feed, selection);
            return Ok(Joined { reader, target, new: None });
        }
        let loops = seed.groups.len();
        while running.loops + loops > MAX_FEED_LOOPS {
            if !running.make_room(owner) {
                return Err(Error::Busy(format!(
                    "this node follows {MAX_FEED_LOOPS} pairs of a shard and a watched table or prefix"
                )));
            }
        }
        running.last_id += 1;
        let feed = Arc::new(Feed::new(running.last_id, scope.clone(), seed, self.cached_bytes.clone()));
        running.feeds.entry(scope.clone()).or_default().push((feed.clone(), Share { loops, owner }));
        running.loops += loops;
        let (reader, target) = Reader::new(&feed, selection);
        Ok(Joined { reader, target, new: Some(feed) })
    }

    /// Ends a feed that nobody has read for a while. Returns whether the feed has ended.
    pub(super) fn end_if_unread(&self, feed: &Arc<Feed>) -> bool {
        let is_unread = || feed.unread_since().is_some_and(|since| since.elapsed() >= FEED_LINGER);
        // A reader that joins in between finds the feed ended, and joins another.
        if is_unread() {
            self.end(feed, None);
        }
        feed.has_ended()
    }

    /// Ends a feed. Its readers go on from their own positions, unless they need an arc that has failed.
    pub(super) fn end(&self, feed: &Arc<Feed>, failure: Option<(KeyRange, Error)>) {
        self.running.lock().end(feed, failure);
    }

    /// Keeps the caches within their bound. The largest gives way, as its readers are the slow ones.
    pub(super) fn limit_caches(&self) {
        while self.cached_bytes() > WATCH_CACHE_BUDGET.bytes() {
            let running = self.running.lock();
            let feeds = running.feeds.values().flatten().map(|(feed, _)| (feed.cached_bytes(), feed));
            let Some((1.., largest)) = feeds.max_by_key(|(bytes, _)| *bytes) else { return };
            largest.shrink();
        }
    }
}
