//! Tokens, their limits and the audit log on Consul's routes.

use std::fs;

use serde_json::{Value, json};

use super::{check_error, id_of, new_session, op, txn};
use crate::{
    harness::{Call, begin_wait, until_waiting},
    limits::tenant::{Tenant, until_status},
};

#[tokio::test]
async fn rights_go_by_key_and_a_session_belongs_to_its_token() {
    let tenant = Tenant::start("consul-rights", 1).await;
    let node = tenant.cluster.any();
    let secret = tenant.cli("create vault --allow read,write,list:consul/dc1:vault/*").await.exits(0).stdout;
    let vault = |call: Call| call.header("x-consul-token", secret.trim());
    until_status(vault(node.put("/v1/kv/vault/a", "secret value")), 200).await;
    tenant.root(node.put("/v1/kv/vaults", "other")).await.says("true");
    let foreign = id_of(tenant.root(new_session(node, &json!({}))).await);
    let own = id_of(vault(new_session(node, &json!({}))).await);

    for call in [
        node.get("/v1/kv/vault/a"),
        node.get("/v1/kv/vault/a").header("x-consul-token", "wrong"),
        tenant.shop(node.get("/v1/kv/?keys")),
        tenant.shop(new_session(node, &json!({}))),
        vault(node.get("/v1/kv/vaults")),
        vault(node.delete("/v1/kv/vault?recurse")),
        vault(txn(node, &json!([op("delete", "vault/a", ""), op("get", "vaults", "")]))),
        vault(node.put(format!("/v1/kv/vault/a?acquire={foreign}"), "")),
        vault(node.call("PUT", format!("/v1/session/renew/{foreign}"))),
        vault(node.call("PUT", format!("/v1/session/destroy/{foreign}"))),
    ] {
        check_error(call.await, 403, "Permission denied");
    }
    vault(node.get("/v1/kv/?keys&separator=/")).await.says(r#"["vault/"]"#);
    tenant.root(node.get("/v1/kv/?keys&separator=/")).await.says(r#"["vault/","vaults"]"#);
    let tree = vault(txn(node, &json!([op("get-tree", "", "")]))).await.is(200).json();
    assert_eq!(tree["Results"].as_array().unwrap().len(), 1);
    let sessions = vault(node.get("/v1/session/list")).await.is(200).json();
    assert_eq!((sessions.as_array().unwrap().len(), &sessions[0]["ID"]), (1, &json!(own)));
    tenant.root(node.call("PUT", format!("/v1/session/destroy/{own}"))).await.says("true");
    vault(node.put("/v1/kv/vault/a?cas=0", "")).await.says("false");

    let limit = |limits: Value| tenant.root(node.call("PUT", "/auth/tokens/vault/limits").json(&limits));
    limit(json!({ "stored_bytes": "1GiB" })).await.is(200);
    check_error(until_status(vault(node.put("/v1/kv/vault/b", "")), 403).await, 403, "quotas");
    vault(node.delete("/v1/kv/vault/b")).await.says("true");
    let waiting = begin_wait(vault(node.get(format!("/v1/kv/vault/a?index={}", u64::MAX))));
    until_waiting(tenant.root(node.get("/metrics")), "request", 1).await;
    limit(json!({ "requests_per_second": 1 })).await.is(200);
    check_error(until_status(vault(node.get("/v1/kv/vault/a")), 500).await, 500, "requests a second");
    assert!(tenant.root(node.get("/metrics")).await.text().contains(r#"route="/v1/kv/{key}",status="429"}"#));
    tenant.root(node.delete("/auth/tokens/vault")).await.is(200);
    check_error(waiting.await.unwrap(), 403, "Permission denied");

    let log = fs::read_to_string(tenant.cluster.dir.path().join("audit.log")).unwrap();
    let lines: Vec<Value> = log.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let last = |op: &str| {
        let line = lines.iter().rfind(|line| line["op"] == op && line["row"] == "vault/a").unwrap();
        json!([line["token"], line["table"], line["outcome"]])
    };
    assert_eq!(last("set"), json!(["vault", "consul/dc1", "applied"]));
    assert_eq!(last("cas"), json!(["vault", "consul/dc1", "none"]));
    assert!(!log.contains("secret value") && !log.contains(secret.trim()));
}

#[tokio::test]
async fn a_holder_with_a_token_keeps_its_lock_when_the_cluster_begins_to_ask_for_it() {
    let tenant = Tenant::start("consul-enable", 1).await;
    let node = tenant.cluster.any();
    let secret = tenant.cli("create jobs --allow read,write:consul/dc1:jobs/*").await.exits(0).stdout;
    let jobs = |call: Call| call.header("x-consul-token", secret.trim());
    tenant.root(node.call("POST", "/auth/disable")).await.is(200);
    until_status(node.get("/v1/kv/jobs/a"), 404).await;
    let session = id_of(jobs(new_session(node, &json!({}))).await);
    let monitor = begin_wait(jobs(node.get("/v1/kv/jobs/a?index=1")));
    until_waiting(node.get("/metrics"), "request", 1).await;
    tenant.root(node.call("POST", "/auth/enable")).await.is(200);
    check_error(monitor.await.unwrap(), 500, "ask again");
    until_status(jobs(node.call("PUT", format!("/v1/session/renew/{session}"))), 200).await;
}

#[tokio::test]
async fn a_new_token_takes_over_a_session_and_a_probe_needs_none() {
    let tenant = Tenant::start("consul-rotation", 1).await;
    let node = tenant.cluster.any();
    let token = async |name: &str, keys: &str| {
        let made = tenant.cli(&format!("create {name} --allow read,write:consul/dc1:{keys}")).await.exits(0);
        move |call: Call| call.header("x-consul-token", made.stdout.trim())
    };
    let (old, new, narrow) =
        (token("old", "db/*").await, token("new", "db/*").await, token("narrow", "db/a").await);
    until_status(narrow(node.get("/v1/kv/db/a")), 404).await;
    let session = id_of(old(new_session(node, &json!({ "TTL": "1h" }))).await);
    let renew = node.call("PUT", format!("/v1/session/renew/{session}"));
    old(node.put(format!("/v1/kv/db/a?acquire={session}"), "")).await.says("true");
    narrow(node.put(format!("/v1/kv/db/a?release={session}"), "")).await.says("true");
    new(renew.clone()).await.is(200);
    for key in ["a", "b"] {
        old(node.put(format!("/v1/kv/db/{key}?acquire={session}"), "")).await.says("true");
    }
    tenant.root(node.delete("/auth/tokens/old")).await.is(200);
    until_status(old(renew.clone()), 403).await;
    let renewed = new(renew.clone()).await.is(200);
    new(node.get(format!("/v1/session/info/{session}"))).await.says(&renewed.text());
    check_error(narrow(renew.clone()).await, 403, "another token");
    new(node.delete("/v1/kv/db/?recurse")).await.says("true");
    new(renew).await.is(200);
    node.get("/v1/status/leader").await.is(200);
}
