//! A run of `quoring check`: clients under faults, a last read of every row, the cleanup, and the verdict.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use quoring_api::command::Condition;
use quoring_client as client;
use tokio::{
    sync::watch,
    time::{Instant, interval_at, sleep},
};

use super::{
    clients::{Clients, MIN_OPERATION_INTERVAL, Workload},
    gateway::{Gateway, found, retry},
    history::{Op, Origin},
    locks::LockClients,
    nemesis::Nemesis,
    recorder::{Recorder, Verdict},
    report::{FullReport, Report},
    transactions::{TransactionClients, TransactionWorkload},
    watches::WatchClients,
};
use crate::{runtime::tasks::spawn_blocking, tools::launcher};

/// The scratch table. Its name is fixed, so that a token can have rights to it; the rows are new in each run.
pub(super) const TABLE: &str = "quoring-check";

/// Maximum number of operations of the clients. In a long run they slow down.
const MAX_DRILL_OPERATIONS: u32 = 1_000_000;

/// Maximum number of operations of the transaction clients. In a long run they slow down.
const MAX_DRILL_TRANSACTIONS: u32 = 100_000;

/// Maximum number of writes to the watched rows, and of turns at the lock. In a long run they slow down.
const MAX_DRILL_TURNS: u32 = 30_000;

/// The number of clients that write the watched rows, and of those that contend for the lock.
const FURTHER_CLIENTS: u32 = 3;

/// Minimum interval between their turns.
const TURN_INTERVAL: Duration = Duration::from_millis(25);

/// Time limit for the search, and for shortening a violation.
const JUDGE_TIMEOUT: Duration = Duration::from_secs(60);

/// Time limit for the last reads, and again for the cleanup.
const FINISH_TIMEOUT: Duration = Duration::from_secs(10);

/// TTL of the rows, ms: far longer than a run. It removes the rows that the cleanup cannot.
const SCRATCH_TTL_MS: u64 = 24 * 3_600_000;

/// Interval between lines about the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The settings of a run.
#[derive(Debug)]
pub struct Drill {
    /// The nodes that clients ask; at least one.
    pub gateways: Vec<Gateway>,
    /// How long the clients work; an hour at most.
    pub duration: Duration,
    /// The number of clients.
    pub clients: u32,
    /// The number of rows; at least one.
    pub rows: u32,
    /// Whether reads ask for `consistency=stale`.
    pub stale: bool,
    /// The source of faults, if there are to be any.
    pub nemesis: Option<Nemesis>,
}

impl Drill {
    /// Runs the drill. Its clients use single cells, half as many further clients run transactions, and a few
    /// more test watches and locks. This fails, without any change, if the cluster cannot be used.
    ///
    /// A change of `interrupt` stops the clients, and a further change stops the checker. Neither cuts the
    /// repair of a fault short.
    pub async fn run_with_transactions(
        self,
        interrupt: watch::Receiver<()>,
        say: launcher::Report<'_>,
    ) -> Result<FullReport, client::Error> {
        let (run, workload) = self.prepare().await?;
        let mut plan = TransactionWorkload::new(self.gateways.clone(), TABLE, &run);
        plan.clients = self.clients.div_ceil(2);
        plan.interval = plan.interval.max(self.duration * plan.clients / MAX_DRILL_TRANSACTIONS);
        (plan.ttl_ms, plan.clock) = (workload.ttl_ms, workload.recorder.clone());
        let mut transactions = TransactionClients::start(plan.clone());
        plan.clients = FURTHER_CLIENTS;
        plan.interval = TURN_INTERVAL.max(self.duration * FURTHER_CLIENTS / MAX_DRILL_TURNS);
        let (mut watches, mut locks) = (WatchClients::start(plan.clone()), LockClients::start(plan));
        let stop = Box::pin(async {
            tokio::join!(Box::pin(transactions.stop()), Box::pin(watches.stop()), Box::pin(locks.stop()));
        });
        let mut report = self.work(run, workload, stop, interrupt, say).await;
        let removed = tokio::join!(
            Box::pin(transactions.remove_rows()),
            Box::pin(watches.remove_rows()),
            Box::pin(locks.remove_rows())
        );
        report.warnings.extend(removed.0.and(removed.1).and(removed.2).err().map(|error| leftovers(&error)));
        Ok(FullReport::new(report, transactions.findings(), watches.findings(), locks.findings()))
    }

