//! `quoring serve`, `quoring coordinator` and `quoring worker`: run a node in this process.

mod directory;
mod peers;
mod security;

use std::{
    net::IpAddr,
    ops::RangeInclusive,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use quoring_api::{ids::WorkerId, units};
use quoring_core::config::{
    Address, BootstrapPeers, Config, ExtendedConfig, Memory, Node, NodeArgs, Origin, ServeStart, WorkerRole,
};
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::mpsc,
};

use self::{
    peers::{PeerFlags, Peers},
    security::{SecretFile, TlsFiles},
};
use super::{data::SERVE_PORT, exit::Failure, log, threads};
use crate::{
    node::{
        self,
        start_files::{Reconfigure, check_regular},
    },
    runtime::{memory::budgets, tasks::spawn},
    tools::launcher::{self, PidFile},
};

/// Number of signals queued until a starting node handles them: one to stop, and one to skip the stop
/// delay.
const MAX_PENDING_SIGNALS: usize = 2;

/// How long a stopped node waits for its threads. One that waits for a dead mount of backups never ends.
const THREADS_END_TIMEOUT: Duration = Duration::from_secs(15);

/// Arguments of all nodes.
#[derive(Debug, Clone, Args)]
pub(super) struct Common {
    /// The IP address to listen on. Requests need no token until you run quoring auth enable, so limit who
    /// can reach this address
    #[arg(long, value_name = "IP", default_value_t = NodeArgs::DEFAULT_LISTEN)]
    listen: IpAddr,
    /// The address at which other nodes reach this one [default: the --listen address and the port]
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<Address>,
    /// The URL at which users reach this node behind a proxy or a published port; links to the node use it
    #[arg(long, value_name = "URL", value_parser = public_url)]
    public_url: Option<String>,
    /// Additional host names that this node accepts, such as its container's name; other names get status 421
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', env = "QUORING_ALLOWED_HOSTS", value_parser = host)]
    allowed_hosts: Vec<String>,
    /// Threads for requests and Raft groups [default: one per CPU]. With several nodes on a machine,
    /// fewer are faster: `quoring up` divides the CPUs among them
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=256))]
    threads: Option<u16>,
    /// The memory that this node sizes its caches and buffers for [default: the limit of its container, or
    /// the memory of the machine]
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| size(text, budgets::NODE_MEMORY_BYTES))]
    pub(super) memory: Option<u64>,
    /// Memory for blocks read from this node's files [default: what cluster.toml says, or an eighth of the
    /// memory]
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| size(text, Memory::CACHE_BYTES))]
    cache: Option<u64>,
    /// Memory for data that is not in this node's files yet, of its log and its state together
    /// [default: what cluster.toml says, or a sixteenth of --memory, at most 96MiB]
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| size(text, Memory::MEMTABLES_BYTES))]
    memtables: Option<u64>,
    /// Memory for log entries that wait for this node's disk, and for the newest ones on it
    /// [default: what cluster.toml says, or a sixteenth of --memory, at most 128MiB]
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| size(text, Memory::QUEUES_BYTES))]
    queues: Option<u64>,
    /// Disk space to keep free: writes that would need it are refused
    /// [default: 1GiB, or what cluster.toml says]
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| size(text, Memory::DISK_RESERVE_BYTES))]
    disk_reserve: Option<u64>,
    /// After a stop signal, keep serving for this long while /readyz reports that this node is not
    /// ready, so that load balancers stop sending; a second signal ends the delay [default: 0s, or
    /// what cluster.toml says]
    #[arg(long, value_name = "DURATION", value_parser = stop_delay)]
    stop_delay: Option<Duration>,
    /// Log requests that take this long, and where their time went; 0s logs none [default: 0s, or what
    /// cluster.toml says, except for workers]
    #[arg(long, value_name = "DURATION", value_parser = units::parse_duration_ms)]
    slow_request: Option<u64>,
    #[command(flatten)]
    tls: TlsFiles,
    #[command(flatten)]
    secret: SecretFile,
    /// Write the log to this file instead of stderr; at 16 MiB it is renamed to FILE.1
    #[arg(long, value_name = "FILE")]
    pub(super) log_file: Option<PathBuf>,
    /// Write an audit log of refused requests and changes to this file, as JSON lines. SIGHUP reopens the
    /// file. Changes are refused while it cannot be written [default: what cluster.toml says, except for
    /// workers]
    #[arg(long, value_name = "FILE")]
    audit: Option<PathBuf>,
    /// If this node bootstraps a cluster, let it serve no data until quoring restore has filled it
    #[arg(long)]
    restore: bool,
    /// Makes this process one that `quoring up` started.
    #[arg(long, hide = true, value_name = "PATH")]
    pid_file: Option<PathBuf>,
}

