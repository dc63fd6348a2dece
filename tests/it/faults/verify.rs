//! Damage that no checksum of the state shows: values that differ between replicas, and rotten logs.

use std::{fs, path::PathBuf};

use serde_json::{Value, json};

use crate::harness::{Cluster, HEAL, Load, Node, Spec, decided, eventually, quoring, until_named};

const QUICK: &str = "ping_interval = \"200ms\"\ninactive_after = \"1500ms\"";

const RIGHT: &str = "the right value";

pub(crate) async fn until_says(node: &Node, path: &str, part: &str) {
    eventually(&format!("{path} says {part}"), HEAL, async || {
        node.check_alive();
        let text = node.http().get(path).attempt().await.map_err(|why| format!("{why:?}"))?.text();
        if text.contains(part) { Ok(()) } else { Err(text) }
    })
    .await;
}

pub(super) async fn until_report(node: &Node, is_it: impl Fn(&Value) -> bool) -> Value {
    eventually("the report is as expected", HEAL, async || {
        let response = node.http().get("/cluster/verify").attempt().await;
        let report = response.map_err(|why| format!("{why:?}"))?.json();
        if is_it(&report) { Ok(report) } else { Err(report.to_string()) }
    })
    .await
}

pub(super) async fn start_run(node: &Node) {
    let response = decided(node.http().call("POST", "/cluster/verify")).await;
    assert!(matches!(response.status, 200 | 202), "{}", response.text());
}

/// Restarts a node with another value of `/kv/key` in its state, under a valid checksum.
pub(super) async fn falsify(node: &Node, right: &str, wrong: &str) {
    until_says(node, "/kv/key?consistency=stale", right).await;
    restart_with_value(node, right, wrong).await;
    until_says(node, "/kv/key?consistency=stale", wrong).await;
}

pub(super) async fn restart_with_value(node: &Node, right: &str, wrong: &str) {
    assert!(node.stop(HEAL).await.success());
    let db = rocksdb::DB::open_default(node.dir.join("data")).unwrap();
    for (key, value) in db.iterator(rocksdb::IteratorMode::Start).map(Result::unwrap) {
        if let Some(header) = value.strip_suffix(right.as_bytes()) {
            db.put(key, [header, wrong.as_bytes()].concat()).unwrap();
        }
    }
    db.flush().unwrap();
    drop(db);
    node.start();
}

/// Returns the files in a part of a node's directory that have this extension.
fn files(node: &Node, part: &str, extension: &str) -> impl Iterator<Item = PathBuf> {
    let paths = fs::read_dir(node.dir.join(part)).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(move |path| path.extension().is_some_and(|end| end == extension))
}

/// Flips a bit in the first record of each segment.
fn damage_wal(node: &Node) {
    files(node, "wal", "wal").for_each(|path| flip(path, |_| 70));
}

/// Flips a bit in the middle of the largest table.
fn damage_table(node: &Node, part: &str) {
    let largest = files(node, part, "sst").max_by_key(|path| fs::metadata(path).unwrap().len());
    flip(largest.unwrap(), |length| length / 2);
}

fn flip(path: PathBuf, at: fn(usize) -> usize) {
    let mut bytes = fs::read(&path).unwrap();
    let at = at(bytes.len());
    bytes[at] ^= 1;
    fs::write(path, bytes).unwrap();
}

async fn until_set_aside(node: &Node) {
    eventually("the store is set aside", HEAL, async || {
        node.check_alive();
        let is_aside = node.dir.join("store.damaged-1/ABANDONED").exists();
        if is_aside { Ok(()) } else { Err(node.log_tail()) }
    })
    .await;
}

async fn until_replaced(cluster: &Cluster, node: &Node) {
    until_set_aside(node).await;
    eventually("its successor is a member", HEAL, async || {
        if node.dir.join("SUCCESSOR").exists() { Err(node.log_tail()) } else { Ok(()) }
    })
    .await;
    until_says(node, "/cluster/coordinators", "\"settled\":true").await;
    cluster.until_at_rest().await;
}

