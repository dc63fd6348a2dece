//! Updates, by `PATCH` and in batches, from socket to model and back.

use quoring_api::{
    command::{OpResult, Reply, WriteResult},
    format::ClusterVersion,
};
use serde_json::json;

use super::*;

impl Server {
    pub(super) async fn patch(&self, target: &str, body: &str) -> Response {
        self.send("PATCH", target, &[], body.as_bytes()).await
    }
}

#[tokio::test]
async fn an_add_returns_its_sum_and_keeps_its_bounds() {
    let server = Server::start().await;
    for path in ["/kv/n", "/data/t/r/c"] {
        assert_eq!(server.patch(&format!("{path}?op=add"), "5\n").await.ok().text(), "5");
        let added = server.patch(&format!("{path}?op=add&min=-2&max=9"), "-7").await.ok();
        assert_eq!(added.text(), "-2");
        for (query, by) in [("min=-2", "-1"), ("max=9", "12"), ("", "-9223372036854775807")] {
            let refused = server.patch(&format!("{path}?op=add&{query}"), by).await.problem(409);
            assert_eq!(refused["type"], "urn:quoring:problem:refused");
        }
        let read = server.get(path).await.ok();
        assert_eq!((read.text(), read.header("content-type")), ("-2", Some("text/plain")));
        assert_eq!(read.header("etag"), added.header("etag"));
    }
}

#[tokio::test]
async fn a_new_cell_gets_the_type_and_the_ttl_and_an_old_one_keeps_them() {
    let server = Server::start().await;
    let append = async |query: &str, content_type, body: &[u8]| {
        let target = format!("/kv/log?op=append&{query}");
        server.send("PATCH", &target, &[("content-type", content_type)], body).await.ok()
    };
    assert_eq!(append("ttl=10s", "a/b", b"\xff").await.text(), "OK");
    append("ttl=1h", "c/d", b"x").await;
    let read = server.get("/kv/log").await.ok();
    assert_eq!((&read.body[..], read.header("content-type")), (&b"\xffx"[..], Some("a/b")));
    server.model.advance_ms(10_001);
    server.get("/kv/log").await.problem(404);
}

