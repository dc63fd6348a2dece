//! The requests about locks, for a caller that manages its own lease.

use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode};
use quoring_api::{
    bodies::leases::{ListedLock, Lock, LockAnswer, Locks},
    error::Outcome,
};
use tokio::time::Instant;

use super::{Client, Error, Request, Scan, ScanOptions, url::Path, wait::Wait};

/// The pause before a lock is observed again after a refusal.
const REFUSED_PAUSE: Duration = Duration::from_secs(1);

/// The time for releasing a lock ahead of its lease.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

fn lock_path(name: &str) -> Path {
    Path::new().segment("locks").segment(name)
}

fn path_with_lease(name: &str, lease: &str) -> Path {
    lock_path(name).query(&[("lease", Some(lease.to_owned()))])
}

/// # Locks by single requests
impl Client {
    /// Takes a lock for a lease without waiting, and returns the fencing token. Observers see `text`. The
    /// error is [`Error::is_locked`] if another lease holds it, and [`Error::is_gone`] if this one has ended.
    ///
    /// The holder is the lease, so tasks that share a lease all get the lock. [`Client::lock`] excludes them.
    pub async fn acquire_lock(&self, name: &str, lease: &str, text: &str) -> Result<u64, Error> {
        let mut request = Request::write(Method::PUT, path_with_lease(name, lease).finish());
        request.body = Bytes::copy_from_slice(text.as_bytes());
        request.note_random_key();
        match self.parse(&self.send(request).await?, Outcome::Unknown)? {
            LockAnswer::Granted { token } => Ok(token),
            LockAnswer::Queued { .. } => {
                Err(Error::unexpected_response(self.server(), "a lock without a token", Outcome::Unknown))
            }
        }
    }

    /// Joins the queue of a lock, and waits up to `wait` for it. The lease keeps its place afterwards, also
    /// if this call is cancelled, until [`Client::release_lock`] or its own end.
    pub async fn wait_for_lock(
        &self,
        name: &str,
        lease: &str,
        text: &str,
        wait: Duration,
    ) -> Result<LockAnswer, Error> {
        let (path, body) = (path_with_lease(name, lease), Bytes::copy_from_slice(text.as_bytes()));
        // A repeat with the same lease changes nothing, so it needs no key.
        let request =
            |path: Path| Request { body: body.clone(), ..Request::strict(Method::PUT, path.finish()) };
        let (mut wait, mut has_place) = (Wait::new(self, wait), false);
        loop {
            let response = wait.ask(&path, &request).await.map_err(|error| {
                // The place may still become the lock.
                let stays = has_place && !error.is_gone() && !error.is_refused();
                if stays { error.with_outcome(Outcome::Unknown) } else { error }
            })?;
            let answer = self.parse(&response, Outcome::Unknown)?;
            if matches!(answer, LockAnswer::Granted { .. }) || !wait.goes_on().await {
                return Ok(answer);
            }
            has_place = true;
        }
    }

    /// Releases the lock that a lease holds, or leaves its queue. With neither, the error is
    /// [`Error::is_not_found`].
    pub async fn release_lock(&self, name: &str, lease: &str) -> Result<(), Error> {
        self.send_for_ok(Request::write(Method::DELETE, path_with_lease(name, lease).finish())).await
    }

    /// Releases a lock whose lease is about to be revoked, so that the next holder need not wait for that.
    pub(super) async fn release_ahead(&self, name: &str, lease: &str) {
        let request = Request::strict(Method::DELETE, path_with_lease(name, lease).finish());
        // The revocation frees the lock in any case.
        let _ = tokio::time::timeout(RELEASE_TIMEOUT.min(self.timeout() / 2), self.send(request)).await;
    }

    /// Takes a lock away from the holder that has this token, whichever lease that is.
    pub async fn break_lock(&self, name: &str, token: u64) -> Result<(), Error> {
        let path = lock_path(name).query(&[("token", Some(token.to_string()))]);
        self.send_for_ok(Request::write(Method::DELETE, path.finish())).await
    }

    /// Returns the holder of a lock. A free lock is [`Error::is_not_found`].
    pub async fn show_lock(&self, name: &str) -> Result<Lock, Error> {
        self.json(Method::GET, lock_path(name)).await
    }

    /// Follows an election: waits up to `wait` until the holder differs from what the caller knows, which is
    /// a token, or `None` for a free lock. Returns the holder at that time, changed or not, and `None` if the
    /// lock is free.
    pub async fn observe_lock(
        &self,
        name: &str,
        known: Option<u64>,
        wait: Duration,
    ) -> Result<Option<Lock>, Error> {
        let holder = match Wait::new(self, wait).for_change(&lock_path(name), known).await {
            Ok(response) if response.status == StatusCode::NOT_MODIFIED => self.show_lock(name).await,
            result => result.and_then(|response| self.parse(&response, Outcome::None)),
        };
        match holder {
            Err(error) if error.is_not_found() => Ok(None),
            holder => holder.map(Some),
        }
    }

    /// Waits until a lock is known not to be held with this token any more, or until the client's own token
    /// counts as revoked, which frees its locks. Without the right to read the lock, the client logs a
    /// warning and goes on waiting.
    pub async fn until_lock_released(&self, name: &str, token: u64) {
        let (mut has_warned, mut refused_since) = (false, None);
        loop {
            let asked = Instant::now();
            match self.observe_lock(name, Some(token), Duration::MAX).await {
                Ok(Some(holder)) if holder.token == token => {}
                Ok(_) => return,
                // A wait outlasts every passing failure. A token may yet be replaced, or be given the right.
                Err(error) => {
                    // A request that has waited was accepted at first, so its refusal is a new one.
                    refused_since = refused_since.filter(|_| asked.elapsed() < REFUSED_PAUSE);
                    if self.is_revoked(&error, &mut refused_since) {
                        return;
                    }
                    if !std::mem::replace(&mut has_warned, true) {
                        tracing::warn!("cannot see whether the lock {name:?} is taken away: {error}");
                    }
                    tokio::time::sleep(REFUSED_PAUSE).await;
                }
            }
        }
    }

    /// Lists the locks that are held and whose names have this prefix.
    pub fn list_locks(&self, prefix: &str) -> Scan<ListedLock> {
        let prefix = (!prefix.is_empty()).then(|| prefix.to_owned());
        let options = ScanOptions { prefix, ..ScanOptions::default() };
        let read = |body: &[u8]| serde_json::from_slice(body).map(|Locks { locks, next }| (locks, next));
        self.detached().scan(Path::new().segment("locks"), &options, read, |lock: &ListedLock| &lock.name)
    }
}
