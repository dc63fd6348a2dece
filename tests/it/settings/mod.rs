//! Settings and binaries that change while the cluster runs.

mod changes;
pub(crate) mod gains;
mod versions;
mod watches;

use serde_json::Value;

use crate::harness::{Call, Cluster, Output, quoring};

const SETTINGS: &str = "/cluster/settings";

/// Returns a change of whatever the settings are.
fn change(cluster: &Cluster, patch: &Value) -> Call {
    cluster.any().patch(SETTINGS, patch).header("if-match", "*")
}

async fn run(cluster: &Cluster, command: &str) -> Output {
    let line = format!("{command} --server=http://127.0.0.1:{}", cluster.any().port);
    quoring(cluster.dir.path(), &line.split(' ').collect::<Vec<_>>()).await
}
