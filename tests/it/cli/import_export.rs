//! `quoring import` and `export` on real clusters, through kills, limits and refusals.

use std::{
    collections::BTreeSet,
    fs,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use serde_json::{Value, json};

use crate::{
    faults::verify::until_says,
    harness::{
        Cluster, Fate, HEAL, Output, Proxy, QUORING, Spec, decided, eventually, quoring, quoring_with_stdin,
        spawn_quoring,
    },
};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

async fn run(dir: &Path, line: &str) -> Output {
    quoring(dir, &words(line)).await
}

/// Starts a proxy that holds the second request that begins so.
async fn holding(node: u16, request: &'static str) -> Proxy {
    let mut count = 0;
    let choose = move |head: &str| {
        count += u32::from(head.starts_with(request));
        if count == 2 { Fate::Hang } else { Fate::Pass }
    };
    Proxy::start(node, choose).await
}

#[tokio::test]
async fn both_resume_after_sigkill_and_survive_a_killed_node() {
    let cluster = Cluster::start("transfer-kills", Spec::both_roles()).await;
    let (dir, [a, b, c]) = (cluster.dir.path(), cluster.ports().try_into().unwrap());
    // Three batches, of which the last overwrites cells of the second.
    let line =
        |row: u32, value: &str| format!(r#"{{"table":"t","row":"{row}","column":"c","value":"{value}"}}"#);
    let lines = (0..3_999).map(|row| line(row, "old")).chain((3_900..4_100).map(|row| line(row, "new")));
    let mut lines: Vec<_> = lines.collect();
    lines.insert(2_500, r#"{"key":"k","value":"","expires_at":"2099-01-01T00:00:00Z"}"#.into());
    fs::write(dir.join("in"), lines.join("\n")).unwrap();

    let proxy = holding(a, "POST /batch").await;
    let mut import = spawn_quoring(dir, &words(&format!("import in --timeout 5m --server {}", proxy.url)));
    proxy.until_holding().await;
    run(dir, &format!("import in --server localhost:{a}")).await.exits(1).names("is using it");
    import.kill().await.unwrap();
    let resume = format!("import in --server {},localhost:{a}", Proxy::start(a, |_| Fate::Cut).await.url);
    fs::write(dir.join("in"), lines[1..].join("\n")).unwrap();
    run(dir, &resume).await.exits(1).names("other input");
    fs::write(dir.join("in"), lines.join("\n")).unwrap();
    let resumed = run(dir, &resume).await.exits(0);
    assert_eq!(resumed.stdout, "imported 2200 cells\n", "{resumed:?}");
    // The request of the killed process arrives after all.
    proxy.release().await;

    let proxy = holding(a, "GET /data/t").await;
    let command = format!("export out --table t --timeout 5m --server {}", proxy.url);
    let mut export = spawn_quoring(dir, &words(&command));
    proxy.until_holding().await;
    export.kill().await.unwrap();
    let torn = fs::read_to_string(dir.join("out.partial")).unwrap() + "{\"tab";
    fs::write(dir.join("out.partial"), torn).unwrap();
    run(dir, &format!("export out --server localhost:{b}")).await.fails(1, &["other tables"]);
    let resumed = run(dir, &format!("export out --table t --server localhost:{b}")).await.exits(0);
    assert!(resumed.stderr.starts_with("resuming after"), "{resumed:?}");
    let exported = fs::read_to_string(dir.join("out")).unwrap();
    let sorted =
        |text: &str| (text.lines().count(), text.lines().map(str::to_owned).collect::<BTreeSet<_>>());
    let expected = (0..4_100).map(|row| line(row, if row < 3_900 { "old" } else { "new" })).collect();
    assert!(sorted(&exported) == (4_100, expected), "cells are missing, repeated or out of order");
    for left in ["in.checkpoint", "out.partial", "out.partial.checkpoint"] {
        assert!(!dir.join(left).exists(), "{left}");
    }

    // The node that an import talks to hangs in the middle of it, and dies.
    let (proxy, others) =
        (holding(a, "POST /batch").await, format!("localhost:{a},localhost:{b},localhost:{c}"));
    let command = format!("import out --table u --timeout 3s --server {},{others}", proxy.url);
    let kill = async {
        proxy.until_holding().await;
        cluster.nodes[0].kill();
    };
    tokio::join!(run(dir, &command), kill).0.exits(0);
    let copy = run(dir, &format!("export --table u --server {others}")).await.exits(0);
    assert!(sorted(&copy.stdout.replace("\"u\"", "\"t\"")) == sorted(&exported));
}

#[tokio::test]
async fn values_keep_their_bytes_types_and_lifetimes_and_refusals_name_the_line() {
    let settings = "max_value = \"1100KiB\"\nsecret_file = \"secret\"";
    let cluster =
        Cluster::unstarted("transfer-values", Spec { nodes: 1, settings, ..Spec::both_roles() }).await;
    let dir = cluster.dir.path();
    fs::write(dir.join("secret"), "0123456789abcdef0123456789abcdef\n").unwrap();
    cluster.restart_all().await;
    let (node, large) = (cluster.any(), vec![0xff; 1100 << 10]);
    let cli = async |line: &str| run(dir, &format!("{line} --server localhost:{}", node.port)).await;
    let values = [("large", &large[..]), ("empty", b""), ("a%2F%0A%00", "é\0\n\"".as_bytes())];
    for (row, value) in values {
        let put = node.put(format!("/data/t/{row}/c?ttl=1h"), value.to_vec());
        decided(put.header("content-type", "image/png")).await.is(200);
    }
    let wide: Value = (0..2_100).map(|column| (column.to_string(), "x")).collect();
    decided(node.patch("/data/t/wide", &wide)).await.is(200);

    cli("export out").await.exits(0);
    cli("export out").await.fails(1, &["out exists"]);
    cli("export --table none").await.fails(4, &["no table"]);
    // If no page with values arrives, each row is read in pages of columns.
    let is_whole = |head: &str| head.starts_with("GET /data/t?") && !head.contains("values=false");
    let proxy =
        Proxy::start(node.port, move |head| if is_whole(head) { Fate::Cut } else { Fate::Pass }).await;
    let piped = run(dir, &format!("export --server {}", proxy.url)).await.exits(0).stdout;
    assert!(piped == fs::read_to_string(dir.join("out")).unwrap());

    let expired = r#"{"table":"t","row":"r","column":"c","value":"","expires_at":"2001-01-01T00:00:00Z"}"#;
    let command = format!("import - --table u --server {}", proxy.url);
    let imported = quoring_with_stdin(dir, &words(&command), (piped + expired).as_bytes()).await;
    assert_eq!(imported.exits(0).stdout, "imported 2103 cells; left out 1 that had expired\n");
    for (row, value) in values {
        let got = node.get(format!("/data/u/{row}/c")).await.is(200);
        assert!(got.body == value && got.header("content-type") == Some("image/png"), "{row}");
        let left_ms = quoring_api::units::parse_duration_ms(got.header("quoring-expires").unwrap()).unwrap();
        assert!((3_000_000..3_700_000).contains(&left_ms), "{row}: {left_ms}");
    }
    assert_eq!(cli("export --table u --prefix em").await.exits(0).stdout.lines().count(), 1);

    fs::write(dir.join("in"), format!("key;value\r\n{}b;\"2\r\n", "a;1\r\n".repeat(2_001))).unwrap();
    cli("import in").await.fails(1, &["in: line 2003:", "nothing was imported"]);
    node.get("/kv/a").await.is(404);

    // This token may write only some keys, and its rate makes the import wait.
    let root = node.call("POST", "/auth/enable").await.is(200).json();
    let root = root["secret"].as_str().unwrap();
    let token =
        cli(&format!("auth token create few --allow write:kv:a* --token {root}")).await.exits(0).stdout;
    let limits = node.call("PUT", "/auth/tokens/few/limits").json(&json!({ "requests_per_second": 2 }));
    limits.bearer(root).await.is(200);
    eventually("the rate is used up", HEAL, async || {
        let puts = (0..3).map(|_| node.put("/kv/a", "").bearer(token.trim()).into_future());
        let answers = futures_util::future::join_all(puts).await;
        answers.iter().find(|answer| answer.status == 429).map(drop).ok_or_else(String::new)
    })
    .await;
    let import = format!("import in --token {}", token.trim());
    fs::write(dir.join("in"), "key,value\na1,1\na1,2\nb,3\na4,4").unwrap();
    cli(&import).await.exits(1).names("in: line 4:");
    fs::write(dir.join("in"), "key,value\na1,1\na1,2\na3,3\na4,4").unwrap();
    assert_eq!(cli(&import).await.exits(0).stdout, "imported 2 cells\n");
    node.get("/kv/a1").bearer(root).await.says("2");
}

/// No batch gets through until the cell has expired in the source.
#[tokio::test]
async fn a_late_repeat_brings_no_expired_cell_back() {
    let cluster = Cluster::start("transfer-late", Spec::one()).await;
    let (dir, node) = (cluster.dir.path(), cluster.any());
    node.put("/data/t/lasting/c", "x").await.is(200);
    node.put("/data/t/brief/c?ttl=6s", "x").await.is(200);
    fs::write(dir.join("backup"), &decided(node.get("/backup")).await.is(200).body).unwrap();
    run(dir, &format!("export out --table t --server localhost:{}", node.port)).await.exits(0);
    fs::write(dir.join("in"), fs::read_to_string(dir.join("out")).unwrap().replace("\"t\"", "\"imported\""))
        .unwrap();

    let has_expired = Arc::new(AtomicBool::new(false));
    let passes = has_expired.clone();
    let choose = move |head: &str| match head.starts_with("POST /batch") && !passes.load(Ordering::SeqCst) {
        true => Fate::Delay,
        false => Fate::Pass,
    };
    let url = Proxy::start(node.port, choose).await.url;
    let write = async |command: &str, table: &str| {
        run(dir, &format!("{command} --timeout 2m --server {url}")).await.exits(0);
        node.get(format!("/data/{table}/brief/c")).await.problem(404);
        node.get(format!("/data/{table}/lasting/c")).await.says("x");
    };
    let expire = async {
        until_says(cluster.worker(0), "/data/t/brief/c", "404").await;
        has_expired.store(true, Ordering::SeqCst);
    };
    tokio::join!(
        write("import in", "imported"),
        write("restore backup --table t --into copy", "copy"),
        expire
    );
}

#[tokio::test]
async fn a_compressed_array_of_records_resumes_and_warns_once() {
    let cluster = Cluster::start("transfer-records", Spec::one()).await;
    let (dir, node) = (cluster.dir.path(), cluster.any());
    let records: Value =
        (0..700).map(|id| json!({ "id": id, "tags": ["a"], "name": "Zoë", "ttl": 60 })).collect();
    fs::write(dir.join("in"), zstd::encode_all(records.to_string().as_bytes(), 1).unwrap()).unwrap();
    let command =
        |server: &str| format!("import in --table t --row-column id --timeout 5m --server {server}");

    let proxy = holding(node.port, "POST /batch").await;
    let mut import = spawn_quoring(dir, &words(&command(&proxy.url)));
    proxy.until_holding().await;
    import.kill().await.unwrap();
    let resumed = run(dir, &command(&format!("localhost:{}", node.port))).await.exits(0);
    assert_eq!(resumed.stdout, "imported 100 cells\n");
    assert_eq!(resumed.stderr.matches("use --ttl-column ttl").count(), 1, "{resumed:?}");
    let tags = node.get("/data/t/699/tags").await.is(200);
    assert!(tags.json() == json!(["a"]) && tags.header("content-type") == Some("application/json"));
}

#[tokio::test]
async fn the_lines_of_the_guide_and_the_advice_for_an_archive_work_when_pasted() {
    let cluster = Cluster::start("transfer-pasted", Spec::one()).await;
    let (dir, node) = (cluster.dir.path(), cluster.any());
    let server = format!("localhost:{}", node.port);
    let paste = async |line: &str| {
        let script = format!("set -o pipefail; quoring() {{ \"$0\" \"$@\"; }}; {line}");
        let mut bash = tokio::process::Command::new("bash");
        let ran = bash.args(["-c", &script, QUORING]).current_dir(dir).output().await.unwrap();
        assert!(ran.status.success(), "{line}: {ran:?}");
    };
    let item = json!({ "pk": { "S": "u" }, "sk": { "N": "12345678901234567890" }, "no": { "NULL": true },
        "more": { "M": { "on": { "L": [{ "BOOL": false }] } } } });
    let wrangler = json!([
        { "key": "plain", "value": "a", "metadata": {} },
        { "key": "coded", "value": "Yg==", "base64": true, "expiration_ttl": 3_600 },
        { "key": "dated", "value": "c", "expiration": 4_000_000_000_u64 },
    ]);
    let riot = json!([
        { "key": "string", "type": "string", "value": "d", "ttl": -1 },
        { "key": "hash", "type": "hash", "value": { "e": "1" }, "ttl": 4_000_000_000_000_u64 },
    ]);
    for (name, export) in [("dynamodb", json!({ "Item": item })), ("wrangler", wrangler), ("riot", riot)] {
        fs::write(dir.join(format!("{name}.json")), export.to_string()).unwrap();
    }
    for line in
        include_str!("../../../docs/guide/import-export.md").lines().filter(|line| line.contains("jq '"))
    {
        paste(&format!("{line} --server {server}")).await;
    }
    let line =
        include_str!("../../../docs/guide/import-export.md").lines().find(|it| it.contains("wrangler.json"));
    for got in [
        r#"{"none":null} {"remote":"f"}"#,
        "{\"local\":{\"value\":\"g\"},\"none\":{\"value\":null}}\nSuccess!\n",
    ] {
        fs::write(dir.join("wrangler.json"), got).unwrap();
        paste(&format!("{} --server {server}", line.unwrap())).await;
    }
    node.get("/kv/none").await.problem(404);
    fs::write(dir.join("people.csv"), "name;id\nAnn;7\n").unwrap();
    paste("tar -czf 'my people' people.csv").await;
    let refused =
        quoring(dir, &["import", "my people", "--table=t", "--row-column=id", "--server", &server]).await;
    paste(refused.exits(1).stderr.split('`').nth(1).unwrap()).await;

    for (path, value, expires) in [
        ("/data/items/u%2F12345678901234567890/more", r#"{"on":[false]}"#, false),
        ("/kv/plain", "a", false),
        ("/kv/coded", "b", true),
        ("/kv/dated", "c", true),
        ("/kv/remote", "f", false),
        ("/kv/local", "g", false),
        ("/kv/string", "d", false),
        ("/kv/hash", r#"{"e":"1"}"#, true),
        ("/data/t/7/name", "Ann", false),
    ] {
        let got = node.get(path).await.is(200);
        assert!(got.body == value.as_bytes() && got.header("quoring-expires").is_some() == expires, "{path}");
    }
}
