//! A cell that exists for as long as its process does.

use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use quoring_api::command::{Condition, KV_COLUMN, KV_TABLE, Version};
use tokio::{
    sync::{oneshot, watch},
    task::JoinHandle,
    time::sleep,
};

use super::{
    Client, Error, KeptLease, Key, PutOptions, home::Home, kept_lease::Status, retry::LONGEST_PAUSE,
};

/// A cell under a lease of its own, from [`Client::register`]. Once it is dropped, a task removes the cell,
/// provided that the runtime goes on.
#[derive(Debug)]
#[must_use = "a registration ends when it is dropped"]
pub struct Registration {
    client: Client,
    home: Home,
    state: watch::Receiver<State>,
    /// Dropping it tells the task to end.
    open: oneshot::Sender<()>,
    task: JoinHandle<Result<(), Error>>,
}

#[derive(Debug)]
struct State {
    is_written: bool,
    lease: String,
    /// It runs out by the clock, also while no task runs.
    status: watch::Receiver<Status>,
}

impl State {
    fn new(lease: &KeptLease) -> Self {
        Self { is_written: false, lease: lease.id().to_owned(), status: lease.status.clone() }
    }
}

/// # Registering a service
impl Client {
    /// Writes a cell under a lease that renews itself. If this process dies, the cell goes after `ttl`. If
    /// the lease ends or the cell is deleted while the process lives, the cell is written again. A value
    /// that another client writes there stays until it is gone.
    pub async fn register(&self, key: Key<'_>, value: Bytes, ttl: Duration) -> Result<Registration, Error> {
        let names = match key {
            Key::Flat(key) => [KV_TABLE, key, KV_COLUMN],
            Key::Cell { table, row, column } => [table, row, column],
        };
        let mut lease = self.keep_lease(ttl).await?;
        let (sender, state) = watch::channel(State::new(&lease));
        let entry = Entry { client: self.detached(), names: names.map(str::to_owned), value, state: sender };
        let version = entry.put(&lease, None).await?;
        let (open, closed) = oneshot::channel();
        let task = tokio::spawn(async move {
            tokio::select! {
                _ = closed => {}
                () = entry.keep(&mut lease, version) => {}
            }
            lease.revoke().await
        });
        Ok(Registration { client: self.detached(), home: Home::here(), state, open, task })
    }
}

impl Registration {
    /// Returns whether the cell is known to be there, with this value.
    pub fn is_registered(&self) -> bool {
        let state = self.state.borrow();
        state.is_written && state.status.borrow().lost().is_none()
    }

    /// Removes the cell by revoking its lease, and waits for the cluster's answer.
    pub async fn close(self) -> Result<(), Error> {
        if self.home.is_inherited() {
            return Err(Error::inherited(self.client.server()));
        }
        drop(self.open);
        // The task's runtime may have ended, or stand still.
        if self.home.is_other_runtime() {
            let lease = self.state.borrow().lease.clone();
            return self.client.end_lease(&lease).await;
        }
        // Only the end of the runtime cancels the task, and the lease expires then.
        self.task.await.unwrap_or(Ok(()))
    }
}

struct Entry {
    client: Client,
    names: [String; 3],
    value: Bytes,
    state: watch::Sender<State>,
}

impl Entry {
    fn key(&self) -> Key<'_> {
        let [table, row, column] = &self.names;
        Key::cell(table, row, column)
    }

    fn set_written(&self, is_written: bool) {
        self.state.send_modify(|state| state.is_written = is_written);
    }

    async fn put(&self, lease: &KeptLease, condition: Option<Condition>) -> Result<Version, Error> {
        let options = PutOptions { condition, ..PutOptions::default() };
        let version = self.client.put_leased(self.key(), self.value.clone(), lease.id(), &options).await?;
        self.set_written(true);
        Ok(version)
    }

    async fn keep(&self, lease: &mut KeptLease, version: Version) {
        // The lease that has written the cell, and the version that it wrote.
        let mut written = (lease.id().to_owned(), version);
        loop {
            let failure = tokio::select! {
                biased;
                _ = lease.lost() => None,
                Err(error) = self.keep_with(lease, &mut written) => Some(error),
            };
            self.set_written(false);
            if let Some(error) = failure.filter(|error| !error.is_gone()) {
                tracing::warn!("the registration of {:?} has failed, and goes on: {error}", self.names[1]);
                sleep(LONGEST_PAUSE).await;
                continue;
            }
            while let Err(error) = lease.recover().await {
                tracing::warn!("the registration of {:?} lacks a lease: {error}", self.names[1]);
                sleep(LONGEST_PAUSE).await;
            }
            self.state.send_replace(State::new(lease));
        }
    }

    /// Gives the cell to a new lease, unless it has another client's value. The cell may still belong to the
    /// lease that has ended, and would go with it. Returns the version that was written, or 0.
    async fn take_back(&self, lease: &KeptLease) -> Result<Version, Error> {
        let condition = match self.client.get(self.key()).await {
            Ok(found) if found.bytes != self.value => return Ok(0),
            Ok(found) => Some(Condition::VersionIn(vec![found.version])),
            Err(error) if error.is_not_found() => Some(Condition::Absent),
            Err(error) if error.status() == Some(StatusCode::FORBIDDEN) => None,
            Err(error) => return Err(error),
        };
        self.put(lease, condition).await
    }

    /// Keeps the cell in place with one lease, until a request fails.
    async fn keep_with(&self, lease: &KeptLease, written: &mut (String, Version)) -> Result<(), Error> {
        if written.0 != lease.id() {
            *written = (lease.id().to_owned(), self.take_back(lease).await?);
        }
        // No cell has the version 0, so the first answer comes at once.
        let mut known = 0;
        loop {
            match self.client.wait_for(self.key(), Some(known), Duration::MAX).await {
                Ok(None) => {}
                Ok(Some(found)) => {
                    known = found.version;
                    self.set_written(known == written.1 || found.bytes == self.value);
                }
                Err(error) if error.is_not_found() => {
                    self.set_written(false);
                    match self.put(lease, Some(Condition::Absent)).await {
                        Ok(version) => (known, written.1) = (version, version),
                        Err(error) if error.is_precondition_failed() => {}
                        Err(error) => return Err(error),
                    }
                }
                // A token may write the cell and not read it. The lease alone keeps the cell then.
                Err(error) if error.status() == Some(StatusCode::FORBIDDEN) => {
                    self.set_written(true);
                    return std::future::pending().await;
                }
                Err(error) => return Err(error),
            }
        }
    }
}
