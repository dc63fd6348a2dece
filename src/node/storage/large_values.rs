//! Lets the store keep large values in blob files, once no older binary can be started on it any more.

use std::{sync::Arc, time::Duration};

use quoring_api::format::ClusterVersion;
use tokio::time::sleep;

use crate::{node::state::Node, runtime::tasks::spawn_blocking};

/// Interval between checks of the cluster version.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Waits for [`ClusterVersion::SCALING`], and switches blob files on. A cluster version never falls.
pub(in crate::node) async fn use_blob_files(node: Arc<Node>) {
    while !node.is_stopping() {
        if node.links.cluster_version() >= Some(ClusterVersion::SCALING) {
            let store = node.host.store().clone();
            match spawn_blocking(move || store.use_blob_files()).await {
                Ok(Err(error)) => tracing::debug!(%error, "use blob files"),
                _ => return,
            }
        }
        sleep(CHECK_INTERVAL).await;
    }
}
