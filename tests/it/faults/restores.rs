//! What a restore into other shards keeps of names and transactions, and what it makes of older tokens.

use std::fs;

use serde_json::json;

use crate::harness::{
    Cluster, HEAL, Node, Spec, Workdir, all_applied, check_by_name, decided, eventually, listed, put_rows,
    quoring,
};

#[tokio::test]
async fn names_and_transactions_return_and_older_tokens_are_gone() {
    let (dir, spec) = (Workdir::new("names-backup"), Spec { nodes: 1, ..Spec::both_roles() });
    let old = Cluster::start("names-old", spec.clone()).await;
    let node = old.any();
    let names = || (0..60).map(|n| format!("{}/{n}", n % 3));
    all_applied(put_rows(node, "kv", names())).await;
    assert_eq!(node.delete("/kv?prefix=1/").await.is(200).json()["deleted"], 20);
    let kept = || names().filter(|name| !name.starts_with("1/"));
    let appends: Vec<_> = kept().map(|key| json!({"op": "append", "key": key, "value": "+"})).collect();
    let applied = node.post("/txn", &json!({"then": appends})).header("quoring-session", "new").await.is(200);
    fs::write(dir.path().join("backup"), decided(node.get("/backup")).await.is(200).body).unwrap();
    let page = node.get("/kv?order=name&limit=1").await.is(200).json();
    drop(old);

    let new = Cluster::unstarted("names-new", Spec { shards: 3, args: &["--restore"], ..spec }).await;
    new.nodes.iter().for_each(Node::start);
    eventually("the cluster has its shards", HEAL, async || new.check_healthy(&new.status().await?)).await;
    let node = new.any();
    let server = format!("127.0.0.1:{}", node.port);
    quoring(dir.path(), &["restore", "backup", "--server", &server]).await.exits(0);
    check_by_name(node.get("/kv"), kept()).await;
    assert_eq!(listed(node.get("/kv?delimiter=/")).await, ["0/", "2/"]);
    for key in node.get("/kv?order=name&values=true").await.is(200).json()["keys"].as_array().unwrap() {
        assert_eq!(key["value"], format!("{}+", key["key"].as_str().unwrap()));
    }
    node.get(format!("/kv?order=name&cursor={}", page["next"].as_str().unwrap())).await.problem(410);
    for call in [node.get("/kv/0/0?consistency=session"), node.put("/kv/0/0", "late")] {
        call.header("quoring-session", applied.header("quoring-session").unwrap()).await.problem(410);
    }
    node.post("/txn", &json!({"then": appends})).await.is(200);
    node.get("/kv/0/0").await.says("0/0++");
}
