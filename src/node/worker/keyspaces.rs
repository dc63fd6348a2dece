//! The background work of the etcd keyspaces whose shards are led here: ending leases, and sweeping. It is a
//! part of the [search for ended leases](super::leases), so a shard has one timer, and idle keyspaces cost
//! nothing.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture, stream};
use parking_lot::Mutex;
use quoring_api::{command::Timestamp, error::Error, format::ClusterVersion};
use quoring_core::shard::etcd::{self, Change, LeaseId};
use tokio::time::{Instant, sleep};

use super::state::Worker;
use crate::{
    cluster::{
        replica::ShardReplica,
        router::etcd::{Keyspace, rest_after},
    },
    runtime::tasks::spawn_blocking,
};

/// Time limit for one entry. A later search finds what is left.
const CHORE_TIMEOUT: Duration = Duration::from_secs(4);
/// The leases of a keyspace that end at the same time.
const MAX_ENDING_LEASES: usize = 32;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    EndLeases,
    /// A job of its own, because a lock must not wait for its rests.
    EndLargeLeases,
    Sweep,
}

/// The jobs that run, each with its keyspace.
#[derive(Default)]
pub(super) struct KeyspaceJobs(Arc<Mutex<BTreeSet<(String, Job)>>>);

impl KeyspaceJobs {
    /// Begins what is due in a shard, and returns when more will be due.
    pub(super) async fn begin_due(
        &self,
        worker: &Worker,
        group: &ShardReplica,
        now: Timestamp,
    ) -> Result<Timestamp, Error> {
        if group.cluster_version() < ClusterVersion::ETCD {
            return Ok(Timestamp(u64::MAX));
        }
        let own = group.clone();
        let found = spawn_blocking(move || {
            etcd::chores(&own.view()?, own.any_shard(), now).map_err(|fatal| Error::Unavailable(fatal.0))
        });
        let chores = found.await.map_err(|error| Error::Unavailable(error.to_string()))??;
        let keyspace = |name: &str| Keyspace::new(&worker.node.router, name);
        let begin = |job: (String, Job), work: BoxFuture<'static, ()>| {
            let (running, group) = (self.0.clone(), group.clone());
            if !running.lock().insert(job.clone()) {
                // The job may have begun in the shard that had the keyspace before a split.
                return group.signals().search_leases_at(Timestamp(now.0 + CHORE_TIMEOUT.as_millis() as u64));
            }
            worker.tasks.spawn("maintain a keyspace", async move {
                work.await;
                running.lock().remove(&job);
                group.signals().search_leases_at(Timestamp(0));
            });
        };
        for name in chores.sweeps {
            let work = sweep(keyspace(&name), group.clone());
            begin((name, Job::Sweep), work.boxed());
        }
        for (name, leases) in chores.ended {
            let work = end_leases(keyspace(&name), group.clone(), leases);
            begin((name, Job::EndLeases), work.boxed());
        }
        for (name, leases) in chores.ended_large {
            let (work, began) = (end_leases(keyspace(&name), group.clone(), leases), Instant::now());
            let rest = move |()| sleep(rest_after(began.elapsed()));
            begin((name, Job::EndLargeLeases), work.then(rest).boxed());
        }
        Ok(chores.due_at)
    }
}

/// Sweeps by one entry after another, so that other requests come between them.
async fn sweep(keyspace: Keyspace, group: ShardReplica) {
    while group.is_leader() && keyspace.sweep(Instant::now() + CHORE_TIMEOUT).await == Ok(true) {}
}

async fn end_leases(keyspace: Keyspace, group: ShardReplica, leases: Vec<LeaseId>) {
    let (keyspace, group) = (&keyspace, &group);
    let end = |lease| async move {
        if group.is_leader()
            && let Err(failure) =
                keyspace.write(Change::Expire(lease), 0, Instant::now() + CHORE_TIMEOUT).await
        {
            tracing::debug!(group = %group.id(), lease, ?failure, "end a lease of a keyspace");
        }
    };
    stream::iter(leases).for_each_concurrent(MAX_ENDING_LEASES, end).await;
}
