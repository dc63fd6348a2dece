//! The configuration of one node, resolved from its command line and, for coordinators, from the
//! `cluster.toml` next to it.

use std::{
    net::{IpAddr, Ipv4Addr},
    path::PathBuf,
    time::Duration,
};

use quoring_api::ids::WorkerId;

use super::{Address, Config, Memory, Secret, Settings, Tls, TlsMode};

/// The configuration of a node. It has at least one role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// The settings of a coordinator, if it is one.
    pub coordinator: Option<CoordinatorRole>,
    /// The settings of a worker, if it is one.
    pub worker: Option<WorkerRole>,
    /// The IP address to listen on.
    pub listen: IpAddr,
    /// The port, used for clients and other nodes.
    pub port: u16,
    /// The address at which other nodes reach this one.
    pub advertise: Address,
    /// The origin at which people reach this node, if it was given one.
    pub public_url: Option<String>,
    /// The name at which a coordinator finds its peers, in place of a list.
    pub dns: Option<DnsPeers>,
    /// The data directory; `None` keeps everything in memory.
    pub dir: Option<PathBuf>,
    /// The audit log.
    pub audit: Option<PathBuf>,
    /// The memory and disk limits of its store.
    pub memory: Memory,
    /// Its TLS settings; `None` for HTTP without TLS.
    pub tls: Option<Tls>,
    /// The secret that it shares with the other nodes.
    pub secret: Option<Secret>,
    /// Time for which it keeps serving, and reports that it is not ready, after it is asked to stop.
    pub stop_delay: Duration,
    /// Requests that take this long are logged; none if it is zero.
    pub slow_request: Duration,
    /// For coordinators, the settings to bootstrap a new cluster with. Workers only start with these and
    /// then take the cluster's settings from the coordinators.
    pub settings: Settings,
    /// Whether a cluster that this node bootstraps awaits a restore.
    pub restore: bool,
}

/// The settings of a member of the coordinator group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CoordinatorRole {
    /// All coordinators that bootstrap the cluster, including this one, without duplicates. If empty, this
    /// coordinator waits to be added to an existing cluster.
    pub peers: Vec<Address>,
}

/// Discovery of the other nodes by DNS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DnsPeers {
    /// A name with the IP addresses of all nodes, and their port.
    pub name: Address,
    /// The number of nodes that bootstrap the cluster, if this is one of them.
    pub bootstrap_expect: Option<u8>,
}

/// The settings of a node that holds data.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WorkerRole {
    /// Addresses of nodes of the cluster to join. If empty, this worker waits to be asked to join, unless it
    /// is a coordinator, too.
    pub join: Vec<Address>,
    /// Its zone: replicas of a shard prefer distinct zones.
    pub zone: Option<String>,
    /// Its id, if it was given one.
    pub id: Option<WorkerId>,
}

/// The command line arguments that both roles share.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeArgs {
    pub port: u16,
    /// `--listen`
    pub listen: Option<IpAddr>,
    /// `--advertise`
    pub advertise: Option<Address>,
    /// `--public-url`
    pub public_url: Option<String>,
    /// `--audit`
    pub audit: Option<PathBuf>,
    /// `--cache`, bytes
    pub cache_bytes: Option<u64>,
    /// `--memtables`, bytes
    pub memtables_bytes: Option<u64>,
    /// `--queues`, bytes
    pub queues_bytes: Option<u64>,
    /// `--disk-reserve`, bytes
    pub disk_reserve_bytes: Option<u64>,
    /// `--stop-delay`
    pub stop_delay: Option<Duration>,
    /// `--slow-request`
    pub slow_request: Option<Duration>,
    /// `--tls-cert` and the flags beside it
    pub tls: Option<Tls>,
    /// `--secret-file` and `--secret-mode`
    pub secret: Option<Secret>,
}

/// The coordinators that bootstrap the cluster, for a coordinator that does not belong to one yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BootstrapPeers {
    /// The coordinators of `cluster.toml` if this port is one of them, else this coordinator alone.
    Default,
    /// These coordinators.
    Peers(Vec<Address>),
    /// Those that DNS leads to.
    Dns(DnsPeers),
    /// None: this coordinator waits to be added to an existing cluster.
    None,
}

