//! Finds the servers of a command that names none: the nodes of `cluster.toml`, or else a default port.
//!
//! These may be different clusters. One is therefore chosen before the first request, and no failure leads
//! from one to another. The probes carry no token, because any program may listen at a port.

use std::{
    io::{self, Read as _, Write as _},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    panic,
    path::Path,
    sync::Once,
    thread,
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use http::{Method, uri::PathAndQuery};
use quoring_client::{self as client, Client, Request, Server};
use quoring_core::auth::Secret;
use tokio::time::{Instant, timeout_at};

use crate::{
    cli::exit::Failure,
    runtime::tls::{ClientFiles, client_config},
    tools::launcher::{self, Launcher, Spec},
};

/// The port of the first node in the sample `cluster.toml`.
const UP_PORT: u16 = 7001;

/// The port of `quoring serve` without arguments.
pub(in crate::cli) const SERVE_PORT: u16 = 8080;

/// Time limit for each step of a look at a port.
const DEFAULT_PORT_TIMEOUT: Duration = Duration::from_secs(2);

/// How much longer than the quickest node the others may take. A node that hangs costs a command this time.
const SLOWER_NODE_WAIT: Duration = Duration::from_millis(250);

/// The most that is read of the answer at a default port, bytes.
const MAX_PROBE_BYTES: u64 = 4096;

/// The header that tells a node's answer from that of another program.
const NODE_HEADER: &str = "quoring-request-id";

/// The servers of a command, in the order in which they are tried.
pub(in crate::cli) struct Servers {
    pub(in crate::cli) list: Vec<Server>,
    pub(in crate::cli) tls: Option<rustls::ClientConfig>,
}

/// The nodes of a `cluster.toml` that may answer a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::cli) enum Among {
    /// All that run, the ready nodes first.
    All,
    /// The first that answers, even if it is not ready.
    FirstAnswering,
    /// Only the first node, or that at port 7001, because the question is about one node. If that node hangs,
    /// a script must not stop it because another node is safe to stop.
    First,
}

/// The result of a probe, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Probe {
    Ready,
    Unready,
    NoAnswer,
}

impl Servers {
    /// Returns the servers that the user has named.
    pub(in crate::cli) fn named(names: &[String], files: ClientFiles<'_>) -> Result<Self, Failure> {
        Self::new(names.iter().map(|name| name.parse()).collect::<Result<_, _>>()?, files)
    }

    fn new(list: Vec<Server>, files: ClientFiles<'_>) -> Result<Self, Failure> {
        if !list.iter().any(Server::is_secure) {
            return Ok(Self { list, tls: None });
        }
        if files.ca.is_none() {
            return Err(Failure::Usage("https servers need --ca FILE, or $QUORING_CA".to_owned()));
        }
        let tls = client_config(files).map_err(|error| Failure::Usage(error.to_string()))?;
        Ok(Self { list, tls: Some(tls) })
    }

    /// Returns the running nodes of the file `config`. If it has none, the result is a default port.
    pub(in crate::cli) fn find(
        config: &Path,
        among: Among,
        files: ClientFiles<'_>,
        token: Option<&Secret>,
    ) -> Result<Self, Failure> {
        let at_port = |port: u16| Self::named(&[format!("127.0.0.1:{port}")], ClientFiles::default());
        let Some(launcher) = open(config) else { return at_port(default_port().unwrap_or(UP_PORT)) };
        let mut nodes = launcher.nodes();
        nodes.sort_by_key(|node| node.port != UP_PORT);
        let first = nodes[0].clone();
        // While `quoring up` runs the cluster, whatever has taken the port of a dead node is a stranger.
        let has_process = |node: &Spec| node.process().is_ok_and(|process| process.is_some());
        let is_launched = nodes.iter().any(has_process);
        nodes.retain(|node| !is_launched || has_process(node));
        // Only the node that has written a local token accepts it.
        if let Some(owner) = nodes.iter().find(|node| token.is_some() && node.local_token().as_ref() == token)
        {
            nodes = vec![owner.clone()];
        }
        let ca = files.ca.or(launcher.config().tls.as_ref().map(|tls| tls.ca.as_path()));
        let mut servers =
            match Self::new(nodes.iter().map(Spec::server).collect(), ClientFiles { ca, ..files }) {
                Ok(servers) => servers,
                Err(failure) => return default_port().filter(|_| !is_launched).map_or(Err(failure), at_port),
            };
        servers.list = choose(servers.probe()?, among, is_launched);
        if servers.list.is_empty() {
            match default_port() {
                None if is_free(first.port) => servers.list.push(first.server()),
                Some(port) if port != first.port && first.dir.exists() => {
                    warn_once(&format!("no node of {} runs, so this goes to port {port}", config.display()));
                    return at_port(port);
                }
                port => return at_port(port.unwrap_or(UP_PORT)),
            }
        } else if among == Among::First {
            if !servers.list.contains(&first.server()) {
                return Err(Failure::Failed(format!(
                    "this check is about one node, and {first} does not answer; name a node with --server, \
                     and for TLS its CA with --ca"
                )));
            }
            servers.list = vec![first.server()];
        }
        Ok(servers)
    }

