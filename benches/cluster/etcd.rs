//! Members of etcd, with their default settings.

use std::{path::Path, process::Command};

use serde_json::Value;

use crate::{
    Error,
    members::{Kind, Members, ask},
    systems::free_port_list,
};

const ETCD: Kind = Kind { name: "etcd", target: "etcd", is_healthy, leads };

/// The ports of a member.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ports {
    pub(crate) client: u16,
    pub(crate) peer: u16,
    /// The port that the other members call, which leads to `peer`.
    pub(crate) advertised: u16,
}

impl Ports {
    /// Returns the ports of a member that the others call without a proxy.
    pub(crate) fn direct(client: u16, peer: u16) -> Ports {
        Ports { client, peer, advertised: peer }
    }
}

/// Starts three members.
pub(crate) fn start(binary: &Path, dir: &Path) -> Result<Members, Error> {
    start_members(binary, dir, 3)
}

pub(crate) fn start_members(binary: &Path, dir: &Path, count: usize) -> Result<Members, Error> {
    let free = free_port_list(2 * count)?;
    let ports: Vec<_> = (0..count).map(|member| Ports::direct(free[member], free[count + member])).collect();
    start_at(&|| Command::new(binary), dir, &ports)
}

/// Starts members at these ports. `etcd` returns the command of one, without its arguments.
pub(crate) fn start_at(etcd: &dyn Fn() -> Command, dir: &Path, ports: &[Ports]) -> Result<Members, Error> {
    let url = |port: u16| format!("http://127.0.0.1:{port}");
    let cluster: Vec<_> = ports
        .iter()
        .enumerate()
        .map(|(member, ports)| format!("m{member}={}", url(ports.advertised)))
        .collect();
    let command = |(member, &Ports { client, peer, advertised }): (usize, &Ports)| {
        let name = format!("m{member}");
        let mut command = etcd();
        command
            .args(["--name", &name])
            .arg("--data-dir")
            .arg(dir.join(&name))
            .args(["--listen-client-urls", &url(client), "--advertise-client-urls", &url(client)])
            .args(["--listen-peer-urls", &url(peer), "--initial-advertise-peer-urls", &url(advertised)])
            .args(["--initial-cluster", &cluster.join(","), "--initial-cluster-state", "new"]);
        command
    };
    let client_ports: Vec<_> = ports.iter().map(|ports| ports.client).collect();
    Members::start(ETCD, dir, &client_ports, ports.iter().enumerate().map(command).collect())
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
