//! The two systems as the rows see them: three nodes with their ports and processes.

use std::{io, path::Path, time::Duration};

use socket2::SockRef;
use tempfile::TempDir;
use tokio::net::TcpStream;

use crate::{
    Error, SHARDS, consul, etcd,
    growth::nodes,
    members::Members,
    systems::{Quoring, Running, Shape},
};

/// The API of a system.
#[derive(Debug, Clone, Copy)]
pub(super) enum Protocol {
    Etcd,
    Quoring,
}

/// The address of a node on loopback.
#[derive(Debug, Clone, Copy)]
pub(super) struct Endpoint {
    pub(super) protocol: Protocol,
    pub(super) port: u16,
}

impl Endpoint {
    pub(super) async fn connect(self) -> io::Result<TcpStream> {
        let socket = TcpStream::connect(("127.0.0.1", self.port)).await?;
        socket.set_nodelay(true)?;
        // An orderly close would keep the port for a minute, and the turns together would use up all ports.
        SockRef::from(&socket).set_linger(Some(Duration::ZERO))?;
        Ok(socket)
    }
}

enum Processes {
    Etcd(Box<Members>),
    Consul { _running: Box<Members> },
    Quoring { _running: Box<Quoring> },
}

/// A running system, which is stopped before its directory is removed.
pub(super) struct Cluster {
    pub(super) name: &'static str,
    pub(super) nodes: Vec<Running>,
    processes: Processes,
    _dir: TempDir,
}

impl Cluster {
    pub(super) fn etcd(binary: &Path, parent: &Path) -> Result<Self, Error> {
        let dir = TempDir::new_in(parent)?;
        let members = Box::new(etcd::start(binary, dir.path())?);
        Ok(Self { name: "etcd", nodes: members.nodes(), processes: Processes::Etcd(members), _dir: dir })
    }

    pub(super) fn consul(parent: &Path) -> Result<Self, Error> {
        let dir = TempDir::new_in(parent)?;
        let running = Box::new(consul::start(dir.path())?);
        let nodes = running.nodes();
        Ok(Self { name: "Consul", nodes, processes: Processes::Consul { _running: running }, _dir: dir })
    }

    pub(super) fn quoring(parent: &Path) -> Result<Self, Error> {
        let dir = TempDir::new_in(parent)?;
        let shape =
            Shape { both_roles: true, shards: SHARDS, workers_only: false, secure: false, settings: "" };
        let running = Box::new(Quoring::start(dir.path(), shape)?);
        let nodes = running.nodes()?;
        Ok(Self { name: "Quoring", nodes, processes: Processes::Quoring { _running: running }, _dir: dir })
    }

    /// Returns the address of a node. Numbers beyond the last node begin at the first again.
    pub(super) fn endpoint(&self, number: usize) -> Endpoint {
        let protocol = match self.processes {
            Processes::Etcd(_) => Protocol::Etcd,
            Processes::Consul { .. } | Processes::Quoring { .. } => Protocol::Quoring,
        };
        Endpoint { protocol, port: self.nodes[number % self.nodes.len()].port }
    }

    /// Returns the process of etcd's leader, or of the node that leads the most shards.
    pub(super) fn leader(&self) -> Result<u32, Error> {
        if let Processes::Etcd(members) = &self.processes {
            return Ok(members.leader()?.pid);
        }
        let state = nodes::cluster(&[self.endpoint(0).port])?;
        let all = |name: &'static str| state[name].as_array().into_iter().flatten();
        let shards_led = |node: &Running| {
            let port = format!(":{}", node.port);
            let worker =
                all("workers").find(|worker| worker["addr"].as_str().is_some_and(|at| at.ends_with(&port)));
            worker.map_or(0, |worker| all("shards").filter(|shard| shard["leader"] == worker["id"]).count())
        };
        match self.nodes.iter().map(|node| (shards_led(node), node.pid)).max() {
            Some((1.., pid)) => Ok(pid),
            _ => Err("no node of Quoring leads a shard".into()),
        }
    }
}
