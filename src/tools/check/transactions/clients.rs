//! The life of the transaction clients: their start, their work, the last reads, the cleanup and the verdict.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::{TryStreamExt as _, stream};
use quoring_client as client;
use serde_json::json;
use tokio::{
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval},
};

use super::{
    answers::{Answers, on_twins},
    bank::{self, Bank},
    findings::{Findings, Judgement},
    lists::Lists,
    ranges::Ranges,
};
use crate::tools::check::{
    appends::{Transaction, find_anomalies},
    gateway::retry,
    recorder::Counts,
    requests::{Manner, Sender, TransactionWorkload, explain, is_unoffered, transaction},
    ruling::Ruling,
};

/// The number of rows in one request of the last reads, or of the cleanup.
const ROWS_PER_REQUEST: usize = 50;

/// The number of such requests in flight.
const PARALLEL_REQUESTS: usize = 4;

/// Time limit for each of them, with its repeats.
const LAST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The usual number of requests in a round of inserts. A round takes one interval for each.
const REQUESTS_PER_ROUND: u32 = 5;

/// Transaction clients at work. They end when this is dropped.
#[derive(Debug)]
pub struct TransactionClients {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
    /// Why the last reads have failed.
    unread: Option<client::Error>,
}

#[derive(Debug)]
struct Shared {
    sender: Sender,
    bank: Bank,
    lists: Lists,
    answers: Answers,
    ranges: Ranges,
    /// Whether the bank is open, or why the cluster takes no transactions. Unset while that is unknown.
    opened: OnceLock<Result<(), client::Error>>,
    stop: AtomicBool,
}

impl TransactionClients {
    /// Starts the clients, and one more for ranges. Each ends by itself if the cluster lacks what it tests.
    pub fn start(workload: TransactionWorkload) -> Self {
        let shared = Arc::new(Shared {
            ranges: Ranges::new(workload.clone()),
            sender: Sender::new(workload),
            bank: Bank::default(),
            lists: Lists::default(),
            answers: Answers::default(),
            opened: OnceLock::new(),
            stop: false.into(),
        });
        let mut tasks: JoinSet<()> =
            (0..shared.sender.workload.clients).map(|_| run(shared.clone())).collect();
        tasks.spawn(run_ranges(shared.clone()));
        Self { shared, tasks, unread: None }
    }

    /// Returns the numbers of requests so far, without those for ranges.
    pub fn counts(&self) -> Counts {
        *self.shared.sender.counts.lock()
    }

    /// Returns the names of the accounts. [`TransactionWorkload::row`] has their rows.
    pub fn accounts(&self) -> Vec<String> {
        bank::accounts().collect()
    }

    /// Returns the names of all lists so far.
    pub fn lists(&self) -> Vec<String> {
        self.shared.lists.names()
    }

    /// Adds a transaction on the lists that was made elsewhere, such as the read that a backup is.
    pub fn note(&self, transaction: Transaction) {
        self.shared.lists.history.lock().push(transaction);
    }

    /// Waits for the operations in flight. Then reads every row once more, so that a lost write shows.
    pub async fn stop(&mut self) {
        self.shared.stop.store(true, Relaxed);
        std::mem::take(&mut self.tasks).join_all().await;
        let Shared { sender, bank, lists, ranges, opened, .. } = &*self.shared;
        if opened.get() == Some(&Ok(())) {
            let audited = retry(1, Instant::now() + LAST_REQUEST_TIMEOUT, |_| bank.audit(sender)).await;
            let read = in_parts(&lists.names(), |names| lists.read_each(sender, names)).await;
            self.unread = audited.and(read).err();
        }
        if self.unread.is_none() {
            let read = in_parts(&ranges.names(), |names| ranges.rows.read_each(&ranges.sender, names)).await;
            self.unread = read.err();
        }
    }

