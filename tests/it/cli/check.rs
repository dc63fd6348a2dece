//! `quoring check` and `quoring demo`.

use std::{
    cell::Cell,
    fs,
    os::unix::fs::PermissionsExt as _,
    panic::AssertUnwindSafe,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use axum::{
    Router,
    body::Bytes,
    extract::Request,
    middleware::{Next, from_fn},
    response::Response,
};
use futures_util::FutureExt as _;
use http::{HeaderMap, Method, StatusCode, Uri};
use quoring::tools::check::{Gateway, Ledger, LedgerError};
use quoring_client::Client;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, BufReader, Lines},
    net::TcpListener,
    process::Child,
    time::timeout,
};

use super::down::Local;
use crate::harness::{
    Cluster, HEAL, Http, START, Spec, Workdir, decided, eventually, free_port, private_cluster_permit,
    quoring, spawn_quoring, spawn_with,
};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn signal(pid: u32, signal: Signal) {
    kill_process(Pid::from_raw(pid.try_into().unwrap()).unwrap(), signal).unwrap();
}

/// Returns the rest of the next line that contains `part`.
async fn until(lines: &mut Lines<BufReader<impl AsyncRead + Unpin>>, part: &str) -> String {
    let find = async {
        loop {
            let line = lines.next_line().await.unwrap().unwrap_or_else(|| panic!("no line has '{part}'"));
            println!("{line}");
            if let Some((_, rest)) = line.split_once(part) {
                return rest.to_owned();
            }
        }
    };
    timeout(START, find).await.expect(part)
}

/// Starts a check, and waits until it has shown `part`.
async fn check_until(local: &Local, args: &str, part: &str) -> Child {
    let line = format!("check --json --duration 5m --clients 3 {args}");
    let mut check = spawn_quoring(local.dir.path(), &words(&line));
    until(&mut BufReader::new(check.stderr.as_mut().unwrap()).lines(), part).await;
    check
}

