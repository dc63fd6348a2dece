//! The two systems as the rows see them: three nodes with their ports and processes.

use std::{
    cell::RefCell,
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use serde_json::Value;
use socket2::SockRef;
use tempfile::TempDir;
use tokio::net::TcpStream;

use crate::{
    Error, SHARDS, consul, etcd,
    growth::nodes,
    members::Members,
    systems::{Quoring, Running, Shape, System as _},
};

const SHAPE: Shape<'_> =
    Shape { both_roles: true, shards: SHARDS, workers_only: false, secure: false, settings: "" };

/// The API of a system.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Protocol {
    Etcd,
    Quoring,
}

/// The address of a node on loopback.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Endpoint {
    pub(crate) protocol: Protocol,
    pub(crate) port: u16,
}

impl Endpoint {
    pub(crate) async fn connect(self) -> io::Result<TcpStream> {
        let socket = TcpStream::connect(("127.0.0.1", self.port)).await?;
        socket.set_nodelay(true)?;
        // An orderly close would keep the port for a minute, and the turns together would use up all ports.
        SockRef::from(&socket).set_linger(Some(Duration::ZERO))?;
        Ok(socket)
    }
}

enum Processes {
    Etcd(Box<Members>),
    Consul(Box<Members>),
    Quoring(Box<Quoring>),
}

/// A running system, which is stopped before its directory is removed.
pub(crate) struct Cluster {
    pub(crate) name: &'static str,
    /// The nodes as they were first started.
    pub(crate) nodes: Vec<Running>,
    processes: RefCell<Processes>,
    pub(crate) dir: TempDir,
}

impl Cluster {
    pub(crate) fn etcd(binary: &Path, parent: &Path) -> Result<Self, Error> {
        Self::start(parent, |dir| Ok(Processes::Etcd(etcd::start(binary, dir)?.into())))
    }

    pub(crate) fn consul(parent: &Path) -> Result<Self, Error> {
        Self::start(parent, |dir| Ok(Processes::Consul(consul::start(dir)?.into())))
    }

    pub(crate) fn quoring(parent: &Path) -> Result<Self, Error> {
        Self::start(parent, |dir| Ok(Processes::Quoring(Quoring::start(dir, SHAPE)?.into())))
    }

    /// Starts etcd and Quoring with the same certificates.
    pub(crate) fn secure_pair(etcd: &Path, parent: &Path, has_one_shard: bool) -> Result<[Self; 2], Error> {
        let shape = Shape { secure: true, shards: if has_one_shard { 1 } else { SHARDS }, ..SHAPE };
        let quoring = Self::start(parent, |dir| Ok(Processes::Quoring(Quoring::start(dir, shape)?.into())))?;
        let tls = quoring.certificates();
        let etcd =
            Self::start(parent, |dir| Ok(Processes::Etcd(etcd::start_secure(etcd, dir, &tls)?.into())))?;
        Ok([etcd, quoring])
    }

    fn start(parent: &Path, start: impl Fn(&Path) -> Result<Processes, Error>) -> Result<Self, Error> {
        let dir = TempDir::new_in(parent)?;
        let processes = start(dir.path())?;
        let (name, nodes) = match &processes {
            Processes::Etcd(members) => ("etcd", members.nodes()),
            Processes::Consul(members) => ("Consul", members.nodes()),
            Processes::Quoring(quoring) => ("Quoring", quoring.nodes()?),
        };
        Ok(Self { name, nodes, processes: processes.into(), dir })
    }

    /// Returns the directory with the certificates of a secure cluster of Quoring.
    pub(crate) fn certificates(&self) -> PathBuf {
        self.dir.path().join("data/tls")
    }

    pub(crate) fn create_keyspace(&self, name: &str) -> Result<(), Error> {
        match &*self.processes.borrow() {
            Processes::Quoring(quoring) => quoring.create_keyspace(name),
            _ => Err(format!("{} has no keyspaces", self.name).into()),
        }
    }

    /// Restarts the nodes that have ended, and returns when the system is healthy.
    pub(crate) fn heal(&self) -> Result<(), Error> {
        match &mut *self.processes.borrow_mut() {
            Processes::Etcd(members) | Processes::Consul(members) => members.heal(),
            Processes::Quoring(quoring) => quoring.heal(),
        }
    }

    /// Returns the process of etcd's leader, or of the node that leads the keyspace `default`.
    pub(crate) fn keyspace_leader(&self) -> Result<u32, Error> {
        let Processes::Quoring(quoring) = &*self.processes.borrow() else { return self.leader() };
        let (running, state) = (quoring.nodes()?, nodes::cluster(quoring.servers())?);
        let answer = nodes::ask(running[0].port, "GET", "/cluster/keyspaces/default", "")?;
        let keyspace: Value = serde_json::from_str(&answer.body)?;
        let worker =
            state["workers"].as_array().into_iter().flatten().find(|it| it["id"] == keyspace["leader"]);
        let address = worker.and_then(|worker| worker["addr"].as_str()).unwrap_or_default();
        let leader = running.iter().find(|node| address.ends_with(&format!(":{}", node.port)));
        Ok(leader.ok_or_else(|| format!("no node leads {keyspace}"))?.pid)
    }

    /// Returns the address of a node. Numbers beyond the last node begin at the first again.
    pub(crate) fn endpoint(&self, number: usize) -> Endpoint {
        let protocol = match *self.processes.borrow() {
            Processes::Etcd(_) => Protocol::Etcd,
            Processes::Consul(_) | Processes::Quoring(_) => Protocol::Quoring,
        };
        Endpoint { protocol, port: self.nodes[number % self.nodes.len()].port }
    }

    /// Returns the process of etcd's leader, or of the node that leads the most shards.
    pub(crate) fn leader(&self) -> Result<u32, Error> {
        if let Processes::Etcd(members) = &*self.processes.borrow() {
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
