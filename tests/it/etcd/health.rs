//! A node that starts, stalls or is cut off.

use std::time::Duration;

use quoring_etcd::{RangeRequest, internal::HealthCheckResponse};
use tokio::{net::TcpStream, time::interval};

use super::{client::*, site::revisions};
use crate::harness::{Cluster, HEAL, Raw, Spec, eventually, host_of};

#[tokio::test]
async fn a_node_that_hears_nobody_fails_its_checks_and_sends_grpc_clients_away() {
    let cluster = Cluster::start("etcd-cut-off", Spec { shards: 1, ..Spec::both_roles() }).await;
    let (node, etcd) = (cluster.nodes[0].http(), Etcd::plain(cluster.nodes[0].port).await);
    let until_health = async |status: u16, serving: i32| {
        eventually("all checks agree", HEAL, async || {
            let grpc = Etcd::plain(node.port)
                .await
                .call::<HealthCheckResponse>("/grpc.health.v1.Health/Check", &())
                .await;
            let found = (
                node.get("/health").await.status,
                node.get("/readyz").await.status,
                grpc.map(|it| it.status),
            );
            if found == (status, status, Ok(serving)) { Ok(()) } else { Err(format!("{found:?}")) }
        })
        .await;
        node.get("/livez").await.is(200);
    };
    until_health(200, 1).await;
    let mut watch = until_ok(async || etcd.watch(watch_of("", 0)).await).await;
    cluster.nodes[1..].iter().for_each(|node| node.pause());
    assert_eq!(watch.notice().await.unwrap_err().code, UNAVAILABLE);
    until_health(503, 2).await;
    assert_eq!(Raw::connect(node.port).await.send("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.end().await, "");
    assert_eq!(etcd.get("k").await.unwrap_err().code, BROKEN);
    cluster.nodes[1..].iter().for_each(|node| node.resume());
    until_health(200, 1).await;
}

#[tokio::test]
async fn a_node_whose_peers_hang_and_then_die_serves_serializable_reads_again() {
    let cluster = Cluster::start("etcd-hung-peers", Spec { shards: 1, ..Spec::both_roles() }).await;
    let node = cluster.nodes[0].http();
    let read = async || {
        let request = RangeRequest { serializable: true, ..under("") };
        Etcd::plain(node.port).await.range(request).await.map_err(|status| format!("{status:?}"))
    };
    until_ok(async || Etcd::plain(node.port).await.put("k", "").await).await;
    cluster.nodes[1..].iter().for_each(|node| node.pause());
    eventually("the node is cut off", HEAL, async || {
        let answer = node.get("/health").await.json().to_string();
        if answer.contains("cut off") { Ok(()) } else { Err(answer) }
    })
    .await;
    cluster.nodes[1..].iter().for_each(|node| node.kill());
    eventually("the node reads its replica", HEAL, read).await;
}

#[tokio::test]
async fn a_starting_node_holds_calls_until_it_can_serve() {
    let cluster = Cluster::unstarted("etcd-start", Spec { shards: 1, ..Spec::one() }).await;
    let port = cluster.nodes[0].port;
    cluster.nodes[0].start();
    eventually("the node listens", HEAL, async || {
        TcpStream::connect((host_of(port), port)).await.map_err(|it| it.to_string())
    })
    .await;
    let mut call = Etcd::plain(port).await.with("grpc-timeout", "2M").open("KV/Range").await.unwrap();
    call.send(&under(""));
    call.finish();
    cluster.nodes[0].http().get("/health").await.is(503);
    cluster.nodes[1].start();
    assert_eq!(call.next::<()>().await, Ok(()));
}

#[tokio::test]
async fn a_stall_during_a_compaction_ends_no_watch() {
    let cluster = Cluster::start("etcd-stall", Spec { shards: 1, ..Spec::one() }).await;
    let (stalled, leader) =
        (Etcd::plain(cluster.nodes[0].port).await, Etcd::plain(cluster.nodes[1].port).await);
    let mut watch = until_ok(async || stalled.with("hasleader", "true").watch(watch_of("", 0)).await).await;
    cluster.nodes[0].pause();
    // The stall outlasts the deadline of the node's read.
    let mut pace = interval(Duration::from_secs(1));
    for _ in 0..8 {
        pace.tick().await;
        leader.compact(leader.put("k", "").await.unwrap()).await.unwrap();
    }
    cluster.nodes[0].resume();
    assert_eq!(revisions(&watch.events(8).await), Vec::from_iter(2..10));
}

#[tokio::test]
async fn a_restarted_worker_does_not_believe_that_it_is_cut_off() {
    let cluster = Cluster::start("etcd-restart", Spec { shards: 1, ..Spec::three_workers() }).await;
    let worker = cluster.worker(0);
    for _ in 0..2 {
        worker.kill();
        worker.start();
        cluster.until_healthy().await;
        until_ok(async || Etcd::plain(worker.port).await.put("k", "").await).await;
    }
    let log = std::fs::read_to_string(&worker.log).unwrap();
    assert!(!log.contains("is cut off"), "{log}");
}

#[tokio::test]
async fn a_survivor_keeps_its_watches_when_its_peers_return() {
    let cluster = Cluster::start("etcd-return", Spec { shards: 1, ..Spec::both_roles() }).await;
    let (survivor, etcd) = (&cluster.nodes[0], Etcd::plain(cluster.nodes[0].port).await);
    let mut watch = until_ok(async || etcd.watch(watch_of("", 0)).await).await;
    cluster.nodes[1..].iter().for_each(|node| node.kill());
    // The outage outlasts the silence after which a node counts as cut off.
    let mut pace = interval(Duration::from_secs(1));
    for _ in 0..7 {
        pace.tick().await;
        survivor.http().get("/livez").await.is(200);
    }
    cluster.restart_all().await;
    until_ok(async || Etcd::plain(survivor.port).await.put("k", "").await).await;
    assert_eq!(revisions(&watch.events(1).await)[0], 2);
    let log = std::fs::read_to_string(&survivor.log).unwrap();
    assert!(!log.contains("is cut off"), "{log}");
}
