//! `quoring debug`: one archive with what a bug report needs.

use std::{
    fs::{self, File},
    io::{self, IsTerminal as _, Write},
    os::unix::fs::OpenOptionsExt as _,
    path::PathBuf,
    time::{Duration, UNIX_EPOCH},
};

use clap::Args;
use flate2::{Compression, write::GzEncoder};
use futures_util::{StreamExt as _, stream};
use quoring_api::bodies::diagnosis::{Diagnosis, NodeState};
use quoring_client::{self as client, Client};
use serde::Serialize;
use serde_json::Value;
use tokio::time::timeout;

use super::{
    data::{Connection, block_on},
    exit::{Failure, print_line},
};
use crate::{cluster::diagnosis::words, runtime::clock};

/// The nodes that are asked at the same time.
const MAX_CONCURRENT_REPORTS: usize = 8;

/// Time limit for the state of the cluster, which needs a majority of the coordinators.
const CLUSTER_STATE_TIMEOUT: Duration = Duration::from_secs(3);

/// More events than a cluster keeps.
const ALL_EVENTS: u32 = 10_000;

/// Write an archive for a bug report
///
/// The archive is a tar.gz file with each reachable node's version, settings, cluster map, metrics, events
/// and log. It contains addresses, paths and token names, but no secrets and no stored values. One surviving
/// node is enough. If the cluster requires tokens, you need the cluster permissions read and operate.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  quoring debug report.tar.gz\n  \
    kubectl exec quoring-0 -- quoring debug - >report.tar.gz")]
pub(super) struct BugReport {
    /// The archive, which must not exist yet, or - for stdout
    file: PathBuf,
    #[command(flatten)]
    connection: Connection,
}

impl BugReport {
    pub(super) fn run(self) -> Result<(), Failure> {
        let client = self.connection.client()?;
        if self.file.as_os_str() == "-" {
            if io::stdout().is_terminal() {
                return Err(Failure::Usage(
                    "the archive is not text; name a file, or redirect stdout".into(),
                ));
            }
            return block_on(write(&client, io::stdout().lock())).map(drop);
        }
        let name = self.file.display();
        let file = File::options().write(true).create_new(true).mode(0o600).open(&self.file);
        let file = file.map_err(|error| Failure::Failed(format!("cannot create {name}: {error}")))?;
        // A part of an archive would pass for the whole.
        let nodes = block_on(write(&client, file)).inspect_err(|_| drop(fs::remove_file(&self.file)))?;
        print_line(&format!("wrote {name}, with the reports of {nodes}"))
    }
}

/// Writes the archive, and says how many nodes it has.
async fn write(client: &Client, out: impl Write) -> Result<String, Failure> {
    let diagnosis = client.diagnosis().await.map_err(super::events::of_inspection)?;
    let mut archive = Archive(tar::Builder::new(GzEncoder::new(out, Compression::default())));
    archive.add_json("diagnosis.json", &diagnosis)?;
    let reported = add_nodes(client, &diagnosis, &mut archive).await?;
    if let Ok(events) = client.events(ALL_EVENTS, None).await {
        archive.add_json("events.json", &events)?;
    }
    if let Ok(Ok(cluster)) = timeout(CLUSTER_STATE_TIMEOUT, client.cluster()).await {
        archive.add_json("cluster.json", &cluster)?;
    }
    archive.0.into_inner().and_then(GzEncoder::finish).and_then(|mut out| out.flush()).map_err(unwritten)?;
    Ok(format!("{reported} of {}", words::counted(diagnosis.nodes.len(), "node")))
}

/// Adds a folder for each node, with its report or the reason why there is none. Returns the number of
/// reports.
async fn add_nodes(
    client: &Client,
    diagnosis: &Diagnosis,
    archive: &mut Archive<impl Write>,
) -> Result<usize, Failure> {
    let ask = async |node: &NodeState| (folder(node), client.debug_report(&node.addr).await);
    let mut reports = stream::iter(&diagnosis.nodes).map(ask).buffered(MAX_CONCURRENT_REPORTS);
    let mut reported = 0;
    while let Some((folder, report)) = reports.next().await {
        match report {
            Ok(report) => {
                reported += 1;
                for (part, content) in report.as_object().into_iter().flatten() {
                    match content {
                        Value::String(text) => {
                            archive.add(&format!("{folder}/{}.txt", plain(part)), text.as_bytes())?
                        }
                        other => archive.add_json(&format!("{folder}/{}.json", plain(part)), other)?,
                    }
                }
            }
            Err(error) if is_refusal(&error) => return Err(error.into()),
            Err(error) => archive.add(&format!("{folder}/unreached.txt"), format!("{error}\n").as_bytes())?,
        }
    }
    Ok(reported)
}

/// Returns whether the token is at fault, and not the node.
fn is_refusal(error: &client::Error) -> bool {
    error.status().is_some_and(|status| status == 401 || status == 403)
}

fn folder(node: &NodeState) -> String {
    format!("nodes/{}-{}", node.node, plain(&node.addr))
}

/// Returns a name that cannot lead out of its folder.
fn plain(name: &str) -> String {
    name.replace(|letter: char| !letter.is_ascii_alphanumeric() && !".-".contains(letter), "_")
}

fn unwritten(error: io::Error) -> Failure {
    Failure::Failed(format!("cannot write the archive: {error}"))
}

struct Archive<W: Write>(tar::Builder<GzEncoder<W>>);

impl<W: Write> Archive<W> {
    fn add(&mut self, path: &str, content: &[u8]) -> Result<(), Failure> {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(clock::machine_time().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs());
        self.0.append_data(&mut header, format!("quoring-debug/{path}"), content).map_err(unwritten)
    }

    fn add_json(&mut self, path: &str, content: &impl Serialize) -> Result<(), Failure> {
        self.add(path, &serde_json::to_vec_pretty(content).expect("texts and numbers"))
    }
}
