//! The background work of the etcd keyspaces whose shards are led here: ending leases, and sweeping. The
//! state machine says when a survey is due, so idle keyspaces cost nothing.

use futures_util::future::join_all;
use quoring_api::{command::Timestamp, error::Error, format::ClusterVersion};
use quoring_core::shard::etcd::{self, Change, LeaseId};

use super::runner::{Job, Led, Pace, step_deadline};
use crate::{
    cluster::router::etcd::{Failure, Keyspace},
    runtime::rest::Rest,
};

/// The leases of a keyspace that end at the same time.
const MAX_ENDING_LEASES: usize = 32;

/// Begins the jobs that the keyspaces of a shard need. Each of those asks for a new survey when it ends.
#[derive(Default)]
pub(super) struct Survey {
    next_at: Timestamp,
}

impl Job for Survey {
    const NAME: &str = "survey the keyspaces";
    const PACE: Pace = Pace { rest: Rest::Times(3), ..Pace::USUAL };

    fn is_due(&mut self, shard: &Led) -> bool {
        shard.map.settings.version >= ClusterVersion::ETCD && shard.group.signals().keyspaces.take(shard.now)
    }

    async fn step(&mut self, shard: &Led) -> Result<bool, Error> {
        let now = shard.now;
        let chores = shard.read(move |view, own| etcd::chores(view, own, now)).await?;
        for keyspace in chores.sweeps {
            shard.offer(Sweep { keyspace });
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

struct Sweep {
    keyspace: String,
}

impl Job for Sweep {
    const NAME: &str = "remove the compacted history of a keyspace";

    fn subject(&self) -> String {
        self.keyspace.clone()
    }

    async fn step(&mut self, shard: &Led) -> Result<bool, Error> {
        unless_refused(Keyspace::new(shard.router(), &self.keyspace).sweep(step_deadline()).await)
    }

    fn end(&mut self, shard: &Led) {
        shard.group.signals().keyspaces.ask_at(Timestamp(0));
    }
}

/// Large leases have a job of their own, because a lock must not wait for their rests.
struct EndLeases<const ARE_LARGE: bool> {
    keyspace: String,
    leases: Vec<LeaseId>,
}

impl<const ARE_LARGE: bool> Job for EndLeases<ARE_LARGE> {
    const NAME: &str = if ARE_LARGE { "end large etcd leases" } else { "end etcd leases" };
    const PACE: Pace = Pace { rest: if ARE_LARGE { Rest::WideWrite } else { Rest::NONE }, ..Pace::USUAL };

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
        Failure::Refused(_) => Ok(false),
        Failure::Failed(error) => Err(error),
    })
}