    /// Returns the name and the workload of a new run, if the cluster can be used.
    pub(crate) async fn prepare(&self) -> Result<(String, Workload), client::Error> {
        let run = format!("{:012x}", rand::random::<u64>() >> 16);
        let workload = self.workload(&run);
        probe(&workload).await?;
        Ok((run, workload))
    }

    /// Runs the clients under the faults, and judges their history. `stop_others` runs while they stop.
    pub(crate) async fn work(
        mut self,
        run: String,
        workload: Workload,
        stop_others: impl Future<Output = ()>,
        mut interrupt: watch::Receiver<()>,
        say: launcher::Report<'_>,
    ) -> Report {
        let recorder = &workload.recorder;
        let servers: Vec<_> =
            self.gateways.iter().map(|node| node.client().server().host_port().to_owned()).collect();
        say(&format!(
            "{} clients work on {} rows of table {TABLE}, at {}",
            self.clients,
            self.rows,
            servers.join(" ")
        ));

        let clients = Clients::start(workload.clone());
        let (is_complete, repaired) = self.monitor(recorder, &mut interrupt, say).await;
        let (unexpected, ()) = tokio::join!(clients.stop(), stop_others);
        let (read, removed) = (read_rows(&workload).await, remove_rows(&workload).await);

        let operations = recorder.counts();
        say(&format!("checking {operations}"));
        let mut verdict = judge(recorder.clone(), interrupt).await;
        let doubts = [
            (operations.writes == 0).then(|| "no write was acknowledged".to_owned()),
            read.err().map(|error| format!("a row could not be read at the end: {error}")),
            self.nemesis.as_ref().filter(|nemesis| nemesis.faults.is_empty()).map(|nemesis| {
                format!(
                    "no fault was injected: {}",
                    nemesis.skipped.as_deref().unwrap_or("the run was too short")
                )
            }),
            // Not a proxy's error, and not a local token that a restart has just replaced.
            unexpected
                .as_ref()
                .filter(|error| error.status().is_some_and(|status| status != 401))
                .map(|error| format!("a node refused a request: {error}")),
            (!is_complete).then(|| "the run ended early, without a violation until then".to_owned()),
        ];
        if let (Verdict::Linearizable, Some(reason)) = (&verdict, doubts.into_iter().flatten().next()) {
            verdict = Verdict::Inconclusive { reason };
        }
        let warnings = [
            unexpected.map(|error| format!("a request failed unexpectedly: {error}")),
            removed.err().map(|error| leftovers(&error)),
        ];
        let silent = servers.iter().enumerate().filter(|(index, _)| !recorder.has_answered(*index));
        let silent = silent.map(|(_, server)| format!("{server} has served no request"));
        let warnings = warnings.into_iter().flatten().chain(silent).collect();
        let history = match &verdict {
            Verdict::Violation(violation) => recorder.history(&violation.row),
            _ => Vec::new(),
        };
        Report {
            verdict,
            run,
            servers,
            operations,
            faults: self.nemesis.map(|nemesis| nemesis.faults).unwrap_or_default(),
            warnings,
            error: repaired.err().map(|error| error.to_string()),
            history,
        }
    }

    fn workload(&self, run: &str) -> Workload {
        Workload {
            gateways: self.gateways.clone(),
            table: TABLE,
            rows: (0..self.rows).map(|row| format!("{run}-{row}")).collect(),
            ttl_ms: Some(SCRATCH_TTL_MS),
            stale: self.stale,
            clients: self.clients,
            interval: MIN_OPERATION_INTERVAL.max(self.duration * self.clients / MAX_DRILL_OPERATIONS),
            first_value: 1,
            recorder: Arc::default(),
        }
    }

