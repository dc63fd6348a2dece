//! Removes the members of the leases that have ended, in the shards led here.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use quoring_api::{
    command::Timestamp, error::Error, format::ClusterVersion, ids::GroupId, transaction::MAX_TXN_ITEMS,
};
use quoring_core::shard::{
    AnyShard,
    leases::{self, Ended, EndedLease},
    view::{Fatal, View},
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::Instant,
};

use super::runner::{Job, Led, Pace};
use crate::{
    cluster::router::{
        Router,
        leases::{Attempt, LeaseId, Removal, member_row, remove, remove_all},
    },
    runtime::metrics::{LEASES_REAPED_TOTAL, LEASES_UNREAPED},
};

/// Time limit for the removal of a bundle. Each of its steps has a shorter one.
const REAP_TIMEOUT: Duration = Duration::from_secs(60);
/// The most bundles whose members are removed at the same time, at the first attempt.
const MAX_CONCURRENT_REAPS: usize = 256;
/// The same for later attempts, which may wait long for a shard.
const MAX_LATER_REAPS: usize = 64;
/// The pause before a later attempt.
const LATER_REAP_PAUSE: Duration = Duration::from_millis(500);
/// How long a lease counts as unreaped after a failed attempt.
const FAILURE_MEMORY: Duration = Duration::from_secs(15);

/// The distances that the gateway of a revocation has for the members, before this leader removes them too.
/// Two removals would wait for each other's locks. In one room, the gateway has finished before the next
/// search.
const HEAD_START_DISTANCES: u32 = 2;

/// The number of members of some leases, and those leases.
type Bundle = (usize, Vec<EndedLease>);

pub(super) struct Reaper {
    permits: Arc<Semaphore>,
    later_permits: Arc<Semaphore>,
    /// The leases in running transactions.
    reaping: Mutex<BTreeSet<String>>,
    /// The leases whose last attempt has failed, and when.
    failed: Mutex<BTreeMap<String, Instant>>,
    /// The revoked leases, and when a search has first found each.
    revoked: Mutex<BTreeMap<String, Instant>>,
}

impl Reaper {
    pub(super) fn new() -> Arc<Self> {
        let [permits, later_permits] =
            [MAX_CONCURRENT_REAPS, MAX_LATER_REAPS].map(Semaphore::new).map(Arc::new);
        let (reaping, failed, revoked) = Default::default();
        Arc::new(Self { permits, later_permits, reaping, failed, revoked })
    }

    pub(super) fn report(&self) {
        self.revoked.lock().retain(|_, at| at.elapsed() < FAILURE_MEMORY);
        let mut failed = self.failed.lock();
        failed.retain(|_, at| at.elapsed() < FAILURE_MEMORY);
        metrics::gauge!(LEASES_UNREAPED).set(failed.len() as f64);
    }

    pub(super) fn search(self: &Arc<Self>) -> impl Job {
        Search { reaper: self.clone(), from: Some(Vec::new()), read_time: Duration::ZERO }
    }

    /// Reads a page of the ended leases, without those that their gateways may still be removing.
    fn search_page(
        &self,
        view: &impl View,
        shard: AnyShard,
        (now, from): (Timestamp, Vec<u8>),
        head_start: Duration,
    ) -> Result<Ended, Fatal> {
        let mut page = leases::ended(view, shard, now, from)?;
        if head_start.is_zero() {
            return Ok(page);
        }
        for lease in std::mem::take(&mut page.leases) {
            let waited =
                || self.revoked.lock().entry(lease.id.clone()).or_insert_with(Instant::now).elapsed();
            if leases::is_deleted(view, shard, &lease.id)? && waited() < head_start {
                page.due_at = page.due_at.min(now);
            } else {
                page.leases.push(lease);
            }
        }
        Ok(page)
    }

    /// Waits for the turn of a first attempt. A later attempt gets only a turn that is free.
    async fn turn(&self, attempt: Attempt, leases: &[EndedLease]) -> Option<OwnedSemaphorePermit> {
        let is_rested = |lease: &EndedLease| {
            self.failed.lock().get(&lease.id).is_none_or(|at| at.elapsed() >= LATER_REAP_PAUSE)
        };
        match attempt {
            Attempt::First => self.permits.clone().acquire_owned().await.ok(),
            Attempt::Later if leases.iter().all(is_rested) => {
                self.later_permits.clone().try_acquire_owned().ok()
            }
            Attempt::Later => None,
        }
    }

