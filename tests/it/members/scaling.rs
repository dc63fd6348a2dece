//! The number of shards follows the workers.

use std::collections::BTreeSet;

use quoring_core::ring::map::equal_ranges;

use crate::harness::{Cluster, Load, START, Spec, eventually};

/// If the workers start far apart, merges have to even the arcs out, and these wait for `replace_after`.
const SETTINGS: &str = "ping_interval = \"1s\"\ninactive_after = \"5s\"\nreplace_after = \"15s\"";

/// The victim is a coordinator. If the end of a log shows which one began the splits, it is that one.
#[tokio::test]
async fn nine_workers_lead_nine_equal_shards_though_a_node_is_killed() {
    let spec = Spec { shards: 3, auto_shards: true, settings: SETTINGS, ..Spec::both_roles() };
    let mut cluster = Cluster::start("scaling", spec).await;
    let load = Load::start("scaling", 2, &cluster.ports());
    load.until_more(30).await;
    for _ in 0..6 {
        cluster.start_worker(None);
    }
    eventually("a shard splits", START, async || {
        let status = cluster.status().await?;
        (status["shards"].as_array().unwrap().len() > 3).then_some(()).ok_or(status.to_string())
    })
    .await;
    let leader = cluster.nodes.iter().find(|node| node.log_tail().contains("split a shard for the workers"));
    leader.unwrap_or(&cluster.nodes[0]).kill();
    load.until_more(30).await;
    cluster.restart_all().await;

    let equal: Vec<String> = equal_ranges(9).map(|start| start.to_string()).collect();
    eventually("each worker leads a ninth of the ring", START, async || {
        let status = cluster.status().await?;
        cluster.check_healthy(&status)?;
        let shards = status["shards"].as_array().unwrap();
        let starts: Vec<&str> = shards.iter().map(|shard| shard["start"].as_str().unwrap()).collect();
        let leaders: BTreeSet<_> = shards.iter().map(|shard| shard["leader"].as_str()).collect();
        (starts == equal && leaders.len() == 9).then_some(()).ok_or(status.to_string())
    })
    .await;
    load.until_more(30).await;
    load.verify(&cluster).await;
}
