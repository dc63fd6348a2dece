//! Jobs cost what they touch. The shards here are just large enough to tell; `benches/life` has gigabytes.

use std::{fs, os::unix::fs::FileExt as _};

use quoring_core::coordinator::backups::chains::Name;
use rand::Rng as _;
use serde_json::{Value, json};

use super::{
    backups::until_done,
    log_compaction::{snapshots, until_at_most},
    schedules,
};
use crate::harness::{Cluster, HEAL, Http, Node, START, Spec, decided, eventually, quoring, series};

async fn put_noise(node: Http, name: &str, values: usize, bytes: usize) {
    for key in 0..values {
        let mut value = vec![0; bytes];
        rand::rng().fill_bytes(&mut value);
        decided(node.put(format!("/kv/{name}{key}"), value)).await.is(200);
    }
}

async fn until_has(cluster: &Cluster, worker: &Node, key: &str) {
    cluster.until_healthy().await;
    eventually("the worker has caught up", START, async || {
        let status = worker.http().head(format!("/kv/{key}?consistency=stale")).await.status;
        (status == 200).then_some(()).ok_or(status.to_string())
    })
    .await;
}

async fn back_up(node: Http, to: &str, base: Option<&str>) -> Value {
    let begun = node.post("/backups", &json!({ "to": to, "incremental_of": base })).await.is(202);
    until_done(node, begun.header("location").unwrap()).await
}

#[tokio::test]
async fn the_child_of_a_split_has_its_index_from_the_start() {
    let cluster = Cluster::start("prepared-split", Spec { shards: 1, ..Spec::one() }).await;
    let node = cluster.any();
    for batch in 0..6 {
        let puts = (0..5_000).map(|key| json!({ "op": "put", "key": format!("{batch}/{key}"), "value": "" }));
        decided(node.post("/batch", &puts.collect())).await.is(200);
    }
    let (parent, server) = (cluster.shards().await[0], format!("--server=127.0.0.1:{}", node.port));
    quoring(cluster.dir.path(), &["split", &parent.to_string(), "--yes", &server]).await.exits(0);
    let first_seen = eventually("the child reports its index", HEAL, async || {
        let status = cluster.status().await?;
        status["index"].get(1).cloned().ok_or(status.to_string())
    });
    assert_eq!(first_seen.await["state"], "complete");
    let deleted = decided(node.delete("/kv?prefix=3/49")).await.is(200).json();
    assert_eq!(deleted["deleted"], 111);
}

#[tokio::test]
async fn a_middle_that_no_split_is_prepared_for_follows_the_data() {
    let spec = Spec { shards: 1, partitioner: "ordered", ..Spec::one() };
    let cluster = Cluster::start("forgotten-middle", spec).await;
    let node = cluster.any();
    put_noise(node, "a", 4, 100).await;
    decided(node.call("POST", "/cluster/shards/1/split?dry_run=true")).await.is(200);
    put_noise(node, "z", 9, 1_000).await;
    let (_, at) = cluster.split(1, "").await;
    assert!(at.starts_with("7a"), "{at} does not begin with a z");
}

#[tokio::test]
async fn an_increment_and_an_undo_read_little_although_a_worker_is_down() {
    let cluster = Cluster::start("small-increment", Spec { shards: 1, ..Spec::three_workers() }).await;
    let (node, dir) = (cluster.nodes[0].http(), cluster.dir.path());
    let [full, increment] = ["full", "increment"].map(|name| format!("file://{}/{name}", dir.display()));
    put_noise(node, "", 52, 256 << 10).await;
    cluster.until_at_rest().await;
    back_up(node, &full, None).await;
    decided(node.put("/data/a/first/c", "new")).await.is(200);
    decided(node.delete("/kv/7")).await;
    cluster.workers().find(|worker| worker.dir.join("inventories").exists()).unwrap().kill();
    let job = back_up(node, &increment, Some(&full)).await;
    assert!(job["progress"]["bytes_read"].as_u64().unwrap() < 100_000, "{job}");
    assert!(quoring(dir, &["backup", "verify", &increment]).await.exits(0).stdout.contains("52 cells"));

    let mut parts = fs::read_dir(dir.join("full")).unwrap().map(|file| file.unwrap().path());
    fs::write(parts.find(|part| part.to_string_lossy().ends_with("01.part")).unwrap(), vec![0; 4 << 20])
        .unwrap();
    decided(node.delete("/data/a/first/c")).await;
    let server = format!("--server=127.0.0.1:{}", node.port);
    quoring(dir, &["restore", &increment, "--into=a", "--key=first", &server]).await.exits(0);
    decided(node.get("/data/a/first/c")).await.is(200).says("new");
    quoring(dir, &["restore", &increment, "--into=kv", "--prefix=1", &server])
        .await
        .exits(1)
        .names("damaged");
}

