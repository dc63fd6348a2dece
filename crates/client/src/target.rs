//! The cluster of a long job: its requests are repeated through failures of nodes, and through 429.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use http::StatusCode;
use quoring_api::error::Outcome;
use tokio::time::{Instant, sleep};

use super::{Client, Error};

/// How long a request is repeated: several elections, or the start of a node.
const JOB_RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// The same before the cluster has answered at all, as the address may be wrong.
const FIRST_CONTACT_TIMEOUT: Duration = Duration::from_secs(5);
/// The same with the waits that 429 asks for: as long as a cluster remembers an `Idempotency-Key`.
const JOB_THROTTLED_TIMEOUT: Duration = Duration::from_secs(600);
const JOB_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Why a request is no longer repeated.
#[derive(Debug, thiserror::Error)]
pub enum TargetError {
    /// The cluster has refused it.
    #[error(transparent)]
    Refused(Error),
    /// The cluster has not answered for too long.
    #[error("{0}; when the cluster runs, run this command again")]
    Unavailable(Error),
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
    pub async fn reach(
        connect: impl Fn(usize) -> Client + Send + Sync + 'static,
    ) -> Result<Self, TargetError> {
        let target = Self { connect: Arc::new(connect), node: Arc::default() };
        target.repeat(FIRST_CONTACT_TIMEOUT, |client| async move { client.healthy().await }).await?;
        Ok(target)
    }

    /// Waits for one of a client's servers to answer.
    pub async fn of(client: Client) -> Result<Self, TargetError> {
        Self::reach(move |_| client.clone()).await
    }

    /// Returns a client of the node that answered last, for a single attempt.
    pub fn client(&self) -> Client {
        (self.connect)(self.node.load(Relaxed))
    }

    /// Makes a call that is safe to repeat.
    pub async fn call<T, F>(self, call: impl Fn(Client) -> F) -> Result<T, TargetError>
    where
        F: Future<Output = Result<T, Error>>,
    {
        self.repeat(JOB_RETRY_TIMEOUT, call).await
    }

    async fn repeat<T, F>(&self, mut within: Duration, call: impl Fn(Client) -> F) -> Result<T, TargetError>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let (began, first) = (Instant::now(), self.node.load(Relaxed));
        let (mut node, mut has_warned, mut outcome) = (first, false, Outcome::None);
        // Only Consul's API answers 500, and it does so in place of the others.
        let may_pass = |status: StatusCode| matches!(status.as_u16(), 408 | 429 | 500 | 503 | 504);
        loop {
            let client = (self.connect)(node);
            // One node that hangs may use up all the time.
            let has_tried_all = node + 1 - first >= client.servers().len();
            let error = match call(client.clone()).await {
                Ok(reply) => {
                    self.node.store(node, Relaxed);
                    return Ok(reply);
                }
                Err(error) => error,
            };
            if error.outcome() == Outcome::Unknown {
                outcome = Outcome::Unknown;
            }
            let error = error.with_outcome(outcome);
            if !error.status().is_none_or(may_pass) || error.is_refused_by_proxy() {
                return Err(TargetError::Refused(error));
            }
            let asked = error.retry_after().filter(|_| error.status() == Some(StatusCode::TOO_MANY_REQUESTS));
            let asked = asked.unwrap_or_default().min(JOB_RETRY_TIMEOUT);
            within = JOB_THROTTLED_TIMEOUT.min(within + asked);
            if began.elapsed() >= within && has_tried_all {
                return Err(TargetError::Unavailable(error));
            }
            if began.elapsed() + asked > 2 * FIRST_CONTACT_TIMEOUT && !has_warned {
                tracing::warn!("still trying: {error}");
                has_warned = true;
            }
            client.pass_over(error.server());
            node += 1;
            sleep(asked.max(JOB_RETRY_PAUSE)).await;
        }
    }
}
