//! The released ways to query and to write a shard. They return each cell as it was written.

use std::borrow::Borrow;

use quoring_api::{
    command::{Command, Query, Reply},
    error::Error,
    ids::Epoch,
};
use tokio::time::Instant;

use crate::{
    cluster::{
        consensus::host::Host,
        replica::{ShardReplica, local},
        router::{
            Router, Target,
            across::{
                Shards,
                batch::WriteError,
                txn::{Decision, Participants, Transaction, run_extended},
            },
        },
        rpc::shard::{Consistency, Covered, QueryResponse, ShardQuery},
    },
    runtime::read_cell::WithoutLeases as _,
};

#[doc(hidden)]
impl Router {
    pub async fn write(&self, command: Command, deadline: Instant) -> Result<Reply, Error> {
        Shards::write(self, command, deadline).await
    }

    pub async fn write_covered(
        &self,
        command: Command,
        deadline: Instant,
    ) -> Result<(Reply, Option<Covered>), Error> {
        Shards::write_covered(self, command, deadline).await
    }

    pub async fn query(
        &self,
        target: Target<'_>,
        query: Query,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<QueryResponse, Error> {
        Shards::query(self, target, query, consistency, deadline).await
    }

    pub async fn query_covered(
        &self,
        target: Target<'_>,
        query: Query,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<(QueryResponse, Option<Covered>), Error> {
        Shards::query_covered(self, target, query, consistency, deadline).await
    }
}

pub async fn query(
    host: &Host,
    replica: (ShardReplica, Epoch),
    request: ShardQuery<impl Borrow<Query>>,
    deadline: Instant,
) -> Result<QueryResponse, Error> {
    Ok(query_covered(host, replica, request, deadline).await?.0)
}

pub async fn query_covered(
    host: &Host,
    replica: (ShardReplica, Epoch),
    request: ShardQuery<impl Borrow<Query>>,
    deadline: Instant,
) -> Result<(QueryResponse, Covered), Error> {
    let ShardQuery { consistency, key_range, query, confirmation } = request;
    let query = &query.borrow().clone().into();
    let request = ShardQuery { consistency, key_range, query, confirmation };
    let (response, covered) = local::answer(host, replica, request, deadline).await?;
    Ok((response.plain()?.without_leases(), covered))
}

pub async fn run<S: Participants>(
    shards: S,
    transaction: Transaction,
    deadline: Instant,
) -> Result<Decision, WriteError> {
    Ok(run_extended(shards, transaction.into(), deadline).await?.rows)
}
