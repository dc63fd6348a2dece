//! Logs are compacted early, but keep the entries that a briefly absent member lacks.

use crate::harness::{Cluster, HEAL, Http, Node, Spec, eventually};

const MIB: usize = 1 << 20;

/// Maximum size of a node's logs after compaction: half of one of the log's memtables, which are a quarter of
/// the setting each, and the bytes written before the next check.
const SHORT_BYTES: u64 = 4 << 20;

/// Less than 32 MiB, the limit up to which a log is retained for an absent member.
const SOME_MIB: usize = 16;

/// More than that limit.
const MANY_MIB: usize = 40;

async fn metric(node: &Node, name: &str) -> u64 {
    let text = node.http().get("/metrics").await.is(200).text();
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.unwrap_or_else(|| panic!("no {name} in {text}")).parse::<f64>().unwrap() as u64
}

async fn held(node: &Node) -> u64 {
    metric(node, "quoring_store_log_held_bytes").await
}

async fn until_short(node: &Node) {
    until_at_most(SHORT_BYTES, node).await;
}

pub(super) async fn until_at_most(bytes: u64, node: &Node) {
    eventually("a log is shortened", HEAL, async || {
        let held = held(node).await;
        if held <= bytes { Ok(()) } else { Err(format!("{held} bytes are held")) }
    })
    .await;
}

async fn write(node: Http, name: &str, mib: usize) {
    for key in 0..mib {
        node.put(format!("/kv/{name}-{key}"), vec![b'v'; MIB]).await.is(200);
    }
}

/// Returns the number of snapshots that a node has received since its start.
pub(super) async fn snapshots(node: &Node) -> u64 {
    metric(node, "quoring_store_snapshots_installed_total").await
}

#[tokio::test]
async fn log_is_retained_for_a_lagging_member_up_to_a_limit() {
    let spec = Spec { shards: 1, args: &["--memtables", "12MiB"], ..Spec::three_workers() };
    let cluster = Cluster::start("shortening", spec).await;
    let (leader, followers) = cluster.leader_and_followers("all-0").await;
    let (away, other) = (followers[0], followers[1]);

    write(leader.http(), "all", SOME_MIB).await;
    for worker in cluster.workers() {
        until_short(worker).await;
    }

    away.kill();
    write(leader.http(), "some", SOME_MIB).await;
    away.start();
    // Entries are retained until the member has caught up, and no longer.
    cluster.until_healthy().await;
    for worker in cluster.workers() {
        until_short(worker).await;
    }
    assert_eq!(snapshots(away).await, 0);

    away.kill();
    write(leader.http(), "many", MANY_MIB).await;
    // Entries written after the limit was exceeded are retained again.
    until_at_most((SOME_MIB * MIB) as u64, leader).await;
    until_at_most((SOME_MIB * MIB) as u64, other).await;
    away.start();
    cluster.until_healthy().await;
    eventually("a follower is sent a snapshot", HEAL, async || {
        if snapshots(away).await > 0 { Ok(()) } else { Err("none".to_owned()) }
    })
    .await;
}