    /// Asks all servers at once whether they are ready. The caller may be inside a runtime, so this runs on a
    /// thread of its own.
    fn probe(&self) -> Result<Vec<(Server, Probe)>, Failure> {
        let options = client::Options { tls: self.tls.clone(), ..client::Options::default() };
        let ask_all = async || {
            let mut results: Vec<_> =
                self.list.iter().map(|server| (server.clone(), Probe::NoAnswer)).collect();
            let client = Client::new(self.list.clone(), &options);
            let ask = async |(index, node): (usize, Client)| (index, probe(&node).await);
            let mut asked: FuturesUnordered<_> = client.each_server().enumerate().map(ask).collect();
            let mut deadline = Instant::now() + DEFAULT_PORT_TIMEOUT;
            while let Ok(Some((index, result))) = timeout_at(deadline, asked.next()).await {
                results[index].1 = result;
                if result != Probe::NoAnswer {
                    deadline = deadline.min(Instant::now() + SLOWER_NODE_WAIT);
                }
            }
            results
        };
        let run =
            || Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(ask_all()));
        let results: io::Result<_> = thread::scope(|scope| {
            thread::Builder::new()
                .spawn_scoped(scope, run)?
                .join()
                .unwrap_or_else(|why| panic::resume_unwind(why))
        });
        results.map_err(|error| Failure::Failed(format!("cannot look for the nodes: {error}")))
    }
}

/// Returns the cluster of a file that lists nodes. A broken file must not fail a script that never needed it.
fn open(config: &Path) -> Option<Launcher> {
    let has_only_settings =
        || launcher::read_node_config(config).is_ok_and(|it| it.initial_coordinators().is_empty());
    if !config.is_file() || has_only_settings() {
        return None;
    }
    let launcher = Launcher::open(config, "quoring".into());
    launcher.inspect_err(|error| warn_once(&format!("the nodes of this file are not used: {error}"))).ok()
}

/// Warns only once, although a command may look for its servers several times.
fn warn_once(text: &str) {
    static WARNED: Once = Once::new();
    WARNED.call_once(|| tracing::warn!("{text}"));
}

async fn probe(node: &Client) -> Probe {
    match node.send(Request::new(Method::GET, PathAndQuery::from_static("/readyz"))).await {
        Ok(response) if response.headers.contains_key(NODE_HEADER) => Probe::Ready,
        Err(error) if error.status().is_some() => Probe::Unready,
        _ => Probe::NoAnswer,
    }
}

/// Orders probed servers. One without an answer stays only if its process is known to be a node.
fn choose(mut probed: Vec<(Server, Probe)>, among: Among, is_launched: bool) -> Vec<Server> {
    probed.retain(|(_, result)| is_launched || *result != Probe::NoAnswer);
    if among == Among::FirstAnswering {
        let first = probed.into_iter().min_by_key(|(_, result)| *result == Probe::NoAnswer);
        return first.map(|(server, _)| server).into_iter().collect();
    }
    probed.sort_by_key(|(_, result)| *result);
    probed.into_iter().map(|(server, _)| server).collect()
}

/// Returns the default port that is in use.
fn default_port() -> Option<u16> {
    match is_free(UP_PORT) {
        true => connect(SERVE_PORT).and_then(is_quoring).unwrap_or(false).then_some(SERVE_PORT),
        false => Some(UP_PORT),
    }
}

fn connect(port: u16) -> io::Result<TcpStream> {
    TcpStream::connect_timeout(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)), DEFAULT_PORT_TIMEOUT)
}

fn is_free(port: u16) -> bool {
    connect(port).is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}

/// Returns whether a server answers as a node does. Many programs listen on 8080, and none of them may get a
/// write or a token.
fn is_quoring(mut server: TcpStream) -> io::Result<bool> {
    server.set_read_timeout(Some(DEFAULT_PORT_TIMEOUT))?;
    server.write_all(b"HEAD /healthz HTTP/1.0\r\n\r\n")?;
    let mut head = Vec::new();
    server.take(MAX_PROBE_BYTES).read_to_end(&mut head)?;
    Ok(String::from_utf8_lossy(&head).to_ascii_lowercase().contains(&format!("\r\n{NODE_HEADER}:")))
}
