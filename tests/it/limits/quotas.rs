//! The limits of a token.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::{Value, json};

use super::tenant::{Tenant, until_status};
use crate::harness::{HEAL, Http, Raw, Response, Stream, decided, eventually};

const OVER_QUOTA: &str = "urn:quoring:problem:over-quota";

fn retry_after(response: &Response) -> Duration {
    assert_eq!(response.problem(429)["type"], "urn:quoring:problem:rate-limited");
    Duration::from_secs(response.header("retry-after").unwrap().parse().unwrap())
}

#[tokio::test]
async fn rates_are_limited_and_retry_after_is_true() {
    let tenant = Tenant::start("rates", 1).await;
    let node = tenant.cluster.any();
    let set = |name: &str, limits| {
        tenant.root(node.call("PUT", format!("/auth/tokens/{name}/limits")).json(&limits))
    };
    for bad in [
        json!([]),
        json!({ "rate": 1 }),
        json!({ "requests_per_second": 0 }),
        json!({ "stored_bytes": -1 }),
        json!({ "stored_bytes": "1G" }),
        json!({ "tables": { "*": 1 } }),
    ] {
        set("shop", bad).await.problem(400);
    }
    set("nobody", json!({})).await.problem(404);

    tenant.cli("limits shop --requests-per-second 2").await.exits(0);
    assert!(tenant.cli("limits shop").await.exits(0).stdout.contains(r#""requests_per_second":2"#));
    let wait = retry_after(&until_status(tenant.shop(node.get("/auth/self")), 429).await);
    let until = Instant::now() + wait;
    eventually("the wait is over", HEAL, async || {
        (Instant::now() >= until).then_some(()).ok_or(String::new())
    })
    .await;
    tenant.shop(node.get("/auth/self")).await.is(200);

    // A value that takes a thousand seconds passes, in either direction, and is paid for afterwards.
    for (rate, call) in
        [(1_000, node.put("/data/shop/r/c", vec![0; 1_000_000])), (1_001, node.get("/data/shop/r/c"))]
    {
        tenant.limit(json!({ "bytes_per_second": rate })).await;
        tenant.shop(call).await.is(200);
        let wait = retry_after(&tenant.shop(node.put("/data/shop/refused/c", "")).await);
        assert!((800..=1_000).contains(&wait.as_secs()), "{wait:?}");
        tenant.root(node.get("/data/shop/refused/c")).await.is(404);
    }

    for (rate, framing) in
        [(1_002, "content-length: 2000000\r\n"), (1_003, "transfer-encoding: chunked\r\n\r\nfffff")]
    {
        tenant.limit(json!({ "bytes_per_second": rate })).await;
        let (secret, part) = (&tenant.secrets[1], "x".repeat(1_000_000));
        let head = format!("PUT /kv/shop-1 HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {secret}");
        let mut unfinished = Raw::connect(tenant.cluster.nodes[0].port).await;
        unfinished.send(format!("{head}\r\n{framing}\r\n{part}")).await.finish().await.end().await;
        assert!(retry_after(&tenant.shop(node.get("/auth/self")).await).as_secs() > 800);
    }

    set("root", json!({ "bytes_per_second": "1B" })).await.is(200);
    until_status(tenant.root(node.get("/auth/self")), 429).await;
    tenant.cli("limits root --none").await.exits(0);
    until_status(tenant.root(node.get("/auth/self")), 200).await;
}

#[tokio::test]
async fn an_open_stream_pays_by_the_present_rate() {
    let tenant = Tenant::start("stream-rate", 1).await;
    let (node, bearer) = (tenant.cluster.any(), format!("Bearer {}", tenant.secrets[1]));
    let (mut stream, _) = Stream::open(node, "/watch/shop", &[("authorization", &bearer)]).await;
    tenant.limit(json!({ "bytes_per_second": 10_000 })).await;
    // The second event is sent only after the first is paid for.
    for (row, bytes) in [("a", 20_000), ("b", 50_000)] {
        tenant.root(node.put(format!("/data/shop/{row}/c"), vec![b'v'; bytes])).await.is(200);
        assert_eq!(stream.news().await.text("row"), row);
    }
    tenant.limit(json!({ "bytes_per_second": 50 })).await;
    tenant.root(node.put("/data/shop/c/c", vec![b'v'; 50_000])).await.is(200);
    assert_eq!(stream.news().await.text("row"), "c");
    // The stream is in debt for a thousand seconds. That holds up its next event, and no other request.
    tenant.root(node.put("/data/shop/d/c", "")).await.is(200);
    let read = tenant.shop(node.get("/auth/self")).await;
    assert!(read.status == 200 || retry_after(&read).as_secs() < 100, "{read:?}");
    assert_eq!(stream.next().await.unwrap().name, "progress");
}

#[tokio::test]
async fn a_full_quota_refuses_only_growth() {
    let tenant = Tenant::start("quota", 1).await;
    let node = tenant.cluster.any();
    tenant.cli("limits shop --stored-bytes 9000B --table shop=5000B").await.exits(0);
    tenant.until_limited(&json!({ "stored_bytes": 9_000, "tables": { "shop": 5_000 } })).await;
    tenant.root(node.put("/kv/other", vec![0; 20_000])).await.is(200);
    // The names take 7 bytes.
    let put =
        |row: usize, bytes: usize| tenant.shop(node.put(format!("/data/shop/{row}/c"), vec![0; bytes - 7]));
    let once = || put(10, 1_000).header("idempotency-key", "once");
    let version = once().await.is(200).version();
    let racing = join_all((11..40).map(async |row| put(row, 1_000).await.status)).await;
    // Racing writes may be refused early, but never late.
    let passed = racing.iter().filter(|status| **status != 507).count();
    assert!(passed <= 4, "{racing:?}");
    for row in 40 + passed..44 {
        put(row, 1_000).await.is(200);
    }
    assert_eq!(put(10, 1_001).await.problem(507)["type"], OVER_QUOTA);
    assert_eq!(once().await.is(200).version(), version);
    tenant.shop(node.put("/data/shop2/r/c", vec![0; 4_001 - 7])).await.problem(507);
    tenant.shop(node.put("/data/shop2/r/c", vec![0; 4_000 - 7])).await.is(200);
    assert_eq!(
        tenant.cli("usage shop").await.exits(0).stdout.trim(),
        r#"{"stored_bytes":9000,"tables":{"shop":5000}}"#
    );

    // Far beyond the limit, too.
    tenant.limit(json!({ "stored_bytes": 0 })).await;
    put(10, 1_000).await.is(200);
    put(10, 900).await.is(200);
    tenant.shop(node.patch("/data/shop/10", &json!({ "d": "small" }))).await.problem(507);
    tenant.shop(node.patch("/data/shop/10", &json!({ "c": null, "d": "small" }))).await.is(200);
    tenant
        .shop(node.post("/message", &json!({ "type": "SET", "key": "shop-1", "value": "" })))
        .await
        .problem(507);
    let delete = json!({ "op": "delete", "table": "shop", "row": "10", "column": "d" });
    let batch = json!([{ "op": "put", "key": "shop-1", "value": "" }, delete]);
    let results = tenant.shop(node.post("/batch", &batch)).await.is(200).json();
    assert_eq!([&results[0]["status"], &results[1]["status"]], [507, 200]);

    tenant.limit(json!({ "stored_bytes": 8_000 })).await;
    let keyed = || put(50, 4_000).header("idempotency-key", "until there is room");
    keyed().await.problem(507);
    tenant.shop(node.call("PATCH", "/data/shop2/r/c?ttl=1ms")).await.is(200);
    until_status(keyed(), 200).await;

    // A row that is too large leaves the room to the next one of its shard.
    tenant.limit(json!({ "stored_bytes": 9_000 })).await;
    let op = |key, bytes| json!({ "op": "put", "key": key, "value": "x".repeat(bytes) });
    let batch = json!([op("shop-1", 2_000), op("shop-2", 1)]);
    let results = tenant.shop(node.post("/batch", &batch)).await.is(200).json();
    assert_eq!([&results[0]["status"], &results[1]["status"]], [507, 200]);
}

#[tokio::test]
async fn updates_and_transactions_need_room_for_their_results() {
    let tenant = Tenant::start("quota-updates", 1).await;
    let node = tenant.cluster.any();
    let update = |row: &str, op: &str, operand: &str| {
        tenant.shop(node.call("PATCH", format!("/data/shop/{row}/c?op={op}")).body(operand.to_owned()))
    };
    fn op(op: &str, row: &str, value: &str) -> Value {
        json!({ "op": op, "table": "shop", "row": row, "column": "c", "value": value })
    }
    let txn = |ops: &[Value]| tenant.shop(node.post("/txn", &json!({ "then": ops })));
    let usage = async || tenant.root(node.get("/auth/tokens/shop/usage")).await.json()["stored_bytes"].take();
    tenant.limit(json!({ "stored_bytes": 1_000 })).await;
    // The names of a cell take 6 bytes, and the index of names takes none.
    txn(&[op("put", "n", "8"), op("put", "j", r#"{"a":12}"#), op("put", "s", "x")]).await.is(200);
    assert_eq!(usage().await, 28);

    // Each of these fits alone.
    let (half, rest) = ("x".repeat(500), "x".repeat(472));
    for ops in [[op("put", "a", &half), op("put", "b", &half)], [0, 1].map(|_| op("append", "s", &half))] {
        assert_eq!(txn(&ops).await.problem(507)["type"], OVER_QUOTA);
    }
    assert_eq!(usage().await, 28);
    update("s", "append", &half).await.is(200);
    update("s", "append", &half).await.problem(507);
    txn(&[op("append", "s", &rest)]).await.is(200);
    assert_eq!(usage().await, 1_000);

    update("n", "add", "1").await.says("9");
    update("j", "merge", r#"{"a":34,"absent":null}"#).await.is(200);
    for (row, op, operand) in [("n", "add", "1"), ("j", "merge", r#"{"a":345}"#), ("new", "append", "")] {
        assert_eq!(update(row, op, operand).await.problem(507)["type"], OVER_QUOTA);
    }
    txn(&[op("put", "n", "1"), op("put", "j", "")]).await.is(200);
    assert_eq!(tenant.shop(node.delete("/data/shop?from=s")).await.is(200).json()["deleted"], 1);
    until_status(update("n", "append", &half), 200).await;
    assert_eq!(usage().await, 513);
}

#[tokio::test]
async fn a_quota_holds_through_all_nodes_splits_and_kills() {
    let tenant = Tenant::start("quota-kills", 3).await;
    let cluster = &tenant.cluster;
    tenant.limit(json!({ "stored_bytes": 10_000 })).await;
    let put =
        |node: Http, row: usize| tenant.shop(node.put(format!("/data/shop/{row}/c"), vec![0; 1_000 - 7]));
    for (row, node) in (10..20).zip(cluster.each().cycle()) {
        decided(put(node, row)).await.is(200);
    }
    let is_full = async || {
        let usage = until_status(tenant.root(cluster.any().get("/auth/tokens/shop/usage")), 200).await;
        assert_eq!(usage.json()["stored_bytes"], 10_000);
        for node in cluster.nodes.iter().filter(|node| node.is_up()) {
            assert_eq!(decided(put(node.http(), 99)).await.problem(507)["type"], OVER_QUOTA);
            // In whichever shard a row grows, the others keep their cells.
            let op = |row: usize| {
                let (op, row) = (if row == 15 { "append" } else { "put" }, row.to_string());
                json!({ "op": op, "table": "shop", "row": row, "column": "c", "value": "x" })
            };
            let txn = node.http().post("/txn", &json!({ "then": (11..20).map(op).collect::<Vec<_>>() }));
            assert_eq!(decided(tenant.shop(txn)).await.problem(507)["type"], OVER_QUOTA);
        }
    };
    let until_served = async || {
        for node in cluster.nodes.iter().filter(|node| node.is_up()) {
            until_status(tenant.shop(node.http().get("/data/shop")), 200).await;
        }
    };
    is_full().await;
    let ring = tenant.root(cluster.any().get("/ring?row=10")).await.is(200).json();
    let split = format!("/cluster/shards/{}/split?at={}", ring["shard"], ring["position"].as_str().unwrap());
    until_status(tenant.root(cluster.any().call("POST", split)), 202).await;
    is_full().await;
    cluster.kill_all();
    cluster.nodes.iter().for_each(|node| node.start());
    until_served().await;
    is_full().await;
    cluster.nodes[0].kill();
    until_served().await;
    is_full().await;
    decided(tenant.shop(cluster.nodes[1].http().delete("/data/shop/10"))).await;
    until_status(put(cluster.nodes[2].http(), 20), 200).await;
    is_full().await;
}

#[tokio::test]
async fn a_transaction_pays_only_for_the_values_that_it_uses() {
    const KEYS: usize = 20;
    let tenant = Tenant::start("unused-values", 1).await;
    let node = tenant.cluster.any();
    for key in 0..KEYS {
        tenant.root(node.put(format!("/kv/{key}"), vec![0; 4 << 20])).await.is(200);
    }
    let all = |item: Value| {
        let of_key = |key: usize| {
            let mut item = item.clone();
            item["key"] = key.to_string().into();
            item
        };
        (0..KEYS).map(of_key).collect::<Vec<_>>()
    };
    let txn = |body: Value| tenant.root(node.post("/txn", &body));
    txn(json!({ "if": all(json!({ "exists": true })) })).await.is(200);
    txn(json!({ "then": all(json!({ "op": "get" })) })).await.problem(413);
    txn(json!({ "if": all(json!({ "exists": true })), "then": all(json!({ "op": "delete" })) }))
        .await
        .is(200);
    txn(json!({ "if": all(json!({ "exists": false })) })).await.is(200);
}
