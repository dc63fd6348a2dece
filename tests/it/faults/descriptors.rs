//! Clients that open more connections than a node has descriptors: the store and the other nodes keep theirs.

use crate::harness::{Cluster, HEAL, Raw, Spec, decided, eventually};

/// Limit on the worker's descriptors.
const LIMIT: usize = 320;

#[tokio::test]
async fn idle_connections_leave_the_store_its_files() {
    let mut cluster = Cluster::unstarted("descriptors", Spec::one()).await;
    let worker = cluster.nodes.last_mut().unwrap();
    worker.set_command_prefix(vec!["prlimit".into(), format!("--nofile={LIMIT}").into()]);
    cluster.restart_all().await;
    let worker = cluster.worker(0);
    let mut idle = Vec::new();
    for _ in 0..LIMIT {
        idle.push(Raw::connect(worker.port).await);
    }
    // Written through the coordinator, whose connections to the worker are open already. The writes need new
    // files: of the WAL (8 MiB), and later of the tables.
    let front = cluster.nodes[0].http();
    for number in 0..16 {
        front.put(format!("/kv/descriptors-{number}"), vec![b'x'; 4 << 20]).await.is(200);
        worker.check_alive();
    }
    // Refused connections are closed; accepted ones free their places when they end.
    drop(idle);
    eventually("refused connections are counted", HEAL, async || {
        let metrics =
            worker.http().get("/metrics").attempt().await.map_err(|failure| format!("{failure:?}"))?;
        let metrics = metrics.text();
        let refused = metrics.lines().find_map(|l| l.strip_prefix("quoring_http_connections_refused_total "));
        match refused.and_then(|refused| refused.parse::<usize>().ok()) {
            Some(refused) if refused > LIMIT / 4 => Ok(()),
            refused => Err(format!("{refused:?}")),
        }
    })
    .await;
    let log = std::fs::read_to_string(&worker.log).unwrap();
    let warnings = log.lines().filter(|line| line.contains("connection") && line.contains("WARN")).count();
    assert!((1..=3).contains(&warnings), "{warnings} warnings for {LIMIT} connections");
}

#[tokio::test]
async fn a_refused_waiter_gives_its_connection_back() {
    let mut cluster = Cluster::unstarted("refused-waiters", Spec::one()).await;
    let worker = cluster.nodes.last_mut().unwrap();
    worker.set_command_prefix(vec!["prlimit".into(), format!("--nofile={LIMIT}").into()]);
    cluster.restart_all().await;
    let worker = cluster.worker(0);
    decided(worker.http().get("/watch/kv")).await.is(200);
    let (mut clients, mut refused) = (Vec::new(), 0);
    for _ in 0..LIMIT {
        let mut client = Raw::connect(worker.port).await;
        client.send("GET /watch/kv HTTP/1.1\r\nhost: localhost\r\naccept: text/event-stream\r\n\r\n").await;
        let (status, response) = client.read_response().await.expect("the node has no connection left");
        if status == 429 {
            assert!(response.contains("connection: close"), "{response}");
            refused += 1;
        }
        if refused > 8 {
            return;
        }
        clients.push(client);
    }
    panic!("{refused} of {LIMIT} streams were refused");
}
