//! Tokens and rights: every route for every kind of caller, and what a narrow token can learn.

use std::fmt::Write as _;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use quoring_core::{
    auth::{Change, Digest, SecretHash},
    config::Partitioner,
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::Instant,
};

use super::{Model, QUARTERS, ROUTES, Response, Server};
use crate::cluster::rpc::auth::ChangeAuth;

pub(super) const ROOT: &str = "root-secret";

pub(super) async fn locked() -> Server {
    locked_with(Partitioner::Xxh3).await
}

async fn locked_with(partitioner: Partitioner) -> Server {
    let model = Model::new(partitioner, &QUARTERS);
    let change = Change::Enable { secret: SecretHash::new(&Digest::of(ROOT), [0; 16]) };
    model.coordinate(ChangeAuth { by: None, change }, Instant::now()).await.unwrap();
    Server::over(model).await
}

impl Server {
    /// Sends `METHOD TARGET` with a secret, unless that is empty.
    pub(super) async fn ask(&self, secret: &str, request: &str, body: &str) -> Response {
        let (method, target) = request.split_once(' ').unwrap();
        let bearer = format!("Bearer {secret}");
        let header = (!secret.is_empty()).then_some(("authorization", &*bearer));
        self.send(method, target, header.as_slice(), body.as_bytes()).await
    }

    pub(super) async fn token(&self, name: &str, rights: Value) -> String {
        let body = json!({ "name": name, "rights": rights }).to_string();
        let created = self.ask(ROOT, "POST /auth/tokens", &body).await;
        assert_eq!(created.status, 201, "{}", created.text());
        created.json()["secret"].as_str().unwrap().to_owned()
    }

    /// Returns all pages of a list.
    async fn pages_for(&self, secret: &str, list: &str) -> Vec<Value> {
        let mut pages = vec![self.ask(secret, &format!("GET {list}"), "").await.ok().json()];
        while let Some(cursor) = pages.last().unwrap()["next"].as_str() {
            pages.push(self.ask(secret, &format!("GET {list}&cursor={cursor}"), "").await.ok().json());
        }
        pages
    }
}

fn all_on(table: &str, rows: &str) -> Value {
    json!({ "table": table, "rows": rows, "can": ["read", "write", "list"] })
}

/// Returns a request of every operation: its label, `METHOD TARGET`, and its body.
fn requests() -> Vec<(String, String, String)> {
    let mut all = Vec::new();
    for route in ROUTES {
        for method in route.allow().split(", ") {
            let label = format!("{method} {}", route.template);
            let request = label.replace("{table}", "kv").replace(['{', '}'], "");
            let bodies = match route.template {
                "/batch" => vec![
                    ("get", json!([{ "op": "get", "key": "k" }])),
                    ("put", json!([{ "op": "put", "key": "k", "value": "" }])),
                    ("touch", json!([{ "op": "touch", "key": "k", "ttl": "1s" }])),
                    ("delete", json!([{ "op": "delete", "key": "k" }])),
                    ("get and delete", json!([{ "op": "get", "key": "k" }, { "op": "delete", "key": "k" }])),
                    ("add", json!([{ "op": "add", "key": "k", "by": 1 }])),
                ],
                "/txn" => vec![
                    ("if", json!({ "if": [{ "key": "k", "exists": false }] })),
                    ("get", json!({ "then": [{ "op": "get", "key": "k" }] })),
                    ("put", json!({ "then": [{ "op": "put", "key": "k", "value": "" }] })),
                    ("add", json!({ "then": [{ "op": "add", "key": "k", "by": 1 }] })),
                ],
                "/message" => ["GET", "SET", "DELETE"]
                    .map(|kind| (kind, json!({ "type": kind, "key": "k", "value": "" })))
                    .into(),
                "/plan" => {
                    vec![("", json!({})), ("add a coordinator", json!({ "add_coordinators": ["h:1"] }))]
                }
                _ => vec![("", json!({}))],
            };
            all.extend(
                bodies
                    .iter()
                    .map(|(what, body)| (format!("{label} {what}"), request.clone(), body.to_string())),
            );
        }
    }
    all.extend(
        ["GET /unknown", "PUT /healthz"].map(|request| (request.into(), request.into(), String::new())),
    );
    all.push(("PATCH /kv/{key} add".into(), "PATCH /kv/key?op=add".into(), "1".into()));
    all.push(("DELETE /kv prefix".into(), "DELETE /kv?prefix=x".into(), String::new()));
    let dry_join = "POST /cluster/join?addr=h:1&dry_run=true";
    all.push(("POST /cluster/join dry run".into(), dry_join.into(), String::new()));
    all.sort_by_key(|(_, request, _)| request == "POST /auth/disable");
    all
}

