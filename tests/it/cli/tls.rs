//! `quoring cert`, clusters that use TLS, and the files that a restart needs.

use std::{fs, path::Path};

use rustix::process::Signal;
use serde_json::Value;
use tokio::process::Command;

use super::down::Local;
use crate::harness::{
    Cluster, HEAL, Http, Process, Spec, Workdir, eventually, free_port, plain_curl, quoring, set_authority,
};

/// Runs the real curl, and returns its standard output.
async fn curl(dir: &Path, args: &[&str]) -> String {
    let output = Command::new("curl")
        .envs(plain_curl())
        .args(["-sS"])
        .args(args)
        .current_dir(dir)
        .output()
        .await
        .unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    format!("{}{errors}", String::from_utf8_lossy(&output.stdout))
}

/// Checks large values, an early refusal and a `#`, by one version of HTTP.
async fn curl_speaks(version: &str, dir: &Path, server: &str) {
    let value: Vec<_> = (0..9 << 20).map(|at| (at % 251) as u8).collect();
    fs::write(dir.join("largest"), &value[..8 << 20]).unwrap();
    fs::write(dir.join("too-large"), &value).unwrap();
    let (flag, url) = (format!("--http{version}"), format!("{server}/data/t/{version}/c"));
    let fragment = format!("/data/t/{version}#2/c");
    let common =
        [&flag, "--cacert", "data/tls/ca.pem", "-o", "got", "-w", "%{http_version} %{http_code}", &url];
    for (args, status) in [
        (&["-T", "largest"][..], 200),
        (&["-T", "too-large"], 413),
        (&["-X", "DELETE", "--request-target", &fragment], 400),
        (&["--head"], 200),
        (&[], 200),
    ] {
        assert_eq!(curl(dir, &[&common, args].concat()).await, format!("{version} {status}"), "{args:?}");
    }
    assert!(fs::read(dir.join("got")).unwrap() == value[..8 << 20]);
}

#[tokio::test]
async fn up_with_tls_answers_curl_and_the_command_line() {
    let local = Local::new("up-tls", 1, 2).await;
    local.run(&["cert", "ca", "--dir=data/tls"]).await.exits(0);
    let ca_key = || fs::read(local.dir.path().join("data/tls/ca.key")).unwrap();
    let before = ca_key();
    let shown = local.run(&["up", "--tls", "--detach", "--wait"]).await.exits(0).stdout;
    assert!(ca_key() == before, "up keeps a CA that it finds");
    let dir = local.dir.path();
    let commands: Vec<_> = shown.lines().filter_map(|line| line.strip_prefix("  curl ")).collect();
    for command in &commands {
        let answer = curl(dir, &command.split(' ').collect::<Vec<_>>()).await;
        assert!(!answer.contains("curl:") && !answer.contains("problem"), "{command}: {answer}");
    }
    assert_eq!(commands.len(), 3, "{shown}");

    let ca = dir.join("data/tls/ca.pem").display().to_string();
    let url = |port: u16, path: &str| format!("https://localhost:{port}{path}");
    let (one, other) = (local.ports[1], local.ports[2]);
    let put = ["--cacert", &ca, "-X", "PUT", "--data-binary", "hello", &url(one, "/kv/tls")];
    assert_eq!(curl(dir, &put).await, "OK");
    assert_eq!(curl(dir, &["--cacert", &ca, &url(other, "/kv/tls")]).await, "hello");
    assert!(curl(dir, &[&url(one, "/kv/tls")]).await.contains("certificate"), "no authority, no trust");
    for version in ["1.1", "2"] {
        curl_speaks(version, dir, &url(one, "")).await;
    }
    let plain = Http::at(one).get("/kv/tls").await;
    assert!(plain.problem(400)["detail"].as_str().unwrap().contains("https://"));

    let server = url(one, "");
    let shell = ["get", "tls", "--server", &server, "--ca", &ca];
    assert_eq!(local.run(&shell).await.exits(0).stdout.trim(), "hello");
    local.run(&shell[..4]).await.fails(2, &["--ca"]);
    let status: Value =
        serde_json::from_str(&local.run(&["status", "--json"]).await.exits(0).stdout).unwrap();
    assert!(status["nodes"].as_array().unwrap().iter().all(|node| node["health"] == "ready"), "{status}");
    assert!(local.run(&["cert", "ca", "--renew"]).await.exits(0).stderr.contains("had no CA to rotate"));
    local.run(&["cert", "status", "--wait=20s"]).await.exits(0);
    local.run(&["cert", "status", "--dir=tls"]).await.exits(1).names("another cluster's");
    local.down().await;
}

