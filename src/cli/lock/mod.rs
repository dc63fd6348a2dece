//! `quoring lock`: runs a command while it holds a lock.

mod job;
mod signals;
mod tree;

use std::{ffi::OsString, time::Duration};

use clap::Args;
use futures_util::{FutureExt as _, future::OptionFuture};
use quoring_client::{Client, KeptLease, LockAnswer, Lost};
use rustix::process::Signal;
use tokio::time::{Instant, sleep, timeout};

use self::{
    job::{Ending, Job},
    signals::Signals,
};
use super::{
    data::{Connection, block_on, duration},
    exit::Failure,
};

/// The time for revoking a lease that is lost. It expires anyway, and the cluster is probably out of reach.
const LOST_LEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause before the first lease is asked for again.
const FIRST_LEASE_PAUSE: Duration = Duration::from_secs(1);

/// The time between SIGTERM and SIGKILL, unless `--grace` names another.
const DEFAULT_GRACE: Duration = Duration::from_secs(2);

/// How long before its lease may end a command is killed, at most. A process takes a moment to die.
const MAX_KILL_LEAD: Duration = Duration::from_millis(300);

/// Run a command while holding a lock
#[derive(Debug, Args)]
#[command(after_help = "The command gets the fencing token in $QUORING_LOCK_TOKEN and the lease in \
    $QUORING_LEASE. The exit code is the command's, or 1 if the lock was not granted. If the lock is lost, \
    or its lease is about to end because renewals fail, the command and its descendants get SIGTERM, and \
    SIGKILL after --grace; the exit code is then 1.\n\n\
    Examples:\n  quoring lock migration -- ./migrate.sh\n  \
    quoring lock nightly --wait 0s -- ./report.sh\n  quoring lock leader --ttl 5s -- ./scheduler")]
pub(super) struct Lock {
    /// The name of the lock
    name: String,
    /// Time after which the lock is released if this process dies, from 1s to 24h
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = duration)]
    ttl: Duration,
    /// Give up after this time; 0s does not wait [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    wait: Option<Duration>,
    /// Time between SIGTERM and SIGKILL if the lock is lost. While renewals fail, this time is capped at half
    /// of --ttl, or at a third without this option [default: 2s]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    grace: Option<Duration>,
    /// Take no lock, and become the command, which dies with this parent
    #[arg(long, hide = true, value_name = "PID")]
    child_of: Option<u32>,
    /// The program and its arguments
    #[arg(value_name = "COMMAND", last = true, required = true)]
    command: Vec<OsString>,
    #[command(flatten)]
    connection: Connection,
}

impl Lock {
    pub(super) fn run(self) -> Result<(), Failure> {
        if let Some(parent) = self.child_of {
            return Err(job::become_command(parent, &self.command));
        }
        let client = self.connection.retrying_client()?;
        let mut signals =
            Signals::listen().map_err(|error| Failure::Failed(format!("cannot handle signals: {error}")))?;
        let ending = block_on(Box::pin(self.run_with_lease(&client, &mut signals)))?;
        if signals.is_interrupted && ending == Ending::Killed(Signal::INT.as_raw()) {
            signals::die_of_interrupt();
        }
        match ending.code() {
            0 => Ok(()),
            code => Err(Failure::Passed(code)),
        }
    }

    fn grace(&self) -> Duration {
        self.grace.unwrap_or(DEFAULT_GRACE)
    }

    /// Returns how long before its lease may end the command gets SIGKILL.
    fn kill_lead(&self) -> Duration {
        MAX_KILL_LEAD.min(self.ttl / 10)
    }

    /// Returns the same for SIGTERM. A renewal is due after a third of the TTL, and needs time for its
    /// retries.
    fn term_lead(&self) -> Duration {
        self.grace().saturating_add(self.kill_lead()).min(self.ttl / if self.grace.is_some() { 2 } else { 3 })
    }

    async fn run_with_lease(&self, client: &Client, signals: &mut Signals) -> Result<Ending, Failure> {
        let began = Instant::now();
        let mut lease = tokio::select! {
            lease = Box::pin(self.first_lease(client, began)) => lease?,
            signal = signals.ending() => return Ok(Ending::Killed(signal.as_raw())),
        };
        let granted = tokio::select! {
            biased;
            signal = signals.ending() => Err(signal),
            token = Box::pin(self.wait_for_lock(client, &mut lease, began)) => Ok(token),
        };
        let ended = match granted {
            Ok(Ok(token)) => Box::pin(self.run_with_lock(client, (&lease, token), signals)).await,
            Ok(Err(failure)) => Err(failure),
            Err(signal) => Ok(Ending::Killed(signal.as_raw())),
        };
        let is_lost = lease.expiring(self.term_lead()).now_or_never().is_some();
        tokio::select! {
            biased;
            revoked = lease.revoke() => {
                // After a failure, that is the one line to report.
                if let (Err(error), Ok(_)) = (revoked, &ended) {
                    tracing::warn!("the lock stays held until its lease expires: {error}");
                }
            }
            _ = signals.ending() => {}
            () = sleep(LOST_LEASE_TIMEOUT), if is_lost => {}
        }
        ended
    }

