//! Starts the nodes that are not running, all at once, and watches them until each answers.

use std::{
    fs::{self, File},
    future::Future,
    net::TcpListener,
    process::{ExitStatus, Stdio},
    time::Duration,
};

use futures_util::{
    FutureExt as _, StreamExt as _,
    future::{select_ok, try_join},
    stream::FuturesUnordered,
};
use quoring_api::bodies::standby::{StandbyState, StandbyStatus};
use quoring_client::{self as client, Client};
use quoring_core::coordinator::status::Cluster;
use tokio::{
    process::{Child, Command},
    time::{Instant, sleep, timeout},
};

use super::{Error, Launcher, POLL_INTERVAL, Process, Report, Spec, bootstrap::is_bootstrapped, spec::tail};
use crate::runtime::{
    backup::{self, Destination, Key},
    clock::Clock,
};

/// Time after which a node that is not ready yet is reported. It keeps running, as reading a large log takes
/// long.
pub(super) const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// Time limit for a killed node to end. Its threads first finish their syncs.
const END_TIMEOUT: Duration = Duration::from_secs(60);

/// Time limit for one request to a node.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Time limit for reading the settings once the nodes answer: the coordinators may need an election.
const SETTINGS_TIMEOUT: Duration = Duration::from_secs(10);

/// Options of `up`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UpOptions {
    /// Leave the nodes running and return.
    pub detach: bool,
    /// Return only once every shard has a leader.
    pub wait: bool,
    /// Restart a node that has died.
    pub restart: bool,
}

/// A running node.
#[derive(Debug)]
pub(super) struct RunningNode {
    pub(super) spec: Spec,
    pub(super) process: Process,
    /// Set if this process started the node.
    child: Option<Child>,
    /// Length of the node's log before this run, bytes.
    log_from: u64,
}

impl RunningNode {
    pub(super) fn adopt(spec: Spec, process: Process) -> RunningNode {
        let log_from = fs::metadata(spec.log()).map_or(0, |log| log.len());
        RunningNode { spec, process, child: None, log_from }
    }

    pub(super) fn is_child(&self) -> bool {
        self.child.is_some()
    }

    /// Waits until the node is gone. Returns its exit status, for messages.
    pub(super) async fn wait(&mut self) -> String {
        let ended = match &mut self.child {
            Some(child) => child.wait().await.map(|status| describe_exit(&status)),
            None => self.process.exited().await.map(|()| String::new()),
        };
        ended.unwrap_or_else(|error| format!(" and cannot be watched: {error}"))
    }

    pub(super) fn log_tail(&self) -> String {
        let tail = self.spec.log_tail(self.log_from);
        if tail.is_empty() {
            String::new()
        } else {
            format!("; the end of {}:{tail}", self.spec.log().display())
        }
    }
}

fn describe_exit(status: &ExitStatus) -> String {
    format!(" ({status})")
}

/// The nodes of a cluster after `up` has started the missing ones.
#[derive(Debug)]
pub struct Started {
    pub(super) nodes: Vec<RunningNode>,
    /// Whether all nodes are known to be ready.
    ready: bool,
    /// Held while this process supervises the nodes.
    pub(super) supervisor: Option<File>,
}

impl Started {
    /// Returns whether every node was ready in time.
    pub fn ready(&self) -> bool {
        self.ready
    }

    /// Returns the number of nodes that this process started.
    pub fn own(&self) -> usize {
        self.nodes.iter().filter(|node| node.is_child()).count()
    }
}

