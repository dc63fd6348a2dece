//! The real nginx before a cluster: with `deploy/nginx.conf`, and with its own defaults.

use std::{fs, path::Path};

use serde_json::json;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
    time::timeout,
};

use crate::{
    examples::check_contract,
    harness::{
        Cluster, Fate, HEAL, Http, Process, Proxy, Spec, decided, find_tool, free_port, quoring, start_tool,
    },
};

/// Starts nginx with the content of its `http` block, in which `PORT` stands for its port.
async fn nginx(program: &str, dir: &Path, http: &str) -> (Process, Http) {
    let (port, prefix) = (free_port(), dir.to_str().unwrap());
    let temporary =
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path {kind};"));
    // A worker process would outlive the test.
    let main = format!("daemon off; master_process off; pid {port}.pid; events {{}}");
    let http = http.replace("PORT", &format!("127.0.0.1:{port}"));
    let file = format!("{port}.conf");
    fs::write(dir.join(&file), format!("{main} http {{ access_log off; {} {http}\n}}", temporary.join(" ")))
        .unwrap();
    (start_tool(program, &["-p", prefix, "-c", &file, "-e", "stderr"], dir, port).await, Http::at(port))
}

/// Returns the shipped configuration for these `host:port`s.
fn shipped(nodes: [String; 3]) -> String {
    let text = include_str!("../../../deploy/nginx.conf").replace("listen 80;", "listen PORT;");
    (1..).zip(nodes).fold(text, |text, (number, node)| text.replace(&format!("10.0.0.{number}:8080"), &node))
}

#[tokio::test]
#[ignore = "needs an outside program: .ci/test release"]
async fn the_contract_holds_behind_the_shipped_configuration() {
    let Some(program) = find_tool("nginx") else { return };
    let cluster = Cluster::start("nginx", Spec::default()).await;
    let (dir, workers) = (cluster.dir.path(), [0, 1, 2].map(|index| cluster.worker(index).port));
    let (_nginx, proxy) =
        nginx(&program, dir, &shipped(workers.map(|port| format!("127.0.0.1:{port}")))).await;
    check_contract(proxy.port).await;

    let (origin, large) = (format!("http://127.0.0.1:{}", proxy.port), vec![b'x'; 2 << 20]);
    decided(proxy.put("/data/t/a%2Fb%20/c", large.clone()).header("origin", origin)).await.is(200);
    assert!(cluster.any().get("/data/t/a%2Fb%20/c").await.is(200).body == large);

    // The connection to each node breaks after the write is applied, and nginx tries no other.
    let mut cutting = Vec::new();
    for port in workers {
        let choose = |head: &str| if head.starts_with("PUT") { Fate::Cut } else { Fate::Pass };
        cutting.push(Proxy::start(port, choose).await.url.replace("http://", ""));
    }
    let (_nginx, cut) = nginx(&program, dir, &shipped(cutting.try_into().unwrap())).await;
    let before = decided(cluster.any().put("/kv/once", "")).await.is(200).version();
    cut.put("/kv/once", "x").await.is(502);
    assert_eq!(cluster.any().get("/kv/once").await.says("x").version(), before + 1);

    cluster.worker(0).kill();
    for _ in workers {
        proxy.get("/healthz").await.says("OK");
    }
}

/// Reads a stream up to the next event of this name, and returns its data.
async fn data_of(stream: &mut BufReader<TcpStream>, event: &str) -> String {
    let (start, mut text) = (format!("event: {event}\n"), String::new());
    loop {
        let read = timeout(HEAL, stream.read_line(&mut text)).await;
        assert!(matches!(read, Ok(Ok(1..))), "no {event} in {text}");
        if let Some((_, data)) = text.split_once(&start).and_then(|(_, rest)| rest.split_once("data: ")) {
            return data.to_owned();
        }
    }
}

