//! Removes the members of the leases that have ended in the shards led here.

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
    task::spawn_blocking,
    time::{Instant, sleep},
};

use super::state::Worker;
use crate::{
    cluster::{
        replica::ShardReplica,
        router::leases::{LeaseId, member_row, probe, reap, reap_all},
    },
    runtime::metrics::{LEASES_REAPED_TOTAL, LEASES_UNREAPED},
};

/// Interval between the checks of whether a search is due.
const REAP_INTERVAL: Duration = Duration::from_millis(200);
/// A shard is searched this often even if its state machine has given no reason, milliseconds.
const SEARCH_FALLBACK_MS: u64 = 60_000;
/// A shard rests for this many times as long as its search has taken.
const SEARCH_REST_FACTOR: u32 = 3;
/// Time limit for one transaction, and for getting a thread to search on.
const REAP_TIMEOUT: Duration = Duration::from_secs(4);
/// The most transactions that remove members at the same time.
const MAX_CONCURRENT_REAPS: usize = 256;
/// How long a lease counts as unreaped after a failed attempt.
const FAILURE_MEMORY: Duration = Duration::from_secs(15);
/// The number of failed transactions after which a lease's members no longer go together.
const WHOLE_ATTEMPTS: u32 = 5;

struct Reaper {
    worker: Arc<Worker>,
    permits: Arc<Semaphore>,
    searching: Mutex<BTreeSet<GroupId>>,
    /// The leases in running transactions.
    reaping: Mutex<BTreeSet<String>>,
    /// The leases whose last attempt has failed: when, and how many of their transactions have.
    failed: Mutex<BTreeMap<String, (Instant, u32)>>,
}

/// Searches the shards whose leases may have ended, as long as the node runs.
pub(super) async fn run(worker: Arc<Worker>) {
    let (searching, reaping, failed) = Default::default();
    let permits = Arc::new(Semaphore::new(MAX_CONCURRENT_REAPS));
    let reaper = Arc::new(Reaper { worker, permits, searching, reaping, failed });
    let (node, unreaped) = (&reaper.worker.node, metrics::gauge!(LEASES_UNREAPED));
    loop {
        sleep(REAP_INTERVAL).await;
        reaper.failed.lock().retain(|_, (at, _)| at.elapsed() < FAILURE_MEMORY);
        unreaped.set(reaper.failed.lock().len() as f64);
        // A shard that is being filled may have the members of a lease before it has the lease.
        let map =
            node.router.require_data().ok().filter(|map| map.settings.version >= ClusterVersion::WATCHES);
        let Some(map) = map else { continue };
        for group in ShardReplica::all(&node.host) {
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
        let mut worked = Duration::ZERO;
        while let Some(from) = next {
            let permit = self.worker.node.host.scan_permit(Instant::now() + REAP_TIMEOUT).await?;
            let (own, began) = (group.clone(), Instant::now());
            let page = spawn_blocking(move || {
                let _permit = permit;
                leases::ended(&own.view()?, own.shard(), now, from).map_err(|fatal| unavailable(fatal.0))
            });
            let page = page.await.map_err(|error| unavailable(error.to_string()))??;
            (due_at, next, worked) = (due_at.min(page.due_at), page.next, worked + began.elapsed());
            for leases in self.bundle(page.leases) {
                let permit = self.permits.clone().acquire_owned().await;
                let (reaper, group) = (self.clone(), group.clone());
                self.worker.tasks.spawn("reap leases", async move {
                    reaper.reap(&group, leases).await;
                    drop(permit);
                });
            }
        }
        sleep(worked * SEARCH_REST_FACTOR).await;
        Ok(due_at)
    }

    /// Bundles the leases that no transaction has yet. Those of one bundle need the same shards, so a shard
    /// that is unavailable delays only the leases that have members there.
    fn bundle(&self, leases: Vec<EndedLease>) -> Vec<Vec<EndedLease>> {
        let (router, mut reaping) = (&self.worker.node.router, self.reaping.lock());
        let mut by_shards: BTreeMap<BTreeSet<GroupId>, Vec<(usize, Vec<EndedLease>)>> = BTreeMap::new();
        for lease in leases.into_iter().filter(|lease| reaping.insert(lease.id.clone())) {
            let rows = lease.members.iter().filter_map(|member| router.locate(&member_row(member)));
            let bundles = by_shards.entry(rows.map(|row| row.group).collect()).or_default();
            let has_room = |(members, _): &mut (usize, _)| *members + lease.members.len() <= MAX_TXN_ITEMS;
            let (mut members, mut bundle) = bundles.pop_if(has_room).unwrap_or_default();
            members += lease.members.len();
            bundle.push(lease);
            bundles.push((members, bundle));
        }
        by_shards.into_values().flatten().map(|(_, bundle)| bundle).collect()
    }

    /// Halves the members of a lease whose transactions keep failing although their shards answer. Large
    /// values may make a full one too slow.
    fn shorten(&self, leases: &mut [EndedLease]) {
        let failed = self.failed.lock();
        for EndedLease { id, members } in leases {
            let halvings = failed.get(id).map_or(0, |(_, count)| count.saturating_sub(WHOLE_ATTEMPTS - 1));
            members.truncate(members.len().checked_shr(halvings).unwrap_or(0).max(1));
        }
    }

    async fn reap(&self, group: &ShardReplica, mut leases: Vec<EndedLease>) {
        let (router, deadline) = (&self.worker.node.router, || Instant::now() + REAP_TIMEOUT);
        self.shorten(&mut leases);
        let is_reachable = probe(router, &leases, deadline()).await.is_ok();
        let mut reaped = if is_reachable { reap(router, &leases, deadline()).await.ok() } else { None };
        // A lease with a full transaction may have more members, which need not wait for the next search.
        if let (Some(true), [EndedLease { id, members }]) = (reaped, &leases[..])
            && members.len() == MAX_TXN_ITEMS
        {
            reaped = reap_all(router, &LeaseId::stored(id.clone()), deadline()).await.ok().map(|()| true);
        }
        let (mut reaping, mut failed) = (self.reaping.lock(), self.failed.lock());
        for EndedLease { id, .. } in leases {
            reaping.remove(&id);
            if reaped.is_none() {
                let count = failed.get(&id).map_or(0, |(_, count)| *count) + u32::from(is_reachable);
                failed.insert(id, (Instant::now(), count));
            } else if reaped == Some(true) {
                failed.remove(&id);
                metrics::counter!(LEASES_REAPED_TOTAL).increment(1);
            }
        }
        // Whatever is left, the next search finds it.
        group.signals().search_leases_at(Timestamp(0));
    }
}
