//! A node as a process: its directory, its files, its command line.

use std::{
    ffi::{OsStr, OsString},
    fmt, fs, io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

use quoring_api::{secret::LOCAL_TOKEN_FILE, units};
use quoring_client as client;
use quoring_core::{
    auth::Secret,
    config::{Config, ExtendedConfig, Memory, Tls, TlsMode},
};
use zeroize::Zeroizing;

use super::{
    error::Error,
    process::{PID_FILE_FLAG, Process},
};

/// Nodes listen on the loopback address: only processes on this machine reach them.
const LISTEN: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// A log larger than this is rotated when its node starts, bytes.
pub const MAX_LOG_BYTES: u64 = 16 << 20;

/// Maximum size of the end of a log that is shown when its node has died, bytes.
const TAIL_BYTES: usize = 4096;

/// The most nodes whose addresses a worker is started with. One that answers names the others.
const MAX_SEEDS: usize = 9;

/// Maximum number of lines shown of the end of a log.
const TAIL_LINES: usize = 8;

/// The role of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeRole {
    /// A member of the coordinator group.
    Coordinator,
    /// A node that stores data.
    Worker,
    /// A node that is both.
    Node,
}

impl NodeRole {
    /// Returns the role's name, as used in commands, paths and JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            NodeRole::Coordinator => "coordinator",
            NodeRole::Worker => "worker",
            NodeRole::Node => "node",
        }
    }

    /// Returns the command that runs such a node.
    fn command(self) -> &'static str {
        if self == NodeRole::Node { "serve" } else { self.as_str() }
    }
}

/// How to run one node of a `cluster.toml`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Spec {
    /// The node's role.
    pub role: NodeRole,
    /// The port that it listens on.
    pub port: u16,
    /// The directory with its data, log and pid file.
    pub dir: PathBuf,
    /// The arguments of the binary.
    pub args: Vec<OsString>,
    /// Whether it answers over TLS. While a cluster is switched, all nodes still answer without.
    pub is_secure: bool,
}

impl fmt::Display for Spec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.role.as_str(), self.port)
    }
}

impl Spec {
    /// Returns every node, coordinators first and workers last. The nodes share the machine's `cpus`: if each
    /// had a thread per CPU, the threads would mostly wake one another.
    ///
    /// `initial_coordinators` are the coordinators that bootstrap the cluster, or have done so; the others
    /// wait to be added to it.
    pub(super) fn all(
        config: &ExtendedConfig,
        initial_coordinators: &[u16],
        config_path: &Path,
        cpus: usize,
    ) -> Vec<Spec> {
        let list = |ports: &[u16]| {
            let addresses = ports.iter().map(|port| SocketAddr::new(LISTEN, *port).to_string());
            addresses.collect::<Vec<_>>().join(",")
        };
        let initial_peers = list(initial_coordinators);
        let nodes = config.nodes.iter().map(|node| node.port);
        let seeds: Vec<u16> = config.coordinators.iter().copied().chain(nodes).collect();
        let seeds = list(&seeds[..seeds.len().min(MAX_SEEDS)]);
        // With "=", a zone may begin with a dash.
        let zone = |zone: Option<&String>| zone.map(|zone| OsString::from(format!("--zone={zone}")));
        let mut specs = Vec::new();
        for port in &config.coordinators {
            let mut spec = Spec::new(config, NodeRole::Coordinator, *port);
            spec.args.extend(["--dir".into(), spec.dir.clone().into()]);
            if initial_coordinators.contains(port) {
                spec.args.extend(["--peers".into(), initial_peers.clone().into()]);
            } else {
                spec.args.push("--join".into());
            }
            spec.args.extend(["--config".into(), config_path.into()]);
            spec.args.extend(zone(config.coordinator_zones.get(port)));
            specs.push(spec);
        }
        for node in &config.nodes {
            let mut spec = Spec::new(config, NodeRole::Node, node.port);
            spec.args.push(spec.dir.clone().into());
            if initial_coordinators.contains(&node.port) {
                spec.args.extend(["--peers".into(), initial_peers.clone().into()]);
            } else {
                spec.args.extend(["--join".into(), seeds.clone().into()]);
            }
            spec.args.extend(["--config".into(), config_path.into()]);
            spec.args.extend(zone(node.zone.as_ref()));
            specs.push(spec);
        }
        for worker in &config.workers {
            let mut spec = Spec::new(config, NodeRole::Worker, worker.port);
            spec.args.extend([spec.dir.clone().into(), seeds.clone().into()]);
            spec.args.extend(zone(worker.zone.as_ref()));
            specs.push(spec);
        }
        let threads = (cpus / specs.len().max(1)).max(1);
        for spec in &mut specs {
            spec.args.push(format!("--threads={threads}").into());
            let Memory { cache_bytes, memtables_bytes, queues_bytes, disk_reserve_bytes } = config.memory;
            let sizes = [
                ("cache", cache_bytes),
                ("memtables", memtables_bytes),
                ("queues", queues_bytes),
                ("disk-reserve", disk_reserve_bytes),
            ];
            let flag = |(name, bytes)| format!("--{name}={}", units::format_size_bytes(bytes)).into();
            spec.args.extend(sizes.map(flag));
            let stop_delay = units::format_duration_ms(config.stop_delay_ms);
            spec.args.push(format!("--stop-delay={stop_delay}").into());
            if config.slow_request_ms > 0 {
                spec.args.push(format!("--slow-request={}ms", config.slow_request_ms).into());
            }
            spec.args.extend(config.tls.iter().flat_map(tls_flags));
            if let Some(secret) = &config.secret {
                spec.args.extend(["--secret-file".into(), secret.file.clone().into()]);
                spec.args.push(format!("--secret-mode={}", secret.mode.as_str()).into());
            }
            spec.args.extend(["--listen".into(), LISTEN.to_string().into()]);
            spec.args.extend(["--log-file".into(), spec.log().into()]);
            spec.args.extend(config.audit.iter().flat_map(|file| ["--audit".into(), file.into()]));
            spec.args.extend([PID_FILE_FLAG.into(), spec.pid_file().into()]);
        }
        specs
    }

