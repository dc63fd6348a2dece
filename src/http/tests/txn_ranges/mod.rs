//! Lists and conditions on ranges in `POST /txn`, from socket to model and back.

mod whole_rows;

use quoring_api::{
    command,
    format::ClusterVersion,
    ids::Position,
    transaction::{Step, TxnId},
};
use serde_json::json;

use super::{
    auth::locked,
    txn::{member, ordered},
    *,
};

const KEYS: [&str; 8] = ["0", "r", "r/1", "r/3", "r/5", "r/7/é", "r0", "é"];

/// Returns servers with the [`KEYS`]: one with a single shard, and one with four for each partitioner.
async fn layouts() -> Vec<Server> {
    use Partitioner::{Crc32, Md5, Ordered, Xxh3};
    let mut servers = Vec::new();
    for (partitioner, shards) in [(Xxh3, 1), (Xxh3, 4), (Md5, 4), (Crc32, 4), (Ordered, 4)] {
        let server = Server::over(Model::new(partitioner, &QUARTERS[..shards])).await;
        server.model.build_indexes();
        server.post("/batch", &json!(KEYS.map(put)).to_string()).await.ok();
        servers.push(server);
    }
    servers
}

fn put(key: &str) -> Value {
    json!({ "op": "put", "key": key, "value": "v" })
}

fn delete(key: &str) -> Value {
    json!({ "op": "delete", "key": key })
}

fn with(object: &Value, name: &str, value: impl Into<Value>) -> Value {
    let mut object = object.clone();
    object[name] = value.into();
    object
}

fn list(range: &Value) -> Value {
    with(range, "op", "list")
}

fn names(listed: &Value) -> Vec<&str> {
    listed["keys"].as_array().unwrap().iter().map(|item| item["key"].as_str().unwrap()).collect()
}

impl Server {
    /// Sends items alone, as a snapshot, and then beside a write, which takes locks. The answers must agree.
    async fn both_ways(&self, conditions: &[Value], ops: &[Value]) -> Response {
        let read = self.txn(json!({ "if": conditions, "then": ops })).await;
        let count = json!({ "op": "add", "table": "other", "row": "a", "column": "c", "by": 1 });
        let before = self.get("/data/other/a/c").await;
        let written = self.txn(json!({ "if": conditions, "then": ([ops, &[count]].concat()) })).await;
        assert_eq!(read.status, written.status, "{conditions:?} {ops:?}: {:.300}", written.text());
        let is_applied = self.get("/data/other/a/c").await.header("etag") != before.header("etag");
        assert_eq!(is_applied, written.status == 200);
        let (first, second) = (read.json(), written.json());
        assert_eq!(first["failed"], second["failed"]);
        (0..ops.len()).for_each(|index| assert_eq!(first["results"][index], second["results"][index]));
        read
    }

    async fn listed(&self, range: &Value) -> Value {
        self.both_ways(&[], &[list(range)]).await.ok().json()["results"][0].take()
    }

    /// Returns the condition that a range stays as it is now.
    async fn unchanged(&self, range: &Value) -> Value {
        with(range, "digest", self.listed(range).await["digest"].take())
    }

    async fn holds(&self, condition: &Value) -> bool {
        let response = self.both_ways(&[json!({ "key": "no", "version": 0 }), condition.clone()], &[]).await;
        if response.status != 200 {
            assert_eq!(response.problem(412)["failed"], json!({ "in": "if", "index": 1 }));
        }
        response.status == 200
    }

    async fn apply(&self, op: &Value) {
        assert_eq!(member(&self.txn(json!({ "then": [op] })).await, "status"), json!([200]));
    }
}

