//! The command of `quoring lock`: how it is started, and how it is ended with its descendants.
//!
//! The command stays in the process group of `quoring lock`, so it can read the terminal, and ^C and ^Z act
//! on both. A signal to that group would also reach the rest of a pipeline or the calling script, so the
//! descendants are found and signalled one by one.

use std::{
    env,
    ffi::OsString,
    io, mem,
    os::unix::process::{CommandExt as _, parent_id},
    process::{self, Command},
    time::Duration,
};

use futures_util::future::OptionFuture;
use rustix::process::{
    Pid, Signal, WaitOptions, getpgid, getpgrp, getpid, kill_process, set_child_subreaper,
    set_parent_process_death_signal, wait,
};
use tokio::{
    signal::unix::{self, SignalKind},
    time::{Instant, sleep, sleep_until},
};

use super::{
    signals::{Arrival, code_of_signal},
    tree::descendants,
};
use crate::cli::exit::Failure;

/// The longest time for which descendants are left to the signal of a terminal.
const LONGEST_CLEANUP: Duration = Duration::from_secs(24 * 3_600);

/// How long SIGKILL is repeated. A process may fork meanwhile, or belong to another user.
const COMMAND_KILL_TIMEOUT: Duration = Duration::from_secs(1);

/// The time between two looks at the processes that are ending.
const COMMAND_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How often children are collected without a SIGCHLD, which the caller of `quoring lock` may have blocked.
const REAP_INTERVAL: Duration = Duration::from_secs(1);

/// How a command has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    Exited(u8),
    /// It has died of the signal with this number.
    Killed(i32),
}

impl Ending {
    /// Returns the exit code, as a shell would.
    pub(super) fn code(self) -> u8 {
        match self {
            Self::Exited(code) => code,
            Self::Killed(signal) => code_of_signal(signal),
        }
    }
}

pub(super) struct Job {
    pid: Pid,
    /// Set once the command is reaped, after which its number may be another process's.
    ending: Option<Ending>,
    /// Set once a signal has asked the command to end: when the descendants that it leaves get SIGTERM.
    terminate_at: Option<Instant>,
    /// Whether all its processes were asked to end.
    is_terminated: bool,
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
        Ok(Self {
            pid: Pid::from_child(&child),
            ending: None,
            terminate_at: None,
            is_terminated: false,
            inherited,
            deaths,
        })
    }

    /// Passes a signal on to the command itself, or after its end to the descendants that it has left.
    pub(super) fn pass_on(&mut self, arrival: Arrival, grace: Duration) {
        let mut receivers = if self.ending.is_none() { vec![self.pid] } else { self.running() };
        if arrival.is_from_terminal {
            receivers.retain(|pid| getpgid(Some(*pid)).is_ok_and(|group| group != getpgrp()));
        }
        send(&receivers, arrival.signal);
        if arrival.asks_to_end() {
            // The terminal has asked the descendants, too. SIGTERM could cut their cleanup short.
            let pause = if arrival.is_from_terminal { grace } else { Duration::ZERO };
            self.terminate_at.get_or_insert(Instant::now() + pause.min(LONGEST_CLEANUP));
        }
    }

    /// Waits for the command's end. If a signal has ended the command, or has asked it to end, this also ends
    /// its descendants and waits for them: a shell dies of a signal without passing it on, and its work must
    /// not outlast the lock. It is safe to cancel.
    pub(super) async fn finished(&mut self) -> Ending {
        loop {
            self.reap();
            let mut due = None;
            if let Some(ending) = self.ending {
                // A shell exits with such a code if a signal has ended the script that it has run.
                let is_by_itself = ending.code() <= code_of_signal(0) && self.terminate_at.is_none();
                if (is_by_itself && !self.is_terminated) || self.running().is_empty() {
                    return ending;
                }
                due = self.terminate_at.filter(|at| Instant::now() < *at);
                if due.is_none() {
                    self.terminate();
                }
            }
            // The last descendant is a child of this process by the time that it ends.
            tokio::select! {
                biased;
                _ = self.deaths.recv() => {}
                () = sleep(REAP_INTERVAL) => {}
                Some(()) = OptionFuture::from(due.map(sleep_until)) => {}
            }
        }
    }

    /// Asks the command and its descendants to end, once.
    pub(super) fn terminate(&mut self) {
        if !mem::replace(&mut self.is_terminated, true) {
            let running = self.running();
            send(&running, Signal::TERM);
            // A stopped process acts on SIGTERM only when it runs.
            send(&running, Signal::CONT);
        }
    }

    /// Kills the command and its descendants.
    pub(super) async fn kill(&mut self) {
        let until = Instant::now() + COMMAND_KILL_TIMEOUT;
        loop {
            let running = self.running();
            if running.is_empty() {
                return;
            }
            if Instant::now() >= until {
                tracing::warn!("{} processes of the command have not ended", running.len());
                return;
            }
            send(&running, Signal::KILL);
            sleep(COMMAND_POLL_INTERVAL).await;
        }
    }

    fn running(&mut self) -> Vec<Pid> {
        self.reap();
        let mut running = descendants(&self.inherited);
        if self.ending.is_none() && !running.contains(&self.pid) {
            running.push(self.pid);
        }
        running
    }

    /// Collects the children that have ended, among which are the orphans of the command.
    fn reap(&mut self) {
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            self.inherited.retain(|other| *other != pid);
            if pid == self.pid && self.ending.is_none() {
                let code = status.exit_status().and_then(|code| u8::try_from(code).ok()).unwrap_or(1);
                self.ending = Some(status.terminating_signal().map_or(Ending::Exited(code), Ending::Killed));
            }
        }
    }
}

fn send(receivers: &[Pid], signal: Signal) {
    for pid in receivers {
        // The process may have ended meanwhile, or have changed its user.
        let _ = kill_process(*pid, signal);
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
