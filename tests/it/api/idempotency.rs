//! `Idempotency-Key`: a repeated request gets the first answer again and changes nothing.

use serde_json::json;

use crate::harness::{Cluster, Http, Spec, decided};

#[tokio::test]
async fn a_repeat_changes_nothing_at_any_node() {
    let cluster = Cluster::shared().await;
    for (index, node) in cluster.each().enumerate() {
        let path = format!("/kv/retries-{index}");
        let put = || node.put(&path, "first").header("idempotency-key", "abc");
        let version = put().await.says("OK").version();
        let second = node.put(&path, "second").await.is(200).version();
        for other in cluster.each() {
            let repeat = other.put(&path, "first").header("idempotency-key", "abc").await.says("OK");
            assert_eq!(repeat.version(), version);
        }
        assert_eq!(node.get(&path).await.says("second").version(), second);
        // Another key is another request.
        node.put(&path, "third").header("idempotency-key", "abd").await.is(200);
        node.get(&path).await.says("third");
    }
}

#[tokio::test]
async fn every_decided_outcome_is_recorded() {
    let cluster = Cluster::shared().await;
    let node = cluster.any();
    let delete = || node.delete("/kv/retries-404").header("idempotency-key", "d");
    delete().await.problem(404);
    node.put("/kv/retries-404", "x").await.is(200);
    delete().await.problem(404);
    node.get("/kv/retries-404").await.says("x");

    let insert =
        || node.put("/kv/retries-404", "y").header("if-none-match", "*").header("idempotency-key", "i");
    insert().await.problem(412);
    node.delete("/kv/retries-404").await.is(200);
    insert().await.problem(412);
    node.get("/kv/retries-404").await.problem(404);
}

#[tokio::test]
async fn another_request_under_the_same_key_is_refused() {
    let cluster = Cluster::shared().await;
    for (index, node) in cluster.each().enumerate() {
        let path = format!("/kv/retries-422-{index}");
        node.put(&path, "one").header("idempotency-key", "same").await.is(200);
        for other in cluster.each() {
            other.put(&path, "two").header("idempotency-key", "same").await.problem(422);
        }
        node.get(&path).await.says("one");
    }
}

#[tokio::test]
async fn its_scope_is_method_and_path() {
    let cluster = Cluster::shared().await;
    let node = cluster.any();
    node.put("/kv/retries-scope-a", "a").header("idempotency-key", "s").await.is(200);
    node.put("/kv/retries-scope-b", "b").header("idempotency-key", "s").await.is(200);
    node.delete("/kv/retries-scope-a").header("idempotency-key", "s").await.is(200);
    node.get("/kv/retries-scope-a").await.problem(404);
    node.get("/kv/retries-scope-b").await.says("b");
}

#[tokio::test]
async fn rows_and_batches_too() {
    let cluster = Cluster::shared().await;
    for node in cluster.each() {
        let row = format!("/data/retries/{}", node.port);
        let patch = || node.patch(&row, &json!({"a": "1"})).header("idempotency-key", "p");
        let first = patch().await.is(200).json();
        node.put(format!("{row}/a"), "2").await.is(200);
        assert_eq!(patch().await.is(200).json(), first);
        node.get(format!("{row}/a")).await.says("2");
        node.patch(&row, &json!({"a": "9"})).header("idempotency-key", "p").await.problem(422);

        let keys = [
            format!("retries-a-{}", node.port),
            format!("retries-b-{}", node.port),
            format!("retries-c-{}", node.port),
        ];
        let ops: Vec<_> = keys.iter().map(|key| json!({"op": "put", "key": key, "value": "1"})).collect();
        let batch = || node.post("/batch", &json!(ops)).header("idempotency-key", format!("b-{}", node.port));
        let first = batch().await.is(200).json();
        node.put(format!("/kv/{}", keys[1]), "2").await.is(200);
        assert_eq!(batch().await.is(200).json(), first);
        node.get(format!("/kv/{}", keys[1])).await.says("2");
        let other = json!([{"op": "put", "key": keys[0], "value": "9"}]);
        node.post("/batch", &other).header("idempotency-key", format!("b-{}", node.port)).await.problem(422);
        node.get(format!("/kv/{}", keys[0])).await.says("1");
    }
}

