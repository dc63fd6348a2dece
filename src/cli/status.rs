//! `quoring status`: the nodes and shards of a `cluster.toml` on this machine, or of the cluster of any node.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use futures_util::{
    StreamExt as _,
    future::{join, try_join},
    stream,
};
use quoring_client::{Client, Server};
use quoring_core::{
    config::Config,
    coordinator::status::{Cluster, single_points::Warning},
};
use serde::Serialize;
use serde_json::{Value, json};

use super::{
    data::{Connection, block_on},
    exit::{Failure, print_line},
    local, show, table,
};
use crate::tools::launcher::{self, Health, Launcher, NodeRole};

/// Time limit for asking one node whether it is ready.
const READY_PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Number of nodes that are asked at the same time.
const MAX_CONCURRENT_PROBES: usize = 64;

/// Show the nodes and the shards, and warn if the loss of a single node would stop the cluster
///
/// Beside a cluster.toml, it shows the nodes of that file with their processes and logs. With --server, or
/// without such a file, it asks a node of any cluster.
#[derive(Debug, Args)]
#[command(
    after_help = "Health is one of: ready, unready (it responds, but cannot serve), unreachable (it does not\n\
    respond), stopped (a node of cluster.toml that has no process).\n\n\
    Examples:\n  quoring status\n  quoring status --json\n  quoring status --server 10.0.0.1:8080"
)]
pub(super) struct Status {
    /// The file that describes the cluster [default: cluster.toml, unless the server is none of its nodes]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

/// The output of `--json`.
#[derive(Serialize)]
struct Document<T> {
    #[serde(flatten)]
    status: T,
    warnings: Vec<Warning>,
}

impl Status {
    pub(super) fn run(self) -> Result<(), Failure> {
        match self.launcher()? {
            Some(launcher) => block_on(self.of_file(&launcher)),
            None => block_on(self.of_server()),
        }
    }

    /// Returns the cluster on this machine, if that is the one to show.
    fn launcher(&self) -> Result<Option<Launcher>, Failure> {
        let has_flag = self.connection.names_server() && self.connection.overrides_server();
        match &self.config {
            Some(_) if has_flag => {
                return Err(Failure::Usage("name the cluster by --config or by --server, not both".into()));
            }
            Some(path) => return local::open(path).map(Some),
            None => {}
        }
        let path = Path::new(Config::DEFAULT_PATH);
        let has_only_settings =
            || launcher::load_for_node(path).is_ok_and(|it| it.initial_coordinators().is_empty());
        if has_flag || !path.exists() || has_only_settings() {
            return Ok(None);
        }
        if !self.connection.names_server() {
            return local::open(path).map(Some);
        }
        // `quoring up --tls` tells users to export the address of one of its nodes.
        let has_server = |launcher: &Launcher| {
            launcher.nodes().iter().any(|node| self.connection.names_local_port(node.port))
        };
        Ok(local::open(path).ok().filter(has_server))
    }

    async fn of_file(&self, launcher: &Launcher) -> Result<(), Failure> {
        let (status, warnings) = join(launcher.status(), launcher.warnings()).await;
        let status = status?;
        if self.json {
            return print_json(&Document { status, warnings });
        }
        show::status(&status)?;
        show::warnings(&warnings)
    }

    async fn of_server(&self) -> Result<(), Failure> {
        let client = self.connection.client()?;
        let (cluster, warnings) = try_join(client.cluster(), client.warnings()).await.map_err(|error| {
            if self.connection.names_server() || error.status().is_some() {
                return error.into();
            }
            Failure::Usage(format!(
                "no cluster.toml here lists nodes, and no node answers at port 7001 or 8080; name a file with \
                 --config, or a node with --server ({error})"
            ))
        })?;
        let nodes = nodes(&client, &cluster).await;
        if self.json {
            let status = json!({ "nodes": nodes, "shards": cluster.shards, "backups": cluster.backups });
            return print_json(&Document { status, warnings });
        }
        let row = |node: &RemoteNode| {
            let (role, health) = (node.role.as_str().to_owned(), node.health.as_str().to_owned());
            vec![role, node.id.clone(), node.addr.clone(), health]
        };
        table::print(&["ROLE", "ID", "ADDR", "HEALTH"], &nodes.iter().map(row).collect::<Vec<_>>())?;
        show::backups_and_shards(&cluster.backups, &cluster.shards)?;
        show::warnings(&warnings)
    }
}

fn print_json(document: &impl Serialize) -> Result<(), Failure> {
    print_line(&serde_json::to_string_pretty(document).expect("texts and numbers"))
}

/// A node whose process is not known, with the members of one whose process is.
#[derive(Serialize)]
struct RemoteNode {
    role: NodeRole,
    id: String,
    addr: String,
    pid: Value,
    log: Value,
    health: Health,
}

/// Returns the members of a cluster, coordinators first. Each is asked at the address that it advertises.
async fn nodes(client: &Client, cluster: &Cluster) -> Vec<RemoteNode> {
    let mut members = BTreeMap::new();
    for (number, addr) in &cluster.coordinators.members {
        members.insert(*number, (NodeRole::Coordinator, format!("coordinator-{number}"), addr));
    }
    for (number, worker) in cluster.workers.iter().filter_map(|worker| Some((worker.node?, worker))) {
        let role = if members.contains_key(&number) { NodeRole::Node } else { NodeRole::Worker };
        members.insert(number, (role, worker.id.to_string(), &worker.addr));
    }
    let probe = async |(role, id, addr): (NodeRole, String, &String)| {
        let health = health(client, addr).await;
        RemoteNode { role, id, addr: addr.clone(), pid: Value::Null, log: Value::Null, health }
    };
    let mut nodes: Vec<_> =
        stream::iter(members.into_values()).map(probe).buffered(MAX_CONCURRENT_PROBES).collect().await;
    nodes.sort_by_key(|node| node.role == NodeRole::Worker);
    nodes
}

async fn health(client: &Client, addr: &str) -> Health {
    let Ok(server) = addr.parse::<Server>() else { return Health::Unreachable };
    // The check needs no token, and another program may have that address on this side of the network.
    let node = client.at(server.with_tls(client.server().is_secure()), READY_PROBE_TIMEOUT).with_token(None);
    match node.ready().await {
        Ok(()) => Health::Ready,
        Err(error) if error.status().is_some() => Health::Unready,
        Err(_) => Health::Unreachable,
    }
}
