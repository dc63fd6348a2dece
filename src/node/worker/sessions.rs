//! Ends the Consul sessions that nobody renews, in the datacenters whose shards are led here.
//!
//! The leader notes the version of each session's last renewal, and when it first saw that version. After
//! twice the TTL it proposes the end, on the condition that the version is unchanged. It sees a renewal only
//! after the client has sent it, and a later renewal fails the condition. **So no session ends sooner than
//! twice its TTL after its last acknowledged renewal was sent.**
//!
//! **No session ends because of an outage.** The timers belong to a task that proves at each round that its
//! replica leads a majority, and that ends at the first doubt. The next task begins all timers afresh.
//!
//! ```text
//! time  event, for a session with a TTL of 10 s                    it ends at
//! 0 s   The client renews it, and the leader sees that.            20 s
//! 19 s  The followers die. The next round fails; the task ends.    never
//! 60 s  The followers are back. A new task sees the old renewal.   80 s
//! ```
//!
//! Without the proof, the leader would put the end into its log at 20 s, and commit it at 60 s.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use quoring_api::{command::Version, error::Error, format::ClusterVersion};
use quoring_core::shard::consul::{self, Access, Answer, Change, Renewal, Write};
use tokio::time::{Instant, sleep};

use super::state::Worker;
use crate::{
    cluster::replica::ShardReplica,
    runtime::{metrics::CONSUL_SESSIONS_EXPIRED_TOTAL, tasks::spawn_blocking},
};

/// The pause between two looks at a datacenter's sessions.
const SESSION_ROUND_INTERVAL: Duration = Duration::from_millis(500);
/// A leader that has not proved its majority for this long has had an outage.
const MAX_UNPROVEN_TIME: Duration = Duration::from_millis(1_500);
/// A session ends after this many TTLs without a renewal. Clients of Consul count on the factor.
const TTL_FACTOR: u32 = 2;
/// The most sessions of a datacenter whose end one round proposes.
const MAX_EXPIRIES_PER_ROUND: usize = 1_024;
/// Time limit for the end of a session. A later round then proposes it again.
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(2);

/// The last renewal that was seen of each session, and the time from which its end is due.
type Timers = BTreeMap<String, (Version, Instant)>;

/// Keeps one task for each datacenter that is led here and has sessions, as long as the node runs.
pub(super) async fn run(worker: Arc<Worker>) {
    let timed: Arc<Mutex<BTreeSet<String>>> = Arc::default();
    metrics::counter!(CONSUL_SESSIONS_EXPIRED_TOTAL).increment(0);
    loop {
        sleep(SESSION_ROUND_INTERVAL).await;
        let router = &worker.node.router;
        let map = router.require_data().ok().filter(|map| map.settings.version >= ClusterVersion::CONSUL);
        let Some(map) = map else { continue };
        for datacenter in map.settings.consul_datacenters() {
            let Some(group) = led_replica(&worker, datacenter).filter(|_| !timed.lock().contains(datacenter))
            else {
                continue;
            };
            if !group
                .view()
                .is_ok_and(|view| consul::has_sessions(&view, group.any_shard(), datacenter) == Ok(true))
            {
                continue;
            }
            timed.lock().insert(datacenter.to_owned());
            let (own, timed, datacenter) = (worker.clone(), timed.clone(), datacenter.to_owned());
            worker.tasks.spawn("time sessions", async move {
                if let Err(error) = time_sessions(&own, &group, &datacenter).await {
                    tracing::debug!(group = %group.id(), datacenter, %error, "time the sessions");
                }
                timed.lock().remove(&datacenter);
            });
        }
    }
}

/// Returns the replica that leads the shard of a datacenter, if it is here.
fn led_replica(worker: &Worker, datacenter: &str) -> Option<ShardReplica> {
    let group = worker.node.router.locate(&consul::row(datacenter))?.group;
    ShardReplica::get(&worker.node.host, group).filter(|group| group.is_leader())
}

/// Times the sessions of a datacenter for as long as it has some, and its clients can surely renew them.
async fn time_sessions(worker: &Arc<Worker>, group: &ShardReplica, datacenter: &str) -> Result<(), Error> {
    let (term, mut timers, mut proven_at) = (group.leader_term(), Timers::new(), Instant::now());
    loop {
        let renewals = read_renewals(group, datacenter).await?;
        // A frozen shard has none either.
        if renewals.is_empty() {
            return Ok(());
        }
        let now = Instant::now();
        group.read_barrier(proven_at + MAX_UNPROVEN_TIME).await?;
        let map = worker.node.router.require_map()?;
        // The barrier may have passed before a pause of this process.
        if proven_at.elapsed() > MAX_UNPROVEN_TIME
            || group.leader_term() != term
            || !map.settings.consul_datacenters().any(|served| served == datacenter)
        {
            return Ok(());
        }
        proven_at = Instant::now();
        for (id, renewal) in take_due(&mut timers, renewals, now) {
            let (router, datacenter) = (worker.node.router.clone(), datacenter.to_owned());
            worker.tasks.spawn("end a session", async move {
                let write = Write::new(&datacenter, Access::default(), Change::Expire(id, renewal));
                match router.write_consul(write, now + EXPIRY_TIMEOUT).await {
                    Ok(Answer::Sessions(_, ended)) => {
                        metrics::counter!(CONSUL_SESSIONS_EXPIRED_TOTAL).increment(ended.len() as u64);
                    }
                    other => tracing::debug!(?other, "end a session"),
                }
            });
        }
        sleep(SESSION_ROUND_INTERVAL).await;
    }
}

/// Takes no permit for scans: a leader that waited behind its clients' scans would never end a session.
async fn read_renewals(group: &ShardReplica, datacenter: &str) -> Result<Vec<Renewal>, Error> {
    let (group, datacenter) = (group.clone(), datacenter.to_owned());
    let read = spawn_blocking(move || {
        consul::renewals(&group.view()?, group.any_shard(), &datacenter)
            .map_err(|fatal| Error::Unavailable(fatal.0))
    });
    read.await.map_err(|error| Error::Unavailable(error.to_string()))?
}

/// Notes renewals that were read before `now`, and returns those whose sessions should end.
fn take_due(timers: &mut Timers, renewals: Vec<Renewal>, now: Instant) -> Vec<(String, Version)> {
    let (known, mut due) = (std::mem::take(timers), Vec::new());
    for Renewal { id, version, ttl_ms, .. } in renewals {
        let mut due_at = match known.get(&id) {
            Some((seen, due_at)) if *seen == version => *due_at,
            _ => now + Duration::from_millis(ttl_ms) * TTL_FACTOR,
        };
        if due_at <= now && due.len() < MAX_EXPIRIES_PER_ROUND {
            due.push((id.clone(), version));
            due_at = now + EXPIRY_TIMEOUT;
        }
        timers.insert(id, (version, due_at));
    }
    due
}
