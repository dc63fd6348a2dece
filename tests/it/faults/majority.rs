//! Shards without a majority: 503 means not applied, 504 means unknown, and no request hangs.

use futures_util::future::join_all;

use crate::harness::{Cluster, HEAL, Http, Node, Spec, check_times, decided, eventually};

#[tokio::test]
async fn writes_without_an_answer_are_unknown_then_refused() {
    let cluster = Cluster::start("majority-paused", Spec::three_workers()).await;
    let before = cluster.any().put("/kv/majority", "before").await.is(200).version();
    cluster.shorten_timeout("2s").await;
    let mut unknown = Vec::new();
    let mut refused = Vec::new();
    for round in 0..4 {
        let (leader, followers) = cluster.leader_and_followers("majority").await;
        followers.iter().for_each(|node| node.pause());
        // The leader proposes, and no replica answers; once it has noticed that, it refuses.
        let rejection = eventually("the write is refused", HEAL, async || {
            let value = format!("{round}-{}", unknown.len());
            let response = leader.http().put("/kv/majority", value.clone()).await;
            response.problem(if response.status == 504 { 504 } else { 503 });
            if response.status == 504 {
                unknown.push(value);
                return Err("unknown".into());
            }
            refused.push(value);
            Ok(())
        });
        rejection.await;
        // Reads are as careful: a value that cannot be confirmed is not returned.
        let batch = serde_json::json!([{"op": "put", "key": "majority-batch", "value": "x"}]);
        let node = leader.http();
        let (cell, list, results) =
            tokio::join!(node.get("/kv/majority"), node.get("/data/kv"), node.post("/batch", &batch));
        cell.problem(503);
        list.problem(503);
        let results = results.is(200).json();
        assert!(matches!(results[0]["status"].as_u64(), Some(503 | 504)), "{results}");
        // A stale read needs no majority.
        let stale = decided(node.get("/kv/majority?consistency=stale")).await.is(200);
        assert!(stale.version() >= before);
        followers.iter().for_each(|node| node.resume());
        cluster.until_healthy().await;
        let now = eventually("the shard is led again", HEAL, async || {
            let response = leader.http().get("/kv/majority").await;
            if response.status == 200 { Ok(response.text()) } else { Err(response.text()) }
        })
        .await;
        assert!(!refused.contains(&now), "{now} was refused, and was applied");
        assert!(now == "before" || unknown.contains(&now), "{now}");
        if !unknown.is_empty() {
            return;
        }
    }
    panic!("no write was proposed without an answer: {refused:?}");
}

#[tokio::test]
async fn with_two_of_three_workers_dead_nothing_is_applied_and_nothing_lost() {
    // The timeout is short from the start, because `check_times` judges every request since then.
    let settings = "ping_interval = \"500ms\"\nrequest_timeout = \"1s\"";
    let cluster = Cluster::start("majority-dead", Spec { settings, ..Spec::three_workers() }).await;
    for key in 0..20 {
        decided(cluster.any().put(format!("/kv/dead-{key}"), "before")).await.is(200);
    }
    // A majority is enough for an answer; the survivor may not be part of it.
    let survivor = cluster.worker(2).http();
    eventually("the survivor has every write", HEAL, async || {
        for key in 0..20 {
            let stale = survivor.get(format!("/kv/dead-{key}?consistency=stale")).await;
            if stale.status != 200 {
                return Err(stale.text());
            }
        }
        Ok(())
    })
    .await;
    cluster.worker(0).kill();
    cluster.worker(1).kill();
    // Each request takes its whole timeout, so the nodes are asked at the same time.
    let count_refusals = async |node: Http| {
        let mut refused = 0;
        for key in 0..4 {
            let put = node.put(format!("/kv/dead-{key}"), "after").await;
            put.problem(if put.status == 504 { 504 } else { 503 });
            refused += u32::from(put.status == 503);
            node.get(format!("/kv/dead-{key}")).await.problem(503);
        }
        node.get("/healthz").await.is(200);
        refused
    };
    let running = cluster.nodes.iter().filter(|node| node.is_up()).map(Node::http);
    assert!(join_all(running.map(count_refusals)).await.into_iter().any(|refused| refused > 0));
    // By the nodes' own clocks, no request took longer than it may.
    for node in cluster.nodes.iter().filter(|node| node.is_up()).map(Node::http) {
        check_times(&node.get("/metrics").await.is(200).text());
    }
    for key in 0..20 {
        decided(survivor.get(format!("/kv/dead-{key}?consistency=stale"))).await.is(200);
    }
    decided(survivor.get("/kv?prefix=dead-&consistency=stale")).await.is(200);
    // No election ends this outage, and a stale read does not hide it.
    eventually("the wait grows with the outage", HEAL, async || {
        decided(survivor.get("/kv/dead-0?consistency=stale")).await.is(200);
        let refused = survivor.get("/kv/dead-0").await.is(503);
        let wait: u32 = refused.header("retry-after").unwrap().parse().unwrap();
        if wait > 3 { Ok(()) } else { Err(format!("{wait} s")) }
    })
    .await;
    cluster.restart_all().await;
    for key in 4..20 {
        decided(cluster.any().get(format!("/kv/dead-{key}"))).await.says("before");
    }
}
