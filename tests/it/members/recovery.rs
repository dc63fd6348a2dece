//! `quoring recover`: majorities that are lost for good, under load.

use std::fs;

use serde_json::{Value, json};

use super::coordinators::{add, execute_change, until_members, until_unready};
use crate::harness::{
    Cluster, HEAL, Load, Node, Output, Role, Spec, decided, eventually, free_port, quoring, set_authority,
    spawn_quoring, until_named,
};

fn command(port: u16, args: &str) -> Vec<String> {
    format!("recover {args} --server 127.0.0.1:{port}").split(' ').map(str::to_owned).collect()
}

async fn recover(cluster: &Cluster, port: u16, args: &str) -> Output {
    quoring(cluster.dir.path(), &command(port, args)).await
}

async fn until_logged(node: &Node, text: &str, times: usize) {
    eventually(text, HEAL, async || {
        let found = fs::read_to_string(&node.log).unwrap().matches(text).count();
        if found >= times { Ok(()) } else { Err(node.log_tail()) }
    })
    .await;
}

#[tokio::test]
async fn one_of_three_nodes_goes_on_and_becomes_three_again() {
    let mut cluster = Cluster::start("recover-both", Spec::both_roles()).await;
    let (port, http) = (cluster.nodes[0].port, cluster.nodes[0].http());
    let load = Load::start("recover", 4, &cluster.ports());
    load.until_more(50).await;
    recover(&cluster, port, "coordinators --yes").await.fails(1, &["majority", "is alive"]);
    recover(&cluster, port, "shard 99 --yes").await.fails(4, &["no shard 99"]);
    // From here on the survivor has every acknowledged write, so the load may miss none.
    cluster.nodes[2].kill();
    recover(&cluster, port, "shard 1 --yes").await.fails(1, &["majority of shard 1 is alive"]);
    for key in 0..32 {
        decided(http.put(format!("/kv/in-each-shard-{key}"), "x")).await.is(200);
    }
    cluster.nodes[1].kill();

    let (dry, unconfirmed, early, tried) = tokio::join!(
        recover(&cluster, port, "shard --dry-run"),
        recover(&cluster, port, "coordinators"),
        async { http.post("/cluster/recover", &json!({ "give_up": [1, 2, 3] })).await },
        async {
            http.post("/cluster/recover?dry_run=true", &json!({ "coordinators": true, "give_up": [1, 2, 3] }))
                .await
        },
    );
    assert_eq!(tried.is(200).json()["done"], false);
    let shown = dry.exits(0).stdout;
    assert_eq!(shown.matches("voter, kept").count(), 4, "{shown}");
    unconfirmed.exits(2).names("--yes");
    assert!(early.is(409).text().contains("recover coordinators first"));
    recover(&cluster, port, "coordinators --yes").await.exits(0);
    recover(&cluster, port, "shard 1 --yes --report lost.json").await.exits(0);
    let report = fs::read(cluster.dir.path().join("lost.json")).unwrap();
    let report: Value = serde_json::Deserializer::from_slice(&report).into_iter().next().unwrap().unwrap();
    assert_eq!((&report["groups"][0]["id"], &report["also_lost"]), (&json!(1), &json!([2, 3, 4])));

    // The survivor is killed in the middle of the rest, and the dead return together.
    let mut interrupted = spawn_quoring(cluster.dir.path(), &command(port, "shard --yes"));
    until_logged(&cluster.nodes[0], "recovery: begin", 3).await;
    cluster.nodes[0].kill();
    interrupted.wait().await.unwrap();
    cluster.nodes[0].start();
    eventually("the survivor is back", HEAL, async || cluster.status().await).await;
    cluster.nodes[1..].iter().for_each(Node::start);
    let again = recover(&cluster, port, "shard --yes").await;
    assert!(again.code == Some(0) || again.stderr.contains("nothing to recover"), "{again:?}");
    for dead in &cluster.nodes[1..] {
        until_unready(&cluster, dead.port, "given up").await;
        until_named(dead, "an abandoned node", None).await;
        dead.http().put("/kv/a", "x").await.problem(503);
    }

    for node in &mut cluster.nodes[1..] {
        node.kill();
        fs::remove_dir_all(&node.dir).unwrap();
        node.change_role(Role::Both, &format!("127.0.0.1:{port}"));
    }
    cluster.restart_all().await;
    for node in &cluster.nodes[1..] {
        assert!(execute_change(&cluster, add(http, node.port)).await > 1_000_000);
    }
    until_members(&cluster, &cluster.ports()).await;
    cluster.nodes[0].kill();
    load.until_more(50).await;
    load.verify(&cluster).await;
}

