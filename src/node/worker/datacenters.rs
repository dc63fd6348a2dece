//! The background work of the Consul datacenters whose shards are led here: ending sessions, and removing the
//! keys of a large tree that was deleted.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use quoring_api::{command::Timestamp, error::Error, format::ClusterVersion};
use quoring_core::shard::consul::{self, Access, Answer, Change, Write};
use tokio::time::{Instant, sleep};

use super::{sessions, state::Worker};
use crate::{
    cluster::{replica::ShardReplica, router::Router},
    runtime::metrics::CONSUL_SESSIONS_EXPIRED_TOTAL,
};

/// The pause between two looks at the datacenters.
const DATACENTER_ROUND_INTERVAL: Duration = Duration::from_millis(500);
/// Time limit for one step of a sweep. A later round then goes on with it.
const SWEEP_STEP_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    ExpireSessions,
    Sweep,
}

/// Runs each job that is due, at most once at a time for a datacenter, as long as the node runs.
pub(super) async fn run(worker: Arc<Worker>) {
    let running: Arc<Mutex<BTreeSet<(String, Job)>>> = Arc::default();
    // When each datacenter has come into the settings. Those of the node's first map have the time 0.
    let mut served: Option<BTreeMap<String, Timestamp>> = None;
    metrics::counter!(CONSUL_SESSIONS_EXPIRED_TOTAL).increment(0);
    loop {
        sleep(DATACENTER_ROUND_INTERVAL).await;
        let router = &worker.node.router;
        let map = router.require_data().ok().filter(|map| map.settings.version >= ClusterVersion::CONSUL);
        let Some((map, now)) = map.zip(worker.node.host.clock().stamp()) else { continue };
        let since =
            |name| served.as_ref().map_or(Timestamp(0), |known| now.min(*known.get(name).unwrap_or(&now)));
        served = Some(
            map.all_settings().consul_datacenters.iter().map(|name| (name.to_owned(), since(name))).collect(),
        );
        for (datacenter, &since) in served.iter().flatten() {
            let Some(group) = led_replica(&worker, datacenter) else { continue };
            for job in due_jobs(&group, datacenter) {
                if !running.lock().insert((datacenter.clone(), job)) {
                    continue;
                }
                let (router, group, running, datacenter) =
                    (router.clone(), group.clone(), running.clone(), datacenter.clone());
                worker.tasks.spawn("maintain a datacenter", async move {
                    let done = match job {
                        Job::ExpireSessions => sessions::expire(&router, &group, &datacenter, since).await,
                        Job::Sweep => sweep(&router, &group, &datacenter).await,
                    };
                    if let Err(error) = done {
                        tracing::debug!(group = %group.id(), datacenter, ?job, %error, "maintain a datacenter");
                    }
                    running.lock().remove(&(datacenter, job));
                });
            }
        }
    }
}

/// Returns the replica that leads the shard of a datacenter, if it is here. A new leader of a merged shard
/// may have applied the copy of the sessions, but not yet their refund.
fn led_replica(worker: &Worker, datacenter: &str) -> Option<ShardReplica> {
    let group = worker.node.router.locate(&consul::row(datacenter))?.group;
    ShardReplica::get(&worker.node.host, group).filter(|group| group.leads_with_whole_state())
}

fn due_jobs(group: &ShardReplica, datacenter: &str) -> Vec<Job> {
    let (Ok(view), shard) = (group.view(), group.any_shard()) else { return Vec::new() };
    let jobs = [
        (Job::ExpireSessions, consul::has_sessions(&view, shard, datacenter)),
        (Job::Sweep, consul::needs_sweep(&view, shard, datacenter)),
    ];
    jobs.into_iter().filter(|(_, is_due)| *is_due == Ok(true)).map(|(job, _)| job).collect()
}

/// Removes the keys of a deleted tree by one entry after another, so that other requests come between them.
async fn sweep(router: &Router, group: &ShardReplica, datacenter: &str) -> Result<(), Error> {
    let step = || {
        let write = Write::new(datacenter, Access::default(), Change::Sweep);
        router.write_consul(write, Instant::now() + SWEEP_STEP_TIMEOUT)
    };
    while group.is_leader() && step().await? != Answer::Unchanged {}
    Ok(())
}
