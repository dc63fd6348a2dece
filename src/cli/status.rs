//! `quoring status`: the nodes and shards of a `cluster.toml` on this machine, or of the cluster of any node.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use futures_util::{
    StreamExt as _,
    future::{join3, join4},
    stream,
};
use hyper::StatusCode;
use quoring_api::{
    bodies::{
        backups::ScheduleStatus,
        diagnosis::{Diagnosis, Finding, NodeState, Severity, Zones},
        standby::StandbyStatus,
    },
    secret::LOCAL_TOKEN_FILE,
    text::printable,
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
    hints, local, show, table,
};
use crate::{
    cluster::{
        diagnosis::kinds::{COORDINATORS_AT_RISK, NO_COORDINATOR_LEADER, SHARDS_AT_RISK},
        error_text::AtRisk,
    },
    tools::launcher::{self, Health, Launcher, NodeRole},
};

/// Time limit for asking one node whether it is ready.
const READY_PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Number of nodes that are asked at the same time.
const MAX_CONCURRENT_PROBES: usize = 64;

/// Show the nodes and shards, their problems, and how to fix them
///
/// In a directory with a cluster.toml, the command shows that file's nodes with their processes and logs.
/// With --server, or without that file, it asks a running node. One surviving node is enough.
#[derive(Debug, Args)]
#[command(
    after_help = "Health is one of: ready, unready (it responds, but cannot serve), unreachable (it does not \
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
struct Document<'a, T> {
    #[serde(flatten)]
    status: T,
    warnings: Vec<Warning>,
    findings: &'a [Finding],
    #[serde(flatten)]
    zones: &'a Zones,
    /// Null without the coordinators, and for an older node.
    backup_schedule: Option<ScheduleStatus>,
    /// Null unless the cluster is or was a standby.
    standby: Option<StandbyStatus>,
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
            || launcher::read_node_config(path).is_ok_and(|it| it.initial_coordinators().is_empty());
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
        let (status, diagnosis, schedule, standby) =
            join4(launcher.status(), launcher.diagnosis(), launcher.backup_schedule(), launcher.standby())
                .await;
        let status = status?;
        hints::use_cluster(launcher);
        let diagnosis = match diagnosis {
            Some(diagnosis) => diagnosis,
            None => diagnosis_of(Vec::new(), launcher.warnings().await),
        };
        // This command has used the nodes' local tokens, so its remedies need one too.
        if !diagnosis.findings.is_empty()
            && matches!(self.connection.token.secret(), Ok(None))
            && let Some(node) = launcher.node_that_requires_tokens().await
        {
            hints::set_option("server", &node.server().to_string());
            hints::set_option("token-file", &node.dir.join(LOCAL_TOKEN_FILE).to_string_lossy());
        }
        if self.json {
            return print_json(status, diagnosis, schedule, standby);
        }
        show::status(&status)?;
        show::zones(&diagnosis)?;
        show::backups_or_standby(schedule.as_ref(), standby.as_ref())?;
        show::findings(&diagnosis.findings)
    }

    async fn of_server(&self) -> Result<(), Failure> {
        let client = self.connection.client()?;
        let diagnosis = match client.diagnosis().await {
            Ok(diagnosis) => Some(diagnosis),
            // An older node lacks the route.
            Err(error) if error.is_not_found() => None,
            // A secured node outside a cluster cannot check tokens. Its readiness check tells anybody why.
            Err(error) if error.status() == Some(StatusCode::SERVICE_UNAVAILABLE) => {
                let Err(why) = client.ready().await else { return Err(error.into()) };
                let why = format!("{} is not ready: {why}", client.server());
                return Err(Failure::Failed(printable::line(&why).into_owned()));
            }
            Err(error) if self.connection.names_server() || error.status().is_some() => {
                return Err(error.into());
            }
            Err(error) => {
                return Err(Failure::Usage(format!(
                    "no cluster.toml here lists nodes, and no node answers at port 7001 or 8080; name a file with \
                     --config, or a node with --server ({error})"
                )));
            }
        };
        let stops_all = |it: &&Finding| NO_COORDINATOR_LEADER.is(it) && it.severity == Severity::Critical;
        let (cluster, schedule, standby) =
            match diagnosis.iter().flat_map(|diagnosis| &diagnosis.findings).find(stops_all) {
                // The request would only wait for its timeout.
                Some(finding) => (Err(Failure::Failed(finding.detail.clone())), None, None),
                None => {
                    let (cluster, schedule, standby) =
                        Box::pin(join3(client.cluster(), client.backup_schedule(), client.standby())).await;
                    (cluster.map_err(Failure::from), schedule.ok(), standby.ok())
                }
            };
        let diagnosis = match diagnosis {
            Some(diagnosis) => diagnosis,
            None => {
                diagnosis_of(members_of(cluster.as_ref().map_err(Failure::clone)?), client.warnings().await?)
            }
        };
        let nodes = nodes(&client, diagnosis.nodes.clone()).await;
        let (shards, backups) = cluster.as_ref().map_or((&[][..], &[][..]), |it| (&it.shards, &it.backups));
        if self.json {
            print_json(
                json!({ "nodes": nodes, "shards": shards, "backups": backups }),
                diagnosis,
                schedule,
                standby,
            )?;
        } else {
            let row = |node: &RemoteNode| {
                let (role, health) = (node.role.as_str().to_owned(), node.health.as_str().to_owned());
                vec![role, node.id.clone(), node.addr.clone(), health]
            };
            table::print(&["ROLE", "ID", "ADDR", "HEALTH"], &nodes.iter().map(row).collect::<Vec<_>>())?;
            if cluster.is_ok() {
                show::backups_and_shards(backups, shards)?;
            }
            show::zones(&diagnosis)?;
            show::backups_or_standby(schedule.as_ref(), standby.as_ref())?;
            show::findings(&diagnosis.findings)?;
        }
        cluster.map(drop)
    }
}

