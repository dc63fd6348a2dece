//! Whole rows in `POST /txn` and `POST /batch`.

use super::{super::auth::ROOT, *};

fn row(name: &str) -> Value {
    json!({ "table": "t", "row": name })
}

fn on_row(op: &str, name: &str) -> Value {
    with(&row(name), "op", op)
}

fn on_cell(op: &str, name: &str, column: &str) -> Value {
    with(&on_row(op, name), "column", column)
}

fn set(name: &str, column: &str) -> Value {
    with(&on_cell("put", name, column), "value", "1")
}

fn columns(got: &Value) -> Vec<&str> {
    got["columns"].as_object().into_iter().flatten().map(|(name, _)| name.as_str()).collect()
}

fn statuses(results: &Value) -> Vec<u64> {
    results.as_array().unwrap().iter().map(|result| result["status"].as_u64().unwrap()).collect()
}

impl Server {
    async fn whole(&self, name: &str) -> Value {
        self.both_ways(&[], &[on_row("get", name)]).await.ok().json()["results"][0].take()
    }

    async fn row_unchanged(&self, name: &str) -> Value {
        with(&row(name), "digest", self.whole(name).await["digest"].take())
    }

    /// Returns the results of operations in a batch or a transaction.
    async fn results(&self, route: &str, ops: Value) -> Value {
        match route {
            "/txn" => self.txn(json!({ "then": ops })).await.ok().json()["results"].take(),
            _ => self.post(route, &ops.to_string()).await.ok().json(),
        }
    }
}

#[tokio::test]
async fn a_row_is_read_as_a_list_shows_it() {
    for server in layouts().await {
        let ops =
            json!([set("ann", "a"), with(&set("ann", "b"), "ttl", "1h"), set("ann\0", "c"), set("an", "d")]);
        server.results("/batch", ops).await;
        for values in [true, false] {
            let listed =
                server.listed(&json!({ "table": "t", "from": "ann", "to": "ann\0", "values": values })).await;
            let wanted =
                json!({ "status": 200, "columns": listed["rows"][0]["columns"], "digest": listed["digest"] });
            assert_eq!((columns(&wanted), wanted["columns"]["a"]["value"] == "1"), (vec!["a", "b"], values));
            for route in ["/txn", "/batch"] {
                let gets = json!([on_row("get", "nobody"), with(&on_row("get", "ann"), "values", values)]);
                let results = server.results(route, gets).await;
                assert_eq!((&results[0]["status"], &results[1]), (&json!(404), &wanted));
            }
        }
    }
}

#[tokio::test]
async fn any_change_of_a_column_changes_the_digest() {
    for server in layouts().await {
        assert!(server.holds(&with(&row("ann"), "exists", false)).await);
        assert!(!server.holds(&with(&row("ann"), "exists", true)).await);
        server.apply(&set("ann", "a")).await;
        assert!(server.holds(&with(&row("ann"), "exists", true)).await);
        for (change, holds) in [
            (set("ann", "b"), false),
            (set("ann", "b"), false),
            (set("ann\0", "b"), true),
            (with(&set("ann", "c"), "table", "other"), true),
            (on_cell("delete", "ann", "b"), false),
            (with(&on_cell("touch", "ann", "a"), "ttl", "10s"), true),
        ] {
            let unchanged = server.row_unchanged("ann").await;
            server.results("/batch", json!([change])).await;
            assert_eq!(server.holds(&unchanged).await, holds, "{change}");
        }
        let unchanged = server.row_unchanged("ann").await;
        assert!(!server.holds(&with(&unchanged, "row", "bob")).await);
        server.model.advance_ms(11_000);
        assert!(!server.holds(&unchanged).await);
        assert_eq!(statuses(&server.results("/txn", json!([on_row("delete", "ann")])).await), [404]);
    }
}