    /// Shows the progress and injects the faults. Returns whether the whole duration has passed, and whether
    /// all nodes came back.
    async fn monitor(
        &mut self,
        recorder: &Recorder,
        interrupt: &mut watch::Receiver<()>,
        say: launcher::Report<'_>,
    ) -> (bool, Result<(), launcher::Error>) {
        let (stop, mut stopped) = watch::channel(false);
        let faults = async {
            let Some(nemesis) = &mut self.nemesis else { return Ok(()) };
            let repaired = nemesis.run(stop.subscribe(), || recorder.moment(), say).await;
            stop.send_replace(true);
            repaired
        };
        let progress = async {
            let mut ticker = interval_at(Instant::now() + PROGRESS_INTERVAL, PROGRESS_INTERVAL);
            loop {
                ticker.tick().await;
                say(&recorder.counts().to_string());
            }
        };
        let timer = async {
            let is_complete = tokio::select! {
                () = sleep(self.duration) => true,
                Ok(()) = interrupt.changed() => {
                    say("interrupted; cleaning up");
                    false
                }
                _ = stopped.changed() => false,
                never = progress => never,
            };
            stop.send_replace(true);
            is_complete
        };
        tokio::join!(timer, faults)
    }
}

fn leftovers(error: &client::Error) -> String {
    format!("rows may be left in table {TABLE}, and expire in a day: {error}")
}

/// Checks that some node answers, and that none refuses this client's reads or writes.
async fn probe(workload: &Workload) -> Result<(), client::Error> {
    // A delete that is applied late must not hit a row of the history.
    let row = format!("{}-probe", workload.rows[0]);
    let key = workload.key(&row);
    let probes = workload.gateways.iter().map(async |gateway| {
        found(gateway.client().get(key).await)?;
        found(gateway.client().delete(key).await)
    });
    let errors: Vec<_> = join_all(probes).await.into_iter().filter_map(Result::err).collect();
    let is_silent = errors.iter().filter(|error| error.status().is_none()).count() == workload.gateways.len();
    errors.into_iter().find(|error| is_silent || !error.is_transient()).map_or(Ok(()), Err)
}

/// Reads every row once more, so that the history shows the loss of its last write.
async fn read_rows(workload: &Workload) -> Result<(), client::Error> {
    let deadline = Instant::now() + FINISH_TIMEOUT;
    let reads = workload.rows.iter().map(|row| {
        retry(workload.gateways.len(), deadline, move |server| {
            workload.ask(Origin { client: 0, server }, row, Op::Get, Condition::Always)
        })
    });
    join_all(reads).await.into_iter().try_for_each(|read| read.map(drop))
}

async fn remove_rows(workload: &Workload) -> Result<(), client::Error> {
    let deadline = Instant::now() + FINISH_TIMEOUT;
    let deletes = workload.rows.iter().map(|row| {
        retry(workload.gateways.len(), deadline, move |server| async move {
            found(workload.gateways[server].client().delete(workload.key(row)).await)
        })
    });
    join_all(deletes).await.into_iter().try_for_each(|deleted| deleted.map(drop))
}

/// Judges on another thread, so that signals still arrive.
async fn judge(recorder: Arc<Recorder>, interrupt: watch::Receiver<()>) -> Verdict {
    let deadline = Instant::now() + JUDGE_TIMEOUT;
    let judge = move || {
        let is_interrupted = || interrupt.has_changed().unwrap_or(false);
        match recorder.judge(&|| is_interrupted() || Instant::now() >= deadline) {
            Verdict::Inconclusive { .. } if is_interrupted() => {
                Verdict::Inconclusive { reason: "the checker was interrupted".into() }
            }
            verdict => verdict,
        }
    };
    let judged = spawn_blocking(judge).await;
    judged.unwrap_or_else(|error| Verdict::Inconclusive { reason: error.to_string() })
}
