//! Requests about the cluster itself: its workers, its ring, and nodes that join or leave.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    net::{IpAddr, SocketAddr},
};

use hyper::StatusCode;
use quoring_api::{
    bodies::{
        cluster::{
            AnyLedArcs, Draining, Labels, ListedNode, NodeList, Role, RowLocation, Split, Target, Targets,
            TimeReset,
        },
        diagnosis::{Finding, Zones},
        status::LinkedCluster,
    },
    ids::{GroupId, NodeId, Position, WorkerId},
};
use quoring_core::coordinator::command::Operation;
use schemars::JsonSchema;
use serde::Serialize;

use super::{inspect, plans};
use crate::{
    cluster::rpc::{
        coordinator::{DrainWorker, GetCluster, ListWorkers, Ping, RemoveWorker, SplitShard},
        merge::MergeShards,
        plans::DryRun,
    },
    http::{
        backend,
        dialed::Dialed,
        error::{Kind, Problem},
        input::birth,
        input::{names::check_name, params::host_and_port},
        routing::{
            access::authorize,
            request::Call,
            response::{self, Response},
            route::Needs,
        },
    },
    runtime::build::{BUILD, Build},
};

/// `GET` and `POST /ping`: registers a worker at the caller's own address.
pub(crate) async fn ping(call: Call) -> Result<Response, Problem> {
    let params = call.params()?;
    let id = worker_id(params.required("id")?)?;
    let port = port(params.required("port")?)?;
    let addr = address(call.client.ip(), port);
    call.backend().coordinate(Ping { id, addr }, call.deadline).await?;
    Ok(response::text("OK"))
}

/// `GET /workers`: the number of active workers, then one worker a line.
pub(crate) async fn workers(call: Call) -> Result<Response, Problem> {
    let workers = call.backend().coordinate(ListWorkers, call.deadline).await?;
    let mut lines = format!("{}\n", workers.len());
    for worker in workers {
        // Writing to a String cannot fail.
        let _ = writeln!(lines, "{},{}", worker.id, worker.addr);
    }
    Ok(response::text(lines))
}

/// The state of the cluster, with what the gateway adds to it.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Cluster", transform = quoring_api::schema::open)]
pub(crate) struct ClusterStatus {
    #[serde(flatten)]
    released: LinkedCluster,
    /// The binary of the node that answers. A node of version 0.1.0 omits this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    build: Option<Build>,
    /// What is wrong, as in `GET /cluster/diagnosis`. An older node omits this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    findings: Option<Vec<Finding>>,
    #[serde(flatten)]
    zones: Zones,
}

/// `GET /cluster`.
pub(crate) async fn status(call: Call) -> Result<Response, Problem> {
    let (cluster, diagnosis) =
        tokio::join!(call.backend().coordinate(GetCluster, call.deadline), call.gateway.diagnose());
    let mut cluster = cluster?;
    let (findings, zones) = diagnosis.ok().map(|it| (it.findings.clone(), it.zones.clone())).unzip();
    let ((), index) = tokio::join!(super::load::add_to(&mut cluster, &call), super::index::progress(&call));
    let warnings = findings.iter().flatten().filter_map(Finding::warning).collect();
    let released = LinkedCluster { cluster, urls: call.gateway.node.public_urls(), warnings, index };
    response::json(&ClusterStatus {
        released,
        build: Some(BUILD),
        findings,
        zones: zones.unwrap_or_default(),
    })
}

/// `GET /ring`: where a row, or a key, lives.
pub(crate) async fn ring(call: Call) -> Result<Response, Problem> {
    let params = call.params()?;
    let row = match (params.get("key")?, params.get("row")?) {
        (Some(row), None) | (None, Some(row)) => row,
        _ => return Err(Problem::invalid("specify either 'key' or 'row'")),
    };
    check_name(row)?;
    let location = call.backend().locate(row)?;
    let map = call.backend().require_map()?;
    let name = |node: &NodeId| map.workers.get(node).map(|worker| worker.id.clone());
    response::sorted_json(&RowLocation {
        position: location.position,
        shard: location.group,
        leader: location.leader.as_ref().and_then(name),
        replicas: location.replicas.iter().filter_map(name).collect(),
    })
}

/// `GET /ring/led`: the arcs whose requests this node does not forward.
pub(crate) async fn led_arcs(call: Call) -> Result<Response, Problem> {
    let map = call.backend().require_map()?;
    let led = map.arcs().filter(|(_, shard)| call.backend().leads(shard.group));
    response::json(&AnyLedArcs::new(map.partitioner(), led.map(|(arc, _)| arc).collect()))
}