impl Common {
    fn args(&self, port: u16, config: Option<&Config>) -> NodeArgs {
        let defaults = config.is_none().then(|| launcher::default_memory(1));
        NodeArgs {
            port,
            listen: Some(self.listen),
            advertise: self.advertise.clone(),
            public_url: self.public_url.clone(),
            audit: self.audit.clone(),
            cache_bytes: self.cache.or(defaults.map(|sizes| sizes.cache_bytes)),
            memtables_bytes: self.memtables.or(defaults.map(|sizes| sizes.memtables_bytes)),
            queues_bytes: self.queues.or(defaults.map(|sizes| sizes.queues_bytes)),
            disk_reserve_bytes: self.disk_reserve,
            stop_delay: self.stop_delay,
            slow_request: self.slow_request.map(Duration::from_millis),
            tls: self.tls.settings(),
            secret: self.secret.settings(),
        }
    }
}

fn size(text: &str, allowed: RangeInclusive<u64>) -> Result<u64, String> {
    let bytes = units::parse_size_bytes(text).map_err(|error| error.to_string())?;
    if allowed.contains(&bytes) {
        return Ok(bytes);
    }
    let [min, max] = [*allowed.start(), *allowed.end()].map(units::format_size_bytes);
    Err(format!("must be {min} to {max}"))
}

fn public_url(text: &str) -> Result<String, &'static str> {
    let url = text.strip_suffix('/').unwrap_or(text);
    Origin::parse(url).map(|_| url.to_owned()).ok_or("must be http(s)://HOST[:PORT], without a path")
}

/// An empty variable names no host.
fn host(text: &str) -> Result<String, &'static str> {
    let name = text.trim();
    let is_valid = name.is_empty() || Address::is_host(name);
    is_valid.then(|| name.to_owned()).ok_or("must be a host without a port, such as kv.example.com")
}

fn zone(text: &str) -> Result<String, String> {
    let why = || format!("must be 1 to {} printable characters", Config::MAX_ZONE_CHARS);
    Config::is_zone(text).then(|| text.to_owned()).ok_or_else(why)
}

fn stop_delay(text: &str) -> Result<Duration, String> {
    match units::parse_duration_ms(text).map_err(|error| error.to_string())? {
        ms if ms <= Config::MAX_STOP_DELAY_MS => Ok(Duration::from_millis(ms)),
        _ => Err(format!("must be at most {}", units::format_duration_ms(Config::MAX_STOP_DELAY_MS))),
    }
}

/// Run a coordinator, a node that manages the cluster map
///
/// When the coordinators start for the first time, they bootstrap the cluster with the settings of
/// cluster.toml. With --join, a coordinator waits until quoring coordinators add adds it to a running
/// cluster. A coordinator with an existing directory continues from its state. The node runs until SIGTERM or
/// Ctrl-C.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:\n  \
    quoring coordinator 7001\n  \
    quoring coordinator 7001 --dir /var/lib/quoring --listen 10.0.0.1 \\\n      \
    --peers 10.0.0.1:7001,10.0.0.2:7001,10.0.0.3:7001 --config cluster.toml\n  \
    quoring coordinator 7004 --dir /var/lib/quoring --join --zone west")]
pub(super) struct Coordinator {
    /// The port of this node
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    port: u16,
    /// The directory for its data [default: coordinator-PORT in the data_dir of cluster.toml]
    #[arg(long)]
    dir: Option<PathBuf>,
    #[command(flatten)]
    peers: PeerFlags,
    /// Wait to be added to a running cluster, instead of bootstrapping a new one
    #[arg(long, conflicts_with = "peers")]
    join: bool,
    /// The settings to bootstrap the cluster with [default: ./cluster.toml, if it exists]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The coordinator's failure domain; quoring status says whether the coordinators survive its loss
    #[arg(long, value_parser = zone)]
    zone: Option<String>,
    #[command(flatten)]
    pub(super) common: Common,
}

impl Coordinator {
    pub(super) fn run(self) -> Result<(), Failure> {
        let (common, path) = (self.common.clone(), self.config.clone());
        run_with_file(path, self.zone.clone(), &common, move |config| self.clone().resolve(config))
    }

