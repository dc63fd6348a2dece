//! What a new user does first: `quoring serve`, commands without options, and a second and third node.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    net::TcpListener,
    path::Path,
    process::{Command, Stdio},
};

use serde_json::{Value, json};
use tokio::io::AsyncBufReadExt as _;

use super::down::Local;
use crate::harness::{
    HEAL, Http, Output, Process, QUORING, START, Workdir, decided, eventually, free_port, in_network,
    private_cluster_permit, quoring, spawn_quoring, spawn_with,
};

/// Starts `quoring serve`, and waits for the line that says where it is ready.
async fn serve(dir: &Path, port: u16, args: &[&str]) -> Process {
    let log = dir.join(format!("{port}.log"));
    let node = Process::quoring(&[&["serve"], args].concat(), dir, &log).unwrap();
    eventually("the node logs that it is ready", START, async || {
        let text = fs::read_to_string(&log).unwrap();
        let last = text.lines().rfind(|line| line.contains("ready")).unwrap_or_default();
        if last.contains(&format!(" ready url=http://127.0.0.1:{port}")) { Ok(()) } else { Err(text) }
    })
    .await;
    node
}

async fn run(dir: &Path, line: &str) -> Output {
    quoring(dir, &line.split(' ').collect::<Vec<_>>()).await
}

#[tokio::test]
async fn commands_find_a_lone_node_and_never_a_foreign_server() {
    in_network("cli::first_steps::commands_find_a_lone_node_and_never_a_foreign_server", async |_| {
        let workdir = Workdir::new("lone");
        let dir = workdir.path();
        run(dir, "status").await.fails(2, &["7001 or 8080", "--config", "--server"]);
        let foreign = TcpListener::bind("127.0.0.1:8080").unwrap();
        let (refused, asked) = std::thread::scope(|scope| {
            let asked = scope.spawn(|| BufReader::new(foreign.accept().unwrap().0).lines().next());
            let put = Command::new(QUORING).args(["put", "key", "value"]).env_clear().output();
            (put.unwrap(), asked.join().unwrap().unwrap().unwrap())
        });
        assert_eq!((refused.status.code(), &*asked), (Some(1), "HEAD /healthz HTTP/1.0"));
        foreign.set_nonblocking(true).unwrap();
        assert!(foreign.accept().is_err(), "it got the write");
        drop(foreign);

        fs::write(dir.join("cluster.toml"), "[cluster]\nname = \"lone\"\n").unwrap();
        let _node = serve(dir, 8080, &[]).await;
        let first = fs::read_to_string(dir.join("8080.log")).unwrap().lines().next().unwrap().to_owned();
        let version = run(dir, "--version").await.exits(0).stdout;
        assert_eq!(
            [first.contains("unoptimised"), version.contains("unoptimised")],
            [cfg!(debug_assertions) && crate::USERS_BINARY.is_none(); 2]
        );
        run(dir, "put key lone").await.exits(0);
        check_build(Http::at(8080), &version).await;
        assert_eq!(run(dir, "get key").await.exits(0).stdout, "lone");
        assert!(run(dir, "settings").await.exits(0).stdout.contains("lone"));
        assert!(run(dir, "status").await.exits(0).stdout.contains("127.0.0.1:8080"));
        assert!(run(dir, "get --help").await.stdout.contains("http://127.0.0.1:8080"));

        // A file that is broken, or whose nodes do not run, leaves the default as it is.
        let foreign = TcpListener::bind("127.0.0.1:9001").unwrap();
        for text in ["[[node", "[[node]]\nport = 9001\n"] {
            fs::write(dir.join("cluster.toml"), text).unwrap();
            assert_eq!(run(dir, "get key --token root-secret").await.exits(0).stdout, "lone");
        }
        let asked = std::io::read_to_string(foreign.accept().unwrap().0).unwrap();
        assert!(asked.starts_with("GET /readyz") && !asked.contains("secret"), "{asked}");
        drop(foreign);

        // The first default wins, and its failures lead to no other cluster.
        let _unjoined = Process::quoring(&["worker", "7001", "other"], dir, &dir.join("other.log")).unwrap();
        let answers =
            async || Http::at(7001).get("/healthz").attempt().await.map_err(|why| format!("{why:?}"));
        eventually("the worker answers", START, answers).await;
        run(dir, "put key other").await.exits(1);
        Http::at(8080).get("/kv/key").await.says("lone");
    })
    .await;
}

