//! A steady load of writes, and the check that no acknowledged write is lost.
//!
//! Each writer has keys of its own and writes them one after the other. The possible values of a key are
//! therefore known: the last acknowledged one, or a later one with an unknown outcome.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::{
    task::JoinHandle,
    time::{MissedTickBehavior, interval},
};

use super::{Cluster, Failure, HEAL, Http, eventually};

/// Keys per writer.
const KEYS: u64 = 20;

/// Minimum interval between writes of a writer: the load is steady, and leaves the nodes some CPU time.
const MIN_INTERVAL: Duration = Duration::from_millis(10);

/// A writer keeps that pace while its test waits for writes, and for this many rounds afterwards, when the
/// test's next fault comes.
const FAST_ROUNDS: u64 = 8;

/// The interval after these rounds. A test mostly waits for nodes then, and other tests need the CPU.
const SLOW_INTERVAL: Duration = Duration::from_millis(100);

/// Longer than a node may take (request_timeout + 1.5 s): only a paused node keeps a writer waiting this
/// long.
const TIMEOUT: Duration = Duration::from_secs(8);

/// The values that a key may hold.
#[derive(Debug, Default)]
struct KeyState {
    acknowledged: Option<u64>,
    /// Writes without an answer, or with 504: each may take effect at any later time.
    unknown: BTreeSet<u64>,
}

impl KeyState {
    fn allows(&self, value: Option<u64>) -> bool {
        value == self.acknowledged || value.is_some_and(|value| self.unknown.contains(&value))
    }
}

/// Running writers.
#[derive(Debug)]
pub(crate) struct Load {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
    refused: Arc<Mutex<BTreeMap<String, u64>>>,
    avoided: Arc<AtomicU16>,
    /// The number of acknowledged writes up to which the writers keep the fast pace.
    fast_until: Arc<AtomicU64>,
    rounds: Arc<Vec<AtomicU64>>,
    writers: Vec<JoinHandle<BTreeMap<String, KeyState>>>,
}

impl Load {
    /// Starts `writers`, each of which sends to the nodes at `ports` in turn.
    pub(crate) fn start(name: &str, writers: usize, ports: &[u16]) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let acknowledged = Arc::new(AtomicU64::new(0));
        let refused = Arc::new(Mutex::new(BTreeMap::new()));
        let avoided = Arc::new(AtomicU16::new(0));
        let fast_until = Arc::new(AtomicU64::new(FAST_ROUNDS * writers as u64));
        let rounds: Arc<Vec<_>> = Arc::new((0..writers).map(|_| AtomicU64::new(0)).collect());
        let writer = |number: usize| {
            let writer = Writer {
                name: format!("{name}-{number}"),
                ports: ports.to_vec(),
                stop: stop.clone(),
                acknowledged: acknowledged.clone(),
                refused: refused.clone(),
                avoided: avoided.clone(),
                fast_until: fast_until.clone(),
                rounds: rounds.clone(),
                key_states: BTreeMap::new(),
            };
            tokio::spawn(writer.run(number))
        };
        let writers = (0..writers).map(writer).collect();
        Self { stop, acknowledged, refused, avoided, fast_until, rounds, writers }
    }

    /// Stops sending to the node at this port, like a load balancer that takes a node out before it is
    /// stopped; 0 for none. Returns once the requests in flight there are answered.
    pub(crate) async fn avoid(&self, port: u16) {
        self.avoided.store(port, Ordering::Relaxed);
        let now = || self.rounds.iter().map(|rounds| rounds.load(Ordering::Relaxed)).collect::<Vec<_>>();
        let before = now();
        // Each writer has ended the round that was running, and one more.
        eventually("every writer goes on", HEAL, async || {
            let moved = before.iter().zip(now()).all(|(before, now)| now >= before + 2);
            if moved { Ok(()) } else { Err(format!("{before:?}")) }
        })
        .await;
    }

    /// Returns the number of writes acknowledged so far.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Relaxed)
    }

    /// Waits until `more` further writes are acknowledged.
    pub(crate) async fn until_more(&self, more: u64) {
        let wanted = self.acknowledged() + more;
        self.fast_until.store(wanted + FAST_ROUNDS * self.writers.len() as u64, Ordering::Relaxed);
        eventually("writes go on", HEAL, async || {
            let now = self.acknowledged();
            if now >= wanted {
                Ok(())
            } else {
                Err(format!("{now} of {wanted}, refused: {:?}", self.refusals()))
            }
        })
        .await;
    }

    /// Returns the number of failed requests by reason.
    pub(crate) fn refusals(&self) -> BTreeMap<String, u64> {
        self.refused.lock().unwrap().clone()
    }

    /// Ends the load and checks every key, over all running nodes.
    pub(crate) async fn verify(self, cluster: &Cluster) {
        self.stop().await.verify(cluster).await;
    }

    /// Ends the load.
    pub(crate) async fn stop(self) -> Written {
        self.stop.store(true, Ordering::Relaxed);
        let mut keys = BTreeMap::new();
        for writer in self.writers {
            keys.extend(writer.await.unwrap());
        }
        assert!(!keys.is_empty(), "the load wrote nothing");
        Written(keys)
    }
}

