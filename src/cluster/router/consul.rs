//! Requests to the shard of a Consul datacenter.

use quoring_api::{error::Error, format};
use quoring_core::{
    additions::{
        AddedProposal, AddedQuery, AddedReply, AddedResult, AnyProposal, AnyQuery, AnyReply, AnyResult,
    },
    shard::consul::{self, Answer, Change, Read, Write},
};
use tokio::time::Instant;

use super::{
    requests::{ShardReply, ShardRequest, Target},
    shard_ref::ShardRef,
    state::Router,
};
use crate::cluster::rpc::shard::{Consistency, UNEXPECTED_REPLY};

impl Router {
    /// Changes a datacenter. Only a write whose repeat does no harm is sent again after an unknown outcome.
    pub async fn write_consul(&self, write: Write, deadline: Instant) -> Result<Answer, Error> {
        let row = consul::row(&write.datacenter);
        let may_repeat = matches!(write.change, Change::Renew(_) | Change::Destroy(_) | Change::Expire(..));
        let proposal: AnyProposal = AnyProposal::Added(AddedProposal::Consul(write));
        let body = format::encode_plain(&proposal, &[]).into();
        drop(proposal);
        let request = if may_repeat { ShardRequest::Ending(body) } else { ShardRequest::Write(body, false) };
        if let ShardReply::Command(reply, _) = self.attempt(ShardRef::Row(&row), &request, deadline).await?
            && let Ok(AnyReply::Added(AddedReply::Consul(answer))) = postcard::from_bytes(&reply)
        {
            return Ok(answer);
        }
        Err(Error::Unknown(UNEXPECTED_REPLY.into()))
    }

    /// Reads a datacenter, linearizably.
    pub async fn read_consul(&self, read: Read, deadline: Instant) -> Result<Answer, Error> {
        let (row, query) = (consul::row(&read.datacenter), AnyQuery::Added(AddedQuery::Consul(read)));
        match self.send_query(Target::Row(&row), query, Consistency::Linearizable, deadline).await?.0.result {
            AnyResult::Added(AddedResult::Consul(answer)) => Ok(answer),
            _ => Err(Error::Unavailable(UNEXPECTED_REPLY.into())),
        }
    }
}
