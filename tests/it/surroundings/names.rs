//! Nodes that know each other by names.

use std::fs;

use super::one_node;
use crate::{
    faults::verify::until_says,
    harness::{Cluster, HEAL, Node, Role, Spec, decided, eventually, free_port, with_slow_names},
    members::restored_copy::copy_dir,
};

#[tokio::test]
async fn nodes_meet_although_a_lookup_takes_longer_than_a_connection_may() {
    let mut cluster = Cluster::unstarted("slow-names", Spec { nodes: 2, ..one_node() }).await;
    let (dir, ports) = (cluster.dir.path().to_owned(), cluster.ports());
    let (names, resolver): (Vec<_>, _) =
        (ports.iter().map(|port| format!("n{port}.test:{port}")).collect(), with_slow_names(&dir));
    for (node, name) in cluster.nodes.iter_mut().zip(&names) {
        *node = Node::new(&dir, Role::Both, node.port, &names.join(","), &["--advertise", name]);
        node.set_command_prefix(resolver.clone());
    }
    cluster.restart_all().await;
    decided(cluster.any().put("/kv/key", "x")).await.is(200);
    cluster.nodes[0].kill();
    cluster.restart_all().await;
    decided(cluster.nodes[0].http().get("/kv/key")).await.says("x");

    let mut lost = Node::new(&dir, Role::Worker, free_port(), "unknown.test:1", &[]);
    lost.set_command_prefix(resolver);
    lost.start();
    eventually("it names the cause", HEAL, async || {
        let log = lost.log_tail();
        if log.contains("unknown.test:1: DNS does not resolve") { Ok(()) } else { Err(log) }
    })
    .await;
}

#[tokio::test]
async fn with_peers_by_dns_a_clone_stays_out_and_a_moved_node_is_let_in() {
    let cluster = Cluster::start("dns-clone", one_node()).await;
    let (dir, original) = (cluster.dir.path(), &cluster.nodes[0]);
    decided(original.http().put("/kv/key", "x")).await.is(200);
    let [clone, moved] = [free_port(), free_port()]
        .map(|port| Node::new(dir, Role::Both, port, &format!("dns:localhost:{port}"), &[]));
    assert!(original.stop(HEAL).await.success());
    copy_dir(&original.dir, &clone.dir);
    cluster.restart_all().await;
    clone.start();
    until_says(&clone, "/readyz", "copy of that of").await;
    clone.http().put("/kv/key", "lost").await.problem(503);

    original.kill();
    fs::rename(&original.dir, &moved.dir).unwrap();
    moved.start();
    decided(moved.http().get("/kv/key")).await.says("x");
}
