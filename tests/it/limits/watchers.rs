//! What watches, leases and locks let a token see and do.

use serde_json::{Value, json};

use super::tenant::{Tenant, until_status};
use crate::harness::{
    Call, Stream, all_applied, begin_wait, by_row, granted, new_lease, put_rows, token_of, until_waiting,
};

/// Creates a token, and returns its secret once it is accepted.
async fn token(tenant: &Tenant, name: &str, rights: Value) -> String {
    let node = tenant.cluster.any();
    let created = tenant.root(node.post("/auth/tokens", &json!({"name": name, "rights": rights})));
    let secret = created.await.is(201).json()["secret"].as_str().unwrap().to_owned();
    until_status(node.get("/auth/self").bearer(&secret), 200).await;
    secret
}

#[tokio::test]
async fn a_token_watches_leases_and_locks_within_its_rights() {
    let tenant = Tenant::start("watch-rights", 1).await;
    check_visible_rows(&tenant).await;
    check_leases(&tenant).await;
    check_locks(&tenant).await;
    check_revocation(&tenant).await;
}

async fn check_visible_rows(tenant: &Tenant) {
    let (node, path) = (tenant.cluster.any(), "/watch/t");
    let mut rights = json!([
        {"table": "t", "rows": "both-*", "can": ["read", "list"]},
        {"table": "t", "rows": "read-*", "can": ["read"]},
        {"table": "t", "rows": "list-*", "can": ["list"]},
    ]);
    let secret = token(tenant, "viewer", rights.clone()).await;
    let viewer = |call: Call| call.bearer(&secret);
    let bearer = format!("Bearer {secret}");
    let headers = [("authorization", bearer.as_str())];
    let position = async |call: Call| call.await.is(200).json()["position"].as_str().unwrap().to_owned();
    let (own, of_root) =
        (position(viewer(node.get(path))).await, position(tenant.root(node.get(path))).await);
    for accept in ["application/json", "text/event-stream"] {
        node.get(path).header("accept", accept).await.problem(401);
        for forbidden in ["/watch/other", "/watch/t?row=list-1", "/watch/t?row=none-1"] {
            viewer(node.get(forbidden)).header("accept", accept).await.problem(403);
        }
    }
    viewer(node.get("/data/t/list-1/c?wait=10m")).await.problem(403);

    let (mut all, _) = Stream::open(node, "/watch/t?start=snapshot", &headers).await;
    let (mut one, _) = Stream::open(node, "/watch/t?row=read-1", &headers).await;
    all_applied(tenant.root(put_rows(node, "t", ["list-1", "none-1", "read-1"]))).await;
    all_applied(tenant.root(put_rows(node, "t", ["both-1"]))).await;
    let visible = ["put both-1 c both-1"];
    assert_eq!(by_row(&all.changes(1).await), visible);
    assert_eq!(by_row(&one.changes(1).await), ["put read-1 c read-1"]);
    assert_eq!(by_row(&Stream::open(node, "/watch/t?start=snapshot", &headers).await.1), visible);

    // Neither the position of another token nor an altered one shows more.
    let altered = (0..own.len()).map(|at| {
        let letter = if &own[at..=at] == "A" { "B" } else { "A" };
        format!("{}{letter}{}", &own[..at], &own[at + 1..])
    });
    for forged in altered.chain([of_root]) {
        let answer = viewer(node.get(format!("{path}?after={forged}"))).await;
        if answer.status == 200 {
            let events = answer.json()["events"].take();
            assert!(events.as_array().unwrap().iter().all(|event| event["row"] == "both-1"), "{events}");
        } else {
            answer.problem(if answer.status == 410 { 410 } else { 400 });
        }
    }

    // The copy lacks a row that has become visible, and no event would bring it.
    rights[1]["can"] = json!(["read", "list"]);
    tenant.root(node.patch("/auth/tokens/viewer", &json!({"rights": rights}))).await.is(200);
    assert_eq!(all.news().await.name, "reset");
    assert_eq!(by_row(&all.until_synced().await.unwrap()), ["put both-1 c both-1", "put read-1 c read-1"]);
    viewer(node.get(format!("{path}?after={own}"))).await.problem(410);

    // A row that is no longer visible has no more events.
    rights[0]["can"] = json!(["list"]);
    tenant.root(node.patch("/auth/tokens/viewer", &json!({"rights": rights}))).await.is(200);
    until_status(viewer(node.get("/data/t/both-1/c")), 403).await;
    all_applied(tenant.root(put_rows(node, "t", ["both-2"]))).await;
    assert_eq!(all.news().await.name, "reset");
    assert_eq!(by_row(&all.until_synced().await.unwrap()), ["put read-1 c read-1"]);
}

