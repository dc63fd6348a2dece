//! What a system under comparison can do, and Quoring as one: processes on loopback, started in an empty
//! directory and stopped when dropped.

use std::{
    fmt::Write as _,
    fs::{self, File},
    io::{self, BufRead as _, BufReader, Write as _},
    net::TcpListener,
    path::{Path, PathBuf},
    process::{Child, ChildStdout, Command, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::Error;

/// Interval between checks whether it is ready.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The line of `[cluster]` that keeps shards from being split for their size.
const NO_SPLITS: &str = "split_size = \"0B\"";

/// The line of `[cluster]` that keeps the keys of a folder together.
pub(crate) const FOLDERS: &str = "partitioner = \"folders\"";

/// The setting by which the number of shards follows the cluster. Older builds lack it.
const AUTO_SHARDS: &str = "auto_shards";

/// A running system.
pub(crate) trait System {
    fn name(&self) -> &'static str;

    /// Returns the arguments that tell `quoring bench` the servers, and the processes whose CPU time counts.
    fn words(&self) -> Vec<String>;

    fn dir(&self) -> &Path;

    /// Sends a signal to a leading node: to another one each time if several nodes lead.
    fn take_leader(&mut self, time: u32, signal: Signal) -> Result<(), Error>;

    /// Restarts the stopped nodes, and returns when the system is healthy.
    fn heal(&mut self) -> Result<(), Error>;

    /// Stops all nodes in an orderly way, and returns when they have ended.
    fn stop(&mut self) -> Result<(), Error>;

    /// Fails if the system is no longer what its name says.
    fn check(&self) -> Result<(), Error> {
        Ok(())
    }
}

/// Returns the `quoring` that is measured, and that makes all loads: `$BENCH_QUORING`, or that of this build.
pub(crate) fn binary() -> PathBuf {
    std::env::var_os("BENCH_QUORING").map_or_else(|| env!("CARGO_BIN_EXE_quoring").into(), PathBuf::from)
}

pub(crate) fn send(child: u32, signal: Signal) -> Result<(), Error> {
    let pid = i32::try_from(child).ok().and_then(Pid::from_raw).ok_or("a process has no number")?;
    Ok(kill_process(pid, signal)?)
}

/// Returns ports that are free at the moment.
pub(crate) fn free_ports<const N: usize>() -> io::Result<[u16; N]> {
    let ports = free_port_list(N)?;
    Ok(std::array::from_fn(|index| ports[index]))
}

/// Works as [`free_ports`], for a number that is not constant.
pub(crate) fn free_port_list(count: usize) -> io::Result<Vec<u16>> {
    let listeners = (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<io::Result<Vec<_>>>()?;
    listeners.iter().map(|listener| Ok(listener.local_addr()?.port())).collect()
}

/// Returns the first line that a command prints: a program's version.
pub(crate) fn version(command: &mut Command) -> io::Result<String> {
    let output = command.output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    Ok(text.lines().next().unwrap_or_default().to_owned())
}

pub(crate) fn pause() {
    rest(POLL_INTERVAL);
}

#[expect(clippy::disallowed_methods, reason = "how another process is, only asking again can tell")]
pub(crate) fn rest(time: Duration) {
    std::thread::sleep(time);
}

/// The configuration of a cluster.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Shape<'s> {
    /// Three nodes with both roles, instead of three coordinators and three workers.
    pub(crate) both_roles: bool,
    pub(crate) shards: u32,
    /// Send the load to the workers only.
    pub(crate) workers_only: bool,
    /// With TLS and tokens.
    pub(crate) secure: bool,
    /// Additional lines of `[cluster]`.
    pub(crate) settings: &'s str,
}

/// A running cluster.
pub(crate) struct Quoring {
    program: PathBuf,
    dir: PathBuf,
    /// The role of the nodes that lead shards, as in `quoring status`.
    leads: &'static str,
    servers: Vec<u16>,
    /// The number of shards at the start.
    shards: u32,
    /// The secret of root, if the cluster is secure.
    token: Option<String>,
    /// The value of the load's `--client`.
    pub(crate) client: Option<String>,
    /// The `quoring up` process, which stops its nodes when it is stopped.
    up: Child,
    /// Kept open, but not read any more: `up` would fail on a closed pipe.
    _said: BufReader<ChildStdout>,
}

impl Quoring {
    pub(crate) fn start(dir: &Path, shape: Shape<'_>) -> Result<Quoring, Error> {
        Self::start_binary(&binary(), dir, shape)
    }

    /// Starts a cluster that keeps its number of shards.
    pub(crate) fn start_binary(program: &Path, dir: &Path, shape: Shape<'_>) -> Result<Quoring, Error> {
        let fixed = format!("{NO_SPLITS}\n{}", shape.settings);
        match Self::up(program, dir, Shape { settings: &format!("{AUTO_SHARDS} = false\n{fixed}"), ..shape })
        {
            // A build without the setting refuses the file by that name, and starts nothing.
            Err(error) if error.to_string().contains(AUTO_SHARDS) => {
                Self::up(program, dir, Shape { settings: &fixed, ..shape })
            }
            started => started,
        }
    }

    /// Starts a cluster that splits and merges shards as any new cluster does.
    pub(crate) fn start_resharding(dir: &Path, shape: Shape<'_>) -> Result<Quoring, Error> {
        Self::up(&binary(), dir, shape)
    }

    fn up(program: &Path, dir: &Path, shape: Shape<'_>) -> Result<Quoring, Error> {
        let Shape { both_roles, shards, workers_only, secure, settings } = shape;
        let ports = free_ports::<6>()?;
        let (coordinators, workers) = ports.split_at(3);
        let leads = if both_roles { "node" } else { "worker" };
        let mut text =
            format!("[cluster]\nname = \"bench\"\nreplication = 3\nshards = {shards}\n{settings}\n");
        for port in coordinators.iter().filter(|_| !both_roles) {
            writeln!(text, "[[coordinator]]\nport = {port}")?;
        }
        for port in workers {
            writeln!(text, "[[{leads}]]\nport = {port}")?;
        }
        let config = dir.join("cluster.toml");
        fs::write(&config, text)?;
        let mut up = Command::new(program)
            .args(["up", "--config"])
            .arg(&config)
            .args(secure.then_some("--tls"))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(File::create(dir.join("up.log"))?)
            .spawn()?;
        let mut said = BufReader::new(up.stdout.take().ok_or("quoring up has no output")?);
        let servers = if workers_only || both_roles { workers.to_vec() } else { ports.to_vec() };
        let mut line = String::new();
        while !line.starts_with("The cluster ") {
            line.clear();
            if said.read_line(&mut line)? == 0 {
                let why = fs::read_to_string(dir.join("up.log"))?;
                return Err(format!("quoring up has ended ({}): {}", up.wait()?, why.trim()).into());
            }
        }
        let mut quoring = Quoring {
            program: program.to_owned(),
            dir: dir.to_owned(),
            leads,
            servers,
            shards,
            token: None,
            client: None,
            up,
            _said: said,
        };
        quoring.heal()?;
        if secure {
            let server = format!("--server=https://127.0.0.1:{}", workers[0]);
            let secret = quoring.command(&["auth", "enable", &server, &quoring.ca_flag()])?;
            quoring.token = Some(String::from_utf8(secret)?.trim().to_owned());
        }
        Ok(quoring)
    }

    /// Returns the certificate of a secure cluster's authority.
    pub(crate) fn ca(&self) -> PathBuf {
        self.dir.join("data/tls/ca.pem")
    }

    /// Creates a keyspace in a secure cluster, with a certificate of its name beside that of the CA.
    pub(crate) fn create_keyspace(&self, name: &str) -> Result<(), Error> {
        let server = format!("--server=https://127.0.0.1:{}", self.servers[0]);
        let token = format!("--token={}", self.token.as_ref().ok_or("the cluster is not secure")?);
        let dir = format!("--dir={}", self.ca().with_file_name("").display());
        let words = ["keyspace", "create", name, &server, &token, &dir, &self.ca_flag()];
        output(Command::new(&self.program).args(words)).map(drop)
    }

    fn ca_flag(&self) -> String {
        format!("--ca={}", self.ca().display())
    }

    /// Returns the command `quoring` for this cluster.
    pub(crate) fn quoring(&self, words: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(words).arg("--config").arg(self.dir.join("cluster.toml"));
        command
    }

    pub(crate) fn command(&self, words: &[&str]) -> Result<Vec<u8>, Error> {
        output(&mut self.quoring(words))
    }
}

/// Returns what a command prints, or fails with its error message.
fn output(command: &mut Command) -> Result<Vec<u8>, Error> {
    let output = command.output()?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).trim().to_owned().into());
    }
    Ok(output.stdout)
}

