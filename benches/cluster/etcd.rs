//! Members of etcd, with their default settings.

use std::{net::TcpStream, path::Path, process::Command};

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
    start_at(&|| Command::new(binary), dir, &direct_ports(count)?)
}

/// Starts three members that use the certificates of `quoring up --tls`, and require those of their callers.
pub(crate) fn start_secure(binary: &Path, dir: &Path, certificates: &Path) -> Result<Members, Error> {
    let etcd = || {
        let mut command = Command::new(binary);
        for prefix in ["--", "--peer-"] {
            command.arg(format!("{prefix}client-cert-auth"));
            for (flag, file) in [("cert", "node.pem"), ("key", "node.key"), ("trusted-ca", "ca.pem")] {
                command.arg(format!("{prefix}{flag}-file")).arg(certificates.join(file));
            }
        }
        command
    };
    // A member lets handshakes wait until it has joined the cluster.
    let kind = Kind { is_healthy: |port| TcpStream::connect(("127.0.0.1", port)).is_ok(), ..ETCD };
    start_as(kind, "https", &etcd, dir, &direct_ports(3)?)
}

fn direct_ports(count: usize) -> Result<Vec<Ports>, Error> {
    let free = free_port_list(2 * count)?;
    Ok((0..count).map(|member| Ports::direct(free[member], free[count + member])).collect())
}

/// Starts members at these ports. `etcd` returns the command of one, without its arguments.
pub(crate) fn start_at(etcd: &dyn Fn() -> Command, dir: &Path, ports: &[Ports]) -> Result<Members, Error> {
    start_as(ETCD, "http", etcd, dir, ports)
}

fn start_as(
    kind: Kind,
    scheme: &str,
    etcd: &dyn Fn() -> Command,
    dir: &Path,
    ports: &[Ports],
) -> Result<Members, Error> {
    let url = |port: u16| format!("{scheme}://127.0.0.1:{port}");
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
    Members::start(kind, dir, &client_ports, ports.iter().enumerate().map(command).collect())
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
