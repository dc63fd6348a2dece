//! Moves of shards, observed from outside through `/cluster`, without gaps that matter.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use serde_json::Value;
use tokio::{task::JoinHandle, time::interval};

use crate::harness::{HEAL, Http, eventually};

/// Interval between polls: shorter than a move takes, so that no move is missed.
const POLL_INTERVAL: Duration = Duration::from_millis(30);

type Replicas = BTreeMap<u64, BTreeSet<String>>;

/// Polls `/cluster` in the background.
pub(super) struct Watch {
    ports: Vec<u16>,
    stop: Arc<AtomicBool>,
    polls: JoinHandle<Vec<Value>>,
}

/// All observed states of the cluster, in order.
#[derive(Debug)]
pub(super) struct Observations(Vec<Value>);

impl Watch {
    /// Starts to poll these nodes. It returns after its first look, because every change is counted from
    /// there, and a spawned task may begin later than the caller's next step takes effect.
    pub(super) async fn start(ports: Vec<u16>) -> Self {
        let mut seen = vec![eventually("the state before is seen", HEAL, async || look(&ports).await).await];
        let stop = Arc::new(AtomicBool::new(false));
        let (stopped, polled) = (stop.clone(), ports.clone());
        let polls = tokio::spawn(async move {
            let mut polls = interval(POLL_INTERVAL);
            while !stopped.load(Ordering::Relaxed) {
                polls.tick().await;
                seen.extend(look(&polled).await);
            }
            seen
        });
        Self { ports, stop, polls }
    }

    /// Stops polling, takes a last look, and returns the observations.
    pub(super) async fn end(self) -> Observations {
        self.stop.store(true, Ordering::Relaxed);
        let mut seen = self.polls.await.unwrap();
        seen.push(eventually("the state after is seen", HEAL, async || look(&self.ports).await).await);
        Observations(seen)
    }
}

/// Returns `/cluster` from the first of these nodes that answers it.
async fn look(ports: &[u16]) -> Result<Value, String> {
    let mut failures = Vec::new();
    for port in ports {
        match Http::at(*port).get("/cluster").attempt().await {
            Ok(response) if response.status == 200 => return Ok(response.json()),
            failure => failures.push(failure),
        }
    }
    Err(format!("{failures:?}"))
}

fn names(list: &Value) -> BTreeSet<String> {
    list.as_array().unwrap().iter().map(|id| id.as_str().unwrap().to_owned()).collect()
}

fn replicas(status: &Value) -> Replicas {
    let shards = status["shards"].as_array().unwrap();
    shards.iter().map(|shard| (shard["id"].as_u64().unwrap(), names(&shard["replicas"]))).collect()
}

impl Observations {
    /// Returns every replica that a shard gained, even if it was lost again later: each one was copied.
    pub(super) fn gained(&self) -> Vec<(u64, String)> {
        let mut gained = Vec::new();
        for pair in self.0.windows(2) {
            let (before, after) = (replicas(&pair[0]), replicas(&pair[1]));
            for (shard, after) in &after {
                let none = BTreeSet::new();
                let before = before.get(shard).unwrap_or(&none);
                gained.extend(after.difference(before).map(|worker| (*shard, worker.clone())));
            }
        }
        gained
    }

    /// Returns the fewest voters that any shard had at any time: the replicas in the map, without those still
    /// being added, with those still being removed.
    pub(super) fn fewest_voters(&self) -> usize {
        let fewest = |status: &Value| {
            let mut voters = replicas(status);
            for a_move in status["moves"].as_array().unwrap() {
                let voters = voters.get_mut(&a_move["shard"].as_u64().unwrap()).unwrap();
                voters.retain(|worker| !names(&a_move["adding"]).contains(worker));
                voters.extend(names(&a_move["removing"]));
            }
            voters.values().map(BTreeSet::len).min().unwrap()
        };
        self.0.iter().map(fewest).min().unwrap()
    }

    /// Returns the most replicas that were being added to a worker at the same time.
    pub(super) fn most_coming(&self, id: &str) -> usize {
        let coming = |status: &Value| {
            let moves = status["moves"].as_array().unwrap().iter();
            moves.filter(|a_move| names(&a_move["adding"]).contains(id)).count()
        };
        self.0.iter().map(coming).max().unwrap()
    }
}