#[tokio::test]
async fn a_certificate_that_is_no_good_is_named() {
    let work = Workdir::new("tls-files");
    let dir = work.path();
    let run = async |args: &[&str]| quoring(dir, args).await;
    run(&["cert", "node", "127.0.0.1"]).await.fails(1, &["quoring cert ca"]);
    run(&["cert", "ca"]).await.exits(0);
    run(&["cert", "ca"]).await.fails(1, &["tls/ca.key exists already", "--renew"]);
    run(&["cert", "node", "127.0.0.1"]).await.exits(0);
    run(&["cert", "node", "10.0.0.1", "--name", "elsewhere"]).await.exits(0);
    run(&["cert", "client", "alice"]).await.exits(0);
    run(&["cert", "ca", "--dir", "foreign"]).await.exits(0);
    fs::write(dir.join("tls/empty.pem"), "").unwrap();
    for (cert, key, ca, why) in [
        ("tls/none.pem", "tls/node.key", "tls/ca.pem", "tls/none.pem: cannot be read"),
        ("tls/empty.pem", "tls/node.key", "tls/ca.pem", "tls/empty.pem: holds no certificate"),
        ("tls/node.pem", "tls/alice.key", "tls/ca.pem", "tls/alice.key: does not belong to tls/node.pem"),
        ("tls/node.pem", "tls/node.pem", "tls/ca.pem", "tls/node.pem: holds no private key"),
        ("tls/elsewhere.pem", "tls/elsewhere.key", "tls/ca.pem", "no certificate for this node, 127.0.0.1"),
        ("tls/alice.pem", "tls/alice.key", "tls/ca.pem", "no certificate for this node, 127.0.0.1"),
        ("tls/node.pem", "tls/node.key", "foreign/ca.pem", "no certificate for this node, 127.0.0.1"),
    ] {
        let (port, log) = (free_port().to_string(), dir.join("log"));
        let files = ["--tls-cert", cert, "--tls-key", key, "--tls-ca", ca];
        let args = [&["serve", &port, "--no-persistence"][..], &files].concat();
        let process = Process::quoring(&args, dir, &log).unwrap();
        assert!(!process.wait(HEAL).await.success(), "{why}");
        let said = fs::read_to_string(&log).unwrap();
        assert!(said.contains(why), "{why}: {said}");
        fs::remove_file(log).unwrap();
    }
}

