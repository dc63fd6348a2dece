//! `/leases`, and the cells that leases own.

use serde_json::{Value, json};

use super::transactions::spread;
use crate::harness::{Cluster, Stream, by_row, granted, new_lease, pages, run_out, until_gone};

const HOUR_MS: u64 = 3_600_000;

#[tokio::test]
async fn a_lease_is_granted_renewed_listed_and_revoked() {
    let cluster = Cluster::shared().await;
    let node = cluster.any();
    let once = new_lease(node).header("idempotency-key", "leases-once");
    let created = once.clone().await.is(201);
    let id = created.json()["id"].as_str().unwrap().to_owned();
    let path = format!("/leases/{id}");
    assert_eq!(created.json(), json!({"id": id}));
    assert_eq!(created.header("location"), Some(path.as_str()));
    assert_eq!(granted(once).await, id);
    let other = granted(new_lease(node)).await;
    assert_ne!(other, id);

    // A renewal counts from now, and so may shorten the lease.
    for (at, hours) in cluster.each().zip([24_u64, 2, 3, 1, 5, 1]) {
        at.call("PATCH", format!("{path}?ttl={hours}h")).await.says("OK");
        let shown = node.get(&path).await.is(200).json();
        let left = shown["expires_in_ms"].as_u64().unwrap();
        assert!(shown["id"] == id && left.abs_diff(hours * HOUR_MS) < HOUR_MS / 2, "{shown}");
    }

    let listed = async || -> Vec<String> {
        let pages = pages(node.get("/leases?limit=2")).await;
        let leases = pages.iter().flat_map(|page| page["leases"].as_array().unwrap());
        leases.map(|lease| lease["id"].as_str().unwrap().to_owned()).collect()
    };
    let ids = listed().await;
    assert!(ids.contains(&id) && ids.contains(&other) && ids.is_sorted_by(|a, b| a < b), "{ids:?}");

    for query in ["", "?ttl=", "?ttl=0s", "?ttl=999ms", "?ttl=86401s", "?ttl=none", "?ttl=1s&ttl=2s"] {
        node.call("POST", format!("/leases{query}")).await.problem(400);
        node.call("PATCH", format!("{path}{query}")).await.problem(400);
    }

    let revoke = node.delete(&path).header("idempotency-key", "leases-revoke");
    for _ in 0..2 {
        let revoked = revoke.clone().await;
        assert!(matches!(revoked.status, 200 | 202), "{revoked:?}");
    }
    assert!(!listed().await.contains(&id));
    // An id that was never granted is answered like one that has ended.
    for id in [id.as_str(), &"0".repeat(id.len()), "made-up"] {
        let path = format!("/leases/{id}");
        for call in [node.get(&path), node.call("PATCH", &path).query("ttl=1h"), node.delete(&path)] {
            call.await.problem(404);
        }
        node.put(format!("/kv/leases-late?lease={id}"), "x").await.problem(410);
        node.put(format!("/locks/leases-late?lease={id}"), "x").await.problem(410);
        let put = json!({"op": "put", "key": "leases-late", "value": "x"});
        let owned = json!({"op": "put", "key": "leases-later", "value": "x", "lease": id});
        node.post("/txn", &json!({"then": [put, owned]})).await.problem(410);
        let conditions = json!([{"key": "leases-late", "exists": false}, {"lease": id}]);
        let failed = node.post("/txn", &json!({"if": conditions, "then": [put]})).await.problem(412);
        assert_eq!((&failed["failed"]["in"], &failed["failed"]["index"]), (&json!("if"), &json!(1)));
    }
    node.get("/kv/leases-late").await.problem(404);
    node.get(format!("/leases/{other}")).await.is(200);
}

