//! Complete runs against a small test server: the counts in the report match the requests served.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    sync::oneshot,
};

use super::report::Report;
use crate::tools::bench::{
    self, BenchPlan, BenchResult, ClientKind, Layout, Preset, Processes, Target, Workload,
};

/// The server's response to the n-th request; `None` closes the connection.
type Responder = fn(u64) -> Option<(u16, &'static str)>;

/// A server with its own port and thread, which runs until it is dropped.
struct Server {
    address: String,
    served: Arc<AtomicU64>,
    end: Option<oneshot::Sender<()>>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Server {
    fn start(responder: Responder) -> Server {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        let served = Arc::new(AtomicU64::new(0));
        let (end, ended) = oneshot::channel();
        let count = served.clone();
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let listener = TcpListener::from_std(listener).unwrap();
                let accept = async {
                    loop {
                        let (stream, _) = listener.accept().await.unwrap();
                        tokio::spawn(serve(stream, responder, count.clone()));
                    }
                };
                tokio::select! {
                    () = accept => {}
                    _ = ended => {}
                }
            });
        });
        Server { address, served, end: Some(end), thread: Some(thread) }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.end.take());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Serves requests until the client or a response ends the connection.
async fn serve(stream: TcpStream, responder: Responder, served: Arc<AtomicU64>) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut body_bytes = 0;
        let mut batch = false;
        loop {
            let mut line = String::new();
            if stream.read_line(&mut line).await? == 0 {
                return Ok(());
            }
            batch |= line.starts_with("POST /batch");
            if let Some(length) = line.strip_prefix("content-length: ") {
                body_bytes = length.trim().parse().unwrap();
            }
            if line == "\r\n" {
                break;
            }
        }
        let mut body = vec![0; body_bytes];
        stream.read_exact(&mut body).await?;
        let Some((status, mut text)) = responder(served.fetch_add(1, Ordering::Relaxed)) else {
            return Ok(());
        };
        let results;
        if batch && status == 200 {
            let ops = String::from_utf8(body).unwrap().matches(r#""op":"put""#).count();
            results = format!("[{}]", vec![r#"{"status":200,"version":1}"#; ops].join(","));
            text = &results;
        }
        let length = text.len();
        let head = format!("HTTP/1.1 {status} X\r\ncontent-length: {length}\r\n\r\n");
        stream.write_all(format!("{head}{text}").as_bytes()).await?;
    }
}

fn plan(name: Preset, servers: &[&Server]) -> BenchPlan {
    BenchPlan {
        name: "test".to_owned(),
        workload: Workload::from(name),
        run: true,
        target: Target::Quoring,
        tls: None,
        token: None,
        prefers_timing: false,
        has_own_keys: false,
        client: ClientKind::Plain,
        servers: servers.iter().map(|server| server.address.parse().unwrap()).collect(),
        connections: 8,
        multiplex: 1,
        threads: 2,
        rate: None,
        keys: 1_050,
        layout: Layout::Flat,
        value_bytes: 32,
        batch_ops: 10,
        txn_keys: 2,
        load: false,
        duration: Duration::from_secs(60),
        warmup: Duration::ZERO,
        ops: Some(2_000),
        timeout: Duration::from_secs(30),
        seed: 1,
    }
}

fn run(plan: &BenchPlan) -> Result<BenchResult, String> {
    bench::run(plan, &Processes::current(), &mut |_| {})
}

fn json(plan: &BenchPlan, result: BenchResult) -> serde_json::Value {
    serde_json::to_value(Report::new(plan, result)).unwrap()
}

#[test]
fn every_operation_is_counted_once_and_all_servers_are_asked() {
    let servers = [Server::start(|_| Some((200, "OK"))), Server::start(|_| Some((200, "OK")))];
    let plan = plan(Preset::F, &[&servers[0], &servers[1]]);
    let result = json(&plan, run(&plan).unwrap());
    let run = &result["run"];
    assert_eq!(run["total"]["ops"], 2_000);
    assert_eq!(run["failed"], 0);
    let of = |kind: &str| {
        let kinds = run["kinds"].as_array().unwrap();
        kinds.iter().find(|of| of["kind"] == kind).map_or(0, |of| of["ops"].as_u64().unwrap())
    };
    assert_eq!(of("read") + of("read_modify_write"), 2_000);
    let served = servers.each_ref().map(|server| server.served.load(Ordering::Relaxed));
    // A read-modify-write is two requests.
    assert_eq!(served[0] + served[1], of("read") + 2 * of("read_modify_write"));
    assert!(served.iter().all(|served| *served > 0), "{served:?}");
    assert_eq!(run["server_processes"], 1);
    assert!(run["sent_bytes"].as_u64().unwrap() > 2_000 * 40);
}

#[test]
fn the_rust_client_retries_what_the_plain_one_counts_as_failed() {
    let flaky: Responder = |number| {
        Some(match number % 50 {
            0 => (503, r#"{"type":"urn:quoring:problem:unavailable","status":503,"outcome":"none"}"#),
            _ => (404, r#"{"type":"urn:quoring:problem:not-found","status":404,"outcome":"none"}"#),
        })
    };
    let servers = [Server::start(flaky), Server::start(flaky)];
    for client in [ClientKind::Plain, ClientKind::Rust, ClientKind::Leaders] {
        let plan = BenchPlan { client, ..plan(Preset::Get, &[&servers[0], &servers[1]]) };
        let result = json(&plan, run(&plan).unwrap());
        assert_eq!(result["run"]["total"]["absent"] == 2_000, client != ClientKind::Plain, "{result}");
    }
}

#[test]
fn load_retries_until_each_key_is_written() {
    let flaky: Responder = |number| Some(if number % 5 == 0 { (503, "{}") } else { (200, "OK") });
    let server = Server::start(flaky);
    let plan = BenchPlan { load: true, run: false, ..plan(Preset::Put, &[&server]) };
    let result = json(&plan, run(&plan).unwrap());
    assert_eq!(result["load"]["keys"], 1_050);
    assert!(result["run"].is_null());
    // 10 batches of 100 and one of 50, and retries of those that were refused.
    assert!(server.served.load(Ordering::Relaxed) > 11);

    let refusing = Server::start(|_| Some((503, r#"{"status":503,"detail":"not now","outcome":"none"}"#)));
    let plan = BenchPlan { servers: vec![refusing.address.parse().unwrap()], connections: 1, ..plan };
    let error = run(&plan).err().unwrap();
    assert_eq!(error, "the load makes no progress: 503: not now");
}

#[test]
fn load_takes_larger_batches_on_request() {
    let server = Server::start(|_| Some((200, "OK")));
    run(&BenchPlan { load: true, run: false, batch_ops: 500, ..plan(Preset::Put, &[&server]) }).unwrap();
    assert_eq!(server.served.load(Ordering::Relaxed), 3);
}

#[test]
fn a_cluster_toml_without_nodes_does_not_stop_a_run() {
    #[derive(clap::Parser)]
    struct Words {
        #[command(flatten)]
        bench: super::Bench,
    }
    let server = Server::start(|_| Some((200, "OK")));
    let dir = tempfile::tempdir().unwrap();
    let config = dir.path().join("cluster.toml");
    std::fs::write(&config, "[cluster]\nname = \"shop\"\n").unwrap();
    let (server_flag, config) = (format!("--server={}", server.address), config.to_str().unwrap());
    let words =
        ["bench", "put", "--ops=5", "--warmup=0s", "--connections=1", &server_flag, "--config", config];
    <Words as clap::Parser>::parse_from(words).bench.run().unwrap();
    assert_eq!(server.served.load(Ordering::Relaxed), 5);
}

#[test]
fn failures_are_counted_by_cause_and_outcome() {
    let responder: Responder = |number| match number % 4 {
        0 => Some((200, "OK")),
        1 => Some((503, r#"{"status":503,"detail":"no leader","outcome":"none"}"#)),
        2 => Some((504, r#"{"status":504,"detail":"no answer","outcome":"unknown"}"#)),
        _ => None,
    };
    let server = Server::start(responder);
    let plan = BenchPlan { ops: Some(200), ..plan(Preset::Put, &[&server]) };
    let result = json(&plan, run(&plan).unwrap());
    let count = |cause: &str, outcome: &str| {
        let failures = result["run"]["failures"].as_array().unwrap();
        let found = failures.iter().find(|of| of["cause"] == cause && of["outcome"] == outcome);
        found.map_or(0, |of| of["count"].as_u64().unwrap())
    };
    assert_eq!(result["run"]["total"]["ops"], 50);
    assert_eq!(count("503", "none"), 50);
    assert_eq!(count("504", "unknown"), 50);
    assert_eq!(count("connection broken", "unknown"), 50);
    assert_eq!(result["run"]["failed"], 150);
    assert!(result["run"]["longest_outage_ms"].as_f64().unwrap() > 0.0);
}

#[test]
fn an_open_loop_sends_what_is_due() {
    let server = Server::start(|_| Some((200, "OK")));
    let duration = Duration::from_millis(500);
    let plan = BenchPlan { rate: Some(2_000.0), ops: None, duration, ..plan(Preset::Put, &[&server]) };
    let result = json(&plan, run(&plan).unwrap());
    let ops = result["run"]["total"]["ops"].as_u64().unwrap();
    assert_eq!(ops, server.served.load(Ordering::Relaxed));
    // Each thread's schedule begins a little after the window does.
    assert!((1..=1_000).contains(&ops), "{ops}");
}

#[test]
fn a_counter_must_hold_what_was_acknowledged() {
    let server = Server::start(|_| Some((200, r#"{"results":[{"status":200,"value":"20"}]}"#)));
    let plan = BenchPlan { connections: 1, threads: 1, ops: Some(20), ..plan(Preset::Counter, &[&server]) };
    let result = json(&plan, run(&plan).unwrap());
    for member in ["checked_total", "fewest_session_ops", "most_session_ops"] {
        assert_eq!(result["run"][member], 20, "{member}");
    }
    let error = run(&BenchPlan { ops: Some(21), ..plan }).err().unwrap();
    assert!(error.starts_with("account 0 holds 20, but the responses add up to 21"), "{error}");
}

#[test]
fn unreachable_server_is_one_sentence() {
    let gone = Server::start(|_| None);
    let plan = plan(Preset::Put, &[&gone]);
    drop(gone);
    let error = run(&plan).err().unwrap();
    assert!(error.starts_with("cannot connect to http://127.0.0.1:"), "{error}");
}

#[test]
fn run_without_a_success_says_why() {
    let server = Server::start(|_| Some((503, r#"{"status":503,"detail":"no leader","outcome":"none"}"#)));
    let plan = BenchPlan { ops: Some(10), ..plan(Preset::Get, &[&server]) };
    let report = Report::new(&plan, run(&plan).unwrap());
    assert_eq!(report.failure_reason().unwrap(), "no operation succeeded (503: no leader)");
    assert!(report.text().contains("10 x 503 (not applied): no leader"), "{}", report.text());
}
