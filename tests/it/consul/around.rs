//! Datacenters, the cluster version, and backups.

use std::{collections::BTreeSet, fs};

use serde_json::json;

use super::{check_error, id_of, index, new_session};
use crate::{
    harness::{
        Call, Cluster, HEAL, Node, Spec, Workdir, begin_wait, decided, eventually, quoring, until_waiting,
    },
    limits::tenant::until_status,
};

#[tokio::test]
async fn a_raised_version_brings_the_routes_and_datacenters_spread_over_the_workers() {
    let settings =
        "ping_interval = \"500ms\"\nversion = 8\nauto_shards = false\nallowed_origins = [\"https://a\"]";
    let cluster =
        Cluster::start("consul-datacenters", Spec { settings, shards: 3, ..Spec::both_roles() }).await;
    cluster.until_at_rest().await;
    let (node, server) = (cluster.any(), format!("127.0.0.1:{}", cluster.any().port));
    let names: Vec<_> = (1..=24).map(|number| format!("dc{number}")).collect();
    check_error(node.put("/v1/kv/a", "v").await, 500, "quoring version raise");
    let set = format!("consul_datacenters={}", json!(names));
    let early = quoring(cluster.dir.path(), &["settings", "--server", &server, "set", &set]).await;
    assert!(early.stderr.contains("needs cluster version 9"), "{}", early.stderr);

    decided(node.post("/cluster/version", &json!({ "version": 9 }))).await;
    until_status(node.put("/v1/kv/a", "dc1"), 200).await;
    cluster.change_settings(&json!({ "consul_datacenters": names })).await;
    let settings = node.get("/cluster/settings").await.is(200).json();
    assert_eq!(
        (&settings["consul_datacenters"], &settings["allowed_origins"]),
        (&json!(names), &json!(["https://a"]))
    );
    for name in &names[1..] {
        until_status(node.get(format!("/v1/kv/a?dc={name}")), 404).await;
        node.put(format!("/v1/kv/a?dc={name}"), name.clone()).await.says("true");
    }
    eventually("three nodes lead datacenters", HEAL, async || {
        let mut leaders = BTreeSet::new();
        for name in &names {
            leaders.insert(until_status(node.get(format!("/v1/status/leader?dc={name}")), 200).await.text());
        }
        (leaders.len() == 3).then_some(()).ok_or(format!("{leaders:?}"))
    })
    .await;

    let waiting = begin_wait(node.get(format!("/v1/kv/a?raw&index={}", u64::MAX)));
    until_waiting(node.get("/metrics"), "request", 1).await;
    cluster.change_settings(&json!({ "consul_datacenters": ["dc2", "dc1"] })).await;
    waiting.await.unwrap().says("dc2");
    cluster.change_settings(&json!({ "consul_datacenters": [] })).await;
    check_error(until_status(node.get("/v1/kv/a"), 500).await, 500, "is off");
    cluster.change_settings(&json!({ "consul_datacenters": ["dc7", "dc1"] })).await;
    cluster.change_settings(&json!({ "allowed_origins": null })).await;
    cluster.kill_all();
    cluster.restart_all().await;
    until_status(node.get("/v1/kv/a?raw"), 200).await.says("dc7");
    node.get("/v1/kv/a?raw&dc=dc1").await.says("dc1");
    node.get("/v1/catalog/datacenters").await.says(r#"["dc7","dc1"]"#);
}

#[tokio::test]
async fn a_restore_brings_back_settings_keys_and_sessions_and_new_indexes_pass_the_lost_ones() {
    let (dir, spec) = (Workdir::new("consul-backup"), Spec { nodes: 1, shards: 2, ..Spec::both_roles() });
    let settings = "consul_datacenters = [\"prod\"]\ntoken_cache_ttl = \"1h\"";
    let old = Cluster::start("consul-old", Spec { settings, partitioner: "folders", ..spec.clone() }).await;
    let (node, old_id) = (old.any(), old.any().get("/nodes").await.is(200).json()["cluster"].take());
    let of_old = |call: Call| call.header("quoring-cluster", old_id.as_str().unwrap());
    until_status(of_old(node.put("/kv/a/b", "old")), 200).await;
    until_status(node.put("/v1/kv/deleted", "v"), 200).await;
    let session = id_of(new_session(node, &json!({ "TTL": "1h" })).await);
    node.put(format!("/v1/kv/held?acquire={session}&flags=7"), "v").await.says("true");
    node.delete("/v1/kv/deleted").await.says("true");
    let saved = node.get("/v1/kv/?recurse").await.is(200);
    fs::write(dir.path().join("backup"), decided(node.get("/backup")).await.is(200).body).unwrap();
    node.put("/v1/kv/lost", "v").await.says("true");
    let lost = index(&node.get("/v1/kv/lost").await);
    drop(old);

    let new =
        Cluster::unstarted("consul-new", Spec { shards: 3, partitioner: "", args: &["--restore"], ..spec })
            .await;
    new.nodes.iter().for_each(Node::start);
    eventually("the cluster has its shards", HEAL, async || new.check_healthy(&new.status().await?)).await;
    let (node, server) = (new.any(), format!("127.0.0.1:{}", new.any().port));
    node.get("/v1/kv/held").await.is(500);
    let said = quoring(dir.path(), &["restore", "backup", "--server", &server]).await.exits(0).stdout;
    for line in [
        r#"partitioner = "folders", as in"#,
        r#"["prod"], as in"#,
        r#"token_cache_ttl = "1h", as in"#,
        "shards = 3 differs from the backup's 2",
    ] {
        assert!(said.contains(line), "{said}");
    }
    assert_eq!(node.get("/ring/led").await.is(200).json()["partitioner"], "folders");
    let refused = of_old(node.put("/kv/a/b", "new")).await.is(421).json();
    assert_eq!(refused["type"], "urn:quoring:problem:other-cluster");
    until_status(node.get("/kv/a/b"), 200).await.says("old");
    let restored = until_status(node.get("/v1/kv/?recurse"), 200).await;
    assert_eq!((index(&restored), restored.text()), (index(&saved), saved.text()));
    node.call("PUT", format!("/v1/session/destroy/{session}")).await.says("true");
    let released = node.get("/v1/kv/held").await.is(200);
    assert!(index(&released) > lost && released.json()[0].get("Session").is_none());
}
