//! Writers, watches and leases while nodes die or stop, and while the shard splits, merges and moves.

use std::{cell::Cell, time::Duration};

use futures_util::future::join_all;
use quoring_etcd::*;
use tokio::time::{Instant, interval};

use super::{client::*, site::*};
use crate::harness::{Cluster, HEAL, Spec, decided, eventually, merge_down_to, quoring};

/// Updates a key as Kubernetes does, and returns the revision and value of each acknowledged update.
async fn write(
    etcd: &Etcd,
    writer: usize,
    acknowledged: &Cell<usize>,
    is_over: &Cell<bool>,
) -> Vec<(i64, String)> {
    let (key, mut known, mut written) = (format!("k{}", writer / 2), 0, Vec::new());
    let mut pace = interval(Duration::from_millis(30));
    for attempt in (0..u64::MAX).take_while(|_| !is_over.get()) {
        pace.reset();
        pace.tick().await;
        let value = format!("{known} {writer} {attempt}");
        match etcd.txn(&update(&key, known, &value)).await {
            Ok(done) if done.succeeded => {
                known = revision(&done.header);
                written.push((known, value));
                acknowledged.set(acknowledged.get() + 1);
            }
            Ok(done) => {
                let Response::Range(found) = results(done).remove(0) else { panic!("no range") };
                assert_ne!(found.kvs[0].value, value, "a write was sent twice");
                known = found.kvs[0].mod_revision;
            }
            Err(status) => assert_eq!(status.code, UNAVAILABLE, "{status:?}"),
        }
    }
    written
}

/// Returns all events up to that of the key `end`, and resumes as etcd's client does.
async fn follow(etcd: &Etcd) -> Vec<Event> {
    let mut events = Vec::<Event>::new();
    loop {
        let request = WatchCreateRequest { prev_kv: true, ..watch_of("", 2 + events.len() as i64) };
        let mut stream = until_ok(async || etcd.watch(request.clone()).await).await;
        while let Ok(notice) =
            stream.notice().await.inspect_err(|it| assert_eq!(it.code, UNAVAILABLE, "{it:?}"))
        {
            assert!(!notice.canceled, "{notice:?}");
            events.extend(notice.events);
            if events.pop_if(|last| last.kv.as_ref().unwrap().key == "end").is_some() {
                return events;
            }
        }
    }
}

#[tokio::test]
async fn no_write_is_lost_and_no_watch_has_a_gap_through_a_kill_a_split_a_merge_and_a_move() {
    let mut cluster = Cluster::start("etcd-faults", Spec { shards: 1, ..Spec::three_workers() }).await;
    cluster.until_at_rest().await;
    let (node, etcd) = (cluster.nodes[0].http(), Etcd::plain(cluster.nodes[0].port).await);
    let (acknowledged, is_over) = (Cell::new(0), Cell::new(false));
    let until_more = async || {
        acknowledged.set(0);
        eventually("writes go on", HEAL, async || {
            (acknowledged.get() >= 10).then_some(()).ok_or(String::new())
        })
        .await;
    };
    let faults = Box::pin(async {
        until_more().await;
        cluster.leader_and_followers("any").await.0.kill();
        until_more().await;
        cluster.restart_all().await;
        cluster.split(cluster.shards().await[0], "").await;
        cluster.until_healthy().await;
        until_more().await;
        merge_down_to(&cluster, 1).await;
        until_more().await;
        let leader = cluster.leader_and_followers("any").await.0.id();
        cluster.start_worker(None);
        // The harness counts splits but no merges, so it must accept any number of shards.
        cluster.spec.auto_shards = true;
        cluster.until_healthy().await;
        decided(node.call("POST", format!("/cluster/workers/{leader}/drain"))).await.is(202);
        eventually("the shard has left its leader", HEAL, async || {
            let status = cluster.status().await?;
            let has_stayed =
                status["shards"][0]["replicas"].as_array().unwrap().iter().any(|id| *id == leader);
            if has_stayed { Err(status.to_string()) } else { cluster.check_healthy(&status) }
        })
        .await;
        until_more().await;
        is_over.set(true);
    });
    let writers = Box::pin(async {
        let written = join_all((0..4).map(|writer| write(&etcd, writer, &acknowledged, &is_over))).await;
        until_ok(async || etcd.put("end", "").await).await;
        written.concat()
    });
    let ((), written, events) = tokio::join!(faults, writers, Box::pin(follow(&etcd)));

    for (at, Event { kv, prev_kv, .. }) in (2..).zip(&events) {
        let (kv, before) = (kv.as_ref().unwrap(), prev_kv.as_ref().map_or(0, |it| it.mod_revision));
        assert!(
            kv.mod_revision == at && kv.value.starts_with(format!("{before} ").as_bytes()),
            "{at}: {kv:?}"
        );
    }
    for (at, value) in written {
        assert_eq!(events[at as usize - 2].kv.as_ref().unwrap().value, value);
    }
    assert!(follow(&Etcd::plain(cluster.any().port).await).await == events, "the history has changed");

    // A follower's replica learns of a commit later than its gateway, yet no client may see time go back.
    for node in &cluster.nodes {
        let etcd = Etcd::plain(node.port).await;
        for _ in 0..10 {
            let at = until_ok(async || etcd.put("own", "").await).await;
            let found =
                until_ok(async || etcd.range(RangeRequest { serializable: true, ..under("own") }).await)
                    .await;
            assert!(revision(&found.header) >= at, "{found:?} is before {at}");
        }
    }

    // Followers too must drop a put that a later read of its transaction refuses.
    etcd.compact(events.len() as i64).await.unwrap();
    let refused = all([put("never", ""), Request::Range(RangeRequest { revision: 2, ..under("") })]);
    assert_eq!(etcd.txn(&refused).await.unwrap_err().code, OUT_OF_RANGE);
    quoring(cluster.dir.path(), &["verify", "--server", &format!("http://127.0.0.1:{}", node.port)])
        .await
        .exits(0);
}