/// What a load that has ended has written.
pub(crate) struct Written(BTreeMap<String, KeyState>);

impl Written {
    pub(crate) async fn verify(self, cluster: &Cluster) {
        let nodes: Vec<_> =
            cluster.nodes.iter().filter(|node| node.is_up()).map(|node| node.http()).collect();
        for (index, (key, key_state)) in self.0.iter().enumerate() {
            // Every node is a gateway: each key is read from one node, in turn.
            let node = nodes[index % nodes.len()];
            let value = eventually("a key is read", HEAL, async || read(node, key).await).await;
            assert!(key_state.allows(value), "{key} holds {value:?} at {}, but: {key_state:?}", node.port);
        }
    }
}

struct Writer {
    name: String,
    ports: Vec<u16>,
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
    refused: Arc<Mutex<BTreeMap<String, u64>>>,
    avoided: Arc<AtomicU16>,
    fast_until: Arc<AtomicU64>,
    rounds: Arc<Vec<AtomicU64>>,
    key_states: BTreeMap<String, KeyState>,
}

impl Writer {
    async fn run(mut self, number: usize) -> BTreeMap<String, KeyState> {
        let mut turn = number;
        let mut value = 0;
        let mut ticker = interval(MIN_INTERVAL);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !self.stop.load(Ordering::Relaxed) {
            let node = self.next(&mut turn);
            let key = format!("{}-{}", self.name, value % KEYS);
            value += 1;
            self.write(node, &key, value).await;
            // Another node than the one that accepted the write must return it.
            let reader = self.next(&mut turn);
            match read(reader, &key).await {
                Ok(seen) => {
                    let key_state = &self.key_states[&key];
                    assert!(
                        key_state.allows(seen),
                        "{key} reads {seen:?} at {}, but: {key_state:?}",
                        reader.port
                    );
                }
                Err(error) => *self.refused.lock().unwrap().entry(error).or_default() += 1,
            }
            self.rounds[number].fetch_add(1, Ordering::Relaxed);
            if self.acknowledged.load(Ordering::Relaxed) >= self.fast_until.load(Ordering::Relaxed) {
                ticker.reset_after(SLOW_INTERVAL);
            }
            ticker.tick().await;
        }
        self.key_states
    }

    fn next(&self, turn: &mut usize) -> Http {
        loop {
            let port = self.ports[*turn % self.ports.len()];
            *turn += 1;
            if port != self.avoided.load(Ordering::Relaxed) {
                return Http::at(port);
            }
        }
    }

    async fn write(&mut self, node: Http, key: &str, value: u64) {
        let key_state = self.key_states.entry(key.to_owned()).or_default();
        let error = match node.put(format!("/kv/{key}"), value.to_string()).timeout(TIMEOUT).attempt().await {
            Ok(response) if response.status == 200 => {
                key_state.acknowledged = Some(value);
                self.acknowledged.fetch_add(1, Ordering::Relaxed);
                return;
            }
            Ok(response) => {
                assert!(matches!(response.status, 429 | 503 | 504), "PUT {key}: {response:?}");
                response.problem(response.status);
                if response.status == 504 {
                    key_state.unknown.insert(value);
                }
                response.text()
            }
            Err(Failure::Broken(why)) => {
                key_state.unknown.insert(value);
                why
            }
            Err(Failure::NotSent(why)) => why,
        };
        *self.refused.lock().unwrap().entry(error).or_default() += 1;
    }
}

/// Returns the number that a key holds, by a linearizable read.
async fn read(node: Http, key: &str) -> Result<Option<u64>, String> {
    let response = node
        .get(format!("/kv/{key}"))
        .timeout(TIMEOUT)
        .attempt()
        .await
        .map_err(|failure| format!("{failure:?}"))?;
    match response.status {
        200 => {
            Ok(Some(response.text().parse().map_err(|error| format!("{key}: {error}: {}", response.text()))?))
        }
        404 => Ok(None),
        _ => Err(response.text()),
    }
}