#[tokio::test]
async fn a_list_keeps_its_bounds_order_and_limit() {
    for server in layouts().await {
        for (range, wanted, more) in [
            (json!({}), &KEYS[..], false),
            (json!({ "prefix": "", "from": "", "to": "", "order": "name" }), &KEYS, false),
            (json!({ "prefix": "r/" }), &KEYS[2..6], false),
            (json!({ "from": "r/3", "to": "r0" }), &KEYS[3..6], false),
            (json!({ "prefix": "r/", "from": "r/3\0", "to": "z" }), &KEYS[4..6], false),
            (json!({ "prefix": "r/", "limit": 2 }), &KEYS[2..4], true),
            (json!({ "prefix": "r/", "limit": 4 }), &KEYS[2..6], true),
            (json!({ "prefix": "r/", "limit": 5 }), &KEYS[2..6], false),
            (json!({ "reverse": true, "limit": 3 }), &["é", "r0", "r/7/é"], true),
            (json!({ "reverse": true, "to": "r/1" }), &["r", "0"], false),
            (json!({ "after": "r/3" }), &KEYS[4..], false),
            (json!({ "after": "", "prefix": "r/" }), &KEYS[2..6], false),
            (json!({ "after": "r", "from": "r/3", "limit": 1 }), &KEYS[3..4], true),
            (json!({ "after": "r/3", "reverse": true, "prefix": "r" }), &["r/1", "r"], false),
            (json!({ "after": "r0", "prefix": "r/" }), &[], false),
            (json!({ "prefix": "none" }), &[], false),
            (json!({ "from": "é", "to": "0" }), &[], false),
            (json!({ "prefix": "r/", "from": "é" }), &[], false),
        ] {
            let listed = server.listed(&range).await;
            assert_eq!((&names(&listed)[..], &listed["more"]), (wanted, &json!(more)), "{range}");
        }
    }
}

