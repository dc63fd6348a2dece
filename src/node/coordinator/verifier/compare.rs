//! Compares the replicas of one shard, and fences those that differ from a majority.

use std::{collections::BTreeMap, time::Duration};

use futures_util::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use quoring_api::{
    error::Error,
    ids::{GroupId, NodeId, PinId},
};
use quoring_core::{
    coordinator::verification::runs::{Evidence, Outcome, Verdict},
    ring::map::Shard,
    shard::digest::Digest,
};
use tokio::time::Instant;

use crate::{
    cluster::{
        router::Router,
        rpc::verify::{FenceReplica, HashReplica, PinReplicas, PinnedReplicas},
    },
    runtime::metrics as name,
};

/// Time limit for one call to a replica.
const REPLICA_CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// What the voters of a shard had at one index.
pub(in crate::node::coordinator) struct Comparison {
    group: GroupId,
    evidence: BTreeMap<NodeId, Evidence>,
    pub(in crate::node::coordinator) verdict: Verdict,
}

impl Comparison {
    /// Collects and judges the digests of a shard's voters.
    pub(in crate::node::coordinator) async fn of(router: &Router, shard: &Shard, run: u64) -> Self {
        let group = shard.group;
        let Some(PinnedReplicas { pin, index, voters }) = pin(router, shard).await else {
            let evidence = BTreeMap::new();
            return Self { group, verdict: Verdict::of(run, 0, &evidence), evidence };
        };
        let ask = |voter| async move {
            let evidence = hash(router, voter, group, pin).await;
            let evidence =
                evidence.inspect_err(|error| tracing::info!(%group, %voter, %error, "hash a replica"));
            (voter, evidence.unwrap_or(Evidence::Missing))
        };
        let evidence = join_all(voters.into_iter().map(ask)).await.into_iter().collect();
        Self { group, verdict: Verdict::of(run, index, &evidence), evidence }
    }

    /// Acts on the verdict. A replica that misses its order gets another one after the next comparison.
    pub(super) async fn enforce(self, router: &Router) {
        let Self { group, evidence, verdict: Verdict { index, outcome, damaged, .. } } = self;
        if outcome == Outcome::Conflict {
            tracing::error!(%group, index, ?evidence, "replicas differ and no majority agrees; none is rebuilt");
            return;
        }
        for node in damaged {
            // A node that knows of its damage is already on its way to repair.
            if evidence[&node] == Evidence::Corrupt {
                continue;
            }
            tracing::error!(%group, index, %node, ?evidence, "a replica differs from the majority");
            metrics::counter!(name::VERIFY_DIVERGED_TOTAL).increment(1);
            if let Err(error) = router.call_worker(node, &FenceReplica { group, index }, deadline()).await {
                tracing::error!(%group, %node, %error, "fence a replica");
            }
        }
    }
}

/// Asks all members at once, so that a silent one costs no time. Only the leader succeeds.
async fn pin(router: &Router, shard: &Shard) -> Option<PinnedReplicas> {
    let request = PinReplicas { group: shard.group };
    let mut calls = FuturesUnordered::new();
    for member in shard.replicas.iter().chain(&shard.outgoing) {
        calls.push(router.call_worker(*member, &request, deadline()));
    }
    loop {
        if let Ok(pinned) = calls.next().await? {
            return Some(pinned);
        }
    }
}

/// Leads a replica through its pinned state. It keeps no progress, so nothing runs on when this is dropped.
async fn hash(router: &Router, voter: NodeId, group: GroupId, pin: PinId) -> Result<Evidence, Error> {
    let (mut digest, mut next) = (Digest::default(), Some(Vec::new()));
    while let Some(from) = next {
        let step = router.call_worker(voter, &HashReplica { group, pin, from }, deadline()).await?;
        let Some(step) = step else { return Ok(Evidence::Corrupt) };
        digest.merge(step.digest);
        next = step.next;
    }
    Ok(Evidence::Digest(digest))
}

fn deadline() -> Instant {
    Instant::now() + REPLICA_CALL_TIMEOUT
}
