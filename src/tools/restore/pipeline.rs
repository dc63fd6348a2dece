//! The requests of a restore that are under way.

use std::collections::VecDeque;

use quoring_client::TargetError;
use tokio::task::JoinHandle;

use crate::runtime::{backup, tasks::spawn};

/// The size at which a request is sent, bytes.
pub(super) const REQUEST_BYTES: usize = 256 << 10;
/// The most requests under way: enough to keep a shard's log busy.
const MAX_RESTORE_REQUESTS: usize = 8;

/// Why a restore has stopped.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The backup cannot be read.
    #[error(transparent)]
    Backup(#[from] backup::Error),
    /// A request has failed.
    #[error(transparent)]
    Cluster(#[from] TargetError),
}

/// Requests under way, oldest first. Dropping it cancels them.
#[derive(Default)]
pub(super) struct Pipeline {
    requests: VecDeque<JoinHandle<Result<u64, TargetError>>>,
    /// All items before this number are committed.
    pub(super) done: u64,
}

impl Pipeline {
    /// Starts the request whose items end at the number `end`.
    pub(super) async fn push<T>(
        &mut self,
        end: u64,
        request: impl Future<Output = Result<T, TargetError>> + Send + 'static,
    ) -> Result<(), Error> {
        self.requests.push_back(spawn(async move { request.await.map(|_| end) }));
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