/// How a node with both roles begins, if it does not belong to a cluster yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServeStart {
    /// As a cluster of its own.
    Alone,
    /// As one of these nodes, which bootstrap a cluster together.
    Peers(Vec<Address>),
    /// With the nodes that DNS leads to.
    Dns(DnsPeers),
    /// As a worker of the cluster to which these nodes belong.
    Join(Vec<Address>),
}

/// The error for arguments that make no node; it says what to change.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidArgs(String);

impl NodeArgs {
    /// Default listen address. By default requests need no token, so only this machine can reach a node.
    pub const DEFAULT_LISTEN: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    fn listen(&self) -> IpAddr {
        self.listen.unwrap_or(Self::DEFAULT_LISTEN)
    }

    /// Returns the limits set here, with the others taken from `otherwise`.
    fn memory(&self, otherwise: Memory) -> Memory {
        Memory {
            cache_bytes: self.cache_bytes.unwrap_or(otherwise.cache_bytes),
            memtables_bytes: self.memtables_bytes.unwrap_or(otherwise.memtables_bytes),
            queues_bytes: self.queues_bytes.unwrap_or(otherwise.queues_bytes),
            disk_reserve_bytes: self.disk_reserve_bytes.unwrap_or(otherwise.disk_reserve_bytes),
        }
    }

    /// Returns the address at which others reach this node.
    fn own_address(&self) -> Result<Address, InvalidArgs> {
        self.advertise.clone().or_else(|| self.reachable()).ok_or_else(missing_advertise)
    }

    /// Returns the address at which others reach this node, if it follows from the listen address.
    fn reachable(&self) -> Option<Address> {
        let listen = self.listen();
        (!listen.is_unspecified()).then(|| Address::from_ip(listen, self.port))
    }
}

impl Node {
    /// Resolves the configuration of a coordinator. `bootstrap_peers` are the coordinators that bootstrap
    /// the cluster; none if it is to join an existing one. `dir` defaults to the directory that `up` would
    /// use. An error says what to change.
    pub fn coordinator(
        args: &NodeArgs,
        dir: Option<PathBuf>,
        bootstrap_peers: BootstrapPeers,
        config: Option<&Config>,
    ) -> Result<Node, InvalidArgs> {
        let listed = config.filter(|config| config.coordinators.contains(&args.port));
        let joins = bootstrap_peers == BootstrapPeers::None;
        let mut peers = match (bootstrap_peers, listed) {
            (BootstrapPeers::Peers(peers), _) => peers,
            (BootstrapPeers::Dns(dns), _) => {
                let node = Node::coordinator(args, dir, BootstrapPeers::None, config)?;
                return Ok(Node { dns: Some(dns), ..node });
            }
            (BootstrapPeers::Default, Some(config)) => config.coordinator_addresses(),
            (BootstrapPeers::Default | BootstrapPeers::None, _) => Vec::new(),
        };
        let advertise = match (&args.advertise, peers.is_empty()) {
            (Some(advertise), _) => advertise.clone(),
            (None, true) => args.own_address()?,
            (None, false) => find_self(args, &peers)?,
        };
        if peers.is_empty() && !joins {
            peers.push(advertise.clone());
        }
        if !joins {
            check_peers(&peers, &advertise)?;
        }
        let dir = dir.unwrap_or_else(|| match config {
            Some(config) => config.node_dir("coordinator", args.port),
            None => PathBuf::from(Config::DEFAULT_DATA_DIR).join(format!("coordinator-{}", args.port)),
        });
        let coordinator = Some(CoordinatorRole { peers });
        Ok(Node { coordinator, ..Node::new(args, advertise, Some(dir), config) })
    }

    /// Resolves the configuration of a worker. `dir` is `None` if nothing is to be stored on disk.
    pub fn worker(args: &NodeArgs, dir: Option<PathBuf>, role: WorkerRole) -> Result<Node, InvalidArgs> {
        let advertise = args.own_address()?;
        check_zone(role.zone.as_deref())?;
        Ok(Node { worker: Some(role), ..Node::new(args, advertise, dir, None) })
    }