#[tokio::test]
#[ignore = "needs an outside program: .ci/test release"]
async fn streams_and_waiting_requests_pass_the_shipped_configuration() {
    let Some(program) = find_tool("nginx") else { return };
    let cluster = Cluster::shared().await;
    let (dir, node) = (cluster.dir.path(), cluster.any());
    let http = shipped([node.port; 3].map(|port| format!("127.0.0.1:{port}")));
    let (_nginx, proxy) = nginx(&program, dir, &http).await;

    // With HTTP/1.0, nginx puts no chunk sizes between the lines.
    let head = "GET /watch/nginx-stream HTTP/1.0\r\nhost: 127.0.0.1\r\naccept: text/event-stream\r\n\r\n";
    let mut stream = BufReader::new(TcpStream::connect(("127.0.0.1", proxy.port)).await.unwrap());
    stream.write_all(head.as_bytes()).await.unwrap();
    data_of(&mut stream, "synced").await;
    decided(proxy.put("/data/nginx-stream/row/c", "news")).await.is(200);
    let data = data_of(&mut stream, "put").await;
    assert!(data.contains(r#""value":"news""#), "{data}");

    // Requests wait beyond the timeout of ordinary ones, which is shortened here.
    let hasty = http.replace("proxy_read_timeout 5m;", "proxy_read_timeout 200ms;");
    assert_ne!(hasty, http);
    let (_nginx, hasty) = nginx(&program, dir, &hasty).await;
    let lock = async || {
        let lease = decided(proxy.call("POST", "/leases?ttl=1m")).await.is(201).json();
        format!("/locks/nginx?lease={}", lease["id"].as_str().unwrap())
    };
    decided(proxy.put(lock().await, "holder")).await.is(200);
    let write = hasty.put(lock().await, "waiter").query("wait=1s");
    let (read, write) = tokio::join!(hasty.get("/data/nginx-stream/absent/c?wait=1s"), write);
    read.problem(404);
    assert_eq!(write.is(202).json(), json!({ "ahead": 1 }));
}

#[tokio::test]
#[ignore = "needs an outside program: .ci/test release"]
async fn the_defaults_of_nginx_are_passed_or_named() {
    let Some(program) = find_tool("nginx") else { return };
    let cluster = Cluster::shared().await;
    let (dir, node) = (cluster.dir.path(), cluster.any());
    let gzip = "gzip on; gzip_types *; gzip_min_length 1;";
    let http = format!(
        "server {{ listen PORT; {gzip} location / {{ proxy_pass http://127.0.0.1:{}; }} }}",
        node.port
    );
    let (_nginx, proxy) = nginx(&program, dir, &http).await;
    let url = format!("http://127.0.0.1:{}", proxy.port);

    let version = decided(node.put("/kv/nginx", "x")).await.is(200).version();
    let read = proxy.get("/kv/nginx").header("accept-encoding", "gzip").await.is(200);
    assert_eq!(read.header("cache-control"), Some("no-cache, no-transform"));
    let refused =
        proxy.put("/kv/nginx", "y").header("if-match", read.header("etag").unwrap()).await.problem(412);
    let named = format!("the weak tag W/\"{version}\" never matches");
    assert!(refused["detail"].as_str().unwrap().contains(&named), "{refused}");

    // The console loads, and a change in it names the remedy.
    proxy.get("/console/app/main.js").header("origin", &url).await.is(200);
    let refused = proxy.post("/batch", &json!([])).header("origin", &url).await.problem(403);
    assert!(
        refused["detail"].as_str().unwrap().contains(&format!("add {url} to 'allowed_origins'")),
        "{refused}"
    );

    // The limit for a body is 1 MiB.
    let line =
        |row: usize, bytes| format!("{}\n", json!({ "key": row.to_string(), "value": "v".repeat(bytes) }));
    let (server, file) = (format!("--server={url}"), dir.join("nginx.ndjson"));
    let import = ["import", "nginx.ndjson", "--table=nginx", &server];
    fs::write(&file, (0..25).map(|row| line(row, 100_000)).collect::<String>()).unwrap();
    assert_eq!(quoring(dir, &import).await.exits(0).stdout, "imported 25 cells\n");
    assert_eq!(node.get("/data/nginx?values=false").await.json()["rows"].as_array().unwrap().len(), 25);
    fs::write(&file, line(0, 1) + &line(1, 1_100_000)).unwrap();
    quoring(dir, &import).await.fails(1, &["line 2", "client_max_body_size"]);
}

#[tokio::test]
async fn a_write_whose_answer_is_lost_is_not_applied_over_a_later_one() {
    let cluster = Cluster::shared().await;
    let (dir, node) = (cluster.dir.path(), cluster.any());
    let (lost, late) = (Proxy::start(node.port, |_| Fate::Delay).await, format!("127.0.0.1:{}", node.port));
    for command in [&["put", "lost-answer", "first"][..], &["delete", "lost-answer"]] {
        quoring(dir, &[command, &["--server", &format!("{},{late}", lost.url)]].concat()).await.exits(0);
        decided(node.put("/kv/lost-answer", "later")).await.is(200);
        lost.release().await;
        node.get("/kv/lost-answer").await.says("later");
    }
}

/// With a path in `proxy_pass`, nginx decodes and cleans the paths that it passes on.
#[tokio::test]
#[ignore = "needs an outside program: .ci/test release"]
async fn a_proxy_that_cleans_paths_makes_no_command_reach_another_cell() {
    let Some(program) = find_tool("nginx") else { return };
    let cluster = Cluster::start("cleaning", super::one_node()).await;
    let (dir, node) = (cluster.dir.path(), cluster.any());
    let server = format!(
        "server {{ listen PORT; location /data/ {{ proxy_pass http://127.0.0.1:{0}/data/; }} location / {{ proxy_pass http://127.0.0.1:{0}; }} }}",
        node.port
    );
    let (_nginx, proxy) = nginx(&program, dir, &server).await;
    let run = async |line: &str| {
        let server = format!("--server=127.0.0.1:{}", proxy.port);
        quoring(dir, &line.split(' ').chain([server.as_str()]).collect::<Vec<_>>()).await
    };
    decided(node.put("/data/users/ann/name", "Ann")).await.is(200);
    run("put users ann . dot").await.exits(0);
    node.get("/data/users/ann/%2E").await.says("dot");
    run("delete users ann .").await.exits(0);
    node.get("/data/users/ann/%2E").await.problem(404);
    run("delete users ann x/../name").await.names("a proxy has changed the path");
    node.get("/data/users/ann/name").await.says("Ann");
}
