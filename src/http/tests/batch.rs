//! `POST /batch`, from socket to model and back.

use serde_json::json;

use super::*;

/// Returns the members of results that tests compare, in order.
fn json_results(response: &Response) -> Vec<Value> {
    let members = |result: &Value| {
        let mut result = result.as_object().unwrap().clone();
        for member in ["title", "detail", "type"] {
            result.remove(member);
        }
        Value::Object(result)
    };
    response.json().as_array().unwrap().iter().map(members).collect()
}

#[tokio::test]
async fn results_come_in_order_over_all_shards() {
    let server = Server::start().await;
    let puts: Vec<_> =
        (0..100).map(|i| json!({ "op": "put", "key": format!("k{i}"), "value": i.to_string() })).collect();
    let response = server.post("/batch", &Value::from(puts).to_string()).await.ok();
    assert_eq!(json_results(&response).len(), 100);
    assert!(
        json_results(&response).iter().all(|result| result["status"] == 200 && result["version"].is_u64())
    );
    assert_eq!(server.model.proposals(), 4, "one proposal per shard");
    let gets: Vec<_> = (0..101).rev().map(|i| json!({ "op": "get", "key": format!("k{i}") })).collect();
    let response = server.post("/batch", &Value::from(gets).to_string()).await.ok();
    let results = json_results(&response);
    assert_eq!(results[0], json!({ "status": 404, "outcome": "none" }));
    for (i, result) in (0..100).rev().zip(&results[1..]) {
        assert_eq!((&result["status"], &result["value"]), (&json!(200), &json!(i.to_string())));
    }
    assert_eq!(server.model.proposals(), 4, "reads alone are no proposals");
    assert!(json_results(&server.post("/batch", "[]").await.ok()).is_empty());
}

#[tokio::test]
async fn operations_on_a_row_are_atomic_and_reads_see_it_before() {
    let server = Server::start().await;
    let cell = |op: &str, column: &str, more: Value| {
        let mut op = json!({ "op": op, "table": "t", "row": "r", "column": column });
        op.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        op
    };
    let batch = async |ops: Value| json_results(&server.post("/batch", &ops.to_string()).await.ok());
    let first = batch(json!([
        cell("put", "a", json!({ "value": "1", "if_version": 0 })),
        cell("get", "a", json!({})),
        cell("put", "b", json!({ "base64": "/w==", "ttl": "1m" })),
        cell("delete", "c", json!({})),
    ]))
    .await;
    let absent = json!({ "status": 404, "outcome": "none" });
    let done = json!({ "status": 200, "version": 1 });
    assert_eq!(first, [done.clone(), absent.clone(), done.clone(), absent.clone()]);
    let touched = batch(json!([
        cell("touch", "a", json!({ "ttl": "1m", "if_version": 1 })),
        cell("touch", "c", json!({ "ttl": "none" })),
    ]));
    assert_eq!(touched.await, [done, absent]);

    let second = batch(json!([
        cell("get", "a", json!({})),
        cell("put", "b", json!({ "value": "2", "if_version": 7 })),
        cell("delete", "a", json!({})),
        json!({ "op": "put", "key": "elsewhere", "value": "stands" }),
        cell("put", "c", json!({ "value": "x", "if_version": 3 })),
    ]))
    .await;
    let dependent = json!({ "status": 424, "outcome": "none" });
    assert_eq!(second[0], dependent);
    assert_eq!(second[1], json!({ "status": 412, "outcome": "none", "version": 1 }));
    assert_eq!(second[2], dependent);
    assert_eq!(second[3]["status"], 200);
    assert_eq!(second[4], dependent, "the first condition that fails is the one told");
    assert_eq!(server.get("/data/t/r/a").await.ok().text(), "1");

    let third = batch(json!([
        cell("get", "b", json!({})),
        cell("put", "b", json!({ "value": "3" })),
        cell("get", "b", json!({ "if_version": 1 })),
    ]))
    .await;
    let before =
        json!({ "status": 200, "base64": "/w==", "version": 1, "expires_at": "2026-01-01T00:01:00.000Z" });
    assert_eq!((&third[0], &third[2]), (&before, &before));
}

