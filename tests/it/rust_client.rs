//! The Rust client and its example, on a real cluster whose nodes are killed.

#[allow(dead_code, unreachable_pub, reason = "the example's `main` is not called")]
#[path = "../../crates/client/examples/tour.rs"]
mod example;

use std::cell::Cell;

use quoring_client::{Client, Key};

use crate::harness::{Cluster, HEAL, Spec, eventually};

/// Each tour asserts its versions and conditions, so a write that is lost or applied twice fails it.
#[tokio::test]
async fn the_tour_passes_while_each_node_in_turn_is_killed() {
    let cluster = Cluster::start("rust-client", Spec::default()).await;
    let servers: Vec<_> = cluster.ports().iter().map(|port| format!("http://127.0.0.1:{port}")).collect();
    let tours = Cell::new(0);
    let touring = async {
        loop {
            example::tour(&servers, None).await.unwrap();
            tours.set(tours.get() + 1);
        }
    };
    let killing = async {
        for node in &cluster.nodes {
            node.kill();
            let before = tours.get();
            eventually("two more tours end", HEAL, async || {
                if tours.get() >= before + 2 { Ok(()) } else { Err(format!("{} have ended", tours.get())) }
            })
            .await;
            node.start();
            cluster.until_healthy().await;
        }
    };
    tokio::select! {
        () = touring => {}
        () = killing => {}
    }
}

/// Returns how many reads the running nodes have forwarded.
async fn forwarded_reads(cluster: &Cluster) -> u64 {
    let mut total = 0;
    for node in cluster.nodes.iter().filter(|node| node.is_up()) {
        let metrics = node.http().get("/metrics").await.is(200).text();
        let count = metrics
            .lines()
            .find_map(|line| line.strip_prefix("quoring_forward_seconds_count{kind=\"read\"} "));
        total += count.expect("the metric is there").parse::<u64>().unwrap();
    }
    total
}

#[tokio::test]
async fn a_client_finds_the_leaders_again_after_one_is_killed() {
    let cluster = Cluster::start("rust-client-leaders", Spec::three_workers()).await;
    let servers = cluster.ports().into_iter().map(|port| format!("http://127.0.0.1:{port}"));
    let client = Client::builder(servers).straight_to_leaders().timeout(HEAL).build().unwrap();
    let keys: Vec<_> = (0..30).map(|number| format!("key/{number}")).collect();
    for round in ["before", "after"] {
        for key in &keys {
            client.put(Key::Flat(key), round.into()).await.unwrap();
        }
        eventually("no read is forwarded", HEAL, async || {
            let before = forwarded_reads(&cluster).await;
            for key in &keys {
                assert_eq!(client.get(Key::Flat(key)).await.unwrap().bytes, round);
            }
            match forwarded_reads(&cluster).await - before {
                0 => Ok(()),
                count => Err(format!("{count} are")),
            }
        })
        .await;
        if round == "before" {
            cluster.leader_and_followers(&keys[0]).await.0.kill();
        }
    }
}
