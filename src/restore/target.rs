//! The cluster that a restore writes to: its requests are pipelined, and repeated through failures of nodes.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

use crate::{
    backup,
    client::{self, Client},
};

/// The size at which a request is sent, bytes.
pub(super) const REQUEST_BYTES: usize = 256 << 10;
/// The most requests under way: enough to keep a shard's log busy.
const MAX_RESTORE_REQUESTS: usize = 8;
/// How long a request is repeated: several elections, or the start of a node.
const RESTORE_RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// The same before the cluster has answered at all, as the address may be wrong.
const FIRST_CONTACT_TIMEOUT: Duration = Duration::from_secs(5);
const RESTORE_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Why a restore has stopped.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The backup cannot be read.
    #[error(transparent)]
    Backup(#[from] backup::Error),
    /// The cluster has refused a request.
    #[error(transparent)]
    Refused(client::Error),
    /// The cluster has not answered for too long.
    #[error("{0}; when the cluster runs, run this command again")]
    Unavailable(client::Error),
}

/// A cluster; cheap to clone.
#[derive(Clone)]
pub struct Target {
    connect: Arc<dyn Fn(usize) -> Client + Send + Sync>,
    /// The number of the node that answered last.
    node: Arc<AtomicUsize>,
}

impl Target {
    /// Waits for a cluster to answer. `connect` is called for each attempt; the next number asks for another
    /// node.
    pub async fn reach(connect: impl Fn(usize) -> Client + Send + Sync + 'static) -> Result<Self, Error> {
        let target = Self { connect: Arc::new(connect), node: Arc::default() };
        target.repeat(FIRST_CONTACT_TIMEOUT, |client| async move { client.healthy().await }).await?;
        Ok(target)
    }

    /// Makes a call that is safe to repeat.
    pub(super) async fn call<T, F>(self, call: impl Fn(Client) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, client::Error>>,
    {
        self.repeat(RESTORE_RETRY_TIMEOUT, call).await
    }

    async fn repeat<T, F>(&self, within: Duration, call: impl Fn(Client) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, client::Error>>,
    {
        let (deadline, mut node) = (Instant::now() + within, self.node.load(Relaxed));
        let may_pass = |status: http::StatusCode| matches!(status.as_u16(), 408 | 429 | 503 | 504);
        loop {
            match call((self.connect)(node)).await {
                Ok(reply) => {
                    self.node.store(node, Relaxed);
                    return Ok(reply);
                }
                Err(error) if !error.status().is_none_or(may_pass) => return Err(Error::Refused(error)),
                Err(error) if Instant::now() >= deadline => return Err(Error::Unavailable(error)),
                Err(_) => node += 1,
            }
            sleep(RESTORE_RETRY_PAUSE).await;
        }
    }
}

/// Requests under way, oldest first. Dropping it cancels them.
#[derive(Default)]
pub(super) struct Pipeline {
    requests: VecDeque<JoinHandle<Result<u64, Error>>>,
    /// All items before this number are committed.
    pub(super) done: u64,
}

impl Pipeline {
    /// Starts the request whose items end at the number `end`.
    pub(super) async fn push<T>(
        &mut self,
        end: u64,
        request: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Result<(), Error> {
        self.requests.push_back(tokio::spawn(async move { request.await.map(|_| end) }));
        self.drain(MAX_RESTORE_REQUESTS - 1).await
    }

    /// Waits until at most `left` requests are under way.
    pub(super) async fn drain(&mut self, left: usize) -> Result<(), Error> {
        while self.requests.len() > left {
            self.done = (&mut self.requests[0]).await.expect("a request does not panic")?;
            self.requests.pop_front();
        }
        Ok(())
    }
}

impl Drop for Pipeline {
    fn drop(&mut self) {
        self.requests.iter().for_each(JoinHandle::abort);
    }
}
