//! `?wait=` on cells and keys, and expiry as an event. These tests have clusters of their own, so that a
//! gauge shows when a request waits, and so that shards are idle.

use futures_util::future::join_all;

use crate::harness::{
    Call, Cluster, HEAL, Http, Raw, Spec, Stream, begin_wait, by_row, decided, series, until_waiting,
};

async fn start(name: &str) -> Cluster {
    Cluster::start(name, Spec { nodes: 1, shards: 1, ..Spec::both_roles() }).await
}

fn unless(read: Call, version: u64) -> Call {
    read.header("if-none-match", format!("\"{version}\""))
}

#[tokio::test]
async fn a_wait_ends_at_a_change_and_at_nothing_else() {
    let cluster = start("waits").await;
    let node = cluster.any();
    for path in ["/kv/config", "/data/app/config/c"] {
        check_present_answers(node, path).await;
        check_no_spurious_end(node, path).await;
        check_deletes(node, path).await;
    }
    check_races(node).await;
    check_abandoned_places(node).await;
}

async fn check_present_answers(node: Http, path: &str) {
    node.get(path).query("wait=100ms").await.problem(404);
    let waiting = begin_wait(node.get(path));
    until_waiting(node.get("/metrics"), "request", 1).await;
    let version = node.put(path, "first").await.is(200).version();
    let created = waiting.await.unwrap().says("first");
    assert_eq!(created.version(), version);

    node.get(path).query("wait=10m").await.says("first");
    unless(node.get(path), version + 1).query("wait=10m").await.says("first");
    unless(node.get(path), version).query("wait=0s").await.is(304);
    let ended = unless(node.get(path), version).query("wait=500ms").header("prefer", "timing").await.is(304);
    assert_eq!(ended.version(), version);
    assert!(ended.header("server-timing").unwrap().contains("wait;dur="), "{ended:?}");
    for query in [
        "wait=601s",
        "wait=soon",
        "wait=-1s",
        "wait=1s&consistency=stale",
        "wait=1s&consistency=bounded&max_stale=1s",
    ] {
        node.get(path).query(query).await.problem(400);
    }
}

/// Consul's blocking queries return when something near their subject changes (hashicorp/consul#2216).
async fn check_no_spurious_end(node: Http, path: &str) {
    let version = node.get(path).await.is(200).version();
    let waiting = begin_wait(unless(node.get(path), version));
    until_waiting(node.get("/metrics"), "request", 1).await;
    let longer = format!("{path}2");
    for near in [longer.as_str(), "/data/kv/config/other", "/data/app/config2/c", "/data/app2/config/c"] {
        node.put(near, "near").await.is(200);
        node.delete(near).await.is(200);
    }
    node.call("PATCH", path).query("ttl=1h").await.is(200);
    node.put(path, "refused").header("if-none-match", "*").await.problem(412);
    // The same value under a new version is a change.
    let next = node.put(path, "first").await.is(200).version();
    assert_eq!(waiting.await.unwrap().says("first").version(), next);
}

/// A delete left Consul's index as it was, or set it back, and queries went on waiting
/// (hashicorp/consul#577, hashicorp/consul#5358).
async fn check_deletes(node: Http, path: &str) {
    let version = node.get(path).await.is(200).version();
    let waiting = begin_wait(unless(node.get(path), version));
    until_waiting(node.get("/metrics"), "request", 1).await;
    node.delete(path).await.is(200);
    waiting.await.unwrap().problem(404);
    unless(node.get(path), version).query("wait=10m").await.problem(404);
    node.put(path, "first").await.is(200);
    assert!(unless(node.get(path), version).query("wait=10m").await.says("first").version() > version);
}

/// A change may fall between the read and the wait, within the node or between two requests of a client
/// (hashicorp/consul#2342). Each key is new, so that no earlier wait has prepared the node for it.
async fn check_races(node: Http) {
    for round in 0..12 {
        let path = format!("/kv/race-{round}");
        let created = begin_wait(node.get(&path));
        let version = node.put(&path, "1").await.is(200).version();
        created.await.unwrap().says("1");
        let changed = begin_wait(unless(node.get(&path), version));
        let version = node.put(&path, "2").await.is(200).version();
        changed.await.unwrap().says("2");
        let deleted = begin_wait(unless(node.get(&path), version));
        node.delete(&path).await.is(200);
        deleted.await.unwrap().problem(404);
    }
}

/// Consul's blocking queries crowd out other requests, and keep their connections after the client has left
/// (hashicorp/consul#8628, hashicorp/consul#8524).
async fn check_abandoned_places(node: Http) {
    /// More than the bound on streams of lists.
    const CROWD: u64 = 70;
    let streams = join_all((0..CROWD).map(|_| Stream::from_now(node, "/watch/crowd"))).await;
    let mut waits = Vec::new();
    for _ in 0..CROWD {
        let mut raw = Raw::connect(node.port).await;
        raw.send("GET /kv/never?wait=10m HTTP/1.1\r\nhost: localhost\r\n\r\n").await;
        waits.push(raw);
    }
    for kind in ["stream", "request"] {
        until_waiting(node.get("/metrics"), kind, CROWD).await;
    }
    node.put("/data/crowd/r/c", "x").await.is(200);
    node.get("/data/crowd").header("accept", "application/x-ndjson").await.is(200);
    for mut stream in streams {
        assert_eq!(by_row(&stream.changes(1).await), ["put r c x"]);
    }
    drop(waits);
    for kind in ["stream", "request"] {
        until_waiting(node.get("/metrics"), kind, 0).await;
    }
    assert!(series(node.get("/metrics"), "quoring_watch_events_total").await >= CROWD);
}

#[tokio::test]
async fn expiry_is_one_event_also_on_an_idle_shard() {
    let cluster = start("watch-expiry").await;
    let (node, path) = (cluster.any(), "/watch/kv");
    let older = node.put("/kv/older", "x").await.is(200).version();
    let mut stream = Stream::from_now(node, path).await;
    let start = stream.position.clone();
    let waiting = begin_wait(unless(node.get("/kv/older"), older));
    until_waiting(node.get("/metrics"), "request", 1).await;
    // The wait has read the cell without a TTL, and no event tells it of this one.
    node.call("PATCH", "/kv/older?ttl=1s").await.is(200);
    let newer = node.put("/kv/newer?ttl=1s", "x").await.is(200).version();

    let mut events = stream.changes(3).await;
    let expected = ["put newer value x", "expire newer value", "expire older value"];
    assert_eq!(by_row(&events), expected);
    assert!(
        events
            .iter()
            .all(|event| event.version() == if event.text("row") == "older" { older } else { newer })
    );
    waiting.await.unwrap().problem(404);

    // Neither a restart nor a write over the expired cell tells of the expiry again.
    assert!(cluster.nodes[0].stop(HEAL).await.success());
    cluster.restart_all().await;
    decided(node.put("/kv/older", "again").header("idempotency-key", "again")).await.is(200);
    decided(node.delete("/kv/newer")).await.problem(404);
    events = Stream::since(node, path, &start).await;
    assert_eq!(by_row(&events), [&expected[..], &["put older value again"]].concat());
}
