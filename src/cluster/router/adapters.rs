//! The router as the way to the participants of transactions, and to the change logs of watches.

use futures_util::future::BoxFuture;
use quoring_api::{
    changes::Scope,
    command::Reply,
    error::Error,
    ids::{GroupId, KeyRange},
    transaction::Step,
};
use quoring_core::{
    additions::{AddedQuery, AnyReply, AnyResult},
    shard::{
        ranges::Extension,
        request::{Answer, Query, Response},
    },
};
use tokio::time::Instant;

use super::{
    across::txn::{Participants, Transactions, plain_reply},
    requests::Target,
    state::Router,
    watch::{Feeds, Watchable},
};
use crate::{
    cluster::rpc::shard::{Consistency, Covered},
    runtime::read_cell::WithoutLeases as _,
};

impl Participants for Router {
    async fn step(&self, step: Step, deadline: Instant) -> Result<(Reply, Option<Covered>), Error> {
        plain_reply(self.send_step(step, Extension::default(), deadline).await?)
    }

    async fn extended_step(
        &self,
        step: Step,
        extension: Extension,
        deadline: Instant,
    ) -> Result<(AnyReply, Option<Covered>), Error> {
        self.send_step(step, extension, deadline).await.map(|(response, covered)| (response.into(), covered))
    }

    async fn send_step(
        &self,
        step: Step,
        extension: Extension,
        deadline: Instant,
    ) -> Result<(Response, Option<Covered>), Error> {
        let (reply, covered) = self.propose_step(step, extension, deadline).await?;
        Ok((reply.without_leases(), covered))
    }

    async fn added_query(
        &self,
        target: Target<'_>,
        query: AddedQuery,
        deadline: Instant,
    ) -> Result<(AnyResult, Option<Covered>), Error> {
        self.send_read(target, query.into(), deadline).await.map(|(answer, covered)| (answer.into(), covered))
    }

    async fn send_read(
        &self,
        target: Target<'_>,
        query: Query,
        deadline: Instant,
    ) -> Result<(Answer, Option<Covered>), Error> {
        let (response, covered) = self.send_query(target, query, Consistency::Linearizable, deadline).await?;
        Ok((response.result.without_leases(), covered))
    }

    fn has_journals(&self) -> bool {
        self.0.links.cluster_version() >= Some(quoring_api::format::ClusterVersion::JOURNALS)
    }

    fn leads_shard(&self, shard: GroupId) -> bool {
        self.leads(shard)
    }

    fn transactions(&self) -> &Transactions {
        &self.0.transactions
    }

    fn spawn(&self, work: BoxFuture<'static, ()>) {
        self.tasks().spawn("go on after a request", work);
    }
}

impl Watchable for Router {
    async fn subscribe(
        &self,
        shard: (GroupId, KeyRange),
        scope: Scope,
        deadline: Instant,
    ) -> Result<bool, Error> {
        self.propose_subscription(shard, scope, None, deadline).await
    }

    fn feeds(&self) -> &Feeds {
        &self.0.feeds
    }

    fn router(&self) -> Option<&Router> {
        Some(self)
    }
}
