//! A session: runs one operation after another over one connection to the servers. There are as many
//! sessions as operations may be in flight, spread over a few threads.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use quoring_api::{command::MAX_BATCH_BYTES, error::Outcome};

use super::{
    BenchPlan,
    data::{FIRST_ACCOUNT, Values},
    driver::{Driver, Function},
    ledger::Ledger,
    pacer::{Pacer, Window},
    stats::{Failure, Stats, Success, Traffic},
    workload::{Generator, Kind, Op},
};

/// Maximum number of cells in one request of the load phase, unless the plan asks for larger batches.
const LOAD_BATCH_CELLS: u64 = 100;

/// Maximum bytes of JSON around a cell in a batch.
const BATCH_CELL_BYTES: usize = 64;

/// Maximum number of attempts per request of the load phase. The delay between them starts at
/// [`LOAD_RETRY_DELAY`] and grows by the same amount each time.
const LOAD_ATTEMPTS: u32 = 10;
/// First delay between attempts; see [`LOAD_ATTEMPTS`].
const LOAD_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Delay after a failure in a closed loop, so that a server that refuses at once is not flooded.
const FAILURE_BACKOFF: Duration = Duration::from_millis(10);

/// State that all sessions share.
#[derive(Debug)]
pub(super) struct RunState {
    pub(super) values: Values,
    pub(super) batch_ops: usize,
    txn_keys: usize,
    /// Number of keys that the load phase writes.
    pub(super) keys: u64,
    /// The next key that the load phase writes.
    pub(super) next_load_key: AtomicU64,
    /// Number of keys that the load phase has written.
    pub(super) loaded: AtomicU64,
    /// The next key to insert.
    pub(super) next_insert_key: AtomicU64,
    /// The keys `0..existing_keys` have been written, except for inserts that are in progress or failed.
    pub(super) existing_keys: AtomicU64,
    /// Number of operations that may still start in the measured phase.
    pub(super) ops_left: AtomicU64,
    pub(super) ledger: Ledger,
}

impl RunState {
    pub(super) fn new(values: Values, plan: &BenchPlan, ledger: Ledger) -> Self {
        let BenchPlan { batch_ops, txn_keys, keys, ops, .. } = *plan;
        Self {
            values,
            batch_ops,
            txn_keys,
            keys,
            next_load_key: AtomicU64::new(0),
            loaded: AtomicU64::new(0),
            next_insert_key: AtomicU64::new(keys),
            existing_keys: AtomicU64::new(keys),
            ops_left: AtomicU64::new(ops.unwrap_or(u64::MAX)),
            ledger,
        }
    }

    /// Returns the number of cells per request of the load phase; fewer if they are large.
    fn load_chunk(&self) -> u64 {
        let cell = self.values.get(0).len() + BATCH_CELL_BYTES;
        ((MAX_BATCH_BYTES / 2 / cell) as u64).clamp(1, LOAD_BATCH_CELLS.max(self.batch_ops as u64))
    }

    fn take_op(&self) -> bool {
        self.ops_left.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok()
    }
}

/// Runs operations one after another; see the module.
pub(super) struct Session<'c> {
    run_state: &'c RunState,
    stats: &'c Mutex<Stats>,
    driver: Driver,
    generator: Generator,
    cells: Vec<(u64, usize)>,
    /// When the first failed operation since the last success was due.
    failing_since: Option<Instant>,
}

impl<'c> Session<'c> {
    pub(super) fn new(
        run_state: &'c RunState,
        stats: &'c Mutex<Stats>,
        driver: Driver,
        generator: Generator,
    ) -> Self {
        Self { run_state, stats, driver, generator, cells: Vec::new(), failing_since: None }
    }

    pub(super) async fn connect(&mut self) -> Result<(), Failure> {
        self.driver.connect().await
    }

    /// Writes keys until all sessions together have written all of them. Fails if a request fails
    /// repeatedly.
    pub(super) async fn load(&mut self) -> Result<(), Failure> {
        let chunk = self.run_state.load_chunk();
        loop {
            let from = self.run_state.next_load_key.fetch_add(chunk, Ordering::Relaxed);
            let to = self.run_state.keys.min(from.saturating_add(chunk));
            if from >= to {
                return Ok(());
            }
            self.cells.clear();
            for key in from..to {
                self.cells.push((key, self.generator.random_index(self.run_state.values.count())));
            }
            let mut tries = 0;
            while let Err(failure) = self.write_cells().await {
                tries += 1;
                if tries == LOAD_ATTEMPTS {
                    // Stops the other sessions.
                    self.run_state.next_load_key.fetch_max(self.run_state.keys, Ordering::Relaxed);
                    return Err(failure);
                }
                tokio::time::sleep(LOAD_RETRY_DELAY * tries).await;
            }
            self.run_state.loaded.fetch_add(to - from, Ordering::Relaxed);
        }
    }

