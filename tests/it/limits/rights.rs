//! What lists by name, range deletes, updates and transactions let a token see and change.

use serde_json::json;

use super::tenant::{Tenant, until_status};
use crate::harness::{Call, all_applied, check_by_name, listed, put_rows};

#[tokio::test]
async fn each_row_of_a_request_needs_its_rights() {
    let tenant = Tenant::start("rights", 1).await;
    let node = tenant.cluster.any();
    // The name of each folder says what the token may do in it.
    let rights = json!([
        {"table": "kv", "rows": "all/*", "can": ["read", "write", "list"]},
        {"table": "kv", "rows": "one/1", "can": ["read", "list"]},
        {"table": "kv", "rows": "read-list/*", "can": ["read", "list"]},
        {"table": "kv", "rows": "read-write/*", "can": ["read", "write"]},
        {"table": "kv", "rows": "write-list/*", "can": ["write", "list"]},
        {"table": "kv", "rows": "empty/1", "can": ["read", "list"]},
    ]);
    let token = tenant.root(node.post("/auth/tokens", &json!({"name": "clerk", "rights": rights})));
    let secret = token.await.is(201).json()["secret"].as_str().unwrap().to_owned();
    let clerk = |call: Call| call.bearer(&secret);
    until_status(clerk(node.get("/auth/self")), 200).await;
    let visible = ["all/1", "all/2", "one/1", "read-list/1"];
    let hidden = ["empty/2", "none/1", "one/10", "read-write/1", "write-list/1"];
    all_applied(tenant.root(put_rows(node, "kv", visible.iter().chain(&hidden)))).await;

    for list in ["/kv", "/data/kv"] {
        check_by_name(clerk(node.get(list)), visible.map(String::from)).await;
        let folders = clerk(node.get(list)).query("delimiter=/&limit=1");
        assert_eq!(listed(folders.clone()).await, ["all/", "one/", "read-list/"]);
        assert_eq!(listed(folders.query("reverse=true")).await, ["read-list/", "one/", "all/"]);
        node.get(list).query("count=true").await.problem(401);
    }
    clerk(node.get("/data/other?count=true")).await.problem(403);
    clerk(node.delete("/data/other?all=true")).await.problem(403);

    for (folder, status) in [("read-write", 200), ("read-list", 403), ("write-list", 403)] {
        for (op, operand) in [("add", "by"), ("append", "value"), ("merge", "patch")] {
            let key = format!("{folder}/{op}");
            clerk(node.call("PATCH", format!("/kv/{key}?op={op}")).body("1")).await.is(status);
            let ops =
                json!([{"op": op, "key": key, operand: if op == "append" { json!("1") } else { json!(1) }}]);
            clerk(node.post("/batch", &ops)).await.is(status);
            clerk(node.post("/txn", &json!({"then": ops}))).await.is(status);
        }
    }

    let put = |key: &str| json!({"op": "put", "key": key, "value": "changed"});
    let get = |key: &str| json!({"op": "get", "key": key});
    let exists = |key: &str| json!({"key": key, "exists": true});
    for forbidden in [
        json!({"then": [put("all/1"), put("read-list/1")]}),
        json!({"then": [put("all/1"), get("write-list/1")]}),
        json!({"if": [exists("write-list/1")], "then": [put("all/1")]}),
        json!({"if": [exists("none/2")]}),
    ] {
        clerk(node.post("/txn", &forbidden)).await.problem(403);
        node.post("/txn", &forbidden).await.problem(401);
    }
    clerk(node.get("/kv/all/1")).await.says("all/1");
    let allowed = json!({"if": [exists("read-list/1")], "then": [put("write-list/1"), get("one/1")]});
    clerk(node.post("/txn", &allowed)).await.is(200);

    // An `Idempotency-Key` belongs to its token.
    let count = node.post("/txn", &json!({"then": [{"op": "add", "key": "all/n", "by": 1}]}));
    let count = count.header("idempotency-key", "count");
    for (call, sum) in [(clerk(count.clone()), "1"), (tenant.root(count.clone()), "2"), (clerk(count), "1")] {
        assert_eq!(call.await.is(200).json()["results"][0]["value"], sum);
    }

    let before = listed(tenant.root(node.get("/kv?order=name"))).await;
    let deleted = clerk(node.delete("/kv?all=true")).await.is(200).json();
    assert_eq!(deleted, json!({"deleted": 3, "kept": 0, "next": null}));
    let left = before.into_iter().filter(|key| !key.starts_with("all/"));
    check_by_name(tenant.root(node.get("/kv")), left).await;
}