    fn new(config: &Config, role: NodeRole, port: u16) -> Spec {
        let dir = config.node_dir(role.as_str(), port);
        let is_secure = config.tls.as_ref().is_some_and(|tls| tls.mode == TlsMode::Required);
        Spec { role, port, dir, args: vec![role.command().into(), port.to_string().into()], is_secure }
    }

    /// Returns the address that the node listens on.
    pub fn address(&self) -> SocketAddr {
        SocketAddr::new(LISTEN, self.port)
    }

    /// Returns the address of the node's API.
    pub fn server(&self) -> client::Server {
        let server: client::Server =
            self.address().to_string().parse().expect("an IPv4 address and a port other than 0");
        server.with_tls(self.is_secure)
    }

    /// Returns the path of the node's pid file.
    pub fn pid_file(&self) -> PathBuf {
        self.dir.join("node.pid")
    }

    /// Returns the path of the node's log.
    pub fn log(&self) -> PathBuf {
        self.dir.join("node.log")
    }

    /// Returns the secret that this run of the node accepts from its own machine, if it has one.
    pub fn local_token(&self) -> Option<Secret> {
        Zeroizing::new(fs::read_to_string(self.dir.join(LOCAL_TOKEN_FILE)).ok()?).parse().ok()
    }

    /// Returns the node's process, if it runs.
    pub fn process(&self) -> Result<Option<Process>, Error> {
        let path = self.pid_file();
        Process::of_pid_file(&path).map_err(Error::io(format!("read {}", path.display())))
    }

    /// Returns the node's name in the cluster: a worker's own id, once it has one, or a coordinator's name,
    /// which is made from its port.
    pub fn id(&self) -> Option<String> {
        match self.role {
            NodeRole::Coordinator => Some(format!("coordinator-{}", self.port)),
            NodeRole::Worker | NodeRole::Node => {
                let id = fs::read_to_string(self.dir.join("id")).ok()?;
                Some(id.trim().to_owned()).filter(|id| !id.is_empty())
            }
        }
    }

    /// Opens the log for a new run of the node, and appends to what earlier runs have written.
    pub(super) fn open_log(&self) -> io::Result<fs::File> {
        let path = self.log();
        if fs::metadata(&path).is_ok_and(|log| log.len() > MAX_LOG_BYTES) {
            fs::rename(&path, path.with_extension("log.1"))?;
        }
        fs::File::options().create(true).append(true).open(path)
    }

    /// Returns the last lines that were added to the log since it had `from` bytes.
    pub(super) fn log_tail(&self, from: u64) -> String {
        tail(&self.log(), from)
    }
}

/// Returns whether a name is one that the directory of a node has in `data_dir`.
pub(super) fn is_node_dir_name(name: &OsStr) -> bool {
    let role = name.to_str().and_then(|name| Some(name.split_once('-')?.0));
    [NodeRole::Coordinator, NodeRole::Worker, NodeRole::Node].iter().any(|known| role == Some(known.as_str()))
}

