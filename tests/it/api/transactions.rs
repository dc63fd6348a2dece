//! `POST /txn`, one request at a time: on one row, and on rows of every shard.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::harness::{
    Call, Cluster, HEAL, Http, Response, Spec, check_by_name, eventually, granted, new_lease, statuses,
};

/// Returns a key in each shard.
pub(super) async fn spread(cluster: &Cluster, prefix: &str) -> Vec<String> {
    let (mut keys, mut names) = (BTreeMap::new(), (0..1_000).map(|n| format!("{prefix}-{n}")));
    while keys.len() < cluster.spec.shards as usize {
        let key = names.next().expect("a prefix that is no folder reaches every shard");
        let ring = cluster.any().get(format!("/ring?key={key}")).await.is(200).json();
        keys.entry(ring["shard"].as_u64().unwrap()).or_insert(key);
    }
    keys.into_values().collect()
}

/// Returns the keys of a transaction on one shard, and of one on all shards.
async fn layouts(cluster: &Cluster, prefix: &str) -> [Vec<String>; 2] {
    [vec![format!("{prefix}-alone")], spread(cluster, prefix).await]
}

fn puts(keys: &[String], value: &str) -> Vec<Value> {
    keys.iter().map(|key| json!({"op": "put", "key": key, "value": value})).collect()
}

fn gets(keys: &[String]) -> Vec<Value> {
    keys.iter().map(|key| json!({"op": "get", "key": key})).collect()
}

fn txn(node: Http, conditions: &[Value], ops: &[Value]) -> Call {
    node.post("/txn", &json!({"if": conditions, "then": ops}))
}

async fn results(call: Call) -> Value {
    let body = call.await.is(200).json();
    assert_eq!(body.as_object().unwrap().len(), 1, "{body}");
    body["results"].clone()
}

/// Returns the list, the index and the version that a problem names.
#[track_caller]
fn failed(response: &Response, status: u16) -> Value {
    let problem = response.problem(status);
    if status == 412 {
        assert_eq!(problem["version"], problem["failed"]["version"], "{problem}");
    }
    json!([problem["failed"]["in"], problem["failed"]["index"], problem["failed"]["version"]])
}

/// Asserts the value of each key, by plain reads.
async fn check_all(node: Http, keys: &[String], value: &str) {
    for key in keys {
        node.get(format!("/kv/{key}")).await.says(value);
    }
}

#[tokio::test]
async fn a_transfer_is_answered_as_documented() {
    let cluster = Cluster::shared().await;
    let [frozen, ann, bob, rate] = &spread(cluster, "txn-example").await[..] else { panic!("four shards") };
    let body = json!({
        "if": [{"key": frozen, "exists": false}],
        "then": [
            {"op": "add", "key": ann, "by": -30, "min": 0},
            {"op": "add", "key": bob, "by": 30},
            {"op": "get", "key": rate},
        ],
    });
    for node in cluster.each() {
        node.put(format!("/kv/{ann}"), "100").await.is(200);
        node.delete(format!("/kv/{bob}")).await;
        // As curl sends it.
        let call = node.call("POST", "/txn").header("content-type", "application/x-www-form-urlencoded");
        let results = results(call.body(body.to_string())).await;
        assert_eq!(statuses(&results), [200, 200, 404]);
        for (index, (key, value)) in [(ann, "70"), (bob, "30")].into_iter().enumerate() {
            let version = cluster.any().get(format!("/kv/{key}")).await.says(value).version();
            assert_eq!(results[index], json!({"status": 200, "version": version, "value": value}));
        }
    }
}