/// `GET /nodes`: where clients reach the nodes. This node's own map answers, so a client learns of the other
/// nodes even while the coordinators are down. Workers come first, because they save a hop.
pub(crate) async fn nodes(call: Call) -> Result<Response, Problem> {
    let (map, mut urls) = (call.backend().require_map()?, call.gateway.node.public_urls());
    // A published port of the host is of no use in another container, which reaches the advertised address.
    if let Some(dialed) = Dialed::of_request(&call.parts.headers, false) {
        urls.retain(|_, url| dialed.may_reach(url));
    }
    let workers = map.workers.values().map(|worker| (&worker.addr, worker.zone.clone()));
    let others = map.coordinators.iter().filter(|(node, _)| !map.workers.contains_key(node));
    let nodes =
        workers.chain(others.map(|(_, coordinator)| (&coordinator.addr, None))).map(|(addr, zone)| {
            let mut node = ListedNode::new(addr.clone(), urls.remove(addr));
            node.zone = zone;
            node
        });
    let mut list = NodeList::new(nodes.collect());
    list.cluster = Some(map.cluster);
    list.zone = call.backend().router().and_then(|router| map.workers.get(&router.me())?.zone.clone());
    response::json(&list)
}

/// `POST /cluster/workers/{id}/drain`.
pub(crate) async fn drain(call: Call) -> Result<Response, Problem> {
    set_draining(call, true).await
}

/// `DELETE /cluster/workers/{id}/drain`.
pub(crate) async fn undrain(call: Call) -> Result<Response, Problem> {
    set_draining(call, false).await
}

async fn set_draining(mut call: Call, draining: bool) -> Result<Response, Problem> {
    let [name] = call.take_names()?;
    let id = worker_id(&name)?;
    if call.is_dry_run {
        return plans::of_operation(
            &call,
            if draining { Operation::Drain(id) } else { Operation::Undrain(id) },
        )
        .await;
    }
    call.backend().coordinate(DrainWorker { id: id.clone(), draining }, call.deadline).await?;
    let mut response = response::sorted_json(&Draining { id, draining })?;
    *response.status_mut() = StatusCode::ACCEPTED;
    Ok(response)
}

/// `POST /cluster/shards/{id}/split`.
pub(crate) async fn split(mut call: Call) -> Result<Response, Problem> {
    let [name] = call.take_names()?;
    let shard = shard_id(&name)?;
    let at = call.params()?.get("at")?.map(position).transpose()?;
    let at = super::preparation::wait(&call, shard, at).await?;
    if call.is_dry_run {
        return plans::of_operation(&call, Operation::Split(shard, at)).await;
    }
    let (child, at) = call.backend().coordinate(SplitShard { group: shard, at }, call.deadline).await?;
    let mut response = response::sorted_json(&Split { id: shard, into: child, at })?;
    *response.status_mut() = StatusCode::ACCEPTED;
    Ok(response)
}

/// `POST /cluster/shards/{id}/merge`.
pub(crate) async fn merge(mut call: Call) -> Result<Response, Problem> {
    let [name] = call.take_names()?;
    let operation = MergeShards { group: shard_id(&name)?, epoch: None };
    if call.is_dry_run {
        return plans::of_operation(&call, Operation::Merge(operation.group)).await;
    }
    response::json(&call.backend().coordinate(operation, plans::merge_deadline(&call)).await?)
}

/// `POST /cluster/shards/{id}/time`.
pub(crate) async fn reset_time(mut call: Call) -> Result<Response, Problem> {
    let [name] = call.take_names()?;
    let shard = shard_id(&name)?;
    if call.is_dry_run {
        return plans::dry_run(
            &call,
            &format!("set back the time of shard {shard}"),
            DryRun::ResetTime(shard),
        )
        .await;
    }
    let set_back_ms = call.backend().reset_time(shard, call.deadline).await?;
    response::json(&TimeReset { id: shard, set_back_ms })
}

/// `DELETE /cluster/workers/{id}`.
pub(crate) async fn remove(mut call: Call) -> Result<Response, Problem> {
    let [name] = call.take_names()?;
    let id = worker_id(&name)?;
    if call.is_dry_run {
        return plans::of_operation(&call, Operation::Remove(id)).await;
    }
    call.backend().coordinate(RemoveWorker { id }, call.deadline).await?;
    Ok(response::text("OK"))
}

/// `POST /cluster/join`.
pub(crate) async fn join(call: Call) -> Result<Response, Problem> {
    let addr = host_and_port(call.params()?.required("addr")?)?;
    if call.is_dry_run {
        // The right to join shows nothing of the cluster.
        authorize(&call.caller, Needs::Observe, &[])?;
        return plans::dry_run(&call, &format!("add the worker at {addr}"), DryRun::Join(addr)).await;
    }
    backend::bound(call.deadline, backend::unknown, call.gateway.node.join(addr, call.deadline)).await?;
    Ok(response::text("OK"))
}

/// `GET /metrics`.
pub(crate) async fn metrics(call: Call) -> Result<Response, Problem> {
    let gateway = call.gateway;
    let measured = crate::runtime::tasks::spawn_blocking(move || {
        gateway.node.update_metrics();
        crate::runtime::metrics::render(&gateway.prometheus)
    });
    let text = measured.await.map_err(|error| Problem::new(Kind::Unavailable, error.to_string()))?;
    Ok(response::with_content_type("text/plain; version=0.0.4; charset=utf-8", text))
}