    fn resolve(self, config: Option<&Config>) -> Result<Node, String> {
        let args = self.common.args(self.port, config);
        let bootstrap_peers = match self.peers.resolve()? {
            Peers::Unset if self.join => BootstrapPeers::None,
            Peers::Unset => BootstrapPeers::Default,
            Peers::Listed(peers) => BootstrapPeers::Peers(peers),
            Peers::Dns(dns) => BootstrapPeers::Dns(dns),
        };
        Node::coordinator(&args, self.dir, bootstrap_peers, config).map_err(|error| error.to_string())
    }
}

/// Run a worker, a node that stores data
///
/// The worker joins the cluster of the given nodes. If you name no node, it waits until you add it with JOIN
/// in quoring shell. Its identity is the file `id` in its directory, so a worker that has lost its directory
/// is a new worker. The node runs until SIGTERM or Ctrl-C.
#[derive(Debug, Clone, Args)]
#[command(
    override_usage = "quoring worker [OPTIONS] PORT DIR NODE[,NODE…]\n       \
        quoring worker [OPTIONS] --port PORT --data-dir DIR [--coordinator HOST:PORT,…]",
    after_help = "Examples:\n  \
        quoring worker 8001 data/w1 127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003 --zone a\n  \
        quoring worker --port 8002 --data-dir data/w2 --coordinator 127.0.0.1:7001\n  \
        quoring worker --port 8003 --no-persistence"
)]
pub(super) struct Worker {
    /// The port of this node
    #[arg(value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// The directory for its data
    #[arg(value_name = "DIR")]
    dir: Option<PathBuf>,
    /// The addresses of one or more nodes of the cluster
    #[arg(value_name = "NODE", value_delimiter = ',')]
    nodes: Vec<Address>,
    /// The same as PORT
    #[arg(long = "port", value_name = "PORT", conflicts_with = "port",
          value_parser = clap::value_parser!(u16).range(1..))]
    port_flag: Option<u16>,
    /// The same as DIR
    #[arg(long = "data-dir", value_name = "DIR", conflicts_with = "dir")]
    dir_flag: Option<PathBuf>,
    /// The same as NODE
    #[arg(long = "coordinator", value_name = "HOST:PORT,…", value_delimiter = ',', conflicts_with = "nodes")]
    nodes_flag: Vec<Address>,
    /// Keep nothing on disk, not even the id: acknowledged writes are in memory only
    #[arg(long)]
    no_persistence: bool,
    #[command(flatten)]
    storage: Storage,
    #[command(flatten)]
    pub(super) common: Common,
}

/// Arguments of all nodes that store data.
#[derive(Debug, Clone, Args)]
struct Storage {
    /// The worker's failure domain; a shard's replicas are placed in different zones if there are enough
    /// zones
    #[arg(long)]
    zone: Option<String>,
    /// The worker's id, 1 to 64 characters of A-Z a-z 0-9 . _ - [default: the id in its directory, or five
    /// random letters]
    #[arg(long, value_name = "NAME")]
    id: Option<WorkerId>,
}

impl Worker {
    pub(super) fn run(self) -> Result<(), Failure> {
        let common = self.common.clone();
        run(self.resolve().map_err(Failure::Usage)?, None, None, None, &common)
    }

    /// Merges the positional arguments and the equivalent flags.
    pub(super) fn resolve(self) -> Result<Node, String> {
        let port = self.port.or(self.port_flag).ok_or("a worker needs a port (see quoring worker --help)")?;
        let dir = match (self.dir.or(self.dir_flag), self.no_persistence) {
            (_, true) => None,
            (Some(dir), false) => Some(dir),
            (None, false) => {
                return Err(
                    "a worker needs a directory, or --no-persistence (see quoring worker --help)".to_owned()
                );
            }
        };
        let Storage { zone, id } = self.storage;
        let role = WorkerRole { join: [self.nodes, self.nodes_flag].concat(), zone, id };
        Node::worker(&self.common.args(port, None), dir, role).map_err(|error| error.to_string())
    }
}

/// Run a node that is both a coordinator and a worker
///
/// One such node is a complete cluster. Three nodes on separate machines survive the loss of one machine. A
/// node with an existing directory continues from its state. The node runs until SIGTERM or Ctrl-C.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:\n  \
    quoring serve    # a cluster of one node, on port 8080 with ./data\n  \
    quoring serve 8080 /var/lib/quoring --listen 10.0.0.1 \\\n      \
    --peers 10.0.0.1:8080,10.0.0.2:8080,10.0.0.3:8080\n  \
    quoring serve 8081 data/second --join 127.0.0.1:8080")]
