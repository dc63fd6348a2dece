//! A replica that was wiped and comes back, while other processes are killed or paused.

use std::time::{Duration, Instant};

use super::workers::groups;
use crate::harness::{Cluster, HEAL, Http, Node, Spec, eventually};

const SETTINGS: &str = "ping_interval = \"200ms\"";

const KEY: &str = "/kv/key";

/// Time for several elections after a worker's start.
const ELECTIONS: Duration = Duration::from_secs(6);

async fn put(node: &Node, value: &'static str) {
    eventually("a write is taken", HEAL, async || {
        let response =
            node.http().put(KEY, value).attempt().await.map_err(|failure| format!("{failure:?}"))?;
        if response.status == 200 { Ok(()) } else { Err(response.text()) }
    })
    .await;
}

async fn drain(coordinator: Http, worker: &Node, method: &'static str) {
    let path = format!("/cluster/workers/{}/drain", worker.id());
    eventually("a drain is taken", HEAL, async || {
        let response =
            coordinator.call(method, &path).attempt().await.map_err(|failure| format!("{failure:?}"))?;
        if response.status < 300 { Ok(()) } else { Err(response.text()) }
    })
    .await;
}

async fn until_it_runs(node: &Node, wanted: u64) {
    eventually("its replica comes and goes", HEAL, async || match groups(node).await? {
        count if count == wanted => Ok(()),
        count => Err(format!("{count} groups run on {}, not {wanted}", node.port)),
    })
    .await;
}

/// One member is dead while another one is drained, wiped, and given the shard again. The leader and the
/// fourth worker are paused, so that the wiped replica stays empty, and the dead member comes back with the
/// old membership.
#[tokio::test]
async fn wiped_replica_does_not_elect_a_stale_one() {
    let spec = Spec { coordinators: 1, workers: 4, shards: 1, settings: SETTINGS, ..Spec::default() };
    let cluster = Cluster::start("wiped", spec).await;
    cluster.until_at_rest().await;
    let coordinator = cluster.coordinators().next().expect("there is one").http();
    let (leader, others) = cluster.leader_and_followers("key").await;
    let mut members = Vec::new();
    for node in others {
        members.push((groups(node).await.unwrap(), node));
    }
    members.sort_by_key(|(count, _)| *count);
    let &[(0, spare), (1, away), (1, wiped)] = &members[..] else { panic!("not as asked for: {members:?}") };

    put(leader, "1").await;
    away.kill();
    drain(coordinator, wiped, "POST").await;
    until_it_runs(wiped, 0).await;
    put(leader, "2").await;
    leader.http().get(KEY).await.says("2");

    // The reads below must expire, and the shorter they take, the more moments they cover.
    cluster.shorten_timeout("1s").await;
    leader.pause();
    spare.pause();
    drain(coordinator, wiped, "DELETE").await;
    drain(coordinator, spare, "POST").await;
    until_it_runs(wiped, 1).await;
    away.start();
    let started = Instant::now();
    eventually("the members of old have had time for an election", HEAL, async || {
        for node in [away, wiped] {
            // Neither node can have the write that the others acknowledged: every answer must be a refusal.
            if let Ok(response) = node.http().get(KEY).attempt().await {
                assert_ne!(response.status, 200, "{} shows {:?}, behind 2", node.port, response.text());
            }
        }
        if started.elapsed() >= ELECTIONS { Ok(()) } else { Err("not yet".to_owned()) }
    })
    .await;
    leader.resume();
    spare.resume();
    eventually("all show what was acknowledged", HEAL, async || {
        for node in [away, wiped, leader, spare] {
            node.check_alive();
            let response = node.http().get(KEY).attempt().await.map_err(|failure| format!("{failure:?}"))?;
            if response.status != 200 {
                return Err(response.text());
            }
            assert_eq!(response.text(), "2", "at {}", node.port);
        }
        Ok(())
    })
    .await;
    cluster.restore_timeout().await;
    cluster.until_at_rest().await;
    leader.http().get(KEY).await.says("2");
}
