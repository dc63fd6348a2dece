//! `/cluster/settings`.

use std::fs;

use futures_util::future::join_all;
use serde_json::json;

use super::{SETTINGS, change, run};
use crate::harness::{Cluster, HEAL, Load, Spec, decided, eventually};

#[tokio::test]
async fn replication_goes_up_and_down_under_load_and_kills() {
    let mut cluster = Cluster::start("replication", Spec { replication: 1, ..Spec::both_roles() }).await;
    let large = "x".repeat(200_000);
    decided(cluster.any().put("/kv/large", large.clone())).await.is(200);
    let first = cluster.leader_and_followers("large").await.0.id();
    let load = Load::start("replication", 4, &cluster.ports());
    load.until_more(50).await;
    for (replication, victim) in [(3, 0), (1, 1)] {
        decided(change(&cluster, &json!({ "replication": replication, "max_value": "1KiB" }))).await.is(202);
        cluster.nodes[victim].kill();
        cluster.nodes[victim].start();
        load.until_more(20).await;
        cluster.kill_all();
        cluster.spec.replication = replication;
        cluster.restart_all().await;
        let waited = run(&cluster, &format!("settings set replication={replication} --wait")).await.exits(0);
        assert!(waited.stdout.ends_with("every shard has its replicas\n"), "{waited:?}");
        if replication == 3 {
            cluster.named(&first).kill();
        }
        decided(cluster.any().get("/kv/large")).await.says(&large);
        load.until_more(50).await;
        cluster.restart_all().await;
    }
    load.verify(&cluster).await;
    let log = fs::read_to_string(&cluster.nodes[0].log).unwrap();
    assert!(log.contains("replication = 1 has no effect: the cluster has 3"), "{log}");
}

#[tokio::test]
async fn a_change_is_conditional_and_holds_at_every_node() {
    let settings = "ping_interval = \"1h\"\ninactive_after = \"2h\"\nreplace_after = \"3h\"";
    let cluster =
        Cluster::start("settings", Spec { settings, replication: 1, shards: 1, ..Spec::one() }).await;
    let http = cluster.any();
    let before = http.get(SETTINGS).await.is(200);
    let etag = before.header("etag").unwrap();
    http.patch(SETTINGS, &json!({})).await.problem(428);
    for bad in [json!([]), json!({ "max_value": "1KiB", "shards": 9 }), json!({ "replication": 0 })] {
        change(&cluster, &bad).await.problem(400);
    }
    cluster.split(1, "").await;
    cluster.until_healthy().await;
    assert_eq!(change(&cluster, &before.json()).await.is(202).version(), before.version());
    http.get(SETTINGS).header("if-none-match", etag).await.is(304);

    let patch = json!({
        "max_value": "2B", "idle_timeout": "9s", "allowed_origins": ["https://a"], "replication": 3,
        "ping_interval": "100ms", "inactive_after": "2s",
    });
    let rivals =
        cluster.each().map(|node| node.patch(SETTINGS, &patch).header("if-match", etag).into_future());
    let mut answers = join_all(rivals).await;
    answers.sort_by_key(|answer| answer.status);
    assert_eq!([answers[0].status, answers[1].status], [202, 412]);
    assert_eq!(answers[0].version(), answers[1].version());
    assert_eq!(answers[0].json()["pending"]["workers"], 2);
    for node in cluster.each() {
        node.put("/kv/a", "abc").await.problem(413);
        let answer = node.get("/healthz").header("origin", "https://a").await.is(200);
        assert_eq!(answer.header("keep-alive"), Some("timeout=9"));
    }
    let mut pings = Vec::new();
    eventually("heartbeats follow the new interval", HEAL, async || {
        pings.push(cluster.status().await?["workers"][0]["last_ping"].take());
        pings.dedup();
        if pings.len() > 5 { Ok(()) } else { Err(format!("{pings:?}")) }
    })
    .await;
    run(&cluster, "settings set shards=2").await.fails(1, &["shards: cannot change"]);
    run(&cluster, "settings set max_value=null").await.exits(0);
    assert!(run(&cluster, "settings").await.exits(0).stdout.contains("max_value = \"8MiB\"\n"));
    cluster.worker(0).kill();
    eventually("the worker is inactive", HEAL, async || {
        let workers = cluster.any().get("/workers").await.text();
        if workers == "0\n" { Ok(()) } else { Err(workers) }
    })
    .await;
    // These nodes do not prove themselves to each other.
    change(&cluster, &json!({ "auth": true })).await.problem(409);
}

#[tokio::test]
async fn only_root_changes_who_has_access() {
    let spec = Spec { nodes: 1, args: &["--secret-file=secret", "--audit=audit.log"], ..Spec::both_roles() };
    let cluster = Cluster::unstarted("settings-auth", spec).await;
    fs::write(cluster.dir.path().join("secret"), "the secret of the nodes of a test").unwrap();
    cluster.restart_all().await;
    let http = cluster.any();
    let enabled = change(&cluster, &json!({ "auth": true, "max_value": "1KiB" })).await.is(202);
    let root = enabled.json()["secret"].as_str().unwrap().to_owned();
    http.get(SETTINGS).await.problem(401);
    let shown = decided(http.get(SETTINGS).bearer(&root)).await;
    assert_eq!((shown.version(), &shown.json()["auth"]), (enabled.version(), &json!(true)));

    let token = json!({ "name": "ops", "rights": [{ "cluster": ["read", "operate", "join"] }] });
    let token = decided(http.post("/auth/tokens", &token).bearer(&root)).await.json();
    let operator = token["secret"].as_str().unwrap();
    for patch in [
        json!({ "auth": false }),
        json!({ "auth": null }),
        json!({ "metrics_auth": false }),
        json!({ "token_cache_ttl": "1h" }),
        json!({ "allowed_hosts": ["a"] }),
        json!({ "allowed_origins": ["https://a"] }),
    ] {
        decided(change(&cluster, &patch).bearer(operator)).await.problem(403);
    }
    decided(change(&cluster, &json!({ "auth": true, "max_value": "2KiB" })).bearer(operator)).await.is(202);
    let disabled = decided(change(&cluster, &json!({ "auth": false })).bearer(&root)).await.is(202);
    assert_eq!(http.get(SETTINGS).await.is(200).version(), disabled.version());
    assert!(cluster.nodes[0].stop(HEAL).await.success());
    let audit = fs::read_to_string(cluster.dir.path().join("audit.log")).unwrap();
    assert!(audit.contains("auth,max_value") && !audit.contains(&root), "{audit}");
}
