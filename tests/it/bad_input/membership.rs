//! Nodes that have a wrong identity, or belong to another cluster.

use std::{collections::BTreeMap, fs};

use quoring::cluster::rpc::{
    coordinator::Admit,
    heartbeat::{ClockOffset, Heartbeat},
    node::InstallMap,
};
use quoring_api::{
    error::Error,
    ids::{ClusterId, Epoch, NodeId, StoreId},
};
use uuid::Uuid;

use crate::{
    harness::{Cluster, HEAL, Http, Node, Process, Role, Spec, WallClock, eventually, free_port, map_of},
    peer::ask,
};

pub(super) async fn until_answers(node: Http, status: u16, part: &str) {
    eventually(&format!("{} answers {status} with '{part}'", node.port), HEAL, async || {
        let response = node.get("/readyz").attempt().await.map_err(|failure| format!("{failure:?}"))?;
        if response.status == status && response.text().contains(part) {
            Ok(())
        } else {
            Err(response.text())
        }
    })
    .await;
}

#[tokio::test]
async fn worker_of_another_cluster_is_not_adopted() {
    let cluster = Cluster::start("stranger", Spec::one()).await;
    let apart = cluster.dir.path().join("apart");
    fs::create_dir(&apart).unwrap();
    let start = |args: &[&str]| Process::quoring(args, &apart, &apart.join("log")).unwrap();
    let (coordinator, worker) = (free_port(), free_port());
    let (theirs, number) = (format!("127.0.0.1:{coordinator}"), worker.to_string());
    let other = start(&["coordinator", &coordinator.to_string(), "--dir", "c"]);
    let stranger = start(&["worker", &number, "w", &theirs]);
    let node = Http::at(worker);
    until_answers(node, 200, "OK").await;
    eventually("the other cluster serves", HEAL, async || {
        let response = node.put("/kv/whose", "theirs").await;
        if response.status == 200 { Ok(()) } else { Err(response.text()) }
    })
    .await;
    // A worker uses a map before it has stored it, and an older map would not let it serve without its
    // coordinator. It takes one map at a time, so this answer follows the storing.
    let again = InstallMap { map: map_of(worker).await };
    assert_eq!(ask(worker, StoreId::default(), &again).await, Ok(()));
    cluster.any().put("/kv/whose", "ours").await.is(200);

    // It cannot be added, and a wrong command line does not let it in.
    let problem =
        cluster.any().call("POST", format!("/cluster/join?addr=127.0.0.1:{worker}")).await.problem(409);
    assert!(problem["detail"].as_str().unwrap().contains("belongs to cluster"), "{problem}");
    drop((stranger, other));
    let ours = format!("127.0.0.1:{}", cluster.coordinators().next().unwrap().port);
    let stranger = start(&["worker", &number, "w", &ours]);
    until_answers(node, 503, "clusters never merge").await;
    let held = eventually("its data is its own", HEAL, async || {
        let response = node.get("/kv/whose").await;
        if response.status == 200 { Ok(response.text()) } else { Err(response.text()) }
    })
    .await;
    assert_eq!(held, "theirs");
    drop(stranger);
    let status = cluster.status().await.unwrap();
    assert_eq!(status["workers"].as_array().unwrap().len(), 1, "{status}");
    cluster.any().get("/kv/whose").await.says("ours");
}

#[tokio::test]
async fn second_worker_with_the_same_id_is_rejected() {
    let cluster = Cluster::start("same-id", Spec::one()).await;
    let first = cluster.worker(0);
    cluster.any().put("/kv/same", "x").await.is(200);
    let before = cluster.status().await.unwrap();
    let copy = cluster.dir.path().join("copy");
    fs::create_dir(&copy).unwrap();
    fs::copy(first.dir.join("id"), copy.join("id")).unwrap();
    let coordinator = format!("127.0.0.1:{}", cluster.coordinators().next().unwrap().port);
    let port = free_port();
    let args = ["worker", &port.to_string(), copy.to_str().unwrap(), &coordinator];
    let second = Process::quoring(&args, cluster.dir.path(), &cluster.dir.path().join("second.log")).unwrap();
    until_answers(Http::at(port), 503, "already active").await;
    // The first cluster is unchanged, and goes on.
    let after = cluster.status().await.unwrap();
    for what in ["id", "node", "addr", "active"] {
        assert_eq!(after["workers"][0][what], before["workers"][0][what], "{after}");
    }
    assert_eq!(after["workers"].as_array().unwrap().len(), 1, "{after}");
    first.check_alive();
    first.http().get("/kv/same").await.says("x");
    drop(second);
}

