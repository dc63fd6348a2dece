//! The memory and the CPU time that an idle control plane costs: as one of many keyspaces in Quoring, and as
//! the only user of an etcd cluster.

use std::{fs, path::Path, sync::Arc, time::Duration};

use futures_util::{
    StreamExt as _, TryStreamExt as _,
    future::{join, try_join_all},
    stream,
};
use h2::Ping;
use quoring::runtime::tls::{ClientFiles, client_config};
use quoring_etcd::{LeaseGrantRequest, LeaseGrantResponse};
use rustls::client::Resumption;
use tokio::time::{Instant, sleep_until};
use tokio_rustls::TlsConnector;

use super::{
    objects::Object,
    storage::{Storage, Watch},
};
use crate::{
    Error,
    watches::{
        cluster::Cluster,
        grpc::Grpc,
        table::{Figures, Table},
        turn::{Plan, Window},
    },
};

const KEYSPACES: usize = 100;

/// An apiserver has a client for each resource, with one watch, and a connection to every node.
const RESOURCES: usize = 62;

/// Resources that connect at the same time. More would wait for a node's limit on handshakes.
const OPENING: usize = 32;

/// The time that all control planes may take to connect.
const OPENING_TIMEOUT: Duration = Duration::from_secs(180);

/// An apiserver's lease for events lasts a little over an hour, and is never renewed.
const LEASE_SECONDS: i64 = 3_660;

#[derive(Clone, Copy)]
enum Call {
    Write,
    Read,
    Ping,
}

/// The calls of a control plane in a second. It pings the connection of each watch every 30 s.
const RATES: [(Call, f64); 3] =
    [(Call::Write, 1.4), (Call::Read, 1.3), (Call::Ping, RESOURCES as f64 / 30.0)];

struct Resource {
    storage: Storage,
    objects: Vec<Object>,
    /// The watch uses the first connection.
    watch: Watch,
}

pub(super) fn measure(plan: &Plan, clusters: &[Cluster; 2]) -> Result<Table, Error> {
    let ([etcd, quoring], mut identities) = (clusters, Vec::new());
    for name in (0..plan.scaled(KEYSPACES).max(2)).map(|number| format!("plane-{number}")) {
        quoring.create_keyspace(&name)?;
        identities.push(identity(&quoring.certificates(), &name)?);
    }
    // A second turn would use the memory that the first has freed.
    let plan = Plan { rounds: 1, warmup: plan.idle_time / 10, duration: plan.idle_time, ..*plan };
    let (with_opening, planes) =
        (Plan { warmup: plan.warmup + OPENING_TIMEOUT, ..plan }, [1, identities.len()]);
    let sides = with_opening.in_turns(&[etcd.name, quoring.name], async |side: usize, _| {
        turn(&plan, &clusters[side], &identities[..planes[side]]).await
    })?;
    Ok(Table { title: format!("for each idle control plane, over {:?}", plan.duration), sides })
}

pub(super) fn identity(dir: &Path, name: &str) -> Result<TlsConnector, Error> {
    let [ca, cert, key] = ["ca.pem", &format!("{name}.pem"), &format!("{name}.key")].map(|it| dir.join(it));
    let mut config = client_config(ClientFiles { ca: Some(&ca), identity: Some((&cert, &key)) })?;
    (config.alpn_protocols, config.resumption) = (vec![b"h2".to_vec()], Resumption::disabled());
    Ok(Arc::new(config).into())
}

async fn turn(plan: &Plan, cluster: &Cluster, identities: &[TlsConnector]) -> Result<Figures, Error> {
    let mut planes: Vec<Vec<Resource>> = Vec::new();
    for tls in identities {
        let resources = stream::iter(0..RESOURCES).map(|number| open(cluster, tls, number));
        planes.push(resources.buffered(OPENING).try_collect().await?);
    }
    let (window, count) = (plan.window(), planes.len() as f64);
    let loads = try_join_all(planes.iter_mut().map(|plane| idle(plane, window)));
    let (served, measured) = join(loads, window.measure(cluster, || 0)).await;
    let delay = served?.into_iter().max().unwrap_or_default();
    let memory = cluster.nodes.iter().map(|node| private_mib(node.pid)).sum::<Result<f64, _>>()?;
    for connection in planes.iter().flatten().flat_map(|resource| &resource.storage.connections) {
        if !connection.is_open().await {
            return Err("a node has closed a connection, whose memory would be missing".into());
        }
    }
    Ok(vec![
        ("private memory, MiB", memory / count),
        ("CPU, % of a core", 100.0 * measured.server_cores / count),
        ("slowest call, ms", delay.as_secs_f64() * 1e3),
        ("control planes", count),
    ])
}

/// Connects, and creates an object through each connection. All control planes use the same keys, so this
/// fails if two of them share a keyspace.
async fn open(cluster: &Cluster, tls: &TlsConnector, number: usize) -> Result<Resource, Error> {
    let (name, nodes) = (format!("resource-{number}"), cluster.nodes.len());
    let connections = (0..nodes).map(|node| Grpc::connect_tls(cluster.endpoint(number + node), tls));
    let (storage, mut objects) = (Storage::new(try_join_all(connections).await?), Object::many(&name, nodes));
    if number == 0 {
        let request = LeaseGrantRequest { ttl: LEASE_SECONDS, id: 0 };
        let lease: LeaseGrantResponse =
            storage.pick().call("/etcdserverpb.Lease/LeaseGrant", request).await?;
        objects[0].lease = lease.id;
    }
    try_join_all(objects.iter().map(|object| storage.update(object))).await?;
    let created = objects.iter().map(|object| object.revision.get()).max().unwrap_or_default();
    let watch = Watch::open(&storage.connections[0], &name, created).await?;
    Ok(Resource { storage, objects, watch })
}

/// Makes the calls of one control plane, and returns the longest time from when one was due to its end.
async fn idle(plane: &mut [Resource], window: Window) -> Result<Duration, Error> {
    let (begin, mut calls, mut longest) = (Instant::now(), Vec::new(), Duration::ZERO);
    for (call, rate) in RATES {
        // Control planes that wrote at the same moments would share syncs, which would flatter Quoring.
        let phase: f64 = rand::random();
        let due = |nth: usize| begin + Duration::from_secs_f64((nth as f64 + phase) / rate);
        calls.extend((0..).map(|nth| (due(nth), call, nth)).take_while(|(due, ..)| *due < window.until));
    }
    calls.sort_by_key(|(due, ..)| *due);
    for (due, call, nth) in calls {
        sleep_until(due).await;
        let Resource { storage, objects, watch } = &mut plane[nth % RESOURCES];
        match call {
            Call::Write => {
                storage.update(&objects[0]).await?;
                objects[0].check(watch.event().await?.kv.as_ref())?;
            }
            Call::Read => storage.get(&objects[0]).await?,
            Call::Ping => {
                let pings = storage.connections[0].pings.as_mut().ok_or("a connection cannot ping")?;
                pings.ping(Ping::opaque()).await?;
            }
        }
        longest = longest.max(due.elapsed());
    }
    Ok(longest)
}

/// Returns the resident memory that a process shares with no other, which leaves out its program.
fn private_mib(pid: u32) -> Result<f64, Error> {
    let text = fs::read_to_string(format!("/proc/{pid}/smaps_rollup"))?;
    let sizes = text.lines().filter_map(|line| line.strip_prefix("Private_")?.split_whitespace().nth(1));
    Ok(sizes.map(str::parse::<f64>).sum::<Result<f64, _>>()? / 1024.0)
}