    /// Returns what is left of `--wait`.
    fn left(&self, began: Instant) -> Duration {
        self.wait.map_or(Duration::MAX, |wait| wait.saturating_sub(began.elapsed()))
    }

    /// Waits for a lease through an outage. A cluster that has never answered may have another address, so
    /// that is worth waiting for only within `--wait`.
    async fn first_lease(&self, client: &Client, began: Instant) -> Result<KeptLease, Failure> {
        let mut has_answered = false;
        loop {
            let error = match client.keep_lease(self.ttl).await {
                Ok(lease) => return Ok(lease),
                Err(error) => error,
            };
            has_answered |= error.status().is_some();
            if !error.is_transient() || !(has_answered || self.wait.is_some()) || self.left(began).is_zero() {
                return Err(self.not_granted(error));
            }
            tracing::warn!("still waiting for the lock: {error}");
            sleep(FIRST_LEASE_PAUSE.min(self.left(began))).await;
        }
    }

    /// Waits for the lock, also through an outage, and returns its token.
    async fn wait_for_lock(
        &self,
        client: &Client,
        lease: &mut KeptLease,
        began: Instant,
    ) -> Result<u64, Failure> {
        let left = || self.left(began);
        loop {
            let lost = tokio::select! {
                biased;
                lost = lease.expiring(self.term_lead()) => lost,
                answer = client.wait_for_lock(&self.name, lease.id(), "", left()) => {
                    return match answer.map_err(|error| self.not_granted(error))? {
                        LockAnswer::Granted { token } => Ok(token),
                        LockAnswer::Queued { ahead } => {
                            Err(self.not_granted(format!("it is held, and {ahead} came before this command")))
                        }
                    };
                }
            };
            // A lease that ends before it is overdue was revoked on purpose.
            if lost == Lost::Ended {
                return Err(self.not_granted(lost));
            }
            tracing::warn!("still waiting for the lock: {lost}");
            match timeout(left(), lease.recover()).await {
                Ok(recovered) => recovered.map_err(|error| self.not_granted(error))?,
                Err(_) => return Err(self.not_granted(lost)),
            }
        }
    }

    async fn run_with_lock(
        &self,
        client: &Client,
        (lease, token): (&KeptLease, u64),
        signals: &mut Signals,
    ) -> Result<Ending, Failure> {
        let variables = [("QUORING_LOCK_TOKEN", token.to_string()), ("QUORING_LEASE", lease.id().to_owned())];
        let mut job = Job::start(&self.command, variables)
            .map_err(|error| Failure::Failed(format!("cannot start the command: {error}")))?;
        let mut released = Box::pin(client.until_lock_released(&self.name, token));
        let (mut why, mut killed) = (None, None);
        let ending = loop {
            let lead = if why.is_none() { self.term_lead() } else { self.kill_lead() };
            let lost = tokio::select! {
                biased;
                // A command that has ended meanwhile may still have run without the lock.
                lost = lease.expiring(lead), if killed.is_none() => lost,
                arrival = signals.next() => {
                    job.pass_on(arrival, self.grace());
                    continue;
                }
                ending = job.finished() => break ending,
                () = &mut released, if killed.is_none() => Lost::Released,
                Some(()) = OptionFuture::from(killed.as_mut()) => {
                    job.kill().await;
                    break Ending::Killed(Signal::KILL.as_raw());
                }
            };
            let grace = match (&lost, &why) {
                // The lock is still held, and a renewal may yet give the command more time.
                (Lost::Overdue(_), None) if !lease.is_lost() => None,
                (Lost::Overdue(_), Some(_)) => Some(Duration::ZERO),
                _ => Some(self.grace()),
            };
            killed = grace.map(|grace| Box::pin(sleep(grace)));
            why.get_or_insert(lost);
            job.terminate();
        };
        let lost = |why| format!("the lock {:?} is lost, so the command was ended: {why}", self.name);
        why.map_or(Ok(ending), |why| Err(Failure::Failed(lost(why))))
    }

    fn not_granted(&self, why: impl std::fmt::Display) -> Failure {
        Failure::Failed(format!("the lock {:?} was not granted: {why}", self.name))
    }
}
