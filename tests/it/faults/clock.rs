//! A wall clock that is wrong for two seconds: everything with a TTL keeps it.

use std::time::{Duration, Instant};

use crate::harness::{Cluster, HEAL, Role, Spec, WallClock, decided, eventually};

/// Offset of the wrong clock, seconds: 400 days.
const WRONG: i64 = 400 * 24 * 3_600;

/// How long the clock is wrong.
const WHILE: Duration = Duration::from_secs(2);

#[tokio::test]
async fn two_seconds_of_a_wrong_leader_clock_expire_nothing() {
    let mut cluster = Cluster::unstarted("clock", Spec { shards: 1, ..Spec::default() }).await;
    let root = cluster.dir.path().to_owned();
    let mut clocks = Vec::new();
    for node in cluster.nodes.iter_mut().filter(|node| node.role == Role::Worker) {
        let clock = WallClock::new(&root.join(format!("clock-{}", node.port)));
        node.set_command_prefix(clock.command_prefix());
        clocks.push((node.port, clock));
    }
    cluster.restart_all().await;
    let http = cluster.any();
    let once = || http.put("/kv/once", "one").header("idempotency-key", "once");
    decided(http.put("/kv/day?ttl=24h", "v")).await.is(200);
    let version = decided(once()).await.is(200).version();

    let (leader, _) = cluster.leader_and_followers("day").await;
    let (_, clock) = clocks.iter().find(|(port, _)| *port == leader.port).expect("each worker has one");
    clock.is_ahead(WRONG);
    let began = Instant::now();
    let mut written = 0;
    while began.elapsed() < WHILE {
        if http.put("/kv/other", "x").attempt().await.is_ok_and(|response| response.status == 200) {
            written += 1;
        }
    }
    assert!(written > 0, "it is written to meanwhile");
    clock.is_ahead(0);

    decided(http.get("/kv/day")).await.says("v");
    assert_eq!(decided(once()).await.is(200).version(), version, "a repeat is not applied again");
    decided(http.put("/kv/two?ttl=2s", "v")).await.is(200);
    eventually("a lifetime of two seconds ends", HEAL, async || match http.get("/kv/two").attempt().await {
        Ok(response) if response.status == 404 => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    decided(http.get("/kv/day")).await.says("v");
}
