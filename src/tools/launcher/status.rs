//! The state of the nodes and of the shards, as far as it is known while some nodes are down.

use std::{cmp::Reverse, path::PathBuf};

use futures_util::{
    FutureExt as _,
    future::{join, join_all, select_ok},
};
use quoring_api::bodies::standby::StandbyStatus;
use quoring_api::bodies::{backups::ScheduleStatus, diagnosis::Diagnosis};
use quoring_client::Client;
use quoring_core::coordinator::{
    backups::Job,
    status::{ShardStatus, single_points::Warning},
};
use serde::Serialize;

use super::{Error, Launcher, NodeRole, Spec};
use crate::cluster::diagnosis::kinds::NODE_NOT_READY;

/// The output of `quoring status --json`. The field names are part of the contract
/// (docs/reference/command-line.md).
#[derive(Debug, Clone, Serialize)]
pub struct Status {
    /// Every node of `cluster.toml`, coordinators first.
    pub nodes: Vec<NodeStatus>,
    /// The shards, as reported by a node that answers; empty if none does.
    pub shards: Vec<ShardStatus>,
    /// The backups that are under way.
    pub backups: Vec<Job>,
}

/// A node of `cluster.toml`.
#[derive(Debug, Clone, Serialize)]
pub struct NodeStatus {
    pub role: NodeRole,
    /// A worker's id, once it has one; a coordinator's name.
    pub id: Option<String>,
    /// `host:port`.
    pub addr: String,
    /// The number of its process, if `up` started it and it runs.
    pub pid: Option<u32>,
    /// The path of its log.
    pub log: PathBuf,
    pub health: Health,
}

/// The health of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    /// The node can serve.
    Ready,
    /// The node answers, and says that it cannot serve.
    Unready,
    /// The node's process runs and does not answer.
    Unreachable,
    /// The node is not running.
    Stopped,
}

impl Health {
    /// Returns the lower-case name.
    pub fn as_str(self) -> &'static str {
        match self {
            Health::Ready => "ready",
            Health::Unready => "unready",
            Health::Unreachable => "unreachable",
            Health::Stopped => "stopped",
        }
    }
}

impl Launcher {
    /// Returns the health of every node, and the shards as any node reports them.
    pub async fn status(&self) -> Result<Status, Error> {
        let specs = self.nodes();
        let nodes = join_all(specs.iter().map(|spec| self.node_status(spec)));
        let (nodes, cluster) = join(nodes, self.cluster()).await;
        let nodes = nodes.into_iter().collect::<Result<_, _>>()?;
        let (shards, backups) = cluster.map(|cluster| (cluster.shards, cluster.backups)).unwrap_or_default();
        Ok(Status { nodes, shards, backups })
    }

    /// Returns the warnings about single points of failure, from the first node that answers.
    pub async fn warnings(&self) -> Vec<Warning> {
        let clients: Vec<_> = self.nodes().iter().map(|spec| self.probe(spec)).collect();
        let asked = select_ok(clients.iter().map(|client| client.warnings().boxed())).await;
        asked.map(|(warnings, _)| warnings).unwrap_or_default()
    }

    /// Returns the schedule and the last good backup, from the first node that answers.
    pub(crate) async fn backup_schedule(&self) -> Option<ScheduleStatus> {
        let clients: Vec<_> = self.nodes().iter().map(|spec| self.probe(spec)).collect();
        let asked = select_ok(clients.iter().map(|client| client.backup_schedule().boxed())).await;
        asked.ok().map(|(status, _)| status)
    }

    /// Returns how far the standby is, if the cluster is or was one.
    pub(crate) async fn standby(&self) -> Option<StandbyStatus> {
        let clients: Vec<_> = self.nodes().iter().map(|spec| self.probe(spec)).collect();
        let ask = |client: Client| async move {
            match client.standby().await {
                Err(error) if error.is_not_found() => Ok(None),
                answer => answer.map(Some),
            }
        };
        select_ok(clients.into_iter().map(|client| ask(client).boxed())).await.ok()?.0
    }

    /// Returns the diagnosis of the node that has heard from the most others, with the findings that nodes
    /// outside its reach have about themselves. It is `None` if no node makes a diagnosis.
    pub(crate) async fn diagnosis(&self) -> Option<Diagnosis> {
        let clients: Vec<_> = self.nodes().iter().map(|spec| self.probe(spec)).collect();
        let mut all: Vec<_> =
            join_all(clients.iter().map(Client::diagnosis)).await.into_iter().flatten().collect();
        let reporters = |it: &Diagnosis| {
            it.nodes
                .iter()
                .filter(|node| node.vitals.is_some())
                .map(|node| node.addr.clone())
                .collect::<Vec<_>>()
        };
        all.sort_by_cached_key(|diagnosis| reporters(diagnosis).len());
        let mut best = all.pop()?;
        let (known, findings) = (reporters(&best), &mut best.findings);
        for mut finding in all.into_iter().flat_map(|other| other.findings) {
            // Each node numbers the causes by itself.
            finding.cause = None;
            let is_news =
                NODE_NOT_READY.is(&finding) && !finding.nodes.iter().any(|node| known.contains(node));
            if is_news && !findings.contains(&finding) {
                findings.push(finding);
            }
        }
        findings.sort_by_key(|finding| Reverse(finding.severity));
        Some(best)
    }

    /// Returns the first node that answers, and refuses a caller without a token.
    pub(crate) async fn node_that_requires_tokens(&self) -> Option<Spec> {
        let ask = |spec: Spec| {
            let client = self.probe(&spec).with_token(None);
            async move {
                match client.diagnosis().await.map_err(|error| error.status()) {
                    Ok(_) => Ok(None),
                    Err(Some(status)) if status == 401 => Ok(Some(spec)),
                    Err(_) => Err(()),
                }
            }
            .boxed()
        };
        select_ok(self.nodes().into_iter().map(ask)).await.ok()?.0
    }

    async fn node_status(&self, spec: &Spec) -> Result<NodeStatus, Error> {
        let process = spec.process()?;
        let health = match self.probe(spec).ready().await {
            Ok(()) => Health::Ready,
            Err(error) if error.status().is_some() => Health::Unready,
            Err(_) if process.is_some() => Health::Unreachable,
            Err(_) => Health::Stopped,
        };
        Ok(NodeStatus {
            role: spec.role,
            id: spec.id(),
            addr: spec.address().to_string(),
            pid: process.map(|process| process.pid()),
            log: spec.log(),
            health,
        })
    }
}