#[tokio::test]
async fn versions_rise_above_lost_writes_and_an_empty_shard_needs_consent() {
    let mut cluster =
        Cluster::start("recover-loss", Spec { coordinators: 1, shards: 1, ..Spec::default() }).await;
    let (port, http) = (cluster.nodes[0].port, cluster.nodes[0].http());
    cluster.worker(2).kill();
    decided(http.put("/kv/a", "kept")).await.is(200);
    cluster.worker(0).kill();
    cluster.worker(2).start();
    let lost = decided(http.put("/kv/a", "lost")).await.is(200).version();
    cluster.workers().for_each(Node::kill);
    cluster.worker(0).start();
    until_logged(cluster.worker(0), "listening", 2).await;
    recover(&cluster, port, "shard 1 --yes").await.exits(0);
    decided(http.get("/kv/a")).await.says("kept");
    let next = decided(http.put("/kv/a", "next")).await.is(200).version();
    assert!(next > lost && next < 1 << 53, "{next}");

    cluster.split(1, "").await;
    cluster.worker(0).kill();
    cluster.start_worker(None);
    eventually("a new worker joins", HEAL, async || {
        let workers = cluster.status().await?["workers"].take();
        workers.get(1).map(drop).ok_or_else(|| workers.to_string())
    })
    .await;
    recover(&cluster, port, "shard --yes").await.exits(1).names("--allow-empty");
    recover(&cluster, port, "shard --yes --allow-empty").await.exits(0);
    decided(http.get("/kv/a")).await.is(404);
    assert!(decided(http.put("/kv/a", "anew")).await.is(200).version() > next);
    cluster.start_worker(None);
    cluster.spec.workers = 2;
    cluster.until_healthy().await;
}

#[tokio::test]
async fn a_worker_keeps_the_map_and_the_tokens_when_all_coordinators_are_lost() {
    let settings = format!("{}\ntoken_cache_ttl = \"1h\"", Spec::one().settings).leak();
    let mut cluster = Cluster::unstarted("recover-map", Spec { settings, ..Spec::one() }).await;
    let (root, tls) = (cluster.dir.path().to_owned(), cluster.dir.path().join("tls"));
    for args in [&["cert", "ca"][..], &["cert", "node", "127.0.0.1"]] {
        quoring(&root, args).await.exits(0);
    }
    let mut new = Node::joining(&root, free_port());
    for node in cluster.nodes.iter_mut().chain([&mut new]) {
        node.set_tls(&tls, Some("required"));
        set_authority(node.port, Some(&tls.join("ca.pem")));
    }
    cluster.restart_all().await;
    let (old, worker) = (&cluster.nodes[0], cluster.worker(0));
    let issued = decided(worker.http().call("POST", "/auth/enable")).await.json();
    let secret = issued["secret"].as_str().unwrap();
    eventually("the worker has the token", HEAL, async || {
        let response = worker.http().get("/auth/self").bearer(secret).await;
        if response.status == 200 { Ok(()) } else { Err(response.text()) }
    })
    .await;
    decided(worker.http().put("/kv/a", "x").bearer(secret)).await.is(200);
    old.kill();
    worker.stop(HEAL).await;
    for (node, starts) in [(worker, 2), (&new, 1)] {
        node.start();
        until_logged(node, "listening", starts).await;
    }
    eventually("the worker has its map", HEAL, async || {
        let response = worker.http().post("/cluster/recover", &json!({})).await;
        if response.status == 401 { Ok(()) } else { Err(response.text()) }
    })
    .await;

    let args = format!(
        "recover coordinators --yes --to 127.0.0.1:{} --server https://127.0.0.1:{port} --ca tls/ca.pem \
         --token-file data/worker-{port}/local.token",
        new.port,
        port = worker.port
    );
    quoring(&root, &args.split(' ').collect::<Vec<_>>()).await.exits(0);
    new.kill();
    new.start();
    old.start();
    until_unready(&cluster, old.port, "given up").await;
    let status = decided(worker.http().get("/cluster").bearer(secret)).await.is(200).json();
    assert!(status["epoch"].as_u64().unwrap() > 1_000_000, "{status}");
    decided(new.http().get("/kv/a").bearer(secret)).await.says("x");
    assert_eq!(
        decided(new.http().get("/cluster/settings").bearer(secret)).await.json()["token_cache_ttl"],
        "1h"
    );
    new.http().get("/kv/a").await.problem(401);
    new.kill();
}
