//! Requests to the shard of a Consul datacenter.

use quoring_api::error::Error;
use quoring_core::shard::{
    consul::{self, Answer, Change, Read, Write},
    request::{self, Query, Request, Response},
};
use tokio::time::Instant;

use super::{
    requests::{ShardRequest, Target},
    shard_ref::ShardRef,
    state::Router,
};
use crate::cluster::rpc::shard::{Consistency, UNEXPECTED_REPLY};

impl Router {
    /// Changes a datacenter. Only a write whose repeat does no harm is sent again after an unknown outcome.
    pub async fn write_consul(&self, write: Write, deadline: Instant) -> Result<Answer, Error> {
        let row = consul::row(&write.datacenter);
        let may_repeat = matches!(write.change, Change::Renew(_) | Change::Destroy(_) | Change::Expire(..));
        let body = Request::Consul(write).encode();
        let request = if may_repeat { ShardRequest::Ending(body) } else { ShardRequest::Write(body, false) };
        match self.attempt(ShardRef::Row(&row), &request, deadline).await?.into_response()? {
            (Response::Consul(answer), _) => Ok(answer),
            _ => Err(Error::Unknown(UNEXPECTED_REPLY.into())),
        }
    }

    /// Reads a datacenter, linearizably.
    pub async fn read_consul(&self, read: Read, deadline: Instant) -> Result<Answer, Error> {
        let (row, query) = (consul::row(&read.datacenter), Query::Consul(read));
        match self.send_query(Target::Row(&row), query, Consistency::Linearizable, deadline).await?.0.result {
            request::Answer::Consul(answer) => Ok(answer),
            _ => Err(Error::Unavailable(UNEXPECTED_REPLY.into())),
        }
    }
}
