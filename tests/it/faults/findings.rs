//! What an operator is told while nodes are down. `harness/findings.rs` has the words for every failure.

use std::fs;

use serde_json::{Value, json};

use super::verify::{start_run, until_says};
use crate::harness::{
    Cluster, HEAL, Node, Output, Role, Spec, WallClock, decided, eventually, in_network, quoring,
    until_event, until_named, until_recorded_as,
};

async fn ask(cluster: &Cluster, node: &Node, args: &[&str]) -> Output {
    quoring(cluster.dir.path(), &[args, &["--server", &format!("127.0.0.1:{}", node.port)]].concat()).await
}

/// Waits until `quoring health` has nothing to say but `OK`.
async fn until_well(cluster: &Cluster, node: &Node) {
    eventually("there is no finding", HEAL, async || {
        let output = ask(cluster, node, &["health", "--check=linearizable"]).await;
        if output.code == Some(0) && output.stdout == "OK\n" { Ok(()) } else { Err(format!("{output:?}")) }
    })
    .await;
}

#[tokio::test]
async fn one_survivor_names_the_dead_and_the_silent() {
    let cluster = Cluster::start("findings", Spec::both_roles()).await;
    let [survivor, second, third] = &cluster.nodes[..] else { panic!("three nodes") };
    let http = survivor.http();
    decided(http.put("/kv/key", "kept")).await.is(200);
    until_says(survivor, "/kv/key?consistency=stale", "kept").await;
    until_well(&cluster, survivor).await;

    second.pause();
    until_named(survivor, "a silent machine", Some(second)).await;
    third.pause();
    until_named(survivor, "a silent majority", Some(third)).await;
    until_recorded_as(survivor, third, "down").await;
    [second, third].into_iter().for_each(Node::resume);
    until_well(&cluster, survivor).await;
    // One outage has one event, so a kill before the event `up` would count as a part of the silence.
    until_recorded_as(survivor, third, "up").await;

    second.kill();
    until_named(survivor, "NodeDown", Some(second)).await;
    start_run(survivor).await;
    until_named(survivor, "a shard that could not be compared", None).await;
    third.kill();
    for failure in ["ShardsUnavailable", "NoCoordinatorLeader"] {
        until_named(survivor, failure, None).await;
    }
    let names_both =
        |text: &str| [second, third].iter().all(|node| text.contains(&format!(":{} is down", node.port)));
    let batch = json!([{ "op": "get", "key": "key" }]);
    for call in
        [http.get("/cluster"), http.get("/kv/key"), http.post("/batch", &batch), http.get("/v1/kv/key")]
    {
        // The diagnosis is left out if a busy machine makes it late.
        eventually("the detail names the cause", HEAL, async || {
            let text = call.clone().await.text();
            if text.contains("no majority") && names_both(&text) { Ok(()) } else { Err(text) }
        })
        .await;
    }

    // A balancer still reaches stale reads, and the released checks keep their results.
    http.get("/readyz").await.says("OK");
    http.get("/kv/key?consistency=stale").await.says("kept");
    let health = ask(&cluster, survivor, &["health"]).await.exits(0).stdout;
    assert!(health.starts_with("OK\n\ncritical: ") && names_both(&health), "{health}");
    ask(&cluster, survivor, &["health", "--check=linearizable"]).await.exits(1).names("no majority");
    let status = ask(&cluster, survivor, &["status", "--json"]).await.exits(1);
    let status: Value = serde_json::from_str(&status.stdout).unwrap();
    assert_eq!(
        (status["nodes"].as_array().unwrap().len(), &status["findings"][0]["severity"]),
        (3, &json!("critical"))
    );
    assert!(names_both(&quoring(cluster.dir.path(), &["status"]).await.exits(0).stdout));
    until_event(survivor, "", "down", &format!(":{}: its process has ended", third.port)).await;

    cluster.restart_all().await;
    until_event(survivor, "", "start", &format!(":{} started after a crash or a kill", third.port)).await;
    until_event(survivor, "", "up", &format!(":{} is back", third.port)).await;
    until_recorded_as(survivor, third, "up").await;
    until_well(&cluster, survivor).await;
}

#[tokio::test]
async fn a_cluster_that_lacks_its_nodes_says_so() {
    let cluster =
        Cluster::unstarted("lacking", Spec { coordinators: 2, shards: 1, replication: 1, ..Spec::one() })
            .await;
    let [first, second, worker] = &cluster.nodes[..] else { panic!("three nodes") };
    first.start();
    until_named(first, "no bootstrap", Some(first)).await;
    second.start();
    until_named(first, "no worker", None).await;
    cluster.restart_all().await;
    // Its single points of failure are by design, and no matter for a probe.
    until_well(&cluster, first).await;
    worker.kill();
    until_named(first, "a lost only copy", Some(worker)).await;

    fs::write(worker.dir.join("DIVERGED"), "").unwrap();
    worker.start();
    until_named(first, "StoreDamaged", Some(worker)).await;
    until_named(first, "a fenced only copy", Some(worker)).await;
    ask(&cluster, first, &["health", "--check=linearizable"]).await.exits(1);
    worker.kill();
    fs::remove_file(worker.dir.join("DIVERGED")).unwrap();
    worker.start();
    eventually("the shard serves again", HEAL, async || {
        let output = ask(&cluster, first, &["health", "--check=linearizable"]).await;
        if output.code == Some(0) { Ok(()) } else { Err(format!("{output:?}")) }
    })
    .await;

    worker.kill();
    fs::remove_dir_all(&worker.dir).unwrap();
    worker.start();
    until_named(first, "a wiped directory", Some(worker)).await;
}

#[tokio::test]
async fn wrong_clocks_are_named() {
    let spec = Spec { coordinators: 0, workers: 0, nodes: 1, shards: 1, ..Spec::default() };
    let mut cluster = Cluster::unstarted("ahead", spec).await;
    let clock = WallClock::new(&cluster.dir.path().join("clock"));
    clock.is_ahead(3_600);
    cluster.nodes[0].set_command_prefix(clock.command_prefix());
    cluster.restart_all().await;
    decided(cluster.any().put("/kv/key?ttl=1h", "")).await.is(200);

    cluster.start_worker(None);
    let (node, newcomer) = (&cluster.nodes[0], &cluster.nodes[1]);
    until_named(newcomer, "a worker with another time", Some(newcomer)).await;

    cluster.kill_all();
    clock.is_ahead(0);
    node.start();
    until_named(node, "clocks that were ahead", Some(node)).await;
}

#[tokio::test]
async fn a_cut_is_no_death() {
    in_network("faults::findings::a_cut_is_no_death", async |network| {
        let cluster =
            Cluster::start_in(&network, "cut-findings", Spec { coordinators: 1, ..Spec::default() }).await;
        let (coordinator, worker) = (&cluster.nodes[0], cluster.worker(0));
        network.partition(coordinator, worker);
        for observer in [coordinator, cluster.worker(1)] {
            let failed = if observer.role == Role::Coordinator { worker } else { coordinator };
            until_named(observer, "a cut", Some(failed)).await;
        }
    })
    .await;
}
