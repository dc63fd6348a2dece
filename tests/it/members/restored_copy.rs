//! Directories that are restored from an older copy. They have the store's id and an outdated state, and must
//! not be accepted as the original.

use std::{fs, path::Path, process::Command};

use super::workers::{groups, until_shown};
use crate::{
    faults::verify::until_says,
    harness::{Cluster, HEAL, Load, Node, Role, Spec, eventually, until_named},
};

const QUICK: &str = "ping_interval = \"200ms\"\ninactive_after = \"1500ms\"\nreplace_after = \"4s\"";

pub(crate) fn copy_dir(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-rT").args([from, to]).status().unwrap();
    assert!(copied.success(), "{from:?} to {to:?}: {copied}");
}

/// Copies the directory of a stopped node.
fn copy(cluster: &Cluster, node: &Node) {
    copy_dir(&node.dir, &cluster.dir.path().join("copy"));
}

/// Replaces a node's directory by the copy.
fn restore_copy(cluster: &Cluster, node: &Node) {
    fs::remove_dir_all(&node.dir).unwrap();
    copy_dir(&cluster.dir.path().join("copy"), &node.dir);
}

/// Waits until a node reports that its directory is an older copy, and what to do.
async fn until_copy_is_reported(node: &Node, what_to_do: &str) {
    eventually("an older copy is told to be one", HEAL, async || {
        node.check_alive();
        let response = node.http().get("/readyz").attempt().await.map_err(|why| format!("{why:?}"))?;
        let is_reported = response.text().contains("rolled back") && response.text().contains(what_to_do);
        if response.status == 503 && is_reported { Ok(()) } else { Err(response.text()) }
    })
    .await;
    eventually("it has no groups", HEAL, async || match groups(node).await? {
        0 => Ok(()),
        runs => Err(format!("{runs} groups run")),
    })
    .await;
    eventually("its log says so", HEAL, async || {
        let log = fs::read_to_string(&node.log).map_err(|error| error.to_string())?;
        let says = |line: &str| line.contains("ERROR") && line.contains("rolled back");
        if log.lines().any(says) { Ok(()) } else { Err(log) }
    })
    .await;
}

#[tokio::test]
async fn worker_restored_from_an_older_copy_is_excluded() {
    let cluster = Cluster::start("put-back", Spec { settings: QUICK, ..Spec::three_workers() }).await;
    // Not the last node, which is asked for the state of the cluster.
    let victim = cluster.worker(0);
    let others: Vec<_> = cluster.ports().into_iter().filter(|port| *port != victim.port).collect();
    let load = Load::start("put-back", 4, &others);
    load.until_more(50).await;
    let id = victim.id();

    assert!(victim.stop(HEAL).await.success());
    copy(&cluster, victim);
    victim.start();
    cluster.until_healthy().await;
    load.until_more(100).await;
    victim.kill();
    load.until_more(30).await;
    restore_copy(&cluster, victim);
    // It keeps reporting this, also after a restart.
    for _ in 0..2 {
        victim.start();
        until_copy_is_reported(victim, "remove the directory").await;
        until_named(victim, "an own rolled back directory", Some(victim)).await;
        until_named(&cluster.nodes[0], "a rolled back directory", Some(victim)).await;
        let command = format!("quoring health --server http://127.0.0.1:{}", victim.port);
        until_says(&cluster.nodes[0], "/cluster/diagnosis", &command).await;
        load.until_more(30).await;
        let status = cluster.status().await.unwrap();
        let leaders = status["shards"].as_array().unwrap().iter().map(|shard| shard["leader"].as_str());
        assert!(leaders.flatten().all(|leader| leader != id), "{status}");
        // As a gateway it can reach no other node, and says so.
        let read = victim.http().get("/kv/put-back-0-0").await;
        assert_eq!(read.status, 503, "{read:?}");
        assert!(victim.dir.join("log/CURRENT").exists(), "its data is not for it to remove");
        victim.kill();
    }

    // The advice of the message.
    fs::remove_dir_all(&victim.dir).unwrap();
    victim.start();
    let is_new = |worker: &serde_json::Value| worker["id"] != *id && worker["holds"].as_u64() > Some(0);
    let new = until_shown(&cluster, victim.port, "it is a new worker, with shards", is_new).await;
    assert_eq!(new, victim.id());
    cluster.until_healthy().await;
    load.until_more(30).await;
    load.verify(&cluster).await;
}

/// The durable sequence numbers that nodes have heard survive a restart. A copy is therefore detected even if
/// no running node has met the original since.
#[tokio::test]
async fn older_copy_is_detected_after_a_full_restart() {
    let cluster = Cluster::start("put-back-all", Spec::default()).await;
    let load = Load::start("put-back-all", 4, &cluster.ports());
    load.until_more(50).await;
    let (worker, coordinator) = (cluster.worker(1), cluster.coordinators().next().unwrap());
    for (node, what_to_do) in [(worker, "as a new worker"), (coordinator, "run `quoring coordinators add")] {
        assert!(node.stop(HEAL).await.success());
        let _ = fs::remove_dir_all(cluster.dir.path().join("copy"));
        copy(&cluster, node);
        node.start();
        cluster.until_healthy().await;
        load.until_more(50).await;
        for node in &cluster.nodes {
            assert!(node.stop(HEAL).await.success());
        }
        // The other nodes return unchanged.
        let original = cluster.dir.path().join("original");
        let _ = fs::remove_dir_all(&original);
        fs::rename(&node.dir, &original).unwrap();
        copy_dir(&cluster.dir.path().join("copy"), &node.dir);
        cluster.nodes.iter().for_each(Node::start);
        until_copy_is_reported(node, what_to_do).await;
        node.kill();
        cluster.until_healthy().await;
        load.until_more(50).await;
        // The original directory is still valid.
        fs::remove_dir_all(&node.dir).unwrap();
        fs::rename(&original, &node.dir).unwrap();
        node.start();
        cluster.until_healthy().await;
        load.until_more(30).await;
    }
    load.verify(&cluster).await;
}

#[tokio::test]
async fn coordinator_restored_from_an_older_copy_rejoins_once_it_is_empty() {
    let cluster = Cluster::start("put-back-seat", Spec::default()).await;
    let victim = cluster.coordinators().nth(1).unwrap();
    let load = Load::start("put-back-seat", 3, &cluster.workers().map(|node| node.port).collect::<Vec<_>>());
    load.until_more(10).await;
    assert!(victim.stop(HEAL).await.success());
    copy(&cluster, victim);
    victim.start();
    cluster.until_healthy().await;
    victim.kill();
    restore_copy(&cluster, victim);
    victim.start();
    until_copy_is_reported(victim, "run `quoring coordinators add").await;
    // The group goes on with the other two coordinators.
    let other = cluster.nodes.iter().find(|n| n.role == Role::Coordinator && n.port != victim.port).unwrap();
    eventually("pings are taken", HEAL, async || {
        let ping = other.http().get("/ping?id=put-back&port=9").await;
        if ping.status == 200 { Ok(()) } else { Err(ping.text()) }
    })
    .await;
    victim.kill();
    fs::remove_dir_all(&victim.dir).unwrap();
    victim.start();
    eventually("it is given a seat", HEAL, async || {
        let add = format!("/cluster/coordinators?addr=127.0.0.1:{}", victim.port);
        let response = other.http().call("POST", add).await;
        if matches!(response.status, 200 | 202) { Ok(()) } else { Err(response.text()) }
    })
    .await;
    cluster.until_healthy().await;
    load.until_more(30).await;
    load.verify(&cluster).await;
}
