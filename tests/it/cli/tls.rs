//! `quoring cert`, and clusters that use TLS.

use std::{fs, path::Path};

use rustix::process::Signal;
use serde_json::Value;
use tokio::process::Command;

use super::down::Local;
use crate::harness::{HEAL, Http, Process, Workdir, eventually, free_port, quoring, set_authority};

/// Runs the real curl, and returns its standard output.
async fn curl(dir: &Path, args: &[&str]) -> String {
    let output = Command::new("curl").args(["-sS"]).args(args).current_dir(dir).output().await.unwrap();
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
    let shown = local.run(&["up", "--tls", "--detach", "--wait"]).await.exits(0).stdout;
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
