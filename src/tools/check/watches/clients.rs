//! The life of the writers and watchers: their start, the last read, the cleanup and the verdict.

use std::{fmt, sync::Arc, time::Duration};

use http::Method;
use quoring_api::bodies::data::Rows;
use quoring_client as client;
use serde::Serialize;
use serde_json::json;
use tokio::{
    sync::OnceCell,
    task::JoinSet,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

use super::{
    follower::{Follower, Way, get, watch_path},
    history::{Anomaly, History, Item, Rule, Start},
    judge::find_anomalies,
    writers::{Writers, on_all_cells, read_data},
};
use crate::tools::check::{
    gateway::{Gateway, found, retry},
    recorder::Counts,
    requests::{Manner, Sender, TransactionWorkload, transaction},
    ruling::{Offer, Ruling, withheld},
};

/// Time limit for the last read, and again for the cleanup.
const LAST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The age from which a position may be lost, in microseconds: ten minutes, less a margin for its way.
const POSITION_LIFETIME: u64 = 9 * 60 * 1_000_000;

/// The name of a row that no watcher selects. It shows whether the caller may list its rows.
const PROBE: &str = "watch-probe";

/// Writers and watchers at work. They end when this is dropped.
#[derive(Debug)]
pub struct WatchClients {
    shared: Arc<Shared>,
    writers: JoinSet<()>,
    followers: JoinSet<Option<Follower>>,
    history: History,
    /// Why the end of the run proves too little.
    doubt: Option<String>,
}

#[derive(Debug)]
struct Shared {
    sender: Sender,
    writers: Writers,
    offer: OnceCell<Offer>,
    stop_writing: CancellationToken,
    stop_watching: CancellationToken,
}

/// What the watchers have found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Findings {
    /// The judgement.
    #[serde(flatten)]
    pub verdict: Ruling,
    /// The numbers of requests other than streams.
    pub operations: Counts,
    /// The number of changes that watchers got.
    pub events: usize,
    /// The number of streams that have reached `synced`.
    pub streams: usize,
    /// What is wrong.
    pub anomalies: Vec<Anomaly>,
    /// The first error that neither a fault nor a node explains, such as a proxy's.
    #[serde(skip)]
    pub warning: Option<String>,
}

impl WatchClients {
    /// Starts the workload's clients as writers, and one watcher that polls. Two more read streams, if all
    /// gateways [have them](Gateway::with_streams). All end by themselves if the cluster offers no watches.
    pub fn start(workload: TransactionWorkload) -> Self {
        let mut ways = vec![Way::Poll];
        if workload.gateways.iter().all(Gateway::has_streams) {
            ways.extend([Way::Stream(Start::Now), Way::Stream(Start::Snapshot)]);
        }
        let shared = Arc::new(Shared {
            sender: Sender::new(workload),
            writers: Writers::default(),
            offer: OnceCell::new(),
            stop_writing: CancellationToken::new(),
            stop_watching: CancellationToken::new(),
        });
        let writers = (0..shared.sender.workload.clients).map(|_| write(shared.clone())).collect();
        let followers = ways.into_iter().map(|way| follow(shared.clone(), way)).collect();
        let history = History { position_lifetime: Some(POSITION_LIFETIME), ..History::default() };
        Self { shared, writers, followers, history, doubt: None }
    }

    /// Waits for the writes in flight, and reads the rows. Then lets each watcher catch up.
    pub async fn stop(&mut self) {
        let Shared { sender, writers, offer, stop_writing, stop_watching } = &*self.shared;
        stop_writing.cancel();
        std::mem::take(&mut self.writers).join_all().await;
        self.history.writes.append(&mut writers.history.lock());
        if offer.get() == Some(&Ok(())) {
            match retry(1, Instant::now() + LAST_REQUEST_TIMEOUT, |_| read_data(sender)).await {
                Ok(data) => self.history.data = Some(data),
                Err(error) => self.doubt = Some(format!("the watched rows could not be read: {error}")),
            }
        }
        stop_watching.cancel();
        for follower in std::mem::take(&mut self.followers).join_all().await.into_iter().flatten() {
            let Follower { watcher, doubt, .. } = follower;
            if let Some(doubt) = doubt {
                self.doubt.get_or_insert(format!("{} has not caught up: {doubt}", watcher.name));
            }
            self.history.watchers.push(watcher);
        }
    }

