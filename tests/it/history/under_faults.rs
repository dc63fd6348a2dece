//! Clients at work while nodes are killed, paused and stopped. Their observations must match one register per
//! key, and watches and locks must keep their contract.

use std::{sync::Arc, time::Duration};

use futures_util::future::OptionFuture;
use quoring::tools::check::{Clients, Gateway, Recorder, Workload};
use quoring_client::{Client, Options};

use super::observers::Observers;
use crate::harness::{Cluster, HEAL, Spec, eventually, host_of};

/// Short, like the timeout of many clients: operations with an unknown outcome are part of the history.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Few keys, so that clients contend for them.
const KEYS: usize = 8;

const CLIENTS: u32 = 10;

/// The clients begin together, so their operations overlap at this pace too, and the nodes have CPU left.
const INTERVAL: Duration = Duration::from_millis(50);

/// Operations with a known outcome between faults.
const BETWEEN: u64 = 200;

/// Operations with a known outcome while a node is paused: a client that has picked it waits for its whole
/// timeout.
const WHILE_PAUSED: u64 = 30;

pub(super) fn keys() -> Vec<String> {
    (0..KEYS).map(|key| format!("history-{key}")).collect()
}

fn client(cluster: &Cluster) -> Client {
    let servers =
        cluster.ports().into_iter().map(|port| format!("{}:{port}", host_of(port)).parse().unwrap());
    Client::new(servers.collect(), &Options { timeout: TIMEOUT, ..Options::default() })
}

pub(super) struct Running {
    recorder: Arc<Recorder>,
    clients: Clients,
    observers: Option<Observers>,
}

impl Running {
    pub(super) fn start(cluster: &Cluster) -> Self {
        let observers = Some(Observers::start(&client(cluster)));
        Self { observers, ..Self::resume(cluster, Arc::default(), 0) }
    }

    /// Adds to a history. The clients of each `generation` write values of their own.
    pub(super) fn resume(cluster: &Cluster, recorder: Arc<Recorder>, generation: u64) -> Self {
        let clients = Clients::start(Workload {
            gateways: Gateway::of_servers(&client(cluster)),
            table: "kv",
            rows: keys(),
            ttl_ms: None,
            stale: false,
            clients: CLIENTS,
            interval: INTERVAL,
            first_value: generation << 32,
            recorder: recorder.clone(),
        });
        Self { recorder, clients, observers: None }
    }

    pub(super) async fn until_more(&self) {
        self.until(BETWEEN).await;
    }

    pub(super) async fn until(&self, more: u64) {
        let wanted = self.recorder.known_outcomes() + more;
        eventually("clients are answered", HEAL, async || {
            let known = self.recorder.known_outcomes();
            if known >= wanted { Ok(()) } else { Err(format!("{known} of {wanted}")) }
        })
        .await;
    }

    pub(super) async fn verify(self) {
        let observed = OptionFuture::from(self.observers.map(Observers::verify));
        let (unexpected, _) = tokio::join!(self.clients.stop(), observed);
        assert_eq!(unexpected, None, "the contract does not allow this answer");
        println!("{}", self.recorder.verify().unwrap_or_else(|why| panic!("{why}")));
    }
}

#[tokio::test]
async fn killed_workers_and_coordinators() {
    let cluster = Cluster::start("history-kill", Spec::default()).await;
    let running = Running::start(&cluster);
    running.until_more().await;
    for node in &cluster.nodes {
        node.kill();
        running.until_more().await;
        node.start();
        cluster.until_healthy().await;
        running.until_more().await;
    }
    running.verify().await;
}

#[tokio::test]
async fn paused_leaders_and_graceful_stops() {
    let cluster = Cluster::start("history-pause", Spec::default()).await;
    let running = Running::start(&cluster);
    running.until_more().await;
    for round in 0..2 {
        let (leader, _) = cluster.leader_and_followers(&format!("history-{round}")).await;
        leader.pause();
        running.until(WHILE_PAUSED).await;
        // It resumes in the belief that it still leads.
        leader.resume();
        cluster.until_healthy().await;
        running.until_more().await;
        leader.stop(HEAL).await;
        running.until_more().await;
        leader.start();
        cluster.until_healthy().await;
    }
    running.verify().await;
}

#[tokio::test]
async fn all_nodes_killed_at_once() {
    let cluster = Cluster::start("history-all", Spec::default()).await;
    let running = Running::start(&cluster);
    for _ in 0..2 {
        running.until_more().await;
        cluster.kill_all();
        cluster.restart_all().await;
    }
    running.until_more().await;
    running.verify().await;
}

#[tokio::test]
async fn splits_and_kills() {
    let cluster = Cluster::start("history-split", Spec { shards: 1, ..Spec::default() }).await;
    let running = Running::start(&cluster);
    running.until_more().await;
    for round in 0..3 {
        for shard in cluster.shards().await {
            cluster.split(shard, "").await;
        }
        // While some of the splits are still in progress.
        let victim = cluster.worker(round);
        victim.kill();
        running.until_more().await;
        victim.start();
        cluster.until_healthy().await;
        running.until_more().await;
    }
    running.verify().await;
}
