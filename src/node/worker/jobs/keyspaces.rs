//! The background work of the etcd keyspaces whose shards are led here: ending leases, compacting and
//! sweeping. The state machine says when a survey is due, so idle keyspaces cost nothing.

use std::time::Duration;

use futures_util::future::join_all;
use quoring_api::{command::Timestamp, error::Error, format::ClusterVersion};
use quoring_core::shard::etcd::{self, Change, LeaseId, Revision, upkeep};
use tokio::time::{Instant, sleep_until};

use super::runner::{Job, Led, Pace, step_deadline};
use crate::cluster::router::etcd::{Failure, Keyspace};

/// The leases of a keyspace that end at the same time.
const MAX_ENDING_LEASES: usize = 512;
/// How long compacted history stays for running watches. A node that stalls for less time cancels none.
const SWEEP_GRACE: Duration = Duration::from_secs(15);

/// Begins the jobs that the keyspaces of a shard need. Each of those asks for a new survey when it ends.
#[derive(Default)]
pub(super) struct Survey {
    next_at: Timestamp,
}

impl Job for Survey {
    const NAME: &str = "survey the keyspaces";
    const PACE: Pace = Pace { rest_factor: 3, ..Pace::USUAL };

    fn is_due(&mut self, shard: &Led) -> bool {
        shard.map.settings.version >= ClusterVersion::ETCD && shard.group.signals().keyspaces.take(shard.now)
    }

    async fn step(&mut self, shard: &Led) -> Result<bool, Error> {
        let now = shard.now;
        let chores = shard.read(move |view, own| etcd::chores(view, own, now)).await?;
        for keyspace in chores.sweeps {
            shard.offer(Sweep { keyspace, goal: None });
        }
        for keyspace in chores.aged {
            shard.offer(Age { keyspace });
        }
        for (keyspace, leases) in chores.ended {
            shard.offer(EndLeases::<false> { keyspace, leases });
        }
        for (keyspace, leases) in chores.ended_large {
            shard.offer(EndLeases::<true> { keyspace, leases });
        }
        self.next_at = chores.due_at;
        Ok(false)
    }

    fn end(&mut self, shard: &Led) {
        shard.group.signals().keyspaces.ask_at(self.next_at);
    }
}

struct Age {
    keyspace: String,
}

impl Job for Age {
    const NAME: &str = "compact a keyspace";

    fn subject(&self) -> String {
        self.keyspace.clone()
    }

    async fn step(&mut self, shard: &Led) -> Result<bool, Error> {
        let keyspace = Keyspace::new(shard.router(), &self.keyspace);
        unless_refused(keyspace.write(Change::Age, 0, step_deadline()).await.map(|_| false))
    }

    fn end(&mut self, shard: &Led) {
        shard.group.signals().keyspaces.ask_at(Timestamp(0));
    }
}

/// Removes compacted history after its grace. The grace counts from the stored time of the compaction, so
/// neither a new job nor a new leader begins it again.
struct Sweep {
    keyspace: String,
    /// The sweep's goal when the job began, and the end of its grace on a clock that never stands still.
    goal: Option<(Revision, Instant)>,
}

impl Job for Sweep {
    const NAME: &str = "remove the compacted history of a keyspace";

    fn subject(&self) -> String {
        self.keyspace.clone()
    }

    async fn step(&mut self, shard: &Led) -> Result<bool, Error> {
        let (keyspace, name) = (Keyspace::new(shard.router(), &self.keyspace), self.keyspace.clone());
        let Some(pending) = shard.read(move |view, own| upkeep::pending_sweep(view, own, &name)).await?
        else {
            return Ok(false);
        };
        let mut until = pending.compacted;
        if pending.is_readable {
            let (now, age) =
                (Instant::now(), Duration::from_millis(shard.now.0.saturating_sub(pending.since.0)));
            let (goal, at) = *self.goal.get_or_insert((until, now + SWEEP_GRACE.saturating_sub(age)));
            if pending.passed >= goal {
                return Ok(false);
            }
            if now < at {
                sleep_until(at.min(now + SWEEP_GRACE / 15)).await;
                return Ok(true);
            }
            until = goal;
        }
        let has_goals = shard.map.settings.version >= ClusterVersion::TENANTS;
        let change = if has_goals { Change::SweepTo(until) } else { Change::Sweep };
        unless_refused(keyspace.write(change, 0, step_deadline()).await.map(|_| true))
    }

    fn end(&mut self, shard: &Led) {
        shard.group.signals().keyspaces.ask_at(Timestamp(0));
    }
}

/// Large leases have a job of their own, because a lock must not wait for all of them.
struct EndLeases<const ARE_LARGE: bool> {
    keyspace: String,
    leases: Vec<LeaseId>,
}

impl<const ARE_LARGE: bool> Job for EndLeases<ARE_LARGE> {
    const NAME: &str = if ARE_LARGE { "end large etcd leases" } else { "end etcd leases" };

    fn subject(&self) -> String {
        self.keyspace.clone()
    }

    async fn step(&mut self, shard: &Led) -> Result<bool, Error> {
        let keyspace = Keyspace::new(shard.router(), &self.keyspace);
        let leases = self.leases.drain(..self.leases.len().min(MAX_ENDING_LEASES));
        let ends = join_all(leases.map(|lease| keyspace.write(Change::Expire(lease), 0, step_deadline())));
        for ended in ends.await {
            unless_refused(ended.map(|_| false))?;
        }
        Ok(!self.leases.is_empty())
    }

    fn end(&mut self, shard: &Led) {
        shard.group.signals().keyspaces.ask_at(Timestamp(0));
    }
}

/// A refusal is no failure: the lease was revoked since the survey, for example.
fn unless_refused(result: Result<bool, Failure>) -> Result<bool, Error> {
    result.or_else(|failure| match failure {
        Failure::Refused(_) | Failure::Failed(Error::Busy(_)) => Ok(false),
        Failure::Failed(error) => Err(error),
    })
}