#[tokio::test]
async fn a_chain_stays_while_its_successor_is_damaged() {
    let cluster = Cluster::start("damaged-successor", Spec { shards: 1, ..Spec::one() }).await;
    let to = cluster.dir.path().join("scheduled");
    put_noise(cluster.any(), "", 1, 64 << 10).await;
    schedules::run(&cluster, &format!("backup schedule {} --every 1s --keep 6s", to.display()))
        .await
        .exits(0);
    let damage_closed_chains = |status: &Value| {
        let stored = schedules::stored(&to);
        for name in stored.iter().filter(|name| name.chain < stored.last().unwrap().chain) {
            let files = fs::read_dir(to.join(name.to_string())).into_iter().flatten().flatten();
            for part in files.filter(|file| file.path().extension().is_some()) {
                let _ =
                    fs::File::options().write(true).open(part.path()).and_then(|it| it.write_at(b"rot", 150));
            }
        }
        status["prune_error"].to_string().contains("no longer verifies")
    };
    let status = schedules::until(&cluster, "the pruning is held back", damage_closed_chains).await;
    let stored = schedules::stored(&to);
    let error = status["prune_error"].as_str().unwrap();
    let successor = error.split(' ').find_map(Name::parse).expect("the error names the damaged backup");
    let older: Vec<_> = stored.iter().filter(|name| name.chain < successor.chain).collect();
    assert!(older.first().is_some_and(|base| base.index() == 0), "{error}, and there are only {stored:?}");
}

/// The log from before the split has the writes of both halves, so it follows the size of both.
#[tokio::test]
#[ignore = "writes 230 MiB: .ci/test release"]
async fn a_split_during_a_restart_costs_no_snapshot() {
    let cluster = Cluster::start("split-while-away", Spec { shards: 1, ..Spec::three_workers() }).await;
    let (node, away) = (cluster.nodes[0].http(), cluster.leader_and_followers("a").await.0);
    // A shard's size counts only flushed files, so the missed writes stay well below half of the rest.
    put_noise(node, "data", 160, 1 << 20).await;
    until_has(&cluster, away, "data159").await;
    away.kill();
    put_noise(node, "missed", 40, 1 << 20).await;
    cluster.split(1, "?at=4000000000000000").await;
    // These writes make the logs of both halves due for a compaction.
    put_noise(node, "later", 32, 1 << 20).await;
    away.start();
    for key in 0..32 {
        until_has(&cluster, away, &format!("later{key}")).await;
    }
    assert_eq!(snapshots(away).await, 0);
}

#[tokio::test]
#[ignore = "writes 430 MiB: .ci/test release"]
async fn a_restart_costs_what_was_missed_and_a_snapshot_follows_the_setting() {
    let cluster = Cluster::start("long-log", Spec { shards: 1, ..Spec::three_workers() }).await;
    let (node, away) = (cluster.nodes[0].http(), cluster.leader_and_followers("a").await.0);
    put_noise(node, "data", 120, 1 << 20).await;
    until_has(&cluster, away, "data119").await;
    away.kill();
    put_noise(node, "missed", 52, 1 << 20).await;
    away.start();
    until_has(&cluster, away, "missed51").await;
    assert_eq!(snapshots(away).await, 0);

    cluster.change_settings(&json!({ "transfer_bytes_per_second": "1MiB" })).await;
    away.kill();
    put_noise(node, "more", 260, 1 << 20).await;
    // A purge follows the writes by a flush, and until then the log would serve the worker.
    for worker in cluster.workers().filter(|worker| worker.port != away.port) {
        until_at_most(150 << 20, worker).await;
    }
    away.start();
    eventually("the transfer shows", START, async || {
        let findings = cluster.status().await?["findings"].to_string();
        (findings.contains("snapshots-running") && findings.contains(" left")).then_some(()).ok_or(findings)
    })
    .await;
    for worker in cluster.workers().filter(|worker| worker.port != away.port) {
        worker.http().get("/readyz?check=safe-to-stop").await.is(503);
    }
    assert!(cluster.status().await.unwrap()["findings"].to_string().contains("shards-at-risk"));
    eventually("the metric shows the risk", START, async || {
        let at_risk = series(node.get("/metrics"), "quoring_cluster_shards_at_risk").await;
        (at_risk == 1).then_some(()).ok_or(at_risk.to_string())
    })
    .await;
    cluster.change_settings(&json!({ "transfer_bytes_per_second": "1GiB" })).await;
    until_has(&cluster, away, "more259").await;
    // The rows of a snapshot can be read before its flush, and the snapshot is counted after that flush.
    eventually("exactly one snapshot is counted", HEAL, async || {
        let installed = snapshots(away).await;
        (installed == 1).then_some(()).ok_or(installed.to_string())
    })
    .await;
}
