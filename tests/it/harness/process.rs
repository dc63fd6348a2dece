//! A child process that dies with the tests, however they end.

use std::{
    ffi::{OsStr, OsString},
    fs::{self, File},
    io,
    path::Path,
    process::{Child, Command, ExitStatus, Stdio},
    sync::{LazyLock, Mutex, mpsc},
    time::Duration,
};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use super::{QUORING, ROOT, eventually};

/// A child process, running or ended. It is killed when dropped; if the tests themselves are killed, the
/// kernel kills it.
#[derive(Debug)]
pub(crate) struct Process {
    child: Mutex<Child>,
    pid: Pid,
}

impl Process {
    /// Starts the binary under test in `dir`, with its output appended to `log`.
    pub(crate) fn quoring<S: AsRef<OsStr>>(args: &[S], dir: &Path, log: &Path) -> io::Result<Self> {
        Self::quoring_with_prefix(&[], args, dir, log)
    }

    /// Starts the binary under test behind other commands, which replace themselves by it (exec): the pid
    /// stays the same.
    pub(crate) fn quoring_with_prefix<S: AsRef<OsStr>>(
        prefix: &[OsString],
        args: &[S],
        dir: &Path,
        log: &Path,
    ) -> io::Result<Self> {
        Self::start(prefix, QUORING, args, dir, log)
    }

    /// Does the same with any binary.
    pub(super) fn start<S: AsRef<OsStr>>(
        prefix: &[OsString],
        program: &str,
        args: &[S],
        dir: &Path,
        log: &Path,
    ) -> io::Result<Self> {
        // setpriv sets the parent-death signal without any unsafe code here, and then replaces itself by the
        // node as well.
        let own = ["setpriv", "--pdeathsig", "KILL", "--", program].map(OsString::from);
        let mut words = prefix.iter().chain(&own);
        let mut command = Command::new(words.next().expect("there are own words"));
        command.args(words).args(args).current_dir(dir);
        clean(&mut command);
        let log = File::options().create(true).append(true).open(log)?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        Self::spawn(command)
    }

    /// Starts any command. The caller ensures that it dies with the tests.
    pub(crate) fn spawn(command: Command) -> io::Result<Self> {
        let (reply, response) = mpsc::channel();
        SPAWNER.lock().unwrap().send((command, reply)).expect("the spawner ends with the process");
        let child = response.recv().expect("the spawner answers every job")?;
        let pid = Pid::from_child(&child);
        Ok(Self { child: Mutex::new(child), pid })
    }

    /// Returns the process id.
    pub(crate) fn pid(&self) -> u32 {
        self.pid.as_raw_nonzero().get().unsigned_abs()
    }

    /// See [`own_memory`].
    pub(crate) fn own_memory(&self) -> u64 {
        own_memory(self.pid())
    }

    /// Returns the exit status; `None` while the process runs.
    pub(crate) fn exited(&self) -> Option<ExitStatus> {
        self.child.lock().unwrap().try_wait().unwrap()
    }

    /// Sends a signal, unless the process has ended: its pid may be another process's then.
    pub(crate) fn signal(&self, signal: Signal) {
        let mut child = self.child.lock().unwrap();
        if child.try_wait().unwrap().is_none() {
            kill_process(self.pid, signal).unwrap();
        }
    }

    /// Sends SIGSTOP, and waits for its effect. On a busy machine, threads serve on for some milliseconds.
    pub(crate) fn pause(&self) {
        self.signal(Signal::STOP);
        // The call fails only if the process has ended.
        let _ = waitid(
            WaitId::Pid(self.pid),
            WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT,
        );
    }

    pub(crate) fn kill(&self) {
        self.signal(Signal::KILL);
        self.child.lock().unwrap().wait().unwrap();
    }

    pub(crate) async fn wait(&self, within: Duration) -> ExitStatus {
        eventually("the process ends", within, async || self.exited().ok_or_else(|| "it runs".into())).await
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Returns the private memory that a process has in RAM now, bytes: its allocations, without pages of files
/// (proc_pid_status(5), `RssAnon`).
pub(crate) fn own_memory(pid: u32) -> u64 {
    memory(pid, "RssAnon:")
}

/// Returns the most memory that a process has ever had in RAM, bytes.
pub(super) fn peak_memory(pid: u32) -> u64 {
    memory(pid, "VmHWM:")
}

fn memory(pid: u32, field: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
    let line = status.lines().find_map(|line| line.strip_prefix(field)).expect("Linux tells");
    line.trim().strip_suffix(" kB").and_then(|kib| kib.parse::<u64>().ok()).expect("a number") << 10
}

/// Removes the tester's environment variables that would change what a process does.
pub(super) fn clean(command: &mut Command) {
    command.env_remove("RUST_LOG");
    let is_setting = |name: &str| {
        let has_prefix = ["QUORING_", "OTEL_", "AWS_"].iter().any(|prefix| name.starts_with(prefix));
        // The scripts that start outside programs keep those in the cache.
        (has_prefix && name != "QUORING_CACHE") || name.ends_with("_PROXY")
    };
    for (name, _) in
        std::env::vars_os().filter(|(name, _)| is_setting(&name.to_string_lossy().to_uppercase()))
    {
        command.env_remove(name);
    }
}

/// Returns the variable that keeps curl from using the tester's proxy and `~/.curlrc`.
pub(crate) fn plain_curl() -> [(&'static str, String); 1] {
    [("CURL_HOME", format!("{ROOT}/tests/it/harness"))]
}

type Job = (Command, mpsc::Sender<io::Result<Child>>);

/// One thread that spawns every child. The parent-death signal is sent when the *thread* that spawned the
/// child ends, and every test has a thread of its own: this one lives as long as the process.
static SPAWNER: LazyLock<Mutex<mpsc::Sender<Job>>> = LazyLock::new(|| {
    let (jobs, queue) = mpsc::channel::<Job>();
    std::thread::spawn(move || {
        for (mut command, reply) in queue {
            // The receiver is gone only if its thread panicked; the child then dies by its drop.
            let _ = reply.send(command.spawn());
        }
    });
    Mutex::new(jobs)
});
