//! Many leases that are renewed while a leader is killed: how many of them end early.
//!
//! The result is no speed, so both systems take this load at the same time. The killed node stays down.
//! Every lease is renewed again when a whole TTL has passed since the kill, which shows any that was lost.

use std::{cell::Cell, collections::VecDeque, time::Duration};

use futures_util::future::{join, join_all, try_join, try_join_all};
use rustix::process::Signal;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{
    client::{Client, Lease},
    cluster::Cluster,
    table::{Side, Table},
    turn::{Plan, run},
};
use crate::{Error, quiet::until_quiet, systems::send};

const LEASES: usize = 10_000;

/// The leases are divided among this many clients.
const CONNECTIONS: usize = 64;

const TTL: Duration = Duration::from_secs(30);

/// Interval between the renewals of one lease. Those of all leases are spread evenly over it.
const PERIOD: Duration = Duration::from_secs(10);

/// Time from the first renewal to the kill.
const KILL_AFTER: Duration = Duration::from_secs(5);

/// A client asks the next node after this time, as a request may be lost with the leader.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// The pause after a failed attempt.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A lease that has not been found to have ended.
struct Kept {
    lease: Lease,
    /// The time of its next renewal, counted from the first renewal of all.
    due: Duration,
    /// When its last successful request was sent. The lease must last for a TTL from then on.
    asked: Instant,
}

/// The renewals of one system.
struct Renewals<'c> {
    cluster: &'c Cluster,
    length: Duration,
    renewed: Cell<u32>,
    failed: Cell<u32>,
    ended_early: Cell<u32>,
    ended_overdue: Cell<u32>,
    longest_gap: Cell<Duration>,
}

pub(super) fn measure(plan: &Plan, clusters: &[Cluster; 2]) -> Result<Table, Error> {
    let count = plan.scaled(LEASES);
    let length = KILL_AFTER + PERIOD + if plan.smoke { Duration::ZERO } else { TTL };
    let [etcd, quoring] = clusters;
    until_quiet()?;
    let sides = run(length, async {
        let leases = try_join(grant(etcd, count), grant(quoring, count)).await?;
        // These calls block the thread, so they come before the renewals.
        let leaders = (etcd.leader()?, quoring.leader()?);
        try_join(keep(etcd, leases.0, leaders.0, length), keep(quoring, leases.1, leaders.1, length)).await
    })?;
    let title =
        format!("{count} leases of {TTL:?}, renewed every {PERIOD:?} for {length:?}, a leader killed");
    Ok(Table { title, sides: vec![sides.0, sides.1] })
}

/// Returns the new leases of each client.
async fn grant(cluster: &Cluster, count: usize) -> Result<Vec<Vec<Kept>>, Error> {
    let clients = Client::many(CONNECTIONS, |number| cluster.endpoint(number)).await?;
    let sessions = clients.into_iter().enumerate().map(|(first, mut client)| async move {
        let mut own = Vec::new();
        for number in (first..count).step_by(CONNECTIONS) {
            let (due, asked) = (PERIOD.mul_f64(number as f64 / count as f64), Instant::now());
            own.push(Kept { lease: client.grant(TTL).await?, due, asked });
        }
        Ok::<Vec<Kept>, Error>(own)
    });
    try_join_all(sessions).await.map_err(|error| format!("{}: {error}", cluster.name).into())
}

/// Renews the leases for a time, and kills the process `leader` early in it.
async fn keep(
    cluster: &Cluster,
    leases: Vec<Vec<Kept>>,
    leader: u32,
    length: Duration,
) -> Result<Side, Error> {
    let renewals = Renewals {
        cluster,
        length,
        renewed: Cell::new(0),
        failed: Cell::new(0),
        ended_early: Cell::new(0),
        ended_overdue: Cell::new(0),
        longest_gap: Cell::new(Duration::ZERO),
    };
    let begin = Instant::now();
    let sessions = leases.into_iter().enumerate().map(|(node, own)| renewals.session(node, own, begin));
    let kill = async {
        sleep(KILL_AFTER).await;
        send(leader, Signal::KILL)
    };
    let (_, killed) = join(join_all(sessions), kill).await;
    killed?;
    let figures = vec![
        ("ended early", f64::from(renewals.ended_early.get())),
        ("ended after a TTL without a renewal", f64::from(renewals.ended_overdue.get())),
        ("renewals", f64::from(renewals.renewed.get())),
        ("failed attempts", f64::from(renewals.failed.get())),
        ("longest time without a renewal, s", renewals.longest_gap.get().as_secs_f64()),
    ];
    Ok(Side { name: cluster.name, turns: vec![figures] })
}

impl Renewals<'_> {
    /// Renews the leases of one client, which are in the order of their times.
    async fn session(&self, mut node: usize, leases: Vec<Kept>, begin: Instant) {
        let (mut queue, mut client) = (VecDeque::from(leases), None);
        while let Some(kept) = queue.pop_front().filter(|kept| kept.due < self.length) {
            sleep_until(begin + kept.due).await;
            let (asked, is_alive) = loop {
                let asked = Instant::now();
                let answer = timeout(ATTEMPT_TIMEOUT, self.attempt(&mut client, node, &kept.lease)).await;
                if let Ok(Ok(is_alive)) = answer {
                    break (asked, is_alive);
                }
                self.failed.update(|count| count + 1);
                node += 1;
                sleep(RETRY_PAUSE).await;
            };
            let gap = kept.asked.elapsed();
            self.longest_gap.update(|longest| longest.max(gap));
            let counter = match (is_alive, gap < TTL) {
                (true, _) => &self.renewed,
                (false, true) => &self.ended_early,
                (false, false) => &self.ended_overdue,
            };
            counter.update(|count| count + 1);
            if is_alive {
                queue.push_back(Kept { lease: kept.lease, due: kept.due + PERIOD, asked });
            }
        }
    }

    /// Sends one renewal, and returns whether the lease is alive. A failure leaves no connection in `idle`.
    async fn attempt(&self, idle: &mut Option<Client>, node: usize, lease: &Lease) -> Result<bool, Error> {
        let mut client = match idle.take() {
            Some(client) => client,
            None => Client::connect(self.cluster.endpoint(node)).await?,
        };
        let is_alive = client.renew(lease, TTL).await?;
        *idle = Some(client);
        Ok(is_alive)
    }
}