impl Launcher {
    /// Starts every node that is not running. Waits until all nodes answer, or, unless `detach` is set
    /// without `wait`, until all are ready. If a node dies meanwhile, or on `shutdown`, stops the nodes that
    /// it started. Returns `None` after a shutdown.
    pub async fn start(
        &self,
        options: UpOptions,
        shutdown: &mut (impl Future<Output = ()> + Unpin),
        report: Report<'_>,
    ) -> Result<Option<Started>, Error> {
        let start_lock = self.prepare_start(report).await?;
        let supervisor = self.become_supervisor()?;
        if supervisor.is_none() && options.restart {
            return Err(self.already_supervised());
        }
        let (mut nodes, missing) = self.partition_nodes()?;
        for node in &nodes {
            report(&format!("{} is already running, process {}", node.spec, node.process.pid()));
        }
        for warning in self.bootstrap_warnings()? {
            report(&warning);
        }
        let existed = is_bootstrapped(&self.config, &self.initial_coordinators);
        let spawned: Result<(), Error> = missing.into_iter().try_for_each(|spec| {
            nodes.push(self.spawn(spec)?);
            Ok(())
        });
        let ready = !options.detach || options.wait;
        let come_up = async {
            spawned?;
            let (answered, ()) =
                try_join(self.wait_until_up(&mut nodes, ready, report), self.add_new_coordinators(report))
                    .await?;
            if existed {
                self.compare_settings(report).await;
            }
            Ok(Some(answered))
        };
        let result: Result<_, Error> = tokio::select! {
            result = come_up => result,
            () = shutdown => Ok(None),
        };
        if !matches!(result, Ok(Some(_))) {
            let own: Vec<_> = nodes.iter().filter(|node| node.is_child()).collect();
            self.stop(own.iter().map(|node| (node.spec.to_string(), &node.process)), report).await?;
        }
        drop(start_lock);
        result.map(|up| up.map(|answered| Started { nodes, ready: ready && answered, supervisor }))
    }

    /// Takes the lock for starting nodes, and waits for those that are about to end.
    async fn prepare_start(&self, report: Report<'_>) -> Result<File, Error> {
        let lock = self.lock_start(report).await?;
        self.check_migrated()?;
        self.wait_for_ending_nodes(report).await?;
        let refused = |error| Error::Failed(format!("{}: backup: {error}", self.display_path.display()));
        Box::pin(self.try_destination()).await.map_err(refused)?;
        Ok(lock)
    }

    /// Tries the schedule of a new cluster. An existing cluster must start while its destination is away.
    async fn try_destination(&self) -> Result<(), backup::Error> {
        if let Some(schedule) = &self.config.cluster.backup_schedule
            && !self.is_restoring()
            && !is_bootstrapped(&self.config, &self.initial_coordinators)
        {
            schedule.policy.key_file.as_ref().map(|file| Key::read(file.as_ref())).transpose()?;
            Destination::create(&schedule.policy.to.parse()?)
                .await?
                .probe(&schedule.policy, Clock::system().now())
                .await?;
        }
        Ok(())
    }

    /// Waits for the nodes that were killed and have not ended yet: they still hold their ports and their
    /// directories.
    pub(super) async fn wait_for_ending_nodes(&self, report: Report<'_>) -> Result<(), Error> {
        for spec in self.nodes() {
            let doing = || format!("wait for the end of {spec}");
            let Some(process) = Process::ending(&spec.pid_file()).map_err(Error::io(doing()))? else {
                continue;
            };
            let name = format!("{spec} (process {})", process.pid());
            report(&format!("{name} is ending; waiting for that"));
            let Ok(ended) = timeout(END_TIMEOUT, process.exited()).await else {
                let seconds = END_TIMEOUT.as_secs();
                return Err(Error::Failed(format!(
                    "nothing was started, because {name} has not ended within {seconds} s; does its disk hang?"
                )));
            };
            ended.map_err(Error::io(doing()))?;
        }
        Ok(())
    }

    fn already_supervised(&self) -> Error {
        let who = match self.supervisor() {
            Ok(Some(supervisor)) => format!("process {}", supervisor.pid()),
            _ => "another process".to_owned(),
        };
        Error::Failed(format!(
            "another quoring up ({who}) supervises these nodes; stop it with ^C or `quoring down` before using \
             --restart"
        ))
    }

    /// Returns the running nodes, and those to be started. Fails if another process uses one of their ports.
    pub(super) fn partition_nodes(&self) -> Result<(Vec<RunningNode>, Vec<Spec>), Error> {
        let (mut running, mut missing, mut taken) = (Vec::new(), Vec::new(), Vec::new());
        for spec in self.nodes() {
            match spec.process()? {
                Some(process) => running.push(RunningNode::adopt(spec, process)),
                None => {
                    if let Err(error) = TcpListener::bind(spec.address()) {
                        taken.push(format!("port {} of the {}: {error}", spec.port, spec.role.as_str()));
                    }
                    missing.push(spec);
                }
            }
        }
        if taken.is_empty() {
            return Ok((running, missing));
        }
        let taken = taken.join("; ");
        Err(Error::Failed(format!(
            "nothing was started, because another process uses a required port: {taken}"
        )))
    }

