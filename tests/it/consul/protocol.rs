//! Keys, blocking reads, sessions, transactions and refusals, through all nodes of one cluster.

use std::{path::Path, time::Duration};

use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::process::Command;

use super::{check_error, id_of, index, new_session, op, txn};
use crate::harness::{Cluster, Http, ROOT, Raw, Spec, begin_wait, decided, until_waiting};

#[tokio::test]
async fn consuls_api_is_served_by_every_node() {
    let cluster = Cluster::start("consul", Spec { shards: 2, ..Spec::both_roles() }).await;
    cluster.until_at_rest().await;
    let nodes: Vec<Http> = cluster.each().collect();
    Box::pin(the_first_write_wakes_a_reader(nodes[0], nodes[1])).await;
    Box::pin(keys_and_trees(nodes[1], nodes[2])).await;
    Box::pin(only_a_change_of_its_keys_wakes_a_reader(nodes[2], nodes[0])).await;
    Box::pin(sessions(nodes[0], nodes[2])).await;
    Box::pin(transactions(nodes[1])).await;
    Box::pin(odd_names(nodes[0])).await;
    Box::pin(about_the_server(nodes[1])).await;
    Box::pin(refusals(nodes[2])).await;
    Box::pin(pages_of_other_origins_gain_nothing(nodes[0])).await;
    assert_eq!(nodes[0].get("/data").await.is(200).json()["tables"], json!([]));
}

