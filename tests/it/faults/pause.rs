//! SIGSTOP: a node that is silent, and resumes in the belief that it still leads.

use std::fs;

use crate::harness::{Cluster, HEAL, Load, Node, Spec, eventually};

#[tokio::test]
async fn a_paused_leader_is_replaced_and_comes_back() {
    let cluster = Cluster::start("pause", Spec::three_workers()).await;
    for round in 0..2 {
        let (leader, followers) = cluster.leader_and_followers(&format!("pause-{round}")).await;
        let ports: Vec<_> = cluster.coordinators().chain(followers).map(|node| node.port).collect();
        let load = Load::start(&format!("pause-{round}"), 6, &ports);
        load.until_more(60).await;
        leader.pause();
        load.until_more(60).await;
        leader.resume();
        // It answers with the values written while it was paused.
        load.until_more(60).await;
        cluster.until_healthy().await;
        load.verify(&cluster).await;
    }
}

#[tokio::test]
async fn a_paused_coordinator_leader() {
    let cluster = Cluster::start("pause-coordinator", Spec::default()).await;
    for coordinator in cluster.coordinators() {
        coordinator.pause();
        let ports: Vec<_> =
            cluster.nodes.iter().map(|node| node.port).filter(|port| *port != coordinator.port).collect();
        let load = Load::start(&format!("paused-{}", coordinator.port), 4, &ports);
        load.until_more(60).await;
        coordinator.resume();
        cluster.until_healthy().await;
        load.verify(&cluster).await;
    }
}

#[tokio::test]
async fn a_pause_is_not_blamed_on_a_clock() {
    let cluster = Cluster::start("pause-clock", Spec { coordinators: 1, shards: 1, ..Spec::default() }).await;
    let (leader, followers) = cluster.leader_and_followers("key").await;
    let log = |node: &Node| fs::read_to_string(&node.log).unwrap();
    let before = log(leader).len();
    followers.iter().for_each(|node| node.pause());
    // By then the samples of the paused nodes are too old, too.
    eventually("the leader names the cause", 2 * HEAL, async || {
        let is_named = log(leader)[before..].contains("too few voters confirm the time");
        if is_named { Ok(()) } else { Err(leader.log_tail()) }
    })
    .await;
    followers.iter().for_each(|node| node.resume());
    cluster.until_healthy().await;
    for node in cluster.workers() {
        assert!(!log(node).contains("the clock of this node is wrong"), "{}", node.log_tail());
    }
}
