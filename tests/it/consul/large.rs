//! Trees that fit neither into one answer nor into one entry.

use serde_json::{Value, json};

use super::{index, op, txn};
use crate::{
    harness::{Cluster, HEAL, Spec, begin_wait, eventually, until_waiting},
    limits::tenant::until_status,
};

/// Writes many small keys and 72 MiB of large ones through another node, lists them, and deletes them.
async fn list_and_delete(name: &str, keys: usize) {
    let spec = Spec { settings: "request_timeout = \"60s\"", shards: 1, ..Spec::one() };
    let cluster = Cluster::start(name, spec).await;
    let node = cluster.coordinators().next().unwrap().http();
    let names: Vec<_> = (0..keys).map(|number| format!("t/small/{number:07}")).collect();
    until_status(node.put("/v1/kv/u", ""), 200).await;
    for chunk in names.chunks(1_000) {
        txn(node, &chunk.iter().map(|name| op("set", name, "")).collect()).await.is(200);
    }
    for part in 0..9 {
        node.put(format!("/v1/kv/t/large/{part}"), vec![1; 8 << 20]).await.says("true");
    }
    let list = async |query: &str| node.get(format!("/v1/kv/{query}")).timeout(10 * HEAL).await.is(200);
    assert!(list("t/small/?keys").await.json() == json!(names));
    list("t/?keys&separator=/").await.says(r#"["t/large/","t/small/"]"#);
    let large = list("t/large/?recurse").await;
    let Value::Array(entries) = large.json() else { panic!("no array") };
    assert_eq!((entries.len(), &entries[8]["ModifyIndex"]), (9, &json!(index(&large))));

    let waiting = begin_wait(node.get(format!("/v1/kv/t/?recurse&index={}", index(&large))));
    until_waiting(node.get("/metrics"), "request", 1).await;
    node.delete("/v1/kv/t/?recurse").timeout(10 * HEAL).await.says("true");
    waiting.await.unwrap().is(404);
    // A write into the tree waits for the sweep, which outlasts one request on a busy machine.
    eventually("the tree is swept", 10 * HEAL, async || {
        let put = node.put("/v1/kv/t/new", "").timeout(10 * HEAL).await;
        if put.text().contains("still being removed") { Err(put.text()) } else { Ok(put) }
    })
    .await
    .says("true");
    list("?keys").await.says(r#"["t/new","u"]"#);
}

#[tokio::test]
async fn what_was_written_can_be_listed_and_deleted() {
    list_and_delete("consul-large", 50_001).await;
}

#[tokio::test]
#[ignore = "needs the full size: .ci/test release"]
async fn a_million_keys_can_be_listed_and_deleted() {
    list_and_delete("consul-million", 1_000_001).await;
}