#[tokio::test]
async fn a_deletion_has_its_place_among_the_writes() {
    for server in layouts().await {
        for route in ["/txn", "/batch"] {
            let elsewhere = with(&set("ann", "a"), "table", "other");
            server
                .results(route, json!([set("ann", "old"), set("ann", "n"), set("ann", "t"), elsewhere]))
                .await;
            let add = with(&on_cell("add", "ann", "n"), "by", 5);
            let touch = with(&on_cell("touch", "ann", "t"), "ttl", "1h");
            let (delete, get) = (on_row("delete", "ann"), on_row("get", "ann"));
            let ops = json!([
                set("ann", "early"),
                add,
                touch,
                delete,
                delete,
                touch,
                add,
                set("ann", "late"),
                get,
                on_cell("get", "ann", "old"),
                set("bob", "a"),
                on_row("delete", "bob"),
                on_row("delete", "cy"),
            ]);
            let results = server.results(route, ops).await;
            assert_eq!(statuses(&results), [200, 200, 200, 200, 404, 404, 200, 200, 200, 200, 200, 200, 404]);
            assert_eq!([&results[1]["value"], &results[6]["value"]], ["6", "5"]);
            assert_eq!(columns(&results[8]), ["n", "old", "t"]);
            assert_eq!(columns(&server.whole("ann").await), ["late", "n"]);
            assert_eq!(server.whole("bob").await["status"], 404);
            server.get("/data/other/ann/a").await.ok();
            assert_eq!(statuses(&server.results(route, json!([delete, delete])).await), [200, 404]);
        }
    }
}

#[tokio::test]
async fn a_failed_condition_stops_its_row_in_a_batch_and_all_of_a_transaction() {
    for server in layouts().await {
        server.results("/batch", json!([set("ann", "a"), set("bob", "a"), set("cy", "a")])).await;
        let (old, current) =
            (server.whole("ann").await["digest"].take(), server.whole("bob").await["digest"].take());
        server.apply(&set("ann", "b")).await;
        let ops = json!([
            set("ann", "c"),
            with(&on_row("delete", "ann"), "if_digest", old),
            with(&on_row("delete", "bob"), "if_digest", current),
            on_row("delete", "cy"),
            with(&set("cy", "a"), "if_version", 0),
            with(&on_row("get", "dan"), "if_exists", true),
            with(&on_row("get", "eve"), "if_exists", false),
            set("eve", "a"),
            put("plain"),
        ]);
        let refused = server.txn(json!({ "then": ops.as_array().unwrap()[..4] })).await.problem(412);
        assert_eq!(refused["failed"], json!({ "in": "then", "index": 1 }));
        let results = server.results("/batch", ops).await;
        assert_eq!(statuses(&results), [424, 412, 200, 424, 412, 412, 404, 200, 200]);
        assert!(results[4]["version"].is_u64(), "{results}");
        let rows = server
            .results("/batch", json!(["ann", "bob", "cy", "eve"].map(|name| on_row("get", name))))
            .await;
        assert_eq!([0, 1, 2, 3].map(|at| columns(&rows[at])), [&["a", "b"][..], &[], &["a"], &["a"]]);
    }
}

#[tokio::test]
async fn a_row_needs_only_its_own_shard() {
    for (_, partitioner) in Partitioner::NAMES {
        // No shard has a name index, and the row is large enough for a preview.
        let server = Server::over(Model::new(partitioner, &QUARTERS)).await;
        let large = |column| with(&set("ann", column), "value", "x".repeat(60_000));
        server.results("/batch", json!([large("a"), large("b")])).await;
        let own = server.model.locate("ann").unwrap().group.0;
        let down = || Error::Unavailable("down".into());
        (1..=4).filter(|group| *group != own).for_each(|group| server.model.fail(group, down()));
        let one_name = list(&json!({ "table": "t", "from": "ann", "to": "ann\0" }));
        let read = server.results("/txn", json!([on_row("get", "ann"), one_name])).await;
        assert_eq!(server.results("/txn", json!([one_name])).await[0], read[1]);
        let body = json!({
            "if": [with(&row("ann"), "digest", read[0]["digest"].clone())],
            "then": [on_row("delete", "ann"), set("ann", "c")],
        });
        let (headers, before) =
            ([("idempotency-key", "k"), ("prefer", "random-key")], server.model.proposals());
        server.send("POST", "/txn", &headers, body.to_string().as_bytes()).await.ok();
        assert_eq!(server.model.proposals(), before + 1);
        let results = server.results("/batch", json!(KEYS.map(|name| on_row("get", name)))).await;
        let is_up = |name| server.model.locate(name).unwrap().group.0 == own;
        assert_eq!(statuses(&results), KEYS.map(|name| if is_up(name) { 404 } else { 503 }));
    }
}