#[tokio::test]
async fn a_minority_is_rebuilt_and_a_conflict_is_only_reported() {
    let spec = Spec { coordinators: 1, shards: 2, settings: QUICK, ..Spec::default() };
    let cluster = Cluster::start("verify", spec).await;
    cluster.until_at_rest().await;
    let coordinator = &cluster.nodes[0];
    let server = format!("http://127.0.0.1:{}", coordinator.port);
    let load = Load::start("verify", 2, &cluster.ports());
    load.until_more(10).await;
    decided(cluster.any().put("/kv/key", RIGHT)).await.is(200);
    let primary = cluster.any().get("/ring?key=key").await.json()["replicas"][0].clone();
    let leader = cluster.named(primary.as_str().unwrap());
    let others: Vec<_> = cluster.workers().filter(|node| node.port != leader.port).collect();

    // The leader serves a wrong value. The coordinator's next process sees the repair through.
    falsify(leader, RIGHT, "one lie").await;
    until_says(coordinator, "/kv/key", "one lie").await;
    start_run(coordinator).await;
    coordinator.kill();
    coordinator.start();
    let report = until_report(coordinator, |report| report["ok"] == true).await;
    assert_eq!(report["findings"][0]["damaged"], json!([primary]), "{report}");
    decided(leader.http().get("/kv/key?consistency=stale")).await.says(RIGHT);
    until_says(leader, "/kv?prefix=key&order=name&values=true&consistency=stale", RIGHT).await;

    // Three values. Then a wrong one is copied, and must not outvote the right one.
    falsify(leader, RIGHT, "one lie").await;
    for (before, after) in [(RIGHT, "another lie"), ("another lie", "one lie")] {
        falsify(others[0], before, after).await;
        quoring(cluster.dir.path(), &["verify", "--server", &server]).await.exits(1);
        let report = until_report(coordinator, |report| {
            report["findings"][0]["index"] != 0 && report["findings"][0]["missing"] == json!([])
        })
        .await;
        assert_eq!(report["findings"][0]["result"], "conflict", "{report}");
    }
    until_says(coordinator, "/metrics", "quoring_verify_conflicts 1").await;
    decided(cluster.any().put("/kv/key", RIGHT)).await.is(200);
    start_run(coordinator).await;
    until_report(coordinator, |report| report["ok"] == true).await;
    assert!(!fs::read_to_string(&others[1].log).unwrap().contains("differs"));

    // A fenced node restarts while it cannot be rebuilt. It serves nothing of its own, but its vote counts.
    falsify(leader, RIGHT, "a third lie").await;
    leader.kill();
    others[0].kill();
    fs::write(leader.dir.join("DIVERGED"), "it differs").unwrap();
    leader.start();
    load.until_more(20).await;
    until_says(leader, "/readyz", "it differs").await;
    for path in ["/kv/key", "/kv/key?consistency=stale"] {
        decided(leader.http().get(path)).await.says(RIGHT);
    }
    cluster.restart_all().await;

    // A block that fails its checksum.
    for row in 0..64 {
        decided(cluster.any().put(format!("/kv/filler-{row}"), "x".repeat(12_000))).await.is(200);
    }
    until_says(others[1], "/kv/filler-63?consistency=stale", "xxx").await;
    assert!(others[1].stop(HEAL).await.success());
    damage_table(others[1], "data");
    others[1].start();
    start_run(coordinator).await;
    until_report(coordinator, |report| report["ok"] == true).await;
    assert!(fs::read_to_string(&others[1].log).unwrap().contains("checksum mismatch"));
    quoring(cluster.dir.path(), &["verify", "--last", "--server", &server]).await.exits(0);
    load.verify(&cluster).await;
}

#[tokio::test]
async fn a_node_with_a_damaged_log_returns_once_the_others_can_do_without_it() {
    let cluster = Cluster::start("rot-log", Spec { shards: 2, settings: QUICK, ..Spec::both_roles() }).await;
    cluster.until_at_rest().await;
    let load = Load::start("log", 2, &cluster.ports());
    load.until_more(10).await;
    let [victim, witness, behind] = &cluster.nodes[..] else { panic!("three nodes") };

    // Only the witness keeps the last writes. The other two must not become a majority without them.
    behind.kill();
    decided(victim.http().put("/kv/key", RIGHT)).await.is(200);
    load.until_more(20).await;
    cluster.kill_all();
    damage_wal(victim);
    behind.start();
    victim.start();
    until_set_aside(victim).await;
    victim.kill();
    victim.start();
    until_says(behind, "/kv/key", "\"status\":503").await;
    until_says(victim, "/readyz", "\"status\":503").await;
    witness.start();
    until_replaced(&cluster, victim).await;
    until_named(witness, "a past damage", Some(victim)).await;

    // The successor's votes replace the witness in turn, whose restart has moved its log into a table.
    witness.kill();
    damage_table(witness, "log");
    witness.start();
    until_replaced(&cluster, witness).await;
    start_run(victim).await;
    until_report(victim, |report| report["ok"] == true).await;
    decided(witness.http().get("/kv/key")).await.says(RIGHT);
    load.verify(&cluster).await;
}

