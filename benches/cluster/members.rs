//! A system of equal members: processes that are started, started again, and killed when dropped.

use std::{
    fs::{self, File},
    io::{self, Read as _, Write as _},
    net::TcpStream,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use rustix::process::Signal;

use crate::{
    Error,
    systems::{Running, System, pause, send},
};

/// Timeout for all members to be healthy. After a restart, etcd first reads all its keys.
const START_TIMEOUT: Duration = Duration::from_secs(180);

/// What tells one such system from another.
pub(crate) struct Kind {
    pub(crate) name: &'static str,
    /// The `--target` of `quoring bench`: its protocol.
    pub(crate) target: &'static str,
    /// Returns whether the member with this client port serves requests, which needs a leader.
    pub(crate) is_healthy: fn(u16) -> bool,
    /// Returns whether the member with this client port leads. The path is that of its program.
    pub(crate) leads: fn(&Path, u16) -> Result<bool, Error>,
}

/// The members, in the order of their client ports.
pub(crate) struct Members {
    kind: Kind,
    dir: PathBuf,
    client_ports: Vec<u16>,
    commands: Vec<Command>,
    processes: Vec<Child>,
}

impl Members {
    /// Runs a command for each member, and returns when all are healthy.
    pub(crate) fn start(
        kind: Kind,
        dir: &Path,
        client_ports: &[u16],
        commands: Vec<Command>,
    ) -> Result<Members, Error> {
        let client_ports = client_ports.to_vec();
        let mut members =
            Members { kind, dir: dir.to_owned(), client_ports, commands: Vec::new(), processes: Vec::new() };
        for (member, mut command) in commands.into_iter().enumerate() {
            let log = File::create(members.log(member))?;
            command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
            members.processes.push(command.spawn()?);
            members.commands.push(command);
        }
        members.wait()?;
        Ok(members)
    }

    pub(crate) fn nodes(&self) -> Vec<Running> {
        let members = self.processes.iter().zip(self.client_ports.iter().copied());
        members.map(|(process, port)| Running { pid: process.id(), port }).collect()
    }

    pub(crate) fn leader(&self) -> Result<Running, Error> {
        for (node, command) in self.nodes().into_iter().zip(&self.commands) {
            if (self.kind.leads)(Path::new(command.get_program()), node.port)? {
                return Ok(node);
            }
        }
        Err(format!("no member of {} says that it leads", self.kind.name).into())
    }

    /// Works as [`System::words`], for a load that goes to these ports only. All members' CPU time counts.
    pub(crate) fn words_for(&self, ports: &[u16]) -> Vec<String> {
        let servers: Vec<_> = ports.iter().map(|port| format!("http://127.0.0.1:{port}")).collect();
        let pids: Vec<_> = self.processes.iter().map(|member| member.id().to_string()).collect();
        ["--target", self.kind.target, "--server", &servers.join(","), "--pids", &pids.join(",")]
            .map(str::to_owned)
            .to_vec()
    }

    fn log(&self, member: usize) -> PathBuf {
        self.dir.join(format!("m{member}.log"))
    }

    /// Waits until every member is healthy.
    fn wait(&mut self) -> Result<(), Error> {
        let name = self.kind.name;
        let deadline = Instant::now() + START_TIMEOUT;
        for (member, port) in self.client_ports.iter().copied().enumerate() {
            while !(self.kind.is_healthy)(port) {
                if let Some(status) = self.processes[member].try_wait()? {
                    let end = fs::read_to_string(self.log(member))?;
                    let end = end.lines().last().unwrap_or_default();
                    return Err(format!("{name} has ended ({status}): {end}").into());
                }
                if Instant::now() > deadline {
                    return Err(format!("{name} is not healthy after {START_TIMEOUT:?}").into());
                }
                pause();
            }
        }
        Ok(())
    }
}

/// Sends a request to a member, and returns all that it answers until it closes the connection.
pub(crate) fn ask(port: u16, request: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(START_TIMEOUT))?;
    stream.write_all(request.as_bytes())?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}

impl System for Members {
    fn name(&self) -> &'static str {
        self.kind.name
    }

    fn words(&self) -> Vec<String> {
        self.words_for(&self.client_ports)
    }

    fn dir(&self) -> &Path {
        &self.dir
    }

    fn take_leader(&mut self, _time: u32, signal: Signal) -> Result<(), Error> {
        send(self.leader()?.pid, signal)
    }

    fn stop(&mut self) -> Result<(), Error> {
        self.processes.iter().try_for_each(|process| send(process.id(), Signal::TERM))?;
        Ok(self.processes.iter_mut().try_for_each(|process| process.wait().map(drop))?)
    }

    fn heal(&mut self) -> Result<(), Error> {
        for (process, command) in self.processes.iter_mut().zip(&mut self.commands) {
            if process.try_wait()?.is_some() {
                *process = command.spawn()?;
            }
        }
        self.wait()
    }
}

impl Drop for Members {
    fn drop(&mut self) {
        for process in &mut self.processes {
            // It may have ended already.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}