#[tokio::test]
async fn keys_and_rows_look_as_in_a_plain_list() {
    let server = ordered().await;
    let columns = br#"{"value": {"base64": "/w==", "content_type": "a/b"}, "extra": "x"}"#;
    for (row, columns) in [("0?ttl=1h", &columns[..]), ("1", br#"{"extra": "x"}"#), ("a", columns)] {
        server.send("PATCH", &format!("/data/kv/{row}"), &[], columns).await.ok();
    }
    for (range, path, items) in [(json!({}), "/kv", "keys"), (json!({ "table": "kv" }), "/data/kv", "rows")] {
        let range = with(&range, "limit", 2);
        let digest = server.listed(&range).await["digest"].take();
        for (range, values) in [(with(&range, "values", false), false), (range, true)] {
            let plain = server.get(&format!("{path}?order=name&limit=2&values={values}")).await.ok().json();
            let wanted = json!({ "status": 200, items: plain[items], "digest": digest, "more": true });
            assert_eq!(server.listed(&range).await, wanted);
        }
    }
    assert_eq!(server.listed(&json!({ "table": "none" })).await["rows"], json!([]));

    let (keys, rows) =
        (server.unchanged(&json!({})).await, server.unchanged(&json!({ "table": "kv" })).await);
    server.delete("/data/kv/a/extra").await.ok();
    assert_eq!((server.holds(&keys).await, server.holds(&rows).await), (true, false));
}

#[tokio::test]
async fn lists_see_the_state_before_and_items_keep_their_indexes() {
    for server in layouts().await {
        let all = list(&json!({ "prefix": "r/" }));
        let ops = json!([put("r/2"), all, delete("r/1"), { "op": "get", "key": "r/2" }, all]);
        let applied = server.txn(json!({ "if": [{ "prefix": "r/2", "exists": false }], "then": ops })).await;
        assert_eq!(member(&applied, "status"), json!([200, 200, 200, 404, 200]));
        for index in [1, 4] {
            assert_eq!(names(&applied.json()["results"][index]), KEYS[2..6]);
        }
        assert_eq!(names(&server.listed(&all).await), ["r/2", "r/3", "r/5", "r/7/é"]);

        let (holds, fails) =
            (json!({ "prefix": "r/", "exists": true }), json!({ "key": "no", "exists": true }));
        let refused = server.both_ways(&[holds, fails], &[]).await.problem(412);
        assert_eq!(refused["failed"], json!({ "in": "if", "index": 1 }));
        let refused = server.txn(json!({ "then": [all, { "op": "add", "key": "r", "by": 1 }] })).await;
        assert_eq!(refused.problem(409)["failed"], json!({ "in": "then", "index": 1 }));
    }
}

#[tokio::test]
async fn a_digest_depends_on_exactly_what_its_list_has_read() {
    let whole = json!({ "prefix": "r/" });
    let (first, uncut) = (with(&whole, "limit", 2), with(&whole, "limit", 99));
    let last = with(&first, "reverse", true);
    for server in layouts().await {
        for (range, change, holds) in [
            (&first, put("r/3\0"), true),
            (&first, put("r/3"), false),
            (&first, put("r/2"), false),
            (&first, put("r/"), false),
            (&last, put("r/4"), true),
            (&last, delete("r/5"), false),
            (&last, put("r/8"), false),
            (&uncut, put("r/9"), false),
            (&whole, put("r0"), true),
            (&whole, json!({ "op": "touch", "key": "r/1", "ttl": "1h" }), true),
            (&whole, delete("r/1"), false),
        ] {
            let digest = server.listed(range).await["digest"].take();
            server.apply(&change).await;
            assert_eq!(server.holds(&with(&whole, "digest", digest)).await, holds, "{range} {change}");
        }
    }
}

#[tokio::test]
async fn a_condition_covers_only_the_names_after_its_start() {
    let (later, earlier) =
        (json!({ "prefix": "r/", "after": "r/3" }), json!({ "after": "r/3", "reverse": true }));
    let server = ordered().await;
    let conditions = [server.unchanged(&later).await, server.unchanged(&earlier).await];
    for (key, holds) in [("r/3", [true, true]), ("r/4", [false, true]), ("r/2", [false, false])] {
        server.apply(&put(key)).await;
        for ((condition, range), holds) in conditions.iter().zip([&later, &earlier]).zip(holds) {
            assert_eq!(server.holds(condition).await, holds, "{key} {range}");
            assert_eq!(server.holds(&with(range, "exists", false)).await, holds, "{key} {range}");
        }
    }
}

#[tokio::test]
async fn a_digest_belongs_to_its_table_and_bounds() {
    let server = ordered().await;
    let empty = server.unchanged(&json!({ "prefix": "r/" })).await;
    for (name, value) in [("table", "t"), ("prefix", "s/"), ("from", "r/1"), ("to", "r/1")] {
        assert!(!server.holds(&with(&empty, name, value)).await, "{name}");
    }
    let ignored = json!({ "prefix": "r/", "limit": 1, "reverse": true, "order": "name", "values": false });
    assert!(server.holds(&with(&ignored, "digest", empty["digest"].clone())).await);
}

#[tokio::test]
async fn a_digest_outlasts_a_split_of_its_range() {
    for server in layouts().await {
        let whole = json!({ "prefix": "r/" });
        let conditions = [server.unchanged(&whole).await, server.unchanged(&with(&whole, "limit", 3)).await];
        let listed = server.listed(&whole).await;
        server.model.part(server.model.locate("r/3").unwrap().position.0);
        for _ in ["without the new shard's index", "with it"] {
            server.txn(json!({ "if": conditions, "then": [put("r")] })).await.ok();
            server.both_ways(&conditions, &[]).await.ok();
            assert_eq!(server.listed(&whole).await, listed);
            server.model.build_indexes();
        }
        server.apply(&put("r/3")).await;
        assert!(!server.holds(&conditions[0]).await && !server.holds(&conditions[1]).await);
    }
}

#[tokio::test]
async fn a_range_exists_until_its_last_cell_expires() {
    for server in layouts().await {
        server.put("/kv/s/1?ttl=10s", b"").await.ok();
        server.put("/data/t/r/c?ttl=10s", b"").await.ok();
        let ranges = [json!({ "prefix": "s/" }), json!({ "table": "t" })];
        let unchanged = server.unchanged(&ranges[0]).await;
        for is_live in [true, false] {
            for range in &ranges {
                assert_eq!(server.holds(&with(range, "exists", true)).await, is_live, "{range}");
                assert_eq!(server.holds(&with(range, "exists", false)).await, !is_live, "{range}");
            }
            assert_eq!(server.holds(&unchanged).await, is_live);
            let first = server.listed(&json!({ "from": "s", "limit": 1 })).await;
            assert_eq!(names(&first), [if is_live { "s/1" } else { "é" }]);
            server.model.advance_ms(11_000);
        }
        assert!(server.holds(&json!({ "prefix": "", "exists": true })).await);
    }
}

#[tokio::test]
async fn a_malformed_range_is_refused_and_named() {
    let server = ordered().await;
    let range = json!({ "prefix": "r/" });
    let (unchanged, empty) = (server.unchanged(&range).await, with(&range, "exists", false));
    let (proposals, long) = (server.model.proposals(), "x".repeat(1_025));
    let mut ops = vec![with(&delete("r"), "prefix", "r"), with(&put("r"), "limit", 1)];
    let mut conditions = vec![
        range.clone(),
        json!({ "exists": false }),
        json!({ "key": "r", "digest": unchanged["digest"] }),
        json!({ "key": "r", "exists": false, "limit": 1 }),
        with(&unchanged, "exists", true),
    ];
    conditions
        .extend([json!(""), json!("AAAA"), json!("é"), json!(null)].map(|bad| with(&range, "digest", bad)));
    let members = json!([
        ["cursor", "a"],
        ["delimiter", "/"],
        ["count", true],
        ["order", "ring"],
        ["limit", 0],
        ["limit", 10_001],
        ["reverse", "yes"],
        ["table", ""],
        ["table", long],
        ["prefix", long],
        ["prefix", null],
        ["key", "k"],
        ["row", "r"],
        ["column", "c"],
        ["value", "v"],
        ["version", 1],
        ["if_version", 1],
        ["ttl", "1s"],
        ["lease", "00"],
    ]);
    for (name, value) in serde_json::from_value::<Vec<(String, Value)>>(members).unwrap() {
        conditions.extend([&unchanged, &empty].map(|good| with(good, &name, value.clone())));
        ops.push(with(&list(&range), &name, value));
    }
    for (clause, good, items) in [("if", empty, conditions), ("then", list(&range), ops)] {
        for bad in items {
            let response = server.txn(json!({ clause: [good, bad] })).await;
            assert!(response.text().contains(&format!(" 1 of '{clause}'")), "{bad}: {}", response.text());
            response.problem(400);
        }
    }
    server.post("/batch", &json!([put("r"), list(&range)]).to_string()).await.problem(400);
    server.model.set(|settings| settings.version = ClusterVersion::SERVED_TIME);
    server.txn(json!({ "if": [unchanged] })).await.problem(409);
    server.txn(json!({ "then": [list(&range)] })).await.problem(409);
    assert_eq!(server.model.proposals(), proposals);
}

#[tokio::test]
async fn a_list_can_continue_behind_the_longest_name() {
    let (server, name) = (ordered().await, "a".repeat(1_024));
    server.txn(json!({ "then": [put(&name), put("b")] })).await.ok();
    assert!(server.holds(&server.unchanged(&json!({ "limit": 1 })).await).await);
    assert_eq!(names(&server.listed(&json!({ "from": format!("{name}\0") })).await), ["b"]);
}

#[tokio::test]
async fn ranges_and_their_cells_are_counted_together() {
    let server = ordered().await;
    let columns: Value = (0..50).map(|column| (column.to_string(), "")).collect();
    for row in ["0", "a"] {
        server.send("PATCH", &format!("/data/t/{row}"), &[], columns.to_string().as_bytes()).await.ok();
    }
    let range = json!({ "table": "t" });
    let send = async |lists| {
        server.both_ways(&vec![server.unchanged(&range).await; 99], &vec![list(&range); lists]).await
    };
    send(1).await.ok();
    send(2).await.problem(400);
    server.put("/data/t/b/c", b"").await.ok();
    send(1).await.problem(413);
}

#[tokio::test]
async fn only_the_values_that_a_list_returns_count_as_its_bytes() {
    for starts in [&QUARTERS[..1], &QUARTERS] {
        let server = Server::over(Model::new(Partitioner::Xxh3, starts)).await;
        server.model.build_indexes();
        server.model.set(|settings| settings.max_value_bytes = 8 << 20);
        server.put("/kv/a", b"small").await.ok();
        for (key, mib) in [("b", 2), ("c", 2), ("d", 5)] {
            server.put(&format!("/kv/{key}"), &vec![b'x'; mib << 20]).await.ok();
        }
        for range in [json!({}), json!({ "limit": 3 }), json!({ "limit": 1, "reverse": true })] {
            server.both_ways(&[], &[list(&range)]).await.problem(413);
        }
        assert_eq!(names(&server.listed(&json!({ "limit": 1 })).await), ["a"]);
        let unchanged = server.unchanged(&json!({ "values": false })).await;
        assert!(server.holds(&with(&unchanged, "values", true)).await);
        assert!(server.holds(&json!({ "from": "d", "exists": true })).await);
    }
}

#[tokio::test]
async fn an_unavailable_shard_blocks_only_its_own_ranges() {
    let server = ordered().await;
    server.model.fail(4, Error::Unavailable("down".into()));
    server.both_ways(&[], &[list(&json!({}))]).await.problem(503);
    server.put("/kv/0", b"").await.ok();
    assert_eq!(names(&server.listed(&json!({ "to": "z" })).await), ["0"]);
}

#[tokio::test]
async fn a_token_must_cover_every_possible_name() {
    let server = locked().await;
    let rights = json!([
        { "table": "kv", "rows": "r/*", "can": ["read", "list"] },
        { "table": "kv", "rows": "one", "can": ["read", "list"] },
        { "table": "kv", "rows": "read/*", "can": ["read"] },
        { "table": "kv", "rows": "list/*", "can": ["list"] },
    ]);
    let secret = server.token("narrow", rights).await;
    for (range, status) in [
        (json!({ "prefix": "r/" }), 200),
        (json!({ "table": "kv", "prefix": "r/7/" }), 200),
        (json!({ "from": "r/", "to": "r0" }), 200),
        (json!({ "from": "r/", "to": "r0\0" }), 403),
        (json!({ "from": "r/" }), 403),
        (json!({ "prefix": "r" }), 403),
        (json!({ "prefix": "one" }), 403),
        (json!({ "prefix": "read/" }), 403),
        (json!({ "prefix": "list/" }), 403),
        (json!({ "table": "t", "prefix": "r/" }), 403),
    ] {
        for body in [json!({ "then": [list(&range)] }), json!({ "if": [with(&range, "exists", false)] })] {
            assert_eq!(server.ask(&secret, "POST /txn", &body.to_string()).await.status, status, "{body}");
        }
    }
}

#[tokio::test]
async fn a_retry_gets_the_first_lists_or_the_first_refusal() {
    for server in layouts().await {
        for prefer in ["handling=strict", "random-key"] {
            let send = async |key: &str, body: &Value| {
                let headers = [("idempotency-key", &*format!("{key} {prefer}")), ("prefer", prefer)];
                server.send("POST", "/txn", &headers, body.to_string().as_bytes()).await
            };
            let range = json!({ "prefix": "r/" });
            let read = json!({ "then": [list(&range), list(&with(&range, "limit", 2))] });
            let book = json!({ "if": [server.unchanged(&range).await], "then": [list(&range), put("r/2")] });
            let (listed, booked) = (send("read", &read).await.ok(), send("book", &book).await.ok());
            assert_eq!(send("read", &read).await.text(), listed.text());
            assert_eq!(send("book", &book).await.text(), booked.text());
            let late = send("late", &book).await.problem(412);
            // The condition holds again.
            server.apply(&delete("r/2")).await;
            assert_eq!(send("late", &book).await.problem(412), late);
            assert_eq!(send("book", &book).await.text(), booked.text());
            server.get("/kv/r/2").await.problem(404);
        }
    }
}

/// Prepares a put in the name of a gateway that stalls, and returns the step that commits it.
async fn pending_insert(server: &Server, row: &str) -> Step {
    let id = TxnId { home: Position(u64::MAX), stamp: 1, nonce: 1 };
    let value = command::Value { bytes: "v".into(), content_type: None, ttl_ms: None };
    let action = command::Action::Put { column: "value".into(), value };
    let op = command::RowOp { table: "kv".into(), action, condition: command::Condition::Always };
    let prepare =
        Step::Prepare { id, writes: vec![command::Write { row: row.into(), ops: vec![op] }], age_ms: None };
    server.model.propose_step(prepare, Default::default(), tokio::time::Instant::now()).await.unwrap();
    Step::Resolve { id, rows: vec![row.into()], is_committed: true }
}

#[tokio::test]
async fn a_cut_list_passes_an_intent_behind_its_last_item() {
    for server in layouts().await {
        pending_insert(&server, "r/4").await;
        assert_eq!(names(&server.listed(&json!({ "prefix": "r/", "limit": 2 })).await), ["r/1", "r/3"]);
        assert_eq!(
            names(&server.listed(&json!({ "prefix": "r/", "limit": 1, "reverse": true })).await),
            ["r/7/é"]
        );
        assert!(server.holds(&json!({ "prefix": "r/", "exists": true })).await);
        // The replica that guesses the cut still has a head that is gone.
        server.apply(&put("r/2")).await;
        server.model.lag();
        server.apply(&delete("r/1")).await;
        assert_eq!(names(&server.listed(&json!({ "prefix": "r/", "limit": 1 })).await), ["r/2"]);
    }
}

#[tokio::test]
async fn a_range_that_waits_for_a_shard_holds_no_later_one_and_reads_those_again() {
    let server = layouts().await.pop().unwrap();
    // The transaction waits for this row in the first shard, and has its range in the second and later ones.
    let (resolve, before) = (pending_insert(&server, "1").await, server.model.proposals());
    let writer = async {
        // Three prepares go out at once, and the fourth one waits.
        while server.model.proposals() < before + 4 {
            tokio::task::yield_now().await;
        }
        server.put("/kv/s", b"v").await.ok();
        server.model.propose_step(resolve, Default::default(), tokio::time::Instant::now()).await.unwrap();
    };
    let reader = server.txn(json!({ "then": [list(&json!({ "from": "r0" })), put("1")] }));
    let both =
        tokio::time::timeout(std::time::Duration::from_secs(60), async { tokio::join!(reader, writer) });
    assert_eq!(names(&both.await.unwrap().0.ok().json()["results"][0]), ["r0", "s", "é"]);
}
