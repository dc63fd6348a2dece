//! Chooses the nodes for `--etcd-servers`, and checks them as the apiserver will meet them.

use std::{io, path::Path, time::Duration};

use futures_util::future::join_all;
use quoring_client::{Client, Server};
use quoring_core::shard::etcd;
use tokio::time::timeout;
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    cli::exit::Failure,
    runtime::tls::{ClientFiles, asks_for_certificate, client_config},
};

/// An apiserver opens about 60 connections to each endpoint, so it gets no more endpoints than its shard has
/// replicas, or than this.
const USUAL_ENDPOINTS: usize = 3;

/// Returns all nodes, and how many of them to use. The keyspace's replicas come first, because they save a
/// hop and lie in different zones. The order of the others differs between keyspaces, which spreads them.
pub(super) async fn candidates(client: &Client, keyspace: &str) -> Result<(Vec<Server>, usize), Failure> {
    let replicas = client.locate(&etcd::row(keyspace)).await?.replicas;
    let (workers, mut nodes) = (client.cluster().await?.workers, client.nodes().await?);
    nodes.sort_by_cached_key(|node| {
        let is_replica = workers.iter().any(|it| it.addr == node.host_port() && replicas.contains(&it.id));
        (!is_replica, xxh3_64(format!("{keyspace} {node}").as_bytes()))
    });
    Ok((nodes, replicas.len().max(USUAL_ENDPOINTS)))
}

/// Returns the nodes that `ca` verifies. A node that ignores certificates fails the check if `must_ask` is
/// set: it would refuse the tenant, or serve it the keyspace `default`.
pub(super) async fn verified(
    nodes: &[Server],
    ca: &Path,
    must_ask: bool,
    within: Duration,
) -> Result<Vec<Server>, Failure> {
    let config = client_config(ClientFiles { ca: Some(ca), identity: None })
        .map_err(|error| Failure::Failed(error.to_string()))?;
    let probes =
        nodes.iter().map(|node| timeout(within, asks_for_certificate(node.host_port(), config.clone())));
    let (mut good, mut faults) = (Vec::new(), Vec::new());
    for (node, asks) in nodes.iter().zip(join_all(probes).await) {
        match asks.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            Ok(false) if must_ask => {
                return Err(Failure::Failed(format!(
                    "{node} asks for no client certificate, so none can choose a keyspace there; start every \
                     node with --tls-client-auth optional (client_auth under [tls]), and let proxies pass TLS through"
                )));
            }
            Ok(_) => good.push(node.clone()),
            Err(error) => faults.push(format!("{node}: {error}")),
        }
    }
    if good.is_empty() {
        let (ca, why) = (ca.display(), faults.first().map_or("no node has an https URL", String::as_str));
        return Err(Failure::Failed(format!(
            "no node passes a handshake with {ca} ({why}); check --dir, and that this machine reaches the nodes' URLs"
        )));
    }
    faults.iter().for_each(|fault| tracing::warn!("the flags omit {fault}"));
    Ok(good)
}