    /// Runs operations until no more are due.
    pub(super) async fn run(&mut self, window: &Window, pacer: &Pacer) {
        let mut succeeded = 0;
        while let Some(due) = self.next_due(window, pacer).await {
            let measured = due >= window.measured_from;
            if measured && !self.run_state.take_op() {
                break;
            }
            let before = self.driver.traffic();
            let op = self.generator.next(self.run_state.existing_keys.load(Ordering::Relaxed));
            let result = self.execute(op).await;
            let failed = result.is_err();
            succeeded += u64::from(measured && !failed);
            self.record(op.kind(), due, window, result, before);
            if failed && matches!(pacer, Pacer::ClosedLoop) {
                tokio::time::sleep(FAILURE_BACKOFF).await;
            }
        }
        let mut stats = self.stats.lock();
        stats.session_ops.push(succeeded);
        if let Some(since) = self.failing_since.take() {
            stats.longest_outage = stats.longest_outage.max(since.elapsed());
        }
    }

    /// Waits until an operation is due, and returns that time.
    async fn next_due(&mut self, window: &Window, pacer: &Pacer) -> Option<Instant> {
        tokio::select! {
            biased;
            due = pacer.next(window) => due,
            never = self.driver.keep_alive() => match never {},
        }
    }

    /// Records a completed operation; `before` is the traffic before it started.
    fn record(
        &mut self,
        kind: Kind,
        due: Instant,
        window: &Window,
        result: Result<Success, Failure>,
        before: Traffic,
    ) {
        let end = Instant::now();
        let failed = result.is_err();
        let latency = end.saturating_duration_since(due);
        let mut stats = self.stats.lock();
        stats.record_interval(latency, !failed);
        if end >= window.measured_from {
            stats.longest_wait = stats.longest_wait.max(latency);
        }
        if due < window.measured_from {
            return;
        }
        let after = self.driver.traffic();
        let traffic = Traffic {
            sent_bytes: after.sent_bytes - before.sent_bytes,
            received_bytes: after.received_bytes - before.received_bytes,
        };
        stats.record(kind, latency, end, result, traffic);
        if failed {
            self.failing_since = self.failing_since.or(Some(due));
        } else if let Some(since) = self.failing_since.take() {
            stats.longest_outage = stats.longest_outage.max(end.saturating_duration_since(since));
        }
    }

    async fn execute(&mut self, op: Op) -> Result<Success, Failure> {
        let run_state = self.run_state;
        let value = run_state.values.get(self.generator.random_index(run_state.values.count()));
        match op {
            Op::Read(key) => self.driver.get(key).await,
            Op::Update(key) => self.driver.put(key, value).await,
            Op::Insert => {
                let key = run_state.next_insert_key.fetch_add(1, Ordering::Relaxed);
                let done = self.driver.put(key, value).await?;
                run_state.existing_keys.fetch_max(key + 1, Ordering::Relaxed);
                Ok(done)
            }
            Op::Scan { from, rows } => self.driver.scan(from, rows).await,
            Op::ReadModifyWrite(key) => {
                // If the read fails, nothing has been written yet.
                let read = self
                    .driver
                    .get(key)
                    .await
                    .map_err(|failure| Failure { outcome: Outcome::None, ..failure })?;
                self.driver.put(key, value).await?;
                Ok(read)
            }
            Op::Batch => {
                let existing_keys = run_state.existing_keys.load(Ordering::Relaxed);
                self.cells.clear();
                for _ in 0..run_state.batch_ops {
                    let cell = (
                        self.generator.key(existing_keys),
                        self.generator.random_index(run_state.values.count()),
                    );
                    self.cells.push(cell);
                }
                // An etcd transaction must not write a key twice.
                self.cells.sort_unstable();
                self.cells.dedup_by_key(|(key, _)| *key);
                self.write_cells().await
            }
            Op::List(key) => self.driver.list(key, "name").await,
            Op::RingList(key) => self.driver.list(key, "ring").await,
            Op::Txn(one, other) => {
                let mut cells = vec![(one, value)];
                let mut key = other;
                while cells.len() < run_state.txn_keys {
                    // An etcd transaction must not write a key twice.
                    while cells.iter().any(|(taken, _)| *taken == key) {
                        key = self.generator.key(run_state.keys);
                    }
                    let value = self.generator.random_index(run_state.values.count());
                    cells.push((key, run_state.values.get(value)));
                }
                self.driver.put_all(&cells).await
            }
            Op::Transfer { from, to } => self.add(&[(from, -1), (to, 1)]).await,
            Op::Increment => self.add(&[(0, 1)]).await,
            Op::TransferFunction { from, to } => {
                let changes = [(from, -1), (to, 1)];
                let transfer = Function::Transfer(changes.map(|(account, by)| (FIRST_ACCOUNT + account, by)));
                let result = self.driver.run(transfer).await;
                run_state.ledger.note(&changes, &result);
                result
            }
            Op::RangeTxn(key) => self.driver.list_and_put(key, value).await,
            Op::RangeFunction(key) => self.driver.run(Function::ListAndPut(key, value)).await,
        }
    }

    async fn add(&mut self, changes: &[(u64, i64)]) -> Result<Success, Failure> {
        let result = self.driver.add(changes).await;
        self.run_state.ledger.note(changes, &result);
        result
    }

    async fn write_cells(&mut self) -> Result<Success, Failure> {
        let values = &self.run_state.values;
        match self.cells.as_slice() {
            [(key, value)] => {
                let done = self.driver.put(*key, values.get(*value)).await?;
                Ok(Success { cells: 1, ..done })
            }
            cells => self.driver.batch(cells.iter().map(|(key, value)| (*key, values.get(*value)))).await,
        }
    }
}
