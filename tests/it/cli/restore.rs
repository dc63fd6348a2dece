//! `quoring backup` and `quoring restore` as an operator uses them: with TLS, tokens, S3 and a key.

use std::fs;

use serde_json::{Value, json};

use super::down::Local;
use crate::harness::{HEAL, Http, S3, Spec, eventually, set_authority, spawn_quoring};

#[tokio::test]
async fn an_encrypted_chain_brings_back_a_table_and_then_a_cluster_with_its_tokens() {
    let local = Local::new("restore", 1, 2).await;
    Box::pin(restore_a_chain(&local, None)).await;
}

#[tokio::test]
#[ignore = "needs an outside program: .ci/test release"]
async fn an_encrypted_chain_in_s3_brings_back_a_table_and_then_a_cluster_with_its_tokens() {
    let local = Local::new("restore-s3", 1, 2).await;
    Box::pin(restore_a_chain(&local, Some(S3::start(local.dir.path()).await))).await;
}

#[tokio::test]
async fn a_standby_of_a_cluster_file_comes_up_again_and_is_promoted() {
    let local = Local::new("local-standby", 1, 1).await;
    let to = format!("{}/to", local.dir.path().display());
    let node = Http::at(local.ports[1]);
    let server = format!("--server=127.0.0.1:{}", local.ports[1]);
    local.run(&["up", "--detach", "--wait"]).await.exits(0);
    node.put("/kv/k", "v").await.is(200);
    local.run(&["backup", "schedule", &to, "--every=1s", "--now", &server]).await.exits(0);
    local.down().await;
    fs::remove_dir_all(local.dir.path().join("data")).unwrap();

    let mut follower = spawn_quoring(local.dir.path(), &["restore", &to, "--follow"]);
    eventually("the standby follows", HEAL, async || {
        let status = node.get("/cluster/standby").attempt().await.map_err(|it| format!("{it:?}"))?.text();
        if status.contains("\"following\"") { Ok(()) } else { Err(status) }
    })
    .await;
    follower.kill().await.unwrap();
    local.down().await;
    assert!(local.run(&["up", "--detach", "--wait"]).await.exits(0).stdout.contains("is a standby"));
    local.run(&["restore", &to, "--promote", "--yes"]).await.exits(0);
    node.get("/kv/k").await.says("v");
}