    /// Resolves the configuration of a node that is a coordinator and a worker. `dir` is `None` if nothing is
    /// to be stored on disk.
    pub fn serve(
        args: &NodeArgs,
        dir: Option<PathBuf>,
        start: ServeStart,
        zone: Option<String>,
        id: Option<WorkerId>,
        config: Option<&Config>,
    ) -> Result<Node, InvalidArgs> {
        check_zone(zone.as_deref())?;
        let (peers, join, dns) = match start {
            ServeStart::Alone => (Vec::new(), Vec::new(), None),
            ServeStart::Peers(peers) => (peers, Vec::new(), None),
            ServeStart::Dns(dns) => (Vec::new(), Vec::new(), Some(dns)),
            ServeStart::Join(nodes) => (Vec::new(), nodes, None),
        };
        let advertise = match peers.is_empty() {
            true => args.own_address()?,
            false => args.advertise.clone().map_or_else(|| find_self(args, &peers), Ok)?,
        };
        let peers = match (peers.is_empty(), join.is_empty() && dns.is_none()) {
            (true, true) => vec![advertise.clone()],
            (true, false) => peers,
            (false, _) => {
                check_peers(&peers, &advertise)?;
                peers
            }
        };
        let worker = Some(WorkerRole { join, zone, id });
        let coordinator = Some(CoordinatorRole { peers });
        Ok(Node { coordinator, worker, dns, ..Node::new(args, advertise, dir, config) })
    }

    /// Returns the URL at which clients reach this node.
    pub fn url(&self) -> String {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        self.public_url.clone().unwrap_or_else(|| format!("{scheme}://{}", self.advertise))
    }

    /// Returns whether every other node has to prove itself, by a certificate or by the shared secret.
    pub fn admits_only_proven_peers(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.mode == TlsMode::Required)
            || self.secret.as_ref().is_some_and(|secret| secret.mode == TlsMode::Required)
    }

    /// Returns a node without a role.
    fn new(args: &NodeArgs, advertise: Address, dir: Option<PathBuf>, config: Option<&Config>) -> Node {
        Node {
            coordinator: None,
            worker: None,
            listen: args.listen(),
            port: args.port,
            advertise,
            public_url: args.public_url.clone(),
            dns: None,
            dir,
            audit: args.audit.clone().or_else(|| config?.audit.clone()),
            memory: args.memory(config.map(|config| config.memory).unwrap_or_default()),
            tls: args.tls.clone().or_else(|| config?.tls.clone()),
            secret: args.secret.clone().or_else(|| config?.secret.clone()),
            stop_delay: args
                .stop_delay
                .unwrap_or(Duration::from_millis(config.map_or(0, |config| config.stop_delay_ms))),
            slow_request: args
                .slow_request
                .unwrap_or(Duration::from_millis(config.map_or(0, |config| config.slow_request_ms))),
            settings: config.map(|config| config.settings.clone()).unwrap_or_default(),
            restore: false,
        }
    }
}

fn check_peers(peers: &[Address], own: &Address) -> Result<(), InvalidArgs> {
    if !peers.contains(own) {
        let message = format!("--peers must list every coordinator, including this one ({own})");
        return Err(InvalidArgs(message));
    }
    match peers.iter().enumerate().find(|(i, peer)| peers[..*i].contains(peer)) {
        Some((_, twice)) => Err(InvalidArgs(format!("--peers lists {twice} twice"))),
        None => Ok(()),
    }
}

fn check_zone(zone: Option<&str>) -> Result<(), InvalidArgs> {
    match zone {
        Some(zone) if !Config::is_zone(zone) => {
            Err(InvalidArgs(format!("--zone must be 1 to {} printable characters", Config::MAX_ZONE_CHARS)))
        }
        _ => Ok(()),
    }
}

fn missing_advertise() -> InvalidArgs {
    InvalidArgs(
        "this node listens on all addresses; set --advertise HOST:PORT to an address that other nodes can \
         reach"
            .to_owned(),
    )
}

/// Returns the peer that is this coordinator: the one with its listen address, or the only one with its
/// port.
fn find_self(args: &NodeArgs, peers: &[Address]) -> Result<Address, InvalidArgs> {
    let reachable = args.reachable();
    if let Some(own) = peers.iter().find(|peer| Some(*peer) == reachable.as_ref()) {
        return Ok(own.clone());
    }
    let mut same_port = peers.iter().filter(|peer| peer.port() == args.port);
    match (same_port.next(), same_port.next()) {
        (Some(own), None) => Ok(own.clone()),
        (None, _) => Err(InvalidArgs(format!(
            "--peers must list every coordinator, including this one; none of them has port {}",
            args.port
        ))),
        (Some(_), Some(_)) => Err(InvalidArgs(format!(
            "more than one of --peers has port {}; set --advertise HOST:PORT to the one of this node",
            args.port
        ))),
    }
}