#[tokio::test]
async fn a_malformed_operation_refuses_the_whole() {
    let server = Server::start().await;
    let problem =
        server.post("/batch", r#"[{"op":"put","key":"k","value":"v"},{"op":"put"}]"#).await.problem(400);
    assert!(problem["detail"].as_str().unwrap().contains("operation 1"), "{problem}");
    let large = json!([{ "op": "put", "key": "k", "value": "x".repeat(65_537) }]).to_string();
    server.post("/batch", &large).await.problem(413);
    assert_eq!(server.model.proposals(), 0);
    server.get("/kv/k").await.problem(404);
}

#[tokio::test]
async fn a_shard_that_fails_fails_alone() {
    let server = Server::start().await;
    let group = |key: &str| server.model.locate(key).unwrap().group.0;
    let other = (0..).map(|i| format!("k{i}")).find(|key| group(key) != group("k")).unwrap();
    for (error, status, outcome) in [
        (Error::Unavailable("no majority".into()), 503, "none"),
        (Error::Unknown("no answer".into()), 504, "unknown"),
        (Error::Busy("full".into()), 429, "none"),
    ] {
        server.model.fail(group("k"), error);
        let ops = json!([
            { "op": "put", "key": "k", "value": "v" },
            { "op": "put", "key": other, "value": "v" },
        ]);
        let results = json_results(&server.post("/batch", &ops.to_string()).await.ok());
        assert_eq!(results[0], json!({ "status": status, "outcome": outcome }));
        assert_eq!(results[1]["status"], 200);
        let read = json_results(&server.post("/batch", r#"[{"op":"get","key":"k"}]"#).await.ok());
        assert_eq!(read[0]["status"], status);
    }
    server.model.forget_map();
    let results = json_results(&server.post("/batch", r#"[{"op":"put","key":"k","value":"v"}]"#).await.ok());
    assert_eq!(results[0]["status"], 503);
}

/// One of the shards stores the key itself, and no failed shard may make the operations of others fail.
#[tokio::test]
async fn with_an_idempotency_key_too_a_shard_that_fails_fails_alone() {
    let server = Server::start().await;
    let keys: Vec<String> = (0..40).map(|i| format!("k{i}")).collect();
    let group = |key: &str| server.model.locate(key).unwrap().group.0;
    let puts: Vec<_> = keys.iter().map(|key| json!({ "op": "put", "key": key, "value": "v" })).collect();
    let text = Value::from(puts).to_string();
    for failed in 1..=4 {
        let key = format!("batch {failed}");
        let batch =
            async || server.send("POST", "/batch", &[("idempotency-key", &key)], text.as_bytes()).await;
        server.model.fail(failed, Error::Unavailable("no majority".into()));
        let first = json_results(&batch().await.ok());
        for (key, result) in keys.iter().zip(&first) {
            let expected = if group(key) == failed { 503 } else { 200 };
            assert_eq!(result["status"], expected, "{key}, without shard {failed}");
        }
        server.model.heal();
        // The repeat completes what failed, and changes nothing else.
        for ((key, first), result) in keys.iter().zip(&first).zip(json_results(&batch().await.ok())) {
            assert_eq!(result["status"], 200, "{key}");
            assert!(group(key) == failed || *first == result, "{key}: {first}, then {result}");
        }
    }
}

#[tokio::test]
async fn a_batch_follows_a_shard_that_was_split() {
    let server = Server::start().await;
    for at in [1 << 61, 3 << 61, 5 << 61, 7 << 61] {
        server.model.part(at);
    }
    let puts: Vec<_> =
        (0..50).map(|i| json!({ "op": "put", "key": format!("k{i}"), "value": "v" })).collect();
    let response = server.post("/batch", &Value::from(puts).to_string()).await.ok();
    assert!(json_results(&response).iter().all(|result| result["status"] == 200), "{response:?}");
    for i in 0..50 {
        server.get(&format!("/kv/k{i}")).await.ok();
    }
}

#[tokio::test]
async fn a_repeated_batch_gives_the_first_answer_and_another_body_is_refused_whole() {
    let server = Server::start().await;
    let batch =
        async |text: &str| server.send("POST", "/batch", &[("idempotency-key", "b")], text.as_bytes()).await;
    server.put("/kv/read", b"before").await.ok();
    let ops = r#"[{"op":"put","key":"a","value":"1"},{"op":"get","key":"read"},{"op":"delete","key":"b"}]"#;
    let first = batch(ops).await.ok().json();
    assert_eq!(first[1]["value"], "before");
    server.put("/kv/read", b"after").await.ok();
    server.delete("/kv/a").await.ok();
    assert_eq!(batch(ops).await.ok().json(), first);
    server.get("/kv/a").await.problem(404);
    // None of these keys was in the first batch: their shards may not know of it.
    for i in 0..8 {
        let other = json!([{ "op": "put", "key": format!("new{i}"), "value": "1" }]).to_string();
        batch(&other).await.problem(422);
        server.get(&format!("/kv/new{i}")).await.problem(404);
    }
}

#[tokio::test]
async fn reads_of_a_batch_are_bounded() {
    let server = Server::start().await;
    let large = vec![b'x'; 64 << 10];
    server.put("/kv/k", &large).await.ok();
    server.put("/kv/small", b"s").await.ok();
    let mut ops = vec![json!({ "op": "get", "key": "k" }); 1_100];
    ops.push(json!({ "op": "put", "key": "other", "value": "v" }));
    let results = json_results(&server.post("/batch", &Value::from(ops).to_string()).await.ok());
    let with = |status: u64| results.iter().filter(|result| result["status"] == status).count();
    assert_eq!((with(200), with(413)), (1_025, 76));
}

#[tokio::test]
async fn a_row_beyond_the_bound_is_read_in_part() {
    let server = Server::start().await;
    server.model.set(|settings| settings.max_value_bytes = 8 << 20);
    for column in 0..10 {
        server.put(&format!("/data/t/r/{column}"), &vec![b'x'; 7 << 20]).await.ok();
    }
    let get = |column: u8| json!({ "op": "get", "table": "t", "row": "r", "column": column.to_string() });
    let results = server.post("/batch", &Value::from_iter((0..10).map(get)).to_string()).await.ok().json();
    assert_eq!((&results[8]["status"], &results[9]["status"]), (&json!(200), &json!(413)));
}

#[tokio::test]
async fn a_changed_row_gets_its_reads_beyond_the_bound() {
    let server = Server::start().await;
    let value = "x".repeat(64 << 10);
    for key in ["large", "popped"] {
        server.put(&format!("/kv/{key}"), value.as_bytes()).await.ok();
    }
    // These reads use up the bound before the result of the log is counted.
    let mut ops = vec![json!({ "op": "get", "key": "large" }); 1_025];
    ops.extend(["get", "delete"].map(|op| json!({ "op": op, "key": "popped" })));
    let results = server.post("/batch", &Value::from(ops).to_string()).await.ok().json();
    assert_eq!((&results[1_024]["status"], &results[1_026]["status"]), (&json!(413), &json!(200)));
    assert!(results[1_025]["value"] == value);
}
