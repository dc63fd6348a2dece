//! Chooses the replicas that keep a shard's inventory, and leads them through their comparisons.

use std::{collections::BTreeSet, time::Duration};

use futures_util::future::join_all;
use quoring_api::{error::Error, format::ClusterVersion, ids::NodeId};
use tokio::time::Instant;

use crate::{
    cluster::{
        peer::Peer,
        router::Router,
        rpc::backup::{ComparePin, Compared},
    },
    runtime::backup::Pacer,
};

/// The replicas of a shard that keep its inventory. One is left after a failure or a move.
const INVENTORY_COPIES: usize = 2;

/// Time limit for one step.
const COMPARISON_STEP_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Comparers<'r> {
    router: &'r Router,
    pacer: Pacer,
    /// The members that have failed during this backup.
    failed: BTreeSet<NodeId>,
}

impl<'r> Comparers<'r> {
    pub(super) fn new(router: &'r Router, pacer: Pacer) -> Self {
        Self { router, pacer, failed: BTreeSet::new() }
    }

    /// Returns the number of the unchanged cells, and the members that can send the others.
    pub(super) async fn compare(
        &mut self,
        request: ComparePin,
        mut members: Vec<NodeId>,
    ) -> Option<(u64, Vec<NodeId>)> {
        self.router.map().filter(|map| map.settings.version >= ClusterVersion::LARGE_SHARDS)?;
        // The choice must not follow the leader, and must be the same for a split's child.
        members.retain(|member| !self.failed.contains(member));
        members.sort_unstable();
        members.truncate(INVENTORY_COPIES);
        let results = join_all(members.iter().map(|member| self.lead(*member, request))).await;
        let (mut unchanged, mut senders) = (None, Vec::new());
        for (member, result) in members.into_iter().zip(results) {
            match result {
                Ok(Compared::Unchanged(cells)) if *unchanged.get_or_insert(cells) == cells => {
                    senders.push(member)
                }
                Ok(Compared::Unchanged(_)) => {
                    tracing::warn!(shard = %request.group, "two replicas have found different changes");
                    return None;
                }
                Ok(_) => {}
                Err(error) => {
                    tracing::info!(shard = %request.group, node = %member, %error, "take the inventory of a shard");
                    self.failed.insert(member);
                }
            }
        }
        Some((unchanged?, senders))
    }

    async fn lead(&self, member: NodeId, request: ComparePin) -> Result<Compared, Error> {
        loop {
            let began = Instant::now();
            match self
                .router
                .call_node(&Peer::Node(member), &request, began + COMPARISON_STEP_TIMEOUT)
                .await?
            {
                Compared::Partly => self.pacer.after_comparing(began).await,
                result => return Ok(result),
            }
        }
    }
}