    /// Deletes the rows of stopped clients.
    pub async fn remove_rows(&self) -> Result<(), client::Error> {
        let Shared { sender, offer, .. } = &*self.shared;
        if offer.get() != Some(&Ok(())) {
            return Ok(());
        }
        let mut deletes = on_all_cells(sender, "delete");
        deletes.push(sender.workload.item(PROBE, json!({"op": "delete"})));
        let (gateways, request) = (&sender.workload.gateways, &transaction(&[], &deletes));
        let remove = |server: usize| async move { gateways[server].client().send(request.clone()).await };
        retry(gateways.len(), Instant::now() + LAST_REQUEST_TIMEOUT, remove).await.map(drop)
    }

    /// Judges what stopped clients have seen.
    pub fn findings(&self) -> Findings {
        let Shared { sender, offer, .. } = &*self.shared;
        let anomalies = find_anomalies(&self.history);
        let items = || self.history.watchers.iter().flat_map(|watcher| &watcher.items);
        let events = items().filter(|(_, item)| matches!(item, Item::Change(_))).count();
        let streams = items().filter(|(_, item)| *item == Item::Synced).count();
        // What others do to the cluster can justify a reset, and the check does not see that.
        let is_broken = anomalies.iter().any(|anomaly| anomaly.rule != Rule::NeedlessReset);
        let reset = "a watcher was reset, which only a restore, a recovery, a change of time or of rights, \
                     or bulk writes to watched tables may cause";
        let doubts = [
            (!anomalies.is_empty()).then(|| reset.to_owned()),
            offer.get().is_none().then(|| "no watch was answered".to_owned()),
            self.doubt.clone(),
        ];
        let verdict = Ruling::new(is_broken, offer.get(), sender, doubts.into_iter().flatten().next());
        let (operations, warning) = (*sender.counts.lock(), verdict.warning("watches", sender));
        Findings { verdict, operations, events, streams, anomalies, warning }
    }
}

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { verdict, operations, events, streams, anomalies, .. } = self;
        verdict.describe(
            f,
            "watches",
            &format!("{operations}; {events} events, {streams} streams"),
            anomalies,
        )
    }
}

async fn write(shared: Arc<Shared>) {
    let Shared { sender, writers, stop_writing, .. } = &*shared;
    if !is_offered(&shared).await {
        return;
    }
    loop {
        Box::pin(writers.step(sender)).await;
        if stop_writing.run_until_cancelled(sleep(sender.workload.interval)).await.is_none() {
            return;
        }
    }
}

async fn follow(shared: Arc<Shared>, way: Way) -> Option<Follower> {
    if !is_offered(&shared).await {
        return None;
    }
    Some(Follower::run(&shared.sender, way, &shared.stop_watching).await)
}

/// Waits until a node has told whether this caller can watch, or the run ends.
async fn is_offered(shared: &Shared) -> bool {
    let Shared { sender, offer, stop_writing, .. } = shared;
    loop {
        // One task asks at a time, and none of those that wait for it may prolong the run.
        let attempt = || async move {
            if stop_writing.is_cancelled() {
                return Err(());
            }
            match Box::pin(probe(sender)).await {
                Ok(offer) => Ok(offer),
                Err(error) => withheld(&error).map(Err).ok_or(()),
            }
        };
        match offer.get_or_try_init(attempt).await {
            Ok(offer) => return offer.is_ok(),
            Err(()) if stop_writing.is_cancelled() => return false,
            Err(()) => sleep(sender.workload.interval).await,
        }
    }
}

/// Asks for a position, and lists a new row. A watch silently leaves out the rows that a list does.
async fn probe(sender: &Sender) -> Result<Offer, client::Error> {
    let workload = &sender.workload;
    let list = get(&format!("/data/{}?order=name&prefix={}", workload.table, workload.row(PROBE)));
    sender.send(get(&watch_path(workload)), Manner::Read, &[]).await.answer?;
    // A caller who may not list must write nothing. The table need not exist yet.
    found(sender.send(list.clone(), Manner::Read, &[404]).await.answer)?;
    let put = workload.write(PROBE, json!({"op": "put", "value": "0"}));
    sender.send(transaction(&[], &[put]), Manner::Unkeyed, &[]).await.answer?;
    let listed = sender.send(list, Manner::Read, &[]).await.answer?;
    if serde_json::from_slice(&listed.body).is_ok_and(|page: Rows| !page.rows.is_empty()) {
        return Ok(Ok(()));
    }
    sender.send(workload.plain(Method::DELETE, PROBE, ""), Manner::Unkeyed, &[404]).await;
    Ok(Err(format!("the caller cannot list its rows of table {}", workload.table)))
}
