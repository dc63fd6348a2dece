//! Disks that hang or fail. A node whose disk hangs leads nothing until the disk is back, and the others go
//! on. A node whose disk fails reports it and exits, and comes back with all that it had acknowledged.

use std::{collections::BTreeMap, time::Duration};

use rustix::io::Errno;
use serde_json::Value;

use crate::harness::{
    Cluster, Disk, HEAL, Load, Node, Role, Spec, decided, eventually, until_event, until_named,
};

/// Timeout for shards to get another leader: a sync has to hang for 2 s, and a busy machine is given longer.
const SOON: Duration = Duration::from_secs(20);

/// More than twice the interval after which the coordinators repeat a leadership transfer.
const A_WHILE: Duration = Duration::from_secs(8);

async fn until_unfit_to_lead(node: &Node) {
    eventually("the node says that its disk hangs", SOON, async || {
        node.check_alive();
        let response = node.http().get("/readyz").attempt().await.map_err(|why| format!("{why:?}"))?;
        if response.status == 503 && response.text().contains("disk") { Ok(()) } else { Err(response.text()) }
    })
    .await;
}

/// Starts a cluster in which each node of a role has a faulty disk, and returns the disks in the nodes'
/// order.
async fn cluster_with(name: &str, role: Role, spec: Spec) -> (Cluster, Vec<Disk>) {
    let mut cluster = Cluster::unstarted(name, spec).await;
    let root = cluster.dir.path().to_owned();
    let mut disks = Vec::new();
    for node in cluster.nodes.iter_mut().filter(|node| node.role == role) {
        let disk = Disk::new(&root.join(format!("disk-{}", node.port)));
        node.set_command_prefix(disk.command_prefix());
        disks.push(disk);
    }
    cluster.restart_all().await;
    (cluster, disks)
}

/// Returns a key of every shard.
async fn keys(cluster: &Cluster) -> BTreeMap<u64, String> {
    let shards = cluster.shards().await.len();
    let mut keys = BTreeMap::new();
    for number in 0.. {
        let key = format!("limp-{number}");
        let ring = cluster.any().get(format!("/ring?key={key}")).await.is(200).json();
        keys.entry(ring["shard"].as_u64().unwrap()).or_insert(key);
        if keys.len() == shards {
            break;
        }
    }
    keys
}

/// Returns the shards that a worker leads.
fn led(status: &Value, id: &str) -> Vec<u64> {
    let shards = status["shards"].as_array().unwrap().iter().filter(|shard| shard["leader"] == id);
    shards.map(|shard| shard["id"].as_u64().unwrap()).collect()
}

/// Returns when a worker was last heard, seconds since 1970.
fn last_heard(status: &Value, id: &str) -> Duration {
    let worker = status["workers"].as_array().unwrap().iter().find(|worker| worker["id"] == id).unwrap();
    let time = humantime::parse_rfc3339(worker["last_ping"].as_str().unwrap()).unwrap();
    time.duration_since(std::time::UNIX_EPOCH).unwrap()
}

