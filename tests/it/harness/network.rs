//! A network of its own for a cluster, which can really be cut while all processes keep running.
//!
//! The test runs itself again in a new network namespace (unshare(1)): as root, or as the root of a user
//! namespace of its own, so that most machines need no root for it. Inside, every node has a namespace as
//! well, and a bridge joins them all. A cut from A to B is an entry in A's neighbour table that maps B's
//! address to a card that does not exist. From then on every packet from A to B is lost, on old connections
//! and new ones, and all other traffic passes, including B's packets to A. Namespaces, cards and bridge end
//! with the last process in them, however the test ends.

use std::{
    collections::BTreeMap,
    env,
    ffi::OsString,
    fs, io,
    net::{IpAddr, Ipv4Addr},
    process::{Command, Output, Stdio},
    sync::Mutex,
    time::Duration,
};

use super::{HEAL, Node, Process, Workdir, eventually, not_run, ports, private_cluster_permit};

/// Set in the process that runs inside the network.
const INSIDE_NETWORK_VARIABLE: &str = "QUORING_TEST_NETWORK";

/// Timeout of a test inside the network.
const LIMIT: Duration = Duration::from_secs(600);

/// Address of the test process itself, which no cut affects.
const TEST: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 254);

/// A hardware address that no card has.
const UNREACHABLE_MAC: &str = "02:00:00:00:00:fe";

/// A network with a namespace per node.
#[derive(Debug)]
pub(crate) struct Network {
    namespaces: Mutex<BTreeMap<u16, Namespace>>,
}

/// A network namespace, which lives as long as the idle process in it.
#[derive(Debug)]
struct Namespace {
    holder: Process,
    host: Ipv4Addr,
}

/// Runs a test in a network of its own. `test` is its full name. On a machine that allows no such network, it
/// says so and passes.
pub(crate) async fn in_network(test: &str, run: impl AsyncFnOnce(Network)) {
    if env::var_os(INSIDE_NETWORK_VARIABLE).is_some() {
        return run(Network::new()).await;
    }
    let _permit = private_cluster_permit().await;
    let own: &[&str] = if rustix::process::geteuid().is_root() {
        &["unshare", "--net", "--"]
    } else {
        &["unshare", "--user", "--map-root-user", "--net", "--"]
    };
    let probe = Command::new(own[0]).args(&own[1..]).args(["ip", "link", "set", "lo", "up"]).output();
    if let Some(why) = refusal(probe) {
        return not_run(&format!(
            "cutting a network needs `ip` (iproute2), and root or user namespaces: {why}"
        ));
    }
    let dir = Workdir::new("network");
    let log = dir.path().join("log");
    let out = fs::File::create(&log).unwrap();
    let mut command = Command::new(own[0]);
    command.args(&own[1..]).args(["setpriv", "--pdeathsig", "KILL", "--"]);
    command.arg(env::current_exe().unwrap()).args(["--exact", test, "--nocapture", "--include-ignored"]);
    command
        .env(INSIDE_NETWORK_VARIABLE, "1")
        .stdin(Stdio::null())
        .stdout(out.try_clone().unwrap())
        .stderr(out);
    let inner = Process::spawn(command).unwrap();
    let status = inner.wait(LIMIT).await;
    let output = fs::read_to_string(&log).unwrap();
    assert!(status.success() && output.contains("1 passed"), "{status}:\n{output}");
    println!("{output}");
}

fn refusal(output: io::Result<Output>) -> Option<String> {
    match output {
        Ok(output) if output.status.success() => None,
        Ok(output) => Some(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
        Err(error) => Some(error.to_string()),
    }
}

fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(' ')
}

/// Runs `ip` in this process's namespace.
#[track_caller]
fn ip(line: &str) {
    let output = refusal(Command::new("ip").args(words(line)).output());
    assert_eq!(output, None, "ip {line}");
}

impl Network {
    fn new() -> Self {
        ip("link set lo up");
        ip("link add hub type bridge");
        ip(&format!("addr add {TEST}/24 dev hub"));
        ip("link set hub up");
        Self { namespaces: Mutex::default() }
    }

    /// Adds a namespace for the node at this port, and returns its address.
    pub(super) async fn add(&self, port: u16) -> IpAddr {
        let number = self.namespaces.lock().unwrap().len() + 1;
        let host = Ipv4Addr::new(10, 0, 0, u8::try_from(number).unwrap());
        let mut command = Command::new("unshare");
        command.args(["--net", "--", "setpriv", "--pdeathsig", "KILL", "--", "sleep", "infinity"]);
        let holder = Process::spawn(command).unwrap();
        let pid = holder.pid();
        // Waits for the last step of the process, which comes after it has its namespace.
        eventually("a namespace is made", HEAL, async || {
            let name = fs::read_to_string(format!("/proc/{pid}/comm")).map_err(|error| error.to_string())?;
            if name.trim() == "sleep" { Ok(()) } else { Err(name) }
        })
        .await;
        ip(&format!("link add v{number} type veth peer name eth0 netns {pid}"));
        ip(&format!("link set v{number} master hub up"));
        let namespace = Namespace { holder, host };
        namespace.ip(&format!("addr add {host}/24 dev eth0"));
        namespace.ip("link set eth0 up");
        namespace.ip("link set lo up");
        self.namespaces.lock().unwrap().insert(port, namespace);
        ports::settle(port, host.into());
        host.into()
    }

    /// Returns the command prefix that starts a process in a node's namespace.
    pub(super) fn command_prefix(&self, port: u16) -> Vec<OsString> {
        self.namespaces.lock().unwrap()[&port].command_prefix()
    }

    /// Drops everything that `from` sends to `to` from now on.
    pub(crate) fn cut(&self, from: &Node, to: &Node) {
        let namespaces = self.namespaces.lock().unwrap();
        let host = namespaces[&to.port].host;
        namespaces[&from.port]
            .ip(&format!("neigh replace {host} lladdr {UNREACHABLE_MAC} dev eth0 nud permanent"));
    }

    /// Drops everything between two nodes, in both directions.
    pub(crate) fn partition(&self, one: &Node, other: &Node) {
        self.cut(one, other);
        self.cut(other, one);
    }

    /// Removes all cuts.
    pub(crate) fn heal(&self) {
        for namespace in self.namespaces.lock().unwrap().values() {
            namespace.ip("neigh flush dev eth0 nud permanent");
        }
    }
}

impl Namespace {
    fn command_prefix(&self) -> Vec<OsString> {
        vec!["nsenter".into(), format!("--net=/proc/{}/ns/net", self.holder.pid()).into(), "--".into()]
    }

    /// Runs `ip` in this namespace.
    #[track_caller]
    fn ip(&self, line: &str) {
        let prefix = self.command_prefix();
        let mut command = Command::new(&prefix[0]);
        let output = refusal(command.args(&prefix[1..]).arg("ip").args(words(line)).output());
        assert_eq!(output, None, "ip {line}");
    }
}