/// Returns the directories of nodes in a `data_dir`, in order.
pub fn node_dirs(data_dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(data_dir)?.flatten().filter(|entry| is_node_dir_name(&entry.file_name()));
    let mut dirs: Vec<_> = entries.map(|entry| entry.path()).collect();
    dirs.sort();
    Ok(dirs)
}

fn tls_flags(tls: &Tls) -> [OsString; 5] {
    let flag = |name: &str, value: &OsStr| {
        let mut flag = OsString::from(format!("--tls-{name}="));
        flag.push(value);
        flag
    };
    [
        flag("cert", tls.cert.as_os_str()),
        flag("key", tls.key.as_os_str()),
        flag("ca", tls.ca.as_os_str()),
        flag("client-auth", tls.client_auth.as_str().as_ref()),
        flag("mode", tls.mode.as_str().as_ref()),
    ]
}

/// Returns the last lines of a file, without its first `from` bytes.
pub(super) fn tail(path: &Path, from: u64) -> String {
    let log = fs::read(path).unwrap_or_default();
    let new = usize::try_from(from).ok().and_then(|from| log.get(from..)).unwrap_or(&log);
    let end = &new[new.len().saturating_sub(TAIL_BYTES)..];
    let text = String::from_utf8_lossy(end);
    let lines: Vec<_> = text.lines().collect();
    lines[lines.len().saturating_sub(TAIL_LINES)..].iter().map(|line| format!("\n    {line}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_arguments_cover_the_whole_config() {
        let text = "[cluster]\ndata_dir = \"/d\"\ncache = \"64MiB\"\nmemtables = \"96MiB\"\nstop_delay = \"5s\"\n[[coordinator]]\nport = 1\n[[coordinator]]\nport = 2\nzone = \"y\"\n\
                    [[worker]]\nport = 3\nzone = \"-z\"\n";
        let path = Path::new("/c/cluster.toml");
        let specs = Spec::all(&ExtendedConfig::parse(path, text).unwrap(), &[1, 2], path, 7);
        let lines = |specs: &[Spec]| -> Vec<String> {
            specs.iter().map(|spec| spec.args.join(" ".as_ref()).into_string().unwrap()).collect()
        };
        let peers = "127.0.0.1:1,127.0.0.1:2";
        let expected = [
            format!(
                "coordinator 1 --dir /d/coordinator-1 --peers {peers} --config /c/cluster.toml --threads=2 --cache=64MiB --memtables=96MiB --queues=128MiB --disk-reserve=1GiB --stop-delay=5s --listen 127.0.0.1 --log-file /d/coordinator-1/node.log --pid-file /d/coordinator-1/node.pid"
            ),
            format!(
                "coordinator 2 --dir /d/coordinator-2 --peers {peers} --config /c/cluster.toml --zone=y --threads=2 --cache=64MiB --memtables=96MiB --queues=128MiB --disk-reserve=1GiB --stop-delay=5s --listen 127.0.0.1 --log-file /d/coordinator-2/node.log --pid-file /d/coordinator-2/node.pid"
            ),
            format!(
                "worker 3 /d/worker-3 {peers} --zone=-z --threads=2 --cache=64MiB --memtables=96MiB --queues=128MiB --disk-reserve=1GiB --stop-delay=5s --listen 127.0.0.1 --log-file /d/worker-3/node.log --pid-file /d/worker-3/node.pid"
            ),
        ];
        assert_eq!(lines(&specs), expected);
        let later = lines(&Spec::all(&ExtendedConfig::parse(path, text).unwrap(), &[1, 9], path, 7));
        assert!(later[0].contains(" --peers 127.0.0.1:1,127.0.0.1:9 "), "{later:?}");
        assert!(later[1].contains(" --join ") && !later[1].contains("--peers"), "{later:?}");
        assert_eq!(later[2], expected[2], "a worker is told where the coordinators are now");
        assert_eq!(specs[2].to_string(), "worker 3");
    }

    #[test]
    fn the_tail_of_a_log_is_what_this_run_wrote() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        assert_eq!(tail(&path, 0), "");
        fs::write(&path, "old\nnew\nlast\n").unwrap();
        assert_eq!(tail(&path, 4), "\n    new\n    last");
        assert_eq!(tail(&path, 999), "\n    old\n    new\n    last", "it was set aside meanwhile");
        fs::write(&path, "x\n".repeat(100_000)).unwrap();
        assert_eq!(tail(&path, 0), "\n    x".repeat(TAIL_LINES));
    }
}
