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
use quoring_api::{error::Error, format::ClusterVersion, ids::GroupId, lease::Member};
use quoring_core::{
    auth::TokenId,
    shard::leases::{self, EndedLease},
};
use tokio::time::Instant;

use super::{
    leases::members_left,
    runner::{Job, Led, Pace, step_deadline},
};
use crate::cluster::router::{
    Router,
    leases::{Attempt, LeaseId, Removal, members::enrol_again, remove, revoke},
};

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
    again_at: Option<Instant>,
}

#[derive(Clone, Default)]
pub(super) struct Sweeps(Arc<Mutex<BTreeMap<GroupId, Swept>>>);

impl Sweeps {
    pub(super) fn job(&self) -> impl Job {
        Sweep {
            sweeps: self.clone(),
            reasons: Reasons::default(),
            last: Swept::default(),
            from: Vec::new(),
            error: None,
        }
    }
}

struct Sweep {
    sweeps: Sweeps,
    reasons: Reasons,
    last: Swept,
    from: Vec<u8>,
    /// Why something was left undone. The later pages are swept all the same.
    error: Option<Error>,
}

impl Job for Sweep {
    const NAME: &str = "check the leases after a revocation or a recovery";
    const PACE: Pace = Pace { retry_pause: Duration::from_secs(2), ..Pace::USUAL };

    fn is_due(&mut self, Led { map, group, .. }: &Led) -> bool {
        let revoked_tokens = map.auth.last_id.saturating_sub(map.auth.tokens.len() as u64);
        self.reasons = Reasons { given_up_stores: map.given_up.len(), revoked_tokens };
        self.last = self.sweeps.0.lock().get(&group.id()).copied().unwrap_or_default();
        map.settings.version >= ClusterVersion::WATCHES
            && (self.last.reasons != self.reasons
                || self.last.again_at.is_some_and(|at| at <= Instant::now()))
    }

    async fn step(&mut self, shard: &Led) -> Result<bool, Error> {
        let permit = shard.scan_permit().await?;
        let from = std::mem::take(&mut self.from);
        let page = shard.read(move |view, own| leases::census(view, own, from)).await?;
        drop(permit);
        let auth = &shard.map.auth;
        let valid: BTreeSet<TokenId> = auth.tokens.values().map(|token| token.id).collect();
        // A token above the last one in this map is newer than the map.
        let is_revoked = |id: TokenId| id != TokenId::LOCAL && id.0 <= auth.last_id && !valid.contains(&id);
        let mut steps = Vec::new();
        for lease in
            page.leases.into_iter().map(LeaseId::stored).filter(|it| it.owner().is_some_and(is_revoked))
        {
            steps.push(
                async move { revoke(shard.router(), &lease, None, step_deadline()).await.is_ok() }.boxed(),
            );
        }
        if self.reasons.given_up_stores != self.last.reasons.given_up_stores {
            steps.extend(
                page.claims.into_iter().map(|(id, members)| settle(shard.router(), id, members).boxed()),
            );
        }
        let results: Vec<bool> = stream::iter(steps).buffer_unordered(MAX_SWEPT_AT_ONCE).collect().await;
        if results.contains(&false) {
            self.error = Some(members_left());
        }
        if let Some(next) = page.next {
            self.from = next;
            return Ok(true);
        }
        self.error.take().map_or(Ok(()), Err)?;
        let token_ttl = Duration::from_millis(shard.map.all_settings().token_cache_ttl_ms);
        let is_first = self.reasons.revoked_tokens != self.last.reasons.revoked_tokens;
        let again_at = is_first.then(|| Instant::now() + token_ttl + SECOND_SWEEP_AFTER);
        let mut swept = self.sweeps.0.lock();
        swept.retain(|group, _| shard.map.shard(*group).is_some());
        swept.insert(shard.group.id(), Swept { reasons: self.reasons, again_at });
        Ok(false)
    }
}

/// Makes a lease list these members, or removes them if it has ended. Returns whether that has succeeded.
async fn settle(router: &Router, id: String, members: Vec<Member>) -> bool {
    match enrol_again(router, &LeaseId::stored(id.clone()), &members, step_deadline()).await {
        Ok(false) => {
            let removal =
                remove(router, vec![EndedLease { id, members }], Attempt::First, step_deadline()).await;
            removal == Removal::Left(BTreeSet::new())
        }
        enrolled => enrolled.is_ok(),
    }
}
