//! Members of etcd, with their default settings.

use std::{path::Path, process::Command};

use serde_json::Value;

use crate::{
    Error,
    members::{Kind, Members, ask},
    systems::free_port_list,
};

const ETCD: Kind = Kind { name: "etcd", target: "etcd", is_healthy, leads };

/// Starts three members.
pub(crate) fn start(binary: &Path, dir: &Path) -> Result<Members, Error> {
    start_members(binary, dir, 3)
}

pub(crate) fn start_members(binary: &Path, dir: &Path, count: usize) -> Result<Members, Error> {
    let ports = free_port_list(2 * count)?;
    let (client_ports, peer_ports) = ports.split_at(count);
    let url = |port: u16| format!("http://127.0.0.1:{port}");
    let cluster: Vec<_> =
        peer_ports.iter().enumerate().map(|(member, port)| format!("m{member}={}", url(*port))).collect();
    let command = |(member, (&client, &peer)): (usize, (&u16, &u16))| {
        let name = format!("m{member}");
        let mut command = Command::new(binary);
        command
            .args(["--name", &name])
            .arg("--data-dir")
            .arg(dir.join(&name))
            .args(["--listen-client-urls", &url(client), "--advertise-client-urls", &url(client)])
            .args(["--listen-peer-urls", &url(peer), "--initial-advertise-peer-urls", &url(peer)])
            .args(["--initial-cluster", &cluster.join(","), "--initial-cluster-state", "new"]);
        command
    };
    let commands = client_ports.iter().zip(peer_ports).enumerate().map(command).collect();
    Members::start(ETCD, dir, client_ports, commands)
}

fn is_healthy(port: u16) -> bool {
    let answer = ask(port, "GET /health HTTP/1.0\r\nhost: etcd\r\n\r\n");
    answer.is_ok_and(|answer| answer.contains(r#""health":"true""#))
}

/// Returns whether a member leads, as reported by the `etcdctl` beside etcd.
fn leads(binary: &Path, port: u16) -> Result<bool, Error> {
    let endpoint = format!("http://127.0.0.1:{port}");
    let words = ["--endpoints", &endpoint, "endpoint", "status", "--write-out", "json"];
    let output = Command::new(binary.with_file_name("etcdctl")).args(words).output()?;
    let status: Value = serde_json::from_slice(&output.stdout)?;
    let status = &status[0]["Status"];
    Ok(status["leader"].is_u64() && status["leader"] == status["header"]["member_id"])
}
