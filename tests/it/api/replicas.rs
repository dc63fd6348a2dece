//! `?consistency=bounded` and `?consistency=session`.

use futures_util::future::join_all;
use serde_json::json;

use super::transactions::spread;
use crate::harness::{Call, Cluster, HEAL, Http, Response, Spec, decided, eventually};

const SESSION: &str = "quoring-session";

/// A client that sends the token of each response with its next request.
struct Session(String);

impl Session {
    fn new() -> Self {
        Self("new".into())
    }

    async fn send(&mut self, call: Call) -> Response {
        let response = call.header(SESSION, &self.0).await;
        let token = response.header(SESSION).unwrap_or_else(|| panic!("no token: {response:?}"));
        assert!(token != "new" && (1..=2_048).contains(&token.len()), "{token}");
        self.0 = token.to_owned();
        response
    }

    async fn read(&mut self, node: Http, path: &str) -> Response {
        self.send(node.get(path).query("consistency=session")).await
    }
}

#[tokio::test]
async fn a_session_sees_each_kind_of_write_at_every_node() {
    let cluster = Cluster::shared().await;
    let (keys, mut session) = (spread(cluster, "session").await, Session::new());
    let all = |op: &str, value: &str| -> Vec<_> {
        keys.iter().map(|key| json!({"op": op, "key": key, "value": value})).collect()
    };
    let (node, key) = (cluster.any(), &keys[0]);
    let (cell, row) = (format!("/kv/{key}"), format!("/data/kv/{key}"));
    session.read(node, &cell).await.problem(404);
    for (write, value) in [
        (node.post("/batch", &json!(all("put", "a"))), "a"),
        (node.post("/txn", &json!({"then": all("append", "b")})), "ab"),
        (node.put(&cell, "1"), "1"),
        (node.call("PATCH", format!("{cell}?op=add")).body("1"), "2"),
        (node.patch(&row, &json!({"value": "3"})), "3"),
        (node.post("/message", &json!({"type": "SET", "key": key, "value": "4"})), "4"),
    ] {
        session.send(write).await.is(200);
        for reader in cluster.each() {
            session.read(reader, &cell).await.says(value);
            assert_eq!(session.read(reader, &row).await.is(200).json()["columns"]["value"]["value"], value);
            let list = session.read(reader, &format!("/kv?prefix={key}&values=true&order=name")).await;
            assert_eq!(list.is(200).json()["keys"][0]["value"], value);
        }
    }
    for (write, left) in [(node.delete(&cell), 3), (node.delete("/kv?prefix=session-"), 0)] {
        session.send(write).await.is(200);
        for reader in cluster.each() {
            session.read(reader, &cell).await.problem(404);
            assert_eq!(session.read(reader, "/kv?prefix=session-&count=true").await.json()["count"], left);
            let ring = session.read(reader, "/kv?prefix=session-").await.is(200).json();
            assert_eq!(ring["keys"].as_array().unwrap().len(), left);
        }
    }
}

#[tokio::test]
async fn every_response_that_a_shard_decides_has_a_token() {
    let node = Cluster::shared().await.any();
    let path = "/data/replicas/r/c";
    assert_eq!(node.put(path, "text").await.is(200).header(SESSION), None);
    let failing = json!({"if": [{"table": "replicas", "row": "r", "column": "c", "exists": false}]});
    for (call, status) in [
        (node.get(path), 200),
        (node.head(path), 200),
        (node.get("/kv/replicas-none?consistency=stale"), 404),
        (node.get("/kv/replicas-none?consistency=bounded&max_stale=1s"), 404),
        (node.get(path).header("if-none-match", "*"), 304),
        (node.get("/data/replicas/r/none"), 404),
        (node.get("/data/replicas"), 200),
        (node.get("/data"), 200),
        (node.put(path, "x").header("if-none-match", "*"), 412),
        (node.call("PATCH", path).query("op=add").body("1"), 409),
        (node.call("PATCH", path).query("ttl=1h"), 200),
        (node.post("/txn", &failing), 412),
        (node.delete("/data/replicas/none"), 404),
    ] {
        Session::new().send(call).await.is(status);
    }
    let stream = node.get("/data/replicas?consistency=session").header("accept", "application/x-ndjson");
    assert_eq!(stream.header(SESSION, "new").await.header(SESSION), None);
}