#[tokio::test]
async fn a_range_of_one_name_needs_only_its_own_shard_under_the_old_rules_too() {
    for version in [ClusterVersion::BIRTHS, ClusterVersion::WHOLE_ROWS] {
        let server = Server::start().await;
        server.model.set(|settings| settings.version = version);
        server.send("PATCH", "/data/kv/ann", &[], br#"{"value": "v", "other": "w"}"#).await.ok();
        let (own, down) = (server.model.locate("ann").unwrap().group.0, Error::Unavailable("down".into()));
        (1..=4).filter(|group| *group != own).for_each(|group| server.model.fail(group, down.clone()));
        let key = json!({ "from": "ann", "to": "ann\0" });
        let ranges = [with(&key, "table", "kv"), key];
        let read = server.results("/txn", json!(ranges.each_ref().map(list))).await;
        assert_eq!((columns(&read[0]["rows"][0]), names(&read[1])), (vec!["other", "value"], vec!["ann"]));
        let unchanged = [0, 1].map(|at| with(&ranges[at], "digest", read[at]["digest"].clone()));
        for status in [200, 412] {
            assert_eq!(server.txn(json!({ "if": unchanged, "then": [put("ann")] })).await.status, status);
        }
    }
}

#[tokio::test]
async fn a_retry_gets_the_first_row_and_deletes_no_new_one() {
    for server in layouts().await {
        let ops =
            json!([on_row("get", "ann"), on_row("delete", "ann"), on_row("delete", "bob"), set("cy", "a")]);
        for (route, body) in [("/batch", ops.clone()), ("/txn", json!({ "then": ops }))] {
            let send = async |body: &Value| {
                server.send("POST", route, &[("idempotency-key", "k")], body.to_string().as_bytes()).await
            };
            server.results("/batch", json!([set("ann", "a"), set("bob", "a")])).await;
            let first = send(&body).await.ok();
            server.results("/batch", json!([set("ann", "b"), set("bob", "b")])).await;
            if route == "/txn" {
                server.model.part(server.model.locate("ann").unwrap().position.0);
            }
            assert_eq!(send(&body).await.text(), first.text());
            for name in ["ann", "bob"] {
                assert_eq!(columns(&server.whole(name).await), ["b"]);
            }
        }
    }
}

#[tokio::test]
async fn a_range_of_one_name_keeps_the_home_at_which_a_release_looks_for_its_record() {
    for (server, is_home_elsewhere) in [(ordered().await, false), (Server::start().await, true)] {
        let name = KEYS.into_iter().find(|name| server.model.locate(name).unwrap().group.0 != 4).unwrap();
        server.model.fail(4, Error::Unavailable("down".into()));
        let absent = json!({ "table": "t", "from": name, "to": format!("{name}\0"), "exists": false });
        let body = json!({ "if": [absent], "then": [set(name, "a")] }).to_string();
        let headers = [("idempotency-key", "k"), ("prefer", "random-key")];
        let response = server.send("POST", "/txn", &headers, body.as_bytes()).await;
        assert_eq!(response.status, if is_home_elsewhere { 503 } else { 200 });
    }
}

#[tokio::test]
async fn a_row_waits_for_a_column_that_another_transaction_inserts() {
    let server = ordered().await;
    let resolve = pending_insert(&server, "ann").await;
    let (before, whole) = (server.model.proposals(), json!({ "op": "get", "table": "kv", "row": "ann" }));
    let writer = async {
        while server.model.proposals() == before {
            tokio::task::yield_now().await;
        }
        server.model.propose_step(resolve, Default::default(), Instant::now()).await.unwrap();
    };
    let (read, ()) = tokio::join!(server.results("/txn", json!([whole])), writer);
    assert_eq!(columns(&read[0]), ["value"]);
}

#[tokio::test]
async fn watches_and_leases_see_a_deletion_as_that_of_each_cell() {
    let server = ordered().await;
    let lease = server.post("/leases?ttl=1h", "").await.json()["id"].as_str().unwrap().to_owned();
    let leased = |column| with(&set("ann", column), "lease", &*lease);
    server.results("/txn", json!([leased("a"), set("ann", "b")])).await;
    assert_eq!(server.whole("ann").await["columns"]["a"]["lease"]["id"], lease);
    let position = server.get("/watch/t").await.json()["position"].as_str().unwrap().to_owned();
    let ops = json!([leased("c"), on_row("delete", "ann"), set("ann", "c"), leased("d")]);
    server.results("/txn", ops).await;
    assert_eq!(columns(&server.whole("ann").await), ["c", "d"]);
    let polled = server.get(&format!("/watch/t?wait=5s&after={position}")).await.ok().json();
    let event = |it: &Value| format!("{} {}", it["event"].as_str().unwrap(), it["column"].as_str().unwrap());
    let events: Vec<_> = polled["events"].as_array().unwrap().iter().map(event).collect();
    assert_eq!(events, ["delete a", "delete b", "put c", "put d"]);
    server.apply(&set("ann", "a")).await;
    server.delete(&format!("/leases/{lease}")).await.ok();
    assert_eq!(columns(&server.whole("ann").await), ["a", "c"]);
}

#[tokio::test]
async fn a_deletion_makes_room_in_a_quota_for_the_puts_of_its_row() {
    let server = locked().await;
    let secret = server.token("small", json!([{ "table": "t", "can": ["read", "list", "write"] }])).await;
    server.ask(ROOT, "PUT /auth/tokens/small/limits", r#"{"stored_bytes":1000}"#).await.ok();
    let large = |column| with(&set("ann", column), "value", "x".repeat(800));
    for (ops, wanted) in [
        (json!([large("a")]), &[200][..]),
        (json!([large("b")]), &[507]),
        (json!([on_row("delete", "ann"), large("b")]), &[200, 200]),
    ] {
        assert_eq!(statuses(&server.ask(&secret, "POST /batch", &ops.to_string()).await.ok().json()), wanted);
    }
}

#[tokio::test]
async fn a_row_has_the_limits_of_a_range() {
    let server = ordered().await;
    let most: Value = (0..10_000).map(|column| (column.to_string(), "")).collect();
    server.send("PATCH", "/data/t/ann", &[], most.to_string().as_bytes()).await.ok();
    let (get, delete) = (on_row("get", "ann"), on_row("delete", "ann"));
    assert_eq!(columns(&server.results("/txn", json!([get])).await[0]).len(), 10_000);
    server.apply(&set("ann", "more")).await;
    for op in [&get, &delete] {
        server.txn(json!({ "then": [op] })).await.problem(413);
    }
    server.txn(json!({ "then": vec![on_row("get", "bob"); 101] })).await.problem(400);
    let mut gets: Vec<_> = (0..200).map(|name| on_row("get", &name.to_string())).collect();
    gets.push(get);
    assert_eq!(statuses(&server.results("/batch", gets.into()).await), [&[404; 200][..], &[413]].concat());
    assert_eq!(statuses(&server.results("/batch", json!([delete])).await), [200]);
}

#[tokio::test]
async fn a_row_needs_the_rights_of_a_range_and_its_deletion_also_write() {
    let server = locked().await;
    let grant = |row, can: &[&str]| json!({ "table": "t", "rows": row, "can": can });
    let rights = json!([
        grant("all", &["read", "list", "write"]),
        grant("seen", &["read", "list"]),
        grant("unlisted", &["read", "write"]),
    ]);
    let secret = server.token("narrow", rights).await;
    for (name, read, deleted) in
        [("all", 200, 200), ("seen", 200, 403), ("unlisted", 403, 403), ("no", 403, 403)]
    {
        let test = json!({ "if": [with(&row(name), "exists", false)] }).to_string();
        assert_eq!(server.ask(&secret, "POST /txn", &test).await.status, read, "{name}");
        for (op, status) in [(on_row("get", name), read), (on_row("delete", name), deleted)] {
            for (route, body) in [("POST /txn", json!({ "then": [op] })), ("POST /batch", json!([op]))] {
                assert_eq!(server.ask(&secret, route, &body.to_string()).await.status, status, "{body}");
            }
        }
    }
}

#[tokio::test]
async fn a_slip_deletes_no_row_and_neither_does_an_older_cluster() {
    let server = ordered().await;
    let delete = on_row("delete", "ann");
    for bad in [
        with(&delete, "column", Value::Null),
        with(&delete, "column", ""),
        with(&delete, "row", ""),
        with(&delete, "key", "k"),
        with(&delete, "if_version", 3),
        with(&delete, "if_digest", Value::Null),
        with(&delete, "if_digest", "AAAA"),
        with(&delete, "values", false),
        with(&delete, "prefix", "a"),
        with(&on_cell("delete", "ann", "a"), "if_exists", true),
        with(&on_row("touch", "ann"), "ttl", "1s"),
    ] {
        server.txn(json!({ "then": [bad] })).await.problem(400);
        server.post("/batch", &json!([bad]).to_string()).await.problem(400);
    }
    let exists = with(&row("ann"), "exists", true);
    for bad in
        [row("ann"), with(&row("ann"), "version", 0), with(&exists, "digest", ""), with(&exists, "limit", 1)]
    {
        server.txn(json!({ "if": [bad] })).await.problem(400);
    }
    let keeps = with(&set("ann", "a"), "lease", "keep");
    assert!(server.txn(json!({ "then": [delete, keeps] })).await.text().contains("no lease to keep"));
    server.model.set(|settings| settings.version = ClusterVersion::BIRTHS);
    for (route, body) in [
        ("/txn", json!({ "then": [delete] })),
        ("/txn", json!({ "if": [exists] })),
        ("/batch", json!([delete])),
    ] {
        let refused = server.post(route, &body.to_string()).await.problem(409);
        assert!(refused["detail"].as_str().unwrap().contains("cluster version 14"), "{refused}");
    }
    assert_eq!(server.model.proposals(), 0);
}

#[tokio::test]
async fn a_deleted_row_gets_its_values_beyond_the_bound_of_a_batch() {
    let server = Server::start().await;
    server.model.set(|settings| settings.max_value_bytes = 4 << 20);
    let (names, value) = (Vec::from_iter((0..19).map(|row| row.to_string())), "x".repeat(7 << 19));
    for name in &names {
        server.put(&format!("/data/t/{name}/c"), value.as_bytes()).await.ok();
    }
    let ops = names.iter().flat_map(|name| [on_row("get", name), on_row("delete", name)]);
    let results = server.results("/batch", ops.collect()).await;
    for (name, pair) in names.iter().zip(results.as_array().unwrap().chunks(2)) {
        let is_left = server.send("HEAD", &format!("/data/t/{name}/c"), &[], b"").await.status == 200;
        assert_ne!(is_left, pair[0]["columns"]["c"]["value"] == value, "{name}");
    }
}
