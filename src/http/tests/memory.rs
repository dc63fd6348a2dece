//! Responses count against their memory by the size that they have in JSON.

use serde_json::json;

use super::*;

#[tokio::test]
async fn without_memory_for_its_answer_a_request_has_no_effect() {
    let server = Server::start().await;
    // The value fits into the part that is kept for small bodies, and its JSON does not.
    server.put("/kv/a", &[1; 60 << 10]).await.ok();
    let (get, delete) = (json!({ "op": "get", "key": "a" }), json!({ "op": "delete", "key": "a" }));
    let requests = [
        ("/message", json!({ "type": "GET", "key": "a" })),
        ("/txn", json!({ "then": [get] })),
        ("/batch", json!([get, delete])),
        ("/txn", json!({ "then": [get, delete] })),
    ];
    let memory = &server.gateway.response_memory;
    let (free, large) = (memory.free(), memory.reserve(usize::MAX >> 16).unwrap());
    for (path, body) in &requests {
        server.post(path, &body.to_string()).await.problem(429);
    }
    for path in ["/kv?values=true", "/data/kv/a", "/data/kv"] {
        server.get(path).await.problem(429);
    }
    assert_eq!(server.post("/batch", &json!([get]).to_string()).await.ok().json()[0]["status"], 429);
    server.get("/kv/a").await.ok();
    drop(large);
    let taken = server.post("/txn", &requests[3].1.to_string()).await.ok().json();
    assert_eq!(taken["results"][0]["value"].as_str().unwrap().len(), 60 << 10);
    assert_eq!(memory.free(), free);
}

#[tokio::test]
async fn events_count_with_their_escapes_and_the_name_of_their_row() {
    let server = Server::start().await;
    let position = async || server.get("/watch/t").await.ok().json()["position"].as_str().unwrap().to_owned();
    let before = position().await;
    for row in 0..40 {
        server.put(&format!("/data/t/{row}/c"), &[1; 60 << 10]).await.ok();
    }
    let page = server.get(&format!("/watch/t?after={before}")).await.ok();
    assert!((1..40).contains(&page.json()["events"].as_array().unwrap().len()));

    let (before, row) = (position().await, format!("/data/t/{}", "%01".repeat(1_000)));
    let columns: serde_json::Map<_, _> = (0..3_000).map(|column| (column.to_string(), json!(""))).collect();
    server.send("PATCH", &row, &[], Value::from(columns).to_string().as_bytes()).await.ok();
    server.get(&format!("/watch/t?after={before}")).await.problem(410);
}

#[tokio::test]
async fn the_lists_of_a_repeat_need_memory() {
    let server = Server::start().await;
    server.put("/kv/a", &[1; 60 << 10]).await.ok();
    let body = br#"{"then": [{"op": "list"}, {"op": "delete", "key": "a"}]}"#;
    let send = || server.send("POST", "/txn", &[("idempotency-key", "k")], body);
    let first = send().await.ok().json();
    let large = server.gateway.response_memory.reserve(usize::MAX >> 16).unwrap();
    send().await.problem(429);
    drop(large);
    assert_eq!(send().await.ok().json(), first);
}
