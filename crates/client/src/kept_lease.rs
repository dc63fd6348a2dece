//! A lease that renews itself, and tells when it is lost.
//!
//! The cluster counts a TTL from the arrival of a renewal. The client counts it from the sending, so it gives
//! the lease up no later than the cluster does.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use http::Method;
use quoring_api::error::Outcome;
use tokio::{
    sync::watch,
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep_until},
};

use super::{Client, Error, Request, home::process_id, leases::renewal_path, retry::FIRST_PAUSE};

/// A lease is renewed this often within its TTL.
const RENEWALS_PER_TTL: u32 = 3;

/// While no server answers a renewal, another one is asked this often within a TTL.
const ATTEMPTS_PER_TTL: u32 = 8;

/// The longest time between two such attempts.
const LONGEST_ATTEMPT_GAP: Duration = Duration::from_secs(2);

/// Why a lease, or a lock, cannot be relied on any more.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Lost {
    /// The cluster has said that the lease has ended. In a forked child, the parent's leases count as ended.
    #[error("the lease has ended")]
    Ended,
    /// No renewal has succeeded within the TTL, so the lease may have ended. This has the last failure, if
    /// there was one.
    #[error(
        "the lease was not renewed in time{}",
        .0.as_ref().map(|error| format!(": {error}")).unwrap_or_default()
    )]
    Overdue(Option<Error>),
    /// The lock is free, or has another holder.
    #[error("the lock was released, or its lease has ended")]
    Released,
}

#[derive(Debug)]
pub(super) struct Status {
    /// The process that holds the lease. If a forked child held it too, a lock would have two holders.
    process: u32,
    /// The lease cannot expire before this.
    safe_until: Instant,
    has_ended: bool,
    /// The last failure since the last renewal.
    failure: Option<Error>,
}

impl Status {
    fn new(safe_until: Instant) -> Self {
        Self { process: process_id(), safe_until, has_ended: false, failure: None }
    }

    fn is_inherited(&self) -> bool {
        self.process != process_id()
    }

    pub(super) fn lost(&self) -> Option<Lost> {
        self.lost_by(Instant::now())
    }

    /// Returns why the lease cannot be relied on at this time, unless it is renewed before.
    fn lost_by(&self, time: Instant) -> Option<Lost> {
        if self.has_ended || self.is_inherited() {
            return Some(Lost::Ended);
        }
        (time >= self.safe_until).then(|| Lost::Overdue(self.failure.clone()))
    }
}

/// What a lease is known to have.
#[derive(Debug, Default)]
struct Members {
    /// The lock that the client has taken with it.
    lock: OnceLock<String>,
    /// Whether the application has learnt the id, and so may have attached cells.
    has_others: AtomicBool,
}

impl Members {
    /// Releases the lock ahead of the revocation, unless cells must vanish with it.
    async fn release_sole_lock(&self, client: &Client, lease: &str) {
        if let Some(name) = self.lock.get().filter(|_| !self.has_others.load(Relaxed)) {
            client.release_ahead(name, lease).await;
        }
    }
}

/// A lease that a task renews, from [`Client::keep_lease`]. Once it is dropped, the task revokes it, provided
/// that the runtime goes on.
#[derive(Debug)]
#[must_use = "a lease is revoked when it is dropped"]
pub struct KeptLease {
    client: Client,
    id: String,
    ttl: Duration,
    pub(super) status: watch::Receiver<Status>,
    task: AbortHandle,
    members: Arc<Members>,
}

/// # Leases that renew themselves
impl Client {
    /// Creates a lease with a TTL from 1 s to 24 h, and renews it after each third of that.
    pub async fn keep_lease(&self, ttl: Duration) -> Result<KeptLease, Error> {
        let (client, mut sent) = (self.detached(), Instant::now());
        // The cluster hears of whole milliseconds only.
        let ttl = Duration::new(ttl.as_secs(), ttl.subsec_millis() * 1_000_000);
        let id = client.grant_lease(ttl).await?;
        // A slow server may have used up the TTL before the one that answered was asked.
        if sent.elapsed() > ttl / RENEWALS_PER_TTL {
            sent = Instant::now();
            client.renew_lease(&id, ttl).await?;
        }
        let (sender, status) = watch::channel(Status::new(sent + ttl));
        let keeper = Keeper { client: client.clone(), id: id.clone(), ttl, status: sender };
        let members = Arc::default();
        let task = tokio::spawn(keeper.run(Arc::clone(&members))).abort_handle();
        Ok(KeptLease { client, id, ttl, status, task, members })
    }
}

