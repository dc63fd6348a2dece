//! The rate that a tenant keeps while another floods their shard. In etcd, both use the one store.

use std::{cell::Cell, time::Duration};

use futures_util::future::{join, try_join_all};
use quoring_etcd::{RangeRequest, RangeResponse};
use tokio_rustls::TlsConnector;

use super::{
    idle::identity,
    objects::{Object, PODS, bounds},
    storage::Storage,
};
use crate::{
    Error,
    watches::{
        cluster::Cluster,
        grpc::Grpc,
        table::Table,
        turn::{Plan, Window, run},
    },
};

const NEIGHBOUR_CALLS: usize = 16;
const FLOODED_OBJECTS: usize = 10_000;

#[derive(Clone, Copy)]
enum Call {
    Update,
    Get,
    Page,
}

/// Each flood has its calls in flight, and the names of its two figures.
const FLOODS: [(Call, usize, [&str; 2]); 3] = [
    (Call::Update, 384, ["share kept beside 384 updates", "those updates per second"]),
    (Call::Get, 384, ["share kept beside 384 gets", "those gets per second"]),
    (Call::Page, 16, ["share kept beside 16 lists", "those lists per second"]),
];

pub(super) fn measure(plan: &Plan, clusters: &[Cluster; 2]) -> Result<Table, Error> {
    let [calm, wild] = ["calm", "wild"].map(|name| {
        clusters[1].create_keyspace(name).and_then(|()| identity(&clusters[1].certificates(), name))
    });
    let (calm, wild, mut objects) = (calm?, wild?, Vec::new());
    for cluster in clusters {
        let fill = async { connect(cluster, &wild).await?.fill(plan.scaled(FLOODED_OBJECTS)).await };
        objects.push((Object::many("leases", NEIGHBOUR_CALLS), run(Duration::from_secs(120), fill)?));
    }
    let sides = plan.longer(8).in_turns(&clusters.each_ref().map(|it| it.name), async |side: usize, _| {
        let (cluster, (own, pods)) = (&clusters[side], &objects[side]);
        let (neighbour, flooder) = (connect(cluster, &calm).await?, connect(cluster, &wild).await?);
        let alone = rate(cluster, plan.window(), &neighbour, own, Call::Update).await?;
        let mut figures = vec![("per second, alone", alone)];
        for (call, count, names) in FLOODS {
            let window = plan.window();
            let flood = rate(cluster, window, &flooder, &pods[..count.min(pods.len())], call);
            let (kept, flood) = join(rate(cluster, window, &neighbour, own, Call::Update), flood).await;
            figures.extend(names.into_iter().zip([kept? / alone, flood?]));
        }
        Ok(figures)
    })?;
    Ok(Table { title: format!("a neighbour's updates, {NEIGHBOUR_CALLS} in flight"), sides })
}

async fn connect(cluster: &Cluster, tls: &TlsConnector) -> Result<Storage, Error> {
    let connections = (0..cluster.nodes.len()).map(|node| Grpc::connect_tls(cluster.endpoint(node), tls));
    Ok(Storage::new(try_join_all(connections).await?))
}

/// Keeps one call in flight for each object.
async fn rate(
    cluster: &Cluster,
    window: Window,
    storage: &Storage,
    objects: &[Object],
    call: Call,
) -> Result<f64, Error> {
    let done = &Cell::new(0);
    let sessions = objects.iter().map(|object| async move {
        while !window.is_over() {
            match call {
                Call::Update => storage.update(object).await?,
                Call::Get => storage.get(object).await?,
                Call::Page => {
                    let (key, range_end) = bounds(PODS);
                    let request = RangeRequest { key, range_end, limit: 500, ..Default::default() };
                    let page: RangeResponse = storage.pick().call("/etcdserverpb.KV/Range", request).await?;
                    objects[0].check(page.kvs.first())?;
                }
            }
            done.set(done.get() + 1);
        }
        Ok::<(), Error>(())
    });
    let (called, measured) = join(try_join_all(sessions), window.measure(cluster, || done.get())).await;
    called.map(|_| measured.per_second)
}
