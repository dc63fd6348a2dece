//! What Consul's clients ask about the server before they use it.

use quoring_api::error::Error;
use quoring_core::shard::consul::{Access, Question, Read};
use serde_json::json;

use super::datacenter::{self, Datacenter, NODE};
use crate::http::{
    error::Problem,
    routing::{
        request::Call,
        response::{self, Response},
    },
};

/// `GET /v1/agent/self`
pub(super) async fn describe(call: Call) -> Result<Response, Problem> {
    response::json(&json!({ "Config": { "Datacenter": Datacenter::of(&call)?.name, "NodeName": NODE } }))
}

/// `GET /v1/catalog/datacenters`
pub(super) async fn datacenters(call: Call) -> Result<Response, Problem> {
    response::json(
        &datacenter::serving_map(call.backend())?.settings.consul_datacenters().collect::<Vec<_>>(),
    )
}

/// `GET /v1/status/leader`. Only a read shows that the leader which this node knows still has a majority.
pub(super) async fn leader(call: Call) -> Result<Response, Problem> {
    let (Datacenter { name, table }, backend) = (Datacenter::of(&call)?, call.backend());
    let read = Read::new(&name, Access::default(), Question::Transact(Vec::new()), 0);
    backend.read_consul(read, call.deadline).await?;
    let (leader, map) = (backend.locate(&table)?.leader, backend.require_map()?);
    let leader = leader.and_then(|leader| map.workers.get(&leader));
    response::json(&leader.ok_or_else(|| Error::Unavailable("the shard has no leader".into()))?.addr)
}
