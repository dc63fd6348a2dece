//! Nodes that are coordinators and workers at once (`quoring serve`).

use super::coordinators::{add, execute_change, remove, until_members};
use crate::harness::{Cluster, HEAL, Load, Node, Role, Spec, eventually, free_port, quoring};

#[tokio::test]
async fn one_node_is_a_cluster_and_becomes_three() {
    let spec = Spec { nodes: 1, replication: 3, ..Spec::both_roles() };
    let mut cluster = Cluster::start("both-grow", spec).await;
    let first = cluster.nodes[0].port;
    cluster.any().put("/kv/early", "1").await.is(200);
    cluster.nodes[0].kill();
    cluster.restart_all().await;
    assert_eq!(cluster.any().get("/kv/early").await.is(200).text(), "1");

    let load = Load::start("grow", 4, &[first]);
    load.until_more(50).await;
    let mut ports = vec![first];
    for _ in 0..2 {
        // Any node can be joined, also one that is not a coordinator yet.
        let seed = *ports.last().unwrap();
        let mut node = Node::new(cluster.dir.path(), Role::Both, free_port(), "", &[]);
        node.change_role(Role::Both, &format!("127.0.0.1:{seed}"));
        node.start();
        ports.push(node.port);
        cluster.nodes.push(node);
        cluster.spec.nodes += 1;
        cluster.until_healthy().await;
    }
    for port in &ports[1..] {
        execute_change(&cluster, add(cluster.any(), *port)).await;
    }
    until_members(&cluster, &ports).await;
    load.until_more(50).await;
    cluster.nodes[0].kill();
    // A write that is sent to the dead leader has an unknown outcome.
    eventually("the others take writes", HEAL, async || {
        let response = cluster.any().put("/kv/late", "2").await;
        if response.status == 200 { Ok(()) } else { Err(response.text()) }
    })
    .await;
    cluster.restart_all().await;
    load.verify(&cluster).await;
}

#[tokio::test]
async fn a_node_does_not_start_without_a_role_that_it_has_data_for() {
    let cluster = Cluster::start("both-needed", Spec { nodes: 1, ..Spec::both_roles() }).await;
    let node = &cluster.nodes[0];
    cluster.any().put("/kv/a", "1").await.is(200);
    assert!(node.stop(HEAL).await.success(), "{}", node.log_tail());
    let (port, dir) = (node.port.to_string(), node.dir.to_str().unwrap());
    let root = cluster.dir.path();
    let coordinator = quoring(root, &["coordinator", &port, "--dir", dir, "--join"]).await;
    coordinator.exits(1).names("has the data of a worker");
    quoring(root, &["worker", &port, dir, "127.0.0.1:1"])
        .await
        .exits(1)
        .names("has the data of a coordinator");
    cluster.restart_all().await;
    assert_eq!(cluster.any().get("/kv/a").await.is(200).text(), "1");
}

#[tokio::test]
async fn the_death_of_a_node_ends_both_roles() {
    let cluster = Cluster::start("both-death", Spec::both_roles()).await;
    let load = Load::start("death", 6, &cluster.ports());
    load.until_more(100).await;
    for node in &cluster.nodes {
        node.kill();
        load.until_more(100).await;
        cluster.restart_all().await;
        load.until_more(50).await;
    }
    load.verify(&cluster).await;
}

/// Restarts every worker in another role, one after the other, while no request goes to it.
async fn roll(cluster: &mut Cluster, load: &Load, ports: &[u16], role: Role, seeds: &str) {
    for port in ports {
        load.avoid(*port).await;
        let node = cluster.nodes.iter_mut().find(|node| node.port == *port).unwrap();
        assert!(node.stop(HEAL).await.success(), "{}", node.log_tail());
        node.change_role(role, seeds);
        node.start();
        cluster.until_healthy().await;
        load.avoid(0).await;
        load.until_more(20).await;
    }
}