#[tokio::test]
async fn a_coordinator_and_a_worker_replace_their_logs_at_once() {
    let settings = "ping_interval = \"200ms\"\ninactive_after = \"1500ms\"\nverify_interval = \"2s\"";
    let cluster = Cluster::start("rot-roles", Spec { shards: 1, settings, ..Spec::default() }).await;
    cluster.until_at_rest().await;
    let load = Load::start("roles", 2, &cluster.ports());
    load.until_more(10).await;
    let (coordinator, worker) = (&cluster.nodes[0], cluster.worker(0));
    // An applied entry in the middle of a table: no start reads it, but the scrub does.
    for letter in ["x", "y", "z"] {
        decided(cluster.any().put("/kv/large", letter.repeat(1 << 18))).await.is(200);
    }
    until_says(worker, "/kv/large?consistency=stale", "zzz").await;
    assert!(worker.stop(HEAL).await.success());
    cluster.restart_all().await;
    worker.kill();
    coordinator.kill();
    damage_table(worker, "log");
    damage_wal(coordinator);
    worker.start();
    coordinator.start();
    until_replaced(&cluster, worker).await;
    until_replaced(&cluster, coordinator).await;
    // No request has asked for this run.
    until_report(coordinator, |report| report["ok"] == true).await;
    cluster.nodes[1].kill();
    cluster.worker(1).kill();
    decided(coordinator.http().get("/cluster")).await.is(200);
    load.until_more(20).await;
    load.verify(&cluster).await;
}

#[tokio::test]
async fn the_only_copy_of_a_log_is_left_as_it_is() {
    let cluster = Cluster::start("rot-alone", Spec { nodes: 1, ..Spec::both_roles() }).await;
    let node = &cluster.nodes[0];
    node.http().put("/kv/key", RIGHT).await.is(200);
    node.kill();
    damage_wal(node);
    node.start();
    assert_eq!(node.until_exit(HEAL).await.code(), Some(1));
    // The same bits again: the disk has recovered.
    damage_wal(node);
    node.start();
    until_says(node, "/kv/key", RIGHT).await;
}

/// The group is between one voter and five. Three learners have caught up, and cannot elect anybody.
#[tokio::test]
async fn the_only_voter_keeps_a_damaged_log_whatever_its_learners_have() {
    let settings = "ping_interval = \"500ms\"\ninactive_after = \"50s\"";
    let spec = Spec { coordinators: 1, workers: 5, replication: 1, shards: 1, settings, ..Spec::default() };
    let cluster = Cluster::start("only-voter", spec).await;
    cluster.until_at_rest().await;
    let coordinator = &cluster.nodes[0];
    decided(coordinator.http().put("/kv/key", RIGHT)).await.is(200);
    let (voter, others) = cluster.leader_and_followers("key").await;
    others[0].pause();
    let raise = coordinator.http().patch("/cluster/settings", &json!({ "replication": 5 }));
    decided(raise.header("if-match", "*")).await.is(202);
    for learner in &others[1..] {
        eventually("a learner has the cell", HEAL, async || {
            let metrics = learner.http().get("/metrics").await.text();
            if metrics.contains("\nquoring_raft_groups 1") { Ok(()) } else { Err(learner.log_tail()) }
        })
        .await;
    }
    assert!(voter.stop(HEAL).await.success());
    fs::write(voter.dir.join("ROTTEN_LOG"), "Corruption: block checksum mismatch in log/000009.sst").unwrap();
    voter.start();
    until_says(voter, "/readyz", "has no majority without it").await;
    assert!(!voter.dir.join("store.damaged-1").exists());
    others[0].resume();
    decided(coordinator.http().get("/kv/key")).await.says(RIGHT);
}