    pub(super) fn spawn(&self, spec: Spec) -> Result<RunningNode, Error> {
        raft_store::create_dir_durably(&spec.dir)
            .map_err(Error::io(format!("create the directory {}", spec.dir.display())))?;
        let log = spec.open_log().map_err(Error::io(format!("open {}", spec.log().display())))?;
        let log_from = log.metadata().map_or(0, |log| log.len());
        let mut command = Command::new(&self.program);
        command.args(&spec.args);
        let (child, process) = spawn(command, log).map_err(Error::io(format!("start {spec}")))?;
        Ok(RunningNode { spec, process, child: Some(child), log_from })
    }

    /// Starts a background process that starts and supervises the nodes. Waits until all nodes answer.
    pub async fn start_supervisor(&self, options: UpOptions, report: Report<'_>) -> Result<(), Error> {
        let start_lock = self.prepare_start(report).await?;
        if self.supervisor()?.is_some() {
            return Err(self.already_supervised());
        }
        self.partition_nodes()?;
        for warning in self.bootstrap_warnings()? {
            report(&warning);
        }
        let existed = is_bootstrapped(&self.config, &self.initial_coordinators);
        drop(start_lock);
        let path = self.config.data_dir.join("up.log");
        let log = File::options().create(true).append(true).open(&path);
        let log = log.map_err(Error::io(format!("open {}", path.display())))?;
        let log_from = log.metadata().map_or(0, |log| log.len());
        let mut command = Command::new(&self.program);
        command.args(["up", "--restart", "--in-background", "--config"]).arg(&self.path);
        let (mut child, process) = spawn(command, log).map_err(Error::io("start quoring up"))?;
        report(&format!("process {} supervises the nodes; its log: {}", process.pid(), path.display()));
        let nodes = self.nodes();
        let mut all: FuturesUnordered<_> = nodes
            .iter()
            .map(|spec| async move {
                (spec, wait_until_answering(self.probe(spec), options.wait, self.is_restoring()).await)
            })
            .collect();
        loop {
            tokio::select! {
                status = child.wait() => {
                    let status = status.map(|status| describe_exit(&status)).unwrap_or_default();
                    return Err(Error::Failed(format!("quoring up{status} failed:{}", tail(&path, log_from))));
                }
                next = all.next() => match next {
                    None => break,
                    Some((spec, answer)) => report_answer(spec, None, answer, options.wait, report),
                }
            }
        }
        if existed {
            self.compare_settings(report).await;
        }
        Ok(())
    }

    /// Warns of each setting in the file that differs from the cluster's.
    async fn compare_settings(&self, report: Report<'_>) {
        let warn = |what: &str| report(&format!("warning: {}: {what}", self.display_path.display()));
        let (nodes, deadline) = (self.nodes(), Instant::now() + SETTINGS_TIMEOUT);
        for spec in nodes.iter().cycle() {
            match self.probe(spec).settings().await {
                Ok(mut in_force) => {
                    // A restore may have chosen the partitioner that the file leaves open.
                    in_force.retain(|name, _| {
                        name != "partitioner" || self.config.chosen.contains(&"partitioner")
                    });
                    if let Ok(status) = Box::pin(self.probe(spec).backup_schedule()).await
                        && let Some(line) = backup::unapplied_schedule(&self.config.cluster, status.schedule)
                    {
                        warn(&line);
                    }
                    return self.config.cluster.overridden_by(&in_force).iter().for_each(|line| warn(line));
                }
                Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                Err(error) => {
                    return warn(&format!("the cluster keeps its own settings, which may differ: {error}"));
                }
            }
        }
    }

