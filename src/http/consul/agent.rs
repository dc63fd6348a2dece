//! What Consul's clients ask about the server before they use it.

use quoring_api::error::Error;
use quoring_core::shard::consul::{Access, Question, Read};
use serde_json::{Value, json};

use super::datacenter::{self, Datacenter, NODE};
use crate::http::{
    error::Problem,
    routing::{
        request::Call,
        response::{self, Response},
    },
};

/// The version of Consul whose API is served. Programs choose their requests by it.
const CONSUL_VERSION: &str = "1.7.3";
/// The `Status` of a member that is alive.
const ALIVE: u8 = 1;

/// `GET /v1/agent/self`
pub(super) async fn describe(call: Call) -> Result<Response, Problem> {
    let datacenter = Datacenter::of(&call)?.name;
    let config = json!({
        "Datacenter": datacenter,
        "NodeName": NODE,
        "NodeID": call.backend().cluster()?,
        "Server": true,
        "Version": CONSUL_VERSION,
        "Revision": concat!("quoring-", env!("CARGO_PKG_VERSION")),
    });
    // `consul info`, which is a common health check, prints these.
    let stats = json!({ "build": { "version": CONSUL_VERSION }, "consul": { "server": "true" } });
    let member = member(&call, &datacenter);
    response::json(&json!({ "Config": config, "Member": member, "Meta": {}, "Stats": stats }))
}

/// `GET /v1/agent/members`
pub(super) async fn members(call: Call) -> Result<Response, Problem> {
    response::json(&[member(&call, &Datacenter::of(&call)?.name)])
}

/// Describes the only member, with the address of the answering node. Vault takes that for its own address.
fn member(call: &Call, datacenter: &str) -> Value {
    let identity = call.gateway.node.identity();
    let (host, port) = identity.addr.rsplit_once(':').unwrap_or_default();
    json!({
        "Name": NODE,
        "Addr": host.trim_matches(['[', ']']),
        "Port": port.parse::<u16>().unwrap_or(0),
        "Status": ALIVE,
        "Tags": { "role": "consul", "dc": datacenter, "build": CONSUL_VERSION, "vsn": "2", "port": port },
    })
}

/// `GET /v1/status/peers`
pub(super) async fn peers(call: Call) -> Result<Response, Problem> {
    let (row, map) = (Datacenter::of(&call)?.table, call.backend().require_map()?);
    let replicas =
        map.shard_at(map.partitioner().position(&row)).into_iter().flat_map(|(_, it)| &it.replicas);
    response::json(&replicas.filter_map(|node| Some(&map.workers.get(node)?.addr)).collect::<Vec<_>>())
}

/// `GET /v1/catalog/datacenters`
pub(super) async fn datacenters(call: Call) -> Result<Response, Problem> {
    response::json(&datacenter::serving_map(call.backend())?.all_settings().consul_datacenters)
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
