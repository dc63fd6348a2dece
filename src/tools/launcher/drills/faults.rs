//! Takes a node out of service for a while, and brings it back.
//!
//! Not here: whether the cluster can do without the node (`check`).

use std::{
    fs::{self, File, TryLockError},
    os::unix::{ffi::OsStrExt as _, fs::MetadataExt as _},
};

use rustix::process::{Signal, geteuid};

use super::watchdog::Watchdog;
use crate::tools::launcher::{Error, Launcher, Process, Spec, start::RunningNode};

/// Attempts to start a node again. A ^C ends a new process that has not left this terminal yet.
const MAX_REVIVALS: u32 = 3;

impl Launcher {
    /// Takes the lock for injecting faults: two processes that each harm one node could harm a majority.
    pub fn lock_faults(&self) -> Result<File, Error> {
        if self.running()?.is_empty() {
            let file = self.display_path.display();
            return Err(Error::Failed(format!("no node of {file} is running; start them with `quoring up`")));
        }
        let path = self.config.data_dir.join("faults.lock");
        let doing = format!("lock {}", path.display());
        let file = File::create(&path).map_err(Error::io(&*doing))?;
        match file.try_lock() {
            Ok(()) => Ok(file),
            Err(TryLockError::WouldBlock) => Err(Error::Failed(
                "another command injects faults into this cluster; wait until it ends".into(),
            )),
            Err(TryLockError::Error(error)) => Err(Error::io(doing)(error)),
        }
    }

    /// Checks that a running node would come back with the binary and the user that it has now.
    pub fn check_revivable(&self, spec: &Spec) -> Result<(), Error> {
        let Some(process) = spec.process()? else { return Ok(()) };
        let doing = format!("inspect {spec}");
        let line = fs::read(format!("/proc/{}/cmdline", process.pid())).map_err(Error::io(&*doing))?;
        let program = line.split(|byte| *byte == 0).next().unwrap_or_default();
        let user = fs::metadata(spec.pid_file()).map_err(Error::io(doing))?.uid();
        if program == self.program.as_os_str().as_bytes() && user == geteuid().as_raw() {
            return Ok(());
        }
        Err(Error::Failed(format!(
            "{spec} runs {} as user {user}; use that binary and that user, so that it restarts as it was",
            String::from_utf8_lossy(program)
        )))
    }

    /// Keeps a node paused until `hold` ends.
    pub async fn pause_during(&self, spec: &Spec, process: &Process, hold: impl Future) -> Result<(), Error> {
        // No other command would resume the node.
        let watchdog = Watchdog::start("kill -CONT \"$1\"", &[process.pid().to_string().as_ref()]);
        let _watchdog = watchdog.map_err(Error::io("start sh"))?;
        process.signal(Signal::STOP).map_err(Error::io(format!("pause {spec}")))?;
        hold.await;
        process.signal(Signal::CONT).map_err(Error::io(format!("resume {spec}")))
    }

    /// Kills a node, and starts it again when `hold` ends.
    pub async fn kill_during(&self, spec: &Spec, process: &Process, hold: impl Future) -> Result<(), Error> {
        process.signal(Signal::KILL).map_err(Error::io(format!("kill {spec}")))?;
        self.stop_during(spec, process, hold).await
    }

    /// Stops a node gracefully, and starts it again when `hold` ends.
    pub async fn stop_during(&self, spec: &Spec, process: &Process, hold: impl Future) -> Result<(), Error> {
        let stopped = self.stop([(spec.to_string(), process)].into_iter(), &|_| {}).await;
        hold.await;
        let mut attempts = 1;
        loop {
            match self.revive(spec).await {
                Ok(true) => return stopped,
                Ok(false) => {
                    let log = spec.log();
                    return Err(Error::Failed(format!(
                        "{spec} runs again, but does not answer; see {}",
                        log.display()
                    )));
                }
                Err(_) if attempts < MAX_REVIVALS => attempts += 1,
                Err(error) => {
                    return Err(Error::Failed(format!(
                        "{spec} is down; start it with `quoring up`: {error}"
                    )));
                }
            }
        }
    }

    /// Starts a node, unless a supervisor has done so. Returns whether it answers in time.
    async fn revive(&self, spec: &Spec) -> Result<bool, Error> {
        let _lock = self.lock_start(&|_| {}).await?;
        let node = match spec.process()? {
            Some(process) => RunningNode::adopt(spec.clone(), process),
            None => self.spawn(spec.clone())?,
        };
        self.wait_until_up(&mut [node], false, &|_| {}).await
    }
}
