//! Events a second while many watchers follow one key, which one connection writes as fast as it can.

use std::thread;

use tokio::{sync::oneshot, time::Instant};

use super::{
    client::Client,
    cluster::{Cluster, Endpoint},
    crowd::Crowd,
    table::{Figures, Table},
    turn::{Plan, Window, run},
};
use crate::Error;

const WATCHERS: usize = 5_000;

const TABLE: &str = "hot";

/// A short value, such as the address of a service.
const VALUE: &[u8] = b"10.11.12.13:8080";

pub(super) fn measure(plan: &Plan, clusters: &[Cluster; 2]) -> Result<Table, Error> {
    // One write takes a while to reach all watchers, and a turn should cover many.
    let plan = plan.longer(2);
    let sides =
        plan.on_each(clusters, async |cluster: &Cluster, round: usize| turn(&plan, cluster, round).await)?;
    Ok(Table { title: format!("one key, {} watchers", plan.scaled(WATCHERS)), sides })
}

async fn turn(plan: &Plan, cluster: &Cluster, round: usize) -> Result<Figures, Error> {
    let (watchers, row) = (plan.scaled(WATCHERS), round as u64);
    let crowd = Crowd::open(TABLE, (0..watchers).map(|number| (cluster.endpoint(number), Some(row)))).await?;
    let (window, endpoint) = (plan.window(), cluster.endpoint(round));
    let length = plan.warmup + plan.duration;
    let (report, written) = oneshot::channel();
    // On the thread of the watchers, each write would wait for its turn among them.
    thread::spawn(move || {
        // Nobody listens if the turn has failed.
        let _ = report.send(run(length, write(endpoint, row, window)).map_err(|error| error.to_string()));
    });
    let measured = window.measure(cluster, || crowd.events()).await;
    if let Err(error) = crowd.check() {
        eprintln!("  {}: {error}", cluster.name);
    }
    let ended = crowd.ended();
    let puts = written.await?? as f64 / plan.duration.as_secs_f64();
    Ok(vec![
        ("events/s", measured.per_second),
        ("puts/s", puts),
        ("events delivered, % of those caused", 100.0 * measured.per_second / (puts * watchers as f64)),
        ("watchers that ended", ended as f64),
        ("servers' CPU, cores", measured.server_cores),
        ("load's CPU, cores", measured.load_cores),
    ])
}

/// Writes a row until the end of the window, and returns the number of writes that ended within it.
async fn write(endpoint: Endpoint, row: u64, window: Window) -> Result<u64, Error> {
    let mut client = Client::connect(endpoint).await?;
    let mut puts = 0;
    while !window.is_over() {
        client.put(TABLE, row, VALUE).await?;
        puts += u64::from((window.from..window.until).contains(&Instant::now()));
    }
    Ok(puts)
}