    /// Waits until every shard has a leader.
    pub async fn wait_for_leaders(&self) -> Result<(), Error> {
        if self.config.workers.is_empty() && self.config.nodes.is_empty() {
            return Ok(());
        }
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            let lacking = match self.cluster().await {
                Err(error) => error.to_string(),
                Ok(cluster) if cluster.shards.is_empty() => "the cluster has no shards yet".to_owned(),
                Ok(cluster) => {
                    let led = cluster.shards.iter().filter(|shard| shard.leader.is_some()).count();
                    if led == cluster.shards.len() {
                        return Ok(());
                    }
                    format!("{led} of {} shards have a leader", cluster.shards.len())
                }
            };
            if Instant::now() >= deadline {
                return Err(Error::Failed(format!(
                    "still waiting after {} s: {lacking}; the nodes are left running, see `quoring status`",
                    READY_TIMEOUT.as_secs()
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until all nodes answer, and reports each. Returns whether all did so in time, or an error as
    /// soon as one has died.
    pub(super) async fn wait_until_up(
        &self,
        nodes: &mut [RunningNode],
        ready: bool,
        report: Report<'_>,
    ) -> Result<bool, Error> {
        let mut all: FuturesUnordered<_> = nodes
            .iter_mut()
            .map(|node| async move {
                let client = self.probe(&node.spec);
                let answer = tokio::select! {
                    how = node.wait() => {
                        let log = node.log_tail();
                        return Err(Error::Failed(format!("{} stopped while it started{how}{log}", node.spec)));
                    }
                    answer = wait_until_answering(client, ready, self.is_restoring()) => answer,
                };
                let answered = matches!(answer, Ok(Answer::AsAwaited));
                report_answer(&node.spec, Some(node.process.pid()), answer, ready, report);
                Ok(answered)
            })
            .collect();
        let mut answered = true;
        while let Some(result) = all.next().await {
            answered &= result?;
        }
        Ok(answered)
    }

    /// Returns a client of one node, with a short timeout.
    pub(super) fn probe(&self, spec: &Spec) -> Client {
        self.client(spec, PROBE_TIMEOUT)
    }

    /// Returns the cluster's state from the first node that answers. All nodes are asked at once, so a node
    /// that hangs delays nothing.
    pub async fn cluster(&self) -> Result<Cluster, client::Error> {
        let clients: Vec<_> = self.nodes().iter().map(|spec| self.probe(spec)).collect();
        let asked = clients.iter().map(|client| client.cluster().boxed());
        select_ok(asked).await.map(|(cluster, _)| cluster)
    }
}

/// Starts a process that does not depend on this one: its input is empty, and its output goes to a file.
fn spawn(mut command: Command, log: File) -> std::io::Result<(Child, Process)> {
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    let child = command.spawn()?;
    // The child was not waited for yet, so its number cannot be reused, even if it has ended already.
    let pid = child.id().and_then(|pid| i32::try_from(pid).ok()).and_then(rustix::process::Pid::from_raw);
    let process = pid.map(Process::open).transpose()?.flatten();
    process.map(|process| (child, process)).ok_or_else(|| std::io::Error::other("it has no process id"))
}

fn report_answer(
    spec: &Spec,
    pid: Option<u32>,
    answer: Result<Answer, client::Error>,
    ready: bool,
    report: Report<'_>,
) {
    let pid = pid.map(|pid| format!(" (process {pid})")).unwrap_or_default();
    match answer {
        Ok(Answer::Standby) => report(&format!("{spec} is a standby: {}{pid}", spec.server())),
        Ok(Answer::AsAwaited) if ready => report(&format!("{spec} is ready: {}{pid}", spec.server())),
        Ok(Answer::AsAwaited) => report(&format!("{spec} is running: {}{pid}", spec.server())),
        Err(error) => report(&format!(
            "{spec} is not ready after {} s and keeps running: {error}; its log: {}",
            READY_TIMEOUT.as_secs(),
            spec.log().display()
        )),
    }
}

enum Answer {
    AsAwaited,
    /// The node will not be ready before its promotion.
    Standby,
}

/// Waits until a node answers, or, with `ready`, until it is ready, for at most [`READY_TIMEOUT`].
async fn wait_until_answering(
    client: Client,
    ready: bool,
    is_restoring: bool,
) -> Result<Answer, client::Error> {
    let deadline = Instant::now() + READY_TIMEOUT;
    let follows =
        |status: StandbyStatus| matches!(status.state, StandbyState::Loading | StandbyState::Following);
    loop {
        let answer = if ready { client.ready().await } else { client.healthy().await };
        match answer {
            Err(_) if ready && is_restoring && client.standby().await.is_ok_and(follows) => {
                return Ok(Answer::Standby);
            }
            Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            answer => return answer.map(|()| Answer::AsAwaited),
        }
    }
}