#[tokio::test]
async fn a_revocation_deletes_the_cells_that_the_lease_still_owns() {
    let cluster = Cluster::shared().await;
    let node = cluster.any();
    let (lease, heir) = (granted(new_lease(node)).await, granted(new_lease(node)).await);
    let cell = |row: &str| format!("/data/leases-owned/{row}/c");
    for row in ["owned", "touched", "rewritten", "updated", "recreated", "passed", "returned"] {
        node.put(cell(row), "1").query(&format!("lease={lease}")).await.is(200);
    }
    node.put("/data/leases-owned/owned/other", "1").await.is(200);
    node.call("PATCH", cell("touched")).query("ttl=1h").await.is(200);
    node.call("PATCH", cell("updated")).query("op=add").body("1").await.is(200);
    node.delete(cell("recreated")).await.is(200);
    for row in ["rewritten", "recreated", "returned"] {
        node.put(cell(row), "2").await.is(200);
    }
    node.put(cell("passed"), "2").query(&format!("lease={heir}")).await.is(200);
    let returned = node.put(cell("returned"), "3").query(&format!("lease={lease}"));
    let version = returned.clone().await.is(200).version();
    assert_eq!(node.get(cell("returned")).await.says("3").version(), version);
    assert_eq!(returned.clone().header("if-none-match", "*").await.is(412).version(), version);
    returned.query("ttl=1h").await.problem(400);
    let put = json!({"op": "put", "key": "leases-batch", "value": "x", "lease": lease});
    node.post("/batch", &json!([put])).await.problem(400);
    // The marks of ownership are no columns.
    let row = node.get("/data/leases-owned/owned").await.is(200).json();
    assert_eq!(row["columns"].as_object().unwrap().keys().collect::<Vec<_>>(), ["c", "other"]);

    let path = "/watch/leases-owned";
    let mut stream = Stream::from_now(node, path).await;
    let start = stream.position.clone();
    let revoked = node.delete(format!("/leases/{lease}")).await;
    if revoked.status != 202 {
        revoked.says("OK");
        node.get(cell("owned")).await.problem(404);
    }
    let deletes = ["delete owned c", "delete returned c", "delete touched c"];
    assert_eq!(by_row(&stream.changes(deletes.len()).await), deletes);
    assert_eq!(by_row(&Stream::since(node, path, &start).await), deletes);
    for row in ["rewritten", "updated", "recreated", "passed"] {
        node.get(cell(row)).await.says("2");
    }
    node.get("/data/leases-owned/owned/other").await.says("1");
}

/// Leases of etcd have outlived their TTL together with their keys (etcd-io/etcd#14019).
#[tokio::test]
async fn a_lease_ends_by_itself_and_takes_its_cells_from_every_shard() {
    let cluster = Cluster::shared().await;
    let (node, keys) = (cluster.any(), spread(cluster, "leases-end/key").await);
    let lease = granted(new_lease(node)).await;
    let mut stream = Stream::from_now(node, "/watch/kv?prefix=leases-end/").await;
    let puts: Vec<Value> =
        keys.iter().map(|key| json!({"op": "put", "key": key, "value": "up", "lease": lease})).collect();
    node.post("/txn", &json!({"if": [{"lease": lease}], "then": puts})).await.is(200);
    assert!(stream.changes(keys.len()).await.iter().all(|event| event.name == "put"));

    run_out(node, &lease).await;
    // The end holds from its instant, whether the cells are still there or not.
    node.call("PATCH", format!("/leases/{lease}?ttl=1h")).await.problem(404);
    node.post("/txn", &json!({"if": [{"lease": lease}]})).await.problem(412);
    node.put(format!("/kv/{}?lease={lease}", keys[0]), "late").await.problem(410);

    let events = stream.changes(keys.len()).await;
    for key in &keys {
        let event = events.iter().find(|event| event.text("row") == key).unwrap();
        assert_eq!((event.name.as_str(), event.text("txn")), ("delete", events[0].text("txn")));
        until_gone(node.get(format!("/kv/{key}"))).await;
    }
}