#[tokio::test]
async fn a_cluster_that_grew_from_one_node_is_told_how_to_survive_one_loss() {
    let (_permit, workdir) = (private_cluster_permit().await, Workdir::new("grown"));
    let (dir, ports) = (workdir.path(), [free_port(), free_port(), free_port()]);
    let [first, second, third] = ports.map(|port| format!("127.0.0.1:{port}"));
    fs::write(dir.join("settings.toml"), "[cluster]\nping_interval = \"500ms\"\n").unwrap();
    let mut nodes = vec![serve(dir, ports[0], &[&ports[0].to_string(), "a", "--config=settings.toml"]).await];
    for (port, name) in ports[1..].iter().zip(["b", "c"]) {
        nodes.push(serve(dir, *port, &[&port.to_string(), name, "--join", &first, "--zone", name]).await);
    }
    let node = Http::at(ports[2]);
    let until_warnings = async |count: usize| {
        eventually("the warnings change", HEAL, async || {
            let status = decided(node.get("/cluster")).await.json();
            let warnings = status["warnings"].as_array().unwrap();
            if warnings.len() == count { Ok(warnings.clone()) } else { Err(status.to_string()) }
        })
        .await
    };
    let commands = [&second, &third].map(|addr| format!("coordinators add {addr}"));
    let has_remedy = |text: &str| commands.iter().all(|command| text.contains(command));
    assert!(has_remedy(until_warnings(1).await[0]["remedy"].as_str().unwrap()));
    let stop = run(dir, &format!("health --check safe-to-stop --wait 1m --server {first}")).await.exits(0);
    let status = spawn_with(dir, &["status"], &[("QUORING_SERVER", third.clone())]).wait_with_output().await;
    for said in [stop.stdout, String::from_utf8(status.unwrap().stdout).unwrap(), node.get("/").await.text()]
    {
        assert!(said.contains(&format!("({first}) would stop the coordinators")), "{said}");
        assert!(has_remedy(&said), "{said}");
    }
    eventually("the metrics show the risk", HEAL, async || {
        let metrics = Http::at(ports[0]).get("/metrics").await.text();
        if metrics.contains("\nquoring_cluster_coordinators_at_risk 1\n") { Ok(()) } else { Err(metrics) }
    })
    .await;
    let status = run(dir, &format!("status --json --server {third}")).await.exits(0).stdout;
    let status: Value = serde_json::from_str(&status).unwrap();
    let roles: Vec<_> = status["nodes"].as_array().unwrap().iter().map(|node| &node["role"]).collect();
    assert_eq!(
        (json!(roles), &status["nodes"][2]["health"]),
        (json!(["node", "worker", "worker"]), &json!("ready"))
    );

    for command in &commands {
        run(dir, &format!("{command} --server {first}")).await.exits(0);
    }
    until_warnings(0).await;
    nodes[0].kill();
    decided(node.put("/kv/key", "survived")).await.is(200);
    let down = format!("at {first} is down");
    eventually("the dead node is named", HEAL, async || {
        let status = run(dir, &format!("status --server {third}")).await.stdout;
        if status.contains(&down) && status.contains("unreachable") { Ok(()) } else { Err(status) }
    })
    .await;
}

#[tokio::test]
async fn serve_begins_no_cluster_among_the_nodes_of_up() {
    let local = Local::new("serve-in-up", 1, 0).await;
    local.run(&["up", "--detach"]).await.exits(0);
    local.run(&["serve", &free_port().to_string()]).await.fails(1, &["data holds the nodes", "quoring up"]);
    assert!(!local.dir.path().join("data/LOCK").exists());
    local.down().await;
}

