//! The example of the Rust client, on a real cluster whose nodes are killed.

#[allow(dead_code, unreachable_pub, reason = "the example's `main` is not called")]
#[path = "../../crates/client/examples/tour.rs"]
mod example;

use std::cell::Cell;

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