impl KeptLease {
    /// Returns its id.
    pub fn id(&self) -> &str {
        self.members.has_others.store(true, Relaxed);
        &self.id
    }

    /// Returns its id for a request that attaches no cell.
    pub(super) fn own_id(&self) -> &str {
        &self.id
    }

    /// Records the lock that the lease was made for.
    pub(super) fn note_lock(&self, name: &str) {
        self.members.lock.get_or_init(|| name.to_owned());
    }

    /// Returns whether the lease has ended, or must be presumed to have ended. Only [`KeptLease::recover`]
    /// changes that back. A revocation by another client, or a suspension of this machine, shows only at the
    /// next renewal.
    pub fn is_lost(&self) -> bool {
        self.status.borrow().lost().is_some()
    }

    /// Waits until [`KeptLease::is_lost`]. It is safe to cancel, as in `select!`.
    pub async fn lost(&self) -> Lost {
        self.expiring(Duration::ZERO).await
    }

    /// Waits until the lease has ended, or may end within `lead` because its renewals fail. Work that takes
    /// that long to stop should stop then. `lead` should be below half of the TTL. It is safe to cancel.
    pub async fn expiring(&self, lead: Duration) -> Lost {
        let lead = lead.min(self.ttl);
        let mut changes = self.status.clone();
        loop {
            let safe_until = {
                let status = changes.borrow_and_update();
                if let Some(lost) = status.lost_by(Instant::now() + lead) {
                    return lost;
                }
                status.safe_until
            };
            tokio::select! {
                Ok(()) = changes.changed() => {}
                () = sleep_until(safe_until - lead) => {}
            }
        }
    }

    /// Waits through an outage until the lease is renewed, or replaces it by a new one if it has ended. Its
    /// [id](KeptLease::id) tells which. After an error, or if the call is cancelled, nothing renews the
    /// lease.
    pub async fn recover(&mut self) -> Result<(), Error> {
        if self.status.borrow().is_inherited() {
            *self = self.client.keep_lease(self.ttl).await?;
            return Ok(());
        }
        self.task.abort();
        loop {
            let until = Instant::now() + self.ttl;
            let (sender, status) = watch::channel(Status::new(until));
            let keeper =
                Keeper { client: self.client.clone(), id: self.id.clone(), ttl: self.ttl, status: sender };
            if keeper.renew(until).await {
                (self.status, self.task) =
                    (status, tokio::spawn(keeper.run(Arc::clone(&self.members))).abort_handle());
                return Ok(());
            }
            let lost = status.borrow().lost();
            let failure = match lost {
                Some(Lost::Ended) => match self.client.keep_lease(self.ttl).await {
                    Ok(new) => {
                        *self = new;
                        return Ok(());
                    }
                    Err(error) => Some(error),
                },
                Some(Lost::Overdue(failure)) => failure,
                _ => None,
            };
            if let Some(error) = failure.filter(|error| !error.is_passing() && !error.is_not_found()) {
                return Err(error);
            }
        }
    }

    /// Ends the lease, which deletes its cells and frees its locks. It is no error if it has ended before.
    pub async fn revoke(self) -> Result<(), Error> {
        self.check_process()?;
        self.task.abort();
        self.end().await
    }

    /// Works as [`KeptLease::revoke`], but leaves the task to revoke the lease again once it is dropped.
    pub(super) async fn end(&self) -> Result<(), Error> {
        if !self.is_lost() {
            self.members.release_sole_lock(&self.client, &self.id).await;
        }
        self.client.end_lease(&self.id).await
    }

    /// Fails in a forked child, which must neither use nor end its parent's lease.
    pub(super) fn check_process(&self) -> Result<(), Error> {
        if self.status.borrow().is_inherited() { Err(Error::inherited(self.client.server())) } else { Ok(()) }
    }
}

