//! `get`, `put`, `set`, `update`, `touch`, `delete`, `list`.

use serde_json::{Value, json};

use crate::harness::{
    Cluster, Output, Process, START, Workdir, eventually, free_port, quoring, quoring_with_stdin,
};

async fn run(cluster: &Cluster, args: &[&str]) -> Output {
    let server = format!("http://127.0.0.1:{}", cluster.any().port);
    // Options go before the words: none are read after a --.
    let args = [&args[..1], &["--server", &server], &args[1..]].concat();
    quoring(cluster.dir.path(), &args).await
}

#[tokio::test]
async fn a_value_by_key_and_by_cell() {
    let cluster = Cluster::shared().await;
    for (names, path) in
        [(&["cli-key"][..], "/kv/cli-key"), (&["cli", "row/1", "c d"], "/data/cli/row%2F1/c%20d")]
    {
        let with = |verb, more: &[&'static str]| [&[verb], names, more].concat();
        assert_eq!(run(cluster, &with("get", &[])).await.exits(4).stdout, "");
        run(cluster, &with("update", &["no"])).await.exits(4);
        run(cluster, &with("delete", &[])).await.exits(4);
        cluster.any().get(path).await.problem(404);
        for (verb, value) in [("put", "one"), ("set", "two"), ("update", "three")] {
            run(cluster, &with(verb, &[value])).await.exits(0);
            cluster.any().get(path).await.says(value);
            // The output is the value's bytes and nothing else.
            assert_eq!(run(cluster, &with("get", &[])).await.exits(0).stdout, value);
        }
        run(cluster, &with("touch", &["--ttl", "1h"])).await.exits(0);
        assert!(cluster.any().head(path).await.header("quoring-expires").is_some());
        run(cluster, &with("touch", &["--ttl", "none"])).await.exits(0);
        assert_eq!(cluster.any().head(path).await.header("quoring-expires"), None);
        run(cluster, &with("delete", &[])).await.exits(0);
        run(cluster, &with("touch", &["--ttl", "1h"])).await.exits(4);
        cluster.any().get(path).await.problem(404);
    }
}

#[tokio::test]
async fn changes_take_a_condition_and_get_shows_version_and_ttl() {
    let cluster = Cluster::shared().await;
    let run = async |line: &str| run(cluster, &line.split(' ').collect::<Vec<_>>()).await;
    let json = async |line: &str| serde_json::from_str::<Value>(&run(line).await.exits(0).stdout).unwrap();
    run("put cli-if x --if-version 1").await.fails(1, &["nothing was changed", "there is no value"]);
    let first = json("put cli-if one --if-absent --ttl 1h --content-type a/b --json").await["version"].take();
    let cell = json("get cli-if --json").await;
    assert_eq!(
        [&cell["value"], &cell["content_type"], &cell["version"]],
        [&json!("one"), &json!("a/b"), &first]
    );
    assert!((1..=3_600_000).contains(&cell["ttl_ms"].as_u64().unwrap()), "{cell}");

    let second = json(&format!("update cli-if two --if-version {first} --json")).await["version"].take();
    for change in ["put cli-if x", "update cli-if x", "touch cli-if --ttl 1ms", "delete cli-if"] {
        run(&format!("{change} --if-version {first}")).await.fails(1, &[&format!("has version {second}")]);
    }
    run("put cli-if x --if-absent").await.exits(1);
    run("put cli-if x --if-version 0").await.exits(1);
    run("update cli-if x --if-version 0").await.fails(2, &["--if-absent"]);
    let expected = json!({ "value": "two", "version": second, "content_type": "application/octet-stream", "ttl_ms": null });
    assert_eq!(json("get cli-if --json").await, expected);
    run(&format!("touch cli-if --ttl 1h --if-version {second}")).await.exits(0);
    run(&format!("delete cli-if --if-version {second}")).await.exits(0);
    cluster.any().put("/kv/cli-if", vec![0xff]).await.is(200);
    assert_eq!(json("get cli-if --json").await["base64"], "/w==");
}

#[tokio::test]
async fn a_value_from_stdin() {
    let cluster = Cluster::shared().await;
    let server = format!("127.0.0.1:{}", cluster.any().port);
    let args = ["put", "cli-stdin", "-", "--server", &format!("http://{server}")];
    let value = "líne\n\0\n".repeat(10_000);
    quoring_with_stdin(cluster.dir.path(), &args, value.as_bytes()).await.exits(0);
    cluster.any().get("/kv/cli-stdin").await.says(&value);
    assert_eq!(run(cluster, &["get", "cli-stdin"]).await.exits(0).stdout, value);
}

#[tokio::test]
async fn a_value_may_be_empty_or_begin_with_a_dash_and_options_stand_anywhere() {
    let cluster = Cluster::shared().await;
    for (args, value) in [
        (&["put", "cli-odd", ""][..], ""),
        (&["put", "cli-odd", "--", "--ttl"], "--ttl"),
        (&["update", "cli-odd", "-"], ""),
        (&["put", "cli-odd", "--ttl", "5m", "-5"], "-5"),
        (&["put", "--content-type", "a/b", "cli-odd", "--ttl", "5m", "v"], "v"),
    ] {
        run(cluster, args).await.exits(0);
        cluster.any().get("/kv/cli-odd").await.says(value);
    }
    for args in [&["put", "cli-odd"][..], &["put", "a", "b", "c"], &["update", "a", "--ttl", "5m"]] {
        run(cluster, args).await.fails(2, &[args[0], "KEY VALUE", "TABLE ROW COLUMN VALUE"]);
    }
}

#[tokio::test]
async fn an_endless_stdin_is_refused() {
    let cluster = Cluster::shared().await;
    let args = ["put", "cli-big", "-", "--server", &format!("127.0.0.1:{}", cluster.any().port)];
    let endless = vec![b'y'; (32 << 20) + 1];
    quoring_with_stdin(cluster.dir.path(), &args, &endless).await.fails(1, &["stdin", "32 MiB", "max_value"]);
}

/// Control characters in names must not reach the terminal.
#[tokio::test]
async fn a_name_is_one_line_whatever_it_has() {
    let cluster = Cluster::shared().await;
    for path in ["/kv/cli-esc%1B%5D0;t%07%0Ab", "/kv/cli-esc-plain", "/data/cli-esc%1B%5B2J%0Afake/r/c%C2%9B"]
    {
        cluster.any().put(path, "x").await.is(200);
    }
    let lines = async |args: &[&str]| {
        let listed = run(cluster, args).await.exits(0).stdout;
        let mut lines: Vec<_> = listed.lines().map(str::to_owned).collect();
        lines.retain(|line| line.contains("cli-esc") || line.contains("u009b"));
        lines.sort_unstable();
        lines
    };
    let (odd, table) = (r#""cli-esc\u001b]0;t\u0007\nb""#, r#""cli-esc\u001b[2J\nfake""#);
    assert_eq!(lines(&["list", "--prefix", "cli-esc"]).await, [odd, "cli-esc-plain"]);
    assert_eq!(lines(&["list", "--prefix", "cli-esc", "--json"]).await, ["\"cli-esc-plain\"", odd]);
    assert_eq!(lines(&["list", "--tables"]).await, [table]);
    let rows = lines(&["list", "cli-esc\x1b[2J\nfake"]).await;
    assert!(rows.len() == 1 && rows[0].contains(r#""c\u009b""#), "{rows:?}");
}

#[tokio::test]
async fn foreign_server_differs_from_a_missing_key() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = format!("http://{}", listener.local_addr().unwrap());
    let page = axum::Router::new();
    tokio::spawn(async move { axum::serve(listener, page).await });
    let cluster = Cluster::shared().await;
    for args in [&["get", "a"][..], &["put", "a", "b"], &["list"], &["list", "t"], &["delete", "a"]] {
        let args = [args, &["--server", &server]].concat();
        quoring(cluster.dir.path(), &args).await.fails(1, &[&server, "does not respond like Quoring"]);
    }
    run(cluster, &["get", "cli-none"]).await.fails(4, &["the key does not exist"]);
}

#[tokio::test]
async fn a_worker_outside_of_clusters_says_so() {
    let dir = Workdir::new("unjoined");
    let port = free_port().to_string();
    let args = ["worker", "--port", &port, "--no-persistence"];
    let _worker = Process::quoring(&args, dir.path(), &dir.path().join("log")).unwrap();
    let server = format!("http://127.0.0.1:{port}");
    let output = eventually("it answers", START, async || {
        let output = quoring(dir.path(), &["get", "a", "--server", &server]).await;
        if output.stderr.contains("cannot reach") { Err(output.stderr) } else { Ok(output) }
    });
    output.await.fails(1, &["this node has not joined a cluster yet"]);
    quoring(dir.path(), &["list", "--server", &server]).await.fails(1, &["has not joined a cluster yet"]);
}

#[tokio::test]
async fn lists_are_whole() {
    let cluster = Cluster::shared().await;
    let ops: Vec<_> = (0..1_500)
        .map(|n| serde_json::json!({"op": "put", "key": format!("cli-list-{n:04}"), "value": "x"}))
        .collect();
    cluster.any().post("/batch", &serde_json::json!(ops)).await.is(200);
    let listed = run(cluster, &["list", "--prefix", "cli-list-"]).await.exits(0).stdout;
    let mut lines: Vec<_> = listed.lines().collect();
    lines.sort_unstable();
    assert_eq!(lines, (0..1_500).map(|n| format!("cli-list-{n:04}")).collect::<Vec<_>>());
    cluster.any().put("/data/cli-rows/r1/c", "x").await.is(200);
    let rows = run(cluster, &["list", "cli-rows"]).await.exits(0).stdout;
    assert!(rows.contains("r1"), "{rows}");
    run(cluster, &["list", "cli-none"]).await.exits(4);
}

#[tokio::test]
async fn a_list_continues_after_a_name() {
    let cluster = Cluster::shared().await;
    let run = async |line: &str| run(cluster, &line.split(' ').collect::<Vec<_>>()).await;
    let longest = format!("cli-after/{}", "m".repeat(1_014));
    for key in ["cli-after/a", "cli-after/b/1", "cli-after/b/2", &longest, "cli-after/n"] {
        cluster.any().put(format!("/kv/{key}"), "x").await.is(200);
    }
    for (options, expected) in [
        ("--after= --limit 2", "cli-after/a cli-after/b/1"),
        ("--after cli-after/a --limit 2", "cli-after/b/1 cli-after/b/2"),
        ("--after cli-after/b/2 --reverse", "cli-after/b/1 cli-after/a"),
        ("--after cli-after/b/ --delimiter / --limit 1", &longest),
        ("--after cli-after/b/ --delimiter / --reverse", "cli-after/a"),
        ("--after cli-after/a --count", "4"),
        (&format!("--after {longest}"), "cli-after/n"),
    ] {
        let listed = run(&format!("list --prefix cli-after/ {options}")).await.exits(0).stdout;
        assert_eq!(listed.lines().collect::<Vec<_>>().join(" "), expected, "{options}");
    }
    for table in ["cli-after-1", "cli-after-2"] {
        cluster.any().put(format!("/data/{table}/r/c"), "x").await.is(200);
    }
    assert_eq!(run("list --tables --after cli-after-1 --limit 1").await.exits(0).stdout, "cli-after-2\n");
    assert_eq!(run("list cli-after-1 --after r").await.exits(0).stdout, "");
    run("list --after a --order ring").await.fails(2, &["--after"]);
}

#[tokio::test]
async fn a_prefix_in_the_place_of_a_name_is_told_its_option() {
    let cluster = Cluster::shared().await;
    cluster.any().put("/kv/cli-bank/ann", "x").await.is(200);
    for (line, advice) in [
        ("list cli-bank/ --values --reverse --limit 1", "the option --prefix cli-bank/ instead"),
        ("list cli-bank --count", "the option --prefix cli-bank instead"),
        ("list cli-bank/*", "the option --prefix cli-bank/ instead"),
        ("get cli-bank/", "`quoring list --prefix cli-bank/`"),
        ("delete cli-bank/", "`quoring delete --prefix cli-bank/`"),
    ] {
        let output = run(cluster, &line.split(' ').collect::<Vec<_>>()).await;
        let hint = output.stderr.replace(&format!(" --server http://127.0.0.1:{}", cluster.any().port), "");
        assert!(hint.contains(advice), "{line}: {hint}");
        output.fails(4, &["does not exist"]);
    }
    cluster.any().get("/kv/cli-bank/ann").await.says("x");
}

#[tokio::test]
async fn a_row_is_deleted_only_by_its_option() {
    let cluster = Cluster::shared().await;
    let run = async |line: &str| run(cluster, &line.split(' ').collect::<Vec<_>>()).await;
    for cell in ["ann/name", "ann/mail", "anna/name", "bob/name"] {
        cluster.any().put(format!("/data/cli-row/{cell}"), "x").await.is(200);
    }
    for (line, advice) in [
        ("delete cli-row ann", "--table cli-row --row ann"),
        ("delete --table cli-row ann", "--table cli-row --row ann"),
        ("delete cli-row ann --if-version 9", "the column is missing"),
        ("delete --table cli-row ann --if-version 9", "the column is missing"),
        ("delete --table cli-row --yes", "--row ROW or --prefix"),
        ("delete --row ann", "TABLE --row ROW"),
        ("delete cli-row name --row ann", "TABLE --row ROW"),
        ("delete cli-row --prefix ann --yes", "--table TABLE"),
        ("delete cli-row --yes", "--prefix"),
    ] {
        run(line).await.fails(2, &["nothing was deleted", advice]);
    }
    run("delete cli-row --row=").await.exits(1);
    assert_eq!(run("list cli-row --count").await.exits(0).stdout, "3\n");
    for line in ["delete cli-row --row ann", "delete --table cli-row --row bob"] {
        assert_eq!(run(line).await.exits(0).stdout, "OK\n");
        run(line).await.fails(4, &["the row does not exist"]);
    }
    assert_eq!(run("list cli-row --count").await.exits(0).stdout, "1\n");
    let port = cluster.any().port.to_string();
    quoring_with_stdin(cluster.dir.path(), &["shell", "127.0.0.1", &port], b"DELETEROW cli-row anna\n")
        .await
        .exits(0);
    cluster.any().get("/data/cli-row/anna").await.problem(404);
}

#[tokio::test]
async fn failures_are_one_line() {
    let cluster = Cluster::shared().await;
    let server = format!("http://127.0.0.1:{}", free_port());
    for args in [&["get", "a"][..], &["put", "a", "b"], &["list"], &["delete", "a"], &["update", "a", "b"]] {
        let args = [args, &["--server", &server]].concat();
        quoring(cluster.dir.path(), &args).await.fails(1, &[&server.replace("http://", "")]);
    }
    run(cluster, &["get", &"x".repeat(1025)]).await.fails(1, &["1024"]);
    run(cluster, &["put", "", "x"]).await.exits(1);
}