    /// Deletes the rows of stopped clients.
    pub async fn remove_rows(&self) -> Result<(), client::Error> {
        let Shared { sender: sender @ Sender { workload, .. }, ranges, opened, .. } = &*self.shared;
        if opened.get() != Some(&Ok(())) && ranges.offer.get() != Some(&Ok(())) {
            return Ok(());
        }
        let remove = |names: &[String]| {
            let delete = json!({"op": "delete"});
            let deletes = names.iter().map(|name| workload.item(name, delete.clone()));
            let deletes: Vec<_> = deletes.chain(on_twins(sender, &delete)).collect();
            let client = workload.gateways[rand::random_range(0..workload.gateways.len())].client();
            async move { client.send(transaction(&[], &deletes)).await.map(drop) }
        };
        in_parts(&[self.accounts(), self.lists(), ranges.names()].concat(), remove).await
    }

    /// Judges what stopped clients have seen. The time for that is about linear in their operations.
    pub fn findings(&self) -> Findings {
        let Shared { sender, bank, lists, answers, ranges, opened, .. } = &*self.shared;
        let of_ranges = ranges.findings(self.unread.as_ref());
        let wrong_answer = answers.wrong.get().cloned();
        let (anomalies, wrong_audit) = (find_anomalies(&lists.history.lock()), bank.wrong.get().cloned());
        let doubt = |reason| Judgement::Inconclusive { reason };
        let verdict = match (opened.get(), sender.refusal.get(), &self.unread) {
            _ if !anomalies.is_empty() || wrong_audit.is_some() || wrong_answer.is_some() => {
                Judgement::Violation
            }
            _ if of_ranges.verdict == Ruling::Violation => Judgement::Violation,
            (Some(Err(error)), ..) => Judgement::Unchecked { reason: explain(error) },
            (_, Some(refusal), _) => doubt(format!("a node refused a transaction: {refusal}")),
            (None, ..) => doubt("no transaction was acknowledged".into()),
            (.., Some(error)) => {
                doubt(format!("the transactions' rows could not be read at the end: {error}"))
            }
            _ => match &of_ranges.verdict {
                Ruling::Inconclusive { reason } => doubt(reason.clone()),
                _ => Judgement::Serializable,
            },
        };
        let warning = sender.oddity.get().filter(|_| !matches!(verdict, Judgement::Unchecked { .. }));
        let warning = warning.map(|error| format!("a transaction failed unexpectedly: {error}"));
        Findings {
            warning: warning.or_else(|| of_ranges.verdict.warning("ranges", &ranges.sender)),
            ranges: of_ranges,
            verdict,
            operations: self.counts(),
            transfers: bank.transfers.load(Relaxed),
            audits: bank.audits.load(Relaxed),
            anomalies,
            wrong_audit,
            wrong_answer,
        }
    }
}

async fn run(shared: Arc<Shared>) {
    let Shared { sender, bank, lists, answers, opened, stop, .. } = &*shared;
    let mut ticker = interval(sender.workload.interval);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !stop.load(Relaxed) {
        ticker.tick().await;
        let manner = Manner::random();
        match (opened.get(), rand::random_range(0..9)) {
            (None, _) => {
                let answer = bank.open(sender).await;
                if answer.as_ref().err().is_none_or(is_unoffered) {
                    opened.get_or_init(|| answer);
                }
            }
            (Some(Err(_)), _) => return,
            (_, 0) => drop(bank.audit(sender).await),
            (_, 1 | 2) => bank.transfer(sender, manner).await,
            (_, 3) => Box::pin(answers.step(sender, manner)).await,
            _ => lists.step(sender, manner).await,
        }
    }
}

async fn run_ranges(shared: Arc<Shared>) {
    let Shared { ranges, stop, .. } = &*shared;
    let mut ticker = interval(ranges.sender.workload.interval * REQUESTS_PER_ROUND);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !stop.load(Relaxed) && !matches!(ranges.offer.get(), Some(Err(_))) {
        ticker.tick().await;
        ranges.round().await;
    }
}

/// Sends a request for each part of many rows, until it succeeds or its time is over.
async fn in_parts<'a, F: Future<Output = Result<(), client::Error>>>(
    names: &'a [String],
    send: impl Fn(&'a [String]) -> F,
) -> Result<(), client::Error> {
    let send = &send;
    let persist = |part| retry(1, Instant::now() + LAST_REQUEST_TIMEOUT, move |_| send(part));
    stream::iter(names.chunks(ROWS_PER_REQUEST).map(Ok))
        .try_for_each_concurrent(PARALLEL_REQUESTS, persist)
        .await
}
