//! `quoring cert status` and `quoring cert retire`: compare the CAs of a directory with those that the
//! running nodes use.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use futures_util::{StreamExt as _, stream};
use quoring_api::bodies::diagnosis::NodeState;
use quoring_client::Client;
use quoring_core::config::Config;
use serde::Deserialize as _;
use tokio::time::{Instant, sleep};

use crate::{
    cli::{
        data::{Connection, block_on, duration},
        exit::{Failure, print_line},
        show::or_dash,
        table,
    },
    cluster::diagnosis::words,
    runtime::tls::{AuthoritiesInUse, CertDirectory, Rotation},
    tools::launcher::Launcher,
};

/// Interval between surveys with `--wait`.
const ROTATION_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The nodes that are asked at the same time.
const MAX_CONCURRENT_REPORTS: usize = 8;

/// Each node's address, and its CAs or the reason why they are unknown.
type Nodes = Vec<(String, Result<AuthoritiesInUse, String>)>;

/// How to ask the nodes.
#[derive(Debug, Args)]
pub(super) struct Survey {
    /// Retry until the check passes, for at most this long
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = duration)]
    wait: Duration,
    #[command(flatten)]
    pub(super) connection: Connection,
}

impl Survey {
    pub(super) fn status(&self, dir: &Path) -> Result<(), Failure> {
        let rotation = CertDirectory::open(dir).rotation().map_err(failed)?;
        let (nodes, missing) = self.until(|node| {
            let differs =
                format!("trusts other CAs than {} lists; copy that file there", dir.join("ca.pem").display());
            (node.trusted != rotation.trusted && shares_ca(node, &rotation))
                .then_some(differs)
                .or_else(|| lag(node, &rotation))
        })?;
        let old = if rotation.old.is_empty() { "none".to_owned() } else { words::list(&rotation.old) };
        print_line(&format!("current CA: {}; old CAs: {old}\n", rotation.current))?;
        let mut rows = Vec::new();
        for (addr, node) in nodes {
            let node = node.as_ref().ok();
            rows.push(vec![
                addr,
                or_dash(node.map(|node| words::list(&node.trusted))),
                or_dash(node.and_then(|node| node.issuer.as_ref())),
                or_dash(node.and_then(|node| old_clients(node, &rotation))),
            ]);
        }
        table::print(&["NODE", "TRUSTS", "CERTIFICATE FROM", "CLIENTS OF OLD CAS"], &rows)?;
        missing.map_or(Ok(()), |why| Err(Failure::Failed(why)))
    }

    pub(super) fn retire(&self, dir: &Path, force: bool) -> Result<(), Failure> {
        let rotation = CertDirectory::open(dir).rotation().map_err(failed)?;
        let file = dir.join("ca.pem");
        if rotation.old.is_empty() {
            return print_line(&format!("{} has no old CA", file.display()));
        }
        if !force && let Some(why) = self.dependent(&rotation)? {
            return Err(Failure::Failed(format!("the old CA stays, unless you pass --force: {why}")));
        }
        CertDirectory::open(dir).retire(&rotation.old).map_err(failed)?;
        let old = words::list(&rotation.old);
        print_line(&format!("removed {old} from {}; copy that file to every node and client", file.display()))
    }

    /// Says what would fail without the old CAs, if anything would.
    fn dependent(&self, rotation: &Rotation) -> Result<Option<String>, Failure> {
        if !rotation.outdated.is_empty() {
            let files = words::list(&rotation.outdated);
            return Ok(Some(format!("it has signed {files}; renew what is in use, and delete the rest")));
        }
        let connected = |names| format!("has connections with old certificates; renew and restart {names}");
        Ok(self.until(|node| lag(node, rotation).or_else(|| old_clients(node, rotation).map(connected)))?.1)
    }

    /// Asks all nodes until none has a fault, or the time is up. Returns the answers and the first fault.
    fn until(
        &self,
        fault: impl Fn(&AuthoritiesInUse) -> Option<String>,
    ) -> Result<(Nodes, Option<String>), Failure> {
        let client = self.connection.client()?;
        block_on(async {
            let start = Instant::now();
            loop {
                let survey = ask(&client).await.map(|nodes| {
                    let first = nodes.iter().find_map(|(addr, node)| match node {
                        Ok(node) => fault(node).map(|what| format!("{addr} {what}")),
                        Err(why) => Some(format!("cannot check {addr}: {why}")),
                    });
                    (nodes, first)
                });
                if matches!(survey, Ok((_, None))) || start.elapsed() >= self.wait {
                    return survey;
                }
                sleep(ROTATION_POLL_INTERVAL).await;
            }
        })
    }
}

/// Returns the directory with the CA's key of `./cluster.toml`, unless another cluster is asked.
pub(in crate::cli) fn local_dir(connection: &Connection) -> Option<PathBuf> {
    let launcher = Launcher::open(Path::new(Config::DEFAULT_PATH), "quoring".into()).ok()?;
    let is_asked = !connection.names_server()
        || launcher.nodes().iter().any(|node| connection.names_local_port(node.port));
    // The parent of a bare file name would be empty.
    let dir = Path::new(".").join(&launcher.config().tls.as_ref()?.ca).parent()?.to_owned();
    (is_asked && dir.join("ca.key").exists()).then_some(dir)
}

pub(in crate::cli) fn failed(error: anyhow::Error) -> Failure {
    Failure::Failed(format!("{error:#}"))
}

async fn ask(client: &Client) -> Result<Nodes, Failure> {
    let ask = async |node: &NodeState| {
        let report = client.debug_report(&node.addr).await.map_err(|error| error.to_string());
        let in_use = report.and_then(|report| {
            AuthoritiesInUse::deserialize(&report["settings"]["node"]["certificates"])
                .map_err(|_| "it has no TLS, or runs a release before 0.3.0".to_owned())
        });
        (node.addr.clone(), in_use)
    };
    let diagnosis = client.diagnosis().await?;
    Ok(stream::iter(&diagnosis.nodes).map(ask).buffered(MAX_CONCURRENT_REPORTS).collect().await)
}

/// The files of an unrelated CA would cut a node off, so nobody must be told to copy them.
fn shares_ca(node: &AuthoritiesInUse, rotation: &Rotation) -> bool {
    node.trusted.iter().any(|trusted| rotation.trusted.contains(trusted))
}

/// Says which step of the rotation a node lacks.
fn lag(node: &AuthoritiesInUse, rotation: &Rotation) -> Option<String> {
    let step = if !shares_ca(node, rotation) {
        "trusts no CA of this directory, which may be another cluster's; name the right one with --dir"
    } else if !node.trusted.contains(&rotation.current) {
        "does not trust the current CA; copy ca.pem there"
    } else if node.issuer.as_ref() != Some(&rotation.current) {
        "has no certificate of the current CA; renew its certificate, and copy it there with its key"
    } else {
        return None;
    };
    Some(step.to_owned())
}

fn old_clients(node: &AuthoritiesInUse, rotation: &Rotation) -> Option<String> {
    let names: Vec<_> = rotation.old.iter().filter_map(|old| node.clients.get(old)).flatten().collect();
    (!names.is_empty()).then(|| words::list(names))
}