#[tokio::test]
async fn an_outage_ends_only_the_streams_that_ask_for_a_leader_and_no_renewed_lease() {
    const TTL: i64 = 5;
    let cluster = Cluster::start("etcd-outage", Spec { shards: 1, ..Spec::three_workers() }).await;
    cluster.until_at_rest().await;
    let (leader, followers) = cluster.leader_and_followers("any").await;
    let etcd = Etcd::plain(followers[0].port).await;
    let mut patient = until_ok(async || etcd.watch(watch_of("", 0)).await).await;
    let mut strict = etcd.with("hasleader", "true").watch(watch_of("quiet", 0)).await.unwrap();
    let id = etcd.grant(TTL).await.unwrap();
    let keep = async {
        let mut pace = interval(Duration::from_millis(200));
        loop {
            match etcd
                .call::<LeaseKeepAliveResponse>("Lease/LeaseKeepAlive", &LeaseKeepAliveRequest { id })
                .await
            {
                Ok(renewed) => assert_eq!(renewed.ttl, TTL),
                Err(status) => assert_eq!(status.code, UNAVAILABLE, "{status:?}"),
            }
            pace.reset();
            pace.tick().await;
        }
    };
    let outage = async {
        etcd.put_leased("live", "", id).await.unwrap();
        until_ok(async || etcd.put_leased("dead", "", etcd.grant(2).await?).await).await;
        [leader, followers[1]].iter().for_each(|node| node.kill());
        let (hasty, end) =
            (etcd.with("grpc-timeout", "500m"), Instant::now() + Duration::from_secs(TTL as u64 + 1));
        assert_eq!(strict.notice().await, Err(Status::of_etcd(UNAVAILABLE, "no leader")));
        until_error(UNAVAILABLE, "no leader", async || hasty.delete("absent").await).await;
        eventually("the outage is longer than the lease", HEAL, async || {
            assert_eq!(hasty.get("live").await.unwrap_err().code, UNAVAILABLE);
            (Instant::now() > end).then_some(()).ok_or(String::new())
        })
        .await;
        followers[1].start();
        assert_eq!(until_ok(async || etcd.get("live").await).await.unwrap().lease, id);
        assert_eq!(patient.events(3).await[2..], [deleted("dead", 4)]);
        assert_eq!(etcd.time_to_live(id).await.unwrap().keys, ["live"]);
    };
    tokio::select! {
        () = Box::pin(outage) => {}
        () = Box::pin(keep) => {}
    }

    // Clients resume at another node after this code, unless its text is `no leader`.
    let mut watch = etcd.with("hasleader", "true").watch(watch_of("quiet", 0)).await.unwrap();
    let mut renewals = etcd.open("Lease/LeaseKeepAlive").await.unwrap();
    renewals.send(&LeaseKeepAliveRequest { id });
    renewals.next::<()>().await.unwrap();
    followers[0].ask_to_stop();
    for status in [watch.notice().await.unwrap_err(), renewals.next::<()>().await.unwrap_err()] {
        assert!(status.code == UNAVAILABLE && !status.message.contains("no leader"), "{status:?}");
    }
    assert!(followers[0].until_exit(HEAL).await.success());
}
