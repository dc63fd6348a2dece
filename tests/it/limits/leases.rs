//! The bounds on the cells of a lease, and on the queue of a lock.

use futures_util::{StreamExt, stream};
use serde_json::json;

use crate::harness::{Cluster, HEAL, Spec, counted, eventually, granted, new_lease};

async fn start(name: &str) -> Cluster {
    let settings = "ping_interval = \"500ms\"\nrequest_timeout = \"15s\"";
    Cluster::start(name, Spec { nodes: 1, shards: 1, settings, ..Spec::both_roles() }).await
}

#[tokio::test]
async fn a_lease_owns_ten_thousand_cells_and_all_end_with_it() {
    const CELLS: usize = 10_000;
    const PER_TRANSACTION: usize = 1_000;
    let cluster = start("lease-cells").await;
    let node = cluster.any();
    let lease = granted(new_lease(node)).await;
    let put = |key: usize| json!({"op": "put", "key": key.to_string(), "value": "", "lease": lease});
    for first in (0..CELLS).step_by(PER_TRANSACTION) {
        let puts: Vec<_> = (first..first + PER_TRANSACTION).map(put).collect();
        node.post("/txn", &json!({"then": puts})).await.is(200);
    }
    node.put(format!("/kv/0?lease={lease}"), "a cell counts once").await.is(200);
    node.put(format!("/kv/{CELLS}?lease={lease}"), "").await.problem(409);
    node.post("/txn", &json!({"then": [put(0), put(CELLS)]})).await.problem(409);
    node.put(format!("/locks/a?lease={lease}"), "").await.problem(409);

    let revoked = node.delete(format!("/leases/{lease}")).await.status;
    eventually("the cells are gone", HEAL, async || {
        let left = counted(node.get("/kv")).await;
        assert!(revoked == 202 || (revoked == 200 && left == 0), "{left} cells are left after {revoked}");
        if left == 0 { Ok(()) } else { Err(format!("{left} are left")) }
    })
    .await;
}

#[tokio::test]
async fn a_queue_has_a_thousand_places() {
    const PLACES: usize = 1_000;
    let cluster = start("lock-places").await;
    let node = cluster.any();
    let leases = stream::iter(0..PLACES + 2).map(|_| granted(new_lease(node)));
    let leases: Vec<_> = leases.buffer_unordered(16).collect().await;
    let join = |lease: &String| node.put(format!("/locks/full?lease={lease}&wait=0s"), "").into_future();
    join(&leases[0]).await.is(200);
    let answers: Vec<_> = stream::iter(&leases[1..PLACES]).map(join).buffer_unordered(4).collect().await;
    let mut places: Vec<_> =
        answers.into_iter().map(|answer| answer.is(202).json()["ahead"].as_u64()).collect();
    places.sort_unstable();
    assert_eq!(places, (1..PLACES as u64).map(Some).collect::<Vec<_>>());
    // This one has a place unless the holder takes one of them.
    let last = join(&leases[PLACES]).await;
    assert!(matches!(last.status, 202 | 429), "{last:?}");
    join(&leases[PLACES + 1]).await.problem(429);
    join(&leases[1]).await.is(202);
    node.delete(format!("/locks/full?lease={}", leases[1])).await.is(200);
    join(&leases[PLACES + 1]).await.is(202);
}
