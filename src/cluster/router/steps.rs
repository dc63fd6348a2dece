//! The router as the way to the participants of transactions.

use futures_util::future::BoxFuture;
use quoring_api::{command::Reply, error::Error, transaction::Step};
use tokio::time::Instant;

use super::{
    across::txn::{Participants, Transactions},
    state::Router,
};
use crate::cluster::{
    replica::{Shards, injected::TxnBug},
    rpc::shard::Covered,
};

impl Participants for Router {
    async fn step(&self, mut step: Step, deadline: Instant) -> Result<(Reply, Option<Covered>), Error> {
        match (Shards::of(&self.0.host).bug.get(), &mut step) {
            (Some(TxnBug::NoRefusalMark), Step::Commit { others, .. }) => others.is_locked = false,
            (Some(TxnBug::ForgetsEarly), Step::Resolve { id, is_committed: true, .. }) => {
                Box::pin(self.propose_step(Step::Forget(vec![*id]), deadline)).await?;
            }
            _ => {}
        }
        self.propose_step(step, deadline).await
    }

    fn transactions(&self) -> &Transactions {
        &self.0.transactions
    }

    fn spawn(&self, work: BoxFuture<'static, ()>) {
        self.tasks().spawn("finish a transaction", work);
    }
}