/// The former leader cannot store its successor's term, so openraft goes on saying that it leads.
#[tokio::test]
async fn a_former_leader_whose_disk_hangs_holds_up_no_request() {
    let spec = Spec { coordinators: 1, shards: 1, ..Spec::default() };
    let (cluster, disks) = cluster_with("disk-deposed", Role::Worker, spec).await;
    let (leader, _) = cluster.leader_and_followers("key").await;
    let load = Load::start("deposed", 1, &[cluster.nodes[0].port]);
    load.until_more(10).await;
    disks[cluster.workers().position(|worker| worker.port == leader.port).unwrap()].hang();
    eventually("another worker leads", HEAL, async || {
        let status = cluster.status().await?;
        if led(&status, &leader.id()).is_empty() { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
    for node in cluster.each() {
        decided(node.put("/kv/key", "value")).await.is(200);
        assert_eq!(decided(node.get("/kv/key")).await.is(200).text(), "value");
    }
    load.until_more(60).await;
}

#[tokio::test]
async fn a_worker_leads_nothing_while_its_disk_hangs() {
    let spec = Spec { shards: 6, ..Spec::default() };
    let (cluster, disks) = cluster_with("disk-worker", Role::Worker, spec).await;
    let (victim, disk) = (cluster.worker(0), &disks[0]);
    let (id, keys) = (victim.id(), keys(&cluster).await);
    let before = eventually("it leads its share", HEAL, async || {
        let status = cluster.status().await?;
        let shards = status["shards"].as_array().unwrap();
        let is_at_rest = shards.iter().all(|shard| shard["leader"] == shard["replicas"][0]);
        let led = led(&status, &id);
        if is_at_rest && led.len() >= 2 { Ok(led) } else { Err(status.to_string()) }
    })
    .await;
    let others: Vec<_> = cluster.ports().into_iter().filter(|port| *port != victim.port).collect();
    let load = Load::start("disk", 4, &others);
    load.until_more(60).await;

    for round in 0..2 {
        disk.hang();
        // Each of its shards gets another leader, and requests are answered in time meanwhile.
        for shard in &before {
            let put = format!("/kv/{}", keys[shard]);
            eventually("a shard is written to", SOON, async || {
                let response = cluster.any().put(&put, round.to_string()).await;
                if response.status == 200 {
                    return Ok(());
                }
                response.problem(if response.status == 504 { 504 } else { 503 });
                Err(response.text())
            })
            .await;
        }
        until_unfit_to_lead(victim).await;
        eventually("it leads nothing", SOON, async || {
            let led = led(&cluster.status().await?, &id);
            if led.is_empty() { Ok(()) } else { Err(format!("{led:?}")) }
        })
        .await;
        // The coordinators hear the worker, know that it is the primary of these shards, and leave the
        // leaderships where they are.
        let since = last_heard(&cluster.status().await.unwrap(), &id);
        eventually("time passes", HEAL, async || {
            let status = cluster.status().await?;
            assert_eq!(led(&status, &id), [0; 0], "a leadership was given to a node whose disk hangs");
            let heard = last_heard(&status, &id);
            if heard >= since + A_WHILE { Ok(()) } else { Err(format!("last heard at {heard:?}")) }
        })
        .await;
        load.until_more(60).await;
        until_unfit_to_lead(victim).await;

        disk.heal();
        cluster.until_healthy().await;
        eventually("it leads as before", HEAL, async || {
            let led = led(&cluster.status().await?, &id);
            if led.len() >= before.len() { Ok(()) } else { Err(format!("{led:?}")) }
        })
        .await;
        for key in before.iter().map(|shard| &keys[shard]) {
            eventually("it answers for them", HEAL, async || {
                let response = victim.http().get(format!("/kv/{key}")).await;
                if response.status != 200 {
                    return Err(response.text());
                }
                assert_eq!(response.text(), round.to_string());
                Ok(())
            })
            .await;
        }
        load.until_more(60).await;
    }
    load.verify(&cluster).await;
}

#[tokio::test]
async fn a_coordinator_does_not_lead_while_its_disk_hangs() {
    let (cluster, disks) = cluster_with("disk-coordinator", Role::Coordinator, Spec::default()).await;
    let leader = |status: &Value| {
        let group = &status["coordinators"];
        let number = group["leader"].as_u64().ok_or_else(|| status.to_string())?;
        let addr = group["members"][number.to_string()].as_str().unwrap().to_owned();
        let place = cluster.coordinators().position(|node| addr == format!("127.0.0.1:{}", node.port));
        place.ok_or_else(|| format!("{addr} is none of them"))
    };
    let ports: Vec<_> = cluster.workers().map(|node| node.port).collect();
    let load = Load::start("disk-coordinator", 3, &ports);
    let ping = async |name: &str| {
        eventually("a ping is registered", SOON, async || {
            let response = cluster.worker(0).http().get(format!("/ping?id={name}&port=9")).await;
            if response.status == 200 { Ok(()) } else { Err(response.text()) }
        })
        .await;
    };
    for round in 0..2 {
        load.until_more(30).await;
        let place = eventually("somebody leads", HEAL, async || leader(&cluster.status().await?)).await;
        let victim = cluster.coordinators().nth(place).unwrap();
        disks[place].hang();
        // The other coordinators commit it.
        ping(&format!("hangs-{round}")).await;
        until_unfit_to_lead(victim).await;
        eventually("another one leads", SOON, async || {
            if leader(&cluster.status().await?)? == place { Err("it still leads".into()) } else { Ok(()) }
        })
        .await;
        load.until_more(30).await;
        disks[place].heal();
        cluster.until_healthy().await;
        ping(&format!("healed-{round}")).await;
    }
    load.verify(&cluster).await;
}

/// A worker whose disk fails a write or a sync exits and reports why. The others go on with all acknowledged
/// writes, and the worker comes back when the disk is repaired.
#[tokio::test]
async fn a_worker_whose_disk_fails_ends_and_comes_back() {
    let (cluster, disks) = cluster_with("disk-fails", Role::Worker, Spec::three_workers()).await;
    let (victim, disk) = (cluster.worker(0), &disks[0]);
    let others: Vec<_> = cluster.ports().into_iter().filter(|port| *port != victim.port).collect();
    let load = Load::start("disk-fails", 4, &others);
    let faults = [
        (Errno::IO, "s", "/wal/", "Input/output error"),
        (Errno::NOSPC, "w", "/wal/", "No space left on device"),
        (Errno::IO, "w", "/wal/", "Input/output error"),
    ];
    for (errno, kinds, part, message) in faults {
        load.until_more(40).await;
        disk.fail(errno, kinds, part);
        let status = victim.until_exit(SOON).await;
        assert!(!status.success(), "{status}");
        let log = std::fs::read_to_string(&victim.log).unwrap();
        assert!(
            log.lines().rev().take(20).any(|line| line.contains(message)),
            "{message}: {}",
            victim.log_tail()
        );
        until_named(&cluster.nodes[0], "NodeDown", Some(victim)).await;
        load.until_more(40).await;
        // While the disk fails, the node does not start, or not for long, and does no harm.
        disk.mend();
        victim.start();
        cluster.until_healthy().await;
    }
    until_event(&cluster.nodes[0], "", "stop", "No space left on device").await;
    load.verify(&cluster).await;
}

/// Sectors of the state that cannot be read are handled like corrupt ones: the other replicas answer.
#[tokio::test]
async fn state_with_read_errors_is_rebuilt() {
    let spec = Spec { coordinators: 1, shards: 1, ..Spec::default() };
    let (cluster, disks) = cluster_with("disk-reads", Role::Worker, spec).await;
    for number in 0..50 {
        cluster.any().put(format!("/kv/read-{number}"), "x".repeat(4000)).await.is(200);
    }
    let (victim, disk) = (cluster.worker(0), &disks[0]);
    // Without the rows, the largest file is the store's first one, whose name the rebuilt store uses again.
    cluster.until_healthy().await;
    let last = victim.http().get("/kv/read-49?consistency=stale");
    eventually("the victim has the rows", HEAL, async || match last.attempt().await {
        Ok(response) if response.status == 200 => Ok(()),
        response => Err(format!("{response:?}")),
    })
    .await;
    assert!(victim.stop(SOON).await.success());
    let tables = std::fs::read_dir(victim.dir.join("data")).unwrap().map(|entry| entry.unwrap().path());
    let table = tables.filter(|path| path.extension().is_some_and(|end| end == "sst"));
    let table = table.max_by_key(|path| std::fs::metadata(path).unwrap().len()).unwrap();
    disk.fail(Errno::IO, "r", table.to_str().unwrap());
    victim.start();
    eventually("it says which file", HEAL, async || {
        victim.check_alive();
        for number in 0..50 {
            let get = victim.http().get(format!("/kv/read-{number}")).attempt().await;
            get.map_err(|why| format!("{why:?}"))?;
        }
        let log = std::fs::read_to_string(&victim.log).unwrap();
        let is_reported = log.lines().any(|line| line.contains("ERROR") && line.contains(".sst"));
        if is_reported { Ok(()) } else { Err(victim.log_tail()) }
    })
    .await;
    disk.mend();
    cluster.until_healthy().await;
    for number in 0..50 {
        // A stale read is answered by the node's own replica, once that has caught up.
        let get = victim.http().get(format!("/kv/read-{number}?consistency=stale"));
        eventually("a row is there again", HEAL, async || match get.attempt().await {
            Ok(response) if response.status == 200 && response.text() == "x".repeat(4000) => Ok(()),
            response => Err(format!("{response:?}")),
        })
        .await;
    }
}
