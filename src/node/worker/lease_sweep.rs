//! Sweeps the shards led here for the leases of revoked tokens, and for members that their leases do not
//! list.
//!
//! Only a lease's own row lists its members, and a recovery may lose that row, or its last writes. The shards
//! of the members still name the lease. Their leaders therefore enrol each member again, or remove it if its
//! lease is gone. Nothing records that a sweep was done, so each process sweeps a shard once.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt as _, StreamExt as _, stream};
use parking_lot::Mutex;
use quoring_api::{error::Error, ids::GroupId, lease::Member};
use quoring_core::{
    auth::TokenId,
    ring::map::IndexedMap,
    shard::leases::{self, Census, EndedLease},
};
use tokio::time::Instant;

use super::state::Worker;
use crate::{
    cluster::{
        replica::ShardReplica,
        router::leases::{Attempt, LeaseId, Removal, members::enrol_again, remove, revoke},
    },
    runtime::tasks::spawn_blocking,
};

/// Time limit for each step.
const SWEEP_STEP_TIMEOUT: Duration = Duration::from_secs(4);
/// The pause after a sweep that has left something undone.
const SWEEP_RETRY_PAUSE: Duration = Duration::from_secs(2);
/// A node with an old map still grants leases to a revoked token, so a second sweep follows this long after
/// `token_cache_ttl` has passed.
const SECOND_SWEEP_AFTER: Duration = Duration::from_secs(5);
/// The leases that one sweep works on at the same time.
const MAX_SWEPT_AT_ONCE: usize = 32;

/// The numbers in the map that rise with each reason for a sweep.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Reasons {
    given_up_stores: usize,
    revoked_tokens: u64,
}

/// What was done for one shard.
#[derive(Clone, Copy, Default)]
struct Swept {
    reasons: Reasons,
    is_running: bool,
    not_before: Option<Instant>,
    again_at: Option<Instant>,
}

pub(super) struct Sweeps {
    worker: Arc<Worker>,
    shards: Mutex<BTreeMap<GroupId, Swept>>,
}

impl Sweeps {
    pub(super) fn new(worker: Arc<Worker>) -> Arc<Self> {
        Arc::new(Self { worker, shards: Mutex::default() })
    }

    /// Begins the sweeps that are due in those of these shards that are led here.
    pub(super) fn begin_due(self: &Arc<Self>, map: &Arc<IndexedMap>, groups: &[ShardReplica]) {
        let revoked_tokens = map.auth.last_id.saturating_sub(map.auth.tokens.len() as u64);
        let (reasons, now) =
            (Reasons { given_up_stores: map.given_up.len(), revoked_tokens }, Instant::now());
        if reasons == Reasons::default() {
            return;
        }
        let mut shards = self.shards.lock();
        shards.retain(|group, _| map.shard(*group).is_some());
        for group in groups.iter().filter(|group| map.shard(group.id()).is_some()) {
            let swept = shards.entry(group.id()).or_default();
            let is_due = swept.reasons != reasons || swept.again_at.is_some_and(|at| at <= now);
            let is_free = !swept.is_running && swept.not_before.is_none_or(|at| at <= now);
            if is_due && is_free && group.leads_with_whole_state() {
                swept.is_running = true;
                let sweep = self.clone().run(group.clone(), map.clone(), reasons, *swept);
                self.worker.tasks.spawn("sweep leases", sweep);
            }
        }
    }

    async fn run(self: Arc<Self>, group: ShardReplica, map: Arc<IndexedMap>, reasons: Reasons, last: Swept) {
        let is_recovered = reasons.given_up_stores != last.reasons.given_up_stores;
        let result = self.sweep(&group, &map, is_recovered).await;
        let swept = if result == Ok(true) {
            let token_ttl = Duration::from_millis(map.all_settings().token_cache_ttl_ms);
            let is_first = reasons.revoked_tokens != last.reasons.revoked_tokens;
            Swept {
                reasons,
                again_at: is_first.then(|| Instant::now() + token_ttl + SECOND_SWEEP_AFTER),
                ..Swept::default()
            }
        } else {
            tracing::debug!(group = %group.id(), ?result, "sweep leases");
            Swept { is_running: false, not_before: Some(Instant::now() + SWEEP_RETRY_PAUSE), ..last }
        };
        self.shards.lock().insert(group.id(), swept);
    }

    /// Returns whether all was done.
    async fn sweep(&self, group: &ShardReplica, map: &IndexedMap, is_recovered: bool) -> Result<bool, Error> {
        let valid: BTreeSet<TokenId> = map.auth.tokens.values().map(|token| token.id).collect();
        // A token above the last one in this map is newer than the map.
        let is_revoked =
            |id: TokenId| id != TokenId::LOCAL && id.0 <= map.auth.last_id && !valid.contains(&id);
        let (mut next, mut is_done) = (Some(Vec::new()), true);
        while let Some(from) = next {
            let page = self.read(group, from).await?;
            let leases = page.leases.into_iter().map(LeaseId::stored);
            let mut steps = Vec::new();
            for lease in leases.filter(|lease| lease.owner().is_some_and(is_revoked)) {
                steps.push(self.end(lease).boxed());
            }
            for (id, members) in page.claims.into_iter().filter(|_| is_recovered) {
                steps.push(self.settle(id, members).boxed());
            }
            let results: Vec<bool> = stream::iter(steps).buffer_unordered(MAX_SWEPT_AT_ONCE).collect().await;
            (next, is_done) = (page.next, is_done && !results.contains(&false));
        }
        Ok(is_done)
    }

    async fn read(&self, group: &ShardReplica, from: Vec<u8>) -> Result<Census, Error> {
        let permit = self.worker.node.host.scan_permit(Instant::now() + SWEEP_STEP_TIMEOUT).await?;
        let group = group.clone();
        let page = spawn_blocking(move || {
            let _permit = permit;
            leases::census(&group.view()?, group.any_shard(), from)
                .map_err(|fatal| Error::Unavailable(fatal.0))
        });
        page.await.map_err(|error| Error::Unavailable(error.to_string()))?
    }

    /// Ends a lease, and returns whether that has succeeded.
    async fn end(&self, lease: LeaseId) -> bool {
        revoke(&self.worker.node.router, &lease, None, Instant::now() + SWEEP_STEP_TIMEOUT).await.is_ok()
    }

    /// Makes a lease list these members, or removes them if it has ended. Returns whether that has succeeded.
    async fn settle(&self, id: String, members: Vec<Member>) -> bool {
        let (router, deadline) = (&self.worker.node.router, || Instant::now() + SWEEP_STEP_TIMEOUT);
        match enrol_again(router, &LeaseId::stored(id.clone()), &members, deadline()).await {
            Ok(false) => {
                let removal =
                    remove(router, vec![EndedLease { id, members }], Attempt::First, deadline()).await;
                removal == Removal::Left(BTreeSet::new())
            }
            enrolled => enrolled.is_ok(),
        }
    }
}
