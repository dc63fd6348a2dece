//! `/leases`, and the cells that leases own.

use serde_json::{Value, json};

use super::transactions::spread;
use crate::harness::{
    Cluster, HEAL, Stream, by_row, eventually, granted, new_lease, pages, run_out, until_gone,
};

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
    let deletes = ["delete owned c", "delete returned c", "delete touched c", "delete updated c"];
    assert_eq!(by_row(&stream.changes(deletes.len()).await), deletes);
    assert_eq!(by_row(&Stream::since(node, path, &start).await), deletes);
    for row in ["rewritten", "recreated", "passed"] {
        node.get(cell(row)).await.says("2");
    }
    node.get("/data/leases-owned/owned/other").await.says("1");
}

/// Leases of etcd have outlived their TTL together with their keys (etcd-io/etcd#14019).
#[tokio::test]
async fn a_lease_ends_by_itself_and_takes_its_cells_from_every_shard() {
    let cluster = Cluster::shared().await;
    let (node, keys) = (cluster.any(), spread(cluster, "leases-end:key").await);
    let lease = granted(new_lease(node)).await;
    let mut stream = Stream::from_now(node, "/watch/kv?prefix=leases-end:").await;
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

#[tokio::test]
async fn a_cell_shows_its_lease_and_stays_with_it() {
    let cluster = Cluster::shared().await;
    let node = cluster.any();
    let lease = granted(new_lease(node)).await;
    let key = |name: &str| format!("/kv/leases-kept/{name}");
    for name in ["kept", "taken", "deleted"] {
        node.put(key(name), "1").query(&format!("lease={lease}")).await.is(200);
    }
    node.put(key("kept"), "2").header("content-type", "text/x").query("lease=keep").await.is(200);
    node.put(key("absent"), "2").query("lease=keep").await.problem(412);
    node.put(key("taken"), "2").await.is(200);
    node.delete(key("deleted")).await.is(200);
    node.call("PATCH", key("added")).query(&format!("op=add&lease={lease}")).body("3").await.says("3");
    node.call("PATCH", key("taken")).query(&format!("ttl=1h&lease={lease}")).await.problem(400);
    let merge = json!({"op": "merge", "key": "leases-kept/merged", "patch": {}, "lease": lease});
    let keep = json!({"op": "put", "key": "leases-kept/added", "value": "4", "lease": "keep"});
    node.post("/txn", &json!({"then": [merge, keep]})).await.is(200);
    let (delete, absent) = (json!({"op": "delete", "key": "leases-kept/added"}), "leases-kept/absent");
    node.post("/txn", &json!({"then": [delete, keep]})).await.problem(400);
    let put = |lease: &str| json!({"op": "put", "key": absent, "value": "", "lease": lease});
    node.post("/txn", &json!({"then": [put("keep"), put(&lease)]})).await.problem(412);
    node.put(format!("/locks/leases-kept?lease={lease}"), "").await.is(200);

    let read = node.get(key("kept")).await.says("2");
    assert_eq!((read.header("quoring-lease"), read.header("content-type")), (Some(&*lease), Some("text/x")));
    assert_eq!(node.get(key("taken")).await.is(200).header("quoring-lease"), None);
    let get = json!({"op": "get", "key": "leases-kept/kept"});
    let cells = [
        node.post("/batch", &json!([get])).await.json()[0].take(),
        node.post("/txn", &json!({"then": [get]})).await.json()["results"][0].take(),
        node.get("/data/kv/leases-kept%2Fkept").await.json()["columns"]["value"].take(),
        node.get("/kv?prefix=leases-kept/kept&values=true").await.json()["keys"][0].take(),
    ];
    for cell in cells {
        assert_eq!((&cell["lease"]["id"], &cell["content_type"]), (&json!(lease), &json!("text/x")));
    }
    eventually("a read says when the lease ends", HEAL, async || {
        node.get(key("kept")).await.header("quoring-lease-expires").map(drop).ok_or("it does not".into())
    })
    .await;
    eventually("the lease shows what it still has", HEAL, async || {
        let mut pages = vec![node.get(format!("/leases/{lease}?limit=2")).await.is(200).json()];
        while let Some(next) = pages[pages.len() - 1]["next"].as_str() {
            pages.push(node.get(format!("/leases/{lease}?limit=2&cursor={next}")).await.is(200).json());
        }
        let all = |member: &str| {
            pages.iter().flat_map(|page| page[member].as_array().unwrap().clone()).collect::<Vec<_>>()
        };
        let mut rows: Vec<_> =
            all("cells").iter().map(|cell| cell["row"].as_str().unwrap()[12..].to_owned()).collect();
        rows.sort();
        (rows == ["added", "kept", "merged"] && all("locks") == ["leases-kept"])
            .then_some(())
            .ok_or(format!("{pages:?}"))
    })
    .await;

    node.delete(format!("/leases/{lease}")).await;
    for name in ["added", "kept", "merged"] {
        until_gone(node.get(key(name))).await;
    }
    node.get(key("taken")).await.says("2");
}

#[tokio::test]
async fn a_retry_reports_no_token_that_another_holder_has_replaced() {
    let node = Cluster::shared().await.any();
    let (first, second) = (granted(new_lease(node)).await, granted(new_lease(node)).await);
    let take =
        node.put(format!("/locks/leases-replaced?lease={first}"), "").header("idempotency-key", "take");
    let token = take.clone().await.is(200).json()["token"].take();
    assert_eq!(take.clone().await.is(200).json()["token"], token);
    node.delete(format!("/locks/leases-replaced?token={token}")).await.is(200);
    node.put(format!("/locks/leases-replaced?lease={second}"), "").await.is(200);
    take.await.problem(423);
}
