//! The round trips between zones: every node tells them, and a zone that hangs has none.

use crate::harness::{Cluster, HEAL, Http, Node, Spec, decided, eventually};

/// Waits until a node has a round trip for exactly these pairs of zones.
async fn until_pairs(node: Http, expected: &[&str]) {
    eventually("the node has these round trips", HEAL, async || {
        let body = decided(node.get("/cluster/zones")).await.is(200).json();
        let trips = body["round_trips"].as_array().unwrap();
        assert!(trips.iter().all(|trip| trip["ms"].is_f64()), "{body}");
        let pairs = trips.iter().map(|trip| ["from", "to"].map(|end| trip[end].as_str().unwrap()).join(">"));
        if pairs.collect::<Vec<_>>() == expected { Ok(()) } else { Err(body.to_string()) }
    })
    .await;
}

#[tokio::test]
async fn a_zone_that_hangs_has_no_round_trips_until_it_returns() {
    let mut cluster = Cluster::unstarted("round-trips", Spec::three_workers()).await;
    // The first node is a plain coordinator.
    for (node, zone) in cluster.nodes.iter_mut().zip(["c", "a", "a", "b"]) {
        node.add_args(&["--zone", zone]);
    }
    cluster.nodes.iter().for_each(Node::start);
    cluster.until_healthy().await;
    // A plain coordinator shares no group with a worker, so only the worker measures.
    let all = ["a>b", "a>c", "b>a", "b>c"];
    for node in cluster.each() {
        until_pairs(node, &all).await;
    }

    let near = cluster.worker(0);
    let far = cluster.worker(2);
    far.pause();
    until_pairs(near.http(), &["a>c"]).await;
    far.resume();
    until_pairs(near.http(), &all).await;
}
