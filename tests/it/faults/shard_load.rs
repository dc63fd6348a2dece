//! The load of shards: it shows the hot one, and its history outlives the coordinators' leader.

use crate::harness::{Cluster, HEAL, Spec, decided, eventually};

#[tokio::test]
async fn the_hot_shard_is_first_also_after_a_failover() {
    let cluster = Cluster::start("shard-load", Spec::both_roles()).await;
    let node = cluster.any();
    let hot = node.get("/ring?key=hot").await.is(200).json()["shard"].take();
    let status = eventually("two rounds show the load", HEAL, async || {
        decided(node.put("/kv/hot", vec![0; 1_000])).await.is(200);
        for replica in cluster.each() {
            decided(replica.get("/kv/hot?consistency=stale")).await;
        }
        let load = decided(node.get("/cluster/load?limit=1")).await.is(200).json();
        let rates = load["shards"][0]["reads_per_second"].as_array().into_iter().flatten();
        if rates.filter(|rate| rate.as_f64() > Some(0.0)).count() < 2 {
            return Err(load.to_string());
        }
        assert!(load["shards"][0]["id"] == hot && load["shards"][1].is_null(), "{load}");
        let status = cluster.status().await?;
        let is_known = status["shards"].as_array().unwrap().iter().all(|shard| shard["lag"].is_u64());
        if is_known { Ok(status) } else { Err(status.to_string()) }
    })
    .await;
    for shard in status["shards"].as_array().unwrap() {
        let rate = |name: &str| shard[format!("{name}_per_second")].as_f64().unwrap();
        if shard["id"] == hot {
            assert!((2.0..4.0).contains(&(rate("reads") / rate("writes"))), "{shard}");
            assert!((900.0..1_200.0).contains(&(rate("written_bytes") / rate("writes"))), "{shard}");
        } else {
            assert_eq!(rate("reads"), 0.0, "{shard}");
        }
    }

    let mut workers = status["workers"].as_array().unwrap().iter();
    let leader = workers.find(|worker| worker["node"] == status["coordinators"]["leader"]).unwrap();
    cluster.named(leader["id"].as_str().unwrap()).kill();
    let load = decided(cluster.any().get("/cluster/load")).await.is(200).json();
    let shard = load["shards"].as_array().unwrap().iter().find(|shard| shard["id"] == hot).unwrap();
    assert!(
        shard["writes_per_second"].as_array().unwrap().iter().any(|rate| rate.as_f64() > Some(0.0)),
        "{load}"
    );
}
