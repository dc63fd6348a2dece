//! `add`, `append` and `merge`, by `PATCH ?op=` and in batches.

use bytes::Bytes;
use serde_json::{Value, json};

use crate::harness::{Call, Cluster, HEAL, Http, Spec, eventually, statuses};

const MERGE_PATCH: &str = "application/merge-patch+json";

/// `op` may go on with further parameters.
fn update(node: Http, path: &str, op: &str, operand: impl Into<Bytes>) -> Call {
    node.call("PATCH", format!("{path}?op={op}")).body(operand)
}

/// Returns objects inside one another.
fn nested(levels: usize) -> String {
    format!("{}1{}", r#"{"a":"#.repeat(levels), "}".repeat(levels))
}

#[tokio::test]
async fn numbers_are_added_within_their_bounds() {
    let cluster = Cluster::shared().await;
    for path in ["/kv/updates/add", "/data/updates/add/c"] {
        let mut version = 0;
        let steps = [
            ("add", "5", "5"),
            ("add", "-12", "-7"),
            ("add", "0", "-7"),
            ("add&min=-7&max=-7", "0", "-7"),
            // The bounds are those of the result, not of the stored number or the operand.
            ("add&min=0&max=3", "10", "3"),
            ("add", "9223372036854775804", "9223372036854775807"),
            ("add", "-9223372036854775808", "-1"),
            ("add", "-9223372036854775807", "-9223372036854775808"),
        ];
        for (node, (op, by, sum)) in cluster.each().cycle().zip(steps) {
            let new = update(node, path, op, by).await.says(sum).version();
            assert!(new > version, "{new} after {version}");
            version = cluster.any().get(path).await.says(sum).version();
            assert_eq!(version, new);
        }
    }
}

#[tokio::test]
async fn bytes_are_appended() {
    let cluster = Cluster::shared().await;
    for path in ["/kv/updates/append", "/data/updates/append/c"] {
        let mut whole = Vec::new();
        for (node, part) in cluster.each().zip([&b""[..], b"a", b"\xff\0", b"", b"\n b"]) {
            let version = update(node, path, "append", part).await.says("OK").version();
            whole.extend(part);
            let read = cluster.any().get(path).await.is(200);
            assert_eq!((read.version(), &read.body[..]), (version, &whole[..]));
        }
    }
}

#[tokio::test]
async fn merge_patches_change_only_what_they_name() {
    let node = Cluster::shared().await.any();
    let path = "/kv/updates/merge";
    for (stored, patch, merged) in [
        (r#"{"x":1}"#, r#"{"x":2,"y":3}"#, json!({"x": 2, "y": 3})),
        (r#"{"x":1,"y":2}"#, r#"{"x":null,"z":null}"#, json!({"y": 2})),
        (r#"{"x":{"y":1,"z":2}}"#, r#"{"x":{"y":null,"w":[null]}}"#, json!({"x": {"z": 2, "w": [null]}})),
        (r#"{"x":[1,{"y":2}]}"#, r#"{"x":[{"z":null}]}"#, json!({"x": [{"z": null}]})),
        (r#"{"x":null}"#, "{}", json!({"x": null})),
        (r#"{"x":1}"#, r#"{"x":{"y":{"z":null}}}"#, json!({"x": {"y": {}}})),
        (r#"{"\u0078":1,"y":2}"#, r#"{"x":null}"#, json!({"y": 2})),
        (" [1, 2]\n", r#" {"x": 1, "y": null} "#, json!({"x": 1})),
        (r#"{"x":1}"#, "[3]", json!([3])),
        (r#"{"x":1}"#, r#""text""#, json!("text")),
        (r#"{"x":1}"#, "null", json!(null)),
    ] {
        node.put(path, stored).await.is(200);
        let version = update(node, path, "merge", patch).await.says("OK").version();
        let read = node.get(path).await.is(200);
        assert_eq!((read.version(), read.json()), (version, merged), "{stored} with {patch}");
    }
    let digits = r#""z":1.10,"big":123456789012345678901234567890,"e":1E+400,"in":{"y":-0.0,"b":2"#;
    node.put(path, format!(r#"{{{digits}}},"a":0}}"#)).await.is(200);
    let patch = node.call("PATCH", path).header("content-type", MERGE_PATCH);
    patch.body(r#"{"a":1,"in":{"b":2}}"#).await.says("OK");
    node.get(path).await.says(&format!(r#"{{{digits}}},"a":1}}"#));

    update(node, "/data/updates/merge/c", "merge", r#"{"x":1,"y":null}"#).await.says("OK");
    node.get("/data/updates/merge/c").await.says(r#"{"x":1}"#);
}

#[tokio::test]
async fn a_refused_update_changes_nothing() {
    let node = Cluster::shared().await.any();
    let path = "/kv/updates/refused";
    for (stored, op, operand, status) in [
        ("1", "add", "", 400),
        ("1", "add", "x", 400),
        ("1", "add", "1.0", 400),
        ("1", "add", "1e3", 400),
        ("1", "add", "0x10", 400),
        ("1", "add", "1 2", 400),
        ("1", "add", "9223372036854775808", 400),
        ("1", "add&min=x", "1", 400),
        ("1", "add&max=1.5", "1", 400),
        ("1", "add&max=9223372036854775808", "1", 400),
        ("1", "add&ttl=5", "1", 400),
        ("1", "add&op=add", "1", 400),
        ("1", "multiply", "1", 400),
        ("{}", "merge", "", 400),
        ("{}", "merge", "{", 400),
        ("{}", "merge", "{} {}", 400),
        ("{}", "merge", "{'a':1}", 400),
        ("text", "add", "1", 409),
        ("", "add", "1", 409),
        ("1.5", "add", "1", 409),
        ("9223372036854775808", "add", "-1", 409),
        ("9223372036854775807", "add", "1", 409),
        ("-9223372036854775808", "add", "-1", 409),
        ("5", "add&min=0", "-6", 409),
        ("5", "add&max=10", "6", 409),
        ("text", "merge", "{}", 409),
        (r#"{"a":"#, "merge", r#"{"b":1}"#, 409),
    ] {
        let version = node.put(path, stored).await.is(200).version();
        let response = update(node, path, op, operand).await;
        assert_eq!(response.status, status, "{stored} with {op} {operand}: {}", response.text());
        response.problem(status);
        assert_eq!(node.get(path).await.says(stored).version(), version);
    }
    update(node, "/kv/updates/never", "add&min=0", "-1").await.problem(409);
    node.get("/kv/updates/never").await.problem(404);
}

#[tokio::test]
async fn results_have_a_bounded_size_and_depth() {
    let spec = Spec { nodes: 1, shards: 2, settings: "max_value = \"2MiB\"", ..Spec::both_roles() };
    let cluster = Cluster::start("update-bounds", spec).await;
    let node = cluster.any();
    node.put("/kv/long", vec![b'x'; (2 << 20) - 1]).await.is(200);
    update(node, "/kv/long", "append", "xx").await.problem(413);
    let version = update(node, "/kv/long", "append", "x").await.is(200).version();
    let ops =
        json!([{"op": "put", "key": "other", "value": ""}, {"op": "append", "key": "long", "value": "x"}]);
    node.post("/txn", &json!({"then": ops})).await.problem(413);
    node.get("/kv/other").await.problem(404);
    assert_eq!(statuses(&node.post("/batch", &ops).await.is(200).json()), [200, 413]);
    assert_eq!(node.head("/kv/long").await.is(200).version(), version);

    let object = |name: &str, bytes: usize| format!(r#"{{"{name}":"{}"}}"#, "x".repeat(bytes - 8));
    update(node, "/kv/json", "merge", object("a", (1 << 20) + 1)).await.problem(413);
    update(node, "/kv/json", "merge", nested(65)).await.problem(413);
    update(node, "/kv/json", "merge", nested(50_000)).await.problem(413);
    node.get("/kv/json").await.problem(404);
    update(node, "/kv/json", "merge", nested(64)).await.is(200);
    update(node, "/kv/json", "merge", object("a", 1 << 20)).await.is(200);
    update(node, "/kv/json", "merge", object("b", 8)).await.problem(413);
    assert_eq!(node.get("/kv/json").await.is(200).body.len(), 1 << 20);
    node.put("/kv/json", nested(65)).await.is(200);
    update(node, "/kv/json", "merge", r#"{"b":1}"#).await.problem(413);
}

#[tokio::test]
async fn only_a_new_cell_gets_a_ttl_and_a_type() {
    let node = Cluster::shared().await.any();
    for (op, new_type) in [("add", "text/plain"), ("append", "sent/type"), ("merge", "application/json")] {
        let send = async |path: &str, ttl: &str| {
            update(node, path, &format!("{op}{ttl}"), "1").header("content-type", "sent/type").await.is(200);
            let read = node.get(path).await.is(200);
            let ms = |left: &str| left.strip_suffix("ms").unwrap().parse::<u64>().unwrap();
            let hours = read.header("quoring-expires").map(|left| (ms(left) + 1_800_000) / 3_600_000);
            (read.header("content-type").unwrap().to_owned(), hours)
        };
        let path = |name: &str| format!("/kv/updates/{op}-{name}");
        assert_eq!(send(&path("brief"), "&ttl=2h").await, (new_type.into(), Some(2)));
        assert_eq!(send(&path("brief"), "&ttl=5h").await, (new_type.into(), Some(2)));
        assert_eq!(send(&path("brief"), "").await, (new_type.into(), Some(2)));
        assert_eq!(send(&path("lasting"), "").await, (new_type.into(), None));
        node.put(path("typed"), "1").header("content-type", "a/b").await.is(200);
        assert_eq!(send(&path("typed"), "&ttl=2h").await, ("a/b".into(), None));

        let expired = path("expired");
        node.put(format!("{expired}?ttl=1ms"), "no number").header("content-type", "a/b").await.is(200);
        eventually("a cell expires", HEAL, async || {
            (node.get(&expired).await.status == 404).then_some(()).ok_or_else(String::new)
        })
        .await;
        assert_eq!(send(&expired, "&ttl=3h").await, (new_type.into(), Some(3)));
        node.get(expired).await.says("1");
    }
}

#[tokio::test]
async fn conditions_hold_as_for_a_put() {
    let node = Cluster::shared().await.any();
    for op in ["add", "append", "merge"] {
        let path = format!("/kv/updates/if-{op}");
        let send = |name: &str, tag: &str| update(node, &path, op, "1").header(name, tag);
        send("if-match", "*").await.problem(412);
        let first = send("if-none-match", "*").await.is(200).version();
        let second = send("if-match", &format!("\"{first}\"")).await.is(200).version();
        for (name, tag) in [("if-match", format!("\"{first}\"")), ("if-none-match", "*".into())] {
            assert_eq!(send(name, &tag).await.is(412).version(), second);
        }
        assert_eq!(node.get(&path).await.is(200).version(), second);
    }
    // The condition is checked first.
    update(node, "/kv/updates/if-add", "add&max=0", "1").header("if-none-match", "*").await.problem(412);
}

#[tokio::test]
async fn a_repeat_counts_twice_unless_it_has_a_key() {
    let cluster = Cluster::shared().await;
    let (node, path) = (cluster.any(), "/kv/updates/once");
    let keyed = |node: Http, key: &str, op: &str, by: &'static str| {
        update(node, path, op, by).header("idempotency-key", key)
    };
    let version = keyed(node, "first", "add", "5").await.says("5").version();
    keyed(node, "refused", "add&min=0", "-6").await.problem(409);
    update(node, path, "add", "5").await.says("10");
    update(node, path, "add", "5").await.says("15");
    for node in cluster.each() {
        assert_eq!(keyed(node, "first", "add", "5").await.says("5").version(), version);
        keyed(node, "refused", "add&min=0", "-6").await.problem(409);
    }
    for (op, by) in [("add", "6"), ("append", "5"), ("merge", "5"), ("add&max=99", "5"), ("add&ttl=1h", "5")]
    {
        keyed(node, "first", op, by).await.problem(422);
    }
    for node in cluster.each() {
        keyed(node, "append", "append", "0").await.says("OK");
    }
    node.get(path).await.says("150");
}

#[tokio::test]
async fn batches_take_updates() {
    let node = Cluster::shared().await.any();
    let op = |column: &str, mut op: Value| {
        (op["table"], op["row"], op["column"]) = ("updates".into(), "batch".into(), column.into());
        op
    };
    let ops = json!([
        op("n", json!({"op": "add", "by": 5, "min": 0, "ttl": "1h"})),
        op("n", json!({"op": "add", "by": -2, "max": 3})),
        op("s", json!({"op": "append", "value": "x"})),
        op("s", json!({"op": "append", "base64": "/w=="})),
        op("j", json!({"op": "merge", "patch": {"a": 1, "b": null}})),
        op("n", json!({"op": "get"})),
        {"op": "add", "key": "updates/batch", "by": i64::MIN, "if_version": 0},
    ]);
    let batch = node.post("/batch", &ops).header("idempotency-key", "updates");
    let results = batch.clone().await.is(200).json();
    assert_eq!(statuses(&results), [200, 200, 200, 200, 200, 404, 200], "{results}");
    let version = &results[0]["version"];
    assert_eq!(results[0], json!({"status": 200, "version": version, "value": "5"}));
    assert_eq!(results[2], json!({"status": 200, "version": version}));
    assert_eq!([&results[1]["value"], &results[6]["value"]], ["3", "-9223372036854775808"]);
    assert_eq!(batch.await.is(200).json()[1], results[1]);
    let row = node.get("/data/updates/batch").await.is(200).json();
    let columns = &row["columns"];
    let values = [&columns["n"]["value"], &columns["s"]["base64"], &columns["j"]["value"]];
    assert_eq!(values, ["3", "eP8=", r#"{"a":1}"#]);
    assert!(columns["n"]["expires_at"].is_string() && columns["s"]["expires_at"].is_null(), "{row}");

    let ops = json!([
        op("s", json!({"op": "append", "value": "y"})),
        op("n", json!({"op": "add", "by": -4, "min": 0})),
        op("j", json!({"op": "delete"})),
        {"op": "add", "key": "updates/batch", "by": 8},
    ]);
    let results = node.post("/batch", &ops).await.is(200).json();
    assert_eq!(statuses(&results), [424, 409, 424, 200], "{results}");
    for bad in [
        json!({"op": "add"}),
        json!({"op": "add", "by": 1.5}),
        json!({"op": "add", "by": "x"}),
        json!({"op": "add", "by": u64::MAX}),
        json!({"op": "add", "by": 1, "value": "1"}),
        json!({"op": "append"}),
        json!({"op": "append", "value": "x", "base64": ""}),
        json!({"op": "append", "value": "x", "min": 0}),
        json!({"op": "merge"}),
        json!({"op": "put", "value": "x", "by": 1}),
    ] {
        let good = op("n", json!({"op": "add", "by": 1}));
        let problem = node.post("/batch", &json!([good, good, op("n", bad)])).await.problem(400);
        assert!(problem["detail"].as_str().unwrap().contains('2'), "the index is not named: {problem}");
    }
    assert_eq!(node.get("/data/updates/batch").await.is(200).json(), row);

    // A patch keeps its digits, and may be `null`.
    for patch in [r#"{"b":1.10,"a":123456789012345678901234567890}"#, "null"] {
        let body = format!(r#"[{{"op": "merge", "key": "updates/digits", "patch": {patch}}}]"#);
        assert_eq!(statuses(&node.call("POST", "/batch").body(body).await.is(200).json()), [200]);
        node.get("/kv/updates/digits").await.says(patch);
    }
}
