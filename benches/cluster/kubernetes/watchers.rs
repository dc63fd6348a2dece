//! The time from the request of an update to its event at each of many watchers.

use std::time::Duration;

use tokio::{
    sync::mpsc,
    task::spawn_local,
    time::{Instant, sleep},
};

use super::{
    objects::PODS,
    storage::{Storage, Watch},
};
use crate::{
    Error,
    watches::{
        cluster::Cluster,
        grpc::Grpc,
        table::{Figures, Table},
        turn::Plan,
    },
};

const WATCHERS: usize = 1_000;

/// The time from the last event of an update to the next update.
const REST: Duration = Duration::from_millis(20);

pub(super) fn measure(plan: &Plan, clusters: &[Cluster; 2]) -> Result<Table, Error> {
    // A percentile needs more samples than a rate does.
    let plan = plan.longer(2);
    let sides = plan.on_each(clusters, async |cluster, _| turn(&plan, cluster).await)?;
    Ok(Table { title: format!("from an update to {} watchers", plan.scaled(WATCHERS)), sides })
}

async fn turn(plan: &Plan, cluster: &Cluster) -> Result<Figures, Error> {
    let (storage, watchers) = (Storage::connect(cluster).await?, plan.scaled(WATCHERS));
    let object = &storage.fill(1).await?[0];
    let (report, mut arrivals) = mpsc::channel(watchers);
    for number in 0..watchers {
        let (connection, report) = (Grpc::connect(cluster.endpoint(number)).await?, report.clone());
        let mut watch = Watch::open(&connection, PODS, object.revision.get()).await?;
        spawn_local(async move { while report.send((watch.event().await, Instant::now())).await.is_ok() {} });
    }
    let (window, mut waits) = (plan.window(), Vec::new());
    while !window.is_over() || waits.is_empty() {
        let begin = Instant::now();
        storage.update(object).await?;
        for _ in 0..watchers {
            let (event, arrival) = arrivals.recv().await.ok_or("the watchers have ended")?;
            object.check(event?.kv.as_ref())?;
            waits.extend((begin >= window.from).then_some(arrival - begin));
        }
        sleep(REST).await;
    }
    waits.sort_unstable();
    let percentile = |percent: usize| waits[((waits.len() - 1) * percent).div_ceil(100)].as_secs_f64() * 1e3;
    Ok(vec![
        ("p99, ms", percentile(99)),
        ("p50, ms", percentile(50)),
        ("updates", (waits.len() / watchers) as f64),
    ])
}