/// `UPDATE_SCRIPTS=1` rewrites the golden file.
#[tokio::test]
async fn every_route_admits_the_callers_of_the_matrix() {
    let server = locked().await;
    let mut callers = vec![("nobody", String::new()), ("wrong", "root-wrong".to_owned())];
    let data = |right| json!([{ "table": "kv", "can": [right] }]);
    let cluster = |right| json!([{ "cluster": [right] }]);
    for (name, rights) in [
        ("none", json!([])),
        ("read", data("read")),
        ("write", data("write")),
        ("list", data("list")),
        ("table", json!([all_on("k", "*")])),
        ("rows", json!([all_on("kv", "x*")])),
        ("observe", cluster("read")),
        ("operate", cluster("operate")),
        ("join", cluster("join")),
        ("almost", json!([all_on("k*", "*"), { "cluster": ["read", "operate", "join"] }])),
    ] {
        callers.push((name, server.token(name, rights).await));
    }
    callers.push(("root", ROOT.to_owned()));
    let mut matrix = format!(
        "# Who passes (+). table, rows: all rights, but to other ones. almost: root, but for some tables.\n{:38}",
        ""
    );
    callers.iter().for_each(|(name, _)| write!(matrix, "{name:>8}").unwrap());
    for (label, request, body) in requests() {
        write!(matrix, "\n{label:38}").unwrap();
        for (_, secret) in &callers {
            let proposals = server.model.proposals();
            let response = server.ask(secret, &request, &body).await;
            let is_refused = matches!(response.status, 401 | 403);
            // The model has no nodes to ask for their reports.
            let asks_nodes = ["/diagnosis", "/events", "/history", "/zones", "/debug", "/keyspaces"]
                .iter()
                .any(|it| label.contains(it));
            let is_served = response.status < 500 || (asks_nodes && response.status == 503);
            assert!(is_served && response.status != 429, "{label}: {}", response.text());
            assert!(!is_refused || server.model.proposals() == proposals, "{label}");
            assert_eq!(response.header("www-authenticate"), (response.status == 401).then_some("Bearer"));
            write!(matrix, "{:>8}", if is_refused { response.status.to_string() } else { "+".into() })
                .unwrap();
        }
    }
    matrix.push('\n');
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/http/tests/rights.golden");
    if std::env::var_os("UPDATE_SCRIPTS").is_some() {
        std::fs::write(path, &matrix).unwrap();
    }
    assert!(std::fs::read_to_string(path).unwrap() == matrix, "{path} differs from:\n{matrix}");
}

