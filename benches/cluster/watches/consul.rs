//! The rows of `--consul`: the same requests of Consul's API to three servers of Consul and to Quoring.

use std::{
    cell::{Cell, RefCell},
    time::Duration,
};

use futures_util::future::{join, try_join, try_join_all};
use rand::{RngExt as _, SeedableRng as _, rngs::Xoshiro256PlusPlus};
use tokio::time::{Instant, sleep};

use super::{
    cluster::Cluster,
    http1::Http,
    table::{Figures, Table},
    turn::{self, Plan},
};
use crate::Error;

const CONNECTIONS: usize = 64;
/// The length of a value, as in `quoring bench`.
const VALUE_BYTES: usize = 256;
/// The keys of the tree, and those that the gets choose from.
const TREE_KEYS: usize = 1_000;
/// The trees of the row in which no two connections read the same one.
const OWN_TREES: usize = CONNECTIONS;
const BLOCKING_READS: usize = 1_000;
/// The time for all blocking reads to arrive at their nodes.
const SETTLE: Duration = Duration::from_millis(700);
/// The puts that wake all blocking reads in one turn.
const WAKES: usize = 5;

type Rng = Xoshiro256PlusPlus;

fn value(rng: &mut Rng) -> [u8; VALUE_BYTES] {
    let mut value = [0; VALUE_BYTES];
    rng.fill(&mut value);
    value
}

async fn connect(cluster: &Cluster, count: usize) -> Result<Vec<Http>, Error> {
    let mut connections = Vec::new();
    for number in 0..count {
        connections.push(Http::connect(cluster.endpoint(number)).await?);
    }
    Ok(connections)
}

async fn put(http: &mut Http, key: &str, value: &[u8]) -> Result<(), Error> {
    let response = http.ask(format_args!("PUT /v1/kv/{key}"), value).await?;
    if response.body_of(200)?.trim_ascii() == b"true" { Ok(()) } else { Err("a put has failed".into()) }
}

/// Reads linearizably, and checks that the answer has at least the base64 of this number of values.
async fn get(http: &mut Http, target: &str, values: usize) -> Result<(), Error> {
    let response = http.ask(format_args!("GET /v1/kv/{target}&consistent"), &[]).await?;
    let is_whole = response.body_of(200)?.len() > values * VALUE_BYTES * 4 / 3;
    if is_whole { Ok(()) } else { Err(format!("the answer to {target} is short").into()) }
}

/// Fills the prefixes `tree/0/`, `tree/1/` and so on.
fn fill(plan: &Plan, clusters: &[Cluster; 2], trees: usize) -> Result<(), Error> {
    for (cluster, tree) in clusters.iter().flat_map(|cluster| (0..trees).map(move |tree| (cluster, tree))) {
        turn::run(Duration::ZERO, async {
            let connections = connect(cluster, CONNECTIONS).await?.into_iter().enumerate();
            try_join_all(connections.map(|(number, mut http)| async move {
                let mut rng = Rng::seed_from_u64((tree * CONNECTIONS + number) as u64);
                for key in (number..plan.scaled(TREE_KEYS)).step_by(CONNECTIONS) {
                    put(&mut http, &format!("tree/{tree}/{key}"), &value(&mut rng)).await?;
                }
                Ok::<_, Error>(())
            }))
            .await
        })?;
    }
    Ok(())
}

/// Measures the rate of a request, which is given its connection, that one's number and a random source.
fn rate(
    plan: &Plan,
    clusters: &[Cluster; 2],
    what: &str,
    request: impl AsyncFn(&mut Http, usize, &mut Rng) -> Result<(), Error>,
) -> Result<Table, Error> {
    let sides = plan.on_each(clusters, async |cluster: &Cluster, round: usize| {
        let connections = connect(cluster, CONNECTIONS).await?;
        let (window, done, request) = (plan.window(), &Cell::new(0_u64), &request);
        let sessions = connections.into_iter().enumerate().map(|(number, mut http)| async move {
            let mut rng = Rng::seed_from_u64((round * CONNECTIONS + number) as u64);
            while !window.is_over() {
                request(&mut http, number, &mut rng).await?;
                done.set(done.get() + 1);
            }
            Ok::<_, Error>(())
        });
        let (ended, measured) = join(try_join_all(sessions), window.measure(cluster, || done.get())).await;
        ended?;
        let cpu_us = measured.server_cores / measured.per_second * 1e6;
        Ok(vec![("requests/s", measured.per_second), ("servers' CPU per request, µs", cpu_us)])
    })?;
    Ok(Table { title: format!("{what}, {CONNECTIONS} connections"), sides })
}

