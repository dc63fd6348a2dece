//! Handovers a second of one lock that several contenders take and release at once, each with its own lease.

use std::{cell::Cell, time::Duration};

use futures_util::future::{join, try_join_all};
use tokio::{
    task::yield_now,
    time::{Instant, sleep},
};

use super::{
    client::{Client, Lease},
    cluster::Cluster,
    table::{Figures, Table},
    turn::{Plan, Window},
};
use crate::Error;

const CONTENDERS: usize = 8;

/// A lease lasts this much longer than its turn, so it needs no renewal.
const SPARE_TTL: Duration = Duration::from_secs(60);

/// How long the lock is held in the first half of the warm-up. A second holder has time to show up then.
const CHECKED_HOLD: Duration = Duration::from_millis(5);

/// The lock as its contenders see it.
struct Contest {
    name: String,
    window: Window,
    /// The end of the time in which holders wait for [`CHECKED_HOLD`].
    slow_until: Instant,
    is_held: Cell<bool>,
    /// The last holder and its token.
    last: Cell<Option<(usize, u64)>>,
    handovers: Cell<u64>,
}

pub(super) fn measure(plan: &Plan, clusters: &[Cluster; 2]) -> Result<Table, Error> {
    let sides =
        plan.on_each(clusters, async |cluster: &Cluster, round: usize| turn(plan, cluster, round).await)?;
    Ok(Table { title: format!("one lock, {CONTENDERS} contenders"), sides })
}

async fn turn(plan: &Plan, cluster: &Cluster, round: usize) -> Result<Figures, Error> {
    let mut contenders = Vec::new();
    for mut client in Client::many(CONTENDERS, |number| cluster.endpoint(number)).await? {
        let lease = client.grant(plan.warmup + plan.duration + SPARE_TTL).await?;
        contenders.push((client, lease));
    }
    let contest = Contest {
        name: format!("lock-{round}"),
        window: plan.window(),
        slow_until: Instant::now() + plan.warmup / 2,
        is_held: Cell::new(false),
        last: Cell::new(None),
        handovers: Cell::new(0),
    };
    let all =
        contenders.into_iter().enumerate().map(|(me, (client, lease))| contest.contend(me, client, lease));
    let (grants, measured) =
        join(try_join_all(all), contest.window.measure(cluster, || contest.handovers.get())).await;
    let grants = grants?;
    Ok(vec![
        ("handovers/s", measured.per_second),
        ("fewest grants of a contender", f64::from(grants.iter().copied().min().unwrap_or_default())),
        ("most grants of a contender", f64::from(grants.iter().copied().max().unwrap_or_default())),
        ("servers' CPU per handover, µs", measured.server_cores / measured.per_second * 1e6),
    ])
}

impl Contest {
    /// Takes and releases the lock until the end of the turn, and returns the number of grants. Fails if
    /// two contenders hold it together, or if the grants arrive in another order than that of their tokens.
    async fn contend(&self, me: usize, mut client: Client, lease: Lease) -> Result<u32, Error> {
        let mut grants = 0;
        while !self.window.is_over() {
            let held = client.lock(&self.name, &lease).await?;
            if self.is_held.replace(true) {
                return Err("two contenders hold the lock".into());
            }
            if let Some((holder, token)) = self.last.replace(Some((me, held.token))) {
                if held.token <= token {
                    return Err(format!("the token {} was granted after {token}", held.token).into());
                }
                self.handovers.set(self.handovers.get() + u64::from(holder != me));
            }
            grants += 1;
            if Instant::now() < self.slow_until {
                sleep(CHECKED_HOLD).await;
            } else {
                // The others read their connections meanwhile, so a second grant would be noticed.
                yield_now().await;
            }
            self.is_held.set(false);
            client.unlock(&self.name, &lease, held).await?;
        }
        Ok(grants)
    }
}
