//! `quoring lock`: runs a command while it holds a lock.

mod job;
mod signals;
mod tree;

use std::{ffi::OsString, time::Duration};

use clap::Args;
use quoring_client::{Client, KeptLease, LockAnswer, Lost};
use tokio::time::sleep;

use self::{
    job::Job,
    signals::{Signals, code_of_signal},
};
use super::{
    data::{Connection, block_on, duration},
    exit::Failure,
};

/// The time for revoking a lease that is lost. It expires anyway, and the cluster is probably out of reach.
const LOST_LEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// Run a command while holding a lock
#[derive(Debug, Args)]
#[command(after_help = "The command gets the fencing token in $QUORING_LOCK_TOKEN and the lease in \
    $QUORING_LEASE. The exit code is the command's, or 1 if the lock was not granted. If the lock is lost, \
    the command and its descendants get SIGTERM, and SIGKILL after 2 s; the exit code is then 1.\n\n\
    Examples:\n  quoring lock migration -- ./migrate.sh\n  \
    quoring lock nightly --wait 0s -- ./report.sh\n  quoring lock leader --ttl 5s -- ./scheduler")]
pub(super) struct Lock {
    /// The name of the lock
    name: String,
    /// Time after which the lock is free if this process dies, from 1s to 24h
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = duration)]
    ttl: Duration,
    /// Give up after this time; 0s does not wait [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    wait: Option<Duration>,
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
        match block_on(Box::pin(self.run_with_lease(&client)))? {
            0 => Ok(()),
            code => Err(Failure::Passed(code)),
        }
    }

    /// Returns the exit code.
    async fn run_with_lease(&self, client: &Client) -> Result<u8, Failure> {
        let mut signals =
            Signals::listen().map_err(|error| Failure::Failed(format!("cannot handle signals: {error}")))?;
        let lease = tokio::select! {
            lease = Box::pin(client.keep_lease(self.ttl)) => lease.map_err(|error| self.not_granted(error))?,
            signal = signals.next() => return Ok(code_of_signal(signal.as_raw())),
        };
        let ended = Box::pin(self.run_with_lock(client, &lease, &mut signals)).await;
        let is_lost = lease.is_lost();
        tokio::select! {
            revoked = lease.revoke() => {
                // After a failure, that is the one line to report.
                if let (Err(error), Ok(_)) = (revoked, &ended) {
                    tracing::warn!("the lock stays held until its lease expires: {error}");
                }
            }
            _ = signals.next() => {}
            () = sleep(LOST_LEASE_TIMEOUT), if is_lost => {}
        }
        ended
    }

    async fn run_with_lock(
        &self,
        client: &Client,
        lease: &KeptLease,
        signals: &mut Signals,
    ) -> Result<u8, Failure> {
        let wait = self.wait.unwrap_or(Duration::MAX);
        let answer = tokio::select! {
            biased;
            signal = signals.next() => return Ok(code_of_signal(signal.as_raw())),
            lost = lease.lost() => return Err(self.not_granted(lost)),
            answer = client.wait_for_lock(&self.name, lease.id(), "", wait) => answer,
        };
        let token = match answer.map_err(|error| self.not_granted(error))? {
            LockAnswer::Granted { token } => token,
            LockAnswer::Queued { ahead } => {
                return Err(self.not_granted(format!("it is held, and {ahead} came before this command")));
            }
        };
        let variables = [("QUORING_LOCK_TOKEN", token.to_string()), ("QUORING_LEASE", lease.id().to_owned())];
        let mut job = Job::start(&self.command, variables)
            .map_err(|error| Failure::Failed(format!("cannot start the command: {error}")))?;
        let mut released = Box::pin(client.until_lock_released(&self.name, token));
        let mut is_interrupted = false;
        let lost = loop {
            tokio::select! {
                biased;
                // A command that has ended meanwhile may still have run without the lock.
                lost = lease.lost() => break lost,
                signal = signals.next() => {
                    is_interrupted = true;
                    if !signals::may_be_from_keyboard(signal) {
                        job.signal(signal);
                    }
                }
                code = job.exited() => {
                    // A shell dies of a signal without passing it on, and its work must not outlast the lock.
                    if is_interrupted {
                        job.end().await;
                    }
                    return Ok(code);
                }
                () = &mut released => break Lost::Released,
            }
        };
        job.end().await;
        Err(Failure::Failed(format!("the lock {:?} is lost, so the command was ended: {lost}", self.name)))
    }

    fn not_granted(&self, why: impl std::fmt::Display) -> Failure {
        Failure::Failed(format!("the lock {:?} was not granted: {why}", self.name))
    }
}
