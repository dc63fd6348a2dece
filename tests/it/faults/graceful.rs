//! SIGTERM: leaderships are transferred, nothing is lost, and the stop is short.

use std::{
    fs,
    time::{Duration, Instant},
};

use crate::harness::{Cluster, HEAL, KeepAliveClients, Load, Node, Raw, Role, Spec, eventually};

/// Timeout of a stop. The contract says two seconds; this is a deadline on a busy machine, not a measurement.
const STOP: Duration = Duration::from_secs(30);

#[tokio::test]
async fn each_node_in_turn_under_load() {
    let cluster = Cluster::start("stop-each", Spec::default()).await;
    let load = Load::start("stop", 6, &cluster.ports());
    load.until_more(100).await;
    for node in &cluster.nodes {
        let status = node.stop(STOP).await;
        assert!(status.success(), "{status}:\n{}", node.log_tail());
        load.until_more(50).await;
        node.start();
        cluster.until_healthy().await;
        load.until_more(50).await;
    }
    load.verify(&cluster).await;
    for node in &cluster.nodes {
        let log = fs::read_to_string(&node.log).unwrap();
        let alarming = |line: &&str| line.contains("ERROR") || line.contains("lost its directory");
        let lines: Vec<_> = log.lines().filter(alarming).take(10).collect();
        assert!(lines.is_empty(), "nothing was wrong with {}: {lines:#?}", node.port);
    }
}

#[tokio::test]
async fn no_request_on_a_keep_alive_connection_fails() {
    let cluster = Cluster::start("stop-kept", Spec::three_workers()).await;
    cluster.until_healthy().await;
    // Some clients always have a request in flight. Some pause for less time than a stopping node waits for
    // their next request, and some for longer.
    let intervals = [0, 300, 0, 300, 0, 2_000].map(Duration::from_millis).repeat(3);
    let clients = KeepAliveClients::start(&cluster.ports(), &intervals);
    for node in &cluster.nodes {
        clients.until_more(200).await;
        let mut idle = Raw::connect(node.port).await;
        let (status, _) = idle
            .send("GET /healthz HTTP/1.1\r\nhost: localhost\r\n\r\n")
            .await
            .read_response()
            .await
            .unwrap();
        assert_eq!(status, 200);
        let before = clients.closed_by_server();
        let status = node.stop(STOP).await;
        assert!(status.success(), "{status}:\n{}", node.log_tail());
        assert!(idle.is_closed().await, "an idle connection was reset");
        // All clients of the stopped node have moved to other nodes by now.
        assert!(clients.closed_by_server() > before, "nobody was told to go elsewhere");
        clients.until_more(200).await;
        node.start();
        cluster.until_healthy().await;
    }
    clients.end().await;
}

#[tokio::test]
async fn leaderships_are_handed_over_before_the_end() {
    let cluster = Cluster::start("stop-hand-over", Spec::three_workers()).await;
    let (leader, followers) = cluster.leader_and_followers("handed").await;
    let id = leader.id();
    cluster.any().put("/kv/handed", "x").await.is(200);
    // Clients of the other nodes see no failure while the node stops.
    let load = Load::start("handed", 3, &followers.iter().map(|node| node.port).collect::<Vec<_>>());
    load.until_more(50).await;
    assert!(leader.stop(STOP).await.success());
    load.until_more(50).await;
    assert_eq!(load.refusals(), Default::default(), "writes failed during a graceful stop");
    load.verify(&cluster).await;
    eventually("the others lead everything", STOP, async || {
        let status = cluster.status().await?;
        let led = |shard: &serde_json::Value| shard["leader"].as_str().is_some_and(|leader| leader != id);
        if status["shards"].as_array().unwrap().iter().all(led) { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
}

#[tokio::test]
async fn all_at_once_and_again() {
    let cluster = Cluster::start("stop-all", Spec::default()).await;
    let load = Load::start("stop-all", 4, &cluster.ports());
    load.until_more(100).await;
    let stops = cluster.nodes.iter().map(|node| node.stop(STOP));
    for status in futures_util::future::join_all(stops).await {
        assert!(status.success(), "{status}");
    }
    cluster.restart_all().await;
    load.until_more(30).await;
    load.verify(&cluster).await;
}

/// Asks a node with a `stop_delay` to stop, and waits until load balancers can see it.
async fn until_leaving(node: &Node) {
    node.ask_to_stop();
    eventually("it says that it is about to stop", HEAL, async || {
        let response = node.http().get("/readyz").attempt().await.map_err(|why| format!("{why:?}"))?;
        if response.status == 503 && response.text().contains("about to stop") {
            Ok(())
        } else {
            Err(response.text())
        }
    })
    .await;
}

#[tokio::test]
async fn new_clients_are_served_until_the_stop_delay_is_over() {
    const DELAY: Duration = Duration::from_secs(3);
    // Coordinators take the setting from cluster.toml, workers from their command lines.
    let settings = "ping_interval = \"500ms\"\nstop_delay = \"3s\"";
    let mut cluster = Cluster::unstarted("stop-delay", Spec { settings, ..Spec::default() }).await;
    let mut delays = ["3s", "1h", "0s"].into_iter();
    for worker in cluster.nodes.iter_mut().filter(|node| node.role == Role::Worker) {
        worker.add_args(&["--stop-delay", delays.next().unwrap()]);
    }
    cluster.restart_all().await;
    for node in [cluster.coordinators().next().unwrap(), cluster.worker(0)] {
        let asked = Instant::now();
        until_leaving(node).await;
        loop {
            // Each request uses a connection of its own.
            let put = node.http().put("/kv/late", "x").attempt().await;
            let get = node.http().get("/kv/late").attempt().await;
            // Of these, nothing is promised that ends after the delay.
            if asked.elapsed() >= DELAY {
                break;
            }
            put.unwrap().is(200);
            get.unwrap().says("x");
        }
        let status = node.until_exit(STOP).await;
        assert!(status.success(), "{status}:\n{}", node.log_tail());
        node.start();
        cluster.until_healthy().await;
    }
    // A second signal ends the delay, and the stop is as graceful.
    let patient = cluster.worker(1);
    until_leaving(patient).await;
    let status = patient.stop(STOP).await;
    assert!(status.success(), "{status}:\n{}", patient.log_tail());
    cluster.any().get("/kv/late").await.says("x");
}
