//! Clusters of three members, of Quoring and of etcd, with the same delays between members and in syncs.
//!
//! A member advertises the port of its proxy, so the other members reach it with the delay. Clients use its
//! real port, as if each ran beside its member.

use std::{
    fs,
    net::TcpListener,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use serde_json::Value;
use tempfile::TempDir;

use super::proxy::Proxy;
use crate::{
    Error,
    etcd::{self, Ports},
    growth::nodes::ask,
    members::{Kind, Members},
    systems::{free_port_list, pause},
};

/// The members of a cluster.
const MEMBERS: usize = 3;

/// Timeout for the shards of Quoring to have different leaders.
const LEAD_TIMEOUT: Duration = Duration::from_secs(60);

/// The system calls at which strace stops a member. Only the syncs are delayed. But strace stops a new thread
/// at every call until the first one of this list, which would make threads that never sync many times
/// slower. The C library begins each thread with `set_robust_list`, and Go begins each with `sigaltstack`.
const TRACED: &str = "trace=fsync,fdatasync,set_robust_list,sigaltstack";

const SERVE: Kind = Kind { name: "quoring", target: "quoring", is_healthy, leads: |_, port| leads(port) };

/// The delays that all members have. Zero means that nothing stands in between.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Network {
    pub(super) round_trip: Duration,
    /// Added to the time that each sync takes.
    pub(super) sync: Duration,
}

/// A running cluster. The order of the fields makes the members end first.
pub(super) struct Cluster {
    pub(super) members: Members,
    shards: usize,
    _proxies: Vec<Proxy>,
    _dir: TempDir,
}

impl Network {
    /// Starts etcd in a new directory below `parent`.
    pub(super) fn etcd(self, program: &Path, parent: &Path) -> Result<Cluster, Error> {
        let dir = TempDir::new_in(parent)?;
        let (ports, proxies) = self.ports()?;
        let members = etcd::start_at(&|| self.command(program), dir.path(), &ports)?;
        Ok(Cluster { members, shards: 1, _proxies: proxies, _dir: dir })
    }

    /// Starts nodes of `quoring serve` in a new directory below `parent`, with more lines of `[cluster]`.
    pub(super) fn quoring(
        self,
        program: &Path,
        parent: &Path,
        shards: usize,
        settings: &str,
    ) -> Result<Cluster, Error> {
        let dir = TempDir::new_in(parent)?;
        let (ports, proxies) = self.ports()?;
        let config = dir.path().join("cluster.toml");
        let fixed = "replication = 3\nauto_shards = false\nsplit_size = \"0B\"";
        fs::write(&config, format!("[cluster]\nname = \"bench\"\nshards = {shards}\n{fixed}\n{settings}\n"))?;
        let addresses: Vec<_> = ports.iter().map(|ports| format!("127.0.0.1:{}", ports.advertised)).collect();
        // This is what `quoring up` gives each node.
        let threads = (std::thread::available_parallelism()?.get() / MEMBERS).max(1);
        // A node has one port for clients and peers.
        let listening: Vec<_> = ports.iter().map(|ports| ports.peer).collect();
        let command = |(port, address): (&u16, &String)| {
            let mut command = self.command(program);
            command
                .args(["serve", &port.to_string()])
                .arg(dir.path().join(port.to_string()))
                .args(["--advertise", address, "--peers", &addresses.join(",")])
                .args(["--threads", &threads.to_string(), "--config"])
                .arg(&config);
            command
        };
        let commands = listening.iter().zip(&addresses).map(command).collect();
        let members = Members::start(SERVE, dir.path(), &listening, commands)?;
        let cluster = Cluster { members, shards, _proxies: proxies, _dir: dir };
        cluster.until_each_leads()?;
        Ok(cluster)
    }

    /// Returns the ports of each member, and the proxies behind the advertised ones.
    fn ports(self) -> Result<(Vec<Ports>, Vec<Proxy>), Error> {
        // These are bound first, so that they cannot take a port that is meant for a member.
        let listeners =
            (0..MEMBERS).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<Vec<_>, _>>()?;
        let free = free_port_list(2 * MEMBERS)?;
        let (mut all, mut proxies) = (Vec::new(), Vec::new());
        for (member, listener) in listeners.into_iter().enumerate() {
            let mut ports = Ports::direct(free[member], free[MEMBERS + member]);
            if !self.round_trip.is_zero() {
                let proxy = Proxy::start(listener, ports.peer, self.round_trip / 2)?;
                ports.advertised = proxy.port();
                proxies.push(proxy);
            }
            all.push(ports);
        }
        Ok((all, proxies))
    }

    /// Returns the command that runs a member's program, without its arguments.
    fn command(self, program: &Path) -> Command {
        if self.sync.is_zero() {
            return Command::new(program);
        }
        let delay = format!("inject=fsync,fdatasync:delay_exit={}", self.sync.as_micros());
        let mut strace = Command::new("strace");
        // With -D, the started process becomes the member, and strace ends when that does.
        strace.args(["-D", "-f", "--seccomp-bpf", "-qq", "-o", "/dev/null", "-e", TRACED, "-e", &delay]);
        strace.arg(program);
        strace
    }
}

impl Cluster {
    /// Waits until each shard of Quoring has a leader of its own.
    pub(super) fn until_each_leads(&self) -> Result<(), Error> {
        let begun = Instant::now();
        while self.members.nodes().iter().filter(|node| leads(node.port).unwrap_or(false)).count()
            < self.shards
        {
            if begun.elapsed() > LEAD_TIMEOUT {
                return Err(format!("a shard has no leader of its own after {LEAD_TIMEOUT:?}").into());
            }
            pause();
        }
        Ok(())
    }
}

fn is_healthy(port: u16) -> bool {
    ask(port, "GET", "/readyz", "").is_ok_and(|answer| answer.status == 200)
}

fn leads(port: u16) -> Result<bool, Error> {
    let led: Value = serde_json::from_str(&ask(port, "GET", "/ring/led", "")?.body)?;
    Ok(led["arcs"].as_array().is_some_and(|arcs| !arcs.is_empty()))
}
