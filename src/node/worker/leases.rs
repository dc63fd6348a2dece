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
use quoring_core::shard::leases::{self, EndedLease};
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep},
};

use super::{keyspaces::KeyspaceJobs, lease_sweep::Sweeps, served_time, state::Worker};
use crate::{
    cluster::{
        replica::ShardReplica,
        router::leases::{Attempt, LeaseId, Removal, member_row, remove, remove_all},
    },
    runtime::{
        metrics::{LEASES_REAPED_TOTAL, LEASES_UNREAPED},
        tasks::spawn_blocking,
    },
};

/// Interval between the checks of whether a search is due.
const REAP_INTERVAL: Duration = Duration::from_millis(200);
/// A shard is searched this often even if its state machine has given no reason, milliseconds.
const SEARCH_FALLBACK_MS: u64 = 60_000;
/// A shard rests for this many times as long as its search has taken.
const SEARCH_REST_FACTOR: u32 = 3;
/// Time limit for getting a thread to search on.
const STEP_TIMEOUT: Duration = Duration::from_secs(4);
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

/// The number of members of some leases, and those leases.
type Bundle = (usize, Vec<EndedLease>);

struct Reaper {
    worker: Arc<Worker>,
    permits: Arc<Semaphore>,
    later_permits: Arc<Semaphore>,
    keyspaces: KeyspaceJobs,
    searching: Mutex<BTreeSet<GroupId>>,
    /// The leases in running transactions.
    reaping: Mutex<BTreeSet<String>>,
    /// The leases whose last attempt has failed, and when.
    failed: Mutex<BTreeMap<String, Instant>>,
}

/// Searches the shards whose leases may have ended, as long as the node runs.
pub(super) async fn run(worker: Arc<Worker>) {
    let (keyspaces, searching, reaping, failed) = Default::default();
    let [permits, later_permits] = [MAX_CONCURRENT_REAPS, MAX_LATER_REAPS].map(Semaphore::new).map(Arc::new);
    let sweeps = Sweeps::new(worker.clone());
    let reaper = Arc::new(Reaper { worker, permits, later_permits, keyspaces, searching, reaping, failed });
    let (node, unreaped) = (&reaper.worker.node, metrics::gauge!(LEASES_UNREAPED));
    loop {
        sleep(REAP_INTERVAL).await;
        let groups = ShardReplica::all(&node.host);
        served_time::keep(&reaper.worker, &groups);
        reaper.failed.lock().retain(|_, at| at.elapsed() < FAILURE_MEMORY);
        unreaped.set(reaper.failed.lock().len() as f64);
        // A shard that is being filled may have the members of a lease before it has the lease.
        let map =
            node.router.require_data().ok().filter(|map| map.settings.version >= ClusterVersion::WATCHES);
        let Some(map) = map else { continue };
        sweeps.begin_due(&map, &groups);
        for group in groups {
            let Some(now) = group.is_leader().then(|| group.stamp()).flatten() else { continue };
            let is_free = map.shard(group.id()).is_some() && !reaper.searching.lock().contains(&group.id());
            if is_free && group.signals().take_lease_search(now) {
                reaper.searching.lock().insert(group.id());
                reaper.worker.tasks.spawn("search for ended leases", reaper.clone().search(group, now));
            }
        }
    }
}

impl Reaper {
    async fn search(self: Arc<Self>, group: ShardReplica, now: Timestamp) {
        let due_at = self.search_pages(&group, now).await.unwrap_or_else(|error| {
            tracing::debug!(group = %group.id(), %error, "search for ended leases");
            now
        });
        group.signals().search_leases_at(due_at);
        self.searching.lock().remove(&group.id());
    }

    /// Starts the transactions for all ended leases of a shard. Returns when the next search is due.
    async fn search_pages(
        self: &Arc<Self>,
        group: &ShardReplica,
        now: Timestamp,
    ) -> Result<Timestamp, Error> {
        let unavailable = |error: String| Error::Unavailable(error);
        let (mut due_at, mut next) = (Timestamp(now.0 + SEARCH_FALLBACK_MS), Some(Vec::new()));
        let began = Instant::now();
        due_at = due_at.min(self.keyspaces.begin_due(&self.worker, group, now).await?);
        let mut worked = began.elapsed();
        while let Some(from) = next {
            let permit = self.worker.node.host.scan_permit(Instant::now() + STEP_TIMEOUT).await?;
            let (own, began) = (group.clone(), Instant::now());
            let page = spawn_blocking(move || {
                let _permit = permit;
                leases::ended(&own.view()?, own.any_shard(), now, from).map_err(|fatal| unavailable(fatal.0))
            });
            let page = page.await.map_err(|error| unavailable(error.to_string()))??;
            (due_at, next, worked) = (due_at.min(page.due_at), page.next, worked + began.elapsed());
            for (attempt, leases) in self.bundle(page.leases) {
                let permit = match attempt {
                    Attempt::First => self.permits.clone().acquire_owned().await.ok(),
                    Attempt::Later => self.later_permits.clone().try_acquire_owned().ok(),
                };
                let is_rested = |lease: &EndedLease| {
                    self.failed.lock().get(&lease.id).is_none_or(|at| at.elapsed() >= LATER_REAP_PAUSE)
                };
                if permit.is_none() || !leases.iter().all(is_rested) {
                    due_at = due_at.min(Timestamp(now.0 + LATER_REAP_PAUSE.as_millis() as u64));
                    continue;
                }
                self.reaping.lock().extend(leases.iter().map(|lease| lease.id.clone()));
                let (reaper, group) = (self.clone(), group.clone());
                self.worker.tasks.spawn("reap leases", async move {
                    reaper.reap(&group, leases, attempt).await;
                    drop(permit);
                });
            }
        }
        sleep(worked * SEARCH_REST_FACTOR).await;
        Ok(due_at)
    }

    /// Bundles the leases that no removal has yet. Those of one bundle need the same shards, and have all
    /// failed before or none has, so a shard that is unavailable delays only the leases that have members
    /// there.
    fn bundle(&self, leases: Vec<EndedLease>) -> Vec<(Attempt, Vec<EndedLease>)> {
        let (router, reaping, failed) = (&self.worker.node.router, self.reaping.lock(), self.failed.lock());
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

    async fn reap(&self, group: &ShardReplica, leases: Vec<EndedLease>, attempt: Attempt) {
        let (router, deadline) = (&self.worker.node.router, Instant::now() + REAP_TIMEOUT);
        let ids: Vec<String> = leases.iter().map(|lease| lease.id.clone()).collect();
        let removal = match &leases[..] {
            // The search has seen only the first members of such a lease.
            [EndedLease { id, members }] if members.len() == MAX_TXN_ITEMS => {
                let is_whole = remove_all(router, &LeaseId::stored(id.clone()), attempt, deadline).await;
                Removal::Left((is_whole != Ok(true)).then(|| id.clone()).into_iter().collect())
            }
            _ => remove(router, leases, attempt, deadline).await,
        };
        let (mut reaping, mut failed) = (self.reaping.lock(), self.failed.lock());
        for id in ids {
            reaping.remove(&id);
            match &removal {
                Removal::Left(left) if left.contains(&id) => drop(failed.insert(id, Instant::now())),
                Removal::Left(_) => {
                    failed.remove(&id);
                    metrics::counter!(LEASES_REAPED_TOTAL).increment(1);
                }
                Removal::Alive => {}
            }
        }
        // Whatever is left, the next search finds it.
        group.signals().search_leases_at(Timestamp(0));
    }
}
