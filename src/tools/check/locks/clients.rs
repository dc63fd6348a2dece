//! The life of the lock holders: their start, the last read, the cleanup and the verdict.

use std::{
    fmt,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use http::Method;
use quoring_client as client;
use serde::Serialize;
use tokio::{task::JoinSet, time::Instant};

use super::{
    holders::{GUARDED, Holders},
    judge::{Anomaly, find_anomalies},
};
use crate::tools::check::{
    gateway::{found, retry},
    recorder::Counts,
    requests::TransactionWorkload,
    ruling::Ruling,
};

/// Time limit for the last read, and again for the cleanup.
const LAST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Clients that contend for one lock. They end when this is dropped.
#[derive(Debug)]
pub struct LockClients {
    holders: Arc<Holders>,
    tasks: JoinSet<()>,
    /// Why the last read has failed.
    unread: Option<client::Error>,
}

/// What the lock holders have found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Findings {
    /// The judgement.
    #[serde(flatten)]
    pub verdict: Ruling,
    /// The numbers of requests.
    pub operations: Counts,
    /// The number of acknowledged updates.
    pub updates: u64,
    /// The number of updates that were refused, because their holder had lost the lock.
    pub fenced: u64,
    /// What is wrong.
    pub anomalies: Vec<Anomaly>,
    /// The first error that neither a fault nor a node explains, such as a proxy's.
    #[serde(skip)]
    pub warning: Option<String>,
}

impl LockClients {
    /// Starts the clients, whose lock is named `TABLE/PREFIX`. They end by themselves if the cluster offers
    /// no locks.
    pub fn start(workload: TransactionWorkload) -> Self {
        let holders = Arc::new(Holders::new(workload));
        let tasks = (0..holders.sender.workload.clients).map(|_| run(holders.clone())).collect();
        Self { holders, tasks, unread: None }
    }

    /// Ends all pauses, and waits for the turns in flight. Then reads the value, so that a lost update shows.
    pub async fn stop(&mut self) {
        let holders = &*self.holders;
        holders.stop.cancel();
        std::mem::take(&mut self.tasks).join_all().await;
        if holders.offer.get() == Some(&Ok(())) {
            match retry(1, Instant::now() + LAST_REQUEST_TIMEOUT, |_| holders.read()).await {
                Ok(read) => holders.history.lock().last_read = Some(read),
                Err(error) => self.unread = Some(error),
            }
        }
    }

    /// Deletes the row of stopped clients.
    pub async fn remove_rows(&self) -> Result<(), client::Error> {
        if self.holders.offer.get() != Some(&Ok(())) {
            return Ok(());
        }
        let workload = &self.holders.sender.workload;
        let remove = |server: usize| async move {
            found(workload.gateways[server].client().send(workload.plain(Method::DELETE, GUARDED, "")).await)
        };
        retry(workload.gateways.len(), Instant::now() + LAST_REQUEST_TIMEOUT, remove).await.map(drop)
    }

    /// Judges what stopped clients have seen.
    pub fn findings(&self) -> Findings {
        let Holders { sender, history, offer, updates, fenced, .. } = &*self.holders;
        let anomalies = find_anomalies(&history.lock());
        let (updates, fenced) = (updates.load(Relaxed), fenced.load(Relaxed));
        let doubt = match &self.unread {
            _ if updates == 0 => Some("no update under a lock was acknowledged".to_owned()),
            unread => {
                unread.as_ref().map(|error| format!("the value under the lock could not be read: {error}"))
            }
        };
        let verdict = Ruling::new(!anomalies.is_empty(), offer.get(), sender, doubt);
        let (operations, warning) = (*sender.counts.lock(), verdict.warning("locks", sender));
        Findings { verdict, operations, updates, fenced, anomalies, warning }
    }
}

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { verdict, operations, updates, fenced, anomalies, .. } = self;
        verdict.describe(f, "locks", &format!("{operations}; {updates} updates, {fenced} fenced"), anomalies)
    }
}

async fn run(holders: Arc<Holders>) {
    while !holders.stop.is_cancelled() && !matches!(holders.offer.get(), Some(Err(_))) {
        holders.turn().await;
        holders.pause(holders.sender.workload.interval).await;
    }
}