pub(super) fn puts(plan: &Plan, clusters: &[Cluster; 2]) -> Result<Table, Error> {
    rate(plan, clusters, "puts", async |http, _, rng| {
        put(http, &format!("key/{}", rng.random_range(0..plan.keys)), &value(rng)).await
    })
}

pub(super) fn gets(plan: &Plan, clusters: &[Cluster; 2]) -> Result<Table, Error> {
    fill(plan, clusters, 1)?;
    rate(plan, clusters, "consistent gets", async |http, _, rng| {
        get(http, &format!("tree/0/{}?", rng.random_range(0..plan.scaled(TREE_KEYS))), 1).await
    })
}

pub(super) fn same_tree(plan: &Plan, clusters: &[Cluster; 2]) -> Result<Table, Error> {
    trees(plan, clusters, 1, "one tree")
}

pub(super) fn own_trees(plan: &Plan, clusters: &[Cluster; 2]) -> Result<Table, Error> {
    trees(plan, clusters, OWN_TREES, "a tree for each connection")
}

fn trees(plan: &Plan, clusters: &[Cluster; 2], count: usize, what: &str) -> Result<Table, Error> {
    fill(plan, clusters, count)?;
    let keys = plan.scaled(TREE_KEYS);
    rate(plan, clusters, &format!("{what}, of {keys} keys"), async |http, number, _| {
        get(http, &format!("tree/{}/?recurse", number % count), keys).await
    })
}

pub(super) fn blocking(plan: &Plan, clusters: &[Cluster; 2]) -> Result<Table, Error> {
    let readers = plan.scaled(BLOCKING_READS);
    let sides =
        plan.on_each(clusters, async |cluster: &Cluster, round: usize| wake(cluster, readers, round).await)?;
    Ok(Table { title: format!("from a put to the answers of {readers} blocking reads"), sides })
}

async fn wake(cluster: &Cluster, readers: usize, round: usize) -> Result<Figures, Error> {
    let (mut writer, mut readers) =
        (Http::connect(cluster.endpoint(round)).await?, connect(cluster, readers).await?);
    let (mut rng, delays) = (Rng::seed_from_u64(round as u64), &RefCell::new(Vec::new()));
    put(&mut writer, "watched", &value(&mut rng)).await?;
    for _ in 0..WAKES {
        let index = async |http: &mut Http, query: &str| -> Result<u64, Error> {
            let response = http.ask(format_args!("GET /v1/kv/watched?consistent{query}"), &[]).await?;
            let entries: serde_json::Value = serde_json::from_slice(response.body_of(200)?)?;
            Ok(entries[0]["ModifyIndex"].as_u64().ok_or("an entry has no index")?)
        };
        let (known, sent_at) = (index(&mut writer, "").await?, &Cell::new(None));
        let query = &format!("&index={known}&wait=30s");
        let reads = try_join_all(readers.iter_mut().map(|http| async move {
            let found = index(http, query).await?;
            let sent_at: Instant = sent_at.get().filter(|_| found > known).ok_or("a read has not waited")?;
            delays.borrow_mut().push(sent_at.elapsed());
            Ok::<_, Error>(())
        }));
        let change = async {
            sleep(SETTLE).await;
            sent_at.set(Some(Instant::now()));
            put(&mut writer, "watched", &value(&mut rng)).await
        };
        try_join(reads, change).await?;
    }
    let mut delays = delays.take();
    delays.sort();
    let percentile = |percent: usize| delays[(delays.len() - 1) * percent / 100].as_secs_f64() * 1e3;
    Ok(vec![("p50, ms", percentile(50)), ("p99, ms", percentile(99))])
}
