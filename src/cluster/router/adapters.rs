//! The router as the way to the participants of transactions, and to the change logs of watches.

use futures_util::future::BoxFuture;
use quoring_api::{
    changes::Scope,
    command::Reply,
    error::Error,
    ids::{GroupId, KeyRange},
    transaction::Step,
};
use tokio::time::Instant;

use super::{
    across::txn::{Participants, Transactions},
    state::Router,
    watch::{Feeds, Watchable},
};
use crate::{cluster::rpc::shard::Covered, runtime::read_cell::WithoutLeases as _};

impl Participants for Router {
    async fn step(&self, step: Step, deadline: Instant) -> Result<(Reply, Option<Covered>), Error> {
        let (reply, covered) = self.propose_step(step, deadline).await?;
        Ok((reply.without_leases(), covered))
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