/// A worker must start right after it has left the coordinators, and a removed coordinator must not ask its
/// last leader for ever.
#[tokio::test]
async fn six_processes_become_three_and_six_again_without_a_failed_request() {
    let mut cluster = Cluster::start("both-roll", Spec::default()).await;
    let addresses =
        |ports: &[u16]| ports.iter().map(|port| format!("127.0.0.1:{port}")).collect::<Vec<_>>().join(",");
    let coordinators: Vec<u16> = cluster.coordinators().map(|node| node.port).collect();
    let workers: Vec<u16> = cluster.workers().map(|node| node.port).collect();
    let load = Load::start("roll", 6, &workers);
    load.until_more(100).await;

    roll(&mut cluster, &load, &workers, Role::Both, &addresses(&coordinators)).await;
    for port in &workers {
        execute_change(&cluster, add(cluster.any(), *port)).await;
    }
    for port in &coordinators {
        execute_change(&cluster, remove(cluster.worker(0).http(), format!("127.0.0.1:{port}"))).await;
        cluster.nodes.iter().find(|node| node.port == *port).unwrap().kill();
    }
    cluster.nodes.retain(|node| node.role == Role::Both);
    until_members(&cluster, &workers).await;
    load.until_more(100).await;

    let mut fresh = Vec::new();
    for _ in 0..3 {
        let node = Node::joining(cluster.dir.path(), free_port());
        node.start();
        fresh.push(node.port);
        cluster.nodes.push(node);
        let port = *fresh.last().unwrap();
        eventually("a coordinator can be added", HEAL, async || {
            let response = add(cluster.worker(0).http(), port).await;
            if response.status < 300 { Ok(()) } else { Err(response.text()) }
        })
        .await;
    }
    for port in &workers {
        execute_change(&cluster, remove(cluster.worker(0).http(), format!("127.0.0.1:{port}"))).await;
    }
    until_members(&cluster, &fresh).await;
    roll(&mut cluster, &load, &workers, Role::Worker, &addresses(&fresh)).await;
    load.until_more(50).await;
    assert_eq!(load.refusals(), Default::default(), "no request has failed");
    load.verify(&cluster).await;
}

#[tokio::test]
async fn a_removed_worker_stays_a_coordinator() {
    let mut cluster = Cluster::start("both-part", Spec { nodes: 4, ..Spec::both_roles() }).await;
    let load = Load::start("part", 4, &cluster.ports());
    load.until_more(50).await;
    let (id, port) = (cluster.nodes[3].id(), cluster.nodes[3].port);
    eventually("it may leave", HEAL, async || {
        let response = cluster.any().delete(format!("/cluster/workers/{id}")).await;
        if response.status == 200 { Ok(()) } else { Err(response.text()) }
    })
    .await;
    let is_gone = async || {
        let status = cluster.status().await?;
        let workers = status["workers"].as_array().unwrap();
        let is_worker = workers.iter().any(|worker| worker["id"] == id.as_str());
        if is_worker { Err(status.to_string()) } else { Ok(()) }
    };
    eventually("the worker is gone", HEAL, is_gone).await;
    until_members(&cluster, &cluster.ports()).await;
    load.until_more(50).await;
    // Its shards are wiped, so that its directory is that of a coordinator.
    let node = cluster.nodes.iter_mut().find(|node| node.port == port).unwrap();
    eventually("one group is left", HEAL, async || {
        let metrics = node.http().get("/metrics").await.is(200).text();
        let groups = metrics.lines().find(|line| line.starts_with("quoring_raft_groups "));
        if groups == Some("quoring_raft_groups 1") { Ok(()) } else { Err(format!("{groups:?}")) }
    })
    .await;
    assert!(node.stop(HEAL).await.success(), "{}", node.log_tail());
    node.change_role(Role::Coordinator, "");
    node.start();
    until_members(&cluster, &cluster.ports()).await;
    load.until_more(50).await;
    load.verify(&cluster).await;
}

/// A coordinator that waited in vain for the others on its list joins another cluster, as a worker.
#[tokio::test]
async fn a_coordinator_without_a_cluster_becomes_a_worker() {
    let mut cluster = Cluster::start("both-never", Spec::one()).await;
    let seed = format!("127.0.0.1:{}", cluster.coordinators().next().unwrap().port);
    let (port, missing) = (free_port(), free_port());
    let peers = format!("127.0.0.1:{port},127.0.0.1:{missing}");
    let mut node = Node::new(cluster.dir.path(), Role::Both, port, &peers, &[]);
    node.start();
    eventually("it waits for the others", HEAL, async || {
        let response = node.http().get("/readyz").attempt().await.map_err(|why| format!("{why:?}"))?;
        if response.text().contains("waiting for the") { Ok(()) } else { Err(response.text()) }
    })
    .await;
    assert!(node.stop(HEAL).await.success(), "{}", node.log_tail());
    node.change_role(Role::Worker, &seed);
    node.start();
    cluster.nodes.push(node);
    cluster.spec.workers += 1;
    cluster.until_healthy().await;
}
