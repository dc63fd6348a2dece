//! The command of `quoring lock`: how it is started, and how it is ended with its descendants.
//!
//! The command stays in the process group of `quoring lock`, so it can read the terminal, and ^C and ^Z act
//! on both. A signal to that group would also reach the rest of a pipeline or the calling script, so the
//! descendants are found and signalled one by one.

use std::{
    env,
    ffi::OsString,
    io,
    os::unix::process::{CommandExt as _, parent_id},
    process::{self, Command},
    time::Duration,
};

use rustix::process::{
    Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, set_parent_process_death_signal,
    wait,
};
use tokio::{
    signal::unix::{self, SignalKind},
    time::{Instant, sleep},
};

use super::{signals::code_of_signal, tree::descendants};
use crate::cli::exit::Failure;

/// The time between SIGTERM and SIGKILL. It is short, because another holder may have the lock already.
const COMMAND_GRACE: Duration = Duration::from_secs(2);

/// How long SIGKILL is repeated. A process may fork meanwhile, or belong to another user.
const COMMAND_KILL_TIMEOUT: Duration = Duration::from_secs(1);

/// The time between two looks at the processes that are ending.
const COMMAND_POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct Job {
    pid: Pid,
    /// Set once the command is reaped, after which its number may be another process's.
    code: Option<u8>,
    /// The processes that a shell had started before it replaced itself by this one.
    inherited: Vec<Pid>,
    deaths: unix::Signal,
}

impl Job {
    /// Starts a command. Call this on the main thread, because the command dies with the calling thread.
    pub(super) fn start(command: &[OsString], variables: [(&str, String); 2]) -> io::Result<Self> {
        let (deaths, inherited) = (unix::signal(SignalKind::child())?, descendants(&[]));
        // Orphans of the command then stay descendants of this process.
        set_child_subreaper(Some(getpid()))?;
        // Only the child can ask for a signal at its parent's death, and code between fork and exec is
        // unsafe. Therefore this program runs once more, and becomes the command.
        let program = env::current_exe().ok().filter(|path| path.exists());
        let child = Command::new(program.unwrap_or_else(|| "/proc/self/exe".into()))
            .args(["lock", "held", "--log", "warn", "--child-of"])
            .arg(process::id().to_string())
            .arg("--")
            .args(command)
            .envs(variables)
            .spawn()?;
        Ok(Self { pid: Pid::from_child(&child), code: None, inherited, deaths })
    }

    /// Sends a signal to the command itself.
    pub(super) fn signal(&self, signal: Signal) {
        if self.code.is_none() {
            // A command that has changed its user may be out of reach.
            let _ = kill_process(self.pid, signal);
        }
    }

    /// Waits for the command's end, and returns its exit code as a shell would.
    pub(super) async fn exited(&mut self) -> u8 {
        loop {
            self.reap();
            if let Some(code) = self.code {
                return code;
            }
            self.deaths.recv().await;
        }
    }

    /// Ends the command and its descendants.
    pub(super) async fn end(&mut self) {
        let kill_at = Instant::now() + COMMAND_GRACE;
        // A stopped process acts on SIGTERM only when it runs.
        let mut signals: &[Signal] = &[Signal::TERM, Signal::CONT];
        loop {
            let running = self.running();
            if running.is_empty() {
                return;
            }
            if Instant::now() >= kill_at {
                signals = &[Signal::KILL];
            }
            for signal in std::mem::take(&mut signals) {
                for pid in &running {
                    // The process may have ended meanwhile.
                    let _ = kill_process(*pid, *signal);
                }
            }
            if Instant::now() >= kill_at + COMMAND_KILL_TIMEOUT {
                tracing::warn!("{} processes of the command have not ended", running.len());
                return;
            }
            sleep(COMMAND_POLL_INTERVAL).await;
        }
    }

    fn running(&mut self) -> Vec<Pid> {
        self.reap();
        let mut running = descendants(&self.inherited);
        if self.code.is_none() && !running.contains(&self.pid) {
            running.push(self.pid);
        }
        running
    }

    /// Collects the children that have ended, among which are the orphans of the command.
    fn reap(&mut self) {
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            self.inherited.retain(|other| *other != pid);
            if pid == self.pid && self.code.is_none() {
                let code = status.exit_status().and_then(|code| u8::try_from(code).ok());
                self.code = Some(code.or(status.terminating_signal().map(code_of_signal)).unwrap_or(1));
            }
        }
    }
}

/// Replaces this process by the command, which the kernel kills when `parent` dies. Returns only on failure.
pub(super) fn become_command(parent: u32, command: &[OsString]) -> Failure {
    let [program, arguments @ ..] = command else { return Failure::Usage("there is no command".to_owned()) };
    if let Err(error) = set_parent_process_death_signal(Some(Signal::KILL)) {
        return Failure::Failed(format!("cannot tie the command to its lock: {error}"));
    }
    // No signal comes for a parent that has died before.
    if parent_id() != parent {
        return Failure::Failed("quoring lock has ended before its command began".to_owned());
    }
    let error = Command::new(program).args(arguments).exec();
    let why = format!("cannot run {}: {error}", program.display());
    if error.kind() == io::ErrorKind::NotFound { Failure::NoProgram(why) } else { Failure::BadProgram(why) }
}