/// A running node.
#[derive(Debug, Clone)]
pub(crate) struct Running {
    pub(crate) pid: u32,
    pub(crate) port: u16,
}

impl Quoring {
    /// Returns the running nodes that lead shards.
    pub(crate) fn nodes(&self) -> Result<Vec<Running>, Error> {
        let role = self.leads;
        let status: Value = serde_json::from_slice(&self.command(&["status", "--json"])?)?;
        let nodes = status["nodes"].as_array().ok_or("quoring status lists no nodes")?;
        let running = |node: &Value| {
            let port = node["addr"].as_str()?.rsplit_once(':')?.1.parse().ok()?;
            Some(Running { pid: u32::try_from(node["pid"].as_u64()?).ok()?, port })
        };
        let of_role: Vec<_> = nodes.iter().filter(|node| node["role"] == role).filter_map(running).collect();
        if of_role.is_empty() { Err(format!("no {role} runs").into()) } else { Ok(of_role) }
    }

    /// Adds another such node to cluster.toml, and returns its port. `up` starts it.
    pub(crate) fn add_node(&self) -> Result<u16, Error> {
        let [port] = free_ports::<1>()?;
        let mut config = File::options().append(true).open(self.dir.join("cluster.toml"))?;
        writeln!(config, "[[{}]]\nport = {port}", self.leads)?;
        Ok(port)
    }