pub(super) struct Serve {
    /// The port of this node [default: 8080]
    #[arg(value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// The directory for its data [default: data]
    #[arg(value_name = "DIR")]
    dir: Option<PathBuf>,
    /// The same as PORT
    #[arg(long = "port", value_name = "PORT", conflicts_with = "port",
          value_parser = clap::value_parser!(u16).range(1..))]
    port_flag: Option<u16>,
    /// The same as DIR
    #[arg(long = "data-dir", value_name = "DIR", conflicts_with = "dir")]
    dir_flag: Option<PathBuf>,
    /// Keep nothing on disk, not even the id: acknowledged writes are in memory only
    #[arg(long, conflicts_with_all = ["dir", "dir_flag"])]
    no_persistence: bool,
    #[command(flatten)]
    peers: PeerFlags,
    /// Join the cluster of these nodes as a worker; `quoring coordinators add` makes it a coordinator, too
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', conflicts_with = "peers")]
    join: Vec<Address>,
    /// The settings to bootstrap the cluster with [default: ./cluster.toml, if it exists]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    storage: Storage,
    #[command(flatten)]
    pub(super) common: Common,
}

impl Serve {
    pub(super) fn run(self) -> Result<(), Failure> {
        let (common, path) = (self.common.clone(), self.config.clone());
        run_with_file(path, None, &common, move |config| self.clone().resolve(config))
    }

    /// Merges the positional arguments, the equivalent flags, and the defaults.
    pub(super) fn resolve(self, config: Option<&Config>) -> Result<Node, String> {
        let port = self.port.or(self.port_flag).unwrap_or(SERVE_PORT);
        let dir = self.dir.or(self.dir_flag).unwrap_or_else(|| Config::DEFAULT_DATA_DIR.into());
        let dir = (!self.no_persistence).then_some(dir);
        let start = match self.peers.resolve()? {
            Peers::Unset if self.join.is_empty() => ServeStart::Alone,
            Peers::Unset => ServeStart::Join(self.join),
            Peers::Listed(peers) => ServeStart::Peers(peers),
            Peers::Dns(dns) => ServeStart::Dns(dns),
        };
        let Storage { zone, id } = self.storage;
        Node::serve(&self.common.args(port, config), dir, start, zone, id, config)
            .map_err(|error| error.to_string())
    }
}

/// Reads the `cluster.toml` whose settings a new cluster is bootstrapped with.
fn settings_file(path: Option<&Path>) -> Result<Option<ExtendedConfig>, Failure> {
    let default = Path::new(Config::DEFAULT_PATH);
    Ok(path.or(default.exists().then_some(default)).map(launcher::read_node_config).transpose()?)
}

/// Runs a node that reads a `cluster.toml`. The node repeats that step, to learn whether it would start
/// again.
fn run_with_file(
    path: Option<PathBuf>,
    coordinator_zone: Option<String>,
    common: &Common,
    resolve: impl Fn(Option<&Config>) -> Result<Node, String> + Send + Sync + 'static,
) -> Result<(), Failure> {
    let place = path.clone().unwrap_or_else(|| Config::DEFAULT_PATH.into());
    let configure = move || {
        let file = settings_file(path.as_deref())?;
        resolve(file.as_deref()).map(|node| (node, file)).map_err(Failure::Usage)
    };
    let (node, file) = configure()?;
    // A pipe can be read only once.
    let can_reread = check_regular(&place).is_ok();
    let reconfigure: Reconfigure = Box::new(move || {
        check_regular(&place)?;
        configure().map(|(node, _)| node).map_err(anyhow::Error::msg)
    });
    run(node, file, can_reread.then_some(reconfigure), coordinator_zone, common)
}