async fn check_leases(tenant: &Tenant) {
    let node = tenant.cluster.any();
    let reader = token(tenant, "reader", json!([{"table": "*", "can": ["read", "list"]}])).await;
    new_lease(node).await.problem(401);
    new_lease(node).bearer(&reader).await.problem(403);
    let own = granted(tenant.shop(new_lease(node))).await;
    tenant.shop(node.put(format!("/data/shop/r/c?lease={own}"), "x")).await.is(200);
    tenant.shop(node.put(format!("/data/bank/r/c?lease={own}"), "x")).await.problem(403);

    // Only root knows the lease of another token.
    let rights = json!([{"table": "*", "can": ["read", "write", "list"]}]);
    let stranger = token(tenant, "stranger", rights).await;
    let path = format!("/leases/{own}");
    for (call, status) in [
        (node.get(&path), 404),
        (node.call("PATCH", &path).query("ttl=1s"), 404),
        (node.delete(&path), 404),
        (node.put(format!("/kv/a?lease={own}"), "x"), 410),
        (node.put(format!("/locks/a?lease={own}"), "x"), 410),
        (node.post("/txn", &json!({"if": [{"lease": own}]})), 412),
    ] {
        call.bearer(&stranger).await.problem(status);
    }
    let listed = node.get("/leases").bearer(&stranger).await.is(200).json();
    assert_eq!(listed, json!({"leases": [], "next": null}));
    assert_eq!(tenant.root(node.get(&path)).await.is(200).json()["token"], "shop");
    assert_eq!(tenant.shop(node.get("/leases")).await.is(200).json()["leases"][0]["id"], own);
    tenant.shop(node.post("/txn", &json!({"if": [{"lease": own}]}))).await.is(200);
}

async fn check_locks(tenant: &Tenant) {
    let node = tenant.cluster.any();
    let rights = json!([
        {"table": "locks", "rows": "own-*", "can": ["read", "write", "list"]},
        {"table": "locks", "rows": "seen-*", "can": ["read"]},
    ]);
    let secret = token(tenant, "candidate", rights).await;
    let candidate = |call: Call| call.bearer(&secret);
    let (lease, of_root) =
        (granted(candidate(new_lease(node))).await, granted(tenant.root(new_lease(node))).await);
    let mut tokens = Vec::new();
    for name in ["own-1", "seen-1", "hidden-1"] {
        tokens.push(token_of(tenant.root(node.put(format!("/locks/{name}?lease={of_root}"), "root")).await));
    }
    let fence = json!({"if": [{"lock": "hidden-1", "lease": lease, "token": tokens[2]}]});
    for forbidden in [
        node.get("/locks/hidden-1"),
        node.put(format!("/locks/seen-1?lease={lease}"), ""),
        node.delete(format!("/locks/seen-1?token={}", tokens[1])),
        node.post("/txn", &fence),
    ] {
        forbidden.clone().await.problem(401);
        candidate(forbidden).await.problem(403);
    }
    let seen = candidate(node.get("/locks/seen-1")).await.is(200);
    assert!(seen.json()["value"] == "root" && !seen.text().contains(&of_root), "{seen:?}");
    let listed = candidate(node.get("/locks")).await.is(200).json();
    assert_eq!(
        listed["locks"],
        json!([{"name": "own-1", "token": tokens[0], "value": "root", "waiting": 0}])
    );
    // The fencing token frees a lock that another caller holds.
    candidate(node.delete(format!("/locks/own-1?token={}", tokens[0]))).await.is(200);
    assert!(token_of(candidate(node.put(format!("/locks/own-1?lease={lease}"), "")).await) > tokens[0]);
}

async fn check_revocation(tenant: &Tenant) {
    let node = tenant.cluster.any();
    let secret = token(tenant, "leaving", json!([{"table": "*", "can": ["read", "write", "list"]}])).await;
    let lease = granted(new_lease(node).bearer(&secret)).await;
    let bearer = format!("Bearer {secret}");
    let (mut stream, _) = Stream::open(node, "/watch/quiet", &[("authorization", bearer.as_str())]).await;
    let waits = [
        node.get("/data/quiet/r/c"),
        node.get(format!("/watch/quiet?after={}", stream.position)),
        node.get("/locks/free"),
        node.put(format!("/locks/seen-1?lease={lease}"), ""),
    ]
    .map(|call| begin_wait(call.bearer(&secret)));
    until_waiting(tenant.root(node.get("/metrics")), "request", 4).await;
    tenant.root(node.delete("/auth/tokens/leaving")).await.is(200);
    stream.ends_with(401).await;
    for wait in waits {
        wait.await.unwrap().problem(401);
    }
}