#[tokio::test]
async fn a_merge_keeps_order_and_digits() {
    let server = Server::start().await;
    server.patch("/kv/doc?op=merge", r#"{"z":1.10,"a":{"b":1}}"#).await.ok();
    let merge_type = [("content-type", "Application/Merge-Patch+JSON; charset=utf-8")];
    server.send("PATCH", "/kv/doc", &merge_type, br#"{"a":{"b":null,"c":2}}"#).await.ok();
    let patch = r#"{"y":123456789012345678901234567890,"x":1e2}"#;
    server.post("/batch", &format!(r#"[{{"op":"merge","key":"doc","patch":{patch}}}]"#)).await.ok();
    // Without a body, this stays the request that sets a TTL.
    server.send("PATCH", "/kv/doc?ttl=1h", &merge_type, b"").await.ok();
    let read = server.get("/kv/doc").await.ok();
    assert_eq!(read.text(), r#"{"z":1.10,"a":{"c":2},"y":123456789012345678901234567890,"x":1e2}"#);
    assert_eq!(read.header("content-type"), Some("application/json"));
    assert!(read.header("quoring-expires").is_some());
}

#[tokio::test]
async fn a_bad_operand_is_refused_without_a_proposal() {
    let server = Server::start().await;
    let (deep, large) = ("[".repeat(65) + &"]".repeat(65), "x".repeat((64 << 10) + 1));
    for (query, body, status) in [
        ("op=add", "", 400),
        ("op=add", "1.5", 400),
        ("op=add", "9223372036854775808", 400),
        ("op=add&min=x", "1", 400),
        ("op=add&min=2&max=1", "1", 400),
        ("op=add&ttl=none", "1", 400),
        ("op=add&op=add", "1", 400),
        ("op=append&max=1", "x", 400),
        ("op=merge", "{", 400),
        ("op=merge", "", 400),
        ("op=increment", "1", 400),
        ("", "1", 400),
        ("op=merge", &deep, 413),
        ("op=append", &large, 413),
    ] {
        server.patch(&format!("/kv/k?{query}"), body).await.problem(status);
    }
    let batch = format!(r#"[{{"op":"put","key":"k","value":""}},{{"op":"merge","key":"k","patch":{deep}}}]"#);
    let problem = server.post("/batch", &batch).await.problem(413);
    assert!(problem["detail"].as_str().unwrap().starts_with("operation 1: "), "{problem}");
    assert_eq!(server.model.proposals(), 0);
}

#[tokio::test]
async fn the_stored_value_may_refuse_an_update() {
    let server = Server::start().await;
    server.put("/kv/k", &[b'x'; 64 << 10]).await.ok();
    server.patch("/kv/k?op=add", "1").await.problem(409);
    server.patch("/kv/k?op=merge", "{}").await.problem(409);
    server.patch("/kv/k?op=append", "x").await.problem(413);
    server.send("PATCH", "/kv/k?op=add", &[("if-none-match", "*")], b"1").await.problem(412);
    let both = [("if-match", "*"), ("if-none-match", "\"99\"")];
    server.send("PATCH", "/kv/k?op=append", &both, b"").await.ok();
    assert_eq!(server.get("/kv/k").await.body.len(), 64 << 10);
}

#[tokio::test]
async fn a_repeat_with_a_key_counts_once_and_a_refusal_is_recorded() {
    let server = Server::start().await;
    let add = async |key, query: &str, by: &str| {
        server.send("PATCH", &format!("/kv/n?{query}"), &[("idempotency-key", key)], by.as_bytes()).await
    };
    let refused = add("a", "op=add&min=0", "-1").await;
    refused.problem(409);
    for _ in 0..2 {
        assert_eq!(add("b", "op=add", "5").await.ok().text(), "5");
    }
    assert_eq!(add("a", "op=add&min=0", "-1").await.body, refused.body);
    for (query, by) in [("op=add", "6"), ("op=append", "5"), ("op=add&max=9", "5"), ("op=add&ttl=1h", "5")] {
        add("b", query, by).await.problem(422);
    }
    assert_eq!(server.get("/kv/n").await.text(), "5");
}

#[tokio::test]
async fn a_refusal_in_a_batch_fails_its_row_alone() {
    let server = Server::start().await;
    let batch = json!([
        { "op": "add", "key": "a", "by": 5 },
        { "op": "put", "key": "b", "value": "1" },
        { "op": "add", "key": "a", "by": -7 },
        { "op": "add", "key": "b", "by": -2, "min": 0 },
        { "op": "append", "key": "c", "base64": "/w==" },
    ]);
    let results = server.post("/batch", &batch.to_string()).await.ok().json();
    let column =
        |member: &str| Value::from_iter(results.as_array().unwrap().iter().map(|it| it[member].clone()));
    assert_eq!(column("status"), json!([200, 424, 200, 409, 200]));
    assert_eq!(column("value"), json!(["5", null, "-2", null, null]));
    server.get("/kv/b").await.problem(404);
    assert_eq!(server.get("/kv/c").await.ok().body, b"\xff");
}

#[tokio::test]
async fn an_older_cluster_refuses_all_that_is_new_and_applies_nothing() {
    let server = Server::start().await;
    server.model.set(|settings| settings.version = ClusterVersion::IDLE_SHARDS);
    let (put, add) = (r#"{"op":"put","key":"a","value":""}"#, r#"{"op":"add","key":"b","by":1}"#);
    for response in [
        server.patch("/kv/k?op=add", "1").await,
        server.post("/batch", &format!("[{put},{add}]")).await,
        server.post("/txn", &format!(r#"{{"then":[{put}]}}"#)).await,
        server.get("/kv/k?consistency=bounded&max_stale=1s").await,
        server.send("PUT", "/kv/k", &[("quoring-session", "new")], b"").await,
    ] {
        assert!(response.problem(409)["detail"].as_str().unwrap().contains("quoring version raise"));
    }
    assert_eq!(server.model.proposals(), 0);
    server.post("/batch", &format!("[{put}]")).await.ok();
}

#[tokio::test]
async fn a_reply_with_another_number_of_results_leaves_the_outcome_unknown() {
    let server = Server::start().await;
    let reply =
        |results| server.model.reply_next(Reply::Done(vec![WriteResult::Applied { version: 1, results }]));
    reply(Vec::new());
    server.post("/message", r#"{"type":"SET","key":"k","value":"v"}"#).await.problem(504);
    reply(vec![OpResult::Deleted(1); 2]);
    server.delete("/data/t/r").await.problem(504);
    reply(vec![OpResult::Put]);
    server.patch("/kv/k?op=add", "1").await.problem(504);
    reply(vec![OpResult::Deleted(1)]);
    server.delete("/data/t/r").await.ok();
}
