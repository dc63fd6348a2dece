//! Shards that are merged under load, with nodes dying in between.

use serde_json::{Value, json};

use super::{
    backups::until_done,
    splits::{ROWS, Repeats, Scans, check_names, fill},
    verify::falsify,
};
use crate::harness::{Cluster, HEAL, Load, Node, Spec, decided, eventually, merge_down_to, quoring};

/// Kills nodes as soon as `/cluster` shows a merge, or that merge has ended, and starts them again.
async fn kill_during_a_merge(cluster: &Cluster, victims: &[Node]) {
    eventually("a merge begins", HEAL, async || {
        let order =
            cluster.any().call("POST", format!("/cluster/shards/{}/merge", cluster.shards().await[0]));
        let order = tokio::spawn(async move {
            match order.attempt().await {
                Ok(response) if response.status == 200 => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
        while !order.is_finished() {
            let is_merge = |a_move: &Value| !a_move["into"].is_null();
            if cluster.status().await?["moves"].as_array().unwrap().iter().any(is_merge) {
                return Ok(());
            }
        }
        order.await.unwrap()
    })
    .await;
    victims.iter().for_each(Node::kill);
    victims.iter().for_each(Node::start);
    for node in victims {
        eventually("it is back", HEAL, async || match node.http().get("/readyz").attempt().await {
            Ok(response) if response.status == 200 => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await;
    }
}

#[tokio::test]
async fn merged_shards_lose_nothing() {
    let cluster = Cluster::start("merge", Spec { shards: 5, ..Spec::both_roles() }).await;
    let node = cluster.any();
    fill(node, "fixed", (0..ROWS).map(|row| format!("row-{row:05}"))).await;
    let repeats = Repeats::first(&cluster).await;
    let version = node.put("/kv/lasting?ttl=1h", "stays").await.is(200).version();
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("full"), &decided(node.get("/backup")).await.is(200).body).unwrap();
    let load = Load::start("merge", 4, &cluster.ports());
    let scans = Scans::start(cluster.ports(), "fixed", ROWS);
    load.until_more(10).await;
    scans.until_more(1).await;
    // The first two then share a space, and the next two do not.
    cluster.split(1, "").await;
    merge_down_to(&cluster, 4).await;
    for (left, victims) in [(3, &cluster.nodes[..1]), (2, &cluster.nodes[..])] {
        load.until_more(30).await;
        kill_during_a_merge(&cluster, victims).await;
        merge_down_to(&cluster, left).await;
    }
    load.until_more(30).await;
    scans.until_more(1).await;
    scans.end().await;
    repeats.check(&cluster).await;
    assert_eq!(decided(node.get("/kv/lasting")).await.says("stays").version(), version);
    assert!(decided(node.put("/kv/lasting", "new")).await.is(200).version() > version);
    load.verify(&cluster).await;
    check_names(&cluster).await;

    let url = |name: &str| format!("file://{}/{name}", dir.path().display());
    let increment = json!({ "to": url("increment"), "incremental_of": url("full") });
    let job = decided(node.call("POST", "/backups").json(&increment)).await.is(202).json();
    let job = until_done(node, &format!("/backups/{}", job["id"].as_str().unwrap())).await;
    assert_eq!((&job["incremental_of"], &job["base"]), (&json!(url("full")), &json!(null)));
    std::fs::remove_file(dir.path().join("full")).unwrap();
    quoring(dir.path(), &["backup", "verify", "increment"]).await.exits(0);

    is_refused(&cluster, 1, 404, "there is no shard 1").await;
    is_refused(&cluster, 5, 409, "the last one").await;
    for large in 0..5 {
        decided(node.put(format!("/kv/large-{large}"), vec![0; 7 << 20])).await.is(200);
    }
    is_refused(&cluster, cluster.shards().await[0], 409, "more than 32 MiB").await;
}

/// Requests a merge until it is refused for this reason, and not for one that passes.
async fn is_refused(cluster: &Cluster, shard: u64, status: u16, why: &str) {
    eventually("a merge is refused", HEAL, async || {
        let response = cluster.any().call("POST", format!("/cluster/shards/{shard}/merge")).await;
        assert_ne!(response.status, 200);
        if response.text().contains(why) { Ok(response) } else { Err(response.text()) }
    })
    .await
    .problem(status);
}

/// A merge copies from the leaders, and wipes the other replicas.
#[tokio::test]
async fn shards_whose_replicas_differ_are_not_merged() {
    let cluster =
        Cluster::start("merge-differ", Spec { coordinators: 1, shards: 2, ..Spec::default() }).await;
    decided(cluster.any().put("/kv/key", "the right value")).await.is(200);
    let (leader, followers) = cluster.leader_and_followers("key").await;
    falsify(leader, "the right value", "a lie").await;
    is_refused(&cluster, cluster.shards().await[0], 409, "differ; run `quoring verify`").await;
    decided(followers[0].http().get("/kv/key?consistency=stale")).await.says("the right value");
}