/// Holds a port until its input ends, while its main thread is gone: so does a killed node on a busy machine.
const ENDING_NODE: &str = "import ctypes, os, socket, sys, threading
port = socket.create_server(('127.0.0.1', int(sys.argv[1])))
threading.Thread(target=lambda: (os.read(0, 1), os._exit(0))).start()
ctypes.CDLL(None).pthread_exit(0)";

#[tokio::test]
async fn up_waits_for_its_own_node_to_end() {
    let local = Local::new("up-ending", 1, 0).await;
    let (port, dir) = (local.ports[0].to_string(), local.dir.path());
    let mut ending =
        Command::new("python3").args(["-c", ENDING_NODE, &port]).stdin(Stdio::piped()).spawn().unwrap();
    fs::create_dir_all(dir.join(format!("data/coordinator-{port}"))).unwrap();
    fs::write(dir.join(format!("data/coordinator-{port}/node.pid")), ending.id().to_string()).unwrap();
    eventually("its main thread is gone", HEAL, async || {
        let status = fs::read_to_string(format!("/proc/{}/status", ending.id())).unwrap();
        if status.contains("zombie") { Ok(()) } else { Err(status) }
    })
    .await;

    let mut up = spawn_quoring(dir, &["up", "--detach"]);
    let mut lines = tokio::io::BufReader::new(up.stdout.take().unwrap()).lines();
    let said = lines.next_line().await.unwrap().unwrap_or_default();
    drop(ending.stdin.take());
    ending.wait().unwrap();
    assert!(said.contains(&format!("coordinator {port} (process {}) is ending", ending.id())), "{said}");
    assert!(up.wait().await.unwrap().success());
    Http::at(local.ports[0]).get("/healthz").await.says("OK");
    local.down().await;
}

#[tokio::test]
async fn a_lone_node_takes_a_write_as_soon_as_it_is_ready() {
    let workdir = Workdir::new("first-write");
    for _ in 0..5 {
        let (dir, port) = (workdir.path(), free_port());
        let args = ["serve", &port.to_string(), "--no-persistence", "--threads", "1"];
        let _node = Process::quoring(&args, dir, &dir.join("log")).unwrap();
        // Without a pause between the tries, as the first shards follow within milliseconds.
        let is_ready =
            async || Http::at(port).get("/readyz").attempt().await.is_ok_and(|got| got.status == 200);
        tokio::time::timeout(START, async { while !is_ready().await {} }).await.unwrap();
        Http::at(port).put("/kv/first", "write").await.is(200);
    }
}

/// Checks that `/cluster` and the metrics name the binary as `--version` does.
async fn check_build(node: Http, version_line: &str) {
    let version = env!("CARGO_PKG_VERSION");
    let commit = match crate::USERS_BINARY {
        // That binary may name an earlier commit with the same sources.
        Some(_) => version_line.split(['(', ')']).nth(1).unwrap_or_default(),
        None => env!("QUORING_BUILT_FROM"),
    };
    let known = Some(commit).filter(|commit| !commit.is_empty());
    let named = known.map_or_else(|| version.to_owned(), |commit| format!("{version} ({commit})"));
    assert!(version_line.starts_with(&format!("quoring {named}")), "{version_line}");
    let build = &crate::harness::decided(node.get("/cluster")).await.is(200).json()["build"];
    assert_eq!(*build, serde_json::json!({ "version": version, "commit": known }));
    let metrics = node.get("/metrics").await.is(200).text();
    let info = metrics.lines().find(|line| line.starts_with("quoring_build_info{")).unwrap();
    assert!(info.contains(&format!("{{version=\"{version}\"")), "{info}");
    assert!(info.contains(&format!("commit=\"{commit}\"")), "{info}");
}
