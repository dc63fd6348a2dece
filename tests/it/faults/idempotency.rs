//! `Idempotency-Key` across the death of a leader, and of all nodes.

use serde_json::json;

use crate::harness::{Cluster, Spec, decided};

#[tokio::test]
async fn a_repeat_after_kills_gives_the_first_answer() {
    let cluster = Cluster::start("retry", Spec::three_workers()).await;
    let put =
        |node: &crate::harness::Node| node.http().put("/kv/retry", "first").header("idempotency-key", "once");
    let ops: Vec<_> =
        (0..12).map(|n| json!({"op": "put", "key": format!("retry-batch-{n}"), "value": "1"})).collect();
    let batch = |node: &crate::harness::Node| {
        node.http().post("/batch", &json!(ops)).header("idempotency-key", "many")
    };
    let (leader, followers) = cluster.leader_and_followers("retry").await;
    let version = put(leader).await.is(200).version();
    let results = batch(leader).await.is(200).json();
    cluster.any().put("/kv/retry", "second").await.is(200);
    leader.kill();
    for follower in followers {
        let repeat = decided(put(follower)).await.says("OK");
        assert_eq!(repeat.version(), version);
        assert_eq!(decided(batch(follower)).await.is(200).json(), results);
        let other = follower.http().put("/kv/retry", "other").header("idempotency-key", "once");
        decided(other).await.problem(422);
        follower.http().get("/kv/retry").await.says("second");
    }
    cluster.kill_all();
    cluster.restart_all().await;
    for node in &cluster.nodes {
        assert_eq!(decided(put(node)).await.says("OK").version(), version);
        node.http().get("/kv/retry").await.says("second");
    }
}