#[tokio::test]
async fn a_running_node_warns_of_its_certificate_and_takes_over_a_new_one() {
    let work = Workdir::new("tls-renewal");
    let dir = work.path();
    for args in [&["cert", "ca"][..], &["cert", "node", "127.0.0.1", "--days", "5"]] {
        quoring(dir, args).await.exits(0);
    }
    let port = free_port();
    let files = ["--tls-cert=tls/node.pem", "--tls-key=tls/node.key", "--tls-ca=tls/ca.pem"];
    let number = port.to_string();
    let args = [&["serve", &number, "--no-persistence"][..], &files].concat();
    let process = Process::quoring(&args, dir, &dir.join("log")).unwrap();
    set_authority(port, Some(&dir.join("tls/ca.pem")));
    let readyz_has = async |part: &str| match Http::at(port).get("/readyz").attempt().await {
        Ok(response) if response.status == 200 && response.text().contains(part) => Ok(response.text()),
        other => Err(format!("{other:?}")),
    };
    eventually("the node warns", HEAL, async || readyz_has("certificate expires in 4 days").await).await;
    fs::write(dir.join("tls/node.key"), "half a key").unwrap();
    process.signal(Signal::HUP);
    eventually("the bad file is told", HEAL, async || {
        let log = fs::read_to_string(dir.join("log")).unwrap();
        let is_told = |line: &str| line.contains("keep the previous TLS files") && line.contains("node.key");
        if log.lines().any(is_told) { Ok(()) } else { Err(log) }
    })
    .await;
    readyz_has("certificate expires in 4 days").await.unwrap();
    quoring(dir, &["cert", "node", "127.0.0.1", "--renew"]).await.exits(0);
    // It makes the node read its files at once, and does not stop it.
    process.signal(Signal::HUP);
    eventually("the warning ends", HEAL, async || match readyz_has("OK").await {
        Ok(text) if text == "OK" => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
}

#[tokio::test]
async fn no_command_destroys_a_key() {
    let work = Workdir::new("kept-keys");
    let (dir, tls) = (work.path(), work.path().join("tls"));
    let run = async |line: &str| quoring(dir, &line.split(' ').collect::<Vec<_>>()).await;
    let read = |file: &str| fs::read_to_string(tls.join(file)).unwrap();
    let verifies = async |ca: &str, cert: &str| {
        let args = ["verify", "-x509_strict", "-CAfile", ca, "-untrusted", cert, cert];
        Command::new("openssl").args(args).current_dir(&tls).output().await.unwrap().status.success()
    };
    run("cert ca").await.exits(0);
    run("cert node a").await.exits(0);
    fs::write(tls.join("backup.key"), "ab".repeat(32)).unwrap();
    let keys = ["ca.key", "node.key", "backup.key"].map(read);
    run("cert node a --name ca --renew").await.fails(2, &["cannot be the name"]);
    run("cert client node --renew").await.fails(1, &["belongs to a node"]);
    run("cert client backup --renew").await.fails(1, &["not a TLS key"]);
    for flag in ["--audit", "--log-file"] {
        let output = run(&format!("serve {} --no-persistence {flag} tls/backup.key", free_port())).await;
        assert!(output.exits(1).stderr.contains("seems to hold a key"));
    }
    // The second file cannot be written, as on a full disk.
    let certificate = read("node.pem");
    fs::create_dir(tls.join("node.key.next")).unwrap();
    run("cert node a --renew").await.fails(1, &["cannot write"]);
    fs::remove_dir(tls.join("node.key.next")).unwrap();
    assert_eq!([read("node.pem"), read("node.key")], [certificate, keys[1].clone()]);

    // One rotation ends before its last file, and two more run at once.
    run("cert ca --renew").await.exits(0);
    fs::write(tls.join("ca.key"), &keys[0]).unwrap();
    let (one, other) = tokio::join!(run("cert ca --renew"), run("cert ca --renew"));
    one.exits(0);
    other.exits(0);
    assert!(run("cert node b --renew").await.exits(0).stderr.contains("no longer names a;"));
    assert_eq!(["previous/ca.1.key", "previous/node.1.key", "backup.key"].map(read), keys);
    assert!(
        verifies("previous/ca.1.pem", "node.pem").await && verifies("ca.pem", "previous/node.1.pem").await
    );
    run("cert retire --force").await.exits(0);
    assert!(verifies("ca.pem", "node.pem").await && !verifies("ca.pem", "previous/node.1.pem").await);
}

#[tokio::test]
async fn a_file_that_would_fail_the_start_fails_safe_to_stop() {
    let work = Workdir::new("start-files");
    let (dir, port) = (work.path(), free_port());
    for args in [&["cert", "ca"][..], &["cert", "node", "127.0.0.1"], &["cert", "ca", "--dir=other"]] {
        quoring(dir, args).await.exits(0);
    }
    let read = |file: &str| fs::read_to_string(dir.join(file)).unwrap();
    let settings = "[cluster]\nsecret_file = 'secret'\naudit = 'audit/log'\n\
                    [tls]\ncert = 'tls/node.pem'\nkey = 'tls/node.key'\nca = 'tls/ca.pem'";
    for (file, text) in
        [("cluster.toml", settings), ("secret", "0123456789abcdef"), ("ca", &read("tls/ca.pem"))]
    {
        fs::write(dir.join(file), text).unwrap();
    }
    ["audit", "logs"].iter().for_each(|name| fs::create_dir(dir.join(name)).unwrap());
    let args = ["serve", &port.to_string(), "--config=cluster.toml", "--log-file=logs/log"];
    let _node = Process::quoring(&args, dir, &dir.join("log")).unwrap();
    let health = ["health", "--wait=1m", "--ca=ca", &format!("--server=https://127.0.0.1:{port}")];
    quoring(dir, &health).await.exits(0);
    set_authority(port, Some(&dir.join("ca")));
    let ask = async || Http::at(port).get("/readyz?check=safe-to-stop").await;
    for (file, content, why) in [
        ("tls/node.pem", None, "node.pem: cannot be read"),
        ("tls/node.key", Some(read("other/ca.key")), "node.key: does not belong"),
        ("tls/ca.pem", Some(read("other/ca.pem")), "ca.pem: no trusted authority"),
        ("secret", Some("short".into()), "fewer than 16 bytes"),
        ("cluster.toml", None, "cluster.toml"),
        ("cluster.toml", Some("[cluster]\nshrads = 1".into()), "shrads"),
        ("cluster.toml", Some(settings.replace("node.key", "next.key")), "next.key: cannot be read"),
        ("audit", None, "cannot write the audit log"),
        ("logs", Some(String::new()), "cannot write the log"),
        ("data/id", Some("?".into()), "does not contain a worker id"),
        ("data/log/CURRENT", None, "log/CURRENT"),
    ] {
        fs::rename(dir.join(file), dir.join("aside")).unwrap();
        content.iter().for_each(|text| fs::write(dir.join(file), text).unwrap());
        let answer = ask().await;
        assert!(answer.status == 503 && answer.text().contains(why), "{why}: {answer:?}");
        content.iter().for_each(|_| fs::remove_file(dir.join(file)).unwrap());
        fs::rename(dir.join("aside"), dir.join(file)).unwrap();
        assert_eq!(ask().await.status, 200, "{why}");
    }
}

#[tokio::test]
async fn a_secret_that_the_other_nodes_would_refuse_fails_safe_to_stop() {
    let mut cluster = Cluster::unstarted("next-secret", Spec { nodes: 2, ..Spec::both_roles() }).await;
    let (file, old, new) = (cluster.dir.path().join("secret"), "0123456789abcdef", "fedcba9876543210");
    fs::write(&file, old).unwrap();
    cluster.nodes.iter_mut().for_each(|node| node.set_secret("secret", "required"));
    cluster.restart_all().await;
    for (lines, status) in [([new, ""], 503), ([new, old], 503), ([old, new], 200)] {
        fs::write(&file, lines.join("\n")).unwrap();
        eventually("the change is judged", HEAL, async || {
            let answer = cluster.any().get("/readyz?check=safe-to-stop").await;
            if answer.status == status { Ok(()) } else { Err(format!("{lines:?}: {answer:?}")) }
        })
        .await;
    }
}
