//! Raft between the last release, which runs on openraft's alpha, and this binary (decision 48).
//!
//! The rolling upgrades in `settings/versions.rs` leave it to chance which binary leads, and need no
//! snapshot.

use super::log_compaction::{snapshots, until_at_most};
use crate::harness::{
    Cluster, HEAL, Node, QUORING, Role, Spec, decided, earlier_binary, eventually, free_port,
};

const MIB: usize = 1 << 20;

/// With small memtables, this many rows of a mebibyte make every replica purge its log.
const ROWS: usize = 16;

#[tokio::test]
#[ignore = "needs an old binary: .ci/test release"]
async fn the_last_release_and_this_binary_lead_each_other() {
    let Some(earlier) = earlier_binary("c44eb2b") else { return };
    admit_and_elect(&earlier, QUORING).await;
    admit_and_elect(QUORING, &earlier).await;
}

/// The replicas of one binary give a newcomer of the other a snapshot, make it a voter, and then elect it.
async fn admit_and_elect(founders: &str, newcomer: &str) {
    let settings = "ping_interval = \"500ms\"\nversion = 13\nauto_shards = false";
    let spec = Spec { shards: 1, settings, args: &["--memtables", "12MiB"], ..Spec::three_workers() };
    let mut cluster = Cluster::unstarted("mixed-consensus", spec).await;
    cluster.nodes.iter_mut().for_each(|node| node.program = founders.into());
    cluster.restart_all().await;
    for row in 0..ROWS {
        decided(cluster.any().put(format!("/kv/large-{row}"), "v".repeat(MIB))).await.is(200);
    }
    for worker in cluster.workers() {
        until_at_most(4 * MIB as u64, worker).await;
    }

    let coordinators: Vec<_> =
        cluster.coordinators().map(|node| format!("127.0.0.1:{}", node.port)).collect();
    let mut node = Node::new(cluster.dir.path(), Role::Worker, free_port(), &coordinators.join(","), &[]);
    node.program = newcomer.into();
    node.start();
    cluster.nodes.push(node);
    cluster.until_healthy().await;
    let [drained, first, second, new] = [0, 1, 2, 3].map(|index| cluster.worker(index));
    decided(new.http().call("POST", format!("/cluster/workers/{}/drain", drained.id()))).await.is(202);
    eventually("the newcomer has replaced a founder", HEAL, async || {
        let status = cluster.status().await?;
        let has_stayed = status["shards"][0]["replicas"].as_array().unwrap().contains(&drained.id().into());
        if has_stayed { Err(status.to_string()) } else { cluster.check_healthy(&status) }
    })
    .await;
    assert!(snapshots(new).await > 0);

    // Only `second` and the newcomer have this write. Without `second`, only the newcomer can be elected, and
    // it needs the vote and the acknowledgements of `first`.
    first.kill();
    decided(new.http().put("/kv/missed", "by the first")).await.is(200);
    second.kill();
    first.start();
    decided(new.http().put("/kv/last", "under the newcomer")).await.is(200);
    second.start();
    cluster.until_healthy().await;

    // The founders have all that the newcomer has sent them.
    new.kill();
    decided(first.http().get("/kv/missed")).await.says("by the first");
    decided(first.http().get("/kv/last")).await.says("under the newcomer");
    assert_eq!(decided(first.http().get("/kv/large-0")).await.is(200).text().len(), MIB);
}
