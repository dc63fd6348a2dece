//! Sessions and blocking reads while nodes die, the shard splits and merges, and clients read slowly.

use std::{collections::BTreeSet, time::Duration};

use futures_util::future::join_all;
use serde_json::json;
use tokio::time::{Instant, interval};

use super::{id_of, index, new_session};
use crate::harness::{
    Call, Cluster, HEAL, Http, Raw, Response, Spec, begin_wait, eventually, merge_down_to, until_waiting,
};

const TTL: Duration = Duration::from_secs(4);

/// Repeats a call after each 500, as Consul's clients do.
async fn answered(call: Call) -> Response {
    eventually("a request is answered", HEAL, async || match call.attempt().await {
        Ok(response) if response.status != 500 => Ok(response),
        other => Err(format!("{other:?}")),
    })
    .await
}

/// Follows a key until its index is higher.
async fn next_state(node: Http, key: &str, known: u64) -> Response {
    let changed = answered(node.get(format!("/v1/kv/{key}?index={known}")).timeout(10 * HEAL)).await;
    assert!(index(&changed) > known, "a read has woken without a change");
    changed
}

#[tokio::test]
async fn a_session_outlasts_a_failover_a_split_a_merge_and_an_outage() {
    let cluster = Cluster::start("consul-faults", Spec { shards: 1, ..Spec::both_roles() }).await;
    cluster.until_at_rest().await;
    let (leader, followers) = cluster.leader_and_followers("any").await;
    let node = followers[0].http();
    let spec = json!({ "TTL": format!("{}s", TTL.as_secs()), "Behavior": "delete" });
    let hold = async |key: &str| {
        let session = id_of(answered(new_session(node, &spec)).await);
        answered(node.put(format!("/v1/kv/{key}?acquire={session}"), "v")).await.says("true");
        (session, index(&answered(node.get(format!("/v1/kv/{key}"))).await))
    };
    let (live, held_at) = hold("live").await;
    let keep = async {
        let mut beats = interval(Duration::from_millis(200));
        loop {
            beats.tick().await;
            let renewed = node.call("PUT", format!("/v1/session/renew/{live}")).await;
            assert!(matches!(renewed.status, 200 | 500), "{renewed:?}");
        }
    };
    let faults = async {
        let known = index(&answered(node.get("/v1/kv/followed")).await);
        let changes = async {
            until_waiting(node.get("/metrics"), "request", 1).await;
            leader.kill();
            answered(node.get("/v1/kv/live")).await.is(200);
            cluster.restart_all().await;
            cluster.split(cluster.shards().await[0], "").await;
            merge_down_to(&cluster, 1).await;
            answered(node.put("/v1/kv/followed", "new")).await.says("true");
        };
        tokio::join!(Box::pin(next_state(node, "followed", known)), Box::pin(changes)).0.is(200);

        let (_, dead_at) = hold("dead").await;
        let monitor = begin_wait(node.get(format!("/v1/kv/live?index={held_at}")));
        until_waiting(node.get("/metrics"), "request", 1).await;
        [leader, followers[1]].iter().for_each(|other| other.kill());
        let end = Instant::now() + 3 * TTL;
        while Instant::now() < end {
            let calls = [
                node.get("/v1/kv/live?stale"),
                node.put("/v1/kv/live?cas=0", ""),
                node.get("/v1/status/leader"),
            ];
            for response in join_all(calls.map(Call::into_future)).await {
                response.is(500);
            }
        }
        monitor.await.unwrap().is(500);
        [leader, followers[1]].iter().for_each(|other| other.start());
        next_state(node, "dead", dead_at).await.is(404);
        let entry = answered(node.get("/v1/kv/live")).await.is(200).json()[0].take();
        assert_eq!((&entry["Session"], &entry["ModifyIndex"]), (&json!(live), &json!(held_at)));
    };
    tokio::select! {
        () = Box::pin(faults) => {}
        () = Box::pin(keep) => {}
    }
}

#[tokio::test]
async fn slow_readers_of_large_trees_exhaust_no_node() {
    let args = &["--cache", "32MiB", "--memtables", "16MiB", "--queues", "16MiB"];
    let spec = Spec { settings: "request_timeout = \"20s\"", args, shards: 1, ..Spec::one() };
    let cluster = Cluster::start("consul-memory", spec).await;
    let (gateway, name) = (cluster.coordinators().next().unwrap(), "k".repeat(200));
    for part in 0..3 {
        answered(gateway.http().put(format!("/v1/kv/{name}/{part}"), vec![1; 8 << 20])).await.says("true");
    }
    // Each client has a prefix of its own, so none shares a read. Together they ask for 6 GiB.
    let clients = (0..name.len()).map(async |length| {
        let mut client = Raw::connect_slow(gateway.port).await;
        let request = format!("GET /v1/kv/{}?recurse HTTP/1.1\r\nhost: localhost\r\n\r\n", &name[..length]);
        (client.send(&request).await.read_status().await, client)
    });
    let clients = join_all(clients).await;
    assert_eq!(clients.iter().map(|(status, _)| *status).collect::<BTreeSet<_>>(), [200, 500].into());
    answered(gateway.http().put("/v1/kv/small", "v")).await.says("true");
    for node in &cluster.nodes {
        assert!(node.peak_memory() < 1 << 30, "{} MiB", node.peak_memory() >> 20);
    }
}