/// Ends a check by a signal, and returns its report.
async fn interrupt(check: Child, by: Signal) -> Value {
    signal(check.id().unwrap(), by);
    let output = timeout(START, check.wait_with_output()).await.unwrap().unwrap();
    assert_eq!(output.status.code(), Some(5), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

async fn until_ready(local: &Local) -> Value {
    eventually("every node is ready", HEAL, async || {
        let status: Value = local.run(&["status", "--json"]).await.exits(0).stdout.parse().unwrap();
        let is_ready = status["nodes"].as_array().unwrap().iter().all(|node| node["health"] == "ready");
        if is_ready { Ok(status) } else { Err(status.to_string()) }
    })
    .await
}

#[tokio::test]
async fn faults_spare_the_majority_and_are_undone() {
    let local = Local::new("check", 1, 3).await;
    let run = async |line: &str| local.run(&words(line)).await;
    run("check").await.fails(1, &["cannot reach", "--server"]);
    run("check --faults kill").await.fails(1, &["quoring up"]);
    run("check --faults kill --server h:1").await.fails(2, &["leave out --server"]);
    run("check --duration 0s").await.fails(2, &["1s to 1h"]);
    run("up --wait --tls").await.exits(0);
    let server = format!("--server https://127.0.0.1:{} --ca data/tls/ca.pem", local.ports[0]);
    let root = run(&format!("auth enable {server}")).await.exits(0).stdout;
    run(&format!("check {server}")).await.fails(1, &["--token"]);
    let server = format!("{server} --token={}", root.trim_end());
    let before = until_ready(&local).await;

    let check = check_until(&local, "--faults restart,pause,kill --fault-interval 1s", "is killed").await;
    let report = interrupt(check, Signal::TERM).await;
    assert!(report["reason"].as_str().unwrap().contains("ended early"), "{report}");
    assert_eq!([0, 1, 2].map(|fault| &report["faults"][fault]["kind"]), ["restart", "pause", "kill"]);
    let after = until_ready(&local).await;
    assert_eq!(after["nodes"][0], before["nodes"][0], "the only coordinator was harmed");
    assert_ne!(after["nodes"], before["nodes"], "no process is new");

    check_until(&local, "--faults pause --fault-interval 1s", "is paused").await.kill().await.unwrap();
    until_ready(&local).await;

    signal(after["nodes"][3]["pid"].as_u64().unwrap().try_into().unwrap(), Signal::KILL);
    let check = check_until(&local, "--faults kill --fault-interval 1s", "needed for a majority").await;
    run("check --faults pause").await.fails(1, &["another command"]);
    let report = interrupt(check, Signal::INT).await;
    assert_eq!(report["faults"], json!([]));
    assert!(
        report["warnings"].to_string().contains(&format!("{} has served no", local.ports[3])),
        "{report}"
    );

    let passed = run(&format!("check --duration 1s {server}")).await.exits(0).stdout;
    assert!(passed.starts_with("linearizable: "), "{passed}");
    assert!(passed.contains("\ntransactions are strictly serializable: "), "{passed}");
    assert!(passed.contains("\nranges are correct: "), "{passed}");
    assert!(
        passed.contains("\nwatches are correct: ") && passed.contains("\nlocks are correct: "),
        "{passed}"
    );
}

#[tokio::test]
async fn further_workloads_are_left_out_below_their_version() {
    let cluster = Cluster::start("check-version", Spec { settings: "version = 4", ..Spec::one() }).await;
    let line = format!("check --duration 1s --server 127.0.0.1:{}", cluster.any().port);
    let passed = quoring(cluster.dir.path(), &words(&line)).await.exits(0).stdout;
    assert!(passed.starts_with("linearizable: "), "{passed}");
    assert!(passed.contains("transactions were not checked: ") && passed.contains("version 5"), "{passed}");
    for subject in ["watches", "locks"] {
        assert!(passed.contains(&format!("\n{subject} were not checked: ")), "{passed}");
    }

    decided(cluster.any().post("/cluster/version", &json!({"version": 5}))).await.is(200);
    let passed = quoring(cluster.dir.path(), &words(&line)).await.exits(0).stdout;
    assert!(passed.contains("\ntransactions are strictly serializable: "), "{passed}");
    assert!(passed.contains("\nranges were not checked: ") && passed.contains("version 12"), "{passed}");
}

/// How a proxy in front of a node misbehaves.
#[derive(Clone, Copy, PartialEq)]
enum Proxy {
    /// It answers every read of a single cell with the first value that it has seen.
    Caches,
    RefusesPuts,
    /// It leaves out the first update of every transaction. Like an older node, it knows no ranges.
    Halves,
    /// It leaves out every condition on a range.
    AdmitsPhantoms,
    /// It leaves out the first event of every poll, and every fence. The others know no watches or leases.
    Forgets,
}

/// A panic in a proxy ends only one connection, which the check takes for a fault of the network.
static HAS_PROXY_PANICKED: AtomicBool = AtomicBool::new(false);

async fn note_panic(request: Request, next: Next) -> Result<Response, StatusCode> {
    let response = AssertUnwindSafe(next.run(request)).catch_unwind().await;
    HAS_PROXY_PANICKED.fetch_or(response.is_err(), Relaxed);
    response.map_err(|_| StatusCode::BAD_GATEWAY)
}

fn without_first_update(body: Bytes) -> Bytes {
    let mut transaction: Value = serde_json::from_slice(&body).unwrap();
    let first = &mut transaction["then"][0];
    if first["op"] == "add" || first["op"] == "append" {
        *first = json!({"op": "get", "table": first["table"], "row": first["row"], "column": "value"});
    } else if first["op"] == "list" {
        first["op"] = "unknown".into();
    }
    transaction.to_string().into()
}

/// Removes the first element of a list in a JSON object, if that element has the member `mark`.
fn without_first(json: &[u8], list: &str, mark: &str) -> Option<String> {
    let mut object: Value = serde_json::from_slice(json).ok()?;
    let elements = object.get_mut(list)?.as_array_mut()?;
    elements.first()?.get(mark)?;
    elements.remove(0);
    Some(object.to_string())
}

impl Proxy {
    async fn start(self, node: Http) -> u16 {
        let cache = Arc::new(OnceLock::new());
        let forward = move |method: Method, uri: Uri, headers: HeaderMap, body: Bytes| async move {
            if self == Proxy::RefusesPuts && method == Method::PUT {
                return (StatusCode::SERVICE_UNAVAILABLE, [("etag", String::new())], String::new());
            }
            let name =
                ["GET", "PUT", "DELETE", "POST", "PATCH"].into_iter().find(|name| method == *name).unwrap();
            let is_new = ["/watch/", "/leases"].into_iter().any(|route| uri.path().starts_with(route));
            let (path, body) = match self {
                Proxy::Forgets => {
                    (uri.to_string(), without_first(&body, "if", "lock").map_or(body, Bytes::from))
                }
                _ if is_new => ("/unknown".to_owned(), body),
                Proxy::Halves if uri.path() == "/txn" => (uri.to_string(), without_first_update(body)),
                Proxy::AdmitsPhantoms => {
                    (uri.to_string(), without_first(&body, "if", "prefix").map_or(body, Bytes::from))
                }
                _ => (uri.to_string(), body),
            };
            let mut call = node.call(name, path).body(body);
            let passed_on = ["if-match", "if-none-match", "idempotency-key", "content-type"];
            for name in passed_on.into_iter().filter(|name| headers.contains_key(*name)) {
                call = call.header(name, headers[name].to_str().unwrap());
            }
            let response = call.await;
            let tag = response.header("etag").unwrap_or_default().to_owned();
            let text = response.text();
            let text = without_first(text.as_bytes(), "events", "event").unwrap_or(text);
            let answer = (StatusCode::from_u16(response.status).unwrap(), [("etag", tag)], text);
            let is_cached = self == Proxy::Caches && method == Method::GET && !uri.path().contains("list");
            if is_cached && uri.path() != "/healthz" && response.status == 200 {
                cache.get_or_init(|| answer).clone()
            } else {
                answer
            }
        };
        let port = free_port();
        let listener = TcpListener::bind(("127.0.0.1", port)).await.unwrap();
        let routes = Router::new().fallback(forward).layer(from_fn(note_panic));
        tokio::spawn(async move { axum::serve(listener, routes).await });
        port
    }
}

#[tokio::test]
async fn wrong_answers_and_lost_writes_are_found() {
    let cluster = Cluster::start("check-proxy", Spec::one()).await;
    let (node, dir) = (cluster.any(), cluster.dir.path());
    // On a busy machine, a short run may end before the proxy has done harm. Each repeat takes twice as long.
    let last = Cell::new((Proxy::RefusesPuts, 0));
    let check = async |proxy: Proxy| {
        let seconds = if last.get().0 == proxy { (2 * last.get().1).clamp(1, 8) } else { 1 };
        last.set((proxy, seconds));
        let line = format!(
            "check --duration {seconds}s --rows 1 --clients 3 --server 127.0.0.1:{}",
            proxy.start(node).await
        );
        let output = quoring(dir, &words(&line)).await;
        assert!(!HAS_PROXY_PANICKED.load(Relaxed), "the proxy has panicked");
        output
    };
    decided(node.put("/data/quoring-check/mine/value", "mine")).await.is(200);
    check(Proxy::RefusesPuts).await.exits(5).names("no write was acknowledged");

    let output = eventually("the cache is noticed", HEAL, async || {
        let output = check(Proxy::Caches).await;
        if output.code == Some(3) { Ok(output) } else { Err(format!("{output:?}")) }
    })
    .await;
    let file = |kind| {
        let name = output.stderr.split_whitespace().find(|word| word.ends_with(kind)).unwrap();
        fs::read_to_string(dir.join(name)).unwrap()
    };
    let report: Value = file(".json").parse().unwrap();
    let offending = report["offending"].as_array().unwrap();
    assert!(report["minimal"] == true && offending.len() >= 3, "{output:?}");
    let cached = offending.iter().find_map(|entry| entry["outcome"]["got"].as_u64()).unwrap();
    for text in [&output.stdout, &file(".svg")] {
        assert!(
            text.contains(&format!("write {cached} ")) && text.contains(&format!("read → {cached}")),
            "{text}"
        );
    }

    eventually("halved transactions are noticed", HEAL, async || {
        let output = check(Proxy::Halves).await;
        let is_found = output.stdout.contains("lost append:") && output.stdout.contains("wrong balances:");
        if !is_found {
            return Err(format!("{output:?}"));
        }
        let name = output.exits(3).stderr.split_whitespace().last().unwrap().to_owned();
        let report: Value = fs::read_to_string(dir.join(name)).unwrap().parse().unwrap();
        assert_eq!([&report["verdict"], &report["transactions"]["verdict"]], ["violation"; 2]);
        assert_eq!(report["offending"], json!([]));
        assert_eq!(report["transactions"]["ranges"]["verdict"], "unchecked");
        Ok(())
    })
    .await;

    eventually("a phantom is noticed", HEAL, async || {
        let output = check(Proxy::AdmitsPhantoms).await;
        if !output.stdout.contains("\nranges are NOT CORRECT") || !output.stdout.contains("write skew:") {
            return Err(format!("{output:?}"));
        }
        println!("{}", output.stdout);
        let name = output.exits(3).stderr.split_whitespace().last().unwrap().to_owned();
        let report: Value = fs::read_to_string(dir.join(name)).unwrap().parse().unwrap();
        let found = &report["transactions"];
        assert_eq!([&report["verdict"], &found["verdict"], &found["ranges"]["verdict"]], ["violation"; 3]);
        assert!(found["anomalies"] == json!([]) && report["wrong_at"] != 0, "{report}");
        Ok(())
    })
    .await;

    // One run need not show both.
    let mut unnoticed = vec!["watches", "locks"];
    eventually("missing events and fences are noticed", 2 * HEAL, async || {
        let output = check(Proxy::Forgets).await;
        unnoticed.retain(|subject| {
            if !output.stdout.contains(&format!("{subject} are NOT CORRECT")) {
                return true;
            }
            assert_eq!(output.code, Some(3), "{output:?}");
            let name = output.stderr.split_whitespace().last().unwrap();
            let report: Value = fs::read_to_string(dir.join(name)).unwrap().parse().unwrap();
            assert_eq!([&report["verdict"], &report[subject]["verdict"]], ["violation"; 2]);
            assert!(*subject == "locks" || report["watches"]["anomalies"][0]["rule"] == "gap", "{report}");
            false
        });
        if unnoticed.is_empty() { Ok(()) } else { Err(format!("{unnoticed:?} in {output:?}")) }
    })
    .await;
    let left = decided(node.get("/data/quoring-check")).await.is(200).json();
    assert_eq!(left["rows"].as_array().unwrap().iter().map(|row| &row["row"]).collect::<Vec<_>>(), ["mine"]);
    assert_eq!(decided(node.get("/data")).await.is(200).json()["tables"], json!(["quoring-check"]));

    let mut ledger =
        Ledger::new(Gateway::of_servers(&Client::to(&format!("127.0.0.1:{}", node.port)).unwrap()));
    ledger.append(5).await.unwrap();
    assert_eq!(ledger.read_back(0).await, Ok(()));
    decided(node.delete("/data/demo/row-000004/value")).await;
    assert_eq!(ledger.read_back(0).await, Err(LedgerError::Lost("row-000004".into())));
}

#[tokio::test]
async fn the_demo_loses_nothing_and_leaves_nothing() {
    let (_permit, bin, tmp) = (private_cluster_permit().await, Workdir::new("browser"), Workdir::new("demo"));
    let browser = bin.path().join("xdg-open");
    fs::write(&browser, "#!/bin/sh\nprintf %s \"$1\" >opened").unwrap();
    fs::set_permissions(&browser, fs::Permissions::from_mode(0o755)).unwrap();
    let (path, place) = (format!("{}:/usr/bin:/bin", bin.path().display()), tmp.path().display().to_string());
    let variables = [("PATH", path), ("TMPDIR", place.clone()), ("DISPLAY", ":0".into())];
    let mut demo = spawn_with(bin.path(), &words("demo --kill-interval 1s"), &variables);
    let mut lines = BufReader::new(demo.stdout.take().unwrap()).lines();
    let page = until(&mut lines, "watch the cluster at ").await;
    for part in ["is killed", "is back", "none lost"] {
        until(&mut lines, part).await;
    }
    signal(demo.id().unwrap(), Signal::INT);
    assert!(!until(&mut lines, "nothing was lost: all ").await.starts_with('0'));
    assert!(timeout(START, demo.wait()).await.unwrap().unwrap().success());
    assert_eq!(fs::read_to_string(bin.path().join("opened")).unwrap(), page);
    assert_eq!(fs::read_dir(tmp.path()).unwrap().count(), 0);
    for process in fs::read_dir("/proc").unwrap().flatten() {
        let line = fs::read_to_string(process.path().join("cmdline")).unwrap_or_default();
        assert!(!line.contains(&place), "{line}");
    }
}