/// The backups go to `s3`, or else to a directory.
async fn restore_a_chain(local: &Local, s3: Option<S3>) {
    let (dir, ports) = (local.dir.path(), &local.ports);
    let place =
        if s3.is_some() { "s3://backups/a".into() } else { format!("file://{}/backups", dir.display()) };
    let (first, second) = (format!("{place}/1"), format!("{place}/2"));
    let plain = async |line: &str| {
        let args: Vec<_> = line.split(' ').collect();
        match &s3 {
            Some(s3) => s3.quoring(dir, &args).await,
            None => local.run(&args).await,
        }
    };
    let configure = |spec: Spec| {
        fs::write(dir.join("cluster.toml"), spec.toml(&ports[..1], &ports[1..=spec.workers], &[])).unwrap();
    };
    configure(Spec { settings: "max_value = '16MiB'\nrequest_timeout = '30s'", ..Spec::one() });
    plain("up --wait --tls").await.exits(0);
    let server = format!("--server https://127.0.0.1:{} --ca data/tls/ca.pem --timeout 60s", ports[1]);
    let root = plain(&format!("auth enable {server}")).await.exits(0).stdout.trim_end().to_owned();
    let run = async |line: &str| plain(&format!("{line} {server} --token={root}")).await;
    let (node, mut photo) = (Http::at(ports[1]), vec![0_u8; 9 << 20]);
    let get = async |path: &str| node.get(format!("/data/{path}")).bearer(&root).await;
    let trust = || set_authority(ports[1], Some(&dir.join("data/tls/ca.pem")));
    trust();
    rand::fill(&mut photo[..]);
    node.put("/data/users/ann/photo", photo.clone()).bearer(&root).await.is(200);
    for path in ["users/ann/name", "users/bob/name", "users2/eve/name"] {
        node.put(format!("/data/{path}"), "x").header("content-type", "a/b").bearer(&root).await.is(200);
    }
    for (name, text) in [("key", "k".repeat(32)), ("wrong", "w".repeat(32)), ("short", "k".into())] {
        fs::write(dir.join(name), text).unwrap();
    }
    let key = format!("--key-file {}", dir.join("key").display());
    let (full, from) = (format!("{first} {key}"), format!("{second} {key}"));
    run(&format!("backup create {full}")).await.exits(0);
    run(&format!("backup create {full}")).await.fails(1, &["never overwritten"]);
    if s3.is_some() {
        run("backup create s3://missing/1").await.fails(1, &["bucket"]);
    }
    run("delete users bob name").await.exits(0);
    node.call("PATCH", "/data/users/ann/name?ttl=1h").bearer(&root).await.is(200);
    run(&format!("backup create {from} --incremental-of {first}")).await.exits(0);
    let check_users = async |table: &str| {
        assert!(get(&format!("{table}/ann/photo")).await.is(200).body == photo);
        let name = get(&format!("{table}/ann/name")).await.is(200).says("x");
        assert!(name.header("quoring-expires").is_some() && name.header("content-type") == Some("a/b"));
        get(&format!("{table}/bob")).await.is(404);
        get(&format!("{table}/eve")).await.is(404);
    };

    run(&format!("restore {from} --into copy")).await.fails(4, &["no table", "--table"]);
    run(&format!("restore {from} --into copy --table users")).await.exits(0);
    check_users("copy").await;
    let mistake = node.put("/data/users2/eve/name", "y").bearer(&root).await.is(200).version();
    plain(&format!("restore {from} --into users2 --config cluster.toml")).await.exits(0);
    assert!(get("users2/eve/name").await.is(200).says("x").version() > mistake);
    let writer = run("auth token create writer --allow write:users2:eve").await.exits(0).stdout;
    let narrow = format!("restore {from} --into users2 --row eve {server} --token={}", writer.trim());
    plain(&format!("{narrow} --dry-run")).await.fails(1, &["'read'"]);
    plain(&format!("{narrow} --table users --row ann")).await.fails(1, &["'write'", "restored already"]);
    node.put("/data/users2/eve/name", "y").bearer(&root).await.is(200);
    for (option, value) in [("--missing", "y"), ("--yes", "x")] {
        plain(&format!("{narrow} {option}")).await.exits(0);
        get("users2/eve/name").await.says(value);
    }
    run(&format!("restore {from}")).await.fails(1, &["does not await a restore"]);
    plain(&format!("restore {from}")).await.fails(1, &["holds a cluster"]);
    let whole = node.get("/backup").bearer(&root).await.is(200).body;
    local.down().await;
    fs::remove_dir_all(dir.join("data")).unwrap();

    plain(&format!("backup verify {from}")).await.exits(0);
    let shown: Value = plain(&format!("backup show {from} --json")).await.exits(0).stdout.parse().unwrap();
    assert_eq!([&shown["cells"], &shown["bases"]], [&json!(3), &json!([first])]);
    assert!(shown["bytes"].as_u64().unwrap() < 2000, "{shown}");
    fs::write(dir.join("torn"), &whole[..1000]).unwrap();
    fs::write(dir.join("future"), [&whole[..8], &[3; 30], &whole[38..]].concat()).unwrap();
    for (name, at) in [("flipped", 8), ("altered", 1 << 20)] {
        fs::write(dir.join(name), [&whole[..at], &[!whole[at]], &whole[at + 1..]].concat()).unwrap();
    }
    for (bad, code, why) in [
        ("torn", 1, "incomplete"),
        ("future", 1, "newer version"),
        ("flipped", 1, "format byte"),
        ("altered", 1, "altered"),
        ("cluster.toml", 1, "not a Quoring backup"),
        ("nowhere", 1, "cannot read"),
        (&second, 1, "--key-file"),
        (&format!("{second} --key-file wrong"), 1, "wrong key"),
        (&format!("{second} --key-file short"), 2, "random bytes"),
    ] {
        plain(&format!("backup verify {bad}")).await.fails(code, &[why]);
        plain(&format!("restore {bad} --tls")).await.fails(code, &[why]);
    }
    plain(&format!("restore {from}")).await.fails(1, &["required tokens"]);
    assert!(!dir.join("data").exists());

    configure(Spec { workers: 2, shards: 1, ..Spec::one() });
    plain(&format!("restore {from} --config cluster.toml --tls")).await.exits(0);
    // As after a restore that was killed at its very end.
    fs::File::create_new(dir.join("data/restoring")).unwrap();
    plain("up --wait").await.exits(0);
    assert!(!dir.join("data/restoring").exists());
    trust();
    node.get("/data/users/ann/name").await.problem(401);
    check_users("users").await;
    get("copy").await.is(404);
    local.down().await;
}