#[tokio::test]
async fn an_observer_cannot_search_ordered_rows_by_plans() {
    for (partitioner, is_refused) in [(Partitioner::Xxh3, false), (Partitioner::Ordered, true)] {
        let server = locked_with(partitioner).await;
        let observer = server.token("observer", json!([{ "cluster": ["read"] }])).await;
        let response = server.ask(&observer, "POST /plan", r#"{"split": [1]}"#).await;
        assert_eq!(response.status == 403, is_refused, "{}", response.text());
    }
}

#[tokio::test]
async fn hidden_rows_change_no_answer() {
    let server = locked().await;
    let blind = json!({ "table": "*", "rows": "in-*", "can": ["write", "list"] });
    let narrow = server.token("narrow", json!([all_on("*", "eu-*"), all_on("kv", "one"), blind])).await;
    for path in ["kv/eu-1/value", "kv/eu-2/value", "kv/one/value", "t/eu-1/c"] {
        server.ask(&narrow, &format!("PUT /data/{path}"), "x").await.ok();
    }
    let answers = async || {
        let mut answers = Vec::new();
        for list in ["/kv?", "/data?", "/data/kv?", "/data/t?", "/data/u?", "/kv?prefix=e", "/kv?prefix=one"]
        {
            for limit in [9, 1, 2, 3] {
                answers.push(server.pages_for(&narrow, &format!("{list}&limit={limit}")).await);
            }
        }
        for method in ["GET", "DELETE"] {
            for path in ["u/eu-1/c", "u/eu-1", "u/us-1/value", "u/in-1/c"] {
                let mut problem = server.ask(&narrow, &format!("{method} /data/{path}"), "").await.json();
                problem["request_id"].take();
                answers.push(vec![problem]);
            }
        }
        answers
    };
    let before = answers().await;
    assert_eq!(before[0][0]["keys"].as_array().unwrap().len(), 3);
    assert_eq!(before[4][0]["tables"], json!(["kv", "t"]));
    for table in ["a", "kv", "t", "u"] {
        for row in (0..8).flat_map(|number| ["us-", "in-", "one"].map(|row| format!("{row}{number}"))) {
            server.ask(ROOT, &format!("PUT /data/{table}/{row}/value"), "x").await.ok();
        }
    }
    assert_eq!(answers().await, before);
}

#[tokio::test]
async fn a_page_that_ends_among_hidden_rows_has_a_sealed_cursor() {
    let server = locked().await;
    let narrow = server.token("narrow", json!([all_on("kv", "a*"), all_on("kv", "b*")])).await;
    for key in (0..20).map(|length| format!("hidden{}", "x".repeat(length))).chain(["a".into(), "b".into()]) {
        server.ask(ROOT, &format!("PUT /kv/{key}"), "x").await.ok();
    }
    server.model.set(|settings| settings.request_timeout_ms = 0);
    let pages = server.pages_for(&narrow, "/kv?limit=1").await;
    assert_eq!(pages.iter().flat_map(|page| page["keys"].as_array().unwrap()).count(), 2);
    let empty = pages.iter().filter(|page| page["keys"] == json!([]));
    let sealed: Vec<_> = empty.filter_map(|page| page["next"].as_str()).collect();
    assert!(sealed.len() > 1 && sealed.iter().all(|cursor| cursor.len() == sealed[0].len()));
    assert!(!String::from_utf8_lossy(&URL_SAFE_NO_PAD.decode(sealed[0]).unwrap()).contains("hidden"));
    server.ask(ROOT, &format!("GET /kv?cursor={}", sealed[0]), "").await.problem(400);
}

#[tokio::test]
async fn a_table_is_not_named_because_its_search_took_long() {
    let server = locked().await;
    let narrow = server.token("narrow", json!([all_on("*", "a*"), all_on("*", "b*")])).await;
    for row in 0..20 {
        server.ask(ROOT, &format!("PUT /data/hidden/{row}/c"), "x").await.ok();
    }
    server.model.set(|settings| settings.request_timeout_ms = 0);
    server.ask(&narrow, "GET /data", "").await.problem(503);
}

#[tokio::test]
async fn a_reader_leaves_no_idempotency_record() {
    let server = locked().await;
    let reader = server.token("reader", json!([{ "table": "kv", "can": ["read"] }])).await;
    let headers = [("authorization", &*format!("bearer {reader}")), ("idempotency-key", "k")];
    server.send("POST", "/batch", &headers, br#"[{"op":"get","key":"a"}]"#).await.ok();
    assert_eq!(server.model.proposals(), 0);
}

#[tokio::test]
async fn an_idempotency_key_belongs_to_its_token_across_rotations() {
    let server = locked().await;
    let put = async |secret: &str| {
        let headers = [("authorization", &*format!("bearer {secret}")), ("idempotency-key", "k")];
        server.send("PUT", "/kv/a", &headers, b"x").await.ok().header("etag").unwrap().to_owned()
    };
    let create = async || server.token("app", json!([all_on("kv", "*")])).await;
    let first = put(&create().await).await;
    assert_ne!(put(ROOT).await, first);
    let rotated = server.ask(ROOT, "POST /auth/tokens/app/rotate", "").await.ok().json();
    assert_eq!(put(rotated["secret"].as_str().unwrap()).await, first);
    server.ask(ROOT, "DELETE /auth/tokens/app", "").await.ok();
    assert_ne!(put(&create().await).await, first);
}

/// Sends a head, and reads the first bytes of the answer, by which the request has been admitted.
async fn begin<const N: usize>(
    server: &Server,
    secret: &str,
    request: &str,
    headers: &str,
) -> (TcpStream, [u8; N]) {
    let mut socket = TcpStream::connect(server.addr).await.unwrap();
    let common = format!("host: localhost\r\nconnection: close\r\nauthorization: Bearer {secret}");
    socket
        .write_all(format!("{request} HTTP/1.1\r\n{common}\r\n{headers}\r\n\r\n").as_bytes())
        .await
        .unwrap();
    let mut first = [0; N];
    socket.read_exact(&mut first).await.unwrap();
    (socket, first)
}

#[tokio::test]
async fn uploads_and_streams_do_not_outlast_a_revocation() {
    let server = locked().await;
    let app = server.token("app", json!([all_on("kv", "*")])).await;
    // More pages than the buffers of a connection hold.
    for key in 0..350 {
        server.ask(&app, &format!("PUT /kv/{key}"), &"x".repeat(60_000)).await.ok();
    }
    let (mut stream, head) = begin::<1>(&server, &app, "GET /data/kv", "accept: application/x-ndjson").await;
    let (mut upload, go_on) =
        begin(&server, &app, "PUT /kv/a", "content-length: 1\r\nexpect: 100-continue").await;
    assert_eq!(&go_on, b"HTTP/1.1 100 Continue\r\n\r\n");
    server.ask(ROOT, "DELETE /auth/tokens/app", "").await.ok();
    upload.write_all(b"x").await.unwrap();
    let (mut refusal, mut lines) = (Vec::new(), head.to_vec());
    upload.read_to_end(&mut refusal).await.unwrap();
    Response::parse(&refusal, false).problem(401);
    stream.read_to_end(&mut lines).await.unwrap();
    let last: Value = Response::parse(&lines, false).text().lines().last().unwrap().parse().unwrap();
    assert_eq!(last["error"]["status"], 401, "{last}");
    assert!(last["error"]["request_id"].is_string(), "{last}");
}

#[tokio::test]
async fn guessing_locks_out_no_valid_token() {
    let server = locked().await;
    let unused = server.token("unused", json!([])).await;
    for guess in 0..100 {
        server.ask(&format!("unused-{guess}"), "GET /auth/self", "").await.problem(401);
    }
    server.ask("unused-more", "GET /auth/self", "").await.problem(429);
    assert_eq!(server.ask(&unused, "GET /auth/self", "").await.ok().json()["name"], "unused");
}

#[tokio::test]
async fn metrics_may_be_open_and_a_node_without_a_map_is_not() {
    let server = locked().await;
    server.model.set(|settings| settings.metrics_auth = false);
    server.get("/metrics").await.ok();
    server.get("/cluster").await.problem(401);
    server.model.forget_map();
    server.get("/cluster").await.problem(503);
}

#[tokio::test]
async fn malformed_tokens_are_refused() {
    let server = locked().await;
    let with = |right: Value| json!({ "name": "a", "rights": [right] });
    for body in [
        json!({ "name": "a" }),
        json!({ "name": "_local", "rights": [] }),
        json!({ "name": "a b", "rights": [] }),
        json!({ "name": "a", "rights": [], "ttl": "0s" }),
        json!({ "name": "a", "rights": vec![all_on("t", "*"); 65] }),
        with(all_on("t", "*-eu")),
        with(all_on("", "*")),
        with(all_on("t", &"x".repeat(4_096))),
        with(json!({ "table": "t", "rows": null, "can": ["read"] })),
        with(json!({ "table": "t", "row": "r", "can": ["read"] })),
        with(json!({ "table": "t", "can": ["operate"] })),
        with(json!({ "table": "t", "cluster": ["read"] })),
    ] {
        server.ask(ROOT, "POST /auth/tokens", &body.to_string()).await.problem(400);
    }
    server.ask(ROOT, "POST /auth/tokens", r#"{"name": "root", "rights": []}"#).await.problem(409);
    server.ask(ROOT, "POST /auth/tokens/root/rotate?grace=soon", "").await.problem(400);
}