#[tokio::test]
async fn repeats_at_the_same_time_are_one_write() {
    let cluster = Cluster::shared().await;
    let before = cluster.any().put("/kv/retries-race", "0").await.is(200).version();
    let calls = cluster.each().cycle().take(18).map(|node| {
        let put = node.put("/kv/retries-race", "1").header("idempotency-key", "r");
        async move { put.await }
    });
    let responses = futures_util::future::join_all(calls).await;
    let mut versions: Vec<_> =
        responses.iter().filter(|response| response.status == 200).map(|a| a.version()).collect();
    versions.dedup();
    assert_eq!(versions.len(), 1, "{versions:?}");
    assert!(versions[0] > before);
    for response in responses.iter().filter(|response| response.status != 200) {
        response.problem(409);
    }
}

#[tokio::test]
async fn a_slot_repeats_its_last_write_and_refuses_earlier_ones() {
    let cluster = Cluster::shared().await;
    let (node, path) = (cluster.any(), "/kv/retries-slot");
    let put = |node: Http, slot: &str, value: &'static str| {
        node.put(path, value).header("idempotency-key", value).header("quoring-slot", slot)
    };
    let plain = node.put(path, "plain").header("idempotency-key", "plain").await.is(200);
    assert_eq!(plain.header("quoring-slot"), Some("offered"));
    put(node, "mine:1", "first").await.is(200);
    let second = put(node, "mine:2", "second").await.is(200).version();
    put(node, "yours:1", "last").await.is(200);
    for other in cluster.each() {
        assert_eq!(put(other, "mine:2", "second").await.is(200).version(), second);
        put(other, "mine:2", "another").await.problem(422);
        put(other, "mine:1", "first").await.problem(422);
    }
    for slot in ["mine", ":1", "mine:0", "mine:2147483648"] {
        put(node, slot, "wrong").await.problem(400);
    }
    node.put(path, "wrong").header("quoring-slot", "mine:3").await.problem(400);
    node.get(path).await.says("last");
}

#[tokio::test]
async fn a_birth_needs_a_key_and_the_time_of_the_cluster() {
    let node = Cluster::shared().await.any();
    let now: u64 = node.get("/healthz").await.is(200).header("quoring-time").unwrap().parse().unwrap();
    let put = |birth: u64| node.put("/kv/born", "v").header("quoring-birth", birth.to_string());
    put(now).await.problem(400);
    put(now / 1_000).header("idempotency-key", "seconds").await.problem(400);
    put(now + 3_600_000).header("idempotency-key", "ahead").await.problem(503);
    node.get("/kv/born").await.problem(404);
    let first = put(now).header("idempotency-key", "right").await.is(200).version();
    assert_eq!(put(now).header("idempotency-key", "right").await.is(200).version(), first);
}

#[tokio::test]
async fn large_answers_evict_no_keys() {
    let cluster = Cluster::start("large-answers", Spec { nodes: 1, shards: 1, ..Spec::both_roles() }).await;
    let node = cluster.any();
    let small = || node.put("/kv/small", "v").header("idempotency-key", "small");
    let version = decided(small()).await.is(200).version();
    decided(node.put("/kv/large", "x".repeat(1 << 20))).await.is(200);
    let ops =
        json!({ "then": [{ "op": "get", "key": "large" }, { "op": "put", "key": "mark", "value": "" }] });
    let large = |key: u32| node.call("POST", "/txn").json(&ops).header("idempotency-key", key.to_string());
    for key in 0..70 {
        decided(large(key)).await.is(200);
    }
    let mark = decided(node.get("/kv/mark")).await.is(200).version();
    assert_eq!(decided(small()).await.is(200).version(), version);
    assert_eq!(large(0).await.is(504).json()["type"], "urn:quoring:problem:forgotten");
    assert_eq!(decided(node.get("/kv/mark")).await.is(200).version(), mark);
}
