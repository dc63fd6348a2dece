//! A shard without any live replica, and its effect on requests to other shards.

use std::time::{Duration, Instant};

use serde_json::json;

use crate::harness::{Cluster, Http, Spec, decided};

/// Rows that are requested while the shard is dead.
const ROWS: usize = 40;

/// Far more than the requests take, and far less than they would if each ran into the request timeout (5 s).
const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the worker that holds a row's only copy.
async fn keeper(node: Http, row: &str) -> String {
    let ring = node.get(format!("/ring?row={row}")).await.is(200).json();
    ring["replicas"][0].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn dead_shard_does_not_affect_requests_to_others() {
    let spec = Spec { coordinators: 1, shards: 3, replication: 1, ..Spec::default() };
    let cluster = Cluster::start("dead-shard", spec).await;
    // A shard that is moving away from the killed worker would not be dead.
    cluster.until_at_rest().await;
    let node = cluster.worker(0).http();
    // A worker may hold no shard: look for another one that does.
    let mut dead = cluster.worker(0).id();
    for number in 0.. {
        if dead != cluster.worker(0).id() {
            break;
        }
        dead = keeper(node, &format!("other-{number}")).await;
    }
    let mut rows = Vec::new();
    for number in 0.. {
        let row = format!("row-{number}");
        if keeper(node, &row).await != dead {
            rows.push(row);
        }
        if rows.len() == ROWS {
            break;
        }
    }
    node.put(format!("/data/known/{}/c", rows[0]), "x").await.is(200);
    cluster.workers().find(|worker| worker.id() == dead).unwrap().kill();

    let began = Instant::now();
    for row in &rows {
        // It is unknown whether the dead shard has this table.
        assert_eq!(node.get(format!("/data/unknown/{row}/c")).await.problem(404)["missing"], "row");
        node.delete(format!("/data/unknown/{row}")).await.problem(404);
    }
    assert_eq!(node.get(format!("/data/known/{}", rows[1])).await.problem(404)["missing"], "row");
    assert!(began.elapsed() < TIMEOUT, "{ROWS} misses took {:?}", began.elapsed());

    // The idempotency key decides which shard keeps its record: over six keys it is the dead shard at times.
    for key in 0..6 {
        let ops: Vec<_> = rows[..3]
            .iter()
            .map(|row| json!({"op": "put", "table": "known", "row": row, "column": "c", "value": "y"}))
            .collect();
        let batch = node.post("/batch", &json!(ops)).header("idempotency-key", format!("batch {key}"));
        let results = batch.await.is(200).json();
        assert!(results.as_array().unwrap().iter().all(|result| result["status"] == 200), "{results}");
    }

    let mut lost = String::new();
    for number in 0.. {
        lost = format!("lost-{number}");
        if keeper(node, &lost).await == dead {
            break;
        }
    }
    let append =
        |row: &String| json!({"op": "append", "table": "known", "row": row, "column": "c", "value": "z"});
    let txn =
        |rows: &[String]| node.post("/txn", &json!({"then": rows.iter().map(append).collect::<Vec<_>>()}));
    txn(&rows[..3]).await.is(200);
    let ranged = json!({"then": [{"op": "list", "table": "known"}, append(&rows[0])]});
    let (ranged, partly, list, range) = tokio::join!(
        node.post("/txn", &ranged).into_future(),
        txn(&[&rows[..3], &[lost]].concat()).into_future(),
        node.get("/data/known?order=name").into_future(),
        node.delete("/data/known?all=true").into_future(),
    );
    for refusal in [ranged, partly, list, range] {
        refusal.problem(503);
    }
    // The rows in the other shards are unchanged, and free again.
    for row in &rows[..3] {
        decided(node.get(format!("/data/known/{row}/c"))).await.says("yz");
    }
}
