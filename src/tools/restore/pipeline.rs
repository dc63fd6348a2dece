//! The requests of a restore that are under way.

use std::{collections::VecDeque, time::Duration};

use quoring_client::TargetError;
use tokio::{task::JoinHandle, time::Instant};

use crate::runtime::{backup, tasks::spawn};

/// The size at which a request is sent, bytes.
pub(super) const REQUEST_BYTES: usize = 256 << 10;
/// The most requests under way: enough to keep a shard's log busy.
const MAX_RESTORE_REQUESTS: usize = 8;
/// A pipeline grows with each request that is faster than this, and is halved otherwise. On a slow link, the
/// requests of several full pipelines would time out.
const QUICK_RESTORE_REQUEST: Duration = Duration::from_secs(2);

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
    requests: VecDeque<JoinHandle<Result<(u64, Duration), Error>>>,
    /// The requests that stay under way while the next one is made.
    depth: usize,
    /// All items before this number are committed.
    pub(super) done: u64,
}

impl Pipeline {
    /// Starts the request whose items end at the number `end`.
    pub(super) async fn push<T, E: Into<Error>>(
        &mut self,
        end: u64,
        request: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> Result<(), Error> {
        let began = Instant::now();
        self.requests.push_back(spawn(async move {
            request.await.map(|_| (end, began.elapsed())).map_err(Into::into)
        }));
        self.drain(self.depth.max(1)).await
    }

    /// Waits until at most `left` requests are under way.
    pub(super) async fn drain(&mut self, left: usize) -> Result<(), Error> {
        while self.requests.len() > left {
            let (end, took) = (&mut self.requests[0]).await.expect("a request does not panic")?;
            let depth = if took < QUICK_RESTORE_REQUEST { self.depth + 1 } else { self.depth / 2 };
            (self.done, self.depth) = (end, depth.min(MAX_RESTORE_REQUESTS - 1));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_quick_requests_fill_the_pipeline() {
        let mut pipeline = Pipeline::default();
        for (seconds, under_way) in [(1, MAX_RESTORE_REQUESTS - 1), (3, 1)] {
            for end in 0..20 {
                let request = async move {
                    tokio::time::sleep(Duration::from_secs(seconds)).await;
                    Ok::<_, Error>(())
                };
                pipeline.push(end, request).await.unwrap();
            }
            assert_eq!(pipeline.requests.len(), under_way);
        }
    }
}
