//! The rate of puts while one stream watches their table, against that of puts to a table without watchers.

use std::cell::Cell;

use futures_util::future::{join, try_join_all};
use rand::{RngExt as _, SeedableRng as _, rngs::Xoshiro256PlusPlus};

use super::{
    client::Client,
    cluster::Cluster,
    crowd::Crowd,
    table::{Figures, Table},
    turn::Plan,
};
use crate::Error;

const CONNECTIONS: usize = 64;

/// The length of a value, as in `quoring bench`.
const VALUE_BYTES: usize = 256;

/// The size of the random text that values are cut from, so that compression gains little.
const POOL_BYTES: usize = 1 << 20;

const SIDES: [&str; 4] = ["etcd", "etcd, watched", "Quoring", "Quoring, watched"];

pub(super) fn measure(plan: &Plan, clusters: &[Cluster; 2]) -> Result<Table, Error> {
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(0);
    let pool: Vec<u8> = (0..POOL_BYTES).map(|_| rng.random_range(b'a'..=b'z')).collect();
    let sides = plan.in_turns(&SIDES, async |side: usize, round: usize| {
        turn(plan, &clusters[side / 2], round, side % 2 == 1, &pool).await
    })?;
    Ok(Table { title: format!("puts, {CONNECTIONS} connections"), sides })
}

async fn turn(
    plan: &Plan,
    cluster: &Cluster,
    round: usize,
    is_watched: bool,
    pool: &[u8],
) -> Result<Figures, Error> {
    // A subscription outlasts its watcher, so the two sides cannot share a table.
    let table = if is_watched { "seen" } else { "dark" };
    let crowd = Crowd::open(table, is_watched.then_some((cluster.endpoint(round), None))).await?;
    let clients = Client::many(CONNECTIONS, |number| cluster.endpoint(number)).await?;
    let (window, done) = (plan.window(), &Cell::new(0_u64));
    let sessions = clients.into_iter().enumerate().map(|(number, mut client)| async move {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64((round * CONNECTIONS + number) as u64);
        while !window.is_over() {
            let (row, at) = (rng.random_range(0..plan.keys), rng.random_range(0..POOL_BYTES - VALUE_BYTES));
            client.put(table, row, &pool[at..at + VALUE_BYTES]).await?;
            done.set(done.get() + 1);
        }
        Ok::<(), Error>(())
    });
    let (written, measured) = join(try_join_all(sessions), window.measure(cluster, || done.get())).await;
    written?;
    // A watcher that falls behind leaves work for after the turn, which would flatter the rate.
    let behind = crowd.catch_up(if is_watched { done.get() } else { 0 }).await?;
    Ok(vec![
        ("puts/s", measured.per_second),
        ("servers' CPU per put, µs", measured.server_cores / measured.per_second * 1e6),
        ("load's CPU per put, µs", measured.load_cores / measured.per_second * 1e6),
        ("last event after last put, ms", behind.as_millis() as f64),
    ])
}
