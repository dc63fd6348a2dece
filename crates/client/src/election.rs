//! Elections: leading while a lock is held, and following who holds it.

use std::{sync::Arc, time::Duration};

use quoring_api::bodies::leases::Lock;
use tokio::time::{Instant, sleep, sleep_until};

use super::{Client, Error, LockGuard, retry::LONGEST_PAUSE};

tokio::task_local! {
    /// The locks of the campaigns whose functions enclose the running code.
    static LED: Vec<Arc<LockGuard>>;
}

/// The holders of a lock, from [`Client::observe`].
#[derive(Debug)]
#[must_use = "an observer asks nothing until it is asked for a holder"]
pub struct Observer {
    client: Client,
    name: String,
    /// The token that was returned last, if anything was.
    known: Option<Option<u64>>,
}

/// # Elections
impl Client {
    /// Runs `lead` whenever this client holds the lock, until `lead` returns while the lock is held.
    /// Observers see `text`.
    ///
    /// If the lock is lost, the future of `lead` is dropped, and the client joins the queue again. So it does
    /// if `lead` fails because of that loss or of an outage. Any other error ends the campaign.
    ///
    /// ```no_run
    /// # use quoring_client::{BatchOp, Client, Error, Key, Transaction};
    /// # use std::time::Duration;
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// let count = Transaction::new().then(BatchOp::add(Key::Flat("runs"), 1));
    /// client.campaign("jobs", "10.0.0.7:80", Duration::from_secs(10), |held| {
    ///     let count = &count;
    ///     async move { held.transact(count).await.map(drop) }
    /// })
    /// .await
    /// # }
    /// ```
    pub async fn campaign<T, F>(
        &self,
        name: &str,
        text: &str,
        ttl: Duration,
        mut lead: impl FnMut(Arc<LockGuard>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let is_passing = |error: &Error| error.is_gone() || error.is_passing();
        let mut has_connected = false;
        loop {
            let guard = match self.lock(name, text, ttl).await {
                Ok(guard) => Arc::new(guard),
                // A 409 says that somebody has removed the lease from the queue, unless there are no leases.
                // A cluster that has never answered may have another address.
                Err(error)
                    if error.is_gone()
                        || (has_connected && error.is_passing())
                        || (error.is_refused() && self.list_leases().next().await.is_ok()) =>
                {
                    has_connected = true;
                    sleep(LONGEST_PAUSE).await;
                    continue;
                }
                Err(error) => return Err(error),
            };
            has_connected = true;
            let began = Instant::now();
            let mut led = LED.try_with(Vec::clone).unwrap_or_default();
            led.push(Arc::clone(&guard));
            let result = tokio::select! {
                biased;
                _ = guard.lost() => None,
                result = LED.scope(led, lead(Arc::clone(&guard))) => Some(result),
            };
            // `lead` may have blocked its thread until the lock was lost.
            let mut result = result.filter(|_| !guard.lease().is_lost());
            // A loss may reach `lead` first and as any error, such as the 412 of `if_held`.
            if matches!(&result, Some(Err(error)) if !is_passing(error)) {
                let holder = guard.client.show_lock(name).await;
                if holder.map_or_else(|error| error.is_not_found(), |holder| holder.token != guard.token()) {
                    result = None;
                }
            }
            // `lead` may have kept the guard. If this request fails, the lease ends with that guard.
            let _ = guard.lease().end().await;
            if let Some(result) = result.filter(|result| !result.as_ref().is_err_and(is_passing)) {
                return result;
            }
            sleep_until(began + LONGEST_PAUSE).await;
        }
    }

    /// Returns whether the caller is part of a campaign's function that runs under this lock.
    ///
    /// A plain guard allows no such verdict. For example, it may have moved to another task, or belong to
    /// another branch of a `join!`, and the caller then gets the lock in its turn.
    pub(super) fn leads(&self, name: &str) -> bool {
        let is_own =
            |guard: &Arc<LockGuard>| guard.name() == name && guard.client.servers() == self.servers();
        LED.try_with(|led| led.iter().any(is_own)).unwrap_or(false)
    }

    /// Follows an election.
    pub fn observe(&self, name: &str) -> Observer {
        Observer { client: self.detached(), name: name.to_owned(), known: None }
    }
}

impl Observer {
    /// Returns the present holder at first, and then waits for each next one. `None` stands for a free lock.
    /// Holders may be skipped. The call waits through outages, and is safe to cancel.
    pub async fn next(&mut self) -> Result<Option<Lock>, Error> {
        loop {
            let wait = if self.known.is_some() { Duration::MAX } else { Duration::ZERO };
            let holder = self.client.observe_lock(&self.name, self.known.flatten(), wait).await?;
            let token = holder.as_ref().map(|holder| holder.token);
            if self.known.replace(token) != Some(token) {
                return Ok(holder);
            }
        }
    }
}
