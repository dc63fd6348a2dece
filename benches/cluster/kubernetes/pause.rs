//! The longest time that a writer waits for a successful update when the leader is killed.

use std::time::Duration;

use futures_util::future::{try_join, try_join_all};
use rustix::process::Signal;
use tokio::time::{Instant, sleep, timeout};

use super::{
    objects::Object,
    storage::{Storage, settle},
};
use crate::{
    Error,
    systems::send,
    watches::{
        cluster::Cluster,
        table::{Figures, Table},
        turn::Plan,
    },
};

const WRITERS: usize = 16;

/// etcd takes 7 s to give up a request that it has forwarded to a dead leader. A short timeout favours it.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(250);

/// The wait after a failure, which keeps writers from taking the CPU away from the election.
const BACKOFF: Duration = Duration::from_millis(1);

/// The time in which a restarted node catches up, before the leader is looked up.
const SETTLING_TIME: Duration = Duration::from_secs(2);

/// The time from that lookup to the kill. It is short, so that the same node still leads.
const KILL_AFTER: Duration = Duration::from_millis(50);

pub(super) fn measure(plan: &Plan, clusters: &[Cluster; 2]) -> Result<Table, Error> {
    let sides = plan.on_each(clusters, async |cluster, _| turn(plan, cluster).await)?;
    Ok(Table { title: format!("the leader is killed under {WRITERS} writers"), sides })
}

async fn turn(plan: &Plan, cluster: &Cluster) -> Result<Figures, Error> {
    let storage = Storage::connect(cluster).await?;
    let objects = storage.fill(WRITERS).await?;
    let longest_ms = async |time: Duration| {
        let pauses = try_join_all(objects.iter().map(|object| write(&storage, object, time))).await?;
        Ok::<_, Error>(pauses.into_iter().max().unwrap_or_default().as_secs_f64() * 1e3)
    };
    let undisturbed = longest_ms(SETTLING_TIME).await?;
    let leader = cluster.keyspace_leader()?;
    let kill = async {
        sleep(KILL_AFTER).await;
        send(leader, Signal::KILL)
    };
    let (pause, ()) = try_join(longest_ms(KILL_AFTER + plan.duration), kill).await?;
    cluster.heal()?;
    Storage::connect(cluster).await?.list(&objects, WRITERS).await?;
    Ok(vec![("longest pause, ms", pause), ("longest pause before the kill, ms", undisturbed)])
}

/// Updates an object until its first success after `time`, and returns the longest wait for a success.
async fn write(storage: &Storage, object: &Object, time: Duration) -> Result<Duration, Error> {
    let (mut last, mut longest) = (Instant::now(), Duration::ZERO);
    let until = last + time;
    while last < until {
        match timeout(ATTEMPT_TIMEOUT, storage.send_update(object)).await {
            // The comparison fails if an attempt without an answer was applied.
            Ok(Ok(response)) => {
                if settle(object, response)? {
                    (longest, last) = (longest.max(last.elapsed()), Instant::now());
                }
            }
            _ => sleep(BACKOFF).await,
        }
    }
    Ok(longest)
}
