//! The memory and the processor time of one node that holds many idle watchers of different keys.

use std::time::Duration;

use rustix::param::clock_ticks_per_second;
use tokio::time::{Instant, sleep};

use super::{
    client::Client,
    cluster::Cluster,
    crowd::Crowd,
    idle_floor,
    table::{Figures, Table},
    turn::{Plan, run},
};
use crate::{
    Error,
    growth::nodes::{resident, ticks},
};

const WATCHERS: usize = 10_000;

const TABLE: &str = "idle";

/// The time with watchers. It is three intervals of Quoring's `progress` events, which come in bursts.
const IDLE_TIME: Duration = Duration::from_secs(27);

/// The same for one interval of `?progress=1m`.
const QUIET_TIME: Duration = Duration::from_secs(60);

/// The time without watchers before. The kernel counts hundredths of a second, which is 0.1 % of this.
const BASE_TIME: Duration = Duration::from_secs(10);

/// Both times in a smoke run.
const SHORT_TIME: Duration = Duration::from_secs(2);

const MIB: f64 = 1024.0 * 1024.0;

pub(super) fn measure(plan: &Plan, clusters: &[Cluster; 2]) -> Result<Table, Error> {
    measure_with(plan, clusters, ("10s", IDLE_TIME))
}

/// Works as [`measure`], for watchers that ask for a `progress` event only once a minute.
pub(super) fn measure_quiet(plan: &Plan, clusters: &[Cluster; 2]) -> Result<Table, Error> {
    measure_with(plan, clusters, ("1m", QUIET_TIME))
}

fn measure_with(
    plan: &Plan,
    clusters: &[Cluster; 2],
    (progress, time): (&str, Duration),
) -> Result<Table, Error> {
    let (warmup, duration) = if plan.smoke { (SHORT_TIME, SHORT_TIME) } else { (BASE_TIME, time) };
    // A second turn would use the memory that the first has freed.
    let plan = Plan { rounds: 1, warmup, duration, ..*plan };
    let watchers = plan.scaled(WATCHERS);
    let floor = run(duration, idle_floor::cpu_percent(watchers, duration))?;
    let sides =
        plan.on_each(clusters, async |cluster: &Cluster, _: usize| turn(&plan, cluster, progress).await)?;
    let title = format!(
        "{watchers} idle watchers on one node, progress={progress}, {duration:?}; three bare writes to each take {floor:.2} %"
    );
    Ok(Table { title, sides })
}

async fn turn(plan: &Plan, cluster: &Cluster, progress: &str) -> Result<Figures, Error> {
    let (pid, endpoint, watchers) = (cluster.nodes[0].pid, cluster.endpoint(0), plan.scaled(WATCHERS) as u64);
    let cpu_before = cpu_percent(pid, plan.warmup).await?;
    let before = resident(pid)?;
    let crowd = Crowd::open_with(TABLE, (0..watchers).map(|row| (endpoint, Some(row))), progress).await?;
    let opened = resident(pid)?;
    let cpu = cpu_percent(pid, plan.duration).await?;
    let after = resident(pid)?;
    // The figures count only if the watchers still work.
    Client::connect(endpoint).await?.put(TABLE, watchers - 1, b"awake").await?;
    crowd.catch_up(1).await?;
    Ok(vec![
        ("more memory at the end, MiB", (after - before) / MIB),
        ("more memory once all are open, MiB", (opened - before) / MIB),
        ("memory without watchers, MiB", before / MIB),
        ("CPU, % of a core", cpu),
        ("CPU without watchers, % of a core", cpu_before),
    ])
}

/// Returns the processor time that a process uses during a time, in percent of a core.
async fn cpu_percent(pid: u32, during: Duration) -> Result<f64, Error> {
    let used = || ticks(pid).ok_or("the node has ended");
    let (begin, before) = (Instant::now(), used()?);
    sleep(during).await;
    let seconds = (used()? - before) as f64 / clock_ticks_per_second() as f64;
    Ok(100.0 * seconds / begin.elapsed().as_secs_f64())
}
