//! The places in a lease, and what tokens may do with leases.

use serde_json::{Value, json};

use super::tenant::{Tenant, until_status};
use crate::harness::{Cluster, Spec, decided, granted, new_lease, until_gone};

#[tokio::test]
async fn a_deleted_key_frees_its_place() {
    let cluster = Cluster::start("lease-places", Spec::one()).await;
    let node = cluster.any();
    let lease = granted(new_lease(node)).await;
    let txn = |round: usize, members: Value| {
        let op = |number| {
            let mut op = members.clone();
            op["key"] = format!("{round}/{number}").into();
            op
        };
        node.post("/txn", &json!({"then": (0..1_000).map(op).collect::<Vec<_>>()}))
    };
    for round in 0..10 {
        decided(txn(round, json!({"op": "put", "value": "", "lease": lease}))).await.is(200);
    }
    let further =
        node.put(format!("/kv/further?lease={lease}"), "").header("idempotency-key", "until there is room");
    until_status(further.clone(), 409).await;
    decided(txn(3, json!({"op": "delete"}))).await.is(200);
    until_status(further, 200).await;
    until_status(node.put(format!("/locks/further?lease={lease}"), ""), 200).await;
    decided(node.delete(format!("/leases/{lease}"))).await;
    until_gone(node.get("/data/kv")).await;
}

#[tokio::test]
async fn a_lease_serves_its_token_and_root_and_ends_with_its_token() {
    let tenant = Tenant::start("lease-rights", 1).await;
    let node = tenant.cluster.any();
    let mut leases = Vec::new();
    for row in ["a", "b"] {
        let lease = granted(tenant.shop(new_lease(node))).await;
        tenant.shop(node.put(format!("/data/shop/{row}/c?lease={lease}"), "")).await.is(200);
        leases.push(format!("/leases/{lease}"));
    }
    let listed = tenant.root(node.get("/leases")).await.is(200).json();
    assert_eq!([&listed["leases"][0]["token"], &listed["leases"][1]["token"]], ["shop", "shop"]);
    tenant.root(node.delete(&leases[0])).await;
    until_status(tenant.shop(node.get("/data/shop/a/c")), 404).await;

    let reader = tenant.cli("create reader --allow read:shop").await.exits(0).stdout;
    let read = node.get("/data/shop/b/c").header("authorization", format!("Bearer {}", reader.trim()));
    assert_eq!(until_status(read, 200).await.header("quoring-lease"), Some("hidden"));

    tenant.cli("update shop --allow write:other").await.exits(0);
    until_status(tenant.shop(node.get("/data/shop/b/c")), 403).await;
    tenant.shop(node.delete(&leases[1])).await.problem(403);
    tenant.shop(node.call("PATCH", &leases[1]).query("ttl=1s")).await.problem(403);
    tenant.cli("update shop --allow read:shop").await.exits(0);
    until_status(tenant.shop(node.call("PATCH", &leases[1]).query("ttl=1h")), 403).await;
    tenant.root(node.get("/data/shop/b/c")).await.is(200);
    tenant.root(node.delete("/auth/tokens/shop")).await.is(200);
    until_status(tenant.root(node.get("/data/shop/b/c")), 404).await;
}

/// A token's renewal reads the lease's members, and their rows, to check the token's rights.
#[tokio::test]
async fn a_token_renews_its_leases_while_another_shard_is_down() {
    let args = &["--secret-file=secret"];
    let spec = Spec { coordinators: 1, workers: 2, shards: 16, replication: 1, args, ..Spec::default() };
    let tenant = Tenant::start_as("lease-beside-outage", spec).await;
    let node = tenant.cluster.coordinators().next().unwrap().http();
    let keeper = async |row: &str| {
        tenant.root(node.get(format!("/ring?row={row}"))).await.is(200).json()["shard"].clone()
    };
    // The last shard of a transaction decides it, so the rows in the first one stay locked.
    let shards = tenant.root(node.get("/cluster")).await.is(200).json()["shards"].clone();
    let up = &shards[0];
    let down = shards.as_array().unwrap().iter().find(|shard| shard["leader"] != up["leader"]).unwrap();
    let row_at = async |shard: &Value| {
        for row in (0..).map(|number| format!("row-{number}")) {
            if keeper(&row).await == shard["id"] {
                return row;
            }
        }
        unreachable!()
    };
    let lease_at = async |shard: &Value| loop {
        let lease = granted(tenant.shop(new_lease(node))).await;
        if keeper(&format!("lease/{lease}")).await == shard["id"] {
            return lease;
        }
    };
    let (narrowed, locked, far) = (lease_at(up).await, lease_at(up).await, lease_at(down).await);
    let (near_row, far_row) = (row_at(up).await, row_at(down).await);
    let deleted = format!("/data/shop-old/{far_row}/c");
    tenant.shop(node.put(format!("{deleted}?lease={narrowed}"), "")).await.is(200);
    tenant.shop(node.delete(&deleted)).await.is(200);
    tenant.cli("update shop --allow read,write:shop").await.exits(0);
    until_status(tenant.shop(node.get(&deleted)), 403).await;

    let failing = tenant.cluster.named(down["leader"].as_str().unwrap());
    let put = |column, lease| json!({"op": "put", "table": "shop", "row": near_row, "column": column, "value": "", "lease": lease});
    failing.pause();
    let both = json!({"then": [put("a", &locked), put("b", &far)]});
    tenant.shop(node.post("/txn", &both)).await.problem(504);
    failing.kill();
    tenant.root(node.get(format!("/leases/{locked}"))).await.problem(503);
    for lease in [&locked, &narrowed] {
        tenant.shop(node.call("PATCH", format!("/leases/{lease}?ttl=1h"))).await.says("OK");
    }
    tenant.shop(node.delete(format!("/leases/{narrowed}"))).await.problem(503);
}