#[tokio::test]
#[ignore = "needs an outside program: .ci/test release"]
async fn py_consul_works() {
    let cluster = Cluster::start("py-consul", Spec { shards: 2, ..Spec::both_roles() }).await;
    cluster.until_at_rest().await;
    let root = Path::new(ROOT);
    let mut python = Command::new(root.join(".ci/tools/py-consul"));
    python
        .arg(root.join("tests/programs/py_consul.py"))
        .arg(cluster.any().port.to_string())
        .env("no_proxy", "*");
    let output = python.kill_on_drop(true).output().await.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

async fn the_first_write_wakes_a_reader(reader: Http, writer: Http) {
    let empty = decided(reader.get("/v1/kv/first")).await.is(404);
    assert_eq!((index(&empty), empty.header("x-consul-knownleader"), &*empty.text()), (1, Some("true"), ""));
    assert_eq!(reader.get("/v1/kv/?keys").await.is(200).json(), json!([]));
    let read = begin_wait(reader.get("/v1/kv/first?index=1"));
    until_waiting(reader.get("/metrics"), "request", 1).await;
    writer.call("PUT", "/v1/kv/first").await.says("true");
    let woken = read.await.unwrap().is(200);
    let at = index(&woken);
    let entry = json!({"Key": "first", "Value": null, "Flags": 0, "LockIndex": 0, "CreateIndex": at, "ModifyIndex": at});
    assert_eq!(woken.json(), json!([entry]));
}

async fn keys_and_trees(writer: Http, reader: Http) {
    for key in ["app", "app/b", "app/a%2F%C3%A9", "app/a/x", "aq"] {
        writer.put(format!("/v1/kv/{key}?flags={}", u64::MAX), "hello").await.says("true");
    }
    let entry = reader.get("/v1/kv/app/b").await.is(200).json()[0].take();
    assert_eq!((&entry["Value"], &entry["Flags"]), (&json!("aGVsbG8="), &json!(u64::MAX)));
    let names = async |query: &str| reader.get(format!("/v1/kv/{query}")).await.is(200).json();
    assert_eq!(names("app?keys").await, json!(["app", "app/a/x", "app/a/é", "app/b"]));
    assert_eq!(names("app/?keys=&separator=%2F").await, json!(["app/a/", "app/b"]));
    assert_eq!(names("app/?recurse=0&stale").await[2], entry);

    let cas = |at: &Value| format!("/v1/kv/app/b?cas={at}");
    writer.put(cas(&json!(0)), "new").await.says("false");
    writer.put(cas(&entry["ModifyIndex"]), "new").await.says("true");
    writer.delete(cas(&entry["ModifyIndex"])).await.says("false");
    reader.get("/v1/kv/app/b?raw").await.says("new");
    writer.delete("/v1/kv/app?recurse").await.says("true");
    assert!(index(&reader.get("/v1/kv/app?recurse").await.is(404)) > entry["ModifyIndex"].as_u64().unwrap());

    // This value is sent ahead of its entry, and its reads must ask for room.
    let large: Vec<u8> = (0..3 << 20).map(|at: u32| (at % 251) as u8).collect();
    writer.put("/v1/kv/large", large.clone()).await.says("true");
    for node in [writer, reader, reader] {
        assert!(node.get("/v1/kv/large?raw").await.is(200).body == large);
    }
    let results =
        txn(reader, &json!([op("get", "large", ""), op("delete", "large", "")])).await.is(200).json();
    assert_eq!(results["Results"][0]["KV"]["Value"].as_str().unwrap().len(), 4 << 20);
}

async fn only_a_change_of_its_keys_wakes_a_reader(reader: Http, writer: Http) {
    writer.put("/v1/kv/w/a", "1").await.says("true");
    let known = index(&reader.get("/v1/kv/w/?recurse").await);
    let wait = |query: &str| begin_wait(reader.get(format!("/v1/kv/{query}&index={known}")));
    let (keys, tree) = ([(); 20].map(|()| wait("w/a?raw")), wait("w/?keys"));
    until_waiting(reader.get("/metrics"), "request", 21).await;
    writer.put("/v1/kv/other", "1").await.says("true");
    writer.put("/v1/kv/w/a", "1").await.says("true");
    writer.put("/v1/kv/w/ab", "1").await.says("true");
    assert_eq!(tree.await.unwrap().is(200).json(), json!(["w/a", "w/ab"]));
    writer.put("/v1/kv/w/a", "2").await.says("true");
    for read in join_all(keys).await {
        read.unwrap().says("2");
    }
    let unchanged = reader.get(format!("/v1/kv/w/a?raw&index={}&wait=50ms", u64::MAX));
    unchanged.timeout(Duration::from_secs(60)).await.says("2");
}

async fn sessions(one: Http, other: Http) {
    let first = id_of(new_session(one, &json!({"name": "<a>", "ttl": "3600.0s", "lockdelay": 60})).await);
    let second = id_of(one.call("PUT", "/v1/session/create").await);
    let info = other.get(format!("/v1/session/info/{first}")).await.is(200);
    let shown = ["Name", "TTL", "LockDelay", "Behavior", "Node"].map(|name| info.json()[0][name].take());
    assert_eq!(json!(shown), json!(["<a>", "3600.0s", 60_000_000_000_u64, "release", "quoring"]));
    assert_eq!(other.call("PUT", format!("/v1/session/renew/{first}")).await.is(200).json(), info.json());
    assert_eq!(other.get("/v1/session/node/quoring").await.is(200).json().as_array().unwrap().len(), 2);
    other.get("/v1/session/node/else").await.says("[]");

    let lock = |verb: &str, session: &str| other.put(format!("/v1/kv/lock?{verb}={session}"), "v");
    lock("acquire", &first).await.says("true");
    lock("acquire", &second).await.says("false");
    lock("release", &second).await.says("false");
    let end = begin_wait(other.get(format!("/v1/session/info/{first}?index={}", index(&info))));
    until_waiting(other.get("/metrics"), "request", 1).await;
    one.call("PUT", "/v1/session/create").await.is(200);
    one.call("PUT", format!("/v1/session/destroy/{first}")).await.says("true");
    end.await.unwrap().says("[]");
    let entry = one.get("/v1/kv/lock").await.json()[0].take();
    assert_eq!((entry.get("Session"), &entry["LockIndex"]), (None, &json!(1)));
    lock("acquire", &second).await.says("false");
    assert!(lock("acquire", &first).await.is(500).text().starts_with("invalid session"));
    one.call("PUT", format!("/v1/session/renew/{first}")).await.is(404);
}

async fn transactions(node: Http) {
    let ops = json!([op("set", "t/a", "1"), {"kv": {"verb": "get-tree", "key": "t/", "Session": null}, "Node": null}]);
    let done = txn(node, &ops).await.is(200).json();
    let values: Vec<_> = done["Results"].as_array().unwrap().iter().map(|it| &it["KV"]["Value"]).collect();
    assert_eq!((json!(values), &done["Errors"]), (json!([null, "MQ=="]), &Value::Null));
    let failed = txn(node, &json!([op("set", "t/b", ""), op("cas", "t/a", ""), op("get", "t/c", "")])).await;
    let errors = json!([
        {"OpIndex": 1, "What": "the key \"t/a\" exists"},
        {"OpIndex": 2, "What": "the key \"t/c\" does not exist"},
    ]);
    assert_eq!(failed.is(409).json(), json!({"Results": null, "Errors": errors}));
    node.get("/v1/kv/t/b").await.is(404);
}

async fn odd_names(node: Http) {
    let long = format!("n/db/{}", "k".repeat(4_091));
    for key in ["n/port", "own//key", &long] {
        node.put(format!("/v1/kv/{key}"), "v").await.says("true");
        node.get(format!("/v1/kv/{key}?raw")).await.says("v");
        txn(node, &json!([op("check-session", key, "")])).await.is(200);
    }
    node.get("/v1/kv/n/?keys&seperator=/").await.says(r#"["n/db/","n/port"]"#);
    for (sent, clean) in [("n//port", "n/port"), ("/n/?recurse", "n/?recurse")] {
        let moved = node.get(format!("/v1/kv/{sent}")).await.is(301);
        assert_eq!(moved.header("location"), Some(&*format!("/v1/kv/{clean}")));
    }
    node.get("/v1/kv/n//absent").await.is(404);
    for write in [node.put("/v1/kv/n//port", "new"), node.delete("/v1/kv/n//?recurse")] {
        check_error(write.await, 400, "doubled slash");
    }
}

async fn about_the_server(node: Http) {
    let show = async |path: &str| node.get(format!("/v1/{path}")).await.is(200).json();
    let member = show("agent/self").await["Member"].take();
    assert_eq!((&member["Addr"], &member["Port"]), (&json!("127.0.0.1"), &json!(node.port)));
    assert_eq!(show("agent/members").await, json!([member]));
    let (leader, peers) = (show("status/leader").await, show("status/peers").await);
    assert!(peers.as_array().is_some_and(|peers| peers.len() == 3 && peers.contains(&leader)), "{peers}");
}

async fn refusals(node: Http) {
    let before = node.get("/v1/kv/?recurse").await.is(200).text();
    let set = op("set", "refused", "");
    let put = |query: &str| node.put(format!("/v1/kv/refused?{query}"), "v");
    for (call, status, words) in [
        (put("cas="), 400, "'cas'"),
        (put("flags=-1"), 400, "'flags'"),
        (put("cas=0&acquire=a"), 400, "at most one"),
        (put("ttl=5s"), 400, "'ttl'"),
        (put("ns=a"), 400, "namespaces"),
        (put("token=a"), 400, "X-Consul-Token"),
        (put("").header("if-match", "\"1\""), 400, "?cas="),
        (put("dc=dc2"), 500, "consul_datacenters"),
        (put("").body(vec![0; 9 << 20]), 413, "is too large"),
        (node.put("/v1/kv/", "v"), 400, "key is missing"),
        (node.put(format!("/v1/kv/{}", "k".repeat(4_097)), "v"), 400, "4096 bytes"),
        (node.delete("/v1/kv/first?release=a"), 400, "at most one"),
        (node.delete("/v1/kv/"), 400, "key is missing"),
        (node.get("/v1/kv/first?index=1&wait=5"), 400, "'wait'"),
        (node.call("POST", "/v1/kv/refused"), 405, "allowed"),
        (txn(node, &json!([set, op("sett", "a", "")])), 400, "operation 1"),
        (txn(node, &json!([{"KV": {"Verb": "cas", "Key": "refused", "Indx": 3}}])), 400, "Indx"),
        (txn(node, &json!([set, {"Service": {}}])), 501, "KV"),
        (txn(node, &json!(vec![&set; 1_001])), 413, "is too large"),
        (txn(node, &json!([op("set", "refused", &"v".repeat(4 << 20))])), 413, "is too large"),
        (new_session(node, &json!({"TTL": "25h"})), 500, "Invalid Session TTL"),
        (new_session(node, &json!({"Checks": ["web"]})), 400, "serfHealth"),
        (node.get("/v1/catalog/services"), 501, "no catalog"),
        (node.get("/v1/session/info/"), 501, "no catalog"),
        (node.get("//v1/kv/first"), 501, "no catalog"),
        (node.get("/v1/"), 501, "no catalog"),
    ] {
        check_error(call.await, status, words);
    }
    node.get("/v1/kv?recurse&ns=&token=").await.says(&before);
    let metrics = node.get("/metrics").await.text();
    assert!(
        metrics.contains(r#"route="/v1/kv/{key}",status="413"}"#) && !metrics.contains(r#"status="500""#)
    );
}

async fn pages_of_other_origins_gain_nothing(node: Http) {
    node.put("/v1/kv/page", "<script>").await.says("true");
    for call in [node.get("/v1/kv/page"), node.delete("/v1/kv/page"), node.get("/v1/agent/self")] {
        check_error(call.clone().header("origin", "https://evil.example").await, 403, "allowed_origins");
        check_error(call.header("sec-fetch-site", "cross-site").await, 403, "allowed_origins");
    }
    let mut rebound = Raw::connect(node.port).await;
    rebound.send("DELETE /v1/kv/page HTTP/1.1\r\nhost: evil.example\r\n\r\n").await;
    assert_eq!(rebound.read_status().await, 421);
    let raw = node.get("/v1/kv/page?raw").await.says("<script>");
    let headers =
        ["content-type", "x-content-type-options", "content-security-policy"].map(|name| raw.header(name));
    assert_eq!(headers, ["text/plain", "nosniff", "sandbox"].map(Some));
}