#[tokio::test]
async fn gets_see_the_state_before_and_writes_happen_in_order() {
    let cluster = Cluster::shared().await;
    let node = cluster.any();
    for rows in layouts(cluster, "txn-order").await {
        let of_row = |row: &String| {
            let ops = [
                ("n", json!({"op": "put", "value": "1"})),
                ("n", json!({"op": "append", "value": "0"})),
                ("n", json!({"op": "add", "by": 5})),
                ("n", json!({"op": "get"})),
                ("again", json!({"op": "delete"})),
                ("again", json!({"op": "add", "by": 2})),
                ("gone", json!({"op": "put", "value": "x"})),
                ("gone", json!({"op": "delete"})),
                ("json", json!({"op": "merge", "patch": {"a": 1}})),
                ("bytes", json!({"op": "put", "base64": "/w==", "content_type": "a/b", "ttl": "1h"})),
                ("bytes", json!({"op": "get"})),
                ("touched", json!({"op": "touch", "ttl": "1h"})),
                ("none", json!({"op": "delete"})),
                ("none", json!({"op": "touch", "ttl": "1h"})),
            ];
            ops.map(|(column, mut op)| {
                (op["table"], op["row"], op["column"]) = ("txn".into(), json!(row), column.into());
                op
            })
        };
        let mut before = Vec::new();
        for row in &rows {
            let columns = json!({"n": "old", "again": "old", "gone": "old", "touched": "old"});
            before.push(node.patch(format!("/data/txn/{row}"), &columns).await.is(200).json());
        }
        let all = results(txn(node, &[], &rows.iter().flat_map(of_row).collect::<Vec<_>>())).await;
        for ((row, before), results) in rows.iter().zip(before).zip(all.as_array().unwrap().chunks(14)) {
            let expected = [200, 200, 200, 200, 200, 200, 200, 200, 200, 200, 404, 200, 404, 404];
            assert_eq!(statuses(&json!(results)), expected, "{results:?}");
            assert_eq!([&results[2]["value"], &results[5]["value"]], ["15", "2"]);
            assert_eq!(results[3], json!({"status": 200, "value": "old", "version": before["version"]}));
            let now = node.get(format!("/data/txn/{row}")).await.is(200).json()["columns"].take();
            let values = ["n", "again", "json", "touched"].map(|column| &now[column]["value"]);
            assert_eq!(values, ["15", "2", r#"{"a":1}"#, "old"]);
            assert_eq!([&now["bytes"]["base64"], &now["bytes"]["content_type"]], ["/w==", "a/b"]);
            assert!(now["bytes"]["expires_at"].is_string() && now["touched"]["expires_at"].is_string());
            assert_eq!(now["n"]["version"], results[2]["version"]);
            assert_eq!(now["touched"]["version"], before["version"]);
            assert_eq!(now.as_object().unwrap().len(), 5, "{now}");
        }
    }
}

#[tokio::test]
async fn a_failure_in_any_shard_is_named_and_applies_nothing() {
    let cluster = Cluster::shared().await;
    let mut nodes = cluster.each().cycle();
    for keys in layouts(cluster, "txn-failing").await {
        let written = results(txn(cluster.any(), &[], &puts(&keys, "5"))).await;
        for (index, key) in keys.iter().enumerate() {
            let (node, version) = (nodes.next().unwrap(), written[index]["version"].as_u64().unwrap());
            let holding = [
                json!({"key": key, "version": version}),
                json!({"key": key, "exists": true}),
                json!({"key": key, "value": "5"}),
                json!({"table": "kv", "row": key, "column": "value", "base64": "NQ=="}),
                json!({"table": "kv", "row": key, "column": "none", "version": 0}),
                json!({"table": "txn-none", "row": key, "column": "value", "exists": false}),
            ];
            assert_eq!(results(node.post("/txn", &json!({"if": holding}))).await, json!([]));
            for (condition, version) in [
                (json!({"key": key, "version": version + 1}), json!(version)),
                (json!({"key": key, "version": 0}), json!(version)),
                (json!({"key": key, "exists": false}), json!(version)),
                (json!({"key": key, "value": "55"}), json!(version)),
                (json!({"key": key, "base64": ""}), json!(version)),
                (json!({"table": "kv", "row": key, "column": "none", "exists": true}), Value::Null),
                (json!({"table": "kv", "row": key, "column": "none", "value": ""}), Value::Null),
                (json!({"table": "kv", "row": key, "column": "none", "version": version}), Value::Null),
            ] {
                let conditions = [&holding[..], &[condition]].concat();
                for ops in [puts(&keys, "6"), gets(&keys)] {
                    let response = txn(node, &conditions, &ops).await;
                    assert_eq!(failed(&response, 412), json!(["if", 6, version]), "{conditions:?}");
                }
            }
            let with = |op: Value| txn(node, &holding, &[puts(&keys, "6"), vec![op]].concat());
            let late = with(json!({"op": "delete", "key": key, "if_version": version + 1})).await;
            assert_eq!(failed(&late, 412), json!(["then", keys.len(), version]));
            let refused = with(json!({"op": "add", "key": key, "by": -7, "min": 0})).await;
            let refused = failed(&refused, 409);
            assert_eq!((&refused[0], &refused[1]), (&json!("then"), &json!(keys.len())));
            // An update counts only if all conditions hold, wherever they are.
            for other in &keys {
                let overdraw = json!({"op": "add", "key": key, "by": -7, "min": 0});
                txn(node, &[json!({"key": other, "exists": false})], &[overdraw]).await.problem(412);
            }
        }
        let read = results(txn(cluster.any(), &[], &gets(&keys))).await;
        for index in 0..keys.len() {
            assert_eq!(
                (&read[index]["value"], &read[index]["version"]),
                (&json!("5"), &written[index]["version"])
            );
        }

        // Conditions see the state before the transaction, also behind a write of their cell.
        let mut ops = puts(&keys, "6");
        for (index, key) in keys.iter().enumerate() {
            ops.push(json!({"op": "add", "key": key, "by": 1, "if_version": read[index]["version"]}));
        }
        txn(cluster.any(), &[json!({"key": keys[0], "value": "5"})], &ops).await.is(200);
        check_all(cluster.any(), &keys, "7").await;
    }
}

#[tokio::test]
async fn an_expired_cell_is_absent() {
    let cluster = Cluster::shared().await;
    let (node, keys) = (cluster.any(), spread(cluster, "txn-expired").await);
    let brief: Vec<_> =
        keys.iter().map(|key| json!({"op": "put", "key": key, "value": "x", "ttl": "1ms"})).collect();
    txn(node, &[], &brief).await.is(200);
    eventually("the cells expire", HEAL, async || {
        let read = results(txn(node, &[], &gets(&keys))).await;
        (statuses(&read) == [404; 4]).then_some(()).ok_or(read.to_string())
    })
    .await;
    let absent: Vec<_> = keys.iter().map(|key| json!({"key": key, "version": 0})).collect();
    let adds: Vec<_> = keys.iter().map(|key| json!({"op": "add", "key": key, "by": 1})).collect();
    txn(node, &absent, &adds).await.is(200);
    check_all(node, &keys, "1").await;
    check_by_name(node.get("/kv?prefix=txn-expired-"), keys).await;
}

#[tokio::test]
async fn one_of_the_writers_that_have_read_a_row_wins() {
    let cluster = Cluster::shared().await;
    let node = cluster.any();
    let on_row = |op| json!({"op": op, "table": "txn-rows", "row": "ann"});
    let put =
        |column: &str| json!({"op": "put", "table": "txn-rows", "row": "ann", "column": column, "value": ""});
    let mut unchanged = json!({"table": "txn-rows", "row": "ann", "exists": false});
    for keys in layouts(cluster, "txn-rows").await {
        let replace =
            |column: usize| [vec![on_row("delete"), put(&column.to_string())], puts(&keys, "x")].concat();
        let racers =
            (0..4).map(|column| txn(cluster.any(), std::slice::from_ref(&unchanged), &replace(column)));
        let mut ends: Vec<_> =
            join_all(racers.map(IntoFuture::into_future)).await.iter().map(|end| end.status).collect();
        let read = node.post("/batch", &json!([on_row("get")])).await.is(200).json()[0].take();
        let columns: Vec<_> = read["columns"].as_object().unwrap().keys().collect();
        assert_eq!((columns.len(), ends.remove(columns[0].parse().unwrap()), ends), (1, 200, vec![412; 3]));
        unchanged = json!({"table": "txn-rows", "row": "ann", "digest": read["digest"]});
    }
}

#[tokio::test]
async fn a_malformed_transaction_is_refused_and_names_its_item() {
    let node = Cluster::shared().await.any();
    let (put, holds) =
        (json!({"op": "put", "key": "txn-bad", "value": "x"}), json!({"key": "txn-bad", "version": 0}));
    for body in [
        json!({}),
        json!([put]),
        json!(null),
        json!({"then": put}),
        json!({"if": holds, "then": [put]}),
        json!({"then": [put], "else": []}),
        json!({"iff": [holds], "then": [put]}),
    ] {
        node.post("/txn", &body).await.problem(400);
    }
    for body in [String::new(), "{".into(), format!(r#"{{"then": [{put}], "then": [{put}]}}"#)] {
        node.call("POST", "/txn").body(body).await.problem(400);
    }
    let names_item = |response: Response| {
        let problem = response.problem(400);
        assert!(problem["detail"].as_str().unwrap().contains('7'), "the index is not named: {problem}");
    };
    for bad in [
        json!({}),
        json!("exists"),
        json!({"key": "a"}),
        json!({"exists": true}),
        json!({"key": "", "exists": true}),
        json!({"key": "a", "exists": 1}),
        json!({"key": "a", "version": -1}),
        json!({"key": "a", "value": 5}),
        json!({"key": "a", "base64": "!"}),
        json!({"key": "a", "exists": false, "version": 0}),
        json!({"key": "a", "value": "", "base64": ""}),
        json!({"key": "a", "exists": false, "colour": "red"}),
        json!({"table": "t", "row": "r", "version": 0}),
        json!({"key": "a", "table": "t", "row": "r", "column": "c", "exists": false}),
        json!({"lease": 5}),
        json!({"lease": "00", "key": "a", "exists": false}),
        json!({"lease": "00", "token": 1}),
        json!({"lock": "a"}),
        json!({"lock": "a", "lease": "00"}),
        json!({"lock": "a", "token": 1}),
        json!({"lock": "", "lease": "00", "token": 1}),
        json!({"lock": "a", "lease": "00", "token": "1"}),
    ] {
        names_item(
            txn(node, &[vec![holds.clone(); 7], vec![bad]].concat(), std::slice::from_ref(&put)).await,
        );
    }
    for bad in [
        json!({"op": "jump", "key": "a"}),
        json!({"op": "put", "key": "a"}),
        json!({"op": "put", "key": "a", "value": "", "lease": 5}),
        json!({"op": "put", "key": "a", "value": "", "lease": "00", "ttl": "1h"}),
        json!({"op": "add", "key": "a", "by": 1, "lease": "00", "ttl": "1h"}),
        json!({"op": "delete", "key": "a", "lease": "00"}),
        json!({"op": "put", "key": "n".repeat(1025), "value": ""}),
        json!({"op": "put", "key": "a", "value": "x", "colour": "red"}),
        json!({"op": "put", "key": "a", "value": "x", "ttl": "5"}),
        json!({"op": "add", "key": "a", "by": 0.5}),
        json!({"op": "merge", "key": "a"}),
    ] {
        names_item(txn(node, &[], &[vec![put.clone(); 7], vec![bad]].concat()).await);
    }
    node.get("/kv/txn-bad").await.problem(404);
    node.get("/txn").await.problem(405);
}

#[tokio::test]
async fn the_bounds_of_a_transaction() {
    let cluster = Cluster::shared().await;
    let node = cluster.any();
    let many: Vec<_> = (0..1_001).map(|n| format!("txn-many-{n}")).collect();
    let absent: Vec<_> = many.iter().map(|key| json!({"key": key, "exists": false})).collect();
    txn(node, &[], &puts(&many, "x")).await.problem(400);
    txn(node, &absent, &[]).await.problem(400);
    txn(node, &absent[..401], &puts(&many[..600], "x")).await.problem(400);
    assert_eq!(statuses(&results(txn(node, &absent[..400], &puts(&many[..600], "x"))).await), [200; 600]);
    let read = results(txn(node, &[], &gets(&many[..1_000]))).await;
    assert_eq!(statuses(&read), [&[200; 600][..], &[404; 400]].concat());

    // No single shard sees more than a part of these bytes.
    let keys = spread(cluster, "txn-large").await;
    txn(node, &[], &puts(&keys, &"x".repeat((1 << 20) + 1))).await.problem(413);
    node.get(format!("/kv/{}", keys[0])).await.problem(404);
    txn(node, &[], &puts(&keys, &"x".repeat((1 << 20) - 1_000))).await.is(200);
    assert_eq!(statuses(&results(txn(node, &[], &gets(&keys))).await), [200; 4]);
    node.call("PATCH", format!("/kv/{}?op=append", keys[0])).body("x".repeat(4_001)).await.is(200);
    txn(node, &[], &gets(&keys)).await.problem(413);
    txn(node, &[], &[gets(&keys), puts(&many[..1], "y")].concat()).await.problem(413);
    check_all(node, &many[..1], "x").await;
    for prefix in ["txn-large-", "txn-many-"] {
        assert_eq!(node.delete(format!("/kv?prefix={prefix}")).await.is(200).json()["kept"], 0);
    }
}

#[tokio::test]
async fn one_key_covers_the_whole_transaction() {
    let cluster = Cluster::shared().await;
    let node = cluster.any();
    for keys in layouts(cluster, "txn-once").await {
        let keyed = |node: Http, name: &str, conditions: &[Value], ops: &[Value]| {
            txn(node, conditions, ops).header("idempotency-key", format!("{name} {}", keys[0]))
        };
        let add = |by: i64| -> Vec<_> {
            keys.iter().map(|key| json!({"op": "add", "key": key, "by": by, "min": 0})).collect()
        };
        txn(node, &[], &add(1)).await.is(200);
        let ops = [gets(&keys), add(1)].concat();
        let at_once = join_all(cluster.each().map(|node| results(keyed(node, "applied", &[], &ops)))).await;
        assert!(at_once.iter().all(|results| *results == at_once[0]), "{at_once:?}");
        check_all(node, &keys, "2").await;

        let later = |key: &String| [json!({"key": key, "value": "12"})];
        let mut failures = Vec::new();
        for key in &keys {
            failures.push(failed(&keyed(node, key, &later(key), &add(1)).await, 412));
        }
        let refusal = failed(&keyed(node, "refused", &[], &add(-5)).await, 409);
        // Each of them would be answered otherwise now.
        txn(node, &[], &add(10)).await.is(200);
        for node in cluster.each() {
            assert_eq!(results(keyed(node, "applied", &[], &ops)).await, at_once[0]);
            assert_eq!(failed(&keyed(node, "refused", &[], &add(-5)).await, 409), refusal);
        }
        for (key, failure) in keys.iter().zip(failures) {
            assert_eq!(failed(&keyed(node, key, &later(key), &add(1)).await, 412), failure);
        }
        // Another body is 422, whichever rows it has.
        keyed(node, "applied", &[], &add(2)).await.problem(422);
        keyed(node, "applied", &later(&keys[0]), &ops).await.problem(422);
        for other in spread(cluster, "txn-other").await {
            keyed(node, "applied", &[], &puts(std::slice::from_ref(&other), "x")).await.problem(422);
            node.get(format!("/kv/{other}")).await.problem(404);
        }
        check_all(node, &keys, "12").await;

        // Without writes, too.
        let snapshot = results(keyed(node, "read", &[], &gets(&keys))).await;
        txn(node, &[], &add(1)).await.is(200);
        assert_eq!(results(keyed(node, "read", &[], &gets(&keys))).await, snapshot);
    }
}

#[tokio::test]
async fn one_of_the_writers_that_have_read_a_range_wins() {
    let cluster = Cluster::shared().await;
    let (prefix, keys) = ("txn-race-for-range-", spread(cluster, "txn-race-for-range").await);
    let list = [json!({"op": "list", "prefix": prefix})];
    let mut condition = [json!({"prefix": prefix, "exists": false})];
    for round in ["first", "second"] {
        let writers = keys.chunks(1).zip(cluster.each().cycle());
        let write = |(key, node)| txn(node, &condition, &puts(key, round)).into_future();
        let mut statuses: Vec<_> = join_all(writers.map(write)).await.iter().map(|it| it.status).collect();
        statuses.sort_unstable();
        assert_eq!(statuses, [200, 412, 412, 412]);
        let listed = results(txn(cluster.any(), &[], &list)).await[0].take();
        assert_eq!(listed["keys"].as_array().unwrap().iter().filter(|key| key["value"] == round).count(), 1);
        condition = [json!({"prefix": prefix, "digest": listed["digest"]})];
    }
}

#[tokio::test]
async fn a_list_shows_the_lease_and_the_expiry_that_a_put_has_kept() {
    let node = Cluster::shared().await.any();
    let (key, lease) = ("txn-kept", granted(new_lease(node)).await);
    node.put(format!("/kv/{key}?lease={lease}"), "old").await.is(200);
    node.call("PATCH", format!("/kv/{key}?ttl=1h")).await.is(200);
    let ops = [
        json!({"op": "list", "prefix": key}),
        json!({"op": "put", "key": key, "value": "new", "ttl": "keep", "lease": "keep"}),
    ];
    let before = results(txn(node, &[], &ops)).await[0]["keys"][0].take();
    let after = results(txn(node, &[], &ops[..1])).await[0]["keys"][0].take();
    assert_eq!([&before["value"], &after["value"], &after["lease"]["id"]], ["old", "new", &*lease]);
    assert_eq!(after["expires_at"], before["expires_at"].as_str().unwrap());
}

#[tokio::test]
async fn a_digest_outlasts_the_split_of_its_folder() {
    let spec = Spec { partitioner: "folders", shards: 1, ..Spec::one() };
    let cluster = Cluster::start("txn-folder-split", spec).await;
    let (node, keys) = (cluster.any(), ["room/7/a", "room/7/b", "room/7/c"].map(String::from));
    let list = [json!({"op": "list", "prefix": "room/7/"})];
    results(txn(node, &[], &puts(&keys, "old"))).await;
    let listed = results(txn(node, &[], &list)).await;

    let place = async |key: &String| node.get(format!("/ring?key={key}")).await.is(200).json();
    let places = join_all(keys.iter().map(place)).await;
    let at = places.iter().map(|place| place["position"].as_str().unwrap()).max().unwrap();
    cluster.split(places[0]["shard"].as_u64().unwrap(), &format!("?at={at}")).await;
    cluster.until_at_rest().await;

    assert_eq!(results(txn(node, &[], &list)).await, listed);
    let unchanged = [json!({"prefix": "room/7/", "digest": listed[0]["digest"]})];
    results(txn(node, &unchanged, &puts(&keys, "new"))).await;
    assert_eq!(failed(&txn(node, &unchanged, &puts(&keys, "late")).await, 412), json!(["if", 0, null]));
    check_all(node, &keys, "new").await;
}
