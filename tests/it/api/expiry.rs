//! `?ttl=`: an expired cell is absent for every reader, and for conditions.

use serde_json::json;

use crate::harness::{Cluster, HEAL, Http, eventually};

/// Waits until a cell is absent at a node.
async fn until_gone(node: Http, path: &str) {
    eventually("the value expires", HEAL, async || match node.get(path).await.status {
        404 => Ok(()),
        status => Err(format!("{path}: {status}")),
    })
    .await;
}

#[tokio::test]
async fn expired_values_are_absent_everywhere() {
    let cluster = Cluster::shared().await;
    for node in cluster.each() {
        let path = format!("/data/expiry-{}/r/c", node.port);
        node.put(format!("{path}?ttl=300ms"), "brief").await.is(200);
        until_gone(node, &path).await;
        for reader in cluster.each() {
            reader.get(&path).await.problem(404);
            reader.get(format!("/data/expiry-{}/r", node.port)).await.problem(404);
        }
        node.delete(&path).await.problem(404);
        // It is absent for conditions too.
        let refused = node.put(&path, "x").header("if-match", "*").await;
        refused.problem(412);
        assert_eq!(refused.header("etag"), None);
        node.put(&path, "again").header("if-none-match", "*").await.is(200);
        node.get(&path).await.says("again");
    }
}

/// Returns what is left of a cell's TTL at a node, milliseconds.
async fn left_ms(node: Http, path: &str) -> Option<u64> {
    let head = node.head(path).await.is(200);
    head.header("quoring-expires").map(|left| left.strip_suffix("ms").unwrap().parse().unwrap())
}

#[tokio::test]
async fn reads_tell_what_is_left() {
    const TTL_MS: u64 = 3_600_000;
    // The reader's clock may be a little behind.
    const MOST_MS: u64 = TTL_MS + 1_000;
    let cluster = Cluster::shared().await;
    let node = cluster.any();
    node.put("/kv/expiry-left?ttl=1h", "x").await.is(200);
    for reader in cluster.each() {
        let left = left_ms(reader, "/kv/expiry-left").await.unwrap();
        assert!((TTL_MS / 2..=MOST_MS).contains(&left), "{left}");
        let known = reader.get("/kv/expiry-left").header("if-none-match", "*").await.is(304);
        let left = known.header("quoring-expires").unwrap();
        node.put(format!("/kv/expiry-left-too?ttl={left}"), "x").await.is(200);
    }
    node.put("/kv/expiry-left", "x").await.is(200);
    assert_eq!(left_ms(node, "/kv/expiry-left").await, None);
}

#[tokio::test]
async fn scans_skip_expired_values() {
    let cluster = Cluster::shared().await;
    let node = cluster.any();
    node.put("/data/expiry-scan/stays/c", "x").await.is(200);
    node.put("/data/expiry-scan/goes/c?ttl=300ms", "x").await.is(200);
    node.put("/kv/expiry-key?ttl=300ms", "x").await.is(200);
    until_gone(node, "/data/expiry-scan/goes/c").await;
    until_gone(node, "/kv/expiry-key").await;
    for reader in cluster.each() {
        let page = reader.get("/data/expiry-scan").await.is(200).json();
        let rows: Vec<_> = page["rows"].as_array().unwrap().iter().map(|row| row["row"].clone()).collect();
        assert_eq!(rows, [json!("stays")]);
        let keys = reader.get("/kv?prefix=expiry-key").await.is(200).json();
        assert_eq!(keys["keys"], json!([]));
    }
}

#[tokio::test]
async fn a_later_write_lifts_the_expiry() {
    let cluster = Cluster::shared().await;
    let node = cluster.any();
    node.put("/kv/expiry-lifted?ttl=400ms", "brief").await.is(200);
    node.put("/kv/expiry-lifted", "stays").await.is(200);
    // Another cell with the same TTL shows when the first would have expired.
    node.put("/kv/expiry-clock?ttl=400ms", "x").await.is(200);
    until_gone(node, "/kv/expiry-clock").await;
    node.get("/kv/expiry-lifted").await.says("stays");
}

#[tokio::test]
async fn a_cell_gets_a_new_ttl_without_its_value() {
    let cluster = Cluster::shared().await;
    let node = cluster.any();
    let patch = |path: &str| node.call("PATCH", path);
    for path in ["/kv/expiry/touched", "/data/expiry/touched/c"] {
        patch(&format!("{path}?ttl=1h")).await.problem(404);
        let put = node.put(format!("{path}?ttl=5m"), "x").header("content-type", "a/b").await.is(200);
        let touched = patch(&format!("{path}?ttl=1h")).header("if-match", "*").await.says("OK");
        assert_eq!(touched.version(), put.version());
        for reader in cluster.each() {
            let got = reader.get(path).await.says("x");
            assert_eq!((got.version(), got.header("content-type")), (put.version(), Some("a/b")));
            assert!(left_ms(reader, path).await > Some(300_000));
        }
        patch(&format!("{path}?ttl=none")).await.is(200);
        assert_eq!(left_ms(node, path).await, None);
        let once = || patch(&format!("{path}?ttl=1ms")).header("idempotency-key", "touch");
        once().await.is(200);
        until_gone(node, path).await;
        node.put(path, "y").await.is(200);
        once().await.is(200);
        assert_eq!(left_ms(node, path).await, None, "the repeat changes nothing");
    }
}

#[tokio::test]
async fn the_ttl_of_a_patch_holds_for_all_its_columns() {
    let cluster = Cluster::shared().await;
    let node = cluster.any();
    node.put("/data/expiry/patched/stays", "x").await.is(200);
    node.patch("/data/expiry/patched?ttl=300ms", &json!({"a": "1", "b": "2"})).await.is(200);
    until_gone(node, "/data/expiry/patched/a").await;
    node.get("/data/expiry/patched/b").await.problem(404);
    node.get("/data/expiry/patched/stays").await.says("x");
}

#[tokio::test]
async fn a_ttl_is_a_duration() {
    let cluster = Cluster::shared().await;
    let node = cluster.any();
    for good in ["30s", "500ms", "5m", "2h", "7d"] {
        node.put(format!("/kv/expiry-good?ttl={good}"), "x").await.is(200);
    }
    for bad in ["", "5", "s", "-5s", "1.5s", "5y", "5%20s", "99999999999999999999s"] {
        node.put(format!("/kv/expiry-bad?ttl={bad}"), "x").await.problem(400);
    }
    node.get("/kv/expiry-bad").await.problem(404);
}

#[tokio::test]
async fn the_earlier_of_a_ttl_and_a_point_in_time_counts() {
    const HOUR_MS: u64 = 3_600_000;
    let node = Cluster::shared().await.any();
    node.put("/kv/expiry-at?expires_at=2099-01-01T00:00:00Z", "x").await.is(200);
    assert!(left_ms(node, "/kv/expiry-at").await.unwrap() > 24 * HOUR_MS);
    node.put("/kv/expiry-at?expires_at=2099-01-01T00:00:00Z&ttl=1h", "x").await.is(200);
    assert!(left_ms(node, "/kv/expiry-at").await.unwrap() < 2 * HOUR_MS);
    node.put("/kv/expiry-at?expires_at=2001-01-01T00:00:00Z&ttl=1h", "x").await.is(200);
    node.get("/kv/expiry-at").await.problem(404);
    node.put("/kv/expiry-at?expires_at=tomorrow", "x").await.problem(400);
}