    /// Starts more such nodes, and spreads later loads over them too.
    pub(crate) fn grow(&mut self, count: usize) -> Result<(), Error> {
        for _ in 0..count {
            self.servers.push(self.add_node()?);
        }
        self.heal()
    }

    /// Returns the ports that loads are sent to.
    pub(crate) fn servers(&self) -> &[u16] {
        &self.servers
    }
}

impl System for Quoring {
    fn name(&self) -> &'static str {
        "quoring"
    }

    fn words(&self) -> Vec<String> {
        let scheme = if self.token.is_some() { "https" } else { "http" };
        let servers: Vec<_> =
            self.servers.iter().map(|port| format!("{scheme}://127.0.0.1:{port}")).collect();
        let config = self.dir.join("cluster.toml").display().to_string();
        let mut words = vec![format!("--server={}", servers.join(",")), format!("--config={config}")];
        if let Some(token) = &self.token {
            words.extend([format!("--token={token}"), self.ca_flag()]);
        }
        words.extend(self.client.iter().map(|client| format!("--client={client}")));
        words
    }

    fn dir(&self) -> &Path {
        &self.dir
    }

    /// Every worker leads some shards: they are signalled in turn.
    fn take_leader(&mut self, time: u32, signal: Signal) -> Result<(), Error> {
        let workers = self.nodes()?;
        send(workers[time as usize % workers.len()].pid, signal)
    }

    fn stop(&mut self) -> Result<(), Error> {
        self.command(&["down"])?;
        Ok(())
    }

    fn heal(&mut self) -> Result<(), Error> {
        self.command(&["up", "--detach", "--wait"])?;
        Ok(())
    }

    fn check(&self) -> Result<(), Error> {
        let status: Value = serde_json::from_slice(&self.command(&["status", "--json"])?)?;
        match status["shards"].as_array().map_or(0, Vec::len) {
            shards if shards == self.shards as usize => Ok(()),
            shards => Err(format!("the cluster began with {} shards, and has {shards}", self.shards).into()),
        }
    }
}

impl Drop for Quoring {
    fn drop(&mut self) {
        // It may have ended already. It was not waited for, so the pid is still its own.
        let _ = send(self.up.id(), Signal::TERM);
        let _ = self.up.wait();
        // `up` does not stop nodes that were started again later.
        let _ = self.command(&["down"]);
    }
}