    /// Bundles the leases that no removal has yet. Those of one bundle need the same shards, and have all
    /// failed before or none has, so a shard that is unavailable delays only the leases that have members
    /// there.
    fn bundle(&self, router: &Router, leases: Vec<EndedLease>) -> Vec<(Attempt, Vec<EndedLease>)> {
        let reaping = self.reaping.lock();
        let failed = self.failed.lock();
        let mut by_kind: BTreeMap<(Attempt, BTreeSet<GroupId>), Vec<Bundle>> = BTreeMap::new();
        for lease in leases.into_iter().filter(|lease| !reaping.contains(&lease.id)) {
            let attempt = if failed.contains_key(&lease.id) { Attempt::Later } else { Attempt::First };
            let rows = lease.members.iter().filter_map(|member| router.locate(&member_row(member)));
            let bundles = by_kind.entry((attempt, rows.map(|row| row.group).collect())).or_default();
            let has_room = |(members, _): &mut Bundle| *members + lease.members.len() <= MAX_TXN_ITEMS;
            let (mut members, mut bundle) = bundles.pop_if(has_room).unwrap_or_default();
            members += lease.members.len();
            bundle.push(lease);
            bundles.push((members, bundle));
        }
        let of_kind =
            |((attempt, _), bundles): (_, Vec<Bundle>)| bundles.into_iter().map(move |it| (attempt, it.1));
        by_kind.into_iter().flat_map(of_kind).collect()
    }
}

/// Begins the removals for all ended leases of a shard, page by page.
struct Search {
    reaper: Arc<Reaper>,
    /// The start of the next page; `None` after the last one.
    from: Option<Vec<u8>>,
    read_time: Duration,
}

impl Job for Search {
    const NAME: &str = "search for ended leases";
    const PACE: Pace = Pace { rest_factor: 3, ..Pace::USUAL };

    fn is_due(&mut self, shard: &Led) -> bool {
        shard.map.settings.version >= ClusterVersion::WATCHES
            && shard.group.signals().take_lease_search(shard.now)
    }

    async fn step(&mut self, shard: &Led) -> Result<bool, Error> {
        let permit = shard.scan_permit().await?;
        let began = Instant::now();
        let now = shard.now;
        let from = self.from.clone().unwrap_or_default();
        let head_start = HEAD_START_DISTANCES * shard.router().clock().distance();
        let reaper = self.reaper.clone();
        let page =
            shard.read(move |view, own| reaper.search_page(view, own, (now, from), head_start)).await?;
        drop(permit);
        self.read_time += began.elapsed();
        shard.group.signals().search_leases_at(page.due_at);
        for (attempt, leases) in self.reaper.bundle(shard.router(), page.leases) {
            let turn = self.reaper.turn(attempt, &leases).await;
            if !turn.is_some_and(|_turn| {
                shard.offer(Reap { reaper: self.reaper.clone(), leases, attempt, _turn })
            }) {
                shard
                    .group
                    .signals()
                    .search_leases_at(Timestamp(now.0 + LATER_REAP_PAUSE.as_millis() as u64));
            }
        }
        self.from = page.next;
        Ok(self.from.is_some())
    }

    /// The whole rest follows the last page, so that no ended lease waits for it.
    fn work_time(&self, _: Duration) -> Duration {
        if self.from.is_some() { Duration::ZERO } else { self.read_time }
    }

    fn end(&mut self, shard: &Led) {
        if self.from.is_some() {
            shard.group.signals().search_leases_at(Timestamp(0));
        }
    }
}

/// Removes the members of one bundle.
struct Reap {
    reaper: Arc<Reaper>,
    leases: Vec<EndedLease>,
    attempt: Attempt,
    _turn: OwnedSemaphorePermit,
}

impl Job for Reap {
    const NAME: &str = "remove the cells and locks of ended leases";

    fn subject(&self) -> String {
        self.leases[0].id.clone()
    }

    fn is_due(&mut self, _: &Led) -> bool {
        self.reaper.reaping.lock().extend(self.leases.iter().map(|lease| lease.id.clone()));
        true
    }

    async fn step(&mut self, shard: &Led) -> Result<bool, Error> {
        let deadline = Instant::now() + REAP_TIMEOUT;
        let removal = match &self.leases[..] {
            // The search has seen only the first members of such a lease.
            [EndedLease { id, members }] if members.len() == MAX_TXN_ITEMS => {
                let is_whole =
                    remove_all(shard.router(), &LeaseId::stored(id.clone()), self.attempt, deadline).await;
                Removal::Left((is_whole != Ok(true)).then(|| id.clone()).into_iter().collect())
            }
            leases => remove(shard.router(), leases.to_vec(), self.attempt, deadline).await,
        };
        let Removal::Left(left) = removal else { return Ok(false) };
        let mut failed = self.reaper.failed.lock();
        for EndedLease { id, .. } in &self.leases {
            if left.contains(id) {
                failed.insert(id.clone(), Instant::now());
            } else {
                failed.remove(id);
                metrics::counter!(LEASES_REAPED_TOTAL).increment(1);
            }
        }
        if left.is_empty() { Ok(false) } else { Err(members_left()) }
    }

    fn end(&mut self, shard: &Led) {
        let mut reaping = self.reaper.reaping.lock();
        for lease in &self.leases {
            reaping.remove(&lease.id);
        }
        // Whatever is left, the next search finds it.
        shard.group.signals().search_leases_at(Timestamp(0));
    }
}

pub(super) fn members_left() -> Error {
    Error::Unavailable("a lease has rows that stay locked, or whose shard does not answer".into())
}
