//! The requests that cluster version 6 brings: refused below it, and served on older data at it.

use serde_json::json;

use crate::harness::{Http, Stream, by_row, decided, granted, new_lease, token_of, until_gone};

/// Asserts that a node of a cluster at version 5 refuses each of the requests, and changes nothing.
pub(super) async fn check_refused(node: Http) {
    let put = json!({"op": "put", "key": "too-new", "value": "1"});
    let owned = json!({"op": "put", "key": "too-new", "value": "1", "lease": "00"});
    for call in [
        node.get("/watch/kv"),
        node.get("/watch/kv").header("accept", "text/event-stream"),
        node.get("/kv/too-new?wait=1s"),
        node.get("/data/kv/too-new/value?wait=1s"),
        new_lease(node),
        node.get("/leases"),
        node.get("/leases/00"),
        node.call("PATCH", "/leases/00?ttl=1h"),
        node.delete("/leases/00"),
        node.put("/kv/too-new?lease=00", "1"),
        node.post("/txn", &json!({"then": [owned]})),
        node.post("/txn", &json!({"if": [{"lease": "00"}], "then": [put]})),
        node.post("/txn", &json!({"if": [{"lock": "a", "lease": "00", "token": 1}], "then": [put]})),
        node.get("/locks"),
        node.get("/locks/a"),
        node.put("/locks/a?lease=00", ""),
        node.delete("/locks/a?token=1"),
    ] {
        let problem = call.await.problem(409);
        assert!(problem["detail"].as_str().unwrap().contains("cluster version 6"), "{problem}");
    }
    decided(node.get("/kv/too-new")).await.problem(404);
}

/// Watches a cell from before the raise, gives it to a lease that holds a lock, and revokes that lease.
pub(super) async fn check_served(node: Http, table: &str, row: &str, column: &str) {
    let (cell, path) = (format!("/data/{table}/{row}/{column}"), format!("/watch/{table}?row={row}"));
    let old = decided(node.get(&cell).query("wait=1s")).await.is(200).text();
    let (stream, events) = Stream::open(node, &format!("{path}&start=snapshot"), &[]).await;
    assert_eq!(by_row(&events), [format!("put {row} {column} {old}")]);
    let lease = granted(new_lease(node)).await;
    let put = node.put(&cell, "owned").query(&format!("lease={lease}"));
    decided(put.header("idempotency-key", "owned")).await.is(200);
    token_of(decided(node.put(format!("/locks/raised?lease={lease}"), "")).await);
    decided(node.delete(format!("/leases/{lease}"))).await;
    until_gone(node.get(&cell)).await;
    until_gone(node.get("/locks/raised")).await;
    let expected = [format!("put {row} {column} owned"), format!("delete {row} {column}")];
    assert_eq!(by_row(&Stream::since(node, &path, &stream.position).await), expected);
}