fn run(
    config: Node,
    file: Option<ExtendedConfig>,
    reconfigure: Option<Reconfigure>,
    coordinator_zone: Option<String>,
    common: &Common,
) -> Result<(), Failure> {
    let config = Node { restore: common.restore, ..config };
    config.dir.as_deref().map_or(Ok(()), directory::check)?;
    // A panicking task would leave its group, or the store, in an undefined state: no node is better than
    // such a node. (The release profile aborts by itself.)
    std::panic::set_hook(Box::new(|panic| {
        log::report_panic(panic);
        std::process::abort();
    }));
    if config.tls.is_some() || config.secret.is_some() {
        security::forbid_core_dumps();
    }
    let workers = common.threads.map_or_else(launcher::cpus, usize::from);
    threads::check(workers)?;
    let pid_file = common
        .pid_file
        .as_ref()
        .map(|path| {
            let adopted = PidFile::adopt(path);
            adopted.map_err(|error| Failure::Failed(format!("{}: {error}", path.display())))
        })
        .transpose()?;
    let runtime = threads::runtime(workers)?;
    let done: Result<_, Failure> = runtime.block_on(async {
        // With TLS or an audit log, SIGHUP makes the node open its files again.
        let signals = Signals::new(config.tls.is_none() && config.audit.is_none())?;
        let (stop_sender, stop) = mpsc::channel(MAX_PENDING_SIGNALS);
        spawn(forward_signals(signals, stop_sender));
        let allowed_hosts = common.allowed_hosts.iter().filter(|host| !host.is_empty()).cloned().collect();
        let (options, chosen_settings) =
            file.map(|file| (file.cluster.options(), file.chosen)).unwrap_or_default();
        let log_file = common.log_file.clone();
        let extras =
            node::Extras { allowed_hosts, chosen_settings, options, reconfigure, log_file, coordinator_zone };
        Ok(node::run_node(config, extras, stop).await)
    });
    // This ends the tasks and threads that still hold the store's directory.
    runtime.shutdown_timeout(THREADS_END_TIMEOUT);
    let done = done?.map_err(|error| match error.downcast::<node::RestartRequired>() {
        Ok(renewal) => Failure::Failed(restart_process(&renewal)),
        Err(error) => Failure::Failed(format!("{error:#}")),
    });
    if done.is_ok()
        && let Some(file) = pid_file
        && let Err(error) = file.remove()
    {
        tracing::warn!(%error, "cannot remove the pid file");
    }
    done
}

/// Restarts this process with the same process id and arguments, so that a supervisor sees no exit. Returns
/// only on failure, with the reason.
fn restart_process(renewal: &node::RestartRequired) -> String {
    tracing::warn!("{renewal}");
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();
    // Uses the path of the program, which tools show, or the running image if the file was replaced
    // meanwhile.
    let program = std::env::current_exe().ok().filter(|path| path.exists());
    let program = program.unwrap_or_else(|| "/proc/self/exe".into());
    log::flush();
    let error = std::process::Command::new(program).arg0(name).args(arguments).exec();
    format!("{renewal}; the restart failed, so start it again: {error}")
}

/// The signals that ask a process to stop.
pub(super) struct Signals {
    interrupt: Signal,
    terminate: Signal,
    /// `None` if this signal does not stop the process.
    hangup: Option<Signal>,
}

impl Signals {
    /// Listens for signals. With `hangup`, SIGHUP is one of them, unless it was ignored, as under `nohup`.
    pub(super) fn new(hangup: bool) -> Result<Signals, Failure> {
        let on = |kind| {
            signal(kind).map_err(|error| Failure::Failed(format!("cannot listen for signals: {error}")))
        };
        Ok(Signals {
            interrupt: on(SignalKind::interrupt())?,
            terminate: on(SignalKind::terminate())?,
            hangup: if !hangup || ignores_sighup() { None } else { Some(on(SignalKind::hangup())?) },
        })
    }

    pub(super) async fn next(&mut self) {
        let hangup = async {
            match &mut self.hangup {
                Some(signal) => signal.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            _ = hangup => {}
        }
    }
}

/// Returns whether this process was started with SIGHUP ignored. Listening for the signal would undo that.
fn ignores_sighup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    // One bit per signal, the lowest for number 1, SIGHUP (proc_pid_status(5)).
    ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).is_some_and(|mask| mask & 1 == 1)
}

/// Forwards signals to a node as long as it accepts them. The next one ends the process at once, as a crash
/// would.
async fn forward_signals(mut signals: Signals, stop_sender: mpsc::Sender<()>) {
    loop {
        signals.next().await;
        if stop_sender.try_send(()).is_err() {
            exit_immediately();
        }
    }
}

/// Returns at the first signal; a second one ends the process at once.
pub(super) async fn shutdown_signal(mut signals: Signals) {
    signals.next().await;
    spawn(async move {
        signals.next().await;
        exit_immediately();
    });
}

fn exit_immediately() -> ! {
    tracing::warn!("second stop signal; exiting at once");
    log::flush();
    std::process::exit(1);
}