/// `GET /metrics/targets`: all nodes, for Prometheus' `http_sd_configs`. This node's own map answers, so the
/// list is there when the coordinators are not. Without a map it answers 503, and Prometheus keeps its list.
pub(crate) async fn targets(call: Call) -> Result<Response, Problem> {
    let map = call.backend().map();
    let map = map.ok_or_else(|| Problem::new(Kind::Unavailable, "this node has not joined a cluster yet"))?;
    let mut labels = BTreeMap::new();
    let mut zones = map.options().coordinator_zones();
    for (node, coordinator) in &map.coordinators {
        labels.insert(&coordinator.addr, Labels { role: Role::Coordinator, zone: zones.remove(node) });
    }
    for (node, worker) in &map.workers {
        let role = if map.coordinators.contains_key(node) { Role::Node } else { Role::Worker };
        // To Prometheus, an empty label is none.
        labels.insert(&worker.addr, Labels { role, zone: Some(worker.zone.clone().unwrap_or_default()) });
    }
    let target = |(addr, labels): (&String, _)| Target { targets: vec![addr.clone()], labels };
    response::sorted_json(&Targets(labels.into_iter().map(target).collect()))
}

/// `GET /healthz`: a response is all it takes to show that the process lives.
pub(crate) async fn healthz(call: Call) -> Result<Response, Problem> {
    let mut response = response::text("OK");
    birth::tell_time(response.headers_mut(), call.backend().clock());
    Ok(response)
}

/// `GET /readyz`.
pub(crate) async fn readyz(call: Call) -> Result<Response, Problem> {
    let node = &call.gateway.node;
    let checked = match call.params()?.get("check")? {
        None | Some("ready") => node.ready().map(|()| Vec::new()),
        Some("caught-up") => node.sound().and_then(|()| node.caught_up()).map(|()| Vec::new()),
        Some("safe-to-stop") => {
            node.can_restart().await.and_then(|()| node.safe_to_stop()).map(|()| node.stop_warnings())
        }
        Some("connected") => inspect::check_connected(&call).await.and(node.ready()).map(|()| Vec::new()),
        Some("linearizable") => {
            inspect::check_linearizable(&call).await.and(node.ready()).map(|()| Vec::new())
        }
        Some(_) => {
            return Err(Problem::invalid(
                "'check' must be 'ready', 'caught-up', 'safe-to-stop', 'connected' or 'linearizable'",
            ));
        }
    };
    let warnings = checked.map_err(|why| Problem::new(Kind::Unavailable, why))?;
    let lines: String =
        node.warning().iter().chain(&warnings).map(|line| format!("warning: {line}\n")).collect();
    Ok(response::text(if lines.is_empty() { "OK".to_owned() } else { format!("OK\n{lines}") }))
}

fn worker_id(text: &str) -> Result<WorkerId, Problem> {
    text.parse().map_err(|error: quoring_api::ids::InvalidWorkerId| Problem::invalid(error.to_string()))
}

fn shard_id(text: &str) -> Result<GroupId, Problem> {
    match text.parse::<u64>() {
        Ok(number) if number > 0 && text.bytes().all(|byte| byte.is_ascii_digit()) => Ok(GroupId(number)),
        _ => Err(Problem::invalid("a shard id is a positive integer; GET /cluster lists them")),
    }
}

fn position(text: &str) -> Result<Position, Problem> {
    text.parse()
        .map_err(|error: quoring_api::ids::InvalidPosition| Problem::invalid(format!("'at': {error}")))
}

fn port(text: &str) -> Result<u16, Problem> {
    match text.parse::<u16>() {
        Ok(port) if port > 0 && text.bytes().all(|byte| byte.is_ascii_digit()) => Ok(port),
        _ => Err(Problem::invalid("'port' must be 1 to 65535")),
    }
}

/// Formats `ip:port`, with an IPv6 address in brackets. An IPv4-mapped IPv6 address is shown as IPv4.
fn address(ip: IpAddr, port: u16) -> String {
    SocketAddr::new(ip.to_canonical(), port).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_written_as_urls_want_them() {
        for (ip, written) in [
            ("10.0.0.7", "10.0.0.7:8001"),
            ("::ffff:10.0.0.7", "10.0.0.7:8001"),
            ("::1", "[::1]:8001"),
            ("fe80::1", "[fe80::1]:8001"),
        ] {
            assert_eq!(address(ip.parse().unwrap(), 8001), written);
        }
    }

    #[test]
    fn ports_are_numbers_of_their_range() {
        assert_eq!(port("1").unwrap(), 1);
        assert_eq!(port("65535").unwrap(), 65_535);
        for bad in ["", "0", "65536", "-1", "+80", "8 0", "80.0", "http", "٣"] {
            assert!(port(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn shards_and_positions_are_numbers_of_their_kind() {
        assert_eq!(shard_id("17").unwrap(), GroupId(17));
        for bad in ["", "0", "-1", "+1", "1.5", "x", "18446744073709551616"] {
            assert!(shard_id(bad).is_err(), "{bad}");
        }
        assert_eq!(position("00000000000000fF").unwrap(), Position(255));
        for bad in ["", "0", "+000000000000001", "0x00000000000001", "00000000000000001", "000000000000000g"]
        {
            assert!(position(bad).is_err(), "{bad}");
        }
    }
}
