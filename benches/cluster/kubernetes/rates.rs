//! The rates of conditional updates, of linearizable gets, and of lists.

use std::{cell::Cell, time::Duration};

use futures_util::future::{join, try_join_all};
use tokio::time::Instant;

use super::{objects::Object, storage::Storage};
use crate::{
    Error,
    watches::{
        cluster::Cluster,
        table::{Figures, Table},
        turn::{Measured, Plan, Window, run},
    },
};

const IN_FLIGHT: usize = 64;
const OBJECTS: usize = 10_000;

const LISTED_OBJECTS: usize = 50_000;
const PAGE_OBJECTS: usize = 500;

const FILL_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) fn updates(plan: &Plan, clusters: &[Cluster; 2]) -> Result<Table, Error> {
    let title = format!("conditional updates, {IN_FLIGHT} in flight");
    filled(plan, clusters, title, OBJECTS, async |cluster, storage, objects| {
        saturate(plan.window(), cluster, objects, async |object| storage.update(object).await).await
    })
}

pub(super) fn gets(plan: &Plan, clusters: &[Cluster; 2]) -> Result<Table, Error> {
    let title = format!("linearizable gets, {IN_FLIGHT} in flight");
    filled(plan, clusters, title, OBJECTS, async |cluster, storage, objects| {
        saturate(plan.window(), cluster, objects, async |object| storage.get(object).await).await
    })
}

pub(super) fn lists(plan: &Plan, clusters: &[Cluster; 2]) -> Result<Table, Error> {
    let limit = plan.scaled(PAGE_OBJECTS);
    let title = format!("lists of {} objects, in pages of {limit}", plan.scaled(LISTED_OBJECTS));
    filled(plan, clusters, title, LISTED_OBJECTS, async |cluster, storage, objects| {
        // Early pages have more keys to count than late ones, so only whole lists give a rate.
        let (begin, window, mut lists) = (Instant::now(), plan.window(), 0.0);
        let load = async {
            while !window.is_over() {
                storage.list(objects, limit).await?;
                lists += 1.0;
            }
            Ok::<_, Error>(lists / begin.elapsed().as_secs_f64())
        };
        let (rate, measured) = join(load, window.measure(cluster, || 0)).await;
        Ok(Measured { per_second: rate?, ..measured })
    })
}

/// Fills both systems with objects, and lets them take turns.
fn filled(
    plan: &Plan,
    clusters: &[Cluster; 2],
    title: String,
    count: usize,
    turn: impl AsyncFn(&Cluster, &Storage, &[Object]) -> Result<Measured, Error>,
) -> Result<Table, Error> {
    let fill = |cluster| {
        run(FILL_TIMEOUT, async move { Storage::connect(cluster).await?.fill(plan.scaled(count)).await })
    };
    let objects = [fill(&clusters[0])?, fill(&clusters[1])?];
    let sides = plan.in_turns(&clusters.each_ref().map(|cluster| cluster.name), async |side: usize, _| {
        turn(&clusters[side], &Storage::connect(&clusters[side]).await?, &objects[side]).await.map(figures)
    })?;
    Ok(Table { title, sides })
}

fn figures(measured: Measured) -> Figures {
    vec![
        ("per second", measured.per_second),
        ("servers' CPU, cores", measured.server_cores),
        ("load's CPU, cores", measured.load_cores),
    ]
}

/// Keeps calls for random objects in flight until the end of the window. No two have the same object.
pub(super) async fn saturate(
    window: Window,
    cluster: &Cluster,
    objects: &[Object],
    call: impl AsyncFn(&Object) -> Result<(), Error>,
) -> Result<Measured, Error> {
    let (call, done) = (&call, &Cell::new(0));
    let sessions = (0..IN_FLIGHT).map(|session| async move {
        let own = session * objects.len() / IN_FLIGHT..(session + 1) * objects.len() / IN_FLIGHT;
        while !window.is_over() {
            call(&objects[rand::random_range(own.clone())]).await?;
            done.set(done.get() + 1);
        }
        Ok::<(), Error>(())
    });
    let (called, measured) = join(try_join_all(sessions), window.measure(cluster, || done.get())).await;
    called.map(|_| measured)
}
