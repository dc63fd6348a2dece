//! `quoring auth`, and the other commands on a cluster that requires tokens from its start.

use std::{fs, os::unix::fs::PermissionsExt as _, process::Command};

use serde_json::{Value, json};

use super::down::Local;
use crate::harness::{Output, Spec, plain_curl, quoring_with_stdin};

#[tokio::test]
async fn a_cluster_with_auth_from_its_first_token_to_a_lost_one() {
    let local = Local::new("auth", 2, 1).await;
    let (dir, ports) = (local.dir.path(), &local.ports);
    let toml = |coordinators| {
        Spec { settings: "auth = true", ..Spec::one() }.toml(&ports[..coordinators], &ports[2..], &[])
    };
    let plain = async |line: &str| local.run(&line.split(' ').collect::<Vec<_>>()).await;
    fs::write(dir.join("cluster.toml"), toml(1)).unwrap();
    plain(&format!("coordinator {} --config cluster.toml", ports[0])).await.fails(1, &["secret_file", "TLS"]);

    for line in ["cert ca", "cert node 127.0.0.1", "cert client shop", "cert client stranger"] {
        plain(line).await.exits(0);
    }
    let tls =
        "[tls]\ncert = 'tls/node.pem'\nkey = 'tls/node.key'\nca = 'tls/ca.pem'\nclient_auth = 'optional'";
    for (coordinators, told) in [(1, "quoring auth enable"), (2, "was added to the coordinator group")] {
        fs::write(dir.join("cluster.toml"), toml(coordinators) + tls).unwrap();
        let up = plain("up --wait").await.exits(0);
        assert!(up.stdout.contains(told), "{up:?}");
    }
    let parse = |output: Output| output.exits(0).stdout.parse::<Value>().unwrap();
    assert_ne!(parse(plain("status --json").await)["shards"], json!([]));

    let server = format!("--server https://127.0.0.1:{} --ca tls/ca.pem", ports[0]);
    let run = async |line: &str, who: &str| plain(format!("{line} {server} {who}").trim_end()).await;
    let flag = |output: Output| format!("--token={}", output.exits(0).stdout.trim_end());
    run("get eu-1", "").await.fails(1, &["--token"]);
    run("auth enable --config elsewhere.toml", "").await.fails(1, &["local.token"]);
    let root = flag(run("auth enable", "").await);
    run("auth enable", "").await.fails(1, &["enabled already"]);

    let shop = flag(run("auth token create shop --allow read,write,list:kv:eu-* --ttl 1h", &root).await);
    let certificate = "--cert tls/shop.pem --key tls/shop.key";
    run("bench put --load --keys 10 --ops 10 --warmup 0s --connections 2", &root).await.exits(0);
    run("put eu-1 hello", &shop).await.exits(0);
    run("put us-1 hello", certificate).await.fails(1, &["lacks the right 'write'", "us-1"]);
    run("list", "--cert tls/stranger.pem --key tls/stranger.key").await.fails(1, &["common name"]);
    assert_eq!(run("list", certificate).await.exits(0).stdout, "eu-1\n");
    let exported = run("export", &shop).await.exits(0).stdout;
    assert!(exported.lines().count() == 1 && exported.contains("eu-1"), "{exported}");
    let shell = format!("shell {server} {shop}");
    let shell = quoring_with_stdin(dir, &shell.split(' ').collect::<Vec<_>>(), b"GET eu-1\n").await;
    assert!(shell.exits(0).stdout.contains("hello"));

    assert!(parse(run("auth token show", &shop).await)["expires"].is_string());
    let updated = parse(run("auth token update shop --cluster read --ttl none", &root).await);
    assert_eq!([&updated["rights"], &updated["expires"]], [&json!([{ "cluster": ["read"] }]), &Value::Null]);
    run("get eu-1", &shop).await.fails(1, &["lacks the right 'read'"]);
    assert_eq!(run("auth token list", &root).await.exits(0).stdout.lines().count(), 2);
    run("auth token revoke shop", &root).await.exits(0);
    run("auth token show shop", &root).await.exits(4);
    run("auth token show", certificate).await.fails(1, &["common name"]);

    let file = format!("data/coordinator-{}/local.token", ports[0]);
    assert_eq!(fs::metadata(dir.join(&file)).unwrap().permissions().mode() & 0o077, 0);
    let recovered = flag(run("auth token rotate root", &format!("--token-file {file}")).await);
    run("auth disable", &root).await.fails(1, &["not valid"]);
    run("auth disable", &recovered).await.exits(0);
    assert_eq!(run("get eu-1", "").await.exits(0).stdout, "hello");
    let url = format!("https://127.0.0.1:{}/readyz", ports[0]);
    let curl = Command::new("curl")
        .envs(plain_curl())
        .args(["--cacert", "tls/ca.pem", &url])
        .current_dir(dir)
        .output()
        .unwrap();
    assert!(String::from_utf8_lossy(&curl.stdout).contains("run quoring auth enable"), "{curl:?}");
    local.down().await;
}
