//! Nodes that all return at other addresses, with their old directories. Other ports stand for other
//! addresses.

use std::fs;

use super::coordinators::{add, execute_change, remove, until_members, until_pings, until_unready};
use crate::harness::{Cluster, HEAL, Node, Spec, eventually};

fn coordinators(cluster: &Cluster) -> Vec<u16> {
    cluster.coordinators().map(|node| node.port).collect()
}

async fn until_stopped(cluster: &Cluster) {
    for status in futures_util::future::join_all(cluster.nodes.iter().map(|node| node.stop(HEAL))).await {
        assert!(status.success(), "{status}");
    }
}

/// Waits until a node reports, in `/readyz` and in its log, which of these ports do not answer, and what to
/// do.
async fn until_alone(node: &Node, silent: &[u16]) {
    let says = |text: &str| {
        let all = silent.iter().all(|port| text.contains(&format!("127.0.0.1:{port}")));
        all && text.contains("no answer from coordinator") && text.contains("--peers")
    };
    eventually("it says who does not answer where", HEAL, async || {
        node.check_alive();
        let ready = node.http().get("/readyz").attempt().await.map_err(|why| format!("{why:?}"))?;
        let log = fs::read_to_string(&node.log).unwrap();
        if ready.status == 503 && says(&ready.text()) && log.lines().any(says) {
            return Ok(());
        }
        Err(format!("{}: {}\n{}", ready.status, ready.text(), node.log_tail()))
    })
    .await;
}

#[tokio::test]
async fn all_nodes_at_other_addresses_find_each_other() {
    let mut cluster = Cluster::start("moved", Spec::default()).await;
    for key in 0..20 {
        cluster.any().put(format!("/kv/moved-{key}"), "x").await.is(200);
    }
    let before = coordinators(&cluster);
    until_stopped(&cluster).await;
    cluster.move_to_new_ports(|_| true);
    // A single node can only report which others are missing.
    let first = cluster.coordinators().next().unwrap();
    first.start();
    until_alone(first, &before[1..]).await;
    cluster.worker(0).start();
    until_alone(cluster.worker(0), &before[1..]).await;
    cluster.restart_all().await;
    let after = coordinators(&cluster);
    assert!(before.iter().all(|port| !after.contains(port)));
    until_members(&cluster, &after).await;
    until_pings(&cluster, "moved").await;

    // Each coordinator has the address of another one now: only the stores' ids tell them apart.
    until_stopped(&cluster).await;
    cluster.rotate_coordinator_ports();
    cluster.restart_all().await;
    until_members(&cluster, &after).await;
    until_pings(&cluster, "changed-places").await;

    // A coordinator that moves alone finds the others at their old addresses.
    let one = coordinators(&cluster)[0];
    assert!(cluster.coordinators().next().unwrap().stop(HEAL).await.success());
    cluster.move_to_new_ports(|node| node.port == one);
    cluster.restart_all().await;
    assert!(!coordinators(&cluster).contains(&one));
    until_members(&cluster, &coordinators(&cluster)).await;
    for key in 0..20 {
        cluster.any().get(format!("/kv/moved-{key}")).await.says("x");
    }
}

#[tokio::test]
async fn a_new_directory_at_a_new_address_is_no_member() {
    let mut cluster = Cluster::start("moved-lost", Spec { workers: 1, ..Spec::default() }).await;
    cluster.any().put("/kv/kept", "x").await.is(200);
    let before = coordinators(&cluster);
    cluster.kill_all();
    cluster.move_to_new_ports(|_| true);
    let after = coordinators(&cluster);
    let lost = cluster.coordinators().next().unwrap();
    fs::remove_dir_all(&lost.dir).unwrap();
    // One intact directory of three is no majority, whatever answers at the addresses.
    let second = cluster.coordinators().nth(1).unwrap();
    lost.start();
    second.start();
    until_unready(&cluster, after[0], "directory is new or was lost").await;
    until_alone(second, &[before[0], before[2]]).await;
    cluster.coordinators().nth(2).unwrap().start();
    cluster.worker(0).start();
    until_pings(&cluster, "two-of-three").await;
    until_unready(&cluster, after[0], "directory is new or was lost").await;
    // The new directory is added like any other coordinator, and the lost member is removed.
    execute_change(&cluster, add(cluster.worker(0).http(), after[0])).await;
    execute_change(&cluster, remove(cluster.worker(0).http(), format!("127.0.0.1:{}", before[0]))).await;
    until_members(&cluster, &after).await;
    cluster.until_healthy().await;
    cluster.any().get("/kv/kept").await.says("x");
}

/// Nodes that are workers, too, go on looking for coordinators at the addresses that they were started with.
///
/// An accepted connection must not pass for a coordinator that was found.
#[tokio::test]
async fn nodes_with_both_roles_find_each_other_late() {
    let mut cluster = Cluster::start("moved-both", Spec::both_roles()).await;
    cluster.any().put("/kv/moved", "x").await.is(200);
    let before = coordinators(&cluster);
    until_stopped(&cluster).await;
    cluster.move_to_new_ports(|_| true);
    let [first, second, _] = &cluster.nodes[..] else { panic!("three nodes") };
    first.start();
    until_alone(first, &before[1..]).await;
    // It does not answer while the second one starts.
    first.pause();
    second.start();
    until_alone(second, &[before[0], before[2]]).await;
    first.resume();
    cluster.until_healthy().await;
    cluster.any().get("/kv/moved").await.says("x");
}