#[tokio::test]
async fn old_maps_and_maps_of_other_clusters_are_ignored() {
    let cluster = Cluster::start("old-orders", Spec::one()).await;
    cluster.any().put("/kv/orders", "x").await.is(200);
    let worker = cluster.worker(0).port;
    cluster.until_at_rest().await;
    let epoch = cluster.status().await.unwrap()["epoch"].clone();
    let map = eventually("the worker has the last map", HEAL, async || {
        let map = map_of(worker).await;
        if epoch == map.epoch.0 { Ok(map) } else { Err(format!("{map:?}")) }
    })
    .await;
    let mut old = map.clone();
    old.epoch.0 -= 1;
    old.shards.clear();
    old.workers.clear();
    old.coordinators.clear();
    let reply = ask(worker, StoreId::default(), &InstallMap { map: old.clone() }).await;
    assert_eq!(reply, Ok(()), "it is as good as late");
    // A newer map of another cluster is not.
    old.epoch.0 += 100;
    old.cluster = ClusterId(Uuid::new_v4());
    let reply = ask(worker, StoreId::default(), &InstallMap { map: old.clone() }).await;
    assert!(matches!(&reply, Err(Error::Refused(why)) if why.contains("another cluster")), "{reply:?}");
    // Nor does a coordinator join that cluster.
    let seat = Admit { node: NodeId(9), map: old };
    for node in &cluster.nodes {
        let reply = ask(node.port, StoreId::default(), &seat).await;
        assert!(matches!(reply, Err(Error::Refused(_))), "{reply:?}");
    }
    assert_eq!(map_of(worker).await, map);
    cluster.any().get("/kv/orders").await.says("x");
    assert_eq!(cluster.status().await.unwrap()["epoch"], map.epoch.0);
}

/// Both workers would be looked for at one address, and the node there would be taken for the other one with
/// its directory lost.
#[tokio::test]
async fn worker_advertising_a_foreign_address_is_rejected() {
    let cluster = Cluster::start("advertised", Spec::one()).await;
    let (first, root) = (cluster.worker(0), cluster.dir.path().to_owned());
    let coordinator = cluster.coordinators().next().unwrap().port;
    let turned_away = async |advertised: u16, part: &str| {
        let (port, advertised) = (free_port(), format!("127.0.0.1:{advertised}"));
        let at = format!("127.0.0.1:{coordinator}");
        let further = ["--advertise", &advertised];
        let second = Node::new(&root, Role::Worker, port, &at, &further);
        second.start();
        until_answers(second.http(), 503, part).await;
    };
    turned_away(first.port, &format!("worker {} responds", first.id())).await;
    turned_away(coordinator, "coordinator 1 responds").await;
    turned_away(free_port(), "cannot reach this worker").await;
    let status = cluster.status().await.unwrap();
    assert_eq!(status["workers"].as_array().unwrap().len(), 1, "{status}");
    // The other nodes were not affected.
    for node in &cluster.nodes {
        let log = fs::read_to_string(&node.log).unwrap();
        assert!(!log.contains("directory"), "{log}");
    }
}

/// Only a wrong clock is reported: a late heartbeat must not look like a slow clock.
#[tokio::test]
async fn large_clock_offset_is_reported() {
    const HOURS: i64 = 5 * 3_600;
    let cluster = Cluster::start("clock-off", Spec::one()).await;
    let coordinator = cluster.coordinators().next().unwrap().port;
    let (root, at) = (cluster.dir.path().to_owned(), format!("127.0.0.1:{coordinator}"));
    let clock = WallClock::new(&root);
    let mut late = Node::new(&root, Role::Worker, free_port(), &at, &[]);
    late.set_command_prefix(clock.command_prefix());
    for (ahead, way) in [(HOURS, "5 h 0 min 0 s ahead"), (-HOURS, "behind")] {
        clock.is_ahead(ahead);
        late.start();
        until_answers(late.http(), 503, way).await;
        late.kill();
    }
    let status = cluster.status().await.unwrap();
    assert_eq!(status["workers"].as_array().unwrap().len(), 1, "{status}");

    // A member whose clock goes wrong is told in the reply to its heartbeat, and `/cluster` shows it. The
    // next right clock clears it. An offset measured against another coordinator's clock says nothing.
    let member = NodeId(status["workers"][0]["node"].as_u64().unwrap());
    let leader = NodeId(status["coordinators"]["leader"].as_u64().unwrap());
    let heartbeat = |of, ahead| Heartbeat {
        node: member,
        epoch: Epoch(u64::MAX),
        replicas: Vec::new(),
        clock: Some(ClockOffset { of, ahead_ms: ahead * 1_000 }),
        incomplete: false,
        unfit_to_lead: false,
        room_bytes: u64::MAX,
        contacts: BTreeMap::new(),
    };
    let store = StoreId(Uuid::new_v4());
    for (of, ahead, off) in [(NodeId(99), HOURS, false), (leader, HOURS, true), (leader, 0, false)] {
        let clock_off_ms = ask(coordinator, store, &heartbeat(of, ahead)).await.unwrap().clock_off_ms;
        assert_eq!(clock_off_ms.is_some_and(|off| off > 4 * 3_600_000), off, "{clock_off_ms:?}");
    }
    eventually("it is as it was", HEAL, async || {
        let status = cluster.status().await?;
        let fine = status["workers"][0]["clock_off_ms"].is_null() && status["workers"][0]["active"] == true;
        if fine { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
    cluster.any().put("/kv/clock?ttl=1h", "x").await.is(200);
    cluster.any().get("/kv/clock").await.says("x");
}
