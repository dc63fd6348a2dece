//! Clients that run random operations on a few rows, each at any node, and record the answers.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use quoring_api::{
    command::{Condition, Version},
    error,
};
use quoring_client::{self as client, Client, Key, PutOptions};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::{
    task::JoinSet,
    time::{MissedTickBehavior, interval},
};

use super::{
    gateway::{Gateway, found},
    history::{Entry, GARBAGE, Op, Origin, Outcome, Seen, Value},
    recorder::Recorder,
};

/// Minimum interval between the operations of a client. The aim is contention, not load.
pub const MIN_OPERATION_INTERVAL: Duration = Duration::from_millis(5);

/// What clients do, and where.
#[derive(Debug, Clone)]
pub struct Workload {
    /// The nodes; at least one.
    pub gateways: Vec<Gateway>,
    /// The table of the rows.
    pub table: &'static str,
    /// The rows; at least one. Each has the column `value`.
    pub rows: Vec<String>,
    /// The TTL of every value, milliseconds. It must outlast the history.
    pub ttl_ms: Option<u64>,
    /// Whether reads ask for `consistency=stale`, which is not linearizable.
    pub stale: bool,
    /// The number of clients.
    pub clients: u32,
    /// Minimum interval between the operations of a client.
    pub interval: Duration,
    /// The lowest value to write. The history must have none from it on.
    pub first_value: Value,
    /// The history.
    pub recorder: Arc<Recorder>,
}

impl Workload {
    pub(super) fn key<'a>(&self, row: &'a str) -> Key<'a> {
        Key::Cell { table: self.table, row, column: "value" }
    }

    /// Sends an operation once, records it, and returns what its answer shows of the row.
    pub(super) async fn ask(
        &self,
        origin: Origin,
        row: &str,
        op: Op,
        condition: Condition,
    ) -> Result<Option<Seen>, client::Error> {
        let client = self.gateways[origin.server].client();
        let called = self.recorder.moment();
        let result = self.send(&client, self.key(row), op, condition).await;
        let outcome = match &result {
            Ok((outcome, _)) => *outcome,
            Err(error) if op != Op::Get && error.outcome() == error::Outcome::Unknown => Outcome::Unknown,
            // If such a write is applied all the same, the checker sees it.
            Err(_) => Outcome::Failed,
        };
        self.recorder.push(row, Entry { op, outcome, called, returned: self.recorder.moment(), origin });
        result.map(|(outcome, version)| op.shows(outcome, version))
    }

    async fn send(
        &self,
        client: &Client,
        key: Key<'_>,
        op: Op,
        condition: Condition,
    ) -> Result<(Outcome, Option<Version>), client::Error> {
        match op {
            Op::Get => {
                let cell =
                    found(if self.stale { client.get_stale(key).await } else { client.get(key).await })?;
                let parse = |bytes: &[u8]| String::from_utf8_lossy(bytes).parse().unwrap_or(GARBAGE);
                let (value, version) = cell.map(|cell| (parse(&cell.bytes), cell.version)).unzip();
                Ok((Outcome::Got(value), version))
            }
            Op::Delete => Ok((Outcome::Deleted(found(client.delete(key).await)?.is_some()), None)),
            Op::Put(new) | Op::Swap { new, .. } => {
                let options =
                    PutOptions { ttl_ms: self.ttl_ms, condition: Some(condition), ..PutOptions::default() };
                match client.put_with(key, new.to_string().into(), &options).await {
                    Ok(version) if op == Op::Put(new) => Ok((Outcome::Written, Some(version))),
                    Ok(version) => Ok((Outcome::Swapped(true), Some(version))),
                    Err(error) if error.is_precondition_failed() => Ok((Outcome::Swapped(false), None)),
                    Err(error) => Err(error),
                }
            }
        }
    }
}

/// Clients at work. They end when this is dropped.
#[derive(Debug)]
pub struct Clients {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

#[derive(Debug)]
struct Shared {
    workload: Workload,
    next_value: AtomicU64,
    stop: AtomicBool,
    unexpected: OnceLock<client::Error>,
}

impl Clients {
    /// Starts the clients.
    pub fn start(workload: Workload) -> Self {
        let next_value = workload.first_value.into();
        let shared =
            Arc::new(Shared { workload, next_value, stop: false.into(), unexpected: OnceLock::new() });
        let tasks = (1..=shared.workload.clients).map(|client| run(shared.clone(), client)).collect();
        Self { shared, tasks }
    }

    /// Waits for the operations in flight. Returns the first error that no fault of a node or of the network
    /// explains.
    pub async fn stop(self) -> Option<client::Error> {
        self.shared.stop.store(true, Relaxed);
        self.tasks.join_all().await;
        self.shared.unexpected.get().cloned()
    }
}

async fn run(shared: Arc<Shared>, client: u32) {
    let workload = &shared.workload;
    // The choices are reproducible; the cluster's answers are not.
    let mut rng = StdRng::seed_from_u64(client.into());
    let mut seen = vec![None; workload.rows.len()];
    let mut ticker = interval(workload.interval);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !shared.stop.load(Relaxed) {
        ticker.tick().await;
        let row = rng.random_range(0..workload.rows.len());
        let origin = Origin { client, server: rng.random_range(0..workload.gateways.len()) };
        let value = shared.next_value.fetch_add(1, Relaxed);
        let (op, condition) = Op::choose(rng.random_range(0..Op::CHOICES), seen[row], value);
        match workload.ask(origin, &workload.rows[row], op, condition).await {
            Ok(shown) => seen[row] = shown.unwrap_or(seen[row]),
            Err(error) if error.is_transient() => {}
            Err(error) => drop(shared.unexpected.set(error)),
        }
    }
}
