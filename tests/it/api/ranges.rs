//! `DELETE /kv` and `DELETE /data/{table}`: deleting a range of rows.

use serde_json::{Value, json};

use crate::harness::{Cluster, Spec, all_applied, counted, decided, listed, pages, put_rows, sum_of};

fn deleted(rows: usize) -> Value {
    json!({"deleted": rows, "kept": 0, "next": null})
}

#[tokio::test]
async fn the_bounds_select_the_rows_that_go() {
    let cluster = Cluster::shared().await;
    let node = cluster.any();
    let rows = ["a", "a/1", "a/2", "a0", "b", "c", "d", "e1", "e2", "e3", "f", "g"];
    for table in ["ranges", "ranges0"] {
        all_applied(put_rows(node, table, rows)).await;
    }
    node.patch("/data/ranges/a%2F1", &json!({"d": "1", "e": "2"})).await.is(200);
    let mut left = rows.to_vec();
    let steps = [
        ("prefix=a/", &["a/1", "a/2"][..]),
        ("prefix=a/", &[]),
        ("from=b&to=d", &["b", "c"]),
        ("prefix=e&from=e2&to=e3", &["e2"]),
        ("to=a0", &["a"]),
        ("from=f", &["f", "g"]),
        ("all=true&prefix=d", &["d"]),
    ];
    for (node, (query, gone)) in cluster.each().cycle().zip(steps) {
        assert_eq!(node.delete(format!("/data/ranges?{query}")).await.is(200).json(), deleted(gone.len()));
        left.retain(|row| !gone.contains(row));
        assert_eq!(listed(node.get("/data/ranges?order=name")).await, left, "{query}");
    }
    node.get("/data/ranges/a%2F1").await.problem(404);
    assert_eq!(node.delete("/data/ranges?all=true").await.is(200).json(), deleted(left.len()));
    node.get("/data/ranges").await.problem(404);
    assert_eq!(counted(node.get("/data/ranges0")).await, rows.len(), "another table has the same rows");
}

#[tokio::test]
async fn a_range_of_keys_spares_other_columns() {
    let node = Cluster::shared().await.any();
    all_applied(put_rows(node, "kv", ["range/1", "range/2", "range0"])).await;
    for row in ["range%2F1", "range%2F3"] {
        node.put(format!("/data/kv/{row}/other"), "x").await.is(200);
    }
    assert_eq!(node.delete("/kv?prefix=range/").await.is(200).json(), deleted(2));
    assert_eq!(listed(node.get("/kv?prefix=range&order=name")).await, ["range0"]);
    assert_eq!(listed(node.get("/data/kv?prefix=range/&order=name")).await, ["range/1", "range/3"]);
}

#[tokio::test]
async fn an_idempotency_key_is_ignored() {
    let node = Cluster::shared().await.any();
    for rows in [&["again/1"][..], &["again/1", "again/2"]] {
        all_applied(put_rows(node, "kv", rows)).await;
        let delete = node.delete("/kv?prefix=again/").header("idempotency-key", "range");
        assert_eq!(delete.await.is(200).json(), deleted(rows.len()));
        node.get("/kv/again/1").await.problem(404);
    }
}

/// A wrong answer would wipe the keys of other tests, so the cluster is private.
#[tokio::test]
async fn nothing_goes_without_a_bound_and_a_huge_row_is_kept() {
    let cluster = Cluster::start("ranges", Spec { nodes: 1, shards: 2, ..Spec::both_roles() }).await;
    let node = cluster.any();
    for (table, path) in [("kv", "/kv"), ("t", "/data/t")] {
        all_applied(put_rows(node, table, ["a", "b"])).await;
        let ring = node.get(path).query("limit=1").await.is(200).json();
        let foreign = format!("?all=true&cursor={}", ring["next"].as_str().unwrap());
        for query in [
            "",
            "?prefix=",
            "?prefix=&from=&to=",
            "?all=false",
            "?all=yes",
            "?prefx=a",
            "?prefix=a&prefix=b",
            "?prefix=%ff",
            "?prefix=a&cursor=x",
            "?all=true&limit=1",
            "?all=true&dry_run=true",
            &foreign,
        ] {
            node.delete(format!("{path}{query}")).await.problem(400);
        }
        assert_eq!(counted(node.get(path)).await, 2);
    }
    assert_eq!(node.delete("/kv?all=true").await.is(200).json(), deleted(2));

    for part in 0..10 {
        let columns = (0..10_000).map(|column| (format!("{part}{column}"), "")).collect();
        decided(node.patch("/data/t/huge", &columns)).await.is(200);
    }
    decided(node.put("/data/t/huge/more", "")).await.is(200);
    for part in 0..3 {
        all_applied(put_rows(node, "t", (0..4_000).map(|row| format!("r{part}-{row}")))).await;
    }
    let all = pages(node.delete("/data/t?all=true")).await;
    assert_eq!([sum_of(&all, "deleted"), sum_of(&all, "kept")], [12_002, 1]);
    assert_eq!(counted(node.get("/data/t")).await, 1);
    for column in ["00", "more"] {
        node.get(format!("/data/t/huge/{column}")).await.is(200);
    }
}

#[tokio::test]
async fn a_row_that_changes_meanwhile_goes_whole_or_stays_whole() {
    let cluster = Cluster::shared().await;
    for node in cluster.each() {
        let row = |n: usize| format!("/data/ranges-raced/{}-{n}", node.port);
        for n in 0..4 {
            node.patch(row(n), &json!({"a": "old", "b": "old"})).await.is(200);
        }
        let delete = node.delete(format!("/data/ranges-raced?prefix={}-", node.port));
        let change = async {
            for n in 0..4 {
                cluster.any().put(format!("{}/c", row(n)), "new").await.is(200);
            }
        };
        let (all, ()) = tokio::join!(pages(delete), change);
        let mut whole = 0;
        for n in 0..4 {
            let columns = node.get(row(n)).await.json()["columns"].take();
            assert_eq!(columns["a"].is_null(), columns["b"].is_null(), "{columns}");
            whole += usize::from(!columns["a"].is_null());
        }
        assert_eq!([sum_of(&all, "deleted"), sum_of(&all, "kept")], [4 - whole, whole]);
    }
}
