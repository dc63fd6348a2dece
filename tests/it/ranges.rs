//! Ranges in transactions, when they span many shards or meet many writers.

use std::{cell::Cell, time::Instant};

use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::harness::{Call, Cluster, Spec, all_applied, decided, names_in, put_rows};

/// The number of requests that each rival must get through while all others go on.
const TURNS: usize = 5;

fn put(table: &str, row: &str) -> Value {
    json!({"op": "put", "table": table, "row": row, "column": "c", "value": "x"})
}

/// No request is repeated, so one that starves until its timeout fails the test.
#[tokio::test]
async fn ranges_and_writers_do_not_starve_each_other() {
    // Without replication, even a busy machine serves the whole queue within the timeout.
    let cluster = Cluster::start("contended-range", Spec { shards: 3, replication: 1, ..Spec::one() }).await;
    let table = "contended";
    let list = json!({"op": "list", "table": table});
    let mut rivals = Vec::new();
    for (number, node) in cluster.each().enumerate() {
        let own = |row: &str| put(table, &format!("{row}-{number}"));
        rivals.extend([
            node.put(format!("/data/{table}/plain-{number}/c"), "x"),
            node.post("/txn", &json!({"then": [own("a"), own("b"), own("c")]})),
            node.post("/txn", &json!({"then": [list]})),
            node.post("/txn", &json!({"then": [list, own("d")]})),
        ]);
    }
    let unfinished = Cell::new(rivals.len());
    let compete = async |call: &Call| {
        for turn in (1..).take_while(|_| unfinished.get() > 0) {
            let response = call.clone().await;
            assert_eq!(response.status, 200, "turn {turn} of {call:?}: {}", response.text());
            unfinished.set(unfinished.get() - usize::from(turn == TURNS));
        }
    };
    join_all(rivals.iter().map(compete)).await;
}

#[tokio::test]
#[ignore = "has the full size: .ci/test release"]
async fn a_range_with_a_write_spans_256_hashed_shards() {
    let spec = Spec { shards: 256, partitioner: "xxh3", replication: 1, ..Spec::one() };
    let cluster = Cluster::start("wide-range", spec).await;
    // The coordinator holds no shard, so each step crosses the network.
    let (node, table) = (cluster.nodes[0].http(), "wide");
    let mut rows: Vec<_> = (100..400).map(|row| row.to_string()).collect();
    all_applied(put_rows(node, table, &rows)).await;
    let send = async |what: &str, body: Value| {
        let began = Instant::now();
        let response = decided(node.post("/txn", &body).header("idempotency-key", what)).await;
        println!("{what}: {:?}", began.elapsed());
        response
    };
    let insert = |read: &Value, row: &str| json!({"if": [{"table": table, "digest": read["digest"]}], "then": [put(table, row)]});

    let list = json!({"op": "list", "table": table});
    let lists = json!({"then": [list, {"op": "list", "table": table, "limit": 3}]});
    let read = decided(node.post("/txn", &lists)).await.is(200).json();
    let (whole, cut) = (&read["results"][0], &read["results"][1]);
    assert_eq!((names_in(whole), names_in(cut)), (rows.clone(), rows[..3].to_vec()));
    send("unchanged", insert(whole, "400")).await.is(200);
    send("changed", insert(whole, "refused")).await.problem(412);
    send("changed beyond the cut", insert(cut, "401")).await.is(200);
    rows.extend(["400".into(), "401".into()]);
    let both = send("list and put", json!({"then": [list, put(table, "402")]})).await.is(200).json();
    assert_eq!(names_in(&both["results"][0]), rows);
    // No shard keeps the range locked.
    all_applied(put_rows(node, table, &rows)).await;
}
