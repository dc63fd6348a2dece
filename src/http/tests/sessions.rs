//! Bounded and session reads, at replicas that lag.

use quoring_api::{
    command::{self, Action, Condition, RowOp, Write},
    ids::{ClusterId, Position},
    transaction::{Step, TxnId},
};

use super::*;
use crate::{cluster::router::across::session::Frontier, http::input::session};

impl Server {
    /// Sends `METHOD TARGET` in a session, and takes the next token if there is one.
    async fn within(&self, token: &mut String, request: &str, body: &str) -> Response {
        let (method, target) = request.split_once(' ').unwrap();
        let response = self.send(method, target, &[("quoring-session", token)], body.as_bytes()).await;
        if let Some(next) = response.header("quoring-session") {
            *token = next.to_owned();
        }
        response
    }
}

#[tokio::test]
async fn a_session_reads_its_own_writes_of_every_kind() {
    let server = Server::start().await;
    let put = |key| format!(r#"{{"op":"put","table":"t","row":"{key}","column":"c","value":"7"}}"#);
    let txn = format!(r#"{{"then":[{}]}}"#, ["x", "y", "z", "w"].map(put).join(","));
    for (request, body, rows) in [
        ("PUT /data/t/a/c", "7", &["a"][..]),
        ("PATCH /data/t/b/c?op=add", "7", &["b"]),
        ("PATCH /data/t/c", r#"{"c":"7"}"#, &["c"]),
        ("POST /batch", &format!("[{},{}]", put("d"), put("e")), &["d", "e"]),
        ("POST /txn", &txn, &["x", "y", "z", "w"]),
    ] {
        server.model.lag();
        let mut token = "new".to_owned();
        server.within(&mut token, request, body).await.ok();
        for row in rows {
            server
                .within(&mut "new".into(), &format!("GET /data/t/{row}/c?consistency=session"), "")
                .await
                .problem(404);
            for target in
                [format!("/data/t/{row}/c?"), format!("/data/t/{row}?"), format!("/data/t?prefix={row}&")]
            {
                let read = format!("GET {target}consistency=session");
                let response = server.within(&mut token.clone(), &read, "").await.ok();
                assert!(
                    response.text() == "7" || response.text().contains(r#""value":"7""#),
                    "{request}, {read}"
                );
            }
        }
    }
}

#[tokio::test]
async fn a_replica_answers_until_the_session_has_seen_more() {
    let server = Server::start().await;
    let mut token = "new".to_owned();
    server.within(&mut token, "PUT /kv/k", "old").await.ok();
    server.model.lag();
    server.put("/kv/k", b"new").await.ok();
    let read = server.within(&mut token, "GET /kv/k?consistency=session", "").await.ok();
    assert_eq!(read.text(), "old");
    read.tells_its_age();
    assert_eq!(server.within(&mut token, "GET /kv/k", "").await.text(), "new");
    // A request to other shards keeps what the token covers.
    server.within(&mut token, "GET /data?consistency=stale", "").await.ok();
    assert_eq!(server.within(&mut token, "GET /kv/k?consistency=session", "").await.text(), "new");
    assert_eq!(server.within(&mut token, "GET /kv/k?consistency=stale", "").await.text(), "old");
}

#[tokio::test]
async fn a_bounded_read_goes_to_the_leader_if_the_replica_is_too_old() {
    let server = Server::start().await;
    server.put("/kv/k", b"old").await.ok();
    server.model.lag();
    server.put("/kv/k", b"new").await.ok();
    let too_tight = format!("{}ms", model::STALENESS_MS - 1);
    for (max_stale, value) in [("1h", "old"), (&too_tight, "new"), ("0s", "new")] {
        let query = format!("consistency=bounded&max_stale={max_stale}");
        let read = server.get(&format!("/kv/k?{query}")).await.ok();
        assert_eq!((read.text(), read.header("quoring-session")), (value, None));
        for accept in ["application/json", "application/x-ndjson"] {
            let list =
                server.send("GET", &format!("/data/kv?{query}"), &[("accept", accept)], b"").await.ok();
            assert!(list.text().contains(&format!(r#""value":"{value}""#)), "{query}: {}", list.text());
        }
    }
}

#[tokio::test]
async fn a_replica_with_an_intent_proves_nothing() {
    let server = Server::over(Model::new(Partitioner::Ordered, &QUARTERS)).await;
    let id = TxnId { home: Position(u64::MAX), stamp: 1, nonce: 1 };
    let value = command::Value { bytes: "new".into(), content_type: None, ttl_ms: None };
    let action = Action::Put { column: "value".into(), value };
    let op = RowOp { table: "kv".into(), action, condition: Condition::Always };
    let prepare = Step::Prepare { id, writes: vec![Write { row: "k".into(), ops: vec![op] }], age_ms: None };
    server.put("/kv/k", b"old").await.ok();
    server.model.propose_step(prepare, Default::default(), Instant::now()).await.unwrap();
    server.model.lag();
    let resolve = Step::Resolve { id, rows: vec!["k".into()], is_committed: true };
    server.model.propose_step(resolve, Default::default(), Instant::now()).await.unwrap();
    for (consistency, value) in [("stale", "old"), ("session", "new"), ("bounded&max_stale=1h", "new")] {
        let read =
            server.within(&mut "new".into(), &format!("GET /kv/k?consistency={consistency}"), "").await;
        assert_eq!(read.text(), value, "{consistency}");
    }
}

#[tokio::test]
async fn whatever_a_shard_decides_has_a_token() {
    let server = Server::start().await;
    server.put("/kv/k", b"text").await.ok();
    server.model.fail(server.model.locate("far").unwrap().group.0, Error::Unknown("silent".into()));
    let failed = r#"{"if":[{"key":"k","exists":false}]}"#;
    for (method, target, header, body, status, has_token) in [
        ("GET", "/kv/k", ("if-none-match", "*"), "", 304, true),
        ("HEAD", "/kv/k", ("accept", "*/*"), "", 200, true),
        ("DELETE", "/data/kv/k/none", ("accept", "*/*"), "", 404, true),
        ("PUT", "/kv/k", ("if-none-match", "*"), "", 412, true),
        ("PATCH", "/kv/k?op=add", ("accept", "*/*"), "1", 409, true),
        ("POST", "/txn", ("accept", "*/*"), failed, 412, true),
        ("POST", "/message", ("accept", "*/*"), r#"{"type":"GET","key":"k"}"#, 200, true),
        ("PUT", "/kv/k?ttl=0s", ("accept", "*/*"), "", 400, false),
        ("PUT", "/kv/far", ("accept", "*/*"), "", 504, false),
        ("GET", "/healthz", ("accept", "*/*"), "", 200, false),
    ] {
        let response =
            server.send(method, target, &[("quoring-session", "new"), header], body.as_bytes()).await;
        let got = (response.status, response.header("quoring-session").is_some());
        assert_eq!(got, (status, has_token), "{method} {target}");
    }
    server.model.heal();
    let headers = [("quoring-session", "new"), ("accept", "application/x-ndjson")];
    assert_eq!(server.send("GET", "/kv", &headers, b"").await.ok().header("quoring-session"), None);
}

#[tokio::test]
async fn a_promise_needs_its_parameter_or_its_token() {
    let server = Server::start().await;
    for query in ["bounded", "bounded&max_stale=5", "bounded&max_stale=-1s", "session", "stale&max_stale=1s"]
    {
        for path in ["/kv/k", "/kv", "/data", "/data/t", "/data/t/r"] {
            server.get(&format!("{path}?consistency={query}")).await.problem(400);
        }
    }
    let foreign = session::encode(&Frontier::default(), ClusterId(uuid::Uuid::from_u128(u128::MAX)));
    for (token, status) in [("", 400), ("New", 400), ("AAAA", 400), (&foreign[1..], 400), (&foreign, 410)] {
        server.within(&mut token.into(), "PUT /kv/k", "").await.problem(status);
    }
    server.send("GET", "/kv/k", &[("quoring-session", "new"); 2], b"").await.problem(400);
    assert_eq!(server.model.proposals(), 0);
}
