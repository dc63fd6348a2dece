//! Stops nodes. A node is first asked to stop, with time to hand over its leaderships, and is killed only
//! when that time is up.

use std::{fs, io, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use rustix::process::Signal;
use tokio::time::timeout;

use super::{Error, Launcher, Process, Report};

/// Time limit for a node to stop after the request, in addition to its `stop_delay`.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Time limit for a supervising `up` to stop, together with the nodes that it stops.
const SUPERVISOR_STOP_TIMEOUT: Duration = Duration::from_secs(15);

const _: () = assert!(SUPERVISOR_STOP_TIMEOUT.as_millis() > STOP_TIMEOUT.as_millis());

impl Launcher {
    /// Stops all the given nodes at once.
    pub(super) async fn stop<'a>(
        &self,
        nodes: impl Iterator<Item = (String, &'a Process)>,
        report: Report<'_>,
    ) -> Result<(), Error> {
        let within = self.stop_delay() + STOP_TIMEOUT;
        let stop = |(name, process): (String, &'a Process)| async move {
            stop_one(&name, process, within, report).await
        };
        let mut all: FuturesUnordered<_> = nodes.map(stop).collect();
        let mut result = Ok(());
        while let Some(stopped) = all.next().await {
            // A node that cannot be stopped must not keep the others running.
            result = result.and(stopped);
        }
        result
    }

    fn stop_delay(&self) -> Duration {
        Duration::from_millis(self.config.stop_delay_ms)
    }

    /// Stops every node below `data_dir`, including those no longer in `cluster.toml`, and the `up` that
    /// supervises them. Returns the number of stopped processes.
    pub async fn down(&self, report: Report<'_>) -> Result<usize, Error> {
        let mut stopped = 0;
        if let Some(supervisor) = self.supervisor()? {
            report(&format!(
                "stopping the quoring up that supervises the nodes (process {})",
                supervisor.pid()
            ));
            stop_one("quoring up", &supervisor, self.stop_delay() + SUPERVISOR_STOP_TIMEOUT, report).await?;
            stopped += 1;
        }
        let nodes = self.running()?;
        stopped += nodes.len();
        self.stop(nodes.iter().map(|(name, process)| (name.clone(), process)), report).await?;
        Ok(stopped)
    }

    /// Returns every running node of this `data_dir`.
    pub(super) fn running(&self) -> Result<Vec<(String, Process)>, Error> {
        let dir = &self.config.data_dir;
        let doing = || format!("read the directory {}", dir.display());
        let entries = match fs::read_dir(dir) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(Error::io(doing())(error)),
        };
        let mut running = Vec::new();
        for entry in entries {
            let entry = entry.map_err(Error::io(doing()))?;
            let pid_file = entry.path().join("node.pid");
            let process = match Process::of_pid_file(&pid_file) {
                // A plain file next to the nodes' directories.
                Err(error) if error.kind() == io::ErrorKind::NotADirectory => None,
                process => process.map_err(Error::io(format!("read {}", pid_file.display())))?,
            };
            if let Some(process) = process {
                running.push((entry.file_name().to_string_lossy().replacen('-', " ", 1), process));
            }
        }
        running.sort_by(|(a, _), (b, _)| a.cmp(b));
        Ok(running)
    }
}

async fn stop_one(name: &str, process: &Process, within: Duration, report: Report<'_>) -> Result<(), Error> {
    let doing = || format!("stop {name} (process {})", process.pid());
    process.signal(Signal::TERM).map_err(Error::io(doing()))?;
    if let Ok(exited) = timeout(within, process.exited()).await {
        exited.map_err(Error::io(doing()))?;
        report(&format!("{name} has stopped"));
        return Ok(());
    }
    report(&format!("{name} did not stop within {} s; killing process {}", within.as_secs(), process.pid()));
    process.signal(Signal::KILL).map_err(Error::io(doing()))?;
    match timeout(STOP_TIMEOUT, process.exited()).await {
        Ok(exited) => exited.map_err(Error::io(doing())),
        Err(_) => Err(Error::Failed(format!("{name} (process {}) cannot be killed", process.pid()))),
    }
}
