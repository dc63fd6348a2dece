//! Three servers of Consul on loopback, which contact nothing else.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::{Value, json};

use crate::{
    Error,
    members::{Kind, Members, ask},
    systems::{free_ports, version},
};

const CONSUL: Kind = Kind { name: "consul", target: "consul", is_healthy, leads };

/// Returns the path of the binary: `$CONSUL`, or else a name for `$PATH`.
fn binary() -> PathBuf {
    std::env::var_os("CONSUL").map_or_else(|| "consul".into(), PathBuf::from)
}

/// Returns the command `consul`, which does not look for newer versions.
fn consul() -> Command {
    let mut command = Command::new(binary());
    command.env("CHECKPOINT_DISABLE", "1");
    command
}

/// Returns the installed version.
pub(crate) fn installed_version() -> Result<String, Error> {
    version(consul().arg("version")).map_err(|error| {
        let how = "install conda-forge's package consul, and name its binary in $CONSUL";
        format!("{} cannot be run ({error}): {how}", binary().display()).into()
    })
}

pub(crate) fn start(dir: &Path) -> Result<Members, Error> {
    let ports = free_ports::<9>()?;
    let (client_ports, gossip_ports, raft_ports) = (&ports[..3], &ports[3..6], &ports[6..]);
    let peers: Vec<_> = gossip_ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let mut commands = Vec::new();
    for member in 0..3 {
        let name = format!("m{member}");
        let settings = json!({
            "node_name": name,
            "data_dir": dir.join(&name),
            "server": true,
            "bootstrap_expect": 3,
            "bind_addr": "127.0.0.1",
            "client_addr": "127.0.0.1",
            "retry_join": peers,
            "retry_interval": "1s",
            "ports": {
                "http": client_ports[member],
                "serf_lan": gossip_ports[member],
                "server": raft_ports[member],
                "serf_wan": -1,
                "dns": -1,
                "https": -1,
                "grpc": -1,
            },
            "connect": { "enabled": false },
            "disable_update_check": true,
            "disable_anonymous_signature": true,
            "disable_remote_exec": true,
            // Consul's documentation recommends these timeouts for production.
            "performance": { "raft_multiplier": 1 },
            // By default a server accepts 200 connections from one address.
            "limits": { "http_max_conns_per_client": 2000 },
        });
        let config = dir.join(format!("{name}.json"));
        fs::write(&config, settings.to_string())?;
        let mut command = consul();
        command.args(["agent", "-config-file"]).arg(config);
        commands.push(command);
    }
    Members::start(CONSUL, dir, client_ports, commands)
}

/// Returns the JSON at a path, if the status is 200.
fn get(port: u16, path: &str) -> Option<Value> {
    let answer = ask(port, &format!("GET {path} HTTP/1.0\r\nhost: localhost\r\n\r\n")).ok()?;
    let (head, body) = answer.split_once("\r\n\r\n")?;
    serde_json::from_str(body).ok().filter(|_| head.split(' ').nth(1) == Some("200"))
}

/// Returns whether a server reaches a leader, and all three servers vote.
fn is_healthy(port: u16) -> bool {
    get(port, "/v1/operator/raft/configuration").is_some_and(|raft| {
        raft["Servers"].as_array().into_iter().flatten().filter(|server| server["Voter"] == true).count() == 3
    })
}

fn leads(_consul: &Path, port: u16) -> Result<bool, Error> {
    // A server that does not answer does not lead.
    Ok(get(port, "/v1/agent/self").is_some_and(|agent| agent["Stats"]["consul"]["leader"] == "true"))
}