/// The task of a [`KeptLease`].
struct Keeper {
    client: Client,
    id: String,
    ttl: Duration,
    status: watch::Sender<Status>,
}

impl Keeper {
    async fn run(self, members: Arc<Members>) {
        tokio::select! {
            () = self.status.closed() => {}
            // The owner of a lost lease may need time to stop its work, and decides when to free its locks.
            () = self.renew_until_lost() => self.status.closed().await,
        }
        if self.status.borrow().lost().is_none() {
            members.release_sole_lock(&self.client, &self.id).await;
        }
        if !self.status.borrow().is_inherited() {
            // After a failure, the lease expires.
            let _ = self.client.revoke_lease(&self.id).await;
        }
    }

    async fn renew_until_lost(&self) {
        while self.status.borrow().lost().is_none() {
            let safe_until = self.status.borrow().safe_until;
            sleep_until(safe_until - (self.ttl - self.ttl / RENEWALS_PER_TTL)).await;
            self.renew(safe_until).await;
        }
    }

    /// Asks server after server until one answers, or the time is over. Earlier attempts go on meanwhile,
    /// because a slow cluster looks like a server that hangs. Returns whether the lease was renewed.
    async fn renew(&self, safe_until: Instant) -> bool {
        let gap = LONGEST_ATTEMPT_GAP.min(self.ttl / ATTEMPTS_PER_TTL);
        self.client.follow_zone().await;
        let first = self.client.current();
        let (mut index, mut next, mut pause) = (first, Instant::now(), FIRST_PAUSE);
        let (mut attempts, mut refused_since) = (JoinSet::new(), None);
        loop {
            let (answered, result) = tokio::select! {
                biased;
                () = sleep_until(safe_until) => return false,
                Some(Ok(answer)) = attempts.join_next() => answer,
                () = sleep_until(next) => {
                    attempts.spawn(self.attempt(index));
                    (index, next) = ((index + 1) % self.client.servers().len(), Instant::now() + gap);
                    continue;
                }
            };
            match result {
                Ok(sent) => {
                    if answered != first {
                        self.client.note_failure_in_zone(first);
                    }
                    self.client.note_renewal(answered);
                    // The owner may have been told of the loss a moment ago.
                    self.status.send_modify(|status| {
                        if status.lost().is_none() {
                            (status.safe_until, status.failure) = (sent + self.ttl, None);
                        }
                    });
                    return true;
                }
                Err(error) if error.is_not_found() => {
                    self.status.send_modify(|status| status.has_ended = true);
                    return false;
                }
                // The leases of a token end with its revocation.
                Err(error) if self.client.is_revoked(&error, &mut refused_since) => {
                    self.status.send_modify(|status| {
                        (status.safe_until, status.failure) = (Instant::now(), Some(error));
                    });
                    return false;
                }
                Err(error) => {
                    // A pause that a server asks for must not cost the lease.
                    let left = safe_until.saturating_duration_since(Instant::now());
                    next = Instant::now() + error.retry_after().unwrap_or_default().min(left / 4).max(pause);
                    pause = gap.min(pause * 2);
                    self.status.send_modify(|status| status.failure = Some(error));
                }
            }
        }
    }

    /// Returns one renewal at one server. Its result is that server's index, and when it was sent.
    fn attempt(&self, index: usize) -> impl Future<Output = (usize, Result<Instant, Error>)> + use<> {
        // A repeat does no harm, and a key would leave a record in the shard for each renewal.
        let request = Request::strict(Method::PATCH, renewal_path(&self.id, self.ttl));
        let client = self.client.clone();
        async move {
            let pool = client.pool();
            let _permit = pool.renewal_permit().await;
            let (server, sent, limit) = (&client.servers()[index], Instant::now(), client.timeout());
            let result = client.attempt(&pool, server, request, true, sent + limit, limit).await;
            let renewed = result.and_then(|response| match &response.body[..] {
                b"OK" => Ok(sent),
                _ => Err(Error::unexpected_response(server, "a renewal without its OK", Outcome::Unknown)),
            });
            (index, renewed)
        }
    }
}
