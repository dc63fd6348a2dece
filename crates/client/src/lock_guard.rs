//! A lock that is held for as long as a value lives.

use std::time::Duration;

use quoring_api::bodies::leases::LockAnswer;

use super::{Client, Error, KeptLease, Lost};

/// A lock with a lease of its own, from [`Client::lock`]. Dropping it revokes the lease, and so releases the
/// lock.
///
/// A holder can lose the lock without knowing. Write by [`LockGuard::transact`], and give other systems the
/// [token](LockGuard::token).
#[derive(Debug)]
#[must_use = "a lock is released when its guard is dropped"]
pub struct LockGuard {
    pub(super) client: Client,
    name: String,
    token: u64,
    lease: KeptLease,
}

/// # Locks and elections
impl Client {
    /// Waits for a lock without limit, in the order of arrival. Cancelling the call leaves the queue, so
    /// `tokio::time::timeout` limits it. Observers see `text`, such as a candidate's address.
    ///
    /// If this process dies, the lock is free after `ttl`. If the lease is lost during the wait, the error is
    /// [`Error::is_gone`]. The function of a [campaign](Client::campaign) gets an error for its own lock.
    ///
    /// ```no_run
    /// # use quoring_client::{Client, Error};
    /// # async fn lead() {}
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// let guard = client.lock("leader", "10.0.0.7:80", std::time::Duration::from_secs(15)).await?;
    /// tokio::select! {
    ///     lost = guard.lost() => println!("no longer the leader: {lost}"),
    ///     () = lead() => {}
    /// }
    /// guard.release().await
    /// # }
    /// ```
    pub async fn lock(&self, name: &str, text: &str, ttl: Duration) -> Result<LockGuard, Error> {
        if self.leads(name) {
            return Err(Error::own_lock(self.server(), name));
        }
        let lease = self.keep_lease(ttl).await?;
        loop {
            let answer = tokio::select! {
                biased;
                lost = lease.lost() => return Err(Error::lease_lost(self.server(), lost)),
                answer = self.wait_for_lock(name, lease.own_id(), text, Duration::MAX) => answer?,
            };
            if let LockAnswer::Granted { token } = answer {
                return Ok(self.guard(name, token, lease));
            }
        }
    }

    /// Works as [`Client::lock`] without waiting. A lock that is held is [`Error::is_locked`].
    pub async fn try_lock(&self, name: &str, text: &str, ttl: Duration) -> Result<LockGuard, Error> {
        let lease = self.keep_lease(ttl).await?;
        let token = self.acquire_lock(name, lease.own_id(), text).await?;
        Ok(self.guard(name, token, lease))
    }

    fn guard(&self, name: &str, token: u64, lease: KeptLease) -> LockGuard {
        lease.note_lock(name);
        LockGuard { client: self.detached(), name: name.to_owned(), token, lease }
    }
}

impl LockGuard {
    /// Returns the name of the lock.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the fencing token, which is greater than that of every earlier holder.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Returns the lease, which may own cells as well.
    pub fn lease(&self) -> &KeptLease {
        &self.lease
    }

    /// Waits until the lease is lost, or another client has released the lock. It is safe to cancel.
    pub async fn lost(&self) -> Lost {
        tokio::select! {
            biased;
            lost = self.lease.lost() => lost,
            () = self.client.until_lock_released(&self.name, self.token) => Lost::Released,
        }
    }

    /// Releases the lock by revoking its lease, and waits for the cluster's answer.
    pub async fn release(self) -> Result<(), Error> {
        self.lease.revoke().await
    }
}