#[tokio::test]
async fn a_promise_needs_its_parameter_or_a_whole_token() {
    let node = Cluster::shared().await.any();
    let mut session = Session::new();
    session.send(node.put("/data/replicas-bad/r/c", "old")).await.is(200);
    let (token, cell) = (&session.0, "/data/replicas-bad/r/c");
    for path in ["/kv/replicas-bad", cell, "/data/replicas-bad/r", "/data/replicas-bad", "/kv", "/data"] {
        for query in
            ["session", "bounded", "bounded&max_stale=", "bounded&max_stale=5", "bounded&max_stale=-1s"]
        {
            node.get(format!("{path}?consistency={query}")).await.problem(400);
        }
        node.get(path).query("consistency=session").header(SESSION, "no token").await.problem(400);
    }
    for bad in ["", "old", &token[..token.len() / 2], &format!("{token}AAAA"), &"A".repeat(4_096)] {
        node.get(cell).query("consistency=session").header(SESSION, bad).await.problem(400);
        node.put(cell, "new").header(SESSION, bad).await.problem(400);
    }
    node.get(cell).await.says("old");
}

#[tokio::test]
async fn a_replica_answers_what_it_can_prove_and_no_more() {
    let spec = Spec { coordinators: 1, shards: 1, ..Spec::default() };
    let cluster = Cluster::start("replica-reads", spec).await;
    cluster.until_at_rest().await;
    let (leader, followers) = cluster.leader_and_followers("k").await;
    let (behind, other) = (followers[0], followers[1]);
    let paths = ["/kv/k?", "/data/kv/k?", "/data/kv?", "/kv?order=name&values=true&"];
    let read = |path: &str, promise: &str| behind.http().get(format!("{path}consistency={promise}"));
    let token_of = async |call: Call| {
        decided(call.header(SESSION, "new")).await.is(200).header(SESSION).unwrap().to_owned()
    };

    // A follower that has just woken up has the older value.
    let mut token = String::new();
    for (round, path) in paths.into_iter().enumerate() {
        let value = format!("round {round}");
        behind.pause();
        decided(leader.http().put("/kv/k", value.clone())).await.is(200);
        // The token of a read covers what the read has seen.
        token = token_of(leader.http().get("/kv/k")).await;
        let session = decided(read(path, "session").header(SESSION, &token));
        let bounded = decided(read(path, "bounded&max_stale=1ms"));
        let (session, bounded, ()) = tokio::join!(session, bounded, async { behind.resume() });
        assert!(
            session.text().contains(&value) && bounded.text().contains(&value),
            "{session:?} {bounded:?}"
        );
    }

    // It misses a write, and is then alone.
    behind.kill();
    let newer = token_of(leader.http().put("/kv/k", "missed")).await;
    leader.kill();
    other.kill();
    behind.start();
    eventually("the follower runs", HEAL, async || {
        read(paths[0], "stale").attempt().await.map_err(|failure| format!("{failure:?}"))
    })
    .await;
    let unproven = paths.into_iter().flat_map(|path| {
        [read(path, "session").header(SESSION, &newer), read(path, "bounded&max_stale=100ms")]
    });
    for response in join_all(unproven.map(IntoFuture::into_future)).await {
        response.problem(503);
    }

    // Once it has caught up, it needs nobody else.
    other.start();
    eventually("the follower has the value, and knows its age", HEAL, async || {
        let response = read(paths[0], "stale").await;
        let knows = response.text() == "missed" && response.header("quoring-staleness-ms").is_some();
        knows.then_some(()).ok_or(format!("{response:?}"))
    })
    .await;
    other.kill();
    for path in paths {
        let proven = [&token, &newer].map(|token| read(path, "session").header(SESSION, token));
        for call in proven.into_iter().chain([read(path, "bounded&max_stale=1h")]) {
            assert!(call.await.is(200).text().contains("missed"));
        }
    }
}
