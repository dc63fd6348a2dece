//! Injects faults into the nodes of a `cluster.toml`; Jepsen calls this the nemesis.
//!
//! * One node is harmed at a time, and only if each of its groups keeps a majority of ready nodes.
//! * A fault ends at once when the process of another node ends.
//! * Every fault is undone before [`Nemesis::run`] returns, so its future must not be dropped.

use std::{fs::File, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use quoring_api::ids::WorkerId;
use quoring_core::{coordinator::status::Cluster, quorum::is_majority};
use rand::seq::IndexedRandom as _;
use serde::Serialize;
use tokio::{
    sync::watch,
    time::{Instant, MissedTickBehavior, interval_at, sleep},
};

use crate::tools::launcher::{Error, Health, Launcher, NodeRole, Process, Report, Spec};

/// A worker is this many times as likely to be harmed as a coordinator, which holds no rows.
const WORKER_WEIGHT: u32 = 4;

/// What is done to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum FaultKind {
    /// SIGKILL, and a new start
    Kill,
    /// SIGSTOP, and SIGCONT
    Pause,
    /// A graceful stop, and a new start
    Restart,
}

impl FaultKind {
    pub(super) fn participle(self) -> &'static str {
        match self {
            FaultKind::Kill => "killed",
            FaultKind::Pause => "paused",
            FaultKind::Restart => "stopped",
        }
    }
}

/// A fault that was injected.
#[derive(Debug, Clone, Serialize)]
pub struct Fault {
    /// What was done.
    pub kind: FaultKind,
    /// The node's role and port.
    pub node: String,
    /// The moment before the signal.
    pub began: u64,
    /// The moment at which the node answered again.
    pub ended: u64,
}

/// The source of faults. A cluster has at most one.
#[derive(Debug)]
pub struct Nemesis {
    launcher: Launcher,
    victims: Vec<Spec>,
    kinds: Vec<FaultKind>,
    interval: Duration,
    /// The faults so far.
    pub faults: Vec<Fault>,
    /// Why a fault was last left out.
    pub skipped: Option<String>,
    _lock: File,
}

impl Nemesis {
    /// Prepares faults of these kinds, in turn. One begins in each `interval`, and lasts for half of it.
    pub fn new(
        launcher: Launcher,
        victims: Vec<Spec>,
        kinds: Vec<FaultKind>,
        interval: Duration,
    ) -> Result<Self, Error> {
        let _lock = launcher.lock_faults()?;
        if kinds.iter().any(|kind| *kind != FaultKind::Pause) {
            victims.iter().try_for_each(|spec| launcher.check_revivable(spec))?;
        }
        Ok(Self { launcher, victims, kinds, interval, faults: Vec::new(), skipped: None, _lock })
    }

    /// Injects faults until `stop` is true. Fails if a node does not come back.
    pub async fn run(
        &mut self,
        mut stop: watch::Receiver<bool>,
        moment: impl Fn() -> u64,
        say: Report<'_>,
    ) -> Result<(), Error> {
        let mut ticker = interval_at(Instant::now() + self.interval / 2, self.interval);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let chosen = tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => return Ok(()),
                _ = ticker.tick() => self.choose(),
            };
            let (spec, process, others) = match chosen.await {
                Ok(_) if *stop.borrow() => return Ok(()),
                Ok(chosen) => chosen,
                Err(why) => {
                    say(&format!("no fault now: {why}"));
                    self.skipped = Some(why.to_string());
                    continue;
                }
            };
            let (kind, began) = (self.kinds[self.faults.len() % self.kinds.len()], moment());
            let hold = async {
                say(&format!("{spec} is {}", kind.participle()));
                let mut exits: FuturesUnordered<_> = others.iter().map(Process::exited).collect();
                tokio::select! {
                    () = sleep(self.interval / 2) => {}
                    _ = stop.wait_for(|stop| *stop) => {}
                    Some(_) = exits.next() => say("another node has ended, so this fault ends early"),
                }
            };
            let result = match kind {
                FaultKind::Kill => self.launcher.kill_during(&spec, &process, hold).await,
                FaultKind::Pause => self.launcher.pause_during(&spec, &process, hold).await,
                FaultKind::Restart => self.launcher.stop_during(&spec, &process, hold).await,
            };
            self.faults.push(Fault { kind, node: spec.to_string(), began, ended: moment() });
            result?;
            say(&format!("{spec} is back"));
        }
    }

    /// Returns a node that the cluster can do without, its process, and the processes of the other nodes.
    async fn choose(&self) -> Result<(Spec, Process, Vec<Process>), Error> {
        let cluster = self.launcher.cluster().await.map_err(|error| Error::Failed(error.to_string()))?;
        if !cluster.moves.is_empty() || !cluster.coordinators.changes.is_empty() {
            return Err(Error::Failed("the members of a group are changing".into()));
        }
        // The cluster lists a dead worker as active for a while, so the nodes themselves are asked.
        let mut ready = Vec::new();
        for (spec, node) in self.launcher.nodes().into_iter().zip(self.launcher.status().await?.nodes) {
            let process = spec.process()?.filter(|_| node.health == Health::Ready);
            ready.extend(process.map(|process| (node.addr, process)));
        }
        let (ready, mut processes): (Vec<_>, Vec<_>) = ready.into_iter().unzip();
        let groups = voters(&cluster);
        let spare = self.victims.iter().filter_map(|spec| {
            let addr = spec.address().to_string();
            let index = ready.iter().position(|other| *other == addr)?;
            is_spare(&addr, &groups, &ready).then_some((spec, index))
        });
        let weight =
            |(spec, _): &(&Spec, usize)| if spec.role == NodeRole::Coordinator { 1 } else { WORKER_WEIGHT };
        let chosen = spare.collect::<Vec<_>>().choose_weighted(&mut rand::rng(), weight).copied();
        let (spec, index) =
            chosen.map_err(|_| Error::Failed("every ready node is needed for a majority".into()))?;
        Ok((spec.clone(), processes.swap_remove(index), processes))
    }
}

/// Returns the addresses of the voters of each group. Those of a shard are there twice, as planned and as
/// last reported, because a report may be old. A removed worker has an empty address.
fn voters(cluster: &Cluster) -> Vec<Vec<&str>> {
    let addr = |id: &WorkerId| {
        cluster.workers.iter().find(|worker| worker.id == *id).map_or("", |worker| &worker.addr)
    };
    let shards = cluster.shards.iter().flat_map(|shard| shard.voters.iter().chain([&shard.replicas]));
    let coordinators = cluster.coordinators.members.values().map(String::as_str).collect();
    shards.map(|ids| ids.iter().map(addr).collect()).chain([coordinators]).collect()
}

/// Returns whether a node votes in some group, and each such group has a ready majority without it.
pub(super) fn is_spare(node: &str, groups: &[Vec<&str>], ready: &[String]) -> bool {
    let is_left = |voter: &str| voter != node && ready.iter().any(|addr| addr == voter);
    let mut own = groups.iter().filter(|voters| voters.contains(&node)).peekable();
    own.peek().is_some()
        && own.all(|voters| is_majority(voters.iter().filter(|voter| is_left(voter)).count(), voters.len()))
}
