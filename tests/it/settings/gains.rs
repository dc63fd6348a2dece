//! The requests that cluster version 5 brings: refused below it, and served on older data at it.

use serde_json::json;

use crate::harness::{HEAL, Http, decided, eventually};

/// Asserts that a node refuses each of the requests, and changes nothing.
pub(crate) async fn check_refused(node: Http) {
    let add = json!({"op": "add", "key": "too-new", "by": 1});
    let put = json!({"op": "put", "key": "too-new", "value": "1"});
    let lists = ["order=name", "reverse=true", "delimiter=/", "count=true"];
    let lists =
        lists.into_iter().flat_map(|query| ["/kv", "/data/kv"].map(|path| node.get(path).query(query)));
    let updates = ["add", "append", "merge"].map(|op| node.call("PATCH", format!("/kv/too-new?op={op}")));
    for call in lists.chain(updates.map(|call| call.body("1"))).chain([
        node.get("/kv?values=true"),
        node.delete("/kv?all=true"),
        node.delete("/data/kv?all=true"),
        node.call("PATCH", "/kv/too-new").header("content-type", "application/merge-patch+json").body("1"),
        node.post("/batch", &json!([put, add])),
        node.post("/txn", &json!({"then": [put]})),
        node.post("/txn", &json!({"if": [{"key": "too-new", "exists": false}]})),
        node.get("/kv/too-new?consistency=bounded&max_stale=1s"),
        node.get("/kv/too-new?consistency=session").header("quoring-session", "new"),
    ]) {
        let problem = call.await.problem(409);
        assert!(problem["detail"].as_str().unwrap().contains("cluster version 5"), "{problem}");
    }
    decided(node.get("/kv/too-new")).await.problem(404);
    assert_eq!(decided(node.get("/cluster")).await.is(200).json().get("index"), None);
}

/// Follows the progress in `/cluster` until the name index of every shard is complete.
pub(crate) async fn until_indexed(node: Http) {
    eventually("every shard has its name index", HEAL, async || {
        let status = decided(node.get("/cluster")).await.is(200).json();
        let mut complete = Vec::new();
        for index in status["index"].as_array().into_iter().flatten() {
            assert!(index["cells_done"].is_u64(), "{index}");
            match index["state"].as_str().unwrap() {
                "complete" => complete.push(&index["shard"]),
                state => assert!(["off", "building", "sweeping"].contains(&state), "{index}"),
            }
        }
        let is_done =
            status["shards"].as_array().unwrap().iter().all(|shard| complete.contains(&&shard["id"]));
        is_done.then_some(()).ok_or(status["index"].to_string())
    })
    .await;
}

/// Appends to a cell of some rows in one transaction, if it has the version that a read has shown.
pub(crate) async fn check_transaction(node: Http, table: &str, rows: &[String], column: &str) {
    let (mut conditions, mut ops, mut expected) = (Vec::new(), Vec::new(), Vec::new());
    for row in rows {
        let path = format!("/data/{table}/{row}/{column}");
        let old = decided(node.get(&path)).await.is(200);
        conditions.push(json!({"table": table, "row": row, "column": column, "version": old.version()}));
        ops.push(json!({"op": "append", "table": table, "row": row, "column": column, "value": "+"}));
        expected.push((path, old));
    }
    let txn = node.post("/txn", &json!({"if": conditions, "then": ops}));
    let applied = decided(txn.clone().header("idempotency-key", "gained").header("quoring-session", "new"));
    let applied = applied.await.is(200);
    for (path, old) in expected {
        let read = node.get(path).query("consistency=session");
        let new = decided(read.header("quoring-session", applied.header("quoring-session").unwrap())).await;
        assert!(new.says(&format!("{}+", old.text())).version() > old.version());
    }
    decided(txn).await.problem(412);
}
