//! Merges the shards of a cluster.

use super::{Cluster, HEAL, eventually};

/// Requests the merge of the first two shards until `left` shards remain.
pub(crate) async fn merge_down_to(cluster: &Cluster, left: usize) {
    eventually("shards are merged", HEAL, async || {
        let shards = cluster.shards().await;
        if shards.len() == left {
            return Ok(());
        }
        let response = cluster.any().call("POST", format!("/cluster/shards/{}/merge", shards[0])).await;
        match response.status {
            200 => assert_eq!(response.json()["into"], cluster.shards().await[0]),
            status => assert!(matches!(status, 404 | 409 | 503 | 504), "{response:?}"),
        }
        Err(response.text())
    })
    .await;
}