/// Stands in for the diagnosis that an older node cannot make.
fn diagnosis_of(members: Vec<NodeState>, warnings: Vec<Warning>) -> Diagnosis {
    let mut diagnosis = Diagnosis::default();
    (diagnosis.nodes, diagnosis.findings) = (members, findings_of(warnings));
    diagnosis
}

/// Returns the warnings of an older node, which are all about single points of failure.
pub(super) fn findings_of(warnings: Vec<Warning>) -> Vec<Finding> {
    let finding = |warning: Warning| {
        let kind = match AtRisk::of(&warning) {
            AtRisk::Coordinators => COORDINATORS_AT_RISK,
            AtRisk::Shards => SHARDS_AT_RISK,
        };
        kind.finding(warning.detail, warning.remedy)
    };
    warnings.into_iter().map(finding).collect()
}

fn print_json(
    status: impl Serialize,
    Diagnosis { mut findings, zones, .. }: Diagnosis,
    backup_schedule: Option<ScheduleStatus>,
    standby: Option<StandbyStatus>,
) -> Result<(), Failure> {
    for finding in &mut findings {
        finding.remedy = hints::complete(&finding.remedy);
    }
    let warnings = findings.iter().filter_map(Finding::warning).collect();
    let document =
        Document { status, warnings, findings: &findings, zones: &zones, backup_schedule, standby };
    print_line(&serde_json::to_string_pretty(&document).expect("texts and numbers"))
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

/// Returns the members by the state that the coordinators report.
fn members_of(cluster: &Cluster) -> Vec<NodeState> {
    let mut members = BTreeMap::<_, NodeState>::new();
    for (number, addr) in &cluster.coordinators.members {
        let member = members.entry(*number).or_default();
        (member.node, member.addr, member.coordinates) = (*number, addr.clone(), true);
    }
    for (number, worker) in cluster.workers.iter().filter_map(|worker| Some((worker.node?, worker))) {
        let member = members.entry(number).or_default();
        (member.addr, member.worker) = (worker.addr.clone(), Some(worker.id.to_string()));
    }
    members.into_values().collect()
}

/// Returns the members with their health, coordinators first. A member that has sent the server no report is
/// asked at the address that it advertises.
async fn nodes(client: &Client, members: Vec<NodeState>) -> Vec<RemoteNode> {
    let reporting: BTreeSet<_> =
        members.iter().filter(|it| it.vitals.is_some()).map(|it| it.addr.clone()).collect();
    let probe = async |member: NodeState| {
        let health = match member.state.as_str() {
            "ready" => Health::Ready,
            "unready" => Health::Unready,
            // Its successor at that address would answer for it.
            _ if reporting.contains(&member.addr) => Health::Unreachable,
            _ => health(client, &member.addr).await,
        };
        let (role, id) = match (member.worker, member.coordinates) {
            (Some(id), true) => (NodeRole::Node, id),
            (Some(id), false) => (NodeRole::Worker, id),
            (None, true) => (NodeRole::Coordinator, format!("coordinator-{}", member.node)),
            (None, false) => (NodeRole::Node, "-".to_owned()),
        };
        RemoteNode { role, id, addr: member.addr, pid: Value::Null, log: Value::Null, health }
    };
    let mut nodes: Vec<_> = stream::iter(members).map(probe).buffered(MAX_CONCURRENT_PROBES).collect().await;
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
